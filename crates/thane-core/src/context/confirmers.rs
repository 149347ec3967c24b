//! The choice of the member that sends [receipts](super::receipts) for this node's user events.
//!
//! These are the candidates, best first:
//!
//! 1. For a slow member, its predecessor on the ring. That member would otherwise send each event
//!    back, and so crowd out the events of others.
//! 2. A successor on a fast line.
//! 3. A *stand-in*: any other member on a fast line, which may be a Serf agent.
//! 4. A successor that only a tunnel reaches, or a slow one if this node or all others are slow.

use std::sync::Arc;
use std::time::Duration;

use super::Context;
use super::slow_lines::is_slow;
use crate::api::member::State;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// The number of random members among which a stand-in is sought. It bounds the cost for each event
/// in a cluster where none is suitable.
const STAND_IN_SAMPLE: usize = 8;
/// How long a slow member avoids its neighbor on the ring after a timeout. It is as long as a stopping
/// agent waits, so a neighbor that has crashed delays a stop only once.
const NEIGHBOR_AVOIDED_FOR: Duration = Duration::from_secs(5);

/// What this node remembers of its earlier confirmers.
#[derive(Debug, Default)]
pub(super) struct Choice {
    /// Selects the confirmer among the successors.
    turn: usize,
    stand_in: Option<Arc<str>>,
    avoids_neighbor_until: Time,
}

impl Choice {
    /// Selects another member, because a receipt is overdue.
    pub(super) fn move_on(&mut self, now: Time) {
        self.turn = self.turn.wrapping_add(1);
        self.stand_in = None;
        self.avoids_neighbor_until = now + NEIGHBOR_AVOIDED_FOR;
    }

    fn among(&self, candidates: &[MemberId]) -> Option<MemberId> {
        let position = self.turn.checked_rem(candidates.len())?;
        Some(candidates[position])
    }
}

impl Context {
    /// Returns the member that confirms events, or `None` if no member can.
    pub(super) fn confirmer(&mut self) -> Option<MemberId> {
        if self.config.gossip_interval.is_zero() || !self.uses_ring() {
            return None;
        }
        self.confirming_predecessor()
            .or_else(|| self.confirming_successor())
            .or_else(|| self.stand_in())
            .or_else(|| self.confirmer_of_last_resort())
    }

    /// Whether this slow member is sending events that only another slow member can confirm.
    pub(crate) fn awaits_slow_confirmer(&mut self) -> bool {
        let is_sending = self.is_own_line_slow() && self.receipts.unconfirmed() > 0;
        is_sending && self.confirmer().is_some_and(|id| self.has_slow_line(id))
    }

    fn trusts_neighbor(&self) -> bool {
        self.now >= self.receipts.choice.avoids_neighbor_until
    }

    fn has_fast_peer(&self) -> bool {
        let mut peers = self.table.iter().filter(|(id, _)| *id != self.own);
        peers.any(|(_, entry)| entry.is_live() && !is_slow(entry))
    }

    fn confirming_predecessor(&mut self) -> Option<MemberId> {
        let predecessor = self.predecessor()?;
        let is_preferred = self.is_own_line_slow() && self.trusts_neighbor();
        (is_preferred && self.confirms_well(predecessor)).then_some(predecessor)
    }

    fn confirming_successor(&mut self) -> Option<MemberId> {
        let mut candidates = self.successors().to_vec();
        candidates.retain(|id| self.confirms_well(*id));
        self.receipts.choice.among(&candidates)
    }

    fn stand_in(&mut self) -> Option<MemberId> {
        let current = self.receipts.choice.stand_in.as_ref();
        let current = current.and_then(|name| self.table.find(name));
        if let Some(id) = current.filter(|id| self.confirms_well(*id)) {
            return Some(id);
        }
        let is_alive = |_, entry: &Entry| entry.state == State::Alive;
        let sample = self.table.choose(&mut self.rng, STAND_IN_SAMPLE, is_alive);
        let id = sample.into_iter().find(|id| self.confirms_well(*id))?;
        self.receipts.choice.stand_in = Some(self.table[id].name.clone());
        Some(id)
    }

    fn confirmer_of_last_resort(&mut self) -> Option<MemberId> {
        let mut candidates = self.successors().to_vec();
        candidates.retain(|id| self.can_confirm(*id));
        // A fast member slows down for others only if its events would otherwise reach no member.
        if !self.is_own_line_slow() && self.has_fast_peer() {
            candidates.retain(|id| !self.has_slow_line(*id));
        }
        // Slow members pass a series only to their first successor, so the chain must begin there.
        let is_chain = candidates.first().is_some_and(|id| self.is_path_slow(*id));
        if is_chain && self.trusts_neighbor() {
            candidates.truncate(1);
        }
        self.receipts.choice.among(&candidates)
    }

    fn confirms_well(&self, id: MemberId) -> bool {
        self.can_confirm(id) && !self.has_slow_line(id) && !self.needs_tunnel(id)
    }

    fn can_confirm(&self, id: MemberId) -> bool {
        let entry = &self.table[id];
        let can_ack = if self.needs_tunnel(id) {
            entry.abilities.has(Capabilities::ACKS_IN_TUNNELS)
        } else {
            !self.doubts_udp() && !self.lacks_keys(id)
        };
        can_ack && id != self.own && entry.is_live()
    }
}
