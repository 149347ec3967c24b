//! Limits the cost of identities during a member's startup, and during a burst of joins.
//!
//! The first packet to each member needs a handshake, and a packet holds only three or four signed
//! announcements. If hundreds of new members gossiped as usual, the handshakes could overload their
//! machines. Probes would then time out, and checking each false accusation would start further
//! handshakes.
//!
//! Until a member has keys for most of its peers, it therefore prefers the peers that need no
//! handshake. In a *crowd*, new members arrive faster than gossip forwards their announcements.
//! Frequent state exchanges then carry those announcements (see `node/anti_entropy/newcomers.rs`),
//! and all other gossip continues as usual.

use crate::context::Context;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::member_id::MemberId;

/// Minimum number of members to which a node limits its packets. Members that each choose this many
/// peers at random are almost certainly connected.
const OVERLAY_MIN: usize = 8;
/// Maximum number of queued statements at which gossip is keeping up with new members.
const BACKLOG_MAX: usize = 8;
/// The number of state exchanges without a new member after which a crowd ends.
const QUIET_EXCHANGES: u32 = 9;
/// The same number for a node that has just joined, and cannot tell yet whether it is part of a
/// crowd.
const QUIET_EXCHANGES_AFTER_JOIN: u32 = 5;
/// An exchange that finds no difference at all counts as this many additional exchanges.
const SAME_BONUS: u32 = 2;

/// The number of state exchanges that must find no new member before the crowd ends, or 0 if there
/// is no crowd.
#[derive(Debug, Default)]
pub(crate) struct Crowd(u32);

impl Context {
    /// Returns whether many members with identities may be joining.
    pub(crate) fn is_in_crowd(&self) -> bool {
        self.identities
            .as_ref()
            .is_some_and(|identities| identities.crowd.0 > 0)
    }

    /// Begins or prolongs a crowd if gossip is not keeping up with new members.
    pub(crate) fn note_newcomer(&mut self, in_exchange: bool) {
        if self.statements.len() > BACKLOG_MAX || in_exchange && self.is_in_crowd() {
            self.begin_crowd(QUIET_EXCHANGES);
        }
    }

    /// Assumes a crowd until the first exchanges after this node's join show otherwise.
    pub(crate) fn presume_crowd(&mut self) {
        self.begin_crowd(QUIET_EXCHANGES_AFTER_JOIN);
    }

    fn begin_crowd(&mut self, exchanges: u32) {
        // Without digests, frequent exchanges would cost more than the gossip that they replace.
        let has_cheap_exchanges = !self.config.push_pull_interval.is_zero()
            && self.config.abilities.has(Capabilities::DIGESTS)
            && self.config.delegate.is_none();
        if let Some(identities) = self
            .identities
            .as_mut()
            .filter(|it| it.is_required && has_cheap_exchanges)
        {
            identities.crowd = Crowd(exchanges);
        }
    }

    /// Counts an extra state exchange toward the end of the crowd.
    pub(crate) fn note_extra_exchange(&mut self) {
        self.shorten_crowd(1);
    }

    /// Counts an exchange with a member that has exactly the same state.
    pub(crate) fn note_same_state(&mut self) {
        self.shorten_crowd(SAME_BONUS);
    }

    fn shorten_crowd(&mut self, exchanges: u32) {
        if let Some(identities) = &mut self.identities {
            identities.crowd.0 = identities.crowd.0.saturating_sub(exchanges);
        }
    }

    /// Returns whether to leave this member's probe to the members that have keys for it. On a busy
    /// machine, a handshake can take longer than the probe.
    pub(crate) fn skips_probe_of(&self, id: MemberId) -> bool {
        let is_starting = self
            .identities
            .as_ref()
            .is_some_and(|identities| identities.is_starting);
        is_starting && (self.is_in_crowd() || self.defers_handshakes()) && self.lacks_keys(id)
    }

    /// Chooses up to `k` random members. During startup and in a crowd, members that need no new
    /// handshake come first, until this node has keys for most members.
    pub(crate) fn choose_with_keys(
        &mut self,
        k: usize,
        wanted: impl Fn(MemberId, &Entry) -> bool,
    ) -> Vec<MemberId> {
        let overlay_min = if self.defers_handshakes() {
            1
        } else {
            OVERLAY_MIN
        };
        let Some(identities) = self.identities.as_ref().filter(|it| {
            let overlay = it.keys.members() + it.handshakes().count();
            (it.is_required && it.is_starting || it.crowd.0 > 0)
                && (overlay_min..self.table.live() * 7 / 8).contains(&overlay)
        }) else {
            return self.table.choose(&mut self.rng, k, wanted);
        };
        let is_in_overlay = |entry: &Entry| {
            !identities.keys.of(&entry.name).is_empty() || identities.awaits_keys(entry)
        };
        let mut chosen = self.table.choose(&mut self.rng, k, |id, it| {
            wanted(id, it) && is_in_overlay(it)
        });
        if chosen.len() < k {
            let is_other = |id, entry: &Entry| wanted(id, entry) && !is_in_overlay(entry);
            chosen.extend(self.table.choose(&mut self.rng, k - chosen.len(), is_other));
        }
        chosen
    }
}
