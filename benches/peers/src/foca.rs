//! foca, with an identity that holds the same data as a member in the other libraries: name,
//! address and tags.
//!
//! foca has no encryption and no streams. A peer's state is merged with `Foca::apply_many`, as its
//! documentation recommends.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::BufMut as _;
use foca::{
    AccumulatingRuntime, Codec as _, Config, Foca as Node, Header, Identity, Message, PostcardCodec, State,
    Timer,
};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

use crate::crowd::Member;
use crate::{IDLE_SECONDS, KNOWN, MERGED, PACKET_BYTES, Peer, Watch};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Id {
    name: String,
    addr: SocketAddr,
    tags: BTreeMap<String, String>,
}

impl Identity for Id {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        None
    }

    fn addr(&self) -> SocketAddr {
        self.addr
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.name > adversary.name
    }
}

impl From<Member> for Id {
    fn from(member: Member) -> Self {
        Self { name: member.name, addr: member.addr, tags: member.tags }
    }
}

pub struct Foca {
    bed: Bed,
    incarnation: u16,
    /// [`MERGED`] members in wire format.
    state: Vec<u8>,
}

struct Bed {
    node: Node<Id, PostcardCodec, StdRng, foca::NoCustomBroadcast>,
    runtime: AccumulatingRuntime<Id>,
    now: Duration,
    timers: BinaryHeap<Reverse<(Duration, u64)>>,
    /// The timers by ID. They cannot go in the heap, because their own ordering is unsuitable.
    due: BTreeMap<u64, Timer<Id>>,
    next: u64,
}

impl Foca {
    pub fn new() -> Self {
        let mut bed = Bed::new();
        bed.learn(&updates(KNOWN, 1));
        bed.run_for(Duration::from_secs(120), &mut Watch::default());
        assert_eq!(bed.node.num_members(), KNOWN);
        Self { bed, incarnation: 1, state: updates(MERGED, 1) }
    }

    /// Builds packets with an update for every known member.
    fn packets(&mut self) -> Vec<Vec<u8>> {
        self.incarnation += 1;
        let header = Header {
            src: Id::from(Member::new(0)),
            src_incarnation: self.incarnation,
            dst: Id::from(Member::ourselves()),
            message: Message::Gossip,
        };
        let mut head = Vec::new();
        let mut packets = Vec::new();
        PostcardCodec.encode_header(&header, &mut head).unwrap();
        let mut count = 0_u16;
        let mut body = Vec::new();
        for member in Member::first(KNOWN) {
            let mut update = Vec::new();
            encode(member, self.incarnation, &mut update);
            if head.len() + 2 + body.len() + update.len() > PACKET_BYTES {
                packets.push(packet(&head, std::mem::take(&mut count), &std::mem::take(&mut body)));
            }
            body.extend(update);
            count += 1;
        }
        packets.push(packet(&head, count, &body));
        packets
    }
}

fn packet(head: &[u8], count: u16, updates: &[u8]) -> Vec<u8> {
    let mut packet = head.to_vec();
    packet.put_u16(count);
    packet.extend_from_slice(updates);
    packet
}

fn encode(member: Member, incarnation: u16, out: &mut Vec<u8>) {
    let update = foca::Member::new(Id::from(member), incarnation, State::Alive);
    PostcardCodec.encode_member(&update, out).unwrap();
}

fn updates(members: usize, incarnation: u16) -> Vec<u8> {
    let mut out = Vec::new();
    for member in Member::first(members) {
        encode(member, incarnation, &mut out);
    }
    out
}

impl Peer for Foca {
    fn name(&self) -> &'static str {
        "foca"
    }

    fn apply_packets(&mut self) -> Option<(Duration, usize)> {
        let packets = self.packets();
        let mut watch = Watch::default();
        watch.time(|| {
            for packet in &packets {
                self.bed.node.handle_data(packet, &mut self.bed.runtime).unwrap();
                while self.bed.runtime.to_send().is_some() || self.bed.runtime.to_notify().is_some() {}
            }
        });
        self.bed.run_for(Duration::from_secs(60), &mut Watch::default());
        Some((watch.total, packets.len()))
    }

    fn seal_and_open(&mut self) -> Option<Duration> {
        None
    }

    fn idle_second(&mut self) -> Option<Duration> {
        let mut watch = Watch::default();
        self.bed.run_for(Duration::from_secs(IDLE_SECONDS.into()), &mut watch);
        assert_eq!(self.bed.node.num_members(), KNOWN);
        Some(watch.total / IDLE_SECONDS)
    }

    fn merge(&mut self) -> Option<Duration> {
        let mut bed = Bed::new();
        let mut watch = Watch::default();
        watch.time(|| bed.learn(&self.state));
        assert_eq!(bed.node.num_members(), MERGED);
        Some(watch.total)
    }
}

impl Bed {
    fn new() -> Self {
        let config = Config::new_lan(NonZeroU32::new(KNOWN as u32).unwrap());
        let id = Id::from(Member::ourselves());
        let node = Node::new(id, config, StdRng::seed_from_u64(1), PostcardCodec);
        let timers = BinaryHeap::new();
        let due = BTreeMap::new();
        Self { node, runtime: AccumulatingRuntime::new(), now: Duration::ZERO, timers, due, next: 0 }
    }

    fn learn(&mut self, mut state: &[u8]) {
        let mut updates = Vec::new();
        while !state.is_empty() {
            updates.push(PostcardCodec.decode_member(&mut state).unwrap());
        }
        self.node.apply_many(updates.into_iter(), true, &mut self.runtime).unwrap();
        self.answer(&mut Watch::default());
    }

    fn run_for(&mut self, span: Duration, watch: &mut Watch) {
        let end = self.now + span;
        while let Some(Reverse((at, number))) = self.timers.peek().copied()
            && at <= end
        {
            self.timers.pop();
            self.now = at;
            let timer = self.due.remove(&number).unwrap();
            watch.time(|| self.node.handle_timer(timer, &mut self.runtime).unwrap());
            self.answer(watch);
        }
        self.now = end;
    }

    /// Executes the node's outputs. Every member acknowledges its pings.
    fn answer(&mut self, watch: &mut Watch) {
        loop {
            while let Some((after, timer)) = self.runtime.to_schedule() {
                self.timers.push(Reverse((self.now + after, self.next)));
                self.due.insert(self.next, timer);
                self.next += 1;
            }
            while self.runtime.to_notify().is_some() {}
            let Some((to, packet)) = self.runtime.to_send() else { return };
            let header: Header<Id> = PostcardCodec.decode_header(&packet[..]).unwrap();
            if let Message::Ping(number) = header.message {
                let ack =
                    Header { src: to, src_incarnation: 0, dst: header.src, message: Message::Ack(number) };
                let mut packet = Vec::new();
                PostcardCodec.encode_header(&ack, &mut packet).unwrap();
                watch.time(|| self.node.handle_data(&packet, &mut self.runtime).unwrap());
            }
        }
    }
}
