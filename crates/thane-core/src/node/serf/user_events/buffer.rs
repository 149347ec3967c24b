//! Recent user events. Each is delivered once, and sent to peers that have missed it.
//!
//! Events that the application skips are remembered too, because other members may want them, and
//! so that two members with the same events have the same digest.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::gossip::digest;

use crate::snapshot::SeenEvent;
use crate::util::digest::mix;

/// Maximum bytes of names and payloads remembered for deduplication. Beyond this, the oldest
/// Lamport times are evicted, and events that old are rejected from then on.
pub(crate) const EVENT_BUFFER_BYTES_MAX: usize = 8 << 20;
/// Per-event overhead that counts toward the limit above, in addition to the name and payload.
const EVENT_COST: usize = 64;

type NameAndPayload = (Arc<str>, Bytes);

/// Recent user events, by Lamport time.
#[derive(Debug, Default)]
pub(crate) struct EventBuffer {
    slots: BTreeMap<u64, Vec<NameAndPayload>>,
    /// The number of Lamport times that are remembered.
    size: u64,
    bytes: usize,
    /// Events before this time are not delivered.
    min_time: u64,
    /// Events before this time were evicted because of the byte limit.
    evicted_before: u64,
    /// The Lamport time of the newest delivered event.
    newest: u64,
    /// Events that were delivered in a previous run and have not arrived again.
    before: BTreeSet<SeenEvent>,
    /// The number of Lamport times evicted because of the byte limit.
    evicted_times: u64,
}

/// The result of adding an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    News,
    Duplicate,
    /// Older than the earliest time that the application wants.
    Unwanted,
    /// Too old to check for duplicates.
    TooOld,
}

impl EventBuffer {
    pub(crate) fn new(size: u64) -> Self {
        Self {
            size,
            ..Self::default()
        }
    }

    /// Treats events before this time on a peer's clock as history.
    pub(crate) fn ignore_before(&mut self, time: u64) {
        self.min_time = self.min_time.max(time);
    }

    /// Resumes from a previous run. Events up to `declined`, and the events in `seen`, are not
    /// delivered again.
    pub(crate) fn restore(&mut self, newest: u64, declined: u64, seen: Vec<SeenEvent>) {
        self.ignore_before(declined + 1);
        self.newest = self.newest.max(newest);
        self.before
            .extend(seen.into_iter().filter(|event| event.ltime > declined));
    }

    /// The time up to which events are not delivered.
    pub(crate) fn declined(&self) -> u64 {
        self.min_time.saturating_sub(1)
    }

    /// The events after that time that were delivered in this run or the previous run.
    pub(crate) fn seen(&self) -> Vec<SeenEvent> {
        let now = self.slots.iter().flat_map(|(ltime, events)| {
            events
                .iter()
                .map(|(name, payload)| SeenEvent::of(*ltime, name, payload))
        });
        self.before
            .iter()
            .copied()
            .chain(now)
            .filter(|event| event.ltime >= self.min_time)
            .collect()
    }

    /// The newest time at which an event was delivered or skipped as history.
    pub(crate) fn newest(&self) -> u64 {
        self.newest.max(self.declined())
    }

    /// Returns whether any Lamport time in the range has no event, ignoring times before the first
    /// remembered event.
    pub(crate) fn has_gap(&self, from: u64, until: u64) -> bool {
        let first = self
            .slots
            .first_key_value()
            .map_or(until, |(ltime, _)| *ltime);
        let from = from.max(self.min_time).max(first);
        from < until && (self.slots.range(from..until).count() as u64) < until - from
    }

    /// The time from which all events are remembered, given the current clock.
    pub(crate) fn first_remembered(&self, clock: u64) -> u64 {
        self.evicted_before.max(clock.saturating_sub(self.size))
    }

    /// An order-independent hash of the remembered events in a range of times.
    pub(crate) fn digest(&self, times: &Range<u64>) -> u64 {
        let of_event = |ltime: u64, (name, payload): &NameAndPayload| {
            mix(mix(ltime ^ digest(name.as_bytes())) ^ digest(payload))
        };
        if times.is_empty() {
            return 0;
        }
        let slots = self.slots.range(times.clone());
        let events =
            slots.flat_map(|(ltime, events)| events.iter().map(|event| of_event(*ltime, event)));
        events.fold(0, u64::wrapping_add)
    }

    /// The number of Lamport times evicted because of the byte limit.
    pub(crate) fn evicted_times(&self) -> u64 {
        self.evicted_times
    }

    /// The number of remembered Lamport times, and their size in bytes.
    pub(crate) fn held(&self) -> (usize, usize) {
        (self.slots.len(), self.bytes)
    }

    /// Remembered events by Lamport time.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (u64, &Vec<NameAndPayload>)> {
        self.slots.iter().map(|(ltime, events)| (*ltime, events))
    }

    /// Adds an event. `clock` must already be past `ltime`.
    pub(crate) fn admit(&mut self, ltime: u64, clock: u64, name: &str, payload: &[u8]) -> Verdict {
        let is_wanted = ltime >= self.min_time;
        let oldest = clock.saturating_sub(self.size);
        if ltime < oldest.max(self.evicted_before) {
            return if is_wanted {
                Verdict::TooOld
            } else {
                Verdict::Unwanted
            };
        }
        self.forget_before(oldest);
        let is_from_before =
            !self.before.is_empty() && self.before.remove(&SeenEvent::of(ltime, name, payload));
        let slot = self.slots.entry(ltime).or_default();
        if slot.iter().any(|(n, p)| **n == *name && **p == *payload) {
            return Verdict::Duplicate;
        }
        slot.push((name.into(), Bytes::copy_from_slice(payload)));
        self.bytes += EVENT_COST + name.len() + payload.len();
        self.enforce_limit();
        if !is_wanted {
            return Verdict::Unwanted;
        }
        if is_from_before {
            return Verdict::Duplicate;
        }
        self.newest = self.newest.max(ltime);
        Verdict::News
    }

    /// Evicts events before `oldest`. Differs from Serf: there, a slot remains, and is sent in
    /// state exchanges, until an event with the same time modulo the buffer size replaces it. By
    /// then, all of its events are too old to be accepted.
    fn forget_before(&mut self, oldest: u64) {
        while let Some(first) = self.slots.first_entry()
            && *first.key() < oldest
        {
            self.bytes -= cost(&first.remove());
        }
        while self
            .before
            .first()
            .is_some_and(|event| event.ltime < oldest)
        {
            self.before.pop_first();
        }
    }

    /// Enforces the byte limit. An evicted event must not be delivered twice, so events that old
    /// are rejected from then on. Differs from Serf: it remembers any number of events per Lamport
    /// time, of any size.
    fn enforce_limit(&mut self) {
        while self.bytes > EVENT_BUFFER_BYTES_MAX
            && let Some((ltime, events)) = self.slots.pop_first()
        {
            self.bytes -= cost(&events);
            self.evicted_before = ltime + 1;
            self.min_time = self.min_time.max(self.evicted_before);
            self.evicted_times += 1;
        }
    }
}

fn cost(events: &[NameAndPayload]) -> usize {
    events
        .iter()
        .map(|(name, payload)| EVENT_COST + name.len() + payload.len())
        .sum()
}
