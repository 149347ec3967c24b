//! Recent user events. Each is delivered once, and sent to peers that have missed it.
//!
//! Events that the application skips are remembered too, because other members may want them, and
//! so that two members with the same events have the same digest.
//!
//! A join skips the *history*: the events before the peer's clock. Their times alone cannot identify
//! them, because a sender that was cut off reuses those times until its next state exchange. The first
//! peer that reports events for a skipped time therefore *lists* the history of that time, and any other
//! event with that time is new. Differs from Serf: there, every member that has joined in the meantime
//! drops such an event.
//!
//! The *recent* events are those of the last [`crate::Config::event_buffer_size`] Lamport times. Serf
//! knows no others, and a full state exchange carries only these. At the highest rate they cover less
//! than half a second, so older events are *retained* for a few seconds, for members that have
//! stalled. At ordinary rates, nothing is retained.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::CollectExt;
use thane_wire::gossip::digest;
use thane_wire::serf::UserEvent;

use super::summary::Numbered;
use crate::snapshot::SeenEvent;
use crate::snapshot::ledger::Serial;
use crate::util::digest::mix;
use crate::util::time::Time;

/// Maximum bytes of names and payloads remembered for deduplication. Beyond this, the oldest
/// Lamport times are evicted, and events that old are rejected from then on.
pub(crate) const EVENT_BUFFER_BYTES_MAX: usize = 8 << 20;
/// Per-event overhead that counts toward the limit above, in addition to the name and payload.
const EVENT_COST: usize = 64;
/// How long an event is retained after it has arrived. A member that stalls for longer is declared
/// failed.
const RETENTION: Duration = Duration::from_secs(10);
/// Maximum number of Lamport times remembered, as a multiple of the number of recent ones. The rate
/// limit admits 25 times that number within [`RETENTION`].
const RETAINED_MULTIPLE: u64 = 32;

/// Maximum number of serials of one event. It has several if members have sent the same name and payload
/// at the same Lamport time.
const SERIALS_MAX: usize = 8;

/// An event in the buffer.
#[derive(Debug)]
pub(crate) struct Remembered {
    pub(crate) name: Arc<str>,
    pub(crate) payload: Bytes,
    pub(super) coalesce: bool,
    pub(super) serials: Vec<Serial>,
    source: Source,
}

impl Remembered {
    fn is(&self, event: &UserEvent<'_>) -> bool {
        *self.name == *event.name && *self.payload == *event.payload.unwrap_or_default()
    }
}

/// When and how an event has arrived.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrival {
    pub(super) at: Time,
    pub(super) source: Source,
}

/// The events of one Lamport time.
#[derive(Debug)]
struct Slot {
    /// When the first of them arrived.
    arrived: Time,
    events: Vec<Remembered>,
}

impl Slot {
    fn holds(&self, event: &UserEvent<'_>) -> bool {
        self.events.iter().any(|it| it.is(event))
    }
}

/// Recent user events, by Lamport time.
#[derive(Debug, Default)]
pub(crate) struct EventBuffer {
    slots: BTreeMap<u64, Slot>,
    /// The number of Lamport times that count as recent.
    size: u64,
    bytes: usize,
    /// The times before this one are skipped as history.
    min_time: u64,
    /// The skipped times whose history is in `slots` or `before`.
    listed: BTreeSet<u64>,
    /// Increases whenever a peer lists the history of a time.
    listed_version: u64,
    history: History,
    /// Events before this time were evicted because of the byte limit.
    evicted_before: u64,
    /// Events before this time may have been delivered and forgotten since.
    forgotten_before: u64,
    /// The Lamport time of the newest delivered event.
    newest: u64,
    /// Events that were delivered in a previous run or listed as history, and have not arrived since.
    before: BTreeSet<SeenEvent>,
    /// The number of Lamport times evicted because of the byte limit.
    evicted_times: u64,
    /// The time before which gaps have been counted. `None` until this node knows where its events
    /// begin.
    counted_before: Option<u64>,
    /// The number of Lamport times whose events never arrived.
    missed_times: u64,
}

/// How much of the history peers have sent in this run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum History {
    #[default]
    NotReceived,
    /// A join has skipped it, and has more to fetch. Until then, a list may lack the events of another
    /// cluster that was joined at the same time.
    Arriving,
    Received,
}

