//! A replicated key-value store, built on CRDTs: always writable, eventually consistent.
//!
//! [`Kv`] is a layer of the core. Every member has a replica of all keys, which it can read and
//! write at any time, even during a partition.
//!
//! * A write is identified by a [`Dot`]: its writer and a sequence number. It replaces the writes
//!   that its author saw.
//! * Each replica has a version vector of the dots that it has seen (`version_vector`), so
//!   deletions need no tombstones: if a replica has seen a write but no longer has it, the write
//!   was deleted.
//! * Changes are gossiped until a [stop rule](crate::stop) ends their spread. Large values are
//!   fetched instead. Anti-entropy repairs anything that gossip missed (`anti_entropy`) by
//!   comparing hash trees of the keys.
//! * No writer is ever forgotten, so nothing depends on how long a member was away. Writes name the
//!   writes that they replaced (`lineage`), and deleted counters leave resets (`counters`).
//! * A replica knows whether it is loading, current or stale.
//! * A writer waits once it is far ahead of its peers (`pace`), and a stopping member passes its
//!   replica on (`handover`).
//! * With storage, replicas survive restarts (`persistence`).
//!
//! Applications write with [commands](command), and read through a [`View`].

mod anti_entropy;
#[doc(hidden)]
pub mod backup;
pub mod command;
pub(crate) mod contents;
mod counters;
mod entry;
mod execute;
#[cfg(test)]
mod golden;
mod handover;
pub(crate) mod hash_tree;
mod identity;
pub(crate) mod key_table;
pub mod limits;
mod lineage;
pub(crate) mod messages;
mod overflow;
mod pace;
mod packed_counter;
mod persistence;
pub(crate) mod replica;
mod session;
mod shared;
mod slices;
mod steps;
mod version_vector;
mod view;
mod watches;
pub(crate) mod write;

use std::net::SocketAddr;

use bytes::Bytes;
use thane_wire::Error;

use self::command::KvCommand;
use self::contents::Contents;
pub use self::counters::RESETS_PREFIX;
pub use self::entry::{Entry, Value};
use self::identity::Identity;
pub(crate) use self::messages::Digests;
pub(crate) use self::persistence::is_write_row;
pub(crate) use self::persistence::{persisted_values, remove_all};
pub use self::replica::PlantedBug;
use self::replica::Replica;
pub use self::shared::DIRECTORY_PREFIX;
use self::shared::Scope;
use self::version_vector::VersionVector;
pub use self::view::{Update, View, Watch};
pub use self::write::{Dot, Kind};
use crate::api::event::Event;
use crate::api::output::StreamId;
use crate::layer::{Heard, Layer, LayerContext, Talk};
use crate::layers::command::execute_encoded;
use crate::layers::replication::{Custody, PeerState};
pub use crate::migrate::v0_1_1::SET_ASIDE_PREFIX;

/// The layer's number on the wire.
pub const NUMBER: u8 = 18;
/// The layer number of the [shared store](Kv::shared).
pub const SHARED_NUMBER: u8 = 20;
/// The number of the [system store](Kv::system).
pub const SYSTEM_NUMBER: u8 = 22;

/// Timers of this layer.
mod timer {
    pub(super) use crate::layers::replication::timer::{COMPARE, DISK, ROUND};

    pub(super) const EXPIRY: u64 = crate::layers::replication::timer::OWN;
    pub(super) const IDENTITY: u64 = EXPIRY + 1;
    pub(super) const FRESHNESS: u64 = EXPIRY + 2;
    pub(super) const DEFERRAL: u64 = EXPIRY + 3;
    pub(super) const PACE: u64 = EXPIRY + 4;
}

/// A replica as it is in memory, so that simulations can restore a machine to a snapshot.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Memory {
    contents: Contents,
    seen: VersionVector,
    identity: Identity,
    latest: u64,
}

/// The key-value store of one member.
#[derive(Debug, Default)]
pub struct Kv {
    view: View,
    replica: Replica,
}

impl Kv {
    /// The system store: a separate instance for the records that Thane itself keeps for the whole
    /// cluster, such as external services. Every node with [services](crate::Config::services) runs
    /// it.
    pub fn system() -> Self {
        let mut kv = Self::default();
        kv.replica.scope = Scope::System;
        kv
    }

    /// A view of the store that any thread can read.
    pub fn view(&self) -> View {
        self.view.clone()
    }

    /// Creates a store that uses the given writer ID and never detects that another member shares
    /// it. The store loses writes, so tests can use it to verify their checker.
    #[doc(hidden)]
    pub fn writing_as(writer: u64) -> Self {
        let mut kv = Self::default();
        kv.replica.identity.author.writer = writer;
        kv.blind();
        kv
    }

    /// Returns a copy of the replica's in-memory state.
    #[doc(hidden)]
    pub fn memory(&self) -> Memory {
        Memory {
            contents: self.view.read().clone(),
            seen: self.replica.seen.clone(),
            identity: self.replica.identity.clone(),
            latest: self.replica.latest,
        }
    }

    /// Restores the replica in memory, as when a virtual machine is restored from a snapshot.
    #[doc(hidden)]
    pub fn set_back(&mut self, memory: Memory) {
        let mut contents = self.view.change();
        let watches = std::mem::take(&mut contents.watches);
        *contents = memory.contents;
        contents.watches = watches;
        self.replica.seen = memory.seen;
        self.replica.identity = memory.identity;
        self.replica.latest = memory.latest;
        self.replica.abort_sessions();
        self.replica.drop_rumors();
    }

