//! The leader's lease: the time after a heartbeat during which the voters assume that it still leads.
//!
//! It only keeps elections from disturbing a working leader. No read or renewal relies on it, because
//! each checks the quorum. Openraft has such a lease too, but of a fixed length, so that one is made
//! very long, and is overridden when this one has lapsed.

use std::time::Duration;

use openraft::Instant as _;
use thane::sync::lock;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Metrics, RaftGroup};
use crate::member::Member;

/// The lease on a LAN. It ends just before a follower campaigns.
const LEASE: Duration = Duration::from_millis(380);
/// The round trips by which the leader's times grow. A quorum's last acknowledgment is for a heartbeat
/// that left up to two round trips ago, and TCP needs another to repeat a lost packet.
const QUORUM_ROUND_TRIPS: u32 = 3;

/// A leader that gets no responses falls silent, so that the followers can elect one that they can
/// reach. It tries again after an election's time, in case they cannot.
fn is_quiet(age: Duration, lease: Duration) -> bool {
    age.checked_sub(lease)
        .is_some_and(|lapsed| (lapsed.as_nanos() / (2 * lease).as_nanos()).is_multiple_of(2))
}

/// Turns a leader's silence on and off. Dropping it ends the silence, because the requests that wait
/// for that would keep a stopped group's disk open.
pub(super) struct Silence<'a>(pub(super) &'a watch::Sender<bool>);

impl Silence<'_> {
    pub(super) fn set(&self, is_quiet: bool) {
        self.0
            .send_if_modified(|was_quiet| std::mem::replace(was_quiet, is_quiet) != is_quiet);
    }
}

impl Drop for Silence<'_> {
    fn drop(&mut self) {
        self.set(false);
    }
}

impl<M: Member> RaftGroup<M> {
    /// How much longer than on a LAN it may take to reach a quorum.
    pub(super) fn quorum_delay(&self) -> Duration {
        let contact = &self.network.last_contact;
        QUORUM_ROUND_TRIPS * contact.with_distances(|it| it.longest_round_trip())
    }

    pub(super) fn lease(&self) -> Duration {
        LEASE + self.quorum_delay()
    }

    /// The time since this leader sent the last heartbeat that a quorum has acknowledged.
    fn lease_age(&self, metrics: &Metrics) -> Duration {
        let mut voters = metrics.membership_config.membership().voter_ids();
        if voters.all(|id| id == self.own) {
            return Duration::ZERO;
        }
        let mut elected = lock(&self.elected);
        elected.take_if(|(term, _)| *term != metrics.current_term);
        let (_, since) = *elected.get_or_insert_with(|| (metrics.current_term, Instant::now()));
        let acknowledged = metrics.last_quorum_acked;
        acknowledged.map_or(since.elapsed(), |at| at.into_inner().elapsed())
    }

    /// Whether the lease of a leader is running, which may be this voter.
    pub(super) fn is_leased(&self, metrics: &Metrics) -> bool {
        if metrics.state.is_leader() {
            return self.lease_age(metrics) < self.lease();
        }
        // A heartbeat may have arrived just before this voter restarted.
        let silence = self.network.last_contact.leader_silence();
        metrics.vote.committed && silence.min(self.since.elapsed()) < LEASE
    }

    pub(super) fn must_be_quiet(&self, metrics: &Metrics) -> bool {
        metrics.state.is_leader() && is_quiet(self.lease_age(metrics), self.lease())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_without_a_quorum_alternates_between_silence_and_heartbeats() {
        let phases = [0, 1, 2, 3, 4, 5].map(|leases| is_quiet(leases * LEASE, LEASE));
        assert_eq!(phases, [false, true, true, false, false, true]);
    }
}
