//! The shared store: a second instance of the store, whose replicas span all [cells](crate::cells)
//! of a fleet.
//!
//! Within a cell, it replicates like the ordinary store. Between cells, the cells layer opens a
//! stream and hands it over for an anti-entropy session. Changes from such a session are new to the
//! whole cell, so they are gossiped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::command::Action;
use super::limits::{
    BYTES_MAX, KEYS_MAX, SHARED_BYTES_MAX, SHARED_KEYS_MAX, SHARED_VALUE_BYTES_MAX,
    SYSTEM_BYTES_MAX, SYSTEM_KEYS_MAX, SYSTEM_VALUE_BYTES_MAX, VALUE_BYTES_MAX,
};
use super::messages::{Change, Digests};
use super::replica::Replica;
use super::write::{Dot, Write};
use super::{Kv, NUMBER, SHARED_NUMBER, SYSTEM_NUMBER};
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::replication::PeerState;

/// Shared keys with this prefix form the directory of cells. Applications may read and delete them.
pub const DIRECTORY_PREFIX: &str = "cells/";
/// Maximum number of keys to gossip from one message from another cell. Anti-entropy is cheaper for
/// the rest.
const IMPORTS_MAX: usize = 256;

/// Minimum remaining lease of a restored summary. Every live cell renews its summary within this
/// time.
const RESTORED_SUMMARY_MIN: Duration = Duration::from_hours(24);

/// The members that replicate a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Scope {
    #[default]
    Cluster,
    Fleet,
    /// The members of one cluster, for Thane's own records.
    System,
}

/// The differences between the stores.
#[derive(Debug)]
pub(crate) struct Parameters {
    pub(super) layer: u8,
    pub(crate) name: &'static str,
    pub(super) keys_max: usize,
    pub(super) bytes_max: u64,
    pub(super) value_bytes_max: usize,
}

impl Scope {
    /// The minimum time that a lease has left after a restart. A clock that has jumped must not
    /// empty the directory.
    pub(super) fn restored_lease_min(self, key: &str) -> Duration {
        let is_summary = self == Self::Fleet && key.starts_with(DIRECTORY_PREFIX);
        if is_summary {
            RESTORED_SUMMARY_MIN
        } else {
            Duration::ZERO
        }
    }

    pub(crate) fn parameters(self) -> Parameters {
        match self {
            Self::Cluster => Parameters {
                layer: NUMBER,
                name: "the store",
                keys_max: KEYS_MAX,
                bytes_max: BYTES_MAX,
                value_bytes_max: VALUE_BYTES_MAX,
            },
            Self::Fleet => Parameters {
                layer: SHARED_NUMBER,
                name: "the shared store",
                keys_max: SHARED_KEYS_MAX,
                bytes_max: SHARED_BYTES_MAX,
                value_bytes_max: SHARED_VALUE_BYTES_MAX,
            },
            Self::System => Parameters {
                layer: SYSTEM_NUMBER,
                name: "the system store",
                keys_max: SYSTEM_KEYS_MAX,
                bytes_max: SYSTEM_BYTES_MAX,
                value_bytes_max: SYSTEM_VALUE_BYTES_MAX,
            },
        }
    }
}

/// The sessions with other cells.
#[derive(Debug, Default)]
pub(super) struct Imports {
    streams: BTreeSet<StreamId>,
    /// The changes of the message that is being handled, if it is from another cell.
    changes: Option<BTreeMap<Arc<str>, Import>>,
}

#[derive(Debug, Default)]
pub(super) struct Import {
    pub(super) added: Vec<Write>,
    pub(super) removed: Vec<Dot>,
    /// The key is left to anti-entropy.
    pub(super) is_withheld: bool,
}

impl Imports {
    pub(super) fn is_from_other_cell(&self, stream: StreamId) -> bool {
        self.streams.contains(&stream)
    }

    pub(super) fn begin_message(&mut self, stream: StreamId) {
        self.changes = self.is_from_other_cell(stream).then(BTreeMap::new);
    }

    /// Returns the slot that records a change to this key, if the change should be gossiped.
    pub(super) fn of(&mut self, key: &Arc<str>) -> Option<&mut Import> {
        let changes = self
            .changes
            .as_mut()
            .filter(|changes| changes.len() < IMPORTS_MAX || changes.contains_key(key))?;
        Some(changes.entry(Arc::clone(key)).or_default())
    }
}

impl Replica {
    /// A write travels with the writes that it replaces, so that no member sees the key vanish in
    /// between.
    pub(super) fn gossip_imports(&mut self, cx: &mut LayerContext<'_>) {
        let imports = self.imports.changes.take().into_iter().flatten();
        for (
            key,
            Import {
                added, mut removed, ..
            },
        ) in imports.filter(|(_, import)| !import.is_withheld)
        {
            let deletion = added.is_empty().then_some(None);
            for write in added.into_iter().map(Some).chain(deletion) {
                let replaces = std::mem::take(&mut removed);
                let change = Change {
                    key: Arc::clone(&key),
                    write,
                    replaces,
                    fingerprints: Vec::new(),
                };
                // With a hop count of zero, receivers would mistake this member for the author.
                self.gossip(cx, &change, None, 1);
            }
        }
    }
}

impl Kv {
    /// The store that all cells of a fleet share.
    pub fn shared() -> Self {
        let mut kv = Self::default();
        kv.replica.scope = Scope::Fleet;
        kv
    }

    pub(crate) fn digests(&self) -> Digests {
        self.replica.digests(&self.view.read())
    }

    /// Whether this replica has caught up with a peer since it started.
    pub(crate) fn has_caught_up(&self) -> bool {
        !self.replica.anti_entropy.is_new()
    }

    /// Records that a replica in the given cell has the same contents.
    pub(crate) fn caught_up(&mut self, cx: &mut LayerContext<'_>, cell: &str) {
        self.replica.anti_entropy.complete();
        self.react(cx, |replica, _, _| {
            replica.judge.compared(cell, PeerState::Current);
        });
    }

    /// Asks another member of the cell for the keys that this replica is missing.
    pub(crate) fn pull(&mut self, cx: &mut LayerContext<'_>) {
        self.replica.compare_soon(cx);
    }

    /// Whether a session with another cell is running.
    pub(crate) fn is_importing(&self, cx: &LayerContext<'_>) -> bool {
        self.replica
            .imports
            .streams
            .iter()
            .any(|stream| cx.holds(*stream))
    }

    /// Takes over a stream on which another cell is about to open a session.
    pub(crate) fn accept_session(&mut self, cx: &LayerContext<'_>, stream: StreamId) {
        let streams = &mut self.replica.imports.streams;
        streams.retain(|stream| cx.holds(*stream));
        streams.insert(stream);
    }

    /// Takes over a stream to another cell, and opens a session on it.
    pub(crate) fn open_session(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, cell: &str) {
        self.accept_session(cx, stream);
        self.react(cx, |replica, cx, contents| {
            replica.begin_session_on(cx, contents, stream, cell);
        });
    }

    /// Deletes a directory key.
    pub(crate) fn delete(&mut self, cx: &mut LayerContext<'_>, key: &str) {
        self.react(cx, |replica, cx, contents| {
            replica.perform(cx, contents, key, Action::Delete, None);
        });
    }

    /// Writes a directory key, even if the store is full.
    pub(crate) fn put_lease(
        &mut self,
        cx: &mut LayerContext<'_>,
        key: &str,
        value: Bytes,
        lasts: Duration,
    ) {
        self.react(cx, |replica, cx, contents| {
            replica.perform(cx, contents, key, Action::Put(value), Some(lasts));
        });
    }
}
