//! The state machine that decides when a server reads more of one request, and whether that request
//! keeps its place among the writes to the voters meanwhile.
//!
//! * A request that the *agent* holds back keeps its place. Its client may have sent all of it, and
//!   may give up and send a newer write.
//! * A request that waits for its *client* has no place, or one slow client would stop all others.
//!
//! It owns no socket or clock. [`Intake`](super::Intake) drives it.

use std::time::Duration;

use thane::topics::IfOvertaken;
use tokio::time::Instant;

use super::FREE_BYTES;
use super::space::{LANE_BYTES, Space, Waiter};

/// The first reservation of a request whose size is not known: a message of the maximum size, with
/// its envelope.
const UNKNOWN_BYTES: usize = (1 << 20) + (128 << 10);
/// Maximum time that a request waits. It leaves a client time to get the refusal.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(15);
/// A wait of this length is reported to the operator.
pub(super) const LONG_WAIT: Duration = Duration::from_secs(1);
/// A client is slow if it pauses for this long. That is a few round trips in a data center, even a
/// busy one.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(50);
/// A client is also slow if it needs this long for its request, even without a long pause.
pub(super) const UPLOAD_MAX: Duration = Duration::from_millis(250);
/// How long later writes wait for a request that was never held back. It covers a body that follows
/// its headers in a separate packet.
const GRACE: Duration = Duration::from_millis(10);
/// A client may have given up on a request that was held back for this long. Shorter waits are
/// normal while slow clients make way, which takes up to [`UPLOAD_MAX`].
const HELD_LONG: Duration = UPLOAD_MAX.saturating_mul(2);

/// The driver's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Read from the client. If nothing has arrived by this time, call [`Reception::timed_out`].
    Read(Option<Instant>),
    /// Wait until this waiter is granted its space, at most until this time.
    Wait(Waiter, Instant),
    /// The request has got its space without waiting.
    Admitted,
    /// Keep a place among the writes, behind those that have asked for space before.
    Hold,
    StepAside(IfOvertaken),
    /// Tell the operator that this client is being held back.
    Report,
    Refuse,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The request has no reservation.
    Free,
    /// It waits for the share of fast clients.
    Held(Wait),
    /// It has had a reservation in that share since this time.
    Fast(Instant),
    /// It waits for the share of slow clients, and has this many bytes in the parked share.
    Parked(Wait, usize),
    Slow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Wait {
    waiter: Waiter,
    since: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// The request has had its place since it arrived, at this time.
    Arrived(Instant),
    /// The request has its place because it was held back.
    Held,
    /// The request has no place.
    Aside,
}

#[derive(Debug)]
pub(super) struct Reception {
    /// The size of the request, or an estimate, which is also the size of its reservation.
    size: usize,
    pub(super) wait_max: Duration,
    stage: Stage,
    place: Place,
    received: usize,
    /// Whether the last read got so little that the socket must have been empty.
    has_drained_socket: bool,
    /// When the current read began, and for how long it has found nothing.
    reading_since: Option<Instant>,
    paused_for: Duration,
    /// The total time for which the agent has held the request back.
    held_for: Duration,
    is_reported: bool,
}

impl Reception {
    pub(super) fn new(size: Option<usize>, now: Instant) -> Self {
        Self {
            size: size.unwrap_or(UNKNOWN_BYTES).min(LANE_BYTES),
            wait_max: WAIT_MAX,
            stage: Stage::Free,
            place: Place::Arrived(now),
            received: 0,
            has_drained_socket: false,
            reading_since: None,
            paused_for: Duration::ZERO,
            held_for: Duration::ZERO,
            is_reported: false,
        }
    }

    /// Starts a read, after this many bytes have arrived.
    pub(super) fn begin_read(&mut self, received: usize) {
        if received > self.received {
            self.has_drained_socket = received - self.received < FREE_BYTES;
        }
        self.received = received;
        self.reading_since = None;
        self.paused_for = Duration::ZERO;
    }

    /// Records that a read has found nothing. Only this counts as a pause, because elapsed time may
    /// just mean that the agent is busy.
    pub(super) fn timed_out(&mut self, now: Instant) {
        self.paused_for = self.reading_since.map_or(Duration::ZERO, |at| now - at);
    }

    /// Whether [`Reception::next`] needs the lane's space.
    pub(super) const fn needs_space(&self) -> bool {
        self.received > FREE_BYTES
    }

    /// When the request got its reservation, unless it has moved to the share of slow clients.
    pub(super) const fn fast_since(&self) -> Option<Instant> {
        match self.stage {
            Stage::Fast(since) => Some(since),
            _ => None,
        }
    }

    /// Decides the next action. `space` may be `None` unless the request
    /// [needs it](Self::needs_space).
    pub(super) fn next(&mut self, space: Option<&mut Space>, now: Instant) -> Action {
        if let Some(action) = space.and_then(|space| self.reserve(space, now)) {
            return action;
        }
        if self.delays_later_writes(now) {
            return self.step_aside();
        }

        let reading_since = *self.reading_since.get_or_insert(now);
        let pause = match (self.place, self.stage) {
            (Place::Arrived(_), _) => GRACE,
            (_, Stage::Fast(_)) => PAUSE_MAX,
            _ => return Action::Read(None),
        };
        // Others may start to wait for the reservation at any time, so the checks are repeated.
        Action::Read(Some(reading_since + self.paused_for + pause))
    }

