//! The follower's decisions about how much the replica holds.
//!
//! A replica starts out partial and idle. It polls only while something on its member holds a part,
//! and becomes full, permanently, when the member needs that or its voter cannot serve parts.

use std::mem;
use std::time::Duration;

use thane_core::consistent::{ConsistentStore, Outcome, Part, Position};
use thane_core::{Error, Freshness};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Failures, Follower, POLL_GAP, Replica, STALE_AFTER};
use crate::consistent::REPLICA_TIMEOUT;
use crate::consistent::partial::{Excerpt, Hold, Linger, Oversized, Subscriptions};
use crate::topics::authority::Assurance;

#[derive(Debug)]
pub(super) enum Holding {
    Partial(Box<Subscriptions>),
    /// The follower is loading a full replica. Readers keep this partial one until the full one has
    /// caught up with it, so that they never go back in time.
    Replacing(Replica),
    Full,
}

impl Follower {
    /// The [progress](Follower::progress) of a full replica.
    pub(in crate::consistent) const FULL: u64 = u64::MAX;

    pub(super) fn subscriptions(&self) -> Option<&Subscriptions> {
        match &self.holding {
            Holding::Partial(subscriptions) => Some(subscriptions),
            _ => None,
        }
    }

    pub(super) fn subscriptions_mut(&mut self) -> Option<&mut Subscriptions> {
        match &mut self.holding {
            Holding::Partial(subscriptions) => Some(subscriptions),
            _ => None,
        }
    }

    pub(in crate::consistent) const fn is_full(&self) -> bool {
        matches!(self.holding, Holding::Full)
    }

    pub(in crate::consistent) fn source(&self) -> Option<&str> {
        self.source.as_deref()
    }

    /// Whether the replica is partial, and nothing uses it.
    pub(in crate::consistent) fn is_idle(&self) -> bool {
        self.waiting_since.is_none() && self.subscriptions().is_some_and(Subscriptions::is_idle)
    }

    /// The freshness for readiness checks and metrics, or `None` while nothing uses the replica. A
    /// partial replica loads whenever it wakes, which is only worth reporting if it takes long.
    pub(in crate::consistent) fn reported_freshness(&self, now: Instant) -> Option<Freshness> {
        let Some(subscriptions) = self.subscriptions() else {
            return Some(self.freshness(now));
        };
        let kept = subscriptions.kept();
        if self.covers(kept) {
            return Some(self.freshness(now));
        }
        let is_waking = kept.is_empty() && now < self.woken + STALE_AFTER;
        (!self.is_idle() && !is_waking).then_some(Freshness::Loading)
    }

    /// The parts that are loaded, or `None` if the replica is full or about to be.
    pub(in crate::consistent) fn parts(&self) -> Option<Vec<Part>> {
        Some(self.subscriptions()?.parts().cloned().collect())
    }

    /// Increases whenever a part has loaded further.
    pub(in crate::consistent) fn progress(&self) -> u64 {
        match &self.holding {
            Holding::Partial(subscriptions) => subscriptions.progress(),
            Holding::Replacing(_) => Self::FULL - 1,
            Holding::Full => Self::FULL,
        }
    }

    /// Whether these parts, which the caller holds, may be read.
    pub(in crate::consistent) fn covers(&self, parts: &[Part]) -> bool {
        let covers = |part| match &self.holding {
            Holding::Partial(subscriptions) => subscriptions.covers(part),
            Holding::Replacing(partial) => partial.read(|store| store.covers(part)),
            Holding::Full => true,
        };
        self.current_as_of.is_some() && parts.iter().all(covers)
    }

    /// Returns why one of these parts, which the caller holds, will not load.
    pub(in crate::consistent) fn oversized(&self, parts: &[Part]) -> Option<Oversized> {
        self.subscriptions()?.oversized(parts)
    }

    /// Makes loads fail that would take a partial replica beyond this size.
    pub(in crate::consistent) fn limit_memory(&mut self, bytes: usize) {
        if let Some(subscriptions) = self.subscriptions_mut() {
            subscriptions.limit_memory(bytes);
        }
    }

    /// The voter that this member follows, if it has no memory left for this member's parts.
    pub(in crate::consistent) fn full_source(&self) -> Option<&str> {
        let is_turned_away = self.subscriptions()?.is_turned_away();
        self.source().filter(|_| is_turned_away)
    }

    /// Records that a client has seen these parts at a revision. Returns whether the replica must reach
    /// that revision before the client continues. Otherwise, later loads wait for it.
    pub(in crate::consistent) fn note_seen(&mut self, parts: &[Part], revision: u64) -> bool {
        self.highest_revision = self.highest_revision.max(revision);
        let subscriptions = self.subscriptions_mut();
        subscriptions.is_none_or(|it| it.note_seen(parts, revision))
    }

    /// The highest revision that a client of this member has seen.
    pub(in crate::consistent) fn revision_min(&self) -> u64 {
        let seen = self.subscriptions().map_or(0, Subscriptions::revision_min);
        seen.max(self.replica.revision())
    }

    /// See [`Subscriptions::raise_index`].
    pub(in crate::consistent) fn raise_index(&mut self, part: &Part, deleted_until: u64) -> u64 {
        let subscriptions = self.subscriptions_mut();
        subscriptions.map_or(deleted_until, |it| it.raise_index(part, deleted_until))
    }

    /// Holds these parts from now on.
    pub(in crate::consistent) fn keep(&mut self, parts: &[Part], now: Instant) {
        if let Some(subscriptions) = self.subscriptions_mut() {
            subscriptions.keep(parts, now);
            self.poll_at_once();
        }
    }

