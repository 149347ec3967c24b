//! Thane's core.

use std::time::Duration;

use bytes::Bytes;
use thane_core::{Config, Node, Output, Seed, StreamFailure, Time};
use thane_wire::gossip::{Ack, Alive, Message, NodeState, NodeStateKind};
use thane_wire::packet::Checksum;
use thane_wire::serf::{PushPullState, SerfMessage};
use thane_wire::stream::{PushPull, Role};
use thane_wire::{Codec, CodecConfig, Key, Keyring, tags};

use crate::crowd::Member;
use crate::{IDLE_SECONDS, KNOWN, MERGED, PACKET_BYTES, Peer, Watch};

/// The minimum, maximum and current protocol versions of memberlist and Serf.
const VERSIONS: [u8; 6] = [1, 5, 2, 2, 5, 4];
/// The size of the driver's stream reads.
const CHUNK_BYTES: usize = 16 * 1024;

pub struct Thane {
    /// Knows [`KNOWN`] members.
    bed: Bed,
    /// The incarnation for the next updates.
    incarnation: u32,
    sealing: Codec,
    state: Vec<u8>,
}

/// A node, and a stand-in for all its peers.
struct Bed {
    node: Node,
    now: Time,
    codec: Codec,
}

impl Thane {
    pub fn new() -> Self {
        let mut bed = Bed::new();
        bed.learn(&state(KNOWN));
        assert_eq!(bed.node.stats().live, KNOWN + 1);
        bed.run_for(Duration::from_secs(120), &mut Watch::default());
        let keyring = Keyring::new(Some(Key::new(&[32; 32]).unwrap()));
        let sealing = CodecConfig {
            keyring,
            verify_incoming: true,
            verify_outgoing: true,
            compression: false,
            ..CodecConfig::default()
        };
        Self { bed, incarnation: 2, sealing: Codec::new(sealing).unwrap(), state: state(MERGED) }
    }

    /// Builds packets with an update for every known member.
    fn packets(&mut self) -> Vec<Bytes> {
        self.incarnation += 1;
        let crowd = Member::first(KNOWN);
        let messages: Vec<Vec<u8>> = crowd.iter().map(|member| alive(member, self.incarnation)).collect();
        let mut packets = Vec::new();
        let mut rest = &messages[..];
        while !rest.is_empty() {
            let seal = |count: &usize| self.bed.codec.seal_packet(&rest[..*count], Checksum::Add, [0; 12]);
            let fits = |count: &usize| seal(count).len() <= PACKET_BYTES;
            let count = (1..=rest.len()).take_while(fits).last().unwrap();
            packets.push(seal(&count).into());
            rest = &rest[count..];
        }
        packets
    }
}

impl Peer for Thane {
    fn name(&self) -> &'static str {
        "Thane"
    }

    fn apply_packets(&mut self) -> Option<(Duration, usize)> {
        let packets = self.packets();
        let count = packets.len();
        let now = self.bed.now;
        let mut watch = Watch::default();
        watch.time(|| {
            for packet in packets {
                self.bed.node.handle_packet(now, ([10, 0, 0, 1], 7946).into(), packet);
                while let Some(output) = self.bed.node.poll_output() {
                    drop(output);
                }
            }
        });
        // Run the resulting timers outside the measurement.
        self.bed.run_for(Duration::from_secs(60), &mut Watch::default());
        Some((watch.total, count))
    }

    fn seal_and_open(&mut self) -> Option<Duration> {
        let crowd = Member::first(crate::SEALED);
        let mut watch = Watch::default();
        watch.time(|| {
            let messages: Vec<Vec<u8>> = crowd.iter().map(|member| alive(member, 3)).collect();
            let sealed = self.sealing.seal_packet(&messages, Checksum::Add, [7; 12]);
            let opened = self.sealing.open_packet(sealed.into()).unwrap();
            let read = opened.messages.iter().filter(|message| Message::decode(message).is_ok()).count();
            assert_eq!(read, crowd.len());
        });
        Some(watch.total)
    }

    fn idle_second(&mut self) -> Option<Duration> {
        let mut watch = Watch::default();
        self.bed.run_for(Duration::from_secs(IDLE_SECONDS.into()), &mut watch);
        assert_eq!(self.bed.node.stats().live, KNOWN + 1);
        Some(watch.total / IDLE_SECONDS)
    }

    fn merge(&mut self) -> Option<Duration> {
        let mut bed = Bed::new();
        let mut watch = Watch::default();
        watch.time(|| bed.learn(&self.state));
        assert_eq!(bed.node.stats().live, MERGED + 1);
        Some(watch.total)
    }
}

