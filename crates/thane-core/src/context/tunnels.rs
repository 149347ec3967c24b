//! Tunnels: TCP connections that carry packets to members that UDP does not reach.
//!
//! Probes never use a tunnel, because they are how a node finds out whether UDP works. Only the pings
//! for [receipts](super::receipts) do, and their acks. A tunnel is one-way, and is replaced after a
//! fixed time, so that a connection that broke silently does not swallow packets for long.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::gossip::kind;
use thane_wire::stream::{self, Role, TUNNEL_LAYER};
use thane_wire::wire::{self, Most, wire};

use super::Context;
use crate::api::event::AnswerWay;
use crate::api::output::StreamId;
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::membership::capabilities::Capabilities;
use crate::util::encoded;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Maximum number of outgoing tunnels. The oldest makes room for a new one.
pub(crate) const TUNNELS_MAX: usize = 64;
/// Maximum number of packets that wait for one tunnel to connect.
const WAITING_MAX: usize = 64;
/// Maximum number of messages in a packet, as in a compound message.
const MESSAGES_MAX: usize = 255;
/// The lifetime of a tunnel, as a fraction of the TCP timeout. The dialer must close it before the
/// acceptor times out.
const LIFETIME_SHARE: f64 = 0.8;
/// Number of consecutive probes that only TCP answers before a node stops relying on UDP.
const TCP_ONLY_PROBES: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct Tunnels {
    pub(crate) open: BTreeMap<Arc<str>, Tunnel>,
    /// The number of consecutive probes that were answered only over TCP.
    pub(crate) tcp_only_probes: u32,
    /// Members that keep responding to probes through relays and over TCP, but not directly.
    relayed: BTreeSet<Arc<str>>,
    /// When the last valid UDP packet arrived.
    pub(crate) last_datagram: Time,
    /// The member whose tunneled packet is being handled.
    pub(crate) sender: Option<MemberId>,
}

#[derive(Debug)]
pub(crate) struct Tunnel {
    stream: StreamId,
    /// Framed packets that wait for the connection.
    waiting: Vec<Vec<u8>>,
}

/// A packet in a tunnel. The stream provides the label and the encryption.
#[derive(Debug)]
pub(crate) struct TunneledPacket {
    pub(crate) from: Arc<str>,
    /// Keeps gossip from a node that has taken over the receiver's address.
    pub(crate) to: Arc<str>,
    pub(crate) messages: Vec<Bytes>,
}

wire! {
    struct TunneledPacket { from, to, messages: Most<MESSAGES_MAX> }
}

pub(crate) fn is_probe(message: &[u8]) -> bool {
    use kind::{ACK, INDIRECT_PING, NACK, PING, SHORT_ACK, SHORT_PING};
    matches!(
        message.first(),
        Some(&(PING | INDIRECT_PING | ACK | NACK | SHORT_PING | SHORT_ACK))
    )
}

impl Context {
    /// Whether the latest probes suggest that UDP reaches no member from here.
    pub(super) fn doubts_udp(&self) -> bool {
        self.tunnels.tcp_only_probes >= TCP_ONLY_PROBES
    }

    /// Whether no UDP packet has arrived either during those probes.
    pub(crate) fn receives_no_udp(&self) -> bool {
        let silence = self.now.since(self.tunnels.last_datagram);
        self.doubts_udp() && silence >= self.config.probe_interval * TCP_ONLY_PROBES
    }

    /// Records whether a probe that got an ack over UDP was answered over TCP too.
    pub(crate) fn note_tcp_result(&mut self, name: &Arc<str>, is_answered: bool) {
        let answer = self
            .table
            .find(name)
            .and_then(|id| self.table[id].answered());
        if is_answered
            && answer.is_some_and(|answer| u32::from(answer.relayed_in_a_row) >= TCP_ONLY_PROBES)
        {
            self.tunnels.relayed.retain(|name| {
                self.table
                    .find(name)
                    .is_some_and(|id| self.table[id].is_live())
            });
            self.tunnels.relayed.insert(name.clone());
        } else {
            self.tunnels.relayed.remove(name);
        }
    }

    /// Whether only a ping over TCP is likely to get an ack from this member.
    pub(crate) fn responds_only_over_tcp(&self, id: MemberId) -> bool {
        let entry = &self.table[id];
        let way = entry.answered().map(|answer| answer.way);
        self.doubts_udp()
            || entry.abilities.has(Capabilities::NO_UDP)
            || way == Some(AnswerWay::TcpOnly)
    }

