//! Decision logic for one session that is trying to acquire a lock. This is a state machine without
//! I/O; `acquire.rs` drives it.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::limits::{PAIR_COST, STEPS_MAX};
use thane_core::consistent::{Check, ConsistentStore, Holder, Pair, SessionId, Step};
use tokio::time::Instant;

use super::handover;
use super::queue::{self, Entry};

/// How long the lock may stay free before a waiter checks that its replica is current and the
/// voters have a quorum.
const STALL: Duration = Duration::from_millis(500);
/// How long the first waiter then has to take the lock before it is removed from the queue. Its
/// process or agent has probably died.
const TURN: Duration = Duration::from_millis(1500);
/// Added to these delays for each waiter ahead, so that the whole queue does not act at once.
const STAGGER: Duration = Duration::from_millis(50);
/// A lock is changing hands while it is free, or was acquired at most this long ago.
const CHANGING_HANDS_MS: u64 = 100;
/// While a lock is changing hands, a new waiter may delay joining by this much for each waiter
/// ahead. That is less than a handover takes, so the waiter never misses its turn.
const SLACK: Duration = Duration::from_micros(250);
/// Maximum delay of joining, and so the longest time by which another member's waiter can overtake
/// this one.
const SLACK_MAX: Duration = Duration::from_millis(25);
/// A waiter renews its claim while this many waiters are ahead of it. Any earlier, the claim might
/// expire again. Any later, the renewal might miss the waiter's turn.
const RENEWAL_PLACES: RangeInclusive<usize> = 8..=32;
/// Maximum time that a contender waits past its deadline when the lock is free but it is another
/// waiter's turn.
pub(super) const OVERTIME: Duration = Duration::from_secs(3);

/// The driver's next action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Submit this transaction, and pass its pairs to [`Contender::committed`].
    Submit(Purpose, Vec<Step>),
    /// Bring the replica up to date, and call [`Contender::caught_up`].
    CatchUp,
    /// Wait until this key or the contender's own entry changes, at most for this long.
    Watch(Arc<str>, Duration),
    Acquired(Holder),
    TimedOut,
    SessionEnded,
}

/// The reason for a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Acquire,
    Join,
    /// Releases a lock that was taken ahead of waiters that the replica did not show yet.
    Yield,
    /// Removes a first waiter that does not take the free lock.
    Evict,
}

#[derive(Debug)]
pub(super) struct Contender {
    lock: Arc<str>,
    session: SessionId,
    value: Bytes,
    deadline: Option<Instant>,
    /// The key of this contender's queue entry.
    entry: Arc<str>,
    /// The revision at which this contender last wrote its entry.
    joined: Option<u64>,
    /// This contender's rank in the queue, once it has one.
    ticket: Option<u64>,
    /// The lock's pair after a successful acquisition.
    taken: Option<Pair>,
    /// Whether the session already held the lock before that acquisition.
    was_holder: bool,
    /// Whether the replica has every write that was acknowledged before this contender began.
    is_current: bool,
    stall: Option<Stall>,
    slack: Duration,
    /// Whether the last attempt to join included a [claim](handover).
    has_claimed: bool,
}

/// A free lock that the first waiter has not taken.
#[derive(Debug, Clone, Copy)]
struct Stall {
    /// The revision of that waiter's entry.
    first: u64,
    since: Instant,
    is_confirmed: bool,
}

impl Contender {
    pub(super) fn new(
        lock: Arc<str>,
        session: SessionId,
        value: Bytes,
        deadline: Option<Instant>,
    ) -> Self {
        let entry = queue::entry_key(&lock, session);
        Self {
            lock,
            session,
            value,
            deadline,
            entry,
            joined: None,
            ticket: None,
            taken: None,
            was_holder: false,
            is_current: false,
            stall: None,
            slack: Duration::ZERO,
            has_claimed: false,
        }
    }

    pub(super) const fn entry(&self) -> &Arc<str> {
        &self.entry
    }

    pub(super) const fn joined(&self) -> Option<u64> {
        self.joined
    }

    /// How long the transaction for [`Purpose::Join`] may wait for another write. On its own, it
    /// would add a disk sync to each handover.
    pub(super) const fn slack(&self) -> Duration {
        self.slack
    }

