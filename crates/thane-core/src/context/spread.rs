//! Updates that are forwarded immediately, in waves. See `node/dissemination/waves.rs`.

use std::net::SocketAddr;

use super::Context;
use crate::util::time::Time;

/// The state of pending waves.
#[derive(Debug, Default)]
pub(crate) struct Spread {
    /// When the last wave went out.
    pub(crate) last: Option<Time>,
    /// Whether a queued update still needs more transmissions.
    pub(crate) is_wanted: bool,
    /// Whether a pending update reports a crash or an unreachable member, which shortens the time
    /// between waves.
    pub(crate) is_urgent: bool,
    /// Whether a timer is set for the next wave.
    pub(crate) is_set: bool,
    /// The input that produced the latest update.
    pub(crate) news_input: u64,
    /// Members that already have every pending update, because they sent it to this node or
    /// received it from this node.
    pub(crate) knowing: Vec<SocketAddr>,
    /// The members that already had the earlier pending updates when the latest update arrived, or
    /// `None` if no other update was pending.
    pub(crate) knew_before: Option<Vec<SocketAddr>>,
}

impl Context {
    /// Requests a wave for an update that was just queued.
    pub(crate) fn spread_at_once(&mut self) {
        if !self.config.detector.spread_at_once || self.config.gossip_interval.is_zero() {
            return;
        }
        if self.spread.news_input != self.inputs {
            self.spread.news_input = self.inputs;
            let knew = std::mem::take(&mut self.spread.knowing);
            self.spread.knew_before = self.spread.is_wanted.then_some(knew);
        }
        self.spread.is_wanted = true;
        self.reserve_for_ring();
    }

    /// Like [`Self::spread_at_once`], but with less time between the waves.
    pub(crate) fn spread_urgently(&mut self) {
        self.spread_at_once();
        self.spread.is_urgent = self.spread.is_wanted;
    }

    /// Records that the sender of the current packet already has the updates in it.
    pub(crate) fn received_from(&mut self, from: SocketAddr) {
        if self.spread.is_wanted
            && self.spread.news_input == self.inputs
            && self
                .spread
                .knew_before
                .as_ref()
                .is_none_or(|knew| knew.contains(&from))
        {
            self.spread.knowing.push(from);
        }
    }
}
