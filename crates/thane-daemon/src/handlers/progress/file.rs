//! The ledger's file in the data directory: a header, and then one line for each record. A line is
//! a checksum followed by JSON.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read as _, Write as _};
use std::path::Path;

use serde::{Deserialize, Serialize};
use thane_wire::gossip::digest;

use super::ledger::{Ledger, Record};

pub(super) const NAME: &str = "handlers.log";
const VERSION: u32 = 1;
/// Maximum length of a line that is read. The longest record is a membership event with 65,536
/// members, each with a kilobyte of name and tags.
const LINE_BYTES_MAX: u64 = 128 << 20;

#[derive(Serialize, Deserialize)]
struct Header {
    version: u32,
}

#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) ledger: Ledger,
    /// The number of lines that were skipped. A last line that a crash has cut short does not count.
    pub(super) damaged: usize,
}

/// Reads the file, or returns `None` if it does not exist.
///
/// # Errors
/// If the file is unreadable, or from a later release. It must then stay as it is.
pub(super) fn read(path: &Path) -> io::Result<Option<Contents>> {
    match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        file => decode(BufReader::new(file?)).map(Some),
    }
}

pub(super) fn decode(mut file: impl BufRead) -> io::Result<Contents> {
    let mut contents = Contents::default();
    let mut line = Vec::new();
    loop {
        line.clear();
        let mut bounded = file.by_ref().take(LINE_BYTES_MAX);
        if bounded.read_until(b'\n', &mut line)? == 0 {
            return Ok(contents);
        }
        let json = checked(&line).unwrap_or_default();
        if let Ok(record) = serde_json::from_slice(json) {
            contents.ledger.apply(record);
        } else if let Ok(Header { version }) = serde_json::from_slice(json) {
            if version != VERSION {
                return Err(io::Error::other(format!(
                    "it has version {version}, and this release reads version {VERSION}"
                )));
            }
        } else if line.ends_with(b"\n") {
            contents.damaged += 1;
        }
    }
}

fn checksum(json: &[u8]) -> String {
    format!("{:016x} ", digest(json))
}

/// Returns the JSON of a line, if its checksum is right.
fn checked(line: &[u8]) -> Option<&[u8]> {
    let start = line.iter().position(|byte| *byte == b' ')? + 1;
    let (found, json) = line.trim_ascii_end().split_at_checked(start)?;
    (found == checksum(json).as_bytes()).then_some(json)
}

fn lines(items: &[impl Serialize]) -> io::Result<Vec<u8>> {
    let mut lines = Vec::new();
    for item in items {
        let json = serde_json::to_vec(item)?;
        lines.extend(checksum(&json).bytes().chain(json).chain(*b"\n"));
    }
    Ok(lines)
}

/// Replaces the file, or removes it if there are no records. Returns its size.
pub(super) fn replace(path: &Path, records: &[Record]) -> io::Result<usize> {
    if records.is_empty() {
        return match fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(0),
        };
    }
    let bytes = [lines(&[Header { version: VERSION }])?, lines(records)?].concat();
    thane::files::replace(path, &bytes).map(|()| bytes.len())
}

/// Appends records and syncs them. Returns their size.
pub(super) fn append(path: &Path, records: &[Record]) -> io::Result<usize> {
    let bytes = lines(records)?;
    let mut file = File::options().append(true).open(path)?;
    file.write_all(&bytes)?;
    file.sync_data().map(|()| bytes.len())
}