    /// Decides the next action from the local replica. `leader_time` is the current time on the
    /// clock of its timestamps.
    pub(super) fn next(
        &mut self,
        store: &ConsistentStore,
        leader_time: u64,
        now: Instant,
    ) -> Action {
        let queue = queue::entries(store, &self.lock);
        if let Some(holder) = self.taken.as_ref().and_then(|pair| pair.holder) {
            return self.keep_or_yield(holder, &queue);
        }
        if store.session(self.session).is_none() {
            return if self.is_current {
                Action::SessionEnded
            } else {
                Action::CatchUp
            };
        }
        let place = queue
            .iter()
            .position(|entry| entry.holder.session == self.session);
        self.ticket = place.map(|place| queue[place].ticket()).or(self.ticket);
        let ahead = &queue[..place.unwrap_or(queue.len())];
        let holder = store.get(&self.lock).and_then(|pair| pair.holder);
        let is_free = holder.is_none() && !store.is_delayed(&self.lock);
        self.was_holder = holder.is_some_and(|holder| holder.session == self.session);
        let is_handed_over = self.was_holder && self.has_claimed && place.is_none();
        if let Some(holder) = holder.filter(|_| is_handed_over) {
            return Action::Acquired(holder);
        }
        if is_free && ahead.is_empty() || self.was_holder {
            return self.acquire(store);
        }
        let deadline = self.deadline.map(|deadline| {
            if is_free {
                deadline + OVERTIME
            } else {
                deadline
            }
        });
        if deadline.is_some_and(|deadline| now >= deadline) {
            if self.has_claimed && place.is_some() {
                // The entry outlives the timeout, and the lock must not go to a caller that has
                // stopped waiting.
                return self.join(None, Duration::ZERO);
            }
            return if self.is_current {
                Action::TimedOut
            } else {
                Action::CatchUp
            };
        }
        let is_overdue = self.deadline.is_some_and(|deadline| now >= deadline);
        // An entry from an earlier request is written again, which cancels its pending removal.
        let must_join = if place.is_some() {
            self.joined.is_none()
        } else {
            self.has_room(store, 0)
        };
        let age_ms = |holder: Holder| leader_time.saturating_sub(holder.since);
        let is_busy = holder.is_none_or(|holder| age_ms(holder) <= CHANGING_HANDS_MS);
        if must_join && !is_overdue {
            if ahead.is_empty() || !is_busy {
                return self.join(None, Duration::ZERO);
            }
            return self.join(self.claim(store), SLACK_MAX.min(SLACK * ahead.len() as u32));
        }
        if let Some(own) = place.map(|place| queue[place])
            && RENEWAL_PLACES.contains(&ahead.len())
            && is_busy
            && !is_overdue
            && !store.is_delayed(&self.lock)
            && self.joined == Some(own.pair.modified)
            && age_ms(own.holder) > handover::CLAIM_TTL_MS / 2
            && let Some(claim) = self.claim(store)
        {
            return self.renew(claim, own.pair.modified);
        }
        let stagger = if is_overdue {
            Duration::ZERO
        } else {
            STAGGER * ahead.len() as u32
        };
        let mut pause = STALL + stagger;
        if let Some(first) = ahead.first().filter(|_| is_free) {
            let (due, action) = self.time_turn(first, stagger, now);
            if now >= due {
                return action;
            }
            pause = due - now;
        } else {
            self.stall = None;
        }
        // In a long queue, this waiter first has to wake when it reaches the places for a renewal.
        let predecessor = ahead
            .iter()
            .nth_back(*RENEWAL_PLACES.end())
            .or(ahead.last());
        let predecessor = predecessor.filter(|_| place.is_some() && !is_overdue);
        let watched = predecessor.map_or(&self.lock, |entry| &entry.pair.key);
        let wake = if is_overdue { deadline } else { self.deadline };
        Action::Watch(
            Arc::clone(watched),
            wake.map_or(pause, |wake| pause.min(wake - now)),
        )
    }

    /// Records the result of a transaction.
    pub(super) fn committed(&mut self, purpose: Purpose, mut written: Vec<Pair>) {
        self.is_current = true;
        match purpose {
            Purpose::Acquire => self.taken = written.pop(),
            Purpose::Join => self.joined = written.pop().map(|entry| entry.modified),
            Purpose::Yield | Purpose::Evict => {}
        }
    }

    /// Records that the voters rejected a transaction. The replica now shows why.
    pub(super) const fn refused(&mut self) {
        self.is_current = true;
    }

    pub(super) const fn caught_up(&mut self, now: Instant) {
        self.is_current = true;
        if let Some(stall) = &mut self.stall {
            stall.since = now;
            stall.is_confirmed = true;
        }
    }

