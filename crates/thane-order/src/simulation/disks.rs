//! Simulated disks, which can be slow or full, and lose unflushed writes on a power failure.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::entry::EntryPayload;
use thane::sync::lock;
use thane_sim::SimRng;

use super::hosts::Bug;
use crate::disk::{Content, Store, Write};
use crate::disk_error::DiskError;
use crate::forms::{decode, encode};
use crate::log::PURGED;
use crate::state_machine::SNAPSHOT;
use crate::types::{Entry, SnapshotMeta};

#[derive(Debug, Default)]
struct State {
    content: Content,
    /// Writes that a power failure would lose.
    unflushed: Vec<Write>,
    is_full: bool,
    extra: Duration,
    generation: u64,
    /// Only this incarnation of the host may write.
    life: u64,
    /// The power fails after this number of writes.
    fuse: Option<usize>,
}

#[derive(Debug, Clone)]
pub(super) struct SimDisk {
    state: Arc<Mutex<State>>,
    bug: Bug,
}

/// The disk, as opened by one incarnation of its host.
pub(super) struct Writer {
    disk: SimDisk,
    life: u64,
}

impl SimDisk {
    pub(super) fn new(content: Content, bug: Bug) -> Self {
        Self {
            state: Arc::new(Mutex::new(State {
                content,
                ..State::default()
            })),
            bug,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) fn slow(&self, extra: Duration) {
        self.state().extra = extra;
    }

    pub(super) fn full(&self, is_full: bool) {
        self.state().is_full = is_full;
    }

    pub(super) fn fail_after(&self, writes: usize) {
        self.state().fuse = Some(writes);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.state().fuse == Some(0)
    }

    /// The size of each set of voters according to this disk. Joint consensus has two sets.
    pub(super) fn voter_sets(&self) -> Vec<usize> {
        let state = self.state();
        let entries = state
            .content
            .log
            .values()
            .rev()
            .filter_map(|bytes| decode::<Entry>(bytes).ok());
        let changed = entries.into_iter().find_map(|entry| match entry.payload {
            EntryPayload::Membership(members) => Some(members),
            _ => None,
        });
        let members = changed.or_else(|| {
            // A snapshot begins with its metadata.
            let snapshot = state.content.get(0, SNAPSHOT)?;
            Some(
                decode::<SnapshotMeta>(snapshot)
                    .ok()?
                    .last_membership
                    .membership()
                    .clone(),
            )
        });
        members
            .iter()
            .flat_map(openraft::Membership::get_joint_config)
            .map(std::collections::BTreeSet::len)
            .collect()
    }

    pub(super) fn entries(&self) -> usize {
        self.state().content.log.len()
    }

    pub(super) fn has_message(&self, text: &str) -> bool {
        self.state().content.log.values().any(|entry| {
            entry
                .windows(text.len())
                .any(|part| part == text.as_bytes())
        })
    }

    /// Purges the log without writing the snapshot, as a crash of an earlier version could.
    pub(super) fn lose_state(&self) {
        let mut state = self.state();
        let last = state
            .content
            .log
            .values()
            .next_back()
            .and_then(|bytes| decode::<Entry>(bytes).ok());
        let value = encode(&last.map(|it| it.log_id));
        state.content.log.clear();
        state.content.state.remove(&(0, SNAPSHOT.to_owned()));
        state.content.apply(&Write::Set {
            group: 0,
            name: PURGED,
            value,
        });
    }

    /// Returns a copy of the disk's contents.
    pub(super) fn backup(&self) -> Content {
        self.state().content.clone()
    }

    /// Replaces the contents. A write that the crashed host still had in flight must not reach
    /// them.
    pub(super) fn restore(&self, backup: Content) {
        let mut state = self.state();
        state.content = backup;
        state.fuse = Some(0);
    }

    /// Replaces the disk with an empty disk.
    pub(super) fn replace(&self) {
        self.restore(Content::default());
        self.state().generation += 1;
    }

    /// The number of times that the disk was replaced.
    pub(super) fn generation(&self) -> u64 {
        self.state().generation
    }

    /// Opens the disk after a restart of the host. Only flushed writes survive.
    pub(super) fn open(&self, life: u64) -> (Content, Writer) {
        let mut state = self.state();
        state.life = life;
        state.fuse = None;
        state.unflushed.clear();
        (
            state.content.clone(),
            Writer {
                disk: self.clone(),
                life,
            },
        )
    }

    pub(super) fn delay(&self, mut rng: SimRng) -> impl FnMut() -> Duration + Send + 'static {
        let disk = self.clone();
        move || Duration::from_micros(rng.between(200, 3000) as u64) + disk.state().extra
    }
}

impl Store for Writer {
    fn commit(&mut self, writes: &[Write]) -> Result<(), DiskError> {
        let failed = |why: &str| Err(redb::Error::Io(std::io::Error::other(why)).into());
        let mut state = self.disk.state();
        if state.life != self.life {
            return failed("the power is off");
        }
        match &mut state.fuse {
            Some(0) => return failed("the power has failed"),
            Some(writes) => *writes -= 1,
            None => {}
        }
        if state.is_full {
            return failed("no space left on device");
        }
        if self.disk.bug == Bug::NoFlush {
            // The operating system flushes occasionally.
            state.unflushed.extend_from_slice(writes);
            if state.unflushed.len() < 200 {
                return Ok(());
            }
        }
        let unflushed = std::mem::take(&mut state.unflushed);
        let writes = if unflushed.is_empty() {
            writes
        } else {
            &unflushed
        };
        for write in writes {
            state.content.apply(write);
        }
        Ok(())
    }
}
