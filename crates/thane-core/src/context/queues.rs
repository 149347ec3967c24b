//! The queues of gossip, and what goes from them into a packet.

use std::net::SocketAddr;
use std::sync::Arc;

use thane_wire::gossip;
use thane_wire::gossip::kind;
use thane_wire::limits::COMPOUND_PARTS_MAX;
use thane_wire::packet::Checksum;

use super::Context;
use crate::broadcast_queue::BroadcastQueue;
use crate::broadcast_queue::{Message, PART_BYTES};
use crate::formulas::retransmit_limit;
use crate::measure::Measure;
use crate::member_id::MEMBERS_MAX;
use crate::notice::Level;
use crate::notice::Subsystem;
use crate::output::OpId;

/// Bytes of a compound's header.
const COMPOUND_BYTES: usize = 2;

/// Between two looks at their depth, Serf's queues may grow to this many times it. Differs from Serf: there a flood of messages fills
/// the memory until the next look.
pub(crate) const QUEUE_SURGE: usize = 2;
/// Messages in one queue that are left to the rounds of gossip.
pub(crate) const CALM_MAX: usize = 16;

impl Context {
    /// Sends one message, and in what is left of the packet, whatever is queued.
    pub(crate) fn send_with_gossip(&mut self, to: SocketAddr, checksum: Checksum, message: Vec<u8>) {
        if self.nothing_to_gossip() || self.fleet.withholds_gossip {
            return self.send(to, checksum, &[message]);
        }
        let room = self.packet_room().saturating_sub(message.len() + PART_BYTES);
        let mut messages = vec![Message::new(None, &message)];
        self.take_gossip(room, &mut messages);
        self.send(to, checksum, &parts(&messages));
    }

    /// Makes a message for the queues; a statement if it is `about` a member. Simulated nodes share one copy.
    pub(crate) fn shared(&self, about: Option<&Arc<str>>, message: &[u8]) -> Arc<Message> {
        match &self.config.interner {
            Some(interner) => interner.message(about, message),
            None => Message::new(about, message),
        }
    }

    /// Bytes that parts of one packet, with [`PART_BYTES`] each, may take together.
    pub(crate) fn packet_room(&self) -> usize {
        self.config.udp_buffer_size.saturating_sub(COMPOUND_BYTES + self.codec.packet_overhead())
    }

    /// Whether the queues are empty. Layers may still have messages.
    pub(crate) fn nothing_to_gossip(&self) -> bool {
        self.statements.is_empty()
            && self.intents.is_empty()
            && self.queries.is_empty()
            && self.events.is_empty()
    }

    /// Fills `room` bytes: statements about members first, then intents, queries and events.
    ///
    /// Differs from Serf: while others wait, statements get at most three quarters of a packet, so that a restless cluster does not
    /// starve its users' messages. And one packet in four is filled the other way round, so that neither many intents nor the size
    /// of an event keeps it waiting.
    pub(crate) fn take_gossip(&mut self, room: usize, out: &mut Vec<Arc<Message>>) {
        if self.nothing_to_gossip() {
            return;
        }
        if self.intents.is_empty() && self.queries.is_empty() && self.events.is_empty() {
            self.take_statements(room, out);
            return;
        }
        self.mixed_packets = self.mixed_packets.wrapping_add(1);
        if self.mixed_packets.is_multiple_of(4) {
            let used = self.take_users_messages(room, true, out);
            self.take_statements(room - used, out);
        } else {
            let used = self.take_statements(room / 4 * 3, out);
            self.take_users_messages(room - used, false, out);
        }
    }

    /// Takes what belongs to Serf's layer; from the last queue to the first if `events_first`. Gives the bytes taken.
    pub(crate) fn take_users_messages(
        &mut self,
        room: usize,
        events_first: bool,
        out: &mut Vec<Arc<Message>>,
    ) -> usize {
        let limit = retransmit_limit(self.config.retransmit_mult, self.table.with_status());
        let (mut used, before) = (0, out.len());
        let mut queues = [&mut self.intents, &mut self.queries, &mut self.events];
        if events_first {
            queues.reverse();
        }
        for queue in queues {
            used += queue.take(PART_BYTES, room - used, limit, COMPOUND_PARTS_MAX, out);
        }
        self.measure_sent(&out[before..]);
        used
    }

