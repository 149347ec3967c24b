//! Copies of a data directory, made before its member moves to another cell.
//!
//! Each copy is a complete data directory. It gets its final name only when it is complete, and the
//! original rows are deleted after that, so a crash at any point loses nothing.

use std::path::{Path, PathBuf};
use std::{fs, io};

use thane::Error;
use thane::storage::{Change, Changes, Storage as _};

use crate::directory::sync_directory;
use crate::{DataDir, FILE, VOTER_FILE, make_directory};

/// The subdirectory that holds the copies.
const DIRECTORY: &str = "set-aside";
/// The name of the copy that is being made. No cell name contains a dot.
const PARTIAL: &str = "copy.partial";
/// Approximate size of the rows that are copied in one transaction.
const BATCH_BYTES: usize = 1 << 20;

/// Copies all rows to a new directory, moves the voter's files there, and returns its path.
pub(crate) fn set_aside(data: &mut DataDir, label: &str) -> Result<PathBuf, Error> {
    let home = data.path.parent().unwrap_or(Path::new(".")).to_owned();
    let copies = home.join(DIRECTORY);
    let partial = home.join(DIRECTORY).join(PARTIAL);
    let failed = |error: io::Error| {
        Error::internal(format!("cannot write to {}: {error}", copies.display()))
    };
    make_directory(&partial).map_err(failed)?;
    // An interrupted attempt may have left rows, which are copied again, and voter files, which
    // must stay.
    for file in with_journal(FILE) {
        ignore_missing(fs::remove_file(partial.join(file))).map_err(failed)?;
    }
    copy_rows(
        data,
        &mut DataDir::open(&partial).map_err(|error| Error::internal(error.to_string()))?,
    )?;
    for file in with_journal(VOTER_FILE) {
        ignore_missing(fs::rename(home.join(&file), partial.join(&file))).map_err(failed)?;
    }
    sync_directory(&partial).map_err(failed)?;
    let mut names = (1..=u32::MAX).map(|number| copies.join(format!("{label}.{number}")));
    let target = names
        .find(|path| !path.exists())
        .ok_or_else(|| Error::overloaded("there are too many copies"))?;
    fs::rename(&partial, &target)
        .and_then(|()| sync_directory(&copies))
        .and_then(|()| sync_directory(&home))
        .map_err(failed)?;
    Ok(target)
}

fn copy_rows(from: &mut DataDir, to: &mut DataDir) -> Result<(), Error> {
    for layer in 0..=u8::MAX {
        let mut start = Vec::new();
        loop {
            let rows = from
                .rows_from(layer, &start, BATCH_BYTES)
                .map_err(Error::internal)?;
            let Some((last, _)) = rows.last() else { break };
            start = [&last[..], &[0]].concat();
            let puts = rows
                .into_iter()
                .map(|(key, value)| Change::Put { key, value });
            to.write(&[Changes::new(layer, puts.collect())])
                .map_err(Error::internal)?;
        }
    }
    Ok(())
}

fn with_journal(database: &str) -> [PathBuf; 2] {
    [
        database.into(),
        Path::new(database).with_extension("journal"),
    ]
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })
}
