//! Commands from the application to the store, and their results.
//!
//! Reads need no command: see [`super::View`].

use std::time::Duration;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{self, Form, Reader, Unbounded, Wire, Writer, wire};

use super::backup::{CounterTotal, SavedKey};
pub use crate::layers::replication::OnDisk;

/// A command from the application to the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvCommand {
    /// The first command: the wall-clock time of [`Time::ZERO`](crate::Time::ZERO), in milliseconds
    /// since 1970.
    Begin {
        /// Milliseconds since 1970.
        epoch: u64,
    },
    /// Rows persisted by a previous run, ordered by key. They follow [`KvCommand::Begin`].
    Restore {
        /// One batch of rows.
        rows: Vec<(Bytes, Bytes)>,
    },
    /// Persist changes from now on, with [`crate::Output::Keep`].
    Keep,
    /// Apply these edits atomically on this member.
    Write {
        /// The wall-clock time, in milliseconds since 1970.
        now: u64,
        /// The edits, in order.
        edits: Vec<Edit>,
    },
    /// Request the [`Status`].
    Status,
    /// Request the history of the keys with this prefix. Read the keys afterward, so that none that
    /// it covers is missing. The history of the shared store omits the directory of cells.
    SaveHistory {
        /// The wall-clock time, in milliseconds since 1970.
        now: u64,
        /// The prefix.
        prefix: String,
    },
    /// Start to restore a backup. Any number of `Merge` follow, and then `FinishMerge`.
    BeginMerge {
        /// A result of `SaveHistory`.
        history: Bytes,
    },
    /// Merge some of the saved keys.
    Merge {
        /// The wall-clock time, in milliseconds since 1970.
        now: u64,
        /// The keys.
        keys: Vec<SavedKey>,
    },
    /// Merge the version vector. Every saved key must have been merged.
    FinishMerge,
    /// Prepare the deletion of a huge counter, by reducing its parts without changing its value.
    Absorb {
        /// The counter's key.
        key: String,
        /// The version that the counter must have. Otherwise, nothing changes.
        expects: Option<u64>,
    },
    /// Set the values of counters. If members do this concurrently, only one of them has an effect.
    Correct {
        /// The wall-clock time, in milliseconds since 1970.
        now: u64,
        /// The counters. Their keys must not have another type.
        counters: Vec<CounterTotal>,
    },
}

/// An edit of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edit {
    /// The key.
    pub key: String,
    /// The operation.
    pub action: Action,
    /// Compare-and-set: apply the edit only if the key has this [version](super::Entry::version). 0
    /// means that the key must not exist.
    pub expects: Option<u64>,
    /// The lease: the value expires after this duration, which must be at least a millisecond.
    /// `None` never expires.
    pub lasts: Option<Duration>,
}

/// An operation on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Set a value, regardless of the key's current type.
    Put(Bytes),
    /// Delete the key.
    Delete,
    /// Add to a counter.
    Count(i64),
    /// Add an element to a set.
    Insert(String),
    /// Remove an element from a set.
    Remove(String),
    /// Set a field of a map.
    PutField(String, Bytes),
    /// Remove a field from a map.
    RemoveField(String),
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvAnswer {
    /// The command succeeded.
    Done,
    /// Result of [`KvCommand::Write`] and of the steps of a restore: the changes were applied.
    Written {
        /// The write is durable once [`OnDisk::number`] has reached this number. 0 if there is no
        /// disk.
        number: u64,
        /// The new values of the counters, in the order of the edits.
        sums: Vec<i64>,
    },
    /// Result of [`KvCommand::Write`]: a key did not have the expected version. Nothing was
    /// applied.
    Differs {
        /// The index of that edit.
        edit: u32,
    },
    /// Result of [`KvCommand::Status`].
    Status(Status),
    /// Result of [`KvCommand::SaveHistory`].
    History(Bytes),
    /// Result of [`KvCommand::Absorb`].
    Absorbed {
        /// Like the number in [`KvAnswer::Written`].
        number: u64,
        /// The new version of the counter.
        version: u64,
    },
}