    /// Starts with the contents of another replica, and shares their memory until they change.
    #[doc(hidden)]
    pub fn start_from(&mut self, memory: &Memory) {
        *self.view.change() = memory.contents.clone();
        self.replica.seen = memory.seen.clone();
        self.replica.latest = memory.latest;
        self.replica.anti_entropy.complete();
        self.replica.judge.compared("", PeerState::Current);
    }

    /// Disables the detection of reused dots, to verify that a checker finds the resulting lost
    /// writes.
    #[doc(hidden)]
    pub fn blind(&mut self) {
        self.replica.identity.ignores_reuse = true;
    }

    /// Makes the store faulty.
    #[doc(hidden)]
    pub fn plant(&mut self, bug: PlantedBug) {
        self.replica.planted_bug = Some(bug);
    }

    /// Runs a command of the application, which makes this member responsible for its changes.
    fn with<R>(
        &mut self,
        cx: &mut LayerContext<'_>,
        run: impl FnOnce(&mut Replica, &mut LayerContext<'_>, &mut Contents) -> R,
    ) -> R {
        self.change(cx, Custody::count_own, run)
    }

    /// Handles any other input.
    fn react<R>(
        &mut self,
        cx: &mut LayerContext<'_>,
        run: impl FnOnce(&mut Replica, &mut LayerContext<'_>, &mut Contents) -> R,
    ) -> R {
        self.change(cx, Custody::count_taken, run)
    }

    /// Runs a closure on the replica, and then counts and persists its changes.
    fn change<R>(
        &mut self,
        cx: &mut LayerContext<'_>,
        count: fn(&mut Custody, u64),
        run: impl FnOnce(&mut Replica, &mut LayerContext<'_>, &mut Contents) -> R,
    ) -> R {
        let contents = &mut self.view.change();
        contents.now = cx.now();
        let applied = |cx: &mut LayerContext<'_>| {
            cx.counters().kv_changes_taken + cx.counters().kv_changes_caught_up
        };
        let before = (self.replica.digests(contents), applied(cx), contents.len());
        let result = run(&mut self.replica, cx, contents);
        if self.replica.digests(contents) != before.0 {
            // The counters leave out restored backups, and deletions that a comparison brings.
            let keys = contents.len().abs_diff(before.2) as u64;
            let changes = (applied(cx) - before.1).max(keys).max(1);
            count(self.replica.custody(), changes);
        }
        self.replica.correct_counters(cx, contents);
        self.replica.delete_obsolete_resets(cx, contents);
        contents.epoch = self.replica.epoch;
        self.replica.persist(cx, contents);
        self.replica.review_pace(cx, contents);
        self.view
            .set_ahead(self.replica.anti_entropy.pace.must_wait);
        self.replica
            .judge
            .review_comparisons(cx, self.replica.judged());
        self.view.publish(contents, self.replica.judge.verdict());
        result
    }
}

impl Layer for Kv {
    fn number(&self) -> u8 {
        self.replica.scope.parameters().layer
    }

    fn has_user_data(&self) -> bool {
        self.number() == NUMBER && !self.view.is_empty()
    }

    fn on_message(
        &mut self,
        cx: &mut LayerContext<'_>,
        _from: SocketAddr,
        message: &[u8],
    ) -> Heard {
        self.react(cx, |replica, cx, contents| {
            replica.on_packet(cx, contents, message)
        })
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        self.react(cx, |replica, cx, contents| {
            replica.exchange(cx, contents, heard)
        })
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        self.react(cx, |replica, cx, contents| match timer {
            timer::ROUND => replica.round(cx),
            timer::DISK => replica.persistence.journal.retry(),
            // Every input reviews the pace.
            timer::PACE => {}
            timer::DEFERRAL => replica.persistence.stop_deferring(),
            timer::IDENTITY => replica.request_fingerprints(cx, contents),
            timer::FRESHNESS => replica.freshness_round(cx, contents),
            timer::EXPIRY => {
                replica.end(cx, contents);
                Replica::schedule_expiry(cx, contents);
            }
            _ => replica.compare(cx, contents),
        });
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        execute_encoded::<KvCommand>(self, cx, command).map_err(|error| error.to_string())
    }

    fn on_persisted(
        &mut self,
        cx: &mut LayerContext<'_>,
        _record: u64,
        result: Result<(), String>,
    ) {
        self.react(cx, |replica, cx, _| {
            replica.on_persisted(cx, result.map_err(Error::internal));
        });
        self.replica.wake_sessions(cx, &self.view.read());
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        if matches!(event, Event::Joined(_)) {
            self.replica.members_joined(cx);
        }
        self.replica
            .judge
            .member_changed(cx, self.replica.judged(), event);
        self.view
            .publish(&mut self.view.change(), self.replica.judge.verdict());
    }

    fn stopping(&mut self, cx: &mut LayerContext<'_>) {
        self.react(cx, |replica, _, _| replica.persistence.stop_deferring());
    }

    fn search_changed(&mut self, cx: &mut LayerContext<'_>) {
        self.replica.judge.review(cx, self.replica.judged());
        self.view
            .publish(&mut self.view.change(), self.replica.judge.verdict());
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, event: Talk<'_>) {
        self.react(cx, |replica, cx, contents| {
            replica.imports.begin_message(stream);
            replica.on_stream(cx, contents, stream, &event);
            replica.gossip_imports(cx);
        });
    }
}
