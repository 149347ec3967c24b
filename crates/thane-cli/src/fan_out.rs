//! `-cell` and `-all-cells`, which run commands in other cells. The usual output is prefixed with
//! the cell's name.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{iter, thread};

use serde_json::Value;
use thane::CollectExt;
use thane_api::client::Remote;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, complain};
use thane_wire::rpc::{ListCells, Request};

use super::connection::{CELL, OrFailed as _, call, cell, connect};
use super::encoding::Format;
use super::kv::RAW;
use super::progress::Progress;

thane_term::flags! {
    ALL_CELLS: bool = "all-cells",
}

/// Maximum number of cells in which a multi-request command runs concurrently. Each uses one of the
/// agent's 256 connections.
const PARALLEL_MAX: usize = 64;
/// Results that arrive within this time are printed together, ordered by cell. Later results are
/// printed as they arrive.
const FIRST_BATCH: Duration = Duration::from_millis(500);

pub(super) fn with_cell(flags: FlagSet) -> FlagSet {
    flags.flag(CELL, "Run the command in this cell.")
}

pub(super) fn with_cells(flags: FlagSet) -> FlagSet {
    with_cell(flags).flag(
        ALL_CELLS,
        "Run the command in all cells, and exit with status 1 if any cell does not respond.",
    )
}

/// Whether the flags of [`with_cells`] select any cells.
pub(super) fn is_wanted(parsed: &Parsed) -> Result<bool, Failure> {
    match (cell(parsed), parsed[ALL_CELLS]) {
        (Some(_), true) => Err(Failure::Usage(
            "-cell and -all-cells cannot be used together.",
        )),
        (cell, all) => Ok(all || cell.is_some()),
    }
}

/// Runs a whole command once for each cell.
pub(super) fn each(
    parsed: &Parsed,
    output: &mut Output,
    run: fn(&Parsed, &mut Output) -> CommandResult,
) -> CommandResult {
    if !is_wanted(parsed)? || cell(parsed).is_some() && parsed[RAW] {
        return run(parsed, output);
    }
    let cells = match cell(parsed) {
        Some(cell) => vec![cell.to_owned()],
        None if parsed[RAW] || parsed.args().get(1).is_some_and(|argument| argument == "-") => {
            return Err(Failure::Usage(
                "Standard input and -raw work with only one cell; select it with -cell.",
            ));
        }
        None => call(parsed, "listing the cells", &ListCells::default())?
            .into_iter()
            .map(|it| it.name)
            .collect(),
    };
    let mut report = Report::default();
    let next = AtomicUsize::new(0);
    let (tell, results) = mpsc::channel();
    thread::scope(|threads| {
        for tell in iter::repeat_n(tell, cells.len().min(PARALLEL_MAX)) {
            let cells = &cells;
            let next = &next;
            threads.spawn(move || {
                while let Some(cell) = cells.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let ran =
                        Output::capture(|output| run(&parsed.with_string(CELL, cell), output));
                    _ = tell.send((cell.clone(), ran));
                }
            });
        }
        batches(&results).try_for_each(|batch| {
            for (cell, ran) in batch {
                report.add(cell, ran);
            }
            report.print_text(parsed, output)
        })
    })?;
    report.finish(parsed, output)
}

/// Groups the cells' results as they arrive, until all senders are gone. Each batch is ordered by
/// cell.
fn batches<T>(results: &mpsc::Receiver<(String, T)>) -> impl Iterator<Item = BTreeMap<String, T>> {
    let first_ends = Instant::now() + FIRST_BATCH;
    iter::from_fn(move || {
        let more = || {
            results
                .recv_timeout(first_ends.saturating_duration_since(Instant::now()))
                .ok()
        };
        Some(
            iter::once(results.recv().ok()?)
                .chain(iter::from_fn(more))
                .collect_map(),
        )
    })
}

