//! The part of the [`LayerContext`] with which the built-in layers spare
//! [slow lines](crate::context::slow_lines).

use std::sync::Arc;
use std::time::Duration;

use super::LayerContext;
use super::registry::frame;
use crate::api::output::StreamId;
use crate::context::slow_lines::{Wards, is_slow};
use crate::context::streams::{Purpose, Stream};
use crate::membership::entry::Entry;

/// On a fast line, a conversation that moves little data is over after this long.
const BRIEF: Duration = Duration::from_millis(200);

impl LayerContext<'_> {
    /// This layer's conversations. Links are not included.
    fn conversations(&self) -> impl Iterator<Item = &Stream> {
        self.cx.streams.values().filter(|stream| {
            let is_link = !stream.idle_timeout.is_zero();
            stream.is_conversation_of(self.number) && !is_link
        })
    }

    /// This layer's conversations that have lasted for a while.
    fn long_conversations(&self) -> impl Iterator<Item = &Stream> {
        self.conversations()
            .filter(|stream| self.now().since(stream.begun) >= BRIEF)
    }

    /// Whether a conversation that this node has begun with this member is taking long. Another would
    /// only repeat it.
    pub(crate) fn is_still_talking_to(&self, name: &str) -> bool {
        let table = &self.cx.table;
        let addr = table.find(name).map(|id| table[id].reached_at());
        self.long_conversations()
            .any(|stream| Some(stream.peer) == addr)
    }

    /// Whether this node's line is slow, and one of this layer's conversations is using it. Each stream
    /// has a minimum window, so a dozen would fill the queue.
    pub(crate) fn is_line_occupied(&mut self) -> bool {
        // One packet can announce dozens of updates, so even a new conversation counts if the line is
        // known to be slow.
        let is_used = if self.cx.is_own_line_slow() {
            self.conversations().next().is_some()
        } else {
            self.long_conversations().next().is_some()
        };
        is_used && self.sends_sparingly()
    }

    /// Whether a fetch from this member should be left to a later comparison, because this node's line
    /// or that member's is slow and in use.
    pub(crate) fn is_path_occupied(&mut self, name: &str) -> bool {
        let peer = self.cx.table.find(name).map(|id| &self.cx.table[id]);
        let slow_addr = peer.filter(|peer| is_slow(peer)).map(Entry::reached_at);
        let uses_slow_line = |stream: &Stream| Some(stream.peer) == slow_addr;
        self.conversations().any(uses_slow_line) || self.is_line_occupied()
    }

    /// Whether a peer should be turned away, because this node's line is slow and an earlier
    /// conversation that a peer has begun is using it. Peers can get the same data from each other.
    pub(crate) fn is_serving_earlier_peer(&mut self, stream: StreamId) -> bool {
        if !self.is_spared() {
            return false;
        }
        let Some(asking) = self.cx.streams.get(&stream) else {
            return false;
        };
        let is_earlier = |it: &Stream| it.purpose == Purpose::Inbound && it.begun < asking.begun;
        self.conversations().any(is_earlier)
    }

    /// Whether this member has announced a slow line.
    pub(crate) fn has_slow_line(&self, name: &str) -> bool {
        let id = self.cx.table.find(name);
        id.is_some_and(|id| self.cx.has_slow_line(id))
    }

    /// Whether this node's line is known to be slow, or has a queue.
    pub(crate) fn is_own_line_limited(&self) -> bool {
        self.cx.is_own_line_slow() || self.cx.is_line_delayed()
    }

    /// Like [`LayerContext::is_line_occupied`], but from within a conversation.
    pub(crate) fn is_line_shared(&mut self) -> bool {
        self.long_conversations().nth(1).is_some() && self.sends_sparingly()
    }

    /// Whether this node's line is slow, and other members can gossip in its place.
    pub(crate) fn is_spared(&mut self) -> bool {
        self.cx.is_own_line_slow() && self.wards().is_some_and(|wards| wards.has_fast_peer)
    }

    /// Whether this node should send each rumor to few members. Each of them may respond with a
    /// handshake.
    pub(crate) fn sends_sparingly(&mut self) -> bool {
        self.is_spared() || self.cx.starts_slowly() || self.cx.has_queue()
    }

    /// Reports that several streams are moving slowly, so that a test shows whether they fill this node's
    /// line.
    pub(crate) fn suspect_own_line(&mut self) {
        self.cx.line.last_backlog = Some(self.now());
        self.cx.test_line();
    }

    /// Whether further packets should wait for an ack, because this node's line has not proven fast.
    pub(crate) fn is_send_window_full(&mut self) -> bool {
        self.cx.gossip_allowance() == Some(0)
    }

    /// The slow members that this node looks after, or `None` if no line is slow.
    pub(crate) fn wards(&mut self) -> Option<Arc<Wards>> {
        self.cx.wards(self.number)
    }

    /// The round trip that a request to this member must be allowed.
    pub(crate) fn round_trip_to(&self, name: &str) -> Duration {
        self.cx.round_trip_to(name)
    }

    /// Like [`LayerContext::choose`], but leaves out the members on slow lines, unless all are slow.
    pub(crate) fn choose_fast(&mut self, count: usize) -> Vec<Arc<str>> {
        if self.wards().is_some_and(|wards| wards.has_fast_peer) {
            self.choose_reachable(count)
        } else {
            self.choose(count)
        }
    }

    /// Chooses the member that spreads this node's updates. Voters are preferred, because another member
    /// may have a slow line that it has not noticed yet.
    pub(crate) fn choose_relay(&mut self) -> Option<Arc<str>> {
        let is_listener = self.is_reachable_listener();
        let log = self.layers.raft_log();
        let is_wanted = |id, entry: &Entry| {
            let is_voter = log.as_ref().is_some_and(|log| log.has_voter(&entry.name));
            is_voter && is_listener(id, entry) && !is_slow(entry)
        };
        match self.cx.choose_with_keys(1, is_wanted).pop() {
            Some(id) => Some(self.cx.table[id].name.clone()),
            None => self.choose_fast(1).pop(),
        }
    }

    /// Chooses among the reachable members. Members on slow lines are left out,
    /// unless all are slow.
    pub(crate) fn choose_reachable(&mut self, count: usize) -> Vec<Arc<str>> {
        let spares = self.wards().is_some_and(|wards| wards.has_fast_peer);
        let is_listener = self.is_reachable_listener();
        let is_wanted = |id, entry: &Entry| {
            let is_spared = spares && is_slow(entry);
            is_listener(id, entry) && !is_spared
        };
        let chosen = self.cx.choose_with_keys(count, is_wanted);
        chosen
            .into_iter()
            .map(|id| self.cx.table[id].name.clone())
            .collect()
    }

    /// Sends a packet whose loss a comparison would repair. It is dropped if the member is gone, if
    /// this input has used up its packets, or if it would fill a slow line.
    pub(crate) fn send_if_room(&mut self, to: &str, message: &[u8]) {
        let Ok(id) = self.listener(to) else {
            return;
        };
        if !self.cx.is_path_slow(id) {
            _ = self.send(to, message);
        } else if message.len() <= self.room() && self.cx.fits_slow_line(id, message.len()) {
            // The rate bounds these packets, and a sponsor may have more wards than one input allows.
            let addr = self.cx.table[id].reached_at();
            self.cx
                .send_to_member(id, addr, &[frame(self.number, message)]);
        }
    }
}
