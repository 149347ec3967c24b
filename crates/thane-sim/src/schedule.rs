//! The event queue.
//!
//! This is a radix heap. It requires that no event is scheduled earlier than the event that was
//! last removed from the queue, which holds because time is monotonic. Each entry moves a few times
//! between short buckets that are scanned sequentially, whereas a binary heap of the same size
//! would access scattered memory. Ties are deterministic: events are ordered by time, then by the
//! order in which they were scheduled.

use std::time::Duration;

use thane_core::Time;

/// One bucket for each bit in which an entry's key may first differ from the last key taken.
const LISTS: usize = 128;

/// A reference to a scheduled event.
#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The time in the upper half, and the sequence number in the lower half.
    key: u128,
    /// The event's index in `things`.
    place: u32,
}

/// A priority queue of events, ordered by time.
#[derive(Debug)]
pub(crate) struct Schedule<T> {
    lists: Vec<Vec<Entry>>,
    /// One bit for each bucket: whether it has entries.
    filled: u128,
    /// The key of the last entry taken, or a key below all remaining keys.
    last: u128,
    /// The next sequence number, starting at 1.
    next_number: u64,
    things: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Schedule<T> {
    pub(crate) fn new() -> Self {
        Self {
            lists: (0..LISTS).map(|_| Vec::new()).collect(),
            filled: 0,
            last: 0,
            next_number: 1,
            things: Vec::new(),
            free: Vec::new(),
        }
    }

    /// The sequence number that the next event will get.
    pub(crate) fn next_number(&self) -> u64 {
        self.next_number
    }

    /// Schedules an event. It must not be earlier than the last event taken.
    pub(crate) fn add(&mut self, at: Time, thing: T) {
        let key = nanos(at) << 64 | u128::from(self.next_number);
        self.next_number += 1;
        debug_assert!(key > self.last, "{at} is earlier than the last event taken");
        let place = if let Some(place) = self.free.pop() {
            self.things[place as usize] = Some(thing);
            place
        } else {
            self.things.push(Some(thing));
            (self.things.len() - 1) as u32
        };
        self.put(Entry { key, place });
    }

    /// Puts an entry into the bucket for the highest bit in which its key differs from `last`.
    fn put(&mut self, entry: Entry) {
        let list = 127 - (entry.key ^ self.last).leading_zeros() as usize;
        self.lists[list].push(entry);
        self.filled |= 1 << list;
    }

    /// Takes the next event, unless it is later than `until`.
    pub(crate) fn take(&mut self, until: Time) -> Option<(Time, T)> {
        let until = nanos(until) << 64 | u128::from(u64::MAX);
        // Entries whose keys differ from `last` only in lower bits come before entries that differ
        // in a higher bit.
        let list = self.lists.get(self.filled.trailing_zeros() as usize)?;
        let (at, first) = list.iter().enumerate().min_by_key(|(_, entry)| entry.key)?;
        let first = *first;
        if first.key > until {
            return None;
        }
        self.last = first.key;
        self.take_apart(self.filled.trailing_zeros() as usize, at);
        self.free.push(first.place);
        let thing = self.things[first.place as usize].take()?;
        Some((
            Time::from_start(Duration::from_nanos((first.key >> 64) as u64)),
            thing,
        ))
    }

    /// Removes the entry that was just taken from a bucket, and redistributes the rest relative to
    /// its key.
    fn take_apart(&mut self, list: usize, last: usize) {
        let mut entries = std::mem::take(&mut self.lists[list]);
        entries.swap_remove(last);
        self.filled &= !(1 << list);
        for entry in entries.drain(..) {
            self.put(entry);
        }
        // All entries moved to lower buckets. Keep the allocation for reuse.
        self.lists[list] = entries;
    }
}

fn nanos(at: Time) -> u128 {
    at.since_start().as_nanos()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::rng::SimRng;

    fn at(nanos: u64) -> Time {
        Time::from_start(Duration::from_nanos(nanos))
    }

    #[test]
    fn events_are_ordered_by_time_then_by_scheduling_order() {
        let mut rng = SimRng::new(7, "schedule", 0);
        let mut schedule = Schedule::new();
        let mut expected: BTreeMap<(u64, u64), u64> = BTreeMap::new();
        let mut now = 0;
        let mut taken = 0;
        for number in 0..20_000 {
            // Mix events that are due now, soon and in an hour, with many ties.
            let span = [0, 0, 3, 1000, 1_000_000_000, 3_600_000_000_000][rng.between(0, 5)];
            let when = now
                + if span > 3 {
                    rng.between(0, span) as u64
                } else {
                    span as u64
                };
            schedule.add(at(when), number);
            expected.insert((when, number), number);
            let until = now + rng.between(0, 400_000) as u64;
            while let Some((time, thing)) = schedule.take(at(until)) {
                let ((first, _), other) = expected.pop_first().unwrap();
                assert_eq!((time, thing), (at(first), other));
                taken += 1;
            }
            assert!(
                expected
                    .first_key_value()
                    .is_none_or(|((first, _), _)| *first > until)
            );
            now = until;
        }
        assert!(
            taken > 10_000,
            "only {taken} events were taken while scheduling"
        );
        while let Some((_, thing)) = schedule.take(Time::NEVER) {
            assert_eq!(Some(thing), expected.pop_first().map(|(_, other)| other));
        }
        assert!(expected.is_empty());
    }
}
