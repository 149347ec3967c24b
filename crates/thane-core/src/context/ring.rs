//! The ring of members, in the order of their names' hashes, and gossip along it.
//!
//! With `k` copies to random peers, about `n / e^k` of all updates miss one of `n` members. The
//! first copies of each update therefore go to this node's successors, so that every member is sure
//! to receive some. The random copies remain, because they make the update spread exponentially.

use std::mem;
use std::sync::Arc;

use thane_wire::gossip::digest;

use super::Context;
use super::queues::{are_for_users, bytes_of};
use crate::gossip::broadcast_queue::Message;
use crate::membership::capabilities::Capabilities;
use crate::util::formulas::retransmit_limit;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Number of members that observe each member, and that receive its first copies.
pub(crate) const SUCCESSORS: usize = 3;
/// Maximum length of a queue whose updates use the ring. State exchanges repair larger bursts.
const BACKLOG_MAX: usize = 64;
/// Number of probe intervals after which the successors are computed again, even without a reason.
const REFRESH_INTERVALS: u32 = 30;

#[derive(Debug, Default)]
pub(crate) struct Ring {
    successors: Vec<MemberId>,
    /// The member whose first successor this node was when the successors were computed.
    predecessor: Option<MemberId>,
    /// The distance of the last successor. A new member beyond it changes nothing.
    span: u64,
    /// Whether some members are not on the ring, and so depend on the full number of random copies.
    pub(crate) has_outsiders: bool,
    valid_until: Time,
    /// The updates that the next wave sends to the successors, each with its escorts.
    pending: Vec<Vec<Arc<Message>>>,
}

/// A member's position on the ring. Similar names have similar digests, so the bits are mixed once
/// more.
pub(crate) fn position(name: &str) -> u64 {
    let hash = digest(name.as_bytes());
    (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Returns the members with the smallest distances, nearest first.
pub(crate) fn nearest(mut distances: Vec<(u64, MemberId)>) -> Vec<MemberId> {
    if distances.len() > SUCCESSORS {
        distances.select_nth_unstable(SUCCESSORS);
        distances.truncate(SUCCESSORS);
    }
    distances.sort_unstable();
    distances.iter().map(|(_, id)| *id).collect()
}

impl Context {
    fn distance_to(&self, id: MemberId) -> u64 {
        position(&self.table[id].name).wrapping_sub(position(&self.config.name))
    }

    pub(super) fn uses_ring(&self) -> bool {
        let required = Capabilities::OBSERVERS | Capabilities::RING_GOSSIP;
        self.config.abilities.has(required)
    }

    fn is_on_ring(&self, id: MemberId) -> bool {
        self.is_observer(id)
            && self.table[id].abilities.has(Capabilities::RING_GOSSIP)
            && !self.marks.contains_key(&id)
    }

    /// Handles a live member's announcement, which may make it a successor.
    pub(crate) fn enter_gossip_ring(&mut self, id: MemberId) {
        self.note_line_of(id);
        if !self.is_on_ring(id) {
            self.ring.has_outsiders = true;
        } else if self.distance_to(id) < self.ring.span {
            self.ring.valid_until = Time::ZERO;
        }
    }

    /// Returns the members that receive the first copies of an update.
    pub(crate) fn successors(&mut self) -> &[MemberId] {
        if !self.uses_ring() || self.is_in_crowd() {
            return &[];
        }
        if self.now >= self.ring.valid_until
            || !self.ring.successors.iter().all(|id| self.is_on_ring(*id))
        {
            let members = self.table.ring().iter().filter(|id| self.is_on_ring(**id));
            let distances: Vec<_> = members.map(|id| (self.distance_to(*id), *id)).collect();
            self.ring.has_outsiders = distances.len() + self.marks.len() + 1 < self.table.live();
            self.ring.predecessor = distances.iter().max().map(|(_, id)| *id);
            self.ring.successors = nearest(distances);
            self.ring.span = self
                .ring
                .successors
                .get(SUCCESSORS - 1)
                .map_or(u64::MAX, |id| self.distance_to(*id));
            self.ring.valid_until = self.now + self.config.probe_interval * REFRESH_INTERVALS;
        }
        // Most successors are in other regions, if there are any.
        let count = SUCCESSORS - usize::from(self.prefers_near());
        &self.ring.successors[..count.min(self.ring.successors.len())]
    }

    /// Returns the member that sends this node a copy of every update, even if its line is slow.
    pub(super) fn predecessor(&mut self) -> Option<MemberId> {
        self.successors().first()?;
        self.ring.predecessor.filter(|id| self.is_on_ring(*id))
    }

    /// Sets aside the successors' copies of the update that was just queued.
    pub(super) fn reserve_for_ring(&mut self) {
        let successors = self.successors().len() as u32;
        if successors == 0 || self.ring.pending.len() >= BACKLOG_MAX / 2 {
            return;
        }
        let limit = retransmit_limit(self.config.retransmit_mult, self.table.known());
        let copies = if self.ring.has_outsiders {
            0
        } else {
            successors.min(limit.saturating_sub(1))
        };
        let queues = [
            &mut self.statements,
            &mut self.mark_queue,
            &mut self.intents,
            &mut self.queries,
            &mut self.events,
        ];
        let short = queues
            .into_iter()
            .filter(|queue| queue.len() <= BACKLOG_MAX);
        self.ring
            .pending
            .extend(short.filter_map(|queue| queue.reserve_latest(copies)));
    }

    /// Sends the reserved copies. Returns whether there were any.
    pub(crate) fn send_along_ring(&mut self) -> bool {
        if self.ring.pending.is_empty() {
            return false;
        }
        let mut receivers = self.successors().to_vec();
        let first = receivers.first().copied();
        // Members that are left out here may still get a copy in a later wave.
        receivers.retain(|id| Some(*id) == first || !self.withholds_gossip_from(Some(*id)));
        receivers.retain(|id| !self.spread.knowing.contains(&self.table[*id].reached_at()));
        let mut updates = mem::take(&mut self.ring.pending).into_iter().peekable();
        while let Some(mut packet) = updates.next() {
            while let Some(next) =
                updates.next_if(|next| bytes_of(&packet) + bytes_of(next) <= self.packet_room())
            {
                packet.extend(next);
            }
            if bytes_of(&packet) > self.packet_room() {
                continue;
            }
            if are_for_users(&packet) && self.holds_user_messages() {
                self.ring.pending.push(packet);
            } else {
                self.send_copies(&packet, &receivers, first);
            }
        }
        // The successors still need the packets that wait.
        if self.ring.has_pending() {
            return true;
        }
        self.spread
            .knowing
            .extend(receivers.iter().map(|id| self.table[*id].reached_at()));
        true
    }
}

impl Ring {
    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Drops the reserved copies of Serf's messages. The queues have other copies of those that matter.
    pub(super) fn forget_user_messages(&mut self) {
        self.pending.retain(|packet| !are_for_users(packet));
    }
}
