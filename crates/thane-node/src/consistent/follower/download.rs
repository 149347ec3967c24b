//! Assembles a snapshot from its parts.

use std::fmt;
use std::time::Duration;

use thane_core::consistent::{ConsistentStore, SnapshotDecoder, limits};

use crate::Error;
use crate::consistent::pages;
use crate::topics::authority::{Assurance, Question};

/// Maximum size of a snapshot. A full store is smaller.
const SNAPSHOT_BYTES_MAX: u64 = 2 * limits::CAPACITY_MAX as u64;
/// The time that one part should take. A voter drops a snapshot that has not been requested for 30 s.
const PART_TIME: Duration = Duration::from_secs(4);
/// The size of a part unless the member asks for less.
const PART_BYTES_MAX: u64 = 512 << 10;

#[derive(Debug)]
pub(super) struct Download {
    revision: u64,
    size: u64,
    received: u64,
    decoder: SnapshotDecoder,
    /// Whether the voter checked with the leader before it sent the first part. Only then may the
    /// snapshot roll the replica back.
    is_assured: bool,
    /// See [`Hints::part_bytes`](crate::topics::authority::Hints::part_bytes).
    pub(super) part_bytes: Option<u32>,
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
    /// Adds a part that has taken this long. A part at offset 0 starts over, because the voter no longer
    /// has the previous snapshot.
    pub(super) fn add(
        download: Option<Self>,
        (revision, offset, size): (u64, u64, u64),
        (part, took): (&[u8], Duration),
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
                received: 0,
                decoder: SnapshotDecoder::default(),
                is_assured: assurance.is_some(),
                part_bytes: None,
            },
            Some(it) if (it.revision, it.received, it.size) == (revision, offset, size) => it,
            _ => return Err(Error::invalid("it sent a part of a different snapshot")),
        };
        if part.is_empty() {
            return Err(Error::invalid("it sent an empty part of a snapshot"));
        }
        download.decoder.push(part);
        download.received += part.len() as u64;
        if download.received < size {
            let fitting = pages::next_size(part.len() as u64, took, PART_TIME);
            download.part_bytes = (fitting < PART_BYTES_MAX).then_some(fitting as u32);
            return Ok(Progress::Partial(download));
        }
        let store = download
            .decoder
            .finish()
            .map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Progress::Complete {
            store: Box::new(store),
            is_assured: download.is_assured,
        })
    }

    pub(super) const fn next_question(&self) -> Question {
        Question::Snapshot {
            revision: self.revision,
            offset: self.received,
        }
    }
}

impl fmt::Display for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.received, self.size)
    }
}