    pub(in crate::consistent) fn hold(
        &mut self,
        parts: &[Part],
        linger: Linger,
        now: Instant,
    ) -> Hold {
        if self.is_idle() {
            self.woken = now;
        }
        let Some(subscriptions) = self.subscriptions_mut() else {
            return Hold::default();
        };
        let hold = subscriptions.hold(parts, linger, now);
        if !self.covers(parts) {
            self.poll_at_once();
        }
        hold
    }

    /// Lets a voter without a quorum serve the stale read that has just started to wait.
    pub(in crate::consistent) fn accept_stale(&mut self, now: Instant) {
        self.stale_until = Some(now + REPLICA_TIMEOUT);
    }

    /// Whether the next poll asks for that. Every voter must have failed first.
    pub(super) fn wants_stale(&self, now: Instant) -> bool {
        let is_loading = match &self.holding {
            Holding::Partial(subscriptions) => subscriptions.is_urgent(),
            Holding::Replacing(_) => true,
            Holding::Full => false,
        };
        let has_stale_reader = self.stale_until.is_some_and(|until| now < until);
        let lacks_contents = is_loading || self.current_as_of.is_none();
        has_stale_reader && lacks_contents && self.failures.rounds > 0
    }

    /// Like [`Follower::expect`]. A partial replica also asks for the outcome of the command.
    pub(in crate::consistent) fn await_outcome(
        &mut self,
        revision: u64,
        now: Instant,
    ) -> Option<oneshot::Receiver<Option<Outcome>>> {
        let outcome = self.subscriptions_mut()?.await_outcome(revision, now);
        self.expect(revision, now);
        self.poll_at_once();
        Some(outcome)
    }

    /// Replaces a partial replica's poll if the voter may hold it. The voter wakes such a poll only
    /// for changes to the parts that it names.
    pub(super) fn poll_at_once(&mut self) {
        if self.subscriptions().is_some() {
            self.poll.take_if(|poll| poll.is_held);
            self.next_poll = None;
        }
    }

    /// Makes the replica full, permanently.
    pub(in crate::consistent) fn load_all(&mut self) {
        if self.subscriptions().is_none() {
            return;
        }
        self.poll = None;
        self.next_poll = None;
        // Clients may have seen revisions that the partial replica has not reached.
        self.wanted_revision = self.wanted_revision.max(self.revision_min());
        self.holding = if self.revision_min() == 0 {
            // Before the first command, an empty store is complete.
            self.replica.install(ConsistentStore::default());
            Holding::Full
        } else {
            Holding::Replacing(mem::take(&mut self.replica))
        };
    }

    /// Gives readers the full replica if it has caught up with the partial one. After a restore it
    /// may never do that, so a confirmation is enough too.
    pub(super) fn finish_replacing(&mut self, is_confirmed: bool) {
        let Holding::Replacing(partial) = &self.holding else {
            return;
        };
        if is_confirmed || self.replica.revision() >= partial.revision().max(self.wanted_revision) {
            partial.take_over(&self.replica);
            self.replica = partial.clone();
            self.holding = Holding::Full;
        }
    }

    /// Releases the writers that wait for outcomes.
    pub(in crate::consistent) fn stop(&mut self) {
        if self.subscriptions().is_some() {
            self.holding = Holding::Replacing(self.replica.clone());
        }
    }

    /// Evicts unused parts, and stops following when none is left.
    pub(super) fn evict(&mut self, now: Instant) {
        let is_current = self.freshness(now) == Freshness::Current;
        let Holding::Partial(subscriptions) = &mut self.holding else {
            return;
        };
        subscriptions.expire(now);
        if self.poll.is_some() {
            return;
        }
        subscriptions.cancel();
        subscriptions.evict(now, is_current);
        if !subscriptions.is_idle() || self.waiting_since.is_some() {
            return;
        }

        // The position stays, so that later reads do not go back in time.
        subscriptions.clear(&self.replica, now);
        self.switch_to(None);
        self.next_voter = 0;
        self.current_as_of = None;
        self.stuck_since = None;
        self.failures = Failures::default();
    }

    pub(super) fn receive_excerpt(&mut self, excerpt: Excerpt, assurance: Assurance, now: Instant) {
        let before = self.replica.read(ConsistentStore::position);
        let (Some(poll), Holding::Partial(subscriptions)) = (self.poll, &mut self.holding) else {
            let problem = Error::unavailable("a voter sent an unexpected response");
            return self.fail(problem, None, now);
        };
        let time = if poll.is_held {
            Duration::ZERO
        } else {
            now - poll.due
        };
        subscriptions.time_page(&excerpt, time);
        let has_changes = excerpt.has_changes();
        let Some(is_published) = subscriptions.receive(excerpt, &self.replica, now) else {
            // The next poll names all parts.
            self.poll = None;
            return;
        };
        let is_urgent = subscriptions.is_urgent();

        let is_new = before == Position::default();
        if is_published && !is_new && !self.replica.read(|store| store.includes(before)) {
            self.start_new_history();
        }
        if has_changes {
            self.stuck_since = None;
        }
        self.end_poll(Some(assurance), now);
        // The next write or read would replace a held poll at once.
        let is_behind = self.replica.revision() < self.wanted_revision;
        let is_awaited = is_urgent || is_behind || self.replica.is_watched();
        if now < self.active_until && !is_awaited {
            self.next_poll = Some(now + POLL_GAP);
        }
    }
}
