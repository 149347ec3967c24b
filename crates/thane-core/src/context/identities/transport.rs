//! Chooses the transport for each stream and packet, and makes packets wait for their keys.
//!
//! A node that requires identities always uses TLS and datagram keys. During a migration, a node
//! uses them only with members that announce an identity. For any other address, it tries Serf's
//! protocol first, so that a Serf member never sees TLS.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::packet::Checksum;
use thane_wire::secure::{DATAGRAM_OVERHEAD, Greeting, Hello, Refusal};
use thane_wire::stream::{Role, StreamDecoder};

use super::{Identities, Peer};
use crate::api::output::{Output, StreamId};
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Maximum number of packets that wait for one member's keys. The oldest packet is dropped first.
const WAITING_PACKETS_MAX: usize = 8;
/// Maximum number of members with which a handshake for keys is in progress or has just failed.
pub(crate) const HANDSHAKES_MAX: usize = 128;
/// Minimum time between two handshakes for the keys of one member.
const HANDSHAKE_GAP: Duration = Duration::from_millis(500);
/// A handshake that takes this long suggests a slow line. Those that can wait then run one at a time.
const SLOW_HANDSHAKE: Duration = Duration::from_millis(400);
/// Maximum number of addresses whose transport is remembered. A forgotten address only costs
/// another fallback.
pub(crate) const HINTS_MAX: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    /// Serf's protocol, with the gossip key if there is one.
    Plain,
    /// TLS, or a datagram with keys from TLS.
    Secure,
}

/// How one stream is protected.
#[derive(Debug)]
pub(crate) struct StreamState {
    pub(crate) transport: Transport,
    /// The ID by which the driver knows the stream.
    pub(crate) driver_id: StreamId,
    /// The member that an outbound stream must reach, unless any member will do.
    pub(crate) expected: Option<Arc<str>>,
    /// Set once the peer is admitted.
    pub(crate) peer: Option<Arc<Peer>>,
    /// Whether the peer's operator records differ from this node's, and this node has not sent its
    /// records yet.
    pub(crate) owes_records: bool,
    /// The ban that the acceptor has claimed. The stream stays open only for the records that prove
    /// it.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) writes: u32,
}

impl StreamState {
    pub(crate) fn new(id: StreamId, transport: Transport, expected: Option<Arc<str>>) -> Self {
        Self {
            transport,
            driver_id: id,
            expected,
            peer: None,
            owes_records: false,
            refusal: None,
            writes: 0,
        }
    }
}

/// A handshake for datagram keys, and the packets that wait for it.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// `None` once the handshake has failed.
    stream: Option<StreamId>,
    since: Time,
    packets: VecDeque<Vec<u8>>,
}

impl Identities {
    /// Encodes this node's hello.
    pub(crate) fn hello(&self, addr: SocketAddr, label: &str, keeps_keys: bool) -> Bytes {
        let credential = self.own.credential();
        // After a change of the operator key, only the replicated record is still trusted.
        let token = self
            .directory
            .token(&credential.token())
            .unwrap_or(&credential.record);
        let greeting = Greeting {
            name: credential.name.clone(),
            signature: credential.admission.signature,
            record: token.record.as_bytes().clone(),
            addr,
            label: label.to_owned(),
            records: self.directory.digest(),
            keeps_keys,
        };
        Hello::Greeting(greeting).frame()
    }

    /// The start times of the handshakes for keys that are in progress.
    pub(crate) fn handshakes(&self) -> impl Iterator<Item = Time> {
        self.waiting
            .values()
            .filter(|waiting| waiting.stream.is_some())
            .map(|waiting| waiting.since)
    }

    /// Returns whether a handshake for this member's keys is in progress.
    pub(super) fn awaits_keys(&self, entry: &Entry) -> bool {
        self.waiting
            .get(&(entry.name.clone(), entry.reached_at()))
            .is_some_and(|it| it.stream.is_some())
    }

    pub(crate) fn hint(&mut self, addr: SocketAddr, transport: Transport) {
        if self.hints.len() >= HINTS_MAX {
            self.hints.pop_first();
        }
        self.hints.insert(addr, transport);
    }
}

impl Context {
    fn name_of(&self, receiver: Receiver<'_>) -> Option<Arc<str>> {
        match receiver {
            Receiver::Member(id) => Some(self.table[id].name.clone()),
            Receiver::Named(name) => Some(self.table.intern(name)),
            Receiver::Sender => self.sender().map(|peer| peer.name.clone()),
            Receiver::Anyone => None,
        }
    }

