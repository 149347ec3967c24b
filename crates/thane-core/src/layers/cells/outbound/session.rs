//! The calling end of a link: its open calls, their credit, and whether the contact is still there.
//!
//! A ping accompanies new calls, and repeats while calls are open. If nothing at all arrives within
//! the timeout that the round trip suggests, the link is *stalled*: new calls avoid it. If it stays
//! silent, it is dead.

use std::collections::BTreeMap;
use std::time::Duration;

use thane_wire::wire;

use super::Caller;
use crate::layers::cells::link::{Frame, IDLE_MAX, Link, Opening, RoundTrip, Violation};
use crate::util::time::Time;

/// Time between pings while calls are open.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// The bounds on the time from a stall until the link is dead.
const STALL_MIN: Duration = Duration::from_secs(8);
const STALL_MAX: Duration = Duration::from_secs(30);
/// How long, beyond one round trip, a message counts as proof that the link is alive.
const FRESH: Duration = Duration::from_secs(1);
/// The credit that the calls of a link share, and the bounds on one call's share.
const CREDIT_TOTAL: u64 = 32 << 20;
const CREDIT_MIN: u64 = 16 << 10;
const CREDIT_MAX: u64 = 4 << 20;

#[derive(Debug)]
pub(super) struct Session {
    pub(super) link: Link,
    pub(super) round_trip: RoundTrip,
    calls: BTreeMap<u64, Open>,
    last_number: u64,
    /// The number of calls whose response has begun to arrive.
    receiving: usize,
    /// The last call that the contact is known to have received, because it has replied to a later
    /// ping.
    confirmed: u64,
    /// The last call that was made before the outstanding ping, if there is one.
    pinged: Option<u64>,
    pinged_at: Time,
    stalled_at: Option<Time>,
    used_at: Time,
    /// Minimum time to wait for a reply to a ping.
    timeout_min: Duration,
}

#[derive(Debug)]
struct Open {
    caller: Caller,
    /// The byte counts of the response: permitted, arrived, and passed on.
    granted: u64,
    received: u64,
    consumed: u64,
}

/// What happens to a session when its deadline passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Ping,
    Stall,
    Die,
    Close,
}

fn credit_share(calls: usize) -> u64 {
    (CREDIT_TOTAL / calls.max(1) as u64).clamp(CREDIT_MIN, CREDIT_MAX)
}

impl Session {
    pub(super) fn new(now: Time, link: Link, round_trip: RoundTrip, timeout_min: Duration) -> Self {
        Self {
            link,
            round_trip,
            calls: BTreeMap::new(),
            last_number: 0,
            receiving: 0,
            confirmed: 0,
            pinged: None,
            pinged_at: now,
            stalled_at: None,
            used_at: now,
            timeout_min,
        }
    }

    // ---- calls ----

    /// Queues a request, and returns the call's number.
    pub(super) fn open(&mut self, caller: Caller, opening: Opening) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        let credit = credit_share(self.calls.len());
        self.calls.insert(
            number,
            Open {
                caller,
                granted: credit,
                received: 0,
                consumed: 0,
            },
        );
        // The size of a request is limited, so it needs no credit.
        self.link.begin(number, u64::MAX);
        self.link.finish(
            number,
            Ok(wire::encode(&Opening { credit, ..opening }).into()),
        );
        number
    }

    /// Counts a chunk of a response against its credit. Returns `None` if the call has been
    /// canceled.
    pub(super) fn receive(
        &mut self,
        number: u64,
        bytes: usize,
    ) -> Result<Option<Caller>, Violation> {
        let Some(open) = self.calls.get_mut(&number) else {
            return Ok(None);
        };
        self.receiving += usize::from(open.received == 0 && bytes > 0);
        open.received += bytes as u64;
        if open.received > open.granted {
            return Err(Violation("a response exceeds its credit"));
        }
        Ok(Some(open.caller))
    }

    /// Renews a call's credit after some of its response has been passed on.
    pub(super) fn consume(&mut self, number: u64, bytes: usize) {
        let Some(open) = self.calls.get_mut(&number) else {
            return;
        };
        open.consumed += bytes as u64;
        let share = credit_share(self.receiving);
        let missing = (open.consumed + share).saturating_sub(open.granted);
        if missing >= share / 4 {
            open.granted += missing;
            self.link.send(Frame::Credit {
                call: number,
                bytes: missing,
            });
        }
    }

    pub(super) fn release(&mut self, now: Time, number: u64) {
        if let Some(open) = self.calls.remove(&number) {
            self.receiving -= usize::from(open.received > 0);
            self.link.discard(number);
            self.used_at = now;
        }
    }

    /// The open calls, with their numbers.
    pub(super) fn calls(&self) -> impl Iterator<Item = (u64, Caller)> {
        self.calls
            .iter()
            .map(|(number, open)| (*number, open.caller))
    }

    /// The calls that the contact may not have received.
    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = Caller> {
        self.calls
            .range(self.confirmed + 1..)
            .map(|(_, open)| open.caller)
    }

    /// When the last call ended, or `None` while calls are open.
    pub(super) fn idle_since(&self) -> Option<Time> {
        self.calls.is_empty().then_some(self.used_at)
    }

    // ---- liveness ----

    pub(super) fn end_stall(&mut self) {
        self.stalled_at = None;
    }

    /// Sends a ping, unless one is outstanding.
    pub(super) fn ping(&mut self, now: Time) {
        if self.pinged.is_none() {
            self.pinged = Some(self.last_number);
            self.pinged_at = now;
            self.link.send(Frame::Ping);
        }
    }

    pub(super) fn pong(&mut self, now: Time) {
        if let Some(number) = self.pinged.take() {
            self.confirmed = number;
            self.round_trip.add(now.since(self.pinged_at));
        }
    }

    pub(super) fn stall(&mut self, now: Time) {
        self.stalled_at = Some(now);
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.stalled_at.is_some()
    }

    pub(super) fn is_fresh(&self, now: Time) -> bool {
        now.since(self.link.heard_at()) <= FRESH + self.round_trip.smoothed()
    }

    pub(super) fn next_step(&self) -> (Time, Step) {
        let timeout = self
            .round_trip
            .timeout()
            .min(STALL_MAX)
            .max(self.timeout_min);
        match (self.stalled_at, self.pinged) {
            (Some(stalled_at), _) => (
                stalled_at + (timeout * 2).clamp(STALL_MIN, STALL_MAX),
                Step::Die,
            ),
            (None, Some(_)) => (
                self.pinged_at.max(self.link.heard_at()) + timeout,
                Step::Stall,
            ),
            (None, None) if self.calls.is_empty() => (self.used_at + IDLE_MAX, Step::Close),
            (None, None) if self.unconfirmed().next().is_some() => (Time::ZERO, Step::Ping),
            (None, None) => (self.pinged_at + KEEP_ALIVE, Step::Ping),
        }
    }
}