    /// Whether a ping over TCP would [show](Self::note_tcp_result) that this member needs a tunnel.
    pub(crate) fn keeps_needing_relays(&self, id: MemberId) -> bool {
        let answer = self.table[id].answered();
        answer.is_some_and(|answer| u32::from(answer.relayed_in_a_row) + 1 >= TCP_ONLY_PROBES)
    }

    /// Whether packets for this member must go through a tunnel.
    pub(crate) fn needs_tunnel(&self, id: MemberId) -> bool {
        let entry = &self.table[id];
        let is_blocked = self.doubts_udp()
            || entry.abilities.has(Capabilities::NO_UDP)
            || self.tunnels.relayed.contains(&entry.name)
            || self.counters.probes_answered_by_tcp_only > 0
                && entry
                    .answered()
                    .is_some_and(|answer| answer.way == AnswerWay::TcpOnly);
        is_blocked
            && id != self.own
            && entry.is_live()
            && entry.abilities.has(Capabilities::TUNNELS)
            && self.config.abilities.has(Capabilities::TUNNELS)
    }

    /// Returns the receiver of a packet, if it needs a tunnel.
    pub(crate) fn tunneled_receiver(
        &self,
        to: SocketAddr,
        receiver: Receiver<'_>,
    ) -> Option<MemberId> {
        let id = match receiver {
            Receiver::Member(id) => id,
            Receiver::Named(name) => self.table.find(name)?,
            Receiver::Sender => self.tunnels.sender?,
            Receiver::Anyone => return None,
        };
        (self.needs_tunnel(id) && self.table[id].reached_at() == to).then_some(id)
    }

    /// Sends messages through the tunnel to a member, and opens it if necessary.
    pub(crate) fn send_tunneled(&mut self, id: MemberId, messages: &[impl AsRef<[u8]>]) {
        let name = self.table[id].name.clone();
        for part in messages.chunks(MESSAGES_MAX) {
            let messages = part
                .iter()
                .map(|message| Bytes::copy_from_slice(message.as_ref()))
                .collect();
            let packet = TunneledPacket {
                from: self.own_name(),
                to: name.clone(),
                messages,
            };
            let framed =
                encoded(|out| stream::encode_talk(TUNNEL_LAYER, &wire::encode(&packet), out));
            self.counters.packets_tunneled += 1;
            let stream = self.tunnel_to(id);
            if self.streams[&stream].connected {
                // The label is sent only at the start of a stream.
                self.write(stream, Role::Acceptor, &framed);
            } else if let Some(tunnel) = self
                .tunnels
                .open
                .get_mut(&name)
                .filter(|it| it.waiting.len() < WAITING_MAX)
            {
                tunnel.waiting.push(framed);
            }
        }
    }

    fn tunnel_to(&mut self, id: MemberId) -> StreamId {
        let name = self.table[id].name.clone();
        let addr = self.table[id].reached_at();
        if let Some(stream) = self.tunnels.open.get(&name).map(|tunnel| tunnel.stream) {
            if self
                .streams
                .get(&stream)
                .is_some_and(|open| open.peer == addr)
            {
                return stream;
            }
            self.drop_stream(stream);
        }
        self.tunnels
            .open
            .retain(|_, tunnel| self.streams.contains_key(&tunnel.stream));
        if self.tunnels.open.len() >= TUNNELS_MAX
            && let Some(oldest) = self.tunnels.open.values().map(|tunnel| tunnel.stream).min()
        {
            self.tunnels
                .open
                .retain(|_, tunnel| tunnel.stream != oldest);
            self.drop_stream(oldest);
        }
        let lifetime = self.config.tcp_timeout.mul_f64(LIFETIME_SHARE);
        let stream = self.dial_within(
            addr,
            Receiver::Member(id),
            Purpose::Tunnel {
                target: name.clone(),
            },
            lifetime,
        );
        self.tunnels.open.insert(
            name,
            Tunnel {
                stream,
                waiting: Vec::new(),
            },
        );
        stream
    }

    /// Sends the packets that have waited for a tunnel to connect.
    pub(crate) fn tunnel_connected(&mut self, stream: StreamId, target: &str) {
        let waiting = self
            .tunnels
            .open
            .get_mut(target)
            .map(|tunnel| std::mem::take(&mut tunnel.waiting));
        let mut role = Role::Dialer;
        for framed in waiting.unwrap_or_default() {
            self.write(stream, role, &framed);
            role = Role::Acceptor;
        }
    }
}