    /// Returns the keys for the member at this address, and their age.
    pub(crate) fn keys_for(&self, name: &str, to: SocketAddr) -> Option<(StreamId, Duration)> {
        let entry = self
            .table
            .find(name)
            .map(|id| &self.table[id])
            .filter(|entry| entry.reached_at() == to);
        let pair = self
            .identities
            .as_ref()?
            .keys
            .newest(name, [to, entry.map_or(to, Entry::addr)])?;
        Some((pair.id, self.now.since(pair.since)))
    }

    /// Chooses the transport for the member with this name, or for whichever member is at the
    /// address.
    fn transport_to(&self, name: Option<&str>, to: SocketAddr) -> Transport {
        let Some(identities) = &self.identities else {
            return Transport::Plain;
        };
        if identities.is_required {
            return Transport::Secure;
        }
        if let Some(hint) = identities.hints.get(&to) {
            return *hint;
        }
        let entry = match name {
            Some(name) => self.table.find(name).map(|id| &self.table[id]),
            None => self
                .table
                .iter()
                .map(|(_, entry)| entry)
                .find(|it| it.is_live() && it.reached_at() == to),
        };
        let is_announced = entry.is_some_and(|entry| {
            entry.abilities.has(Capabilities::IDENTITY) && entry.reached_at() == to
        });
        let has_keys = name.is_some_and(|name| self.keys_for(name, to).is_some());
        if is_announced || has_keys {
            Transport::Secure
        } else {
            Transport::Plain
        }
    }

    /// Returns whether a packet to this member would have to wait for a handshake.
    pub(crate) fn lacks_keys(&self, id: MemberId) -> bool {
        let entry = &self.table[id];
        self.uses_datagram_keys(id) && self.keys_for(&entry.name, entry.reached_at()).is_none()
    }

    /// Returns whether a handshake for this member's keys is in progress.
    pub(crate) fn awaits_keys(&self, id: MemberId) -> bool {
        let identities = self.identities.as_ref();
        identities.is_some_and(|identities| identities.awaits_keys(&self.table[id]))
    }

    /// Records that an outbound stream, which was dialed at this time, has connected.
    pub(crate) fn note_connected(&mut self, id: StreamId, dialed: Time) {
        if self.is_secure(id)
            && let Some(identities) = &mut self.identities
        {
            identities.last_handshake = (self.now, self.now.since(dialed));
            if identities.is_starting && self.now.since(dialed) >= SLOW_HANDSHAKE {
                self.test_line();
            }
        }
    }

    /// Whether this node has just started, and its handshakes suggest a slow line. A test of the line
    /// takes a few seconds longer to show that.
    pub(crate) fn starts_slowly(&self) -> bool {
        let is_starting = self.identities.as_ref().is_some_and(|it| it.is_starting);
        is_starting && self.defers_handshakes()
    }

    /// Returns whether handshakes that can wait should do so. After a slow one, the line gets as long
    /// for other traffic as that handshake took.
    pub(crate) fn defers_handshakes(&self) -> bool {
        let Some(identities) = &self.identities else {
            return false;
        };
        let (ended, took) = identities.last_handshake;
        // An older handshake is probably with a host that is down.
        let is_running = |since: Time| self.now.since(since) < 2 * took;
        took >= SLOW_HANDSHAKE
            && (self.now.since(ended) < took || identities.handshakes().any(is_running))
    }

    pub(crate) fn uses_datagram_keys(&self, id: MemberId) -> bool {
        self.transport_to(Some(&self.table[id].name), self.table[id].reached_at())
            == Transport::Secure
    }

    // ---- packets ----

    /// Sends a packet with datagram keys, now or after a handshake. Returns false if the receiver
    /// needs Serf's protocol.
    pub(crate) fn send_secure(
        &mut self,
        to: SocketAddr,
        receiver: Receiver<'_>,
        messages: &[impl AsRef<[u8]>],
    ) -> bool {
        let Some(identities) = &self.identities else {
            return false;
        };
        let sender_keys = identities.sender.as_ref().and_then(|sender| sender.keys);
        // An earlier message in the same packet may have caused its keys to be dropped.
        let reply_keys = sender_keys
            .filter(|keys| matches!(receiver, Receiver::Sender) && identities.keys.contains(*keys));
        let name = self.name_of(receiver);
        let is_secure = match &name {
            Some(name) => {
                reply_keys.is_some() || self.transport_to(Some(name), to) == Transport::Secure
            }
            None => identities.is_required,
        };
        if !is_secure {
            return false;
        }
        // The authentication tag replaces the checksum.
        let packet = identities
            .uncompressed
            .seal_packet(messages, Checksum::Omit, [0; 12]);
        match (
            reply_keys.or_else(|| Some(self.keys_for(name.as_ref()?, to)?.0)),
            name,
        ) {
            (Some(keys), _) => self.send_with_keys(to, keys, packet),
            (None, Some(name)) => self.wait_for_keys(name, to, packet),
            (None, None) => self.count_identity(|counters| &mut counters.packets_without_keys),
        }
        true
    }