/// How an event has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// By gossip or from this node, so it was sent a moment ago.
    Gossip,
    /// In a state exchange, so it may have any age.
    Exchange,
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
        // The peer may belong to another cluster, which has other events at the same times.
        self.listed = self.listed.split_off(&time);
        self.history = History::Arriving;
    }

    /// Whether the events that a peer reports for this time would be its history.
    pub(crate) fn awaits_list(&self, ltime: u64, clock: u64) -> bool {
        let skipped = self.first_recent(clock)..self.min_time;
        let is_open = self.history == History::Arriving || !self.listed.contains(&ltime);
        skipped.contains(&ltime) && is_open
    }

    /// Accepts a peer's events as the history of their times, unless that is complete already. The peer
    /// must know no other events at those times.
    pub(crate) fn list_history(&mut self, mut events: Vec<SeenEvent>, clock: u64) {
        events.retain(|event| self.awaits_list(event.ltime, clock));
        self.listed_version += u64::from(!events.is_empty());
        self.listed.extend(events.iter().map(|event| event.ltime));
        self.before.extend(events);
    }

    /// Increases whenever [`Self::seen`] gains events that were not delivered.
    pub(crate) fn listed_version(&self) -> u64 {
        self.listed_version
    }

    /// Notes that a peer has sent all of its recent events.
    pub(crate) fn note_history_known(&mut self) {
        self.history = History::Received;
    }

    pub(crate) fn has_received_history(&self) -> bool {
        self.history == History::Received
    }

    /// Resumes from a previous run. The times up to `declined` are skipped, and the events in `seen`
    /// are not delivered again.
    pub(crate) fn restore(&mut self, newest: u64, declined: u64, seen: Vec<SeenEvent>) {
        self.min_time = self.min_time.max(declined + 1);
        self.newest = self.newest.max(newest);
        self.forgotten_before = self.forgotten_before.max(self.first_recent(newest + 1));
        self.counted_before = (newest > 0).then_some(newest + 1);
        let times = seen.iter().map(|event| event.ltime);
        self.listed.extend(times.filter(|ltime| *ltime <= declined));
        self.before.extend(seen);
    }

    /// The last time that is skipped as history.
    pub(crate) fn declined(&self) -> u64 {
        self.min_time.saturating_sub(1)
    }

    /// The recent events that were delivered in this run or the previous run, or listed as history. A
    /// time has all of its events or none.
    pub(crate) fn seen(&self) -> Vec<SeenEvent> {
        let first = self.first_recent(self.newest() + 1);
        let is_complete = |ltime: u64| ltime >= self.min_time || self.listed.contains(&ltime);
        let now = self.slots().flat_map(|(ltime, events)| {
            events
                .iter()
                .map(move |it| SeenEvent::of(ltime, &it.name, &it.payload))
        });
        self.before
            .iter()
            .copied()
            .chain(now)
            .filter(|event| event.ltime >= first && is_complete(event.ltime))
            .collect()
    }

    /// Whether this node knows some events only by their digests.
    pub(crate) fn has_bare_digests(&self) -> bool {
        !self.before.is_empty()
    }

    /// The part of [`Self::seen`] for which the remembered events alone would be an incomplete history,
    /// from this time on.
    pub(crate) fn bare_digests(&self, from: u64) -> Vec<SeenEvent> {
        let times = self.before.iter().map(|event| event.ltime).collect_set();
        let mut events = self.seen();
        events.retain(|event| event.ltime >= from && times.contains(&event.ltime));
        events
    }

    /// The newest time at which an event was delivered or skipped as history.
    pub(crate) fn newest(&self) -> u64 {
        self.newest.max(self.declined())
    }

    /// Returns the first Lamport time in the range that has no event, ignoring skipped history and
    /// the times before the first remembered event.
    pub(crate) fn first_gap(&self, times: Range<u64>) -> Option<u64> {
        let (first, _) = self.slots.first_key_value()?;
        let from = times.start.max(self.min_time).max(*first);
        let mut known = self.slots.range(from..).map(|(ltime, _)| *ltime);
        (from..times.end).find(|ltime| known.next() != Some(*ltime))
    }

    /// The time from which events are recent, given the current clock.
    pub(crate) fn first_recent(&self, clock: u64) -> u64 {
        self.evicted_before.max(clock.saturating_sub(self.size))
    }

    /// The time from which no event has been forgotten, given the current clock.
    pub(crate) fn first_retained(&self, clock: u64) -> u64 {
        let by_count = clock.saturating_sub(self.times_max());
        let first = self.forgotten_before.max(by_count);
        first.min(self.first_recent(clock))
    }

    /// Maximum number of Lamport times remembered.
    pub(crate) fn times_max(&self) -> u64 {
        self.size.saturating_mul(RETAINED_MULTIPLE)
    }

    /// An order-independent hash of the remembered events in a range of times.
    pub(crate) fn digest(&self, times: &Range<u64>) -> u64 {
        let of_event = |ltime: u64, Remembered { name, payload, .. }: &Remembered| {
            mix(mix(ltime ^ digest(name.as_bytes())) ^ digest(payload))
        };
        if times.is_empty() {
            return 0;
        }
        let slots = self.slots.range(times.clone());
        let events =
            slots.flat_map(|(ltime, slot)| slot.events.iter().map(|event| of_event(*ltime, event)));
        events.fold(0, u64::wrapping_add)
    }

    /// The number of Lamport times evicted because of the byte limit.
    pub(crate) fn evicted_times(&self) -> u64 {
        self.evicted_times
    }

    /// The number of Lamport times whose events never arrived, and that no member remembers.
    pub(crate) fn missed_times(&self) -> u64 {
        self.missed_times
    }

    /// The number of remembered Lamport times, and their size in bytes.
    pub(crate) fn held(&self) -> (usize, usize) {
        (self.slots.len(), self.bytes)
    }

    /// Remembered events by Lamport time.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (u64, &Vec<Remembered>)> {
        self.slots
            .iter()
            .map(|(ltime, slot)| (*ltime, &slot.events))
    }

    /// Whether this event is remembered.
    pub(crate) fn holds(&self, event: &UserEvent<'_>) -> bool {
        let slot = self.slots.get(&event.ltime);
        slot.is_some_and(|slot| slot.holds(event))
    }

    /// Whether this event is remembered, or known by its digest.
    pub(super) fn knows(&self, event: &UserEvent<'_>) -> bool {
        self.holds(event) || !self.before.is_empty() && self.before.contains(&super::seen(event))
    }

    /// Adds a serial to an event. Returns whether the event is remembered.
    pub(super) fn label(&mut self, event: &UserEvent<'_>, serial: Serial) -> bool {
        let slot = self.slots.get_mut(&event.ltime);
        let Some(held) = slot.and_then(|slot| slot.events.iter_mut().find(|it| it.is(event)))
        else {
            return false;
        };
        held.coalesce = event.coalesce;
        if held.serials.len() < SERIALS_MAX && !held.serials.contains(&serial) {
            held.serials.reserve_exact(1);
            held.serials.push(serial);
        }
        true
    }

    /// The remembered events that have serials, as far as their times and arrivals are wanted.
    pub(super) fn numbered(
        &self,
        is_wanted: impl Fn(u64, Arrival) -> bool,
    ) -> impl Iterator<Item = Numbered> {
        let slots = self.slots.iter();
        let events = slots.flat_map(|(&ltime, slot)| {
            let events = slot.events.iter();
            events.map(move |event| (ltime, slot.arrived, event))
        });
        let wanted = events.filter(move |&(ltime, at, event)| {
            let source = event.source;
            is_wanted(ltime, Arrival { at, source })
        });
        wanted.flat_map(|(ltime, _, event)| {
            event.serials.iter().map(move |&serial| Numbered {
                serial,
                ltime,
                name: Arc::clone(&event.name),
                payload: event.payload.clone(),
                coalesce: event.coalesce,
            })
        })
    }

    /// Records an event that was delivered although [`Self::admit`] has rejected it.
    pub(super) fn note_delivered(&mut self, event: SeenEvent) {
        self.before.insert(event);
    }

    /// Counts the times without an event from this one on, unless counting has begun.
    pub(super) fn count_gaps_from(&mut self, ltime: u64) {
        self.counted_before.get_or_insert(ltime.max(1));
    }

    /// Whether this time has been counted as missed if it had no event.
    pub(super) fn has_counted(&self, ltime: u64) -> bool {
        self.counted_before.is_some_and(|before| ltime < before)
    }

    /// Adds an event. `clock` must already be past its time. An event that is not recent is accepted
    /// only if it `may_be_late`.
    pub(crate) fn admit(
        &mut self,
        event: &UserEvent<'_>,
        source: Source,
        clock: u64,
        now: Time,
        may_be_late: bool,
    ) -> Verdict {
        let UserEvent { ltime, name, .. } = *event;
        let payload = event.payload.unwrap_or_default();
        let is_wanted = ltime >= self.min_time;
        self.forget_old(clock, now);
        let first = if may_be_late {
            self.first_retained(clock)
        } else {
            self.first_recent(clock)
        };
        if ltime < first {
            return if is_wanted {
                Verdict::TooOld
            } else {
                Verdict::Unwanted
            };
        }
        // The event is not remembered, so that a state exchange can still show it to be new.
        if !is_wanted && !self.may_be_from_lagging_sender(ltime, source, clock) {
            return Verdict::Unwanted;
        }
        let is_from_before =
            !self.before.is_empty() && self.before.remove(&SeenEvent::of(ltime, name, payload));
        let slot = self.slots.entry(ltime).or_insert_with(|| Slot {
            arrived: now,
            // Most times have one event.
            events: Vec::with_capacity(1),
        });
        if slot.holds(event) {
            return Verdict::Duplicate;
        }
        slot.events.push(Remembered {
            name: name.into(),
            payload: Bytes::copy_from_slice(payload),
            coalesce: event.coalesce,
            serials: Vec::new(),
            source,
        });
        self.bytes += EVENT_COST + name.len() + payload.len();
        self.enforce_limit(clock);
        if is_from_before && !is_wanted {
            return Verdict::Unwanted;
        }
        if is_from_before {
            return Verdict::Duplicate;
        }
        self.newest = self.newest.max(ltime);
        Verdict::News
    }

    /// Whether an event with a skipped time is new, unless this node knows it.
    fn may_be_from_lagging_sender(&self, ltime: u64, source: Source, clock: u64) -> bool {
        if self.listed.contains(&ltime) {
            return true;
        }
        // No peer remembers this time, so only the source shows that the event was just sent. Older
        // times may have a history that peers no longer send.
        let is_unknown = self.has_received_history() && ltime >= self.first_recent(clock);
        is_unknown && source == Source::Gossip
    }

    /// Forgets the events that are neither recent nor retained. Differs from Serf: there, a slot
    /// remains, and is sent in state exchanges, until an event with the same time modulo the buffer
    /// size replaces it. By then, all of its events are too old to be accepted.
    pub(crate) fn forget_old(&mut self, clock: u64, now: Time) {
        let first_recent = self.first_recent(clock);
        let first_retained = self.first_retained(clock);
        while let Some((&ltime, slot)) = self.slots.first_key_value() {
            let is_retained = ltime >= first_retained && now.since(slot.arrived) < RETENTION;
            if is_retained {
                break;
            }
            if ltime >= first_recent {
                // Other members have stopped retaining the earlier events by now.
                self.count_gap_before(first_recent);
                break;
            }
            self.forget_oldest();
        }
        while let Some(event) = self.before.first()
            && event.ltime < self.forgotten_before.max(first_retained)
        {
            self.before.pop_first();
        }
        while self.listed.first().is_some_and(|it| *it < first_recent) {
            self.listed.pop_first();
        }
    }

    /// Forgets the events of the oldest Lamport time, and returns that time.
    fn forget_oldest(&mut self) -> Option<u64> {
        let (ltime, slot) = self.slots.pop_first()?;
        self.bytes -= cost(&slot.events);
        self.forgotten_before = self.forgotten_before.max(ltime + 1);
        self.count_gap_before(ltime);
        self.counted_before = self.counted_before.max(Some(ltime + 1));
        Some(ltime)
    }

    /// Counts the times before `end` as missed, unless they were counted, delivered or unwanted. No
    /// event before `end` may be remembered.
    fn count_gap_before(&mut self, end: u64) {
        if let Some(counted) = self.counted_before {
            self.missed_times += end.saturating_sub(counted.max(self.min_time));
            self.counted_before = Some(counted.max(end));
        }
    }

    /// Enforces the byte limit. An evicted event must not be delivered twice, so events that old
    /// are rejected from then on. Differs from Serf: it remembers any number of events per Lamport
    /// time, of any size.
    fn enforce_limit(&mut self, clock: u64) {
        while self.bytes > EVENT_BUFFER_BYTES_MAX
            && let Some(ltime) = self.forget_oldest()
        {
            if ltime < self.first_recent(clock) {
                continue;
            }
            self.evicted_before = ltime + 1;
            self.min_time = self.min_time.max(self.evicted_before);
            self.evicted_times += 1;
        }
    }
}

fn cost(events: &[Remembered]) -> usize {
    events
        .iter()
        .map(|it| EVENT_COST + it.name.len() + it.payload.len())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what a buffer of the default size holds after 20,000 events that arrive together.
    fn held_after_burst(payload: &[u8]) -> (usize, usize) {
        let mut buffer = EventBuffer::new(512);
        for ltime in 1..=20_000 {
            let event = UserEvent {
                ltime,
                name: "burst",
                payload: Some(payload),
                coalesce: false,
            };
            let verdict = buffer.admit(&event, Source::Gossip, ltime + 1, Time::ZERO, true);
            assert_eq!(verdict, Verdict::News);
        }
        assert_eq!((buffer.evicted_times(), buffer.missed_times()), (0, 0));
        buffer.held()
    }

    #[test]
    fn retained_events_stay_within_the_documented_limits() {
        let (times, _) = held_after_burst(b"small");
        assert_eq!(times, 16_384);
        let (_, bytes) = held_after_burst(&[7; 1200]);
        assert_eq!(bytes.div_ceil(1 << 20), 8);
    }
}
