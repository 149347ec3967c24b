//! The replicated state of a restore: the backup that is being uploaded, and the step that replaces
//! the keys with it.
//!
//! Only voters have this state. Other members never see the upload. They load the result as a
//! snapshot, which every release can do.

use bytes::Bytes;
use thane::consistent::{ConsistentStore, Epoch, KeysBackup, RestoreStep, Why};
use thane::topics::authority::KEYS_TOPIC;
use thane_wire::wire::{Unbounded, wire};

use crate::sequencer::Sequencer;
use crate::types::LogCommand;

/// How much larger than the store's capacity an upload may be. An encoded key is smaller than the
/// size that it counts as.
const UPLOAD_HEADER_BYTES: u64 = 1024;
/// An upload that has made no progress for this long is discarded.
const ABANDONED_AFTER_MS: u64 = 10 * 60 * 1000;

/// The parts of a backup that have been replicated so far. There is at most one upload at a time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Upload {
    id: u64,
    /// The leader's Unix time at the last part, in milliseconds.
    time: u64,
    parts: Vec<Bytes>,
}

wire! {
    struct Upload { id, time, parts: Unbounded }
}

/// An upload that is complete and committed.
#[derive(Debug)]
pub(crate) struct Committed {
    pub(crate) id: u64,
    above: u64,
    parts: Vec<Bytes>,
}

impl Upload {
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// The number of bytes that have arrived for this restore.
    pub(crate) fn received(&self, id: u64) -> u64 {
        if id == self.id {
            self.parts.iter().map(|part| part.len() as u64).sum()
        } else {
            0
        }
    }

    /// Applies any log entry. Repeated and misplaced steps are ignored.
    pub(crate) fn apply(
        &mut self,
        command: &LogCommand,
        capacity: impl FnOnce() -> usize,
    ) -> Option<Committed> {
        match command {
            LogCommand::Restore {
                time,
                step: RestoreStep::Part { id, offset, bytes },
            } => {
                if *offset == self.received(*id)
                    && offset + bytes.len() as u64 <= capacity() as u64 + UPLOAD_HEADER_BYTES
                {
                    if *offset == 0 {
                        self.parts.clear();
                    }
                    self.id = *id;
                    self.time = *time;
                    self.parts.push(bytes.clone());
                }
            }
            LogCommand::Restore {
                step: RestoreStep::Commit { id, size, above },
                ..
            } => {
                if *id == self.id && *size == self.received(*id) {
                    return Some(Committed {
                        id: *id,
                        above: *above,
                        parts: std::mem::take(self).parts,
                    });
                }
            }
            LogCommand::Order { time, .. }
            | LogCommand::Decide { time, .. }
            | LogCommand::DecideLarge { time, .. }
            | LogCommand::DecideSkipping { time, .. } => {
                if time.abs_diff(self.time) > ABANDONED_AFTER_MS {
                    *self = Self::default();
                }
            }
            LogCommand::Key { .. } | LogCommand::Resize { .. } | LogCommand::Jump { .. } => {}
        }
        None
    }
}

impl Committed {
    /// Returns the keys that replace `keys`, and takes their revision from the sequencer.
    pub(crate) fn restore(
        self,
        keys: &ConsistentStore,
        sequencer: &mut Sequencer,
        entry: u64,
    ) -> Result<ConsistentStore, Why> {
        // Delayed copies of all steps must not undo the writes that followed the restore.
        if keys.start_of_epoch(self.id).is_some() {
            return Err(Why::Exists);
        }
        let backup = KeysBackup::decode(&self.parts.concat()).map_err(|_damaged| Why::Invalid)?;
        let revision = sequencer
            .next_number(KEYS_TOPIC)
            .max(self.above.saturating_add(1));
        let restored = keys.restored(
            backup,
            Epoch {
                id: self.id,
                first: revision,
            },
        )?;
        sequencer.skip_to(revision, entry);
        Ok(restored)
    }
}

#[cfg(test)]
mod tests {
    use thane::consistent::{Command, Step};
    use thane_wire::wire;

    use super::*;
    use crate::group_state::GroupState;

