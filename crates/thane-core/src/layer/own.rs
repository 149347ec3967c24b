//! The part of the [`LayerContext`] that only the built-in layers can use.

use thane_wire::Keyring;

use super::registry::has_layer;
use super::{Layer, LayerContext};
use crate::api::measure::Measure;
use crate::api::member::{Member, Status};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::StreamId;
use crate::api::stats::Counters;
use crate::config::Config;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::time::Time;

impl LayerContext<'_> {
    pub(crate) fn config(&self) -> &Config {
        &self.cx.config
    }

    pub(crate) fn counters(&mut self) -> &mut Counters {
        &mut self.cx.counters
    }

    pub(crate) fn measure(&mut self, measure: Measure, value: f64) {
        self.cx.measure(measure, value);
    }

    pub(crate) fn notice(
        &mut self,
        level: Level,
        kind: &'static str,
        text: impl FnOnce() -> String,
    ) {
        self.cx.notice(level, Subsystem::Serf, kind, None, text);
    }

    /// Counts and logs an invalid message that is being dropped.
    pub(crate) fn drop_message(&mut self, kind: &'static str, text: impl FnOnce() -> String) {
        self.cx.drop_message(Subsystem::Serf, kind, text);
    }

    /// This member's current gossip keys.
    pub(crate) fn keyring(&self) -> &Keyring {
        &self.cx.codec.config().keyring
    }

    /// Returns a random number from 0 to 1.
    pub(crate) fn random_fraction(&mut self) -> f64 {
        f64::from(self.random()) / f64::from(u32::MAX)
    }

    /// The number of live members.
    pub(crate) fn live(&self) -> usize {
        self.cx.table.live()
    }

    /// The other live members that have the same layer.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &Entry> {
        let others = self
            .cx
            .table
            .iter()
            .filter(|(id, _)| *id != self.cx.own)
            .map(|(_, entry)| entry);
        others.filter(|entry| entry.is_live() && has_layer(entry, self.number))
    }

    /// Whether a member with this name is alive or suspect.
    pub(crate) fn is_live(&self, name: &str) -> bool {
        self.cx
            .table
            .find(name)
            .is_some_and(|id| self.cx.table[id].is_live())
    }

    /// Whether a live member with this name is marked unreachable.
    pub(crate) fn is_unreachable(&self, name: &str) -> bool {
        self.cx.is_unreachable(name)
    }

    /// When the last packet arrived from any peer, or when this node started.
    pub(crate) fn last_packet(&self) -> Time {
        self.cx.last_packet
    }

    /// Whether a member with this name has failed, and has not been reaped yet.
    pub(crate) fn is_failed(&self, name: &str) -> bool {
        self.cx
            .table
            .find(name)
            .is_some_and(|id| self.cx.table[id].status == Some(Status::Failed))
    }

    /// When each failed member with the same layer was declared failed.
    pub(crate) fn peer_failures(&self) -> Vec<Time> {
        let failed = self.cx.table.failed().iter().map(|id| &self.cx.table[*id]);
        failed
            .filter(|entry| entry.abilities.has(Capabilities::layer(self.number)))
            .map(Entry::gone_since)
            .collect()
    }

    /// The number of live members that have the same layer, but are too old to exchange its data.
    pub(crate) fn outdated_peers(&self) -> usize {
        let outdated = self.cx.table.outdated();
        outdated
            .filter(|entry| entry.abilities.has(Capabilities::layer(self.number)))
            .count()
    }

    /// All members that applications see, in any status.
    pub(crate) fn all_members(&self) -> Vec<Member> {
        let all = self
            .cx
            .table
            .iter()
            .filter(|(_, entry)| entry.status.is_some());
        all.map(|(_, entry)| entry.view()).collect()
    }

    /// Returns whether a member is known to exchange no data on this layer. Its capabilities may be
    /// unknown, since Serf members do not always forward them.
    pub(crate) fn lacks_layer(&self, name: &str) -> bool {
        let abilities = self
            .cx
            .table
            .find(name)
            .map_or_default(|id| self.cx.table[id].abilities);
        abilities != Capabilities::NONE && !abilities.shares_layer(self.number)
    }

    /// Whether both this node and the named member have a capability.
    pub(crate) fn is_capable(&self, name: &str, capability: Capabilities) -> bool {
        let theirs = self
            .cx
            .table
            .find(name)
            .map(|id| self.cx.table[id].abilities);
        self.config().abilities.has(capability) && theirs.is_some_and(|it| it.has(capability))
    }

    /// This layer's streams whose messages take long to arrive. Links are not included.
    pub(crate) fn slow_streams(&self) -> impl Iterator<Item = StreamId> {
        let streams = self.cx.streams.iter();
        streams
            .filter(|(_, stream)| stream.is_conversation_of(self.number) && stream.is_slow())
            .map(|(id, _)| *id)
    }

    /// Whether this member is one of the voters.
    pub(crate) fn is_voter(&self) -> bool {
        let log = self.layers.raft_log();
        log.is_some_and(|log| log.has_voter(&self.cx.config.name))
    }

    /// Whether the driver has seed names.
    pub(crate) fn has_seeds(&self) -> bool {
        self.cx.has_seeds
    }

    /// Calls another layer of this node. Returns `None` if that layer does not run here.
    pub(crate) fn call<R>(
        &mut self,
        layer: u8,
        run: impl FnOnce(&mut dyn Layer, &mut LayerContext<'_>) -> R,
    ) -> Option<R> {
        self.layers.call(self.cx, layer, run)
    }
}