    /// Returns `None` if the request has the reservation that it needs.
    fn reserve(&mut self, space: &mut Space, now: Instant) -> Option<Action> {
        match self.stage {
            Stage::Free if space.fast.try_take(self.size) => {
                self.stage = Stage::Fast(now);
                Some(Action::Admitted)
            }
            Stage::Free => {
                let waiter = space.new_waiter();
                space.fast.wait(waiter, self.size);
                self.stage = Stage::Held(Wait { waiter, since: now });
                self.place = Place::Held;
                Some(Action::Hold)
            }
            Stage::Held(wait) if space.fast.take_granted(wait.waiter) => {
                self.end_wait(wait, Stage::Fast(now), now);
                self.reserve(space, now)
            }
            Stage::Parked(wait, bytes) if space.slow.take_granted(wait.waiter) => {
                space.parked.give_back(bytes);
                self.end_wait(wait, Stage::Slow, now);
                Some(self.step_aside())
            }
            Stage::Held(wait) | Stage::Parked(wait, _) => Some(self.keep_waiting(wait, now)),
            Stage::Fast(_) | Stage::Slow if self.has_outgrown_estimate() => {
                Some(self.move_aside(space, LANE_BYTES, now))
            }
            Stage::Fast(since) if self.is_slow(since, now) && space.fast.has_waiters() => {
                Some(self.move_aside(space, self.size, now))
            }
            Stage::Fast(_) | Stage::Slow => None,
        }
    }

    fn keep_waiting(&mut self, wait: Wait, now: Instant) -> Action {
        let waited = now - wait.since;
        if waited >= LONG_WAIT && !self.is_reported {
            self.is_reported = true;
            return Action::Report;
        }
        if waited >= self.wait_max {
            return Action::Refuse;
        }
        let limit = if self.is_reported {
            self.wait_max
        } else {
            LONG_WAIT
        };
        Action::Wait(wait.waiter, wait.since + limit)
    }

    fn end_wait(&mut self, wait: Wait, stage: Stage, now: Instant) {
        self.held_for += now - wait.since;
        self.stage = stage;
        self.reading_since = None;
        self.paused_for = Duration::ZERO;
    }

    const fn has_outgrown_estimate(&self) -> bool {
        self.received > self.size && self.size < LANE_BYTES
    }

    fn is_slow(&self, since: Instant, now: Instant) -> bool {
        let is_late = self.paused_for >= PAUSE_MAX || now - since > UPLOAD_MAX;
        is_late && self.received < self.size
    }

    /// Whether the request has a place, but is waiting for its client.
    fn delays_later_writes(&self, now: Instant) -> bool {
        match (self.place, self.stage) {
            (Place::Arrived(since), _) => {
                let is_overdue = now - since > GRACE && self.received < self.size;
                let is_trickling = self.has_drained_socket && is_overdue;
                self.paused_for >= GRACE || is_trickling || self.is_slow(since, now)
            }
            (Place::Held, Stage::Fast(since)) => {
                self.paused_for >= PAUSE_MAX || self.is_slow(since, now)
            }
            (Place::Held | Place::Aside, _) => false,
        }
    }

    /// The rest of a request that was held back may have been sent long ago, and only be slow to
    /// arrive. It must then not take effect after a later write.
    fn step_aside(&mut self) -> Action {
        let if_overtaken = if self.held_for >= HELD_LONG {
            IfOvertaken::Refuse
        } else {
            IfOvertaken::Send
        };
        self.place = Place::Aside;
        Action::StepAside(if_overtaken)
    }

    /// Replaces the reservation with one of this size in the share of slow clients.
    fn move_aside(&mut self, space: &mut Space, size: usize, now: Instant) -> Action {
        self.end(space);
        self.size = size;
        if space.slow.try_take(size) {
            self.stage = Stage::Slow;
        } else if space.parked.try_take(self.received) {
            let waiter = space.new_waiter();
            space.slow.wait(waiter, size);
            self.stage = Stage::Parked(Wait { waiter, since: now }, self.received);
        } else {
            return Action::Refuse;
        }
        self.step_aside()
    }

    /// Frees the part of the reservation that the complete request does not need.
    pub(super) fn complete(&mut self, space: &mut Space, size: usize) {
        let share = match self.stage {
            Stage::Fast(_) => &mut space.fast,
            Stage::Slow => &mut space.slow,
            _ => return,
        };
        let unused = self.size.saturating_sub(size);
        share.give_back(unused);
        self.size -= unused;
    }

    /// Frees the reservation, or ends the wait for one.
    pub(super) fn end(&mut self, space: &mut Space) {
        match std::mem::replace(&mut self.stage, Stage::Free) {
            Stage::Free => {}
            Stage::Held(wait) => space.fast.cancel(wait.waiter, self.size),
            Stage::Fast(_) => space.fast.give_back(self.size),
            Stage::Parked(wait, bytes) => {
                space.slow.cancel(wait.waiter, self.size);
                space.parked.give_back(bytes);
            }
            Stage::Slow => space.slow.give_back(self.size),
        }
    }
}