    /// Records that the voters could not be reached. The first waiter may have the same problem, so
    /// its turn starts again.
    pub(super) const fn failed(&mut self) {
        self.stall = None;
    }

    fn join(&mut self, claim: Option<Bytes>, slack: Duration) -> Action {
        self.has_claimed = claim.is_some();
        self.slack = slack;
        Action::Submit(
            Purpose::Join,
            vec![self.write_entry(claim.unwrap_or_default())],
        )
    }

    /// Replaces the entry with a new one in the same place, because only a new entry starts a
    /// claim. The check fails if the lock has been handed over in the meantime.
    fn renew(&mut self, claim: Bytes, joined: u64) -> Action {
        // The revision is unknown until the outcome arrives. A caller that gives up meanwhile
        // removes whichever entry exists.
        self.joined = None;
        self.has_claimed = true;
        self.slack = SLACK_MAX;
        let check = Step::Check {
            key: Arc::clone(&self.entry),
            is: Check::Modified(joined),
        };
        let delete = Step::Delete {
            key: Arc::clone(&self.entry),
            expects: None,
        };
        Action::Submit(Purpose::Join, vec![check, delete, self.write_entry(claim)])
    }

    fn write_entry(&self, value: Bytes) -> Step {
        Step::Acquire {
            key: Arc::clone(&self.entry),
            value,
            flags: self.ticket.unwrap_or_default(),
            session: self.session,
        }
    }

    fn claim(&self, store: &ConsistentStore) -> Option<Bytes> {
        handover::claim(&self.value).filter(|claim| self.has_room(store, claim.len()))
    }

    fn acquire(&self, store: &ConsistentStore) -> Action {
        let own = store.get(&self.entry).map(|entry| Arc::clone(&entry.key));
        let obsolete = own
            .into_iter()
            .chain(queue::orphans(store, &self.lock))
            .take(STEPS_MAX - 1);
        // Deletions come first, because they free up space if the store is full.
        let mut steps: Vec<_> = obsolete
            .map(|key| Step::Delete { key, expects: None })
            .collect();
        steps.push(Step::Acquire {
            key: Arc::clone(&self.lock),
            value: self.value.clone(),
            flags: 0,
            session: self.session,
        });
        Action::Submit(Purpose::Acquire, steps)
    }

    /// A transaction cannot be made conditional on an empty queue. A new contender therefore takes
    /// the lock if its replica shows no waiters, which saves a round trip, and checks afterward
    /// that it has not overtaken any.
    fn keep_or_yield(&mut self, holder: Holder, queue: &[Entry<'_>]) -> Action {
        let is_new = self
            .taken
            .take()
            .is_some_and(|pair| pair.modified == holder.fence)
            && !self.was_holder;
        let is_earlier = |entry: &Entry<'_>| {
            entry.holder.session != self.session && entry.holder.fence < holder.fence
        };
        if is_new && self.ticket.is_none() && queue.iter().any(is_earlier) {
            let key = Arc::clone(&self.lock);
            let check = Step::Check {
                key: Arc::clone(&key),
                is: Check::HeldBy(self.session),
            };
            return Action::Submit(
                Purpose::Yield,
                vec![check, Step::Delete { key, expects: None }],
            );
        }
        Action::Acquired(holder)
    }

    /// Whether there is space for a queue entry. If not, the contender waits behind all contenders
    /// that have one.
    fn has_room(&self, store: &ConsistentStore, value_bytes: usize) -> bool {
        self.entry.len() <= store.key_bytes_max()
            && store.bytes() + self.entry.len() + value_bytes + PAIR_COST <= store.bytes_max()
    }

    /// Tracks how long the first waiter has had its turn. Returns the next step toward removing it,
    /// and when that step is due.
    fn time_turn(
        &mut self,
        first: &Entry<'_>,
        stagger: Duration,
        now: Instant,
    ) -> (Instant, Action) {
        let revision = first.pair.modified;
        self.stall.take_if(|stall| stall.first != revision);
        let stall = self.stall.get_or_insert(Stall {
            first: revision,
            since: now,
            is_confirmed: false,
        });
        if !stall.is_confirmed {
            return (stall.since + STALL, Action::CatchUp);
        }
        let step = Step::Delete {
            key: Arc::clone(&first.pair.key),
            expects: Some(revision),
        };
        (
            stall.since + TURN + stagger,
            Action::Submit(Purpose::Evict, vec![step]),
        )
    }
}

#[cfg(test)]
mod tests;
