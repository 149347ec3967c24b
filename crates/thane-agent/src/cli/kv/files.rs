//! `thane kv export` and `import`: one JSON document per line and key.

use thane::cells::DIRECTORY_PREFIX;

use std::fs::File;
use std::io::{self, BufRead, BufReader};

use super::{
    ask, connect, consistent, for_each_page, the_prefix, with_consistent, with_consistent_reads, with_shared,
};
use crate::api::store::KeyDocument;
use crate::cli::across::with_cell;
use crate::cli::connection::with_connection;
use crate::cli::encoding::as_json_line;
use crate::cli::{Failure, Output, remedy};
use crate::client::{Client, KeyEdit, KeyEntry, RpcError, WriteKeys};
use crate::goflags::{FlagSet, Parsed};

/// Edits in one request, and their bytes.
const AT_ONCE: (usize, usize) = (1000, 1 << 20);

pub(super) fn export_flags() -> FlagSet {
    with_consistent_reads(with_cell(with_shared(with_connection(FlagSet::new(
        "kv export",
        "kv export [flags] [PREFIX]",
        "Writes the keys that begin so, or all, with their values: as JSON, one a line. 'thane kv import' reads it. Of values\n\
         that were written at the same time, the newest is written.",
    )))))
    .mixed()
    .example("thane kv export > store.jsonl")
}

pub(super) fn export(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let prefix = the_prefix(parsed)?;
    for_each_page(parsed, &mut connect(parsed)?, prefix, |entries: &[KeyEntry]| {
        // Cells write their own summaries, and an import would refuse them.
        let is_summary = |entry: &KeyEntry| parsed.bool("shared") && entry.key.starts_with(DIRECTORY_PREFIX);
        let lines = entries
            .iter()
            .filter(|entry| !is_summary(entry))
            .map(|entry| as_json_line(&KeyDocument::exported(entry)));
        let lines: Vec<String> = lines.collect::<Result<_, Failure>>()?;
        if lines.is_empty() { Ok(()) } else { Ok(output.line(&lines.join("\n"))?) }
    })
}

pub(super) fn import_flags() -> FlagSet {
    with_consistent(with_cell(with_shared(with_connection(FlagSet::new(
        "kv import",
        "kv import [flags] [FILE|-]",
        "Reads keys as 'thane kv export' writes them, and makes each one so, whatever it was. Other keys stay. If a line is\n\
         wrong, it says which, and the lines before it are written.\n\n\
         With -consistent it writes keys that the voters decide. These have no types: counters, sets and maps become JSON.",
    )))))
    .mixed()
    .example("thane kv import store.jsonl")
    .example("thane kv export | thane kv -consistent import")
}

pub(super) fn import(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let input: Box<dyn BufRead> = match parsed.args() {
        [] => Box::new(io::stdin().lock()),
        [file] if file == "-" => Box::new(io::stdin().lock()),
        [file] => Box::new(BufReader::new(
            File::open(file).map_err(|error| Failure::told(format!("Cannot read '{file}': {error}")))?,
        )),
        _ => return Err(Failure::Usage("It takes one file.")),
    };
    let is_consistent = parsed.bool("consistent");
    let mut import = Import {
        parsed: parsed.clone(),
        client: connect(parsed)?,
        is_consistent,
        waiting: Vec::new(),
        bytes: 0,
    };
    let mut count = 0;
    for (number, line) in (1..).zip(input.lines()) {
        let line = line.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => format!("Line {number} is no UTF-8; save the file as that"),
            _ => format!("Cannot read line {number}: {error}"),
        });
        let edits = line.and_then(|line| {
            let line = line.trim_start_matches('\u{feff}').trim();
            if line.is_empty() {
                return Ok(None);
            }
            let document =
                serde_json::from_str(line).map_err(|error| thane::Error::invalid(error.to_string()));
            let edits = if is_consistent {
                document.and_then(consistent::imported).map(|edit| vec![edit])
            } else {
                document.and_then(KeyDocument::edits)
            };
            edits.map(Some).map_err(|reason| format!("Line {number} is no key: {reason}"))
        });
        match edits {
            Ok(None) => {}
            Ok(Some(edits)) => {
                import.add(number, edits)?;
                count += 1;
            }
            Err(wrong) => {
                import.write()?;
                return Err(Failure::told(format!("{wrong}. {}", before(number))));
            }
        }
    }
    import.write()?;
    Ok(output.line(&format!("{count} keys are written."))?)
}

/// Batches edits for the agent.
#[derive(Debug)]
struct Import {
    parsed: Parsed,
    client: Client,
    is_consistent: bool,
    /// Each with its line number. A key with many parts may need several requests.
    waiting: Vec<(u64, KeyEdit)>,
    bytes: usize,
}

impl Import {
    fn add(&mut self, line: u64, edits: Vec<KeyEdit>) -> Result<(), Failure> {
        for edit in edits {
            let size = edit.key.len() + edit.name.len() + edit.value.len();
            let (edits, bytes) = if self.is_consistent { consistent::AT_ONCE } else { AT_ONCE };
            if self.waiting.len() == edits || self.bytes + size > bytes {
                self.write()?;
            }
            self.waiting.push((line, edit));
            self.bytes += size;
        }
        Ok(())
    }

    /// Sends the batch.
    fn write(&mut self) -> Result<(), Failure> {
        self.bytes = 0;
        let waiting = std::mem::take(&mut self.waiting);
        let Some((first, _)) = waiting.first() else { return Ok(()) };
        let is_consistent = self.is_consistent;
        let mut write = |edits: &[(u64, KeyEdit)]| {
            let edits = edits.iter().map(|(_, edit)| edit.clone()).collect();
            if is_consistent {
                return consistent::write_all(&mut self.client, edits);
            }
            ask(&self.parsed, &mut self.client, WriteKeys { edits }).map(drop)
        };
        match write(&waiting) {
            Ok(()) => return Ok(()),
            // Requests are atomic. Sending the lines one by one shows which of them the agent refuses.
            Err(RpcError::Agent(_)) => {}
            Err(error) => return Err(refused(*first, &error)),
        }
        for edits in waiting.chunk_by(|(one, _), (other, _)| one == other) {
            write(edits).map_err(|error| refused(edits[0].0, &error))?;
        }
        Ok(())
    }
}

/// Which lines were written before one that failed.
fn before(line: u64) -> String {
    match line {
        1 => "Nothing is written.".to_owned(),
        2 => "Line 1 is written.".to_owned(),
        _ => format!("Lines 1 to {} are written.", line - 1),
    }
}

fn refused(line: u64, error: &RpcError) -> Failure {
    let state = if error.is_in_doubt() {
        format!("Line {line} and those behind it may be written; import the file again.")
    } else {
        before(line)
    };
    remedy::failure(format!("Error writing line {line}: {error}. {state}"), error)
}