    fn send_with_keys(&mut self, to: SocketAddr, keys: StreamId, packet: Vec<u8>) {
        self.counters.packets_sent += 1;
        self.counters.packet_bytes_sent += (packet.len() + DATAGRAM_OVERHEAD) as u64;
        self.outputs
            .push_back(Output::SendSecure { to, keys, packet });
    }

    fn wait_for_keys(&mut self, name: Arc<str>, to: SocketAddr, packet: Vec<u8>) {
        self.start_handshake(&name, to);
        let Some(identities) = &mut self.identities else {
            return;
        };
        let is_dropped = match identities
            .waiting
            .get_mut(&(name, to))
            .filter(|waiting| waiting.stream.is_some())
        {
            Some(Waiting { packets, .. }) => {
                packets.push_back(packet);
                packets.len() > WAITING_PACKETS_MAX && packets.pop_front().is_some()
            }
            None => true,
        };
        identities.counters.packets_without_keys += u64::from(is_dropped);
    }

    /// Starts a handshake for new datagram keys, unless one is in progress or a limit is reached.
    pub(crate) fn start_handshake(&mut self, name: &Arc<str>, to: SocketAddr) {
        let (Some(identities), now) = (&mut self.identities, self.now) else {
            return;
        };
        let waiting = &mut identities.waiting;
        waiting.retain(|_, waiting| {
            waiting.stream.is_some() || now.since(waiting.since) < HANDSHAKE_GAP
        });
        if waiting.len() >= HANDSHAKES_MAX || waiting.contains_key(&(name.clone(), to)) {
            return;
        }
        let stream = Some(self.dial(to, Receiver::Named(name), Purpose::Handshake));
        if let Some(identities) = &mut self.identities {
            identities.waiting.insert(
                (name.clone(), to),
                Waiting {
                    stream,
                    since: now,
                    packets: VecDeque::new(),
                },
            );
        }
    }

    /// Replaces the keys for a member that may have lost them.
    pub(crate) fn renew_keys(&mut self, id: MemberId) {
        if self.uses_datagram_keys(id) {
            let name = self.table[id].name.clone();
            let to = self.table[id].reached_at();
            self.start_handshake(&name, to);
        }
    }

    /// Starts to use keys that the peer is known to have, and sends the packets that have waited
    /// for them.
    pub(crate) fn confirm_keys(&mut self, keys: StreamId) {
        let Some(identities) = &mut self.identities else {
            return;
        };
        let Some(pair) = identities
            .keys
            .get_mut(keys)
            .filter(|pair| !pair.is_confirmed)
        else {
            return;
        };
        pair.is_confirmed = true;
        let name = pair.peer.name.clone();
        let addrs: Vec<_> = identities
            .waiting
            .keys()
            .filter(|it| it.0 == name)
            .map(|(_, to)| *to)
            .collect();
        for surplus in identities.keys.surplus(&name) {
            self.drop_keys(surplus);
        }
        for to in addrs {
            let Some((keys, _age)) = self.keys_for(&name, to) else {
                continue;
            };
            let waiting = self
                .identities
                .as_mut()
                .and_then(|it| it.waiting.get_mut(&(name.clone(), to)));
            for packet in waiting.map_or_default(|waiting| std::mem::take(&mut waiting.packets)) {
                self.send_with_keys(to, keys, packet);
            }
        }
    }

    pub(crate) fn drop_keys(&mut self, keys: StreamId) {
        if self
            .identities
            .as_mut()
            .is_some_and(|identities| identities.keys.remove(keys))
        {
            self.outputs.push_back(Output::DropKeys { keys });
        }
    }

    pub(crate) fn drop_keys_of(&mut self, name: &str) {
        let pairs = self
            .identities
            .iter()
            .flat_map(|identities| identities.keys.of(name));
        for keys in pairs.map(|pair| pair.id).collect::<Vec<_>>() {
            self.drop_keys(keys);
        }
    }

    // ---- streams ----

    pub(crate) fn stream_state(&self, id: StreamId) -> Option<&StreamState> {
        self.identities.as_ref()?.streams.get(&id)
    }

    pub(crate) fn stream_state_mut(&mut self, id: StreamId) -> Option<&mut StreamState> {
        self.identities.as_mut()?.streams.get_mut(&id)
    }

