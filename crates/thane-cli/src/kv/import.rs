//! `thane kv import`: loads the output of `thane kv export` or `consul kv export`.

mod consul_export;

use std::fmt::Display;
use std::fs;
use std::io::{self, Read as _};

use thane::Error;
use thane::kv::backup::RESETS_PREFIX;
use thane_api::client::RpcError;
use thane_api::documents::store::KeyDocument;
use thane_api::key_space::KeySpace;
use thane_http::flags_entry;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, complain};
use thane_wire::rpc::{EditAction, ImportConsistentKeys, ImportedKey, KeyEdit};

use self::consul_export::ConsulKey;
pub use self::consul_export::consul_value;
use super::space::{Keys, chosen};
use super::{consistent, consul_space, with_space};
use crate::connection::{connect, with_connection};
use crate::fan_out::with_cell;
use crate::remedy;

/// Maximum number of edits in one request, and their size.
const BATCH_MAX: (usize, usize) = (1000, 1 << 20);
const STDIN: &str = "standard input";
const NOTHING_IMPORTED: &str = "Nothing was imported.";

pub(super) fn flags() -> FlagSet {
    with_cell(with_space(with_connection(FlagSet::new(
        "kv import [flags] [FILE|-]",
        "Import keys from an export",
        "Reads the output of 'thane kv export' or 'consul kv export', and overwrites each of its \
         keys. Other keys are not\n\
         changed. It stops at the first invalid line and reports it; the lines before it remain \
         imported.\n\
         \n\
         Consistent keys have no types, so there counters, sets and maps become JSON.\n\
         \n\
         The output of 'consul kv export' is checked as a whole first. It goes into the key space \
         that the agent serves at\n\
         /v1/kv, unless you choose one with -consistent, -store or -shared.",
    ))))
    .mixed()
    .example("thane kv import store.jsonl")
    .example("consul kv export | thane kv import")
    .example("thane kv -store export | thane kv -consistent import")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let (name, bytes) = match parsed.args() {
        [] => (STDIN, read_stdin()),
        [file] if file == "-" => (STDIN, read_stdin()),
        [file] => (file.as_str(), fs::read(file)),
        _ => return Err(Failure::Usage("Specify at most one file.")),
    };
    let unreadable = |reason: &dyn Display| {
        Failure::new(format!(
            "Cannot read '{name}': {reason}. {NOTHING_IMPORTED}"
        ))
    };
    let bytes = bytes.map_err(|error| unreadable(&error))?;
    let text = thane_wire::text::decode(&bytes).map_err(|error| unreadable(&error))?;
    let keys = Keys::connect(parsed, "importing keys")?;
    let default_space = keys.space;
    let mut import = Import {
        parsed: parsed.clone(),
        keys,
        unit: LINE,
        waiting: Vec::new(),
        bytes: 0,
        count: 0,
    };
    let mut is_empty = true;
    let mut has_consul_lines = false;
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim();
        is_empty &= line.is_empty();
        if import.count == 0 && line.starts_with('[') {
            let keys = consul_export::parse(name, &text)?;
            import.add_consul_keys(name, keys)?;
            break;
        }
        if !line.is_empty() {
            has_consul_lines = has_consul_lines || consul_export::resembles_entry(line);
            let document = serde_json::from_str::<KeyDocument>(line);
            // Old exports have the resets of counters, which only apply to the cluster that
            // they come from.
            if !document
                .as_ref()
                .is_ok_and(|document| document.key().starts_with(RESETS_PREFIX))
            {
                import.add(
                    number,
                    document.map_err(|error| Error::invalid(error.to_string())),
                )?;
            }
        }
    }
    import.write()?;
    let noun = if import.count == 1 { "key" } else { "keys" };
    output.line(&format!("Imported {} {noun}.", import.count))?;
    if is_empty {
        complain("Warning: the input is empty. Check that the export has succeeded.\n");
    }
    if has_consul_lines {
        complain(
            "Warning: some lines look like entries of 'consul kv export', but their values were \
             stored without decoding base64. Import Consul's entries as one JSON array, such as \
             from 'jq -s'.\n",
        );
    }
    if import.keys.space != default_space {
        complain(
            "They are consistent keys, which this agent serves at /v1/kv. List them with 'thane kv \
             -consistent list'.\n",
        );
    }
    Ok(())
}

fn read_stdin() -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The unit of the positions in error messages.
#[derive(Debug, Clone, Copy)]
struct Unit {
    one: &'static str,
    many: &'static str,
}

const LINE: Unit = Unit {
    one: "Line",
    many: "Lines",
};
const ENTRY: Unit = Unit {
    one: "Entry",
    many: "Entries",
};

impl Unit {
    /// Describes the entries that were written before the failed line.
    fn before(self, number: u64) -> String {
        match number {
            1 => NOTHING_IMPORTED.to_owned(),
            2 => format!("{} 1 was imported.", self.one),
            _ => format!("{} 1 to {} were imported.", self.many, number - 1),
        }
    }

