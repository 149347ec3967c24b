//! The follower's timeouts. Those of requests follow the line, and those of clients never do.

use std::time::Duration;

use thane_core::Freshness;
use tokio::time::Instant;

use super::{Action, Follower, POLL_GRACE, STALE_AFTER};
use crate::Backoff;
use crate::calls::Patience;
use crate::consistent::REPLICA_TIMEOUT;
use crate::consistent::partial::Subscriptions;

/// How late a poll may be before it times out, even if the voter is healthy. It doubles with each
/// timeout, in case the voter needs longer to respond.
pub(super) const POLL_TIMEOUT: Backoff =
    Backoff::new(Duration::from_secs(2), Duration::from_secs(16));
/// The timeout for one part of a snapshot.
const PART_TIMEOUT: Duration = Duration::from_secs(10);
/// The confirmation timeouts: initially, and after every voter has failed.
pub(super) const CONFIRM_TIMEOUTS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(2)];
/// A request gets this many times as long as a recent confirmation has taken at its voter. Between
/// distant voters, those take one round trip at the leader, and up to three at a follower.
const CONFIRMATIONS_PER_TIMEOUT: u32 = 3;
/// Maximum timeout for that reason. It leaves a read the time to try another voter.
const DISTANT_TIMEOUT_MAX: Duration = Duration::from_secs(4);
/// Maximum time that a read waits once the replica is stale and every voter has failed. Trying each
/// unresponsive voter would take too long: `consul lock` retries three times before it stops its
/// job, and all of that must fit within the lock delay.
pub(super) const OUTAGE_READ_TIMEOUT: Duration = Duration::from_secs(1);

impl Follower {
    /// Returns the action that must precede [`Follower::next`], which would abandon a request now.
    pub(in crate::consistent) fn examination(&self, now: Instant) -> Option<Action> {
        let deadlines = [self.poll_deadline(), self.confirm_deadline()];
        let is_overdue = deadlines
            .into_iter()
            .flatten()
            .any(|deadline| now >= deadline);
        self.source
            .as_ref()
            .filter(|_| is_overdue)
            .cloned()
            .map(Action::Examine)
    }

    /// Extends the timeouts by as much as the connections of polls and confirmations explain, and
    /// abandons a request that is late for no such reason.
    pub(in crate::consistent) fn extend(
        &mut self,
        [polls, confirmations]: [Patience; 2],
        now: Instant,
    ) {
        let extension = |waited: Duration, timeout: Duration, remaining: Duration| {
            (waited + remaining).saturating_sub(timeout)
        };
        let mut transfer = Duration::ZERO;
        let timeout = self.poll_time();
        if let Some(poll) = &mut self.poll {
            let waited = now - poll.due;
            transfer = polls.for_transfer(waited, timeout);
            poll.extension = extension(waited, timeout, polls.remaining(waited, timeout));
        }
        let timeout = self.confirm_time();
        if let Some(confirmation) = &mut self.confirming {
            let waited = now - confirmation.sent;
            // A failure would also discard the response that is arriving.
            let remaining = confirmations.remaining(waited, timeout).max(transfer);
            confirmation.extension = extension(waited, timeout, remaining);
        }
        self.expire(now);
    }

    fn poll_time(&self) -> Duration {
        if self.download.is_some() {
            PART_TIMEOUT
        } else {
            self.poll_timeout.delay().max(self.distant_timeout())
        }
    }

    fn confirm_time(&self) -> Duration {
        CONFIRM_TIMEOUTS[usize::from(self.failures.rounds > 0)].max(self.distant_timeout())
    }

    /// The time that the distance between the voters explains.
    fn distant_timeout(&self) -> Duration {
        (CONFIRMATIONS_PER_TIMEOUT * self.quorum_time).min(DISTANT_TIMEOUT_MAX)
    }

    /// Records how long a voter has needed for a confirmation.
    pub(super) fn note_quorum_time(&mut self, time: Duration) {
        self.quorum_time = time.min(DISTANT_TIMEOUT_MAX).max(self.quorum_time / 2);
    }

    fn poll_deadline(&self) -> Option<Instant> {
        let poll = self.poll?;
        Some(poll.due + self.poll_time() + poll.extension)
    }

    fn confirm_deadline(&self) -> Option<Instant> {
        let confirmation = self.confirming?;
        Some(confirmation.sent + self.confirm_time() + confirmation.extension)
    }

    fn read_deadline(&self, now: Instant) -> Option<Instant> {
        let is_outage =
            self.failures.rounds > 0 && matches!(self.freshness(now), Freshness::Stale { .. });
        self.waiting_since.map(|since| {
            since
                + if is_outage {
                    OUTAGE_READ_TIMEOUT
                } else {
                    REPLICA_TIMEOUT
                }
        })
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let deadlines = [
            self.next_poll,
            self.balance.deadline(),
            self.subscriptions().and_then(Subscriptions::deadline),
            self.poll_deadline(),
            self.confirm_deadline(),
            self.poll.map(|poll| poll.due + POLL_GRACE),
            self.read_deadline(now),
            self.stuck_since.map(|since| since + REPLICA_TIMEOUT),
            self.current_as_of.map(|as_of| as_of + self.confirm_after()),
            self.current_as_of.map(|as_of| as_of + STALE_AFTER),
        ];
        deadlines
            .into_iter()
            .flatten()
            .filter(|deadline| *deadline > now)
            .min()
    }

    pub(super) fn expire(&mut self, now: Instant) {
        let is_past = |deadline: Option<Instant>| deadline.is_some_and(|deadline| now >= deadline);
        if is_past(self.read_deadline(now)) {
            self.issued = self.issued.max(self.requested);
            self.tickets.failed = self.requested;
            self.waiting_since = None;
        }
        if self
            .stuck_since
            .take_if(|since| now >= *since + REPLICA_TIMEOUT)
            .is_some()
        {
            self.abandoned_revision = self.wanted_revision;
        }
        let is_poll_lost = is_past(self.poll_deadline());
        if is_poll_lost {
            self.poll_timeout.advance();
            if let Some(subscriptions) = self.subscriptions_mut() {
                subscriptions.shrink_pages();
            }
        }
        if is_poll_lost || is_past(self.confirm_deadline()) {
            self.fail_unreachable("did not respond", now);
        }
    }
}