/// The state of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Status {
    /// The number of keys.
    pub keys: u64,
    /// The total size of the keys and values, as [`super::limits::BYTES_MAX`] counts it.
    pub bytes: u64,
    /// The number of concurrent values that conflict with another live value.
    pub conflicts: u64,
    /// Writers in the version vector.
    pub writers: u64,
    /// Open watches.
    pub watches: u64,
    /// Changes that are being gossiped.
    pub spreading: u64,
    /// Whether this replica is alone, or has caught up with a peer since it started.
    pub is_complete: bool,
    /// The number of keys left to copy from another member.
    pub to_come: u64,
    /// How long other replicas have differed although nothing was written, in seconds.
    pub differs: u64,
    /// Whether the disk accepts writes. True without a disk.
    pub is_kept: bool,
}

wire! {
    enum KvCommand {
        1 Begin { epoch },
        2 Restore { rows: Unbounded },
        3 Keep,
        4 Write { now, edits: Unbounded },
        5 Status,
        96 SaveHistory { now, prefix },
        97 BeginMerge { history },
        98 Merge { now, keys: Unbounded },
        99 FinishMerge,
        100 Absorb { key, expects },
        101 Correct { now, counters: Unbounded }
    }
    struct Edit { key, action, expects, lasts: Lease }
    enum Action {
        1 Put(value),
        2 Delete,
        3 Count(by),
        4 Insert(element),
        5 Remove(element),
        6 PutField(name, value),
        7 RemoveField(name)
    }
    enum KvAnswer { 1 Done, 2 Written { number, sums: Unbounded }, 3 Differs { edit }, 4 Status(status),
        5 History(history), 6 Absorbed { number, version } }
    struct Status {
        keys, bytes, conflicts, writers, watches, spreading, is_complete, to_come, differs, is_kept
    }
}

/// A lease in milliseconds. 0 encodes no lease, and nil a lease of zero length.
struct Lease;

impl Form<Option<Duration>> for Lease {
    fn write(lasts: &Option<Duration>, w: &mut Writer<'_>) {
        match lasts.map(crate::util::time::milliseconds) {
            Some(0) => _ = w.nil(),
            lasts => _ = w.uint(lasts.unwrap_or_default()),
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Option<Duration>, DecodeError> {
        if r.nil()? {
            return Ok(Some(Duration::ZERO));
        }
        Ok(Some(Duration::from_millis(r.u64(field)?)).filter(|lasts| !lasts.is_zero()))
    }
}

impl KvCommand {
    /// Encodes the command for [`crate::Node::command_layer`].
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// Fails if the command is malformed.
    pub fn decode(command: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(command)
    }
}

impl KvAnswer {
    /// Decodes a result of [`crate::Node::command_layer`].
    ///
    /// # Errors
    /// Fails if the result is malformed.
    pub fn decode(answer: &[u8]) -> Result<Self, DecodeError> {
        Self::read(&mut Reader::new(answer), "answer")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_and_answers_are_read_as_they_are_written() {
        let actions = [
            Action::Put("blue".into()),
            Action::Delete,
            Action::Count(-7),
            Action::Insert("a".to_owned()),
            Action::Remove("b".to_owned()),
            Action::PutField("size".to_owned(), "9".into()),
            Action::RemoveField("size".to_owned()),
        ];
        let edits = actions
            .into_iter()
            .zip(0_u64..)
            .map(|(action, number)| Edit {
                key: format!("key {number}"),
                action,
                expects: number.is_multiple_of(2).then_some(number),
                lasts: (number > 2).then(|| Duration::from_millis(number - 3)),
            });
        for command in [
            KvCommand::Begin { epoch: 1 },
            KvCommand::Restore {
                rows: vec![("key".into(), "value".into())],
            },
            KvCommand::Keep,
            KvCommand::Write {
                now: 5,
                edits: edits.collect(),
            },
            KvCommand::Status,
        ] {
            let bytes = command.encode();
            assert_eq!(KvCommand::decode(&bytes), Ok(command));
            assert!(KvCommand::decode(&bytes.slice(..bytes.len() - 1)).is_err());
        }
        let status = Status {
            keys: 1,
            bytes: 2,
            to_come: 3,
            is_kept: true,
            ..Status::default()
        };
        for answer in [
            KvAnswer::Done,
            KvAnswer::Written {
                number: 3,
                sums: vec![-1, 5],
            },
            KvAnswer::Differs { edit: 4 },
            KvAnswer::Status(status),
        ] {
            assert_eq!(KvAnswer::decode(&wire::encode(&answer)), Ok(answer));
        }
        let kept = OnDisk {
            number: 1,
            failed: 2,
            reason: "full".to_owned(),
        };
        assert_eq!(OnDisk::decode(&kept.encode()), Ok(kept));
    }
}