    fn refused(self, number: u64, error: &RpcError) -> Failure {
        let state = if error.is_in_doubt() {
            format!(
                "{} {number} and everything after it may have been imported; import the file \
                 again.",
                self.one
            )
        } else {
            self.before(number)
        };
        remedy::failure(
            format!(
                "Error writing {} {number}: {error}. {state}",
                self.one.to_lowercase()
            ),
            error,
        )
    }
}

/// Batches edits for the agent.
#[derive(Debug)]
struct Import {
    parsed: Parsed,
    keys: Keys,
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
    fn add_consul_keys(&mut self, name: &str, keys: Vec<ConsulKey>) -> CommandResult {
        let Some(first) = keys.first() else {
            return Ok(());
        };
        if chosen(&self.parsed)?.is_none()
            && !self.keys.is_consistent()
            && self.is_consistent_served(&first.key)?
        {
            self.keys.space = KeySpace::Consistent;
        }
        for (number, ConsulKey { key, flags, value }) in (1..).zip(&keys) {
            self.keys.space.admit(key, value, *flags).map_err(|error| {
                Failure::new(format!(
                    "{name}: entry {number}, {key:?}, cannot be stored: {error}. {NOTHING_IMPORTED}"
                ))
            })?;
        }
        self.unit = ENTRY;
        for (number, ConsulKey { key, flags, value }) in (1..).zip(keys) {
            self.add(
                number,
                Ok(KeyDocument::bytes(key, &value).with_flags(flags)),
            )?;
        }
        Ok(())
    }

    /// Whether Consul clients of this agent use the consistent keys. `key` is a key that the caller
    /// may write.
    fn is_consistent_served(&self, key: &str) -> Result<bool, Failure> {
        match consul_space(&mut connect(&self.parsed)?, key) {
            Ok(space) => Ok(space == Some(KeySpace::Consistent)),
            Err(error) => Err(Failure::with_hint(
                format!(
                    "Cannot find out which keys the agent serves at /v1/kv: {error}. \
                     {NOTHING_IMPORTED}"
                ),
                "Choose the key space yourself, with -consistent or -store.",
            )),
        }
    }

    fn add(&mut self, line: u64, document: Result<KeyDocument, Error>) -> CommandResult {
        let (edits, flags) =
            document
                .and_then(|document| self.edits(document))
                .map_err(|reason| {
                    self.stop(
                        line,
                        &format!("{} {line} is not a valid key: {reason}", self.unit.one),
                    )
                })?;
        for edit in edits {
            let size = edit.key.len() + edit.name.len() + edit.value.len();
            let (edits, bytes) = if self.keys.is_consistent() {
                consistent::BATCH_MAX
            } else {
                BATCH_MAX
            };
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
        if self.keys.is_consistent() {
            return Ok((vec![consistent::imported(document)?], flags));
        }
        let mut edits = document.edits()?;
        if let [put] = &edits[..]
            && flags > 0
        {
            let (key, value) = flags_entry(&put.key, &put.value, flags);
            edits.push(KeyEdit {
                value,
                lasts_ms: put.lasts_ms,
                ..KeyEdit::new(key, EditAction::Put)
            });
        }
        Ok((edits, flags))
    }

    /// Writes everything before an invalid line, and returns the failure to report.
    fn stop(&mut self, line: u64, problem: &str) -> Failure {
        self.write()
            .err()
            .unwrap_or_else(|| Failure::new(format!("{problem}. {}", self.unit.before(line))))
    }

    /// Sends the batch.
    fn write(&mut self) -> CommandResult {
        self.bytes = 0;
        let waiting = std::mem::take(&mut self.waiting);
        let Some(first) = waiting.first() else {
            return Ok(());
        };
        match self.send(&waiting) {
            Ok(()) => return Ok(()),
            // Requests are atomic. Sending the lines one by one shows which of them the agent
            // rejects.
            Err(RpcError::Agent(_)) => {}
            Err(error) => return Err(self.unit.refused(first.line, &error)),
        }
        for edits in waiting.chunk_by(|one, other| one.line == other.line) {
            self.send(edits)
                .map_err(|error| self.unit.refused(edits[0].line, &error))?;
        }
        Ok(())
    }

    fn send(&mut self, batch: &[Waiting]) -> Result<(), RpcError> {
        // Ordinary writes carry no flags.
        if self.keys.is_consistent() && batch.iter().any(|waiting| waiting.flags > 0) {
            let key = |Waiting { edit, flags, .. }: &Waiting| ImportedKey {
                key: edit.key.clone(),
                value: edit.value.clone(),
                flags: *flags,
            };
            return self.keys.client.call(&ImportConsistentKeys {
                keys: batch.iter().map(key).collect(),
            });
        }
        let edits = batch.iter().map(|waiting| waiting.edit.clone()).collect();
        self.keys.write(edits).map(drop)
    }
}
