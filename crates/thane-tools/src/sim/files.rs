//! Reading of the simulator's input files as text.

use std::borrow::Cow;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::{anyhow, bail};
use thane_daemon::agent::home;
use thane_wire::text::{Fault, TextError, decode};

use super::room;

/// Maximum size of a scenario or plan. These are written by hand or by a short script.
const TEXT_BYTES_MAX: u64 = 64 << 20;
/// Maximum size of a table, which is enough for 20,000 locations.
const TABLE_BYTES_MAX: u64 = 8 << 30;
/// The number of bytes that are inspected before the rest of the file is read.
const HEAD_BYTES: u64 = 4096;
/// The memory needed to read a table, as a multiple of its size.
const TABLE_COPIES: u64 = 5;

/// Reads a scenario or a plan.
///
/// # Errors
/// A sentence that explains why the file cannot be read, or where it is not valid text.
pub(super) fn text(path: &str) -> anyhow::Result<String> {
    let bytes = bytes(path, TEXT_BYTES_MAX)?;
    decode(&bytes).map(Cow::into_owned).map_err(Into::into)
}

/// Reads a table of numbers. Its names are only compared with each other, so any code page is
/// acceptable.
///
/// # Errors
/// A sentence that explains why the file cannot be read.
pub(super) fn table(path: &str) -> anyhow::Result<String> {
    let size = home::expand(path)
        .ok()
        .and_then(|path| std::fs::metadata(path).ok())
        .map_or(0, |it| it.len());
    if let Some(room) = room::of_this_process().filter(|room| room.bytes / TABLE_COPIES < size) {
        bail!(
            "the file size is {}, and {} leaves too little memory to read it",
            room::size_text(size),
            room.limit
        );
    }
    let bytes = bytes(path, TABLE_BYTES_MAX)?;
    match decode(&bytes) {
        Ok(text) => Ok(text.into_owned()),
        Err(TextError {
            what: Fault::NotUtf8(_),
            ..
        }) => Ok(bytes.iter().copied().map(char::from).collect()),
        Err(error) => Err(error.into()),
    }
}

/// Resolves a path in a scenario file: relative to that file if it exists there, or else to the
/// working directory.
pub(super) fn beside(scenario: &str, name: &str) -> String {
    let there = Path::new(scenario).parent().map(|folder| folder.join(name));
    match there
        .filter(|path| path.exists())
        .and_then(|path| path.to_str().map(str::to_owned))
    {
        Some(path) => path,
        None => name.to_owned(),
    }
}

fn bytes(path: &str, most: u64) -> anyhow::Result<Vec<u8>> {
    let file = File::open(home::expand(path)?)?;
    // Check the start first, because a binary file is easy to recognize and may be endless.
    let mut head = file.take(HEAD_BYTES);
    let mut bytes = Vec::new();
    head.read_to_end(&mut bytes)?;
    check_head(&bytes)?;
    let mut rest = head.into_inner().take(most);
    rest.read_to_end(&mut bytes)?;
    if bytes.len() as u64 > most {
        bail!("it is larger than {}", room::size_text(most));
    }
    Ok(bytes)
}

/// Rejects a file whose first bytes show that it is not text.
fn check_head(head: &[u8]) -> anyhow::Result<()> {
    match head {
        [0x1f, 0x8b, ..] => Err(anyhow!(
            "it is compressed; decompress it first, for example with gunzip"
        )),
        [b'P', b'K', 3, 4, ..] => Err(anyhow!(
            "it is a spreadsheet or an archive; save the table as CSV"
        )),
        _ => match decode(head) {
            Err(
                error @ TextError {
                    what: Fault::Zero | Fault::Utf32,
                    ..
                },
            ) => Err(error.into()),
            // The sample may end in the middle of a character.
            _ => Ok(()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_files_are_recognized_by_their_first_bytes() {
        for (head, says) in [
            (&b"\x1f\x8b\x08"[..], "compressed"),
            (b"PK\x03\x04", "spreadsheet"),
            (&[0; 64], "binary"),
        ] {
            assert!(
                check_head(head).is_err_and(|why| why.to_string().contains(says)),
                "{head:?}"
            );
        }
        for head in [
            &b"0,1\n1,0"[..],
            b"K\xf6ln;1",
            b"\xff\xfe0\0,\x00",
            b"0\0,\x001\0",
            b"0,\xc3",
        ] {
            assert!(check_head(head).is_ok(), "{head:?}");
        }
    }
}
