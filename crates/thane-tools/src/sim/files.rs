//! Reading of the simulator's input files as text.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::bail;
use thane_daemon::agent::home;
use thane_wire::text::decode;

use super::room;

/// Maximum size of a scenario or plan. These are written by hand or by a short script.
const TEXT_BYTES_MAX: u64 = 64 << 20;
/// Maximum size of a table, which is enough for 20,000 locations.
const TABLE_BYTES_MAX: u64 = 8 << 30;
/// The memory needed to read a table, as a multiple of its size.
const TABLE_COPIES: u64 = 5;

/// Reads a scenario or a plan.
///
/// # Errors
/// A sentence that explains why the file cannot be read, or where it is not valid text.
pub(super) fn text(path: &str) -> anyhow::Result<String> {
    read(path, TEXT_BYTES_MAX)
}

/// Reads a table of numbers.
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
    // A pipe or a device has no size, and may be endless.
    read(path, size.clamp(TEXT_BYTES_MAX, TABLE_BYTES_MAX))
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

fn read(path: &str, most: u64) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    File::open(home::expand(path)?)?
        .take(most + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > most {
        bail!("it is larger than {}", room::size_text(most));
    }
    Ok(decode(&bytes)?.into_owned())
}
