//! Shortening of check outputs, so that they never prevent a state from being announced.

use thane::services::{Health, Record, Write};

use crate::checks::prefix;

/// Maximum length of a brief output. Outputs up to this length are part of their service's record
/// and need no separate record.
const BRIEF_BYTES_MAX: usize = 128;

/// How much of the check outputs a write includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outputs {
    Full,
    /// Only the beginning of the outputs of checks that are not passing.
    Brief,
    /// No outputs are included, so the record is the same size as when its checks were registered.
    Omitted,
}

impl Outputs {
    /// The next level to try if a write exceeds a limit.
    pub(super) fn shorter(self) -> Option<Self> {
        match self {
            Self::Full => Some(Self::Brief),
            Self::Brief => Some(Self::Omitted),
            Self::Omitted => None,
        }
    }

    pub(super) fn apply(self, mut write: Write) -> Write {
        let checks = match &mut write.record {
            Some(Record::Service(service)) => &mut service.checks,
            Some(Record::Node(node)) => &mut node.checks,
            Some(Record::Output(_)) | None => return write,
        };
        for check in checks {
            let length = match self {
                Self::Full => check.output.len(),
                Self::Brief if check.health != Health::Passing => {
                    prefix(&check.output, BRIEF_BYTES_MAX).len()
                }
                Self::Brief | Self::Omitted => 0,
            };
            check.output.truncate(length);
        }
        write
    }
}