/// Sends one request to the cells concurrently. `show` prints one cell's response.
pub(super) fn fan_out(
    parsed: &Parsed,
    what: &str,
    request: &Request,
    output: &mut Output,
    mut show: impl FnMut(Remote, &mut Output) -> CommandResult,
) -> CommandResult {
    let report = gather(parsed, what, request, |responses, report| {
        for (cell, response) in responses {
            report.add(cell, Output::capture(|output| show(response, output)));
        }
        report.print_text(parsed, output)
    });
    report?.finish(parsed, output)
}

/// Sends one request to the cells concurrently, and passes their responses to `take` as they
/// arrive.
pub(super) fn gather(
    parsed: &Parsed,
    what: &str,
    request: &Request,
    mut take: impl FnMut(Vec<(String, Remote)>, &mut Report) -> CommandResult,
) -> Result<Report, Failure> {
    let mut report = Report::default();
    let progress = Progress::start("waiting for the cells");
    let mut client = connect(parsed)?;
    let (tell, answers) = mpsc::channel();
    let asked = thread::scope(|threads| {
        let asking = threads
            .spawn(move || client.ask_cells(request, |cell, answer| _ = tell.send((cell, answer))));
        for batch in batches(&answers) {
            let mut responses = Vec::new();
            for (cell, answer) in batch {
                let result = answer.map(|response| responses.push((cell.clone(), response)));
                report.results.insert(cell, result.or_failed(what));
            }
            progress.clear();
            take(responses, &mut report)?;
            progress.note(&format!(
                "{} cells have responded, waiting for more",
                report.results.len()
            ));
        }
        Ok::<_, Failure>(
            asking
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        )
    })?;
    if asked.is_err() && !report.results.is_empty() {
        let done: Vec<_> = report
            .results
            .iter()
            .filter(|(_, it)| it.is_ok())
            .map(|(cell, _)| cell.as_str())
            .collect();
        complain(&format!(
            "The command succeeded in these cells, and its outcome in the others is unknown: {}.\n",
            done.join(", ")
        ));
    }
    asked.map(|()| report).or_failed(what)
}

/// The outcome of a command in each cell.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// The output that has not been printed yet.
    printed: BTreeMap<String, Vec<u8>>,
    /// The length of the longest cell name with output so far.
    width: usize,
    results: BTreeMap<String, CommandResult>,
}

impl Report {
    fn add(&mut self, cell: String, (result, printed): (CommandResult, Vec<u8>)) {
        if !printed.is_empty() {
            self.width = self.width.max(cell.len());
            self.printed.insert(cell.clone(), printed);
        }
        self.results.insert(cell, result);
    }

    /// Prints the output that has arrived, unless it is JSON, which must form one document.
    fn print_text(&mut self, parsed: &Parsed, output: &mut Output) -> CommandResult {
        if Format::wants_json(parsed) {
            return Ok(());
        }
        for (cell, printed) in std::mem::take(&mut self.printed) {
            for line in printed
                .strip_suffix(b"\n")
                .unwrap_or(&printed)
                .split(|byte| *byte == b'\n')
            {
                output.line_with_bytes(&format!("{cell:0$}  ", self.width), line)?;
            }
        }
        Ok(())
    }

    /// Prints the JSON document of all cells, and lists the cells in which the command failed.
    fn finish(self, parsed: &Parsed, output: &mut Output) -> CommandResult {
        if Format::wants_json(parsed)
            && let Some(document) = self.document(parsed)
        {
            output.json(&document)?;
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
        Some(
            documents
                .flat_map(|document| {
                    if let Value::Array(items) = document {
                        items
                    } else {
                        vec![document]
                    }
                })
                .collect(),
        )
    }

    /// Lists the cells in which the command failed on standard error.
    pub(super) fn verdict(self, parsed: &Parsed) -> CommandResult {
        let asked = self.results.len();
        let mut missed = Vec::new();
        let mut remedy = None;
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
