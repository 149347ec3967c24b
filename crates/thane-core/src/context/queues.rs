//! The gossip queues, and how packets are filled from them.

use std::net::SocketAddr;
use std::sync::Arc;

use thane_wire::gossip;
use thane_wire::gossip::kind;
use thane_wire::limits::COMPOUND_PARTS_MAX;
use thane_wire::packet::Checksum;
use thane_wire::secure::DATAGRAM_OVERHEAD;

use super::Context;
use crate::api::measure::Measure;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::OpId;
use crate::context::packets::Receiver;
use crate::gossip::broadcast_queue::{BroadcastQueue, Message, PART_BYTES};
use crate::util::formulas::retransmit_limit;
use crate::util::member_id::{MEMBERS_MAX, MemberId};

/// Size of a compound message's header, in bytes.
const COMPOUND_BYTES: usize = 2;

/// The factor by which Serf's queues may exceed their maximum depth between depth checks. Differs
/// from Serf: there, a flood of messages can fill memory until the next check.
pub(crate) const QUEUE_SURGE: usize = 2;
/// Maximum queue length that is left to regular gossip rounds.
pub(crate) const CALM_MAX: usize = 16;

impl Context {
    /// Sends a message, and fills the rest of the packet with queued gossip.
    pub(crate) fn send_with_gossip(
        &mut self,
        to: SocketAddr,
        receiver: Receiver<'_>,
        checksum: Checksum,
        message: Vec<u8>,
    ) {
        let member = |cx: &Self| match receiver {
            Receiver::Member(id) => Some(id),
            Receiver::Named(name) => cx.table.find(name),
            _ => None,
        };
        if self.nothing_to_gossip()
            || self.fleet.withholds_gossip
            || self.withholds_gossip_from(member(self))
        {
            return self.send(to, receiver, checksum, &[message]);
        }
        let room = self
            .packet_room()
            .saturating_sub(message.len() + PART_BYTES);
        let mut messages = vec![Message::new(None, &message)];
        self.take_gossip(room, &mut messages);
        self.count_gossip(bytes_of(&messages[1..]));
        self.send(to, receiver, checksum, &parts(&messages));
    }

    /// Creates a message for the queues, which is a statement if it is `about` a member. Simulated
    /// nodes share one copy.
    pub(crate) fn shared(&self, about: Option<&Arc<str>>, message: &[u8]) -> Arc<Message> {
        match &self.config.interner {
            Some(interner) => interner.message(about, message),
            None => Message::new(about, message),
        }
    }

    /// The bytes available for the parts of one packet, including [`PART_BYTES`] for each part.
    pub(crate) fn packet_room(&self) -> usize {
        let secure = if self.identities.is_some() {
            DATAGRAM_OVERHEAD
        } else {
            0
        };
        let stamp = self.log.own.as_ref().map_or(0, |_| super::log::STAMP_BYTES);
        self.config
            .udp_buffer_size
            .saturating_sub(COMPOUND_BYTES + stamp + self.codec.packet_overhead().max(secure))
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
    /// Differs from Serf: while other messages are queued, statements get at most three quarters of
    /// a packet, so that membership churn does not starve application messages. One packet in four
    /// is also filled in reverse order, so that an event is not held back by its size or by a
    /// backlog of intents.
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

    /// Takes messages from Serf's queues, in reverse queue order if `events_first`. Returns the
    /// number of bytes taken.
    fn take_users_messages(
        &mut self,
        room: usize,
        events_first: bool,
        out: &mut Vec<Arc<Message>>,
    ) -> usize {
        let limit = retransmit_limit(self.config.retransmit_mult, self.table.with_status());
        let mut used = 0;
        let before = out.len();
        let is_held = self.holds_user_messages();
        let mut queues = [&mut self.intents, &mut self.queries, &mut self.events];
        let queues = if is_held {
            &mut queues[..1]
        } else {
            &mut queues[..]
        };
        if events_first {
            queues.reverse();
        }
        for queue in queues {
            used += queue.take(PART_BYTES, room - used, limit, COMPOUND_PARTS_MAX, out);
        }
        self.measure_sent(&out[before..]);
        used
    }

    fn take_statements(&mut self, room: usize, out: &mut Vec<Arc<Message>>) -> usize {
        let limit = retransmit_limit(self.config.retransmit_mult, self.table.known());
        let before = out.len();
        let used = self
            .statements
            .take(PART_BYTES, room, limit, COMPOUND_PARTS_MAX, out);
        self.measure_sent(&out[before..]);
        used
    }

    /// Takes unreachable marks for a member, if it understands them.
    pub(crate) fn take_marks(&mut self, to: MemberId, room: usize, out: &mut Vec<Arc<Message>>) {
        if !self.mark_queue.is_empty() && self.is_observer(to) {
            let limit = retransmit_limit(self.config.retransmit_mult, self.table.known());
            self.mark_queue
                .take(PART_BYTES, room, limit, COMPOUND_PARTS_MAX, out);
        }
    }

    /// Records the size of each Serf message among these.
    pub(crate) fn measure_sent(&mut self, messages: &[Arc<Message>]) {
        for message in messages
            .iter()
            .filter(|message| message.first() == Some(&kind::USER))
        {
            // Exclude memberlist's user message type byte.
            self.measure(Measure::MessageSent, (message.len() - 1) as f64);
        }
    }

    /// The depth to which each of Serf's queues is pruned.
    pub(crate) fn queue_depth_max(&self) -> usize {
        match self.config.min_queue_depth {
            0 => self.config.max_queue_depth,
            min => min.max(2 * self.table.with_status()),
        }
    }

    /// Queues a statement about a member, replacing the previous statement. The queue holds one per
    /// member, including members forgotten before their statement reached its transmit limit, so it
    /// is capped at the member limit.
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

    /// Queues a Serf message, including its type byte, for gossip.
    pub(crate) fn queue_serf(&mut self, queue: Queue, message: &[u8], op: Option<OpId>) {
        self.queue_with(queue, message, |queue, message| {
            queue.queue(message, None, op);
        });
    }

    /// Queues a user event or query that originates from this node.
    pub(crate) fn queue_ours(&mut self, queue: Queue, message: &[u8]) {
        self.note_own_message();
        if queue == Queue::Events {
            let event = self.shared(None, &frame(message));
            if self.leaves_event_to_confirmer() {
                return self.send_to_confirmer(event);
            }
            self.require_receipt(event);
        }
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
        // Larger backlogs are sent in rushes instead.
        if waiting <= CALM_MAX {
            self.spread_at_once();
        }
    }

    pub(crate) fn refuse_jump(&mut self, ltime: u64) {
        self.counters.lamport_jumps_refused += 1;
        self.notice(Level::Warn, Subsystem::Serf, "lamport_jump", None, || {
            format!(
                "dropped a message with Lamport time {ltime}, which is implausibly far ahead \
                     of this node's clock"
            )
        });
    }
}

/// Frames a Serf message, including its type byte, as a packet part.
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

/// Whether these are all Serf's messages, as opposed to statements about members.
pub(super) fn are_for_users(messages: &[Arc<Message>]) -> bool {
    messages
        .iter()
        .all(|message| message.first() == Some(&kind::USER))
}

/// The number of bytes that these messages occupy in a packet.
pub(crate) fn bytes_of(messages: &[Arc<Message>]) -> usize {
    messages
        .iter()
        .map(|message| PART_BYTES + message.len())
        .sum()
}