fn alive(member: &Member, incarnation: u32) -> Vec<u8> {
    let std::net::IpAddr::V4(ip) = member.addr.ip() else { unreachable!("all benchmark members have IPv4 addresses") };
    let alive = Alive {
        incarnation,
        node: &member.name,
        addr: &ip.octets(),
        port: member.addr.port(),
        meta: Some(&tags::encode(&member.tags)),
        versions: &VERSIONS,
    };
    let mut out = Vec::new();
    alive.encode(&mut out);
    out
}

/// Encodes a complete state exchange, including Serf's part.
fn state(members: usize) -> Vec<u8> {
    let crowd = Member::first(members);
    let mut records = Vec::new();
    for member in &crowd {
        let std::net::IpAddr::V4(ip) = member.addr.ip() else { unreachable!("all benchmark members have IPv4 addresses") };
        let state = NodeState {
            name: &member.name,
            addr: &ip.octets(),
            port: member.addr.port(),
            meta: Some(&tags::encode(&member.tags)),
            incarnation: 1,
            state: NodeStateKind::Alive,
            versions: &VERSIONS,
        };
        state.encode(&mut records);
    }
    let state = PushPullState {
        ltime: 70,
        status_ltimes: crowd.iter().map(|member| (member.name.as_str(), 64)).collect(),
        left_members: Some(Vec::new()),
        event_ltime: 12,
        events: Some(Vec::new()),
        query_ltime: 3,
    };
    let mut user_state = Vec::new();
    SerfMessage::PushPull(state).encode(&mut user_state);
    let mut message = Vec::new();
    PushPull::encode(true, members, &records, &user_state, &mut message);
    let codec = Codec::new(CodecConfig::default()).unwrap();
    codec.seal_stream(Role::Dialer, &message, [0; 12])
}

impl Bed {
    fn new() -> Self {
        let mut config = Config::lan("benchmarked", Member::ourselves().addr);
        config.compression = false;
        let node = Node::new(config, Seed::from(1), Time::ZERO).unwrap();
        let mut bed = Self { node, now: Time::ZERO, codec: Codec::new(CodecConfig::default()).unwrap() };
        bed.run_for(Duration::from_secs(1), &mut Watch::default());
        bed
    }

    /// Simulates a join by a peer that knows all members.
    fn learn(&mut self, state: &[u8]) {
        let stream = self.node.handle_stream_accepted(self.now, ([10, 0, 0, 0], 50_000).into()).unwrap();
        for chunk in state.chunks(CHUNK_BYTES) {
            self.node.handle_stream_data(self.now, stream, chunk);
            self.answer(&mut Watch::default());
        }
    }

    fn run_for(&mut self, span: Duration, watch: &mut Watch) {
        let end = self.now + span;
        while self.node.poll_timeout() <= end {
            self.now = self.now.max(self.node.poll_timeout());
            watch.time(|| self.node.handle_timeout(self.now));
            self.answer(watch);
        }
        self.now = end;
    }

    /// Executes the node's outputs. Every member acknowledges pings and refuses streams.
    fn answer(&mut self, watch: &mut Watch) {
        while let Some(output) = watch.time(|| self.node.poll_output()) {
            match output {
                Output::Send { to, packet } => {
                    if let Some(ack) = self.ack(packet) {
                        watch.time(|| self.node.handle_packet(self.now, to, ack));
                    }
                }
                Output::Dial { stream, .. } => {
                    let failure = StreamFailure::Refused("not part of this measurement".to_owned());
                    watch.time(|| self.node.handle_stream_failed(self.now, stream, failure));
                }
                _told => {}
            }
        }
    }

    /// Builds the ack for a packet whose first message is a ping.
    fn ack(&self, packet: Vec<u8>) -> Option<Bytes> {
        let opened = self.codec.open_packet(packet.into()).ok()?;
        let Ok(Message::Ping(ping)) = Message::decode(opened.messages.first()?) else { return None };
        let mut ack = Vec::new();
        Ack { seq: ping.seq, payload: None }.encode(&mut ack);
        Some(self.codec.seal_packet(&[ack], Checksum::Add, [0; 12]).into())
    }
}