    pub(crate) fn is_secure(&self, id: StreamId) -> bool {
        self.stream_state(id)
            .is_some_and(|state| state.transport == Transport::Secure)
    }

    /// Translates an ID from the driver. Returns `None` for a connection that a newer connection
    /// has replaced.
    pub(crate) fn stream_for(&self, driver_id: StreamId) -> Option<StreamId> {
        let Some(identities) = &self.identities else {
            return Some(driver_id);
        };
        let id = identities
            .redialed
            .get(&driver_id)
            .copied()
            .unwrap_or(driver_id);
        identities
            .streams
            .get(&id)
            .is_none_or(|state| state.driver_id == driver_id)
            .then_some(id)
    }

    /// Chooses the transport of a new outbound stream.
    pub(crate) fn choose_transport(
        &mut self,
        id: StreamId,
        to: SocketAddr,
        receiver: Receiver<'_>,
    ) {
        if self.identities.is_none() {
            return;
        }
        let expected = self.name_of(receiver);
        let is_reply = matches!(receiver, Receiver::Sender) && expected.is_some();
        let transport = if is_reply {
            Transport::Secure
        } else {
            self.transport_to(expected.as_deref(), to)
        };
        if let Some(identities) = &mut self.identities {
            identities
                .streams
                .insert(id, StreamState::new(id, transport, expected));
        }
    }

    /// Asks the driver to connect an outbound stream.
    pub(crate) fn connect(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id) else {
            return;
        };
        let to = stream.peer;
        let timeout = stream.allowed;
        let output = match self.identities.as_ref().zip(self.stream_state(id)) {
            Some((identities, state)) if state.transport == Transport::Secure => {
                let wants_keys = match stream.purpose {
                    // A probe uses TCP only if its packet got no ack, perhaps because the peer has
                    // lost the keys.
                    Purpose::Handshake
                    | Purpose::Ping { .. }
                    | Purpose::Check { .. }
                    | Purpose::PushPull { join: true, .. } => true,
                    _ => state
                        .expected
                        .as_ref()
                        .is_some_and(|name| self.keys_for(name, to).is_none()),
                };
                let hello = identities.hello(self.own_addr(), &self.config.label, wants_keys);
                Output::DialSecure {
                    stream: state.driver_id,
                    to,
                    timeout,
                    hello,
                }
            }
            state => Output::Dial {
                stream: state.map_or(id, |(_, state)| state.driver_id),
                to,
                timeout,
            },
        };
        self.outputs.push_back(output);
    }

    /// Remembers that a stream's peer needs the other transport, and dials the peer again with that
    /// transport. Returns false if the stream must fail instead, because it has already fallen back
    /// or has carried more than its first message.
    pub(crate) fn fall_back(&mut self, id: StreamId, transport: Transport) -> bool {
        let Some(identities) = self.identities.as_mut().filter(|it| !it.is_required) else {
            return false;
        };
        let Some(stream) = self.streams.get_mut(&id) else {
            return false;
        };
        identities.hint(stream.peer, transport);
        let Some(state) = identities.streams.get_mut(&id) else {
            return false;
        };
        if state.driver_id != id || state.writes > 1 || stream.purpose == Purpose::Handshake {
            return false;
        }
        if stream.connected {
            self.outputs.push_back(Output::Close { stream: id });
        }
        let driver_id = StreamId(self.next_stream);
        self.next_stream += 1;
        state.transport = transport;
        state.driver_id = driver_id;
        state.writes = 0;
        stream.connected = false;
        stream.bytes_received = 0;
        stream.decoder = StreamDecoder::new(Role::Dialer);
        identities.redialed.insert(driver_id, id);
        identities.counters.fallbacks += 1;
        self.connect(id);
        true
    }

    /// Forgets how a stream was protected. Returns the ID by which the driver knows it.
    pub(crate) fn release_stream(&mut self, id: StreamId) -> StreamId {
        let Some(identities) = &mut self.identities else {
            return id;
        };
        let Some(StreamState { driver_id, .. }) = identities.streams.remove(&id) else {
            return id;
        };
        identities.redialed.remove(&driver_id);
        if let Some(waiting) = identities
            .waiting
            .values_mut()
            .find(|waiting| waiting.stream == Some(id))
        {
            waiting.stream = None;
            identities.counters.packets_without_keys +=
                std::mem::take(&mut waiting.packets).len() as u64;
        }
        if identities
            .keys
            .get_mut(driver_id)
            .is_some_and(|pair| !pair.is_confirmed)
        {
            self.drop_keys(driver_id);
        }
        driver_id
    }
}
