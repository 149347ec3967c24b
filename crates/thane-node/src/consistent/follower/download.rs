//! Assembles a snapshot from its parts.

use std::fmt;

use thane_core::consistent::{ConsistentStore, limits};

use crate::Error;
use crate::topics::authority::{Assurance, Question};

/// Maximum size of a snapshot. A full store is smaller.
const SNAPSHOT_BYTES_MAX: u64 = 2 * limits::CAPACITY_MAX as u64;

#[derive(Debug)]
pub(super) struct Download {
    revision: u64,
    size: u64,
    bytes: Vec<u8>,
    /// Whether the voter checked with the leader before it sent the first part. Only then may the
    /// snapshot roll the replica back.
    is_assured: bool,
}

#[derive(Debug)]
pub(super) enum Progress {
    Partial(Download),
    Complete {
        store: Box<ConsistentStore>,
        is_assured: bool,
    },
}

impl Download {
    /// Adds a part. A part at offset 0 starts over, because the voter no longer has the previous
    /// snapshot.
    pub(super) fn add(
        download: Option<Self>,
        (revision, offset, size): (u64, u64, u64),
        part: &[u8],
        assurance: Option<&Assurance>,
    ) -> Result<Progress, Error> {
        if size > SNAPSHOT_BYTES_MAX {
            return Err(Error::invalid(format!(
                "its snapshot has {size} bytes, and the maximum is {SNAPSHOT_BYTES_MAX}"
            )));
        }
        let mut download = match download {
            _ if offset == 0 => Self {
                revision,
                size,
                bytes: Vec::new(),
                is_assured: assurance.is_some(),
            },
            Some(it)
                if (it.revision, it.bytes.len() as u64, it.size) == (revision, offset, size) =>
            {
                it
            }
            _ => return Err(Error::invalid("it sent a part of a different snapshot")),
        };
        if part.is_empty() {
            return Err(Error::invalid("it sent an empty part of a snapshot"));
        }
        download.bytes.extend_from_slice(part);
        if (download.bytes.len() as u64) < size {
            return Ok(Progress::Partial(download));
        }
        let store = ConsistentStore::decode(&download.bytes)
            .map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Progress::Complete {
            store: Box::new(store),
            is_assured: download.is_assured,
        })
    }

    pub(super) const fn next_question(&self) -> Question {
        Question::Snapshot {
            revision: self.revision,
            offset: self.bytes.len() as u64,
        }
    }
}

impl fmt::Display for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.bytes.len(), self.size)
    }
}
