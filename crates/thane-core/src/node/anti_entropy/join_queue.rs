//! Makes the exchanges of a join take turns while this node knows no Raft log.
//!
//! A peer merges whatever it receives. If the addresses lead to two clusters, both would list this
//! node, and gossip would merge them. After the first exchange, this node names its
//! [log](super::raft_log), and the other cluster refuses it.

use std::collections::VecDeque;

use thane_wire::stream::Role;

use crate::api::output::StreamId;
use crate::node::Node;
use crate::timers::{Timer, TimerKey};

/// Maximum length of a turn, in probe intervals. A peer that accepts connections may still be
/// paused.
const TURN_INTERVALS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct JoinQueue {
    /// The exchange that has sent this node's state, and the end of its turn.
    current: Option<(StreamId, TimerKey)>,
    /// Connected exchanges that have sent nothing yet.
    waiting: VecDeque<StreamId>,
}

impl Node {
    /// Sends this node's state on a connected stream, now or when it is that stream's turn.
    pub(in crate::node) fn begin_join_exchange(&mut self, id: StreamId) {
        // The cell guard has surveyed the peer already.
        let may_mix = !self.layers.is_empty()
            && self.cx.config.cell.is_none()
            && self.cx.log.own.is_none()
            && self.anti_entropy.raft_log(&self.cx, &self.layers).is_none();
        let queue = &mut self.anti_entropy.join_queue;
        // A stream connects a second time if it falls back to another transport.
        if !may_mix || queue.current.is_some_and(|(current, _)| current == id) {
            return self.write_state(id, Role::Dialer, true);
        }
        queue.waiting.push_back(id);
        self.advance_join_queue();
    }

    /// Starts the next turn, if the current exchange is over.
    pub(in crate::node) fn advance_join_queue(&mut self) {
        let current = self.anti_entropy.join_queue.current;
        if current.is_none_or(|(id, _)| !self.cx.streams.contains_key(&id)) {
            self.next_join_turn();
        }
    }

    pub(in crate::node) fn next_join_turn(&mut self) {
        let queue = &mut self.anti_entropy.join_queue;
        if let Some((_, timer)) = queue.current.take() {
            self.cx.timers.cancel(timer);
        }
        queue.waiting.retain(|id| self.cx.streams.contains_key(id));
        let Some(id) = queue.waiting.pop_front() else {
            return;
        };
        let end = self.cx.now + self.cx.config.probe_interval * TURN_INTERVALS;
        queue.current = Some((id, self.cx.timers.set(end, Timer::JoinTurn)));
        self.cx.rearm(id, self.cx.config.tcp_timeout);
        self.write_state(id, Role::Dialer, true);
    }
}
