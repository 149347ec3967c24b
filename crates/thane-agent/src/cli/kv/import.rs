//! `thane kv import`: loads the output of `thane kv export` or `consul kv export`.

use std::fs::File;
use std::io::{self, BufRead, BufReader};

use serde::Deserialize;
use thane::Error;
use thane_http::flags_entry;

use super::{ask, connect, consistent, with_consistent, with_shared};
use crate::api::store::KeyDocument;
use crate::cli::connection::with_connection;
use crate::cli::fan_out::with_cell;
use crate::cli::{Failure, Output, remedy};
use crate::client::{Client, EditAction, ImportConsistentKeys, ImportedKey, KeyEdit, RpcError, WriteKeys};
use crate::goflags::{FlagSet, Parsed};

/// Maximum number of edits in one request, and their size.
const AT_ONCE: (usize, usize) = (1000, 1 << 20);
const BYTE_ORDER_MARK: char = '\u{feff}';

pub(super) fn flags() -> FlagSet {
    with_consistent(with_cell(with_shared(with_connection(FlagSet::new(
        "kv import",
        "kv import [flags] [FILE|-]",
        "Reads the output of 'thane kv export' or 'consul kv export', and overwrites each of its keys. Other keys are not\n\
         changed. It stops at the first invalid line and reports it; the lines before it remain imported.\n\n\
         With -consistent, it writes consistent keys. These have no types, so counters, sets and maps become JSON.",
    )))))
    .mixed()
    .example("thane kv import store.jsonl")
    .example("thane kv export | thane kv -consistent import")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let input: Box<dyn BufRead> = match parsed.args() {
        [] => Box::new(io::stdin().lock()),
        [file] if file == "-" => Box::new(io::stdin().lock()),
        [file] => Box::new(BufReader::new(
            File::open(file).map_err(|error| Failure::told(format!("Cannot read '{file}': {error}")))?,
        )),
        _ => return Err(Failure::Usage("Specify at most one file.")),
    };
    let mut import = Import {
        parsed: parsed.clone(),
        client: connect(parsed)?,
        is_consistent: parsed.bool("consistent"),
        unit: LINE,
        waiting: Vec::new(),
        bytes: 0,
        count: 0,
    };
    let mut lines = (1..).zip(input.lines());
    while let Some((number, line)) = lines.next() {
        let line = line.map_err(|error| import.stop(number, &unreadable(number, &error)))?;
        let line = line.trim_start_matches(BYTE_ORDER_MARK).trim();
        if import.count == 0 && line.starts_with('[') {
            import.unit = ENTRY;
            for (number, key) in (1..).zip(consul_export(line, lines.by_ref())?) {
                import.add(number, Ok(key))?;
            }
        } else if !line.is_empty() {
            import
                .add(number, serde_json::from_str(line).map_err(|error| Error::invalid(error.to_string())))?;
        }
    }
    import.write()?;
    let noun = if import.count == 1 { "key" } else { "keys" };
    Ok(output.line(&format!("Imported {} {noun}.", import.count))?)
}

fn unreadable(line: u64, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::InvalidData => format!("Line {line} is not valid UTF-8; save the file as UTF-8"),
        _ => format!("Cannot read line {line}: {error}"),
    }
}

/// Parses the output of `consul kv export`: one JSON array, with values in base64.
fn consul_export(
    first_line: &str,
    rest: impl Iterator<Item = (u64, io::Result<String>)>,
) -> Result<Vec<KeyDocument>, Failure> {
    #[derive(Deserialize)]
    struct ConsulKey {
        key: String,
        // Required, so that an array of Thane's own documents is not mistaken for base64.
        flags: u64,
        value: Option<String>,
    }

    let invalid = |reason: String| Failure::told(format!("{reason}. {}", LINE.before(1)));
    let mut text = first_line.to_owned();
    for (number, line) in rest {
        text.push('\n');
        text.push_str(&line.map_err(|error| invalid(unreadable(number, &error)))?);
    }
    let keys: Vec<ConsulKey> = serde_json::from_str(&text).map_err(|error| {
        invalid(format!(
            "Line 1 starts a JSON array, but it is not the output of 'consul kv export': {error}"
        ))
    })?;
    let document =
        |key: ConsulKey| KeyDocument::encoded(key.key, key.value.unwrap_or_default()).with_flags(key.flags);
    Ok(keys.into_iter().map(document).collect())
}

/// The unit of the positions in error messages.
#[derive(Debug, Clone, Copy)]
struct Unit {
    one: &'static str,
    many: &'static str,
}

