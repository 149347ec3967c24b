//! What the follower does when voters fail: it tries them in turn, and pauses after each round.

use std::mem;
use std::time::Duration;

use thane_core::{Error, Freshness};
use tokio::time::Instant;

use super::{Follower, POLL_WAIT};

/// The backoff after every voter has failed. It doubles with each round, with at most two doublings
/// while reads are waiting and at most four otherwise.
pub(super) const PAUSE: Duration = Duration::from_millis(30);
const PAUSE_DOUBLINGS_MAX: [u32; 2] = [2, 4];
/// After this many rounds, a member without requests sends confirmations no more often
/// than it would poll a healthy voter.
const OUTAGE_ROUNDS: u32 = 8;

/// Consecutive failures. A round is one failure per voter.
#[derive(Debug, Default)]
pub(super) struct Failures {
    pub(super) rounds: u32,
    pub(super) in_round: usize,
    /// The ticket of this round's first confirmation. When the round ends, reads up to this ticket
    /// have been tried at every voter.
    pub(super) first_ticket: Option<u64>,
    pub(super) has_unreachable: bool,
    /// Whether a voter has responded in this round. Its error is more informative than another
    /// voter's timeout.
    pub(super) has_response: bool,
}

impl Follower {
    fn is_resting(&self) -> bool {
        self.failures.rounds >= OUTAGE_ROUNDS && self.only_confirms()
    }

    /// Whether polls are suspended. Each failure cancels the poll, which costs a new connection.
    pub(super) fn only_confirms(&self) -> bool {
        let needs_changes =
            self.waiting_since.is_some() || self.stuck_since.is_some() || self.download.is_some();
        self.failures.rounds > 0 && !needs_changes
    }

    /// Ends the long pauses of an outage, because a request is waiting for the replica to load.
    pub(in crate::consistent) fn hurry(&mut self) {
        self.failures.rounds = self.failures.rounds.min(1);
    }

    pub(super) fn paused_until(&self) -> Option<Instant> {
        if self.is_resting() {
            return self.paused_since.map(|since| since + POLL_WAIT);
        }
        let doublings_max = if self.waiting_since.is_some() {
            PAUSE_DOUBLINGS_MAX[0]
        } else {
            PAUSE_DOUBLINGS_MAX[1]
        };
        self.paused_since.map(|since| {
            since + PAUSE * (1 << self.failures.rounds.saturating_sub(1).min(doublings_max))
        })
    }

    pub(super) fn fail_unreachable(&mut self, what: &str, now: Instant) {
        self.failures.has_unreachable = true;
        let voter = self.source.as_deref().unwrap_or_default();
        let problem = if self.failures.has_response {
            self.problem.clone()
        } else {
            Error::unavailable(format!("voter {voter} {what}"))
        };
        self.fail(problem, None, now);
    }

    /// Switches from the failed source to the voter that it suggested, or else to the next voter.
    pub(super) fn fail(&mut self, problem: Error, hint: Option<String>, now: Instant) {
        self.problem = problem;
        self.review_at = now;
        if let Some(at) = self
            .voters
            .iter()
            .position(|voter| Some(voter) == self.source.as_ref())
        {
            self.next_voter = at + 1;
        }
        let hint = hint.filter(|hint| Some(hint) != self.source.as_ref());
        self.switch_to(hint);
        self.failures.in_round += 1;
        if self.failures.in_round < self.voters.len() {
            return;
        }
        let rounds = self.failures.rounds.saturating_add(1);
        let round = mem::replace(
            &mut self.failures,
            Failures {
                rounds,
                ..Failures::default()
            },
        );
        self.paused_since = Some(now);
        self.wants_reconnect = round.has_unreachable;
        // Until the replica is stale, the failure may just be an election, so reads keep waiting.
        if let Some(ticket) = round.first_ticket
            && matches!(self.freshness(now), Freshness::Stale { .. })
        {
            self.tickets.failed = self.tickets.failed.max(ticket);
            self.restart_waiting(now);
        }
    }
}