    pub(crate) fn take_statements(&mut self, room: usize, out: &mut Vec<Arc<Message>>) -> usize {
        let limit = retransmit_limit(self.config.retransmit_mult, self.table.known());
        let before = out.len();
        let used = self.statements.take(PART_BYTES, room, limit, COMPOUND_PARTS_MAX, out);
        self.measure_sent(&out[before..]);
        used
    }

    /// Measures the messages of Serf's layer among these.
    pub(crate) fn measure_sent(&mut self, messages: &[Arc<Message>]) {
        for message in messages.iter().filter(|message| message.first() == Some(&kind::USER)) {
            // Without memberlist's byte for messages of its users.
            self.measure(Measure::MessageSent, (message.len() - 1) as f64);
        }
    }

    /// The depth to which each of Serf's queues is cut back.
    pub(crate) fn queue_depth_max(&self) -> usize {
        match self.config.min_queue_depth {
            0 => self.config.max_queue_depth,
            min => min.max(2 * self.table.with_status()),
        }
    }

    /// Queues a statement about a member, in place of the last one. There is one for each member, and for each that
    /// was forgotten before its statement was sent often enough, so the limit on members bounds the queue too.
    pub(crate) fn queue_statement(
        &mut self,
        message: Arc<Message>,
        escort: Option<Arc<Message>>,
        op: Option<OpId>,
    ) {
        self.statements.queue(message, escort, op);
        if self.statements.len() > MEMBERS_MAX {
            self.counters.broadcasts_pruned += self.statements.prune(MEMBERS_MAX) as u64;
        }
    }

    /// Queues a Serf message (its own type byte first) for gossip.
    pub(crate) fn queue_serf(&mut self, queue: Queue, message: &[u8], op: Option<OpId>) {
        self.queue_with(queue, message, |queue, message| queue.queue(message, None, op));
    }

    /// Queues a user event or a query of this node.
    pub(crate) fn queue_ours(&mut self, queue: Queue, message: &[u8]) {
        self.queue_with(queue, message, BroadcastQueue::queue_ours);
    }

    pub(crate) fn queue_of(&mut self, queue: Queue) -> &mut BroadcastQueue {
        match queue {
            Queue::Intents => &mut self.intents,
            Queue::Queries => &mut self.queries,
            Queue::Events => &mut self.events,
        }
    }

    fn queue_with(
        &mut self,
        queue: Queue,
        message: &[u8],
        put_in: impl FnOnce(&mut BroadcastQueue, Arc<Message>),
    ) {
        let message = self.shared(None, &frame(message));
        let surge = self.queue_depth_max().saturating_mul(QUEUE_SURGE);
        let queue = self.queue_of(queue);
        put_in(queue, message);
        let waiting = queue.len();
        if waiting > surge {
            self.counters.broadcasts_pruned += queue.prune(surge) as u64;
        }
        // More than that go out in rushes.
        if waiting <= CALM_MAX {
            self.spread_at_once();
        }
    }

    pub(crate) fn refuse_jump(&mut self, ltime: u64) {
        self.counters.lamport_jumps_refused += 1;
        self.notice(Level::Warn, Subsystem::Serf, "lamport_jump", None, || {
            format!("dropped a message with Lamport time {ltime}, absurdly far ahead of ours")
        });
    }
}

/// A Serf message (its own type byte first) as a part of a packet.
pub(crate) fn frame(message: &[u8]) -> Vec<u8> {
    let mut framed = Vec::with_capacity(message.len() + 1);
    gossip::encode_user(message, &mut framed);
    framed
}

/// One of Serf's gossip queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Queue {
    Intents,
    Queries,
    Events,
}

/// The bytes of these messages.
pub(crate) fn parts(messages: &[Arc<Message>]) -> Vec<&[u8]> {
    messages.iter().map(|message| &***message).collect()
}
