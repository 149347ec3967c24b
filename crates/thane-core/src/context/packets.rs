//! Encoding, encrypting and sending packets.

use std::net::SocketAddr;

use thane_wire::gossip::{IndirectPing, Ping, ip_bytes};
use thane_wire::packet::Checksum;

use super::Context;
use super::queues::frame;
use super::tunnels::is_probe;
use crate::api::member::State;
use crate::api::output::Output;
use crate::gossip::nonces::Sealed;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::encoded;
use crate::util::member_id::MemberId;
use crate::util::rng::Drawn;

/// Minimum memberlist protocol version that supports the checksum header.
const CHECKSUM_PROTOCOL_MIN: u8 = 5;

/// The member that a packet or stream is for. With identities, no other member can read it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Receiver<'a> {
    Member(MemberId),
    /// The member with this name, which need not be in the table.
    Named(&'a str),
    /// The member that sent the packet or stream data being handled.
    Sender,
    /// Whichever member is at the address, such as a seed or a contact of another cell.
    Anyone,
}

/// An IP address as encoded in pings. Empty if there is no address.
#[derive(Debug)]
pub(crate) struct ReplyIp {
    bytes: [u8; 16],
    len: usize,
}

impl ReplyIp {
    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl Context {
    /// Encodes a ping with this node's name and address, to which the ack is sent.
    pub(crate) fn encode_ping(&self, seq: u32, node: &str) -> Vec<u8> {
        let (addr, source_port) = self.source();
        let ping = Ping {
            seq,
            node,
            source_addr: addr.as_slice(),
            source_port,
            source_node: &self.table[self.own].name,
        };
        encoded(|out| ping.encode(out))
    }

    /// Whether both this node and the member understand short pings.
    pub(crate) fn has_short_pings(&self, id: MemberId) -> bool {
        self.config.abilities.has(Capabilities::SHORT_PINGS)
            && self.table[id].abilities.has(Capabilities::SHORT_PINGS)
    }

    /// Encodes a request to ping the member `node` at `target` on behalf of this node.
    pub(crate) fn encode_indirect_ping(
        &self,
        seq: u32,
        node: &str,
        target: SocketAddr,
        nack: bool,
    ) -> Vec<u8> {
        let (source, source_port) = self.source();
        let (ip, len) = ip_bytes(target.ip());
        let request = IndirectPing {
            seq,
            target: &ip[..len],
            port: target.port(),
            node,
            nack,
            source_addr: source.as_slice(),
            source_port,
            source_node: &self.table[self.own].name,
        };
        encoded(|out| request.encode(out))
    }

    /// Returns the reply address for a ping, or an empty address to have the ack sent to the ping's
    /// source.
    ///
    /// With several networks, no single address works for every peer. Only the path that the ping
    /// took is known to work.
    fn source(&self) -> (ReplyIp, u16) {
        let own = &self.table[self.own];
        if self.config.networks.is_empty() {
            let (bytes, len) = ip_bytes(own.ip);
            (ReplyIp { bytes, len }, own.port)
        } else {
            (
                ReplyIp {
                    bytes: [0; 16],
                    len: 0,
                },
                0,
            )
        }
    }

    /// Returns the address at which to reach a member. A shared network is used only if the
    /// member's announced address is `announced`.
    pub(crate) fn address_of(&self, name: &str, announced: SocketAddr) -> SocketAddr {
        let known = self.table.find(name).map(|id| &self.table[id]);
        known
            .filter(|entry| entry.addr() == announced)
            .map_or(announced, Entry::reached_at)
    }

    // ---- sending ----

    /// Returns whether packets to this member carry a checksum. Differs from Serf: it knows the
    /// receiver only on some code paths, and omits the checksum on the others.
    pub(crate) fn checksum_for(&self, id: MemberId) -> Checksum {
        if self.table[id].protocol_max() >= CHECKSUM_PROTOCOL_MIN {
            Checksum::Add
        } else {
            Checksum::Omit
        }
    }

    pub(crate) fn checksum_by_name(&self, name: &str) -> Checksum {
        match self.table.find(name) {
            Some(id) if self.table[id].state != State::Forgotten => self.checksum_for(id),
            _ => Checksum::Omit,
        }
    }

    /// Sends messages as one packet.
    pub(crate) fn send(
        &mut self,
        to: SocketAddr,
        receiver: Receiver<'_>,
        checksum: Checksum,
        messages: &[impl AsRef<[u8]>],
    ) {
        if !self.log.affects_packets() {
            return self.route(to, receiver, checksum, messages);
        }
        let mut messages: Vec<_> = messages.iter().map(AsRef::as_ref).collect();
        if self.log.withholds_data {
            messages.retain(|message| message.first() != Some(&thane_wire::gossip::kind::LAYER));
        }
        let stamp = self.stamp_for(to, receiver, &messages);
        for part in messages.chunks(thane_wire::limits::COMPOUND_PARTS_MAX - 1) {
            self.route(
                to,
                receiver,
                checksum,
                &[part, stamp.as_deref().as_slice()].concat(),
            );
        }
    }

    fn route(
        &mut self,
        to: SocketAddr,
        receiver: Receiver<'_>,
        checksum: Checksum,
        messages: &[impl AsRef<[u8]>],
    ) {
        let Some(id) = self.tunneled_receiver(to, receiver) else {
            return self.send_datagram(to, receiver, checksum, messages);
        };
        // A ping that has come through a tunnel requests a receipt, and does not test UDP.
        if matches!(receiver, Receiver::Sender) {
            return self.send_tunneled(id, messages);
        }
        let (probes, others): (Vec<_>, Vec<_>) = messages
            .iter()
            .partition(|message| is_probe(message.as_ref()));
        self.send_tunneled(id, &others);
        if !probes.is_empty() {
            self.send_datagram(to, receiver, checksum, &probes);
        }
    }

    fn send_datagram(
        &mut self,
        to: SocketAddr,
        receiver: Receiver<'_>,
        checksum: Checksum,
        messages: &[impl AsRef<[u8]>],
    ) {
        if !self.send_secure(to, receiver, messages) {
            let packet = self.seal(checksum, messages);
            self.send_sealed(to, packet);
        }
    }

    /// Sends one of Serf's messages to one member.
    pub(crate) fn send_serf_directly(&mut self, to: SocketAddr, name: &str, message: &[u8]) {
        self.send(
            to,
            Receiver::Named(name),
            self.checksum_by_name(name),
            &[frame(message)],
        );
    }

    /// Sends one packet to a member at `to`, with a checksum if the member understands it.
    pub(crate) fn send_to_member(
        &mut self,
        id: MemberId,
        to: SocketAddr,
        messages: &[impl AsRef<[u8]>],
    ) {
        self.send(to, Receiver::Member(id), self.checksum_for(id), messages);
    }

    /// Encodes these messages as one packet, encrypting it if required.
    pub(crate) fn seal(&mut self, checksum: Checksum, messages: &[impl AsRef<[u8]>]) -> Vec<u8> {
        let drawn = self.rng.nonce();
        let what = Sealed::Packet {
            checksum: checksum == Checksum::Add,
        };
        let nonce = self.nonce(drawn, what, messages);
        self.codec.seal_packet(messages, checksum, nonce)
    }

    pub(crate) fn send_sealed(&mut self, to: SocketAddr, packet: Vec<u8>) {
        self.counters.packets_sent += 1;
        self.counters.packet_bytes_sent += packet.len() as u64;
        self.outputs.push_back(Output::Send { to, packet });
    }

    /// Returns the nonce for the next encrypted message, and counts the use of the key. Returns
    /// zeros if encryption is off.
    pub(crate) fn nonce(
        &mut self,
        drawn: Drawn,
        what: Sealed,
        parts: &[impl AsRef<[u8]>],
    ) -> [u8; 12] {
        if !self.codec.seals() {
            return [0; 12];
        }
        match what {
            Sealed::Packet { .. } => self.counters.packets_sealed += 1,
            Sealed::Stream => self.counters.streams_sealed += 1,
        }
        if let Some(key) = self.codec.config().keyring.primary() {
            self.sealing.count(key, what, self.now);
        }
        self.sealing.nonce(drawn, what, parts)
    }
}
