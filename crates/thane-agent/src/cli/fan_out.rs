//! `-cell` and `-all-cells`, which run commands in other cells. The usual output is prefixed with the cell's name.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use serde_json::Value;

use super::connection::{call, cell, connect, failed};
use super::encoding::{Format, as_json};
use super::progress::Progress;
use crate::client::{ListCells, Remote, Request};
use crate::goflags::{FlagSet, Parsed};
use crate::output::{Failure, Output, complain};

/// Maximum number of cells in which a multi-request command runs concurrently. Each uses one of the agent's 256
/// connections.
const PARALLEL_MAX: usize = 64;

pub(super) fn with_cell(flags: FlagSet) -> FlagSet {
    flags.string("cell", "", "Run the command in this cell. Thane only.")
}

pub(super) fn with_cells(flags: FlagSet) -> FlagSet {
    with_cell(flags).bool(
        "all-cells",
        false,
        "Run the command in all cells, and exit with status 1 if any cell does not respond. Thane only.",
    )
}

/// Whether the flags of [`with_cells`] select any cells.
pub(super) fn is_wanted(parsed: &Parsed) -> Result<bool, Failure> {
    match (cell(parsed), parsed.bool("all-cells")) {
        (Some(_), true) => Err(Failure::Usage("-cell and -all-cells cannot be used together.")),
        (cell, all) => Ok(all || cell.is_some()),
    }
}

/// Runs a whole command once for each cell.
pub(super) fn each(
    parsed: &Parsed,
    output: &mut Output,
    run: fn(&Parsed, &mut Output) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if !is_wanted(parsed)? || cell(parsed).is_some() && parsed.is_on("raw") {
        return run(parsed, output);
    }
    let cells = match cell(parsed) {
        Some(cell) => vec![cell.to_owned()],
        None if parsed.is_on("raw") || parsed.args().get(1).is_some_and(|it| it == "-") => {
            return Err(Failure::Usage(
                "Standard input and -raw work with only one cell; select it with -cell.",
            ));
        }
        None => {
            call(parsed, "listing the cells", &ListCells::default())?.into_iter().map(|it| it.name).collect()
        }
    };
    let (mut report, next) = (Report::default(), AtomicUsize::new(0));
    let (tell, results) = mpsc::channel();
    thread::scope(|threads| {
        for _ in 0..cells.len().min(PARALLEL_MAX) {
            threads.spawn(|| {
                while let Some(cell) = cells.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let ran = Output::capture(|output| run(&parsed.with_string("cell", cell), output));
                    _ = tell.send((cell.clone(), ran));
                }
            });
        }
    });
    for (cell, (result, printed)) in results.try_iter() {
        report.printed.insert(cell.clone(), printed);
        report.results.insert(cell, result);
    }
    report.finish(parsed, output)
}

/// Sends one request to the cells concurrently. `show` prints one cell's response.
pub(super) fn fan_out(
    parsed: &Parsed,
    what: &str,
    request: &Request,
    mut show: impl FnMut(&str, Remote, &mut Output) -> Result<(), Failure>,
) -> Result<Report, Failure> {
    let (mut report, progress) = (Report::default(), Progress::start("waiting for the cells"));
    let asked = connect(parsed)?.ask_cells(request, |cell, answer| {
        let (result, printed) =
            Output::capture(|output| show(&cell, answer.map_err(|error| failed(what, &error))?, output));
        report.printed.insert(cell.clone(), printed);
        report.results.insert(cell, result);
        progress.note(&format!("{} cells have responded, waiting for more", report.results.len()));
    });
    if asked.is_err() && !report.results.is_empty() {
        let done: Vec<_> =
            report.results.iter().filter(|(_, it)| it.is_ok()).map(|(cell, _)| cell.as_str()).collect();
        complain(&format!(
            "The command succeeded in these cells, and its outcome in the others is unknown: {}.\n",
            done.join(", ")
        ));
    }
    asked.map(|()| report).map_err(|error| failed(what, &error))
}

/// The outcome of a command in each cell.
#[derive(Debug, Default)]
pub(super) struct Report {
    printed: BTreeMap<String, Vec<u8>>,
    results: BTreeMap<String, Result<(), Failure>>,
}

impl Report {
    /// Prints the output of all cells, and lists the cells in which the command failed.
    pub(super) fn finish(mut self, parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
        self.printed.retain(|_, printed| !printed.is_empty());
        if !Format::wants_json(parsed) {
            let width = self.printed.keys().map(String::len).max().unwrap_or_default();
            for (cell, printed) in &self.printed {
                for line in printed.strip_suffix(b"\n").unwrap_or(printed).split(|byte| *byte == b'\n') {
                    output.line_with_bytes(&format!("{cell:width$}  "), line)?;
                }
            }
        } else if let Some(document) = self.document(parsed) {
            output.line(&as_json(&document)?)?;
        }
        self.verdict(parsed)
    }

    /// Adds a `cell` field to each object, and merges the documents of several cells into one list.
    fn document(&self, parsed: &Parsed) -> Option<Value> {
        let mut documents = self.printed.iter().filter_map(|(cell, printed)| {
            let mut document = serde_json::from_slice(printed).ok()?;
            let objects = if let Value::Array(items) = &mut document {
                items
            } else {
                std::slice::from_mut(&mut document)
            };
            for object in objects.iter_mut().filter_map(Value::as_object_mut) {
                object.insert("cell".to_owned(), cell.as_str().into());
            }
            Some(document)
        });
        if cell(parsed).is_some() {
            return documents.next();
        }
        Some(documents.flat_map(|it| if let Value::Array(items) = it { items } else { vec![it] }).collect())
    }

    /// Lists the cells in which the command failed on standard error.
    pub(super) fn verdict(self, parsed: &Parsed) -> Result<(), Failure> {
        let (asked, mut missed, mut remedy) = (self.results.len(), Vec::new(), None);
        for (name, result) in self.results {
            match result {
                Ok(()) => {}
                Err(Failure::Message { message, hint, .. }) => {
                    missed.push(format!("{name}: {message}"));
                    remedy = remedy.or(hint);
                }
                Err(Failure::Aside(message)) => missed.push(format!("{name}: {message}")),
                Err(same_for_all) => return Err(same_for_all),
            }
        }
        if missed.is_empty() {
            return Ok(());
        }
        let sum = cell(parsed)
            .is_none()
            .then(|| format!("The command failed in {} of {asked} cells.", missed.len()));
        missed.extend(sum.into_iter().chain(remedy));
        Err(Failure::Aside(missed.join("\n")))
    }
}
