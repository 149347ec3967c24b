//! The part of the [`LayerContext`] that cells need: streams to addresses, and joins.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

use super::LayerContext;
use crate::api::member::Status;
use crate::api::output::StreamId;
use crate::context::LifeState;
use crate::context::fleet::{Fleet, History, LayerRequest, StreamFault};
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::membership::cell::is_gateway;
use crate::membership::entry::Entry;
use crate::snapshot::Peer;

/// A join that has taken this long is probably waiting for machines that are gone, so another join
/// may start.
const JOIN_STALL: Duration = Duration::from_secs(2);
/// Maximum number of concurrent joins.
const JOINS_MAX: usize = 8;

impl LayerContext<'_> {
    pub(crate) fn fleet(&mut self) -> &mut Fleet {
        &mut self.cx.fleet
    }

    /// Like [`LayerContext::open`], but the peer does not have to be a member. The layer must limit
    /// these streams itself.
    pub(crate) fn open_to(&mut self, addr: SocketAddr, first: &[u8]) -> StreamId {
        let purpose = Purpose::Talk {
            layer: self.number,
            first: Bytes::copy_from_slice(first),
        };
        self.cx.dial(addr, Receiver::Anyone, purpose)
    }

    /// Like [`LayerContext::open_to`], but the stream times out only after this long without
    /// progress.
    pub(crate) fn open_lasting(
        &mut self,
        addr: SocketAddr,
        first: &[u8],
        idle_timeout: Duration,
    ) -> StreamId {
        let purpose = Purpose::Talk {
            layer: self.number,
            first: Bytes::copy_from_slice(first),
        };
        let stream = self
            .cx
            .dial_within(addr, Receiver::Anyone, purpose, idle_timeout);
        self.set_idle_timeout(stream, idle_timeout);
        stream
    }

    /// Sets a stream's minimum timeout, which applies from its next message.
    pub(crate) fn set_idle_timeout(&mut self, stream: StreamId, idle_timeout: Duration) {
        if let Some(stream) = self.cx.streams.get_mut(&stream) {
            stream.idle_timeout = idle_timeout;
        }
    }

    /// Like [`LayerContext::set_idle_timeout`], but applies immediately.
    pub(crate) fn keep_open(&mut self, stream: StreamId, idle_timeout: Duration) {
        self.set_idle_timeout(stream, idle_timeout);
        self.cx.rearm(stream, idle_timeout);
    }

    /// Why a stream has just ended.
    pub(crate) fn fault_of(&self, stream: StreamId) -> StreamFault {
        let last = self
            .cx
            .fleet
            .last_fault
            .filter(|(failed, _)| *failed == stream);
        last.map_or(StreamFault::Broken, |(_, fault)| fault)
    }

    pub(crate) fn is_connected(&self, stream: StreamId) -> bool {
        self.cx
            .streams
            .get(&stream)
            .is_some_and(|stream| stream.connected)
    }

    pub(crate) fn is_open(&self, stream: StreamId) -> bool {
        self.cx.streams.contains_key(&stream)
    }

    /// Transfers a stream to another layer. The peer must do the same before its next message.
    pub(crate) fn hand_over(&mut self, stream: StreamId, layer: u8) {
        if let Some(talk) = self
            .cx
            .streams
            .get_mut(&stream)
            .and_then(|it| it.talk.as_mut())
        {
            talk.layer = layer;
        }
    }

    /// Like [`LayerContext::hand_over`], but the stream comes back once the other layer has
    /// [finished](LayerContext::finish) on either side.
    pub(crate) fn lend(&mut self, stream: StreamId, layer: u8) {
        let talk = self
            .cx
            .streams
            .get_mut(&stream)
            .and_then(|it| it.talk.as_mut());
        if let Some(talk) = talk {
            talk.lender = Some(std::mem::replace(&mut talk.layer, layer));
        }
    }

    /// Closes a stream, or returns it to the layer that has lent it.
    pub(crate) fn finish(&mut self, stream: StreamId) {
        let talk = self
            .cx
            .streams
            .get_mut(&stream)
            .and_then(|it| it.talk.as_mut());
        match talk.and_then(|talk| Some((talk.lender.take()?, talk))) {
            Some((lender, talk)) => talk.layer = lender,
            None => self.close(stream),
        }
    }

    /// Whether a stream is open, and not with another layer.
    pub(crate) fn holds(&self, stream: StreamId) -> bool {
        let stream = self.cx.streams.get(&stream);
        stream.is_some_and(|stream| stream.is_conversation_of(self.number))
    }

    /// Asks the node to join these members, skipping any that it is already trying to join.
    pub(crate) fn join(&mut self, mut peers: Vec<Peer>, history: History) {
        peers.retain(|peer| {
            !self
                .cx
                .fleet
                .joins
                .values()
                .any(|targets| targets.contains(peer))
        });
        if !peers.is_empty() && self.cx.fleet.joins.len() < JOINS_MAX {
            self.cx.fleet.last_join = self.cx.now;
            self.cx
                .fleet
                .layer_requests
                .push(LayerRequest::Join(peers, history));
        }
    }

    /// Asks the node to join the last unknown peer that has sent it a packet. That peer may
    /// remember this node from an earlier run.
    pub(crate) fn join_stranger(&mut self) {
        if !self.is_joining()
            && let Some(addr) = self.cx.fleet.last_stranger.take()
        {
            self.cx.fleet.last_join = self.cx.now;
            self.cx
                .fleet
                .layer_requests
                .push(LayerRequest::JoinStranger(addr));
        }
    }

    /// The gateways that have failed or left, if the cell has no live gateway.
    pub(crate) fn lost_gateways(&self) -> Vec<Peer> {
        let entries = self.cx.table.iter().map(|(_, entry)| entry);
        let gateways: Vec<_> = entries
            .filter(|entry| entry.status.is_some() && is_gateway(&entry.meta))
            .collect();
        let is_cut_off = !gateways.iter().any(|entry| entry.is_live());
        let lost = gateways.into_iter().filter(|_| is_cut_off);
        lost.map(|entry| Peer {
            name: entry.name.clone(),
            addr: entry.addr(),
        })
        .collect()
    }

    /// Whether all earlier joins have ended or stalled.
    pub(crate) fn may_join(&self) -> bool {
        let fleet = &self.cx.fleet;
        !fleet.is_joining() || self.cx.now.since(fleet.last_join) >= JOIN_STALL
    }

    pub(crate) fn misses_seeds(&self) -> bool {
        self.cx.misses_seeds()
    }

    pub(crate) fn is_joining(&self) -> bool {
        self.cx.fleet.is_joining()
    }

    /// Asks the node to exchange state with a random member.
    pub(crate) fn exchange_state(&mut self) {
        self.cx.fleet.layer_requests.push(LayerRequest::Exchange);
    }

    /// Whether this node has not begun to leave.
    pub(crate) fn is_alive(&self) -> bool {
        self.cx.life == LifeState::Alive
    }

    pub(crate) fn is_behind_gateways(&self) -> bool {
        self.cx.is_behind_gateways()
    }

    /// Whether this peer is a live member with the same address.
    pub(crate) fn is_present_at(&self, peer: &Peer) -> bool {
        let entry = self.cx.table.find(&peer.name).map(|id| &self.cx.table[id]);
        entry.is_some_and(|entry| entry.is_live() && entry.addr() == peer.addr)
    }

    /// Whether every other member has left or is leaving.
    pub(crate) fn have_all_others_left(&self) -> bool {
        let stays = |entry: &Entry| matches!(entry.status, Some(Status::Alive | Status::Failed));
        self.cx
            .table
            .iter()
            .all(|(id, entry)| id == self.cx.own || !stays(entry))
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
        self.cx.table.failed().len() + self.cx.inherited.members().count()
    }

    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        self.cx.rng.shuffle(items);
    }
}