    fn put(time: u64, value: &'static str) -> LogCommand {
        let step = Step::Put {
            key: "key".into(),
            value: value.into(),
            flags: 0,
            expects: None,
        };
        let own = vec![Command::Transact(vec![step]).encode()];
        LogCommand::Decide {
            time,
            proposals: Vec::new(),
            own,
            above: 0,
        }
    }

    /// Two parts and the commit of a backup in which the key has this value.
    fn steps(id: u64, value: &'static str, above: u64) -> [LogCommand; 3] {
        let mut first = applied([&put(0, value)]).keys.backup().encode();
        let size = first.len() as u64;
        let second = first.split_off(5);
        [
            RestoreStep::Part {
                id,
                offset: 0,
                bytes: first,
            },
            RestoreStep::Part {
                id,
                offset: 5,
                bytes: second,
            },
            RestoreStep::Commit { id, size, above },
        ]
        .map(|step| LogCommand::Restore { time: 0, step })
    }

    /// Applies a log, and restarts from a snapshot after every entry.
    fn applied<'a>(log: impl IntoIterator<Item = &'a LogCommand>) -> GroupState {
        let mut state = GroupState::default();
        for (entry, command) in (1..).zip(log) {
            state.apply(0, entry, command);
            state = GroupState::decode(&state.encode()).unwrap();
        }
        state
    }

    #[test]
    fn keys_change_only_when_a_complete_upload_is_committed_and_only_once() {
        let (live, later, much_later) = (
            &put(0, "live"),
            &put(0, "later"),
            &put(ABANDONED_AFTER_MS + 1, "later"),
        );
        let [a1, a2, commit_a] = &steps(1, "a", 0);
        let [b1, b2, commit_b] = &steps(2, "b", 0);
        for (name, log, value) in [
            ("complete", vec![live, a1, a2, commit_a], "a"),
            ("not committed", vec![live, a1, a2], "live"),
            ("a part is missing", vec![live, a1, commit_a], "live"),
            (
                "repeated parts",
                vec![live, a1, a1, a2, a1, a2, commit_a],
                "a",
            ),
            (
                "a write during the upload",
                vec![live, a1, later, a2, commit_a],
                "a",
            ),
            (
                "a repeated commit",
                vec![live, a1, a2, commit_a, later, commit_a],
                "later",
            ),
            (
                "all steps repeated",
                vec![live, a1, a2, commit_a, later, a1, a2, commit_a],
                "later",
            ),
            (
                "overtaken",
                vec![live, a1, b1, a2, b2, commit_b, commit_a],
                "b",
            ),
            (
                "abandoned",
                vec![live, a1, a2, much_later, commit_a],
                "later",
            ),
        ] {
            assert_eq!(applied(log).keys.get("key").unwrap().value, value, "{name}");
        }
    }

    #[test]
    fn revisions_continue_above_the_backup_even_beyond_the_limit_for_clocks() {
        let above = (1 << 52) + 1000;
        let state = applied(
            [&put(0, "live")]
                .into_iter()
                .chain(&steps(1, "a", above))
                .chain([&put(0, "later")]),
        );
        assert_eq!(
            (state.keys.start_of_epoch(1), state.keys.revision()),
            (Some(above + 1), above + 2)
        );
    }

    #[test]
    fn the_first_version_of_the_log_entries_and_the_raft_snapshot_is_still_read() {
        let part = RestoreStep::Part {
            id: 7,
            offset: 0,
            bytes: "x".into(),
        };
        let part = LogCommand::Restore {
            time: 9,
            step: part,
        };
        let commit = LogCommand::Restore {
            time: 9,
            step: RestoreStep::Commit {
                id: 7,
                size: 1,
                above: 3,
            },
        };
        assert_eq!(
            wire::decode(&Bytes::from_static(b"\x05\x09\x14\x07\x00\xc4\x01x")).as_ref(),
            Ok(&part)
        );
        assert_eq!(
            wire::decode(&Bytes::from_static(b"\x05\x09\x15\x07\x01\x03")),
            Ok(commit)
        );
        let snapshot =
            b"\x04\xc4\x05\x01\x00\x90\x90\x90\xc4\x06\x01\x00\x90\x90\x90\x90\x07\x09\x91\xc4\x01x";
        assert_eq!(GroupState::decode(snapshot), Ok(applied([&part])));
    }
}