const LINE: Unit = Unit { one: "Line", many: "Lines" };
const ENTRY: Unit = Unit { one: "Entry", many: "Entries" };

impl Unit {
    /// Describes the entries that were written before the failed line.
    fn before(self, number: u64) -> String {
        match number {
            1 => "Nothing was imported.".to_owned(),
            2 => format!("{} 1 was imported.", self.one),
            _ => format!("{} 1 to {} were imported.", self.many, number - 1),
        }
    }

    fn refused(self, number: u64, error: &RpcError) -> Failure {
        let state = if error.is_in_doubt() {
            format!(
                "{} {number} and everything after it may have been imported; import the file again.",
                self.one
            )
        } else {
            self.before(number)
        };
        remedy::failure(
            format!("Error writing {} {number}: {error}. {state}", self.one.to_lowercase()),
            error,
        )
    }
}

/// Batches edits for the agent.
#[derive(Debug)]
struct Import {
    parsed: Parsed,
    client: Client,
    is_consistent: bool,
    unit: Unit,
    /// A key with many parts may need several requests.
    waiting: Vec<Waiting>,
    bytes: usize,
    /// The number of keys so far.
    count: u64,
}

#[derive(Debug)]
struct Waiting {
    line: u64,
    edit: KeyEdit,
    /// The flags of a consistent key.
    flags: u64,
}

impl Import {
    fn add(&mut self, line: u64, document: Result<KeyDocument, Error>) -> Result<(), Failure> {
        let (edits, flags) = document.and_then(|document| self.edits(document)).map_err(|reason| {
            self.stop(line, &format!("{} {line} is not a valid key: {reason}", self.unit.one))
        })?;
        for edit in edits {
            let size = edit.key.len() + edit.name.len() + edit.value.len();
            let (edits, bytes) = if self.is_consistent { consistent::AT_ONCE } else { AT_ONCE };
            if self.waiting.len() == edits || self.bytes + size > bytes {
                self.write()?;
            }
            self.waiting.push(Waiting { line, edit, flags });
            self.bytes += size;
        }
        self.count += 1;
        Ok(())
    }

    /// The edits for a key, and its flags.
    fn edits(&self, mut document: KeyDocument) -> Result<(Vec<KeyEdit>, u64), Error> {
        let flags = document.take_flags()?;
        if self.is_consistent {
            return Ok((vec![consistent::imported(document)?], flags));
        }
        let mut edits = document.edits()?;
        if let [put] = &edits[..]
            && flags > 0
        {
            let (key, value) = flags_entry(&put.key, &put.value, flags);
            edits.push(KeyEdit { value, lasts_ms: put.lasts_ms, ..KeyEdit::new(key, EditAction::Put) });
        }
        Ok((edits, flags))
    }

    /// Writes everything before an invalid line, and returns the failure to report.
    fn stop(&mut self, line: u64, problem: &str) -> Failure {
        self.write().err().unwrap_or_else(|| Failure::told(format!("{problem}. {}", self.unit.before(line))))
    }

    /// Sends the batch.
    fn write(&mut self) -> Result<(), Failure> {
        self.bytes = 0;
        let waiting = std::mem::take(&mut self.waiting);
        let Some(first) = waiting.first() else { return Ok(()) };
        match self.send(&waiting) {
            Ok(()) => return Ok(()),
            // Requests are atomic. Sending the lines one by one shows which of them the agent rejects.
            Err(error @ RpcError::Agent(_)) if error.code() != Some(thane::ErrorCode::UnsupportedCommand) => {
            }
            Err(error) => return Err(self.unit.refused(first.line, &error)),
        }
        for edits in waiting.chunk_by(|one, other| one.line == other.line) {
            self.send(edits).map_err(|error| self.unit.refused(edits[0].line, &error))?;
        }
        Ok(())
    }

    fn send(&mut self, batch: &[Waiting]) -> Result<(), RpcError> {
        // Earlier releases do not support this command, so use it only when necessary.
        if self.is_consistent && batch.iter().any(|waiting| waiting.flags > 0) {
            let key = |Waiting { edit, flags, .. }: &Waiting| ImportedKey {
                key: edit.key.clone(),
                value: edit.value.clone(),
                flags: *flags,
            };
            return self.client.call(&ImportConsistentKeys { keys: batch.iter().map(key).collect() });
        }
        let edits = batch.iter().map(|waiting| waiting.edit.clone()).collect();
        if self.is_consistent {
            return consistent::write_all(&mut self.client, edits);
        }
        ask(&self.parsed, &mut self.client, WriteKeys { edits }).map(drop)
    }
}
