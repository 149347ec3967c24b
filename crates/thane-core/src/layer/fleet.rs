//! The part of the [`LayerContext`] that cells need: streams to addresses, and joins.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

use super::LayerContext;
use crate::api::output::StreamId;
use crate::context::LifeState;
use crate::context::fleet::{Errand, Fleet, StreamFault};
use crate::context::streams::Purpose;
use crate::membership::entry::Entry;
use crate::snapshot::Peer;

impl LayerContext<'_> {
    pub(crate) fn fleet(&mut self) -> &mut Fleet {
        &mut self.cx.fleet
    }

    /// Like [`LayerContext::open`], but the peer does not have to be a member. The layer must limit these streams
    /// itself.
    pub(crate) fn open_to(&mut self, addr: SocketAddr, first: &[u8]) -> StreamId {
        let purpose = Purpose::Talk { layer: self.number, first: Bytes::copy_from_slice(first) };
        self.cx.dial(addr, purpose, self.cx.config.tcp_timeout)
    }

    /// Like [`LayerContext::open_to`], but the stream times out only after this long without progress.
    pub(crate) fn open_lasting(&mut self, addr: SocketAddr, first: &[u8], patience: Duration) -> StreamId {
        let purpose = Purpose::Talk { layer: self.number, first: Bytes::copy_from_slice(first) };
        let stream = self.cx.dial(addr, purpose, patience);
        self.set_patience(stream, patience);
        stream
    }

    /// Sets a stream's minimum timeout, which applies from its next message.
    pub(crate) fn set_patience(&mut self, stream: StreamId, patience: Duration) {
        if let Some(stream) = self.cx.streams.get_mut(&stream) {
            stream.patience = patience;
        }
    }

    /// Why a stream has just ended.
    pub(crate) fn fault_of(&self, stream: StreamId) -> StreamFault {
        let last = self.cx.fleet.last_fault.filter(|(failed, _)| *failed == stream);
        last.map_or(StreamFault::Broken, |(_, fault)| fault)
    }

    pub(crate) fn is_connected(&self, stream: StreamId) -> bool {
        self.cx.streams.get(&stream).is_some_and(|stream| stream.connected)
    }

    pub(crate) fn is_open(&self, stream: StreamId) -> bool {
        self.cx.streams.contains_key(&stream)
    }

    /// Transfers a stream to another layer. The peer must do the same before its next message.
    pub(crate) fn hand_over(&mut self, stream: StreamId, layer: u8) {
        if let Some(talk) = self.cx.streams.get_mut(&stream).and_then(|it| it.talk.as_mut()) {
            talk.layer = layer;
        }
    }

    /// Asks the node to join these members, unless a previous request is still running.
    pub(crate) fn join(&mut self, peers: Vec<Peer>) {
        if !peers.is_empty() && !self.is_joining() {
            self.cx.fleet.errands.push(Errand::Join(peers));
        }
    }

    pub(crate) fn is_joining(&self) -> bool {
        self.cx.fleet.is_joining()
    }

    /// Asks the node to exchange state with a random member.
    pub(crate) fn exchange_state(&mut self) {
        self.cx.fleet.errands.push(Errand::Exchange);
    }

    /// Whether this node has not begun to leave.
    pub(crate) fn is_alive(&self) -> bool {
        self.cx.life == LifeState::Alive
    }

    pub(crate) fn is_behind_gateways(&self) -> bool {
        self.cx.is_behind_gateways()
    }

    /// Whether this peer is a live member.
    pub(crate) fn is_present(&self, peer: &Peer) -> bool {
        let entry = self.cx.table.find(&peer.name).map(|id| &self.cx.table[id]);
        entry.is_some_and(Entry::is_live)
    }

    /// Whether there is a member of this name, in any status.
    pub(crate) fn is_listed(&self, name: &str) -> bool {
        self.cx.is_listed(name)
    }

    /// The number of members in any status.
    pub(crate) fn listed(&self) -> usize {
        self.cx.table.with_status()
    }

    /// The number of failed members.
    pub(crate) fn failed(&self) -> usize {
        self.cx.table.failed().len()
    }

    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        self.cx.rng.shuffle(items);
    }
}
