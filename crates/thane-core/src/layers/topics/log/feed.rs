//! What [feeds](crate::layers::topics::feeds) need to know about a log.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::{Entry, GapReason, Log, Retained};
use crate::layers::topics::batch::{MessageBatch, Sender};
use crate::layers::topics::limits::GAPS_MAX;
use crate::layers::topics::settings::Keep;
use crate::util::interval_set::IntervalSet;
use crate::util::time::Time;

/// A younger batch travels with the age 0, which marks it as new and takes no space.
const AGE_MIN_MS: u64 = 250;

/// What a follower gets next.
#[derive(Debug)]
pub(crate) enum Next<'a> {
    Batch {
        batch: &'a Arc<MessageBatch>,
        /// The index of its entry.
        index: u64,
        /// In milliseconds.
        age: u64,
    },
    Trimmed(Range<u64>),
    Evicted {
        until: u64,
    },
}

/// The part of a log from one message on, including the messages of other publishers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backlog {
    pub(crate) bytes: u64,
    pub(crate) messages: u64,
    pub(crate) age: Duration,
    /// Whether it began with messages that are gone.
    is_cut: bool,
}

impl Backlog {
    pub(crate) fn is_older_than(self, age: Duration) -> bool {
        self.is_cut || self.age >= age
    }
}

impl Log {
    pub(crate) fn keep(&self) -> Keep {
        self.keep
    }

    pub(crate) fn known_of(&self, sender: &Sender) -> &IntervalSet {
        self.senders
            .get(sender)
            .map_or(const { &IntervalSet::NONE }, |publisher| &publisher.known)
    }

    /// The numbers from a publisher's first retained message to its last delivered one.
    pub(crate) fn retained(&self, sender: &Sender) -> Range<u64> {
        let end = self.delivered_until(sender);
        let first = self
            .senders
            .get(sender)
            .and_then(|it| it.batches.first_key_value());
        first.map_or(end, |(first, _)| end.min(*first))..end
    }

    fn entry_of(&self, retained: &Retained) -> Option<&Entry> {
        self.entries
            .get(retained.index?.checked_sub(self.first)? as usize)
    }

    fn travel_age(&self, entry: &Entry, now: Time) -> u64 {
        let age = self.clock(now).cast_signed().saturating_sub(entry.born());
        u64::try_from(age)
            .ok()
            .filter(|age| *age >= AGE_MIN_MS)
            .unwrap_or(0)
    }

    /// The age with which a batch is sent, in milliseconds. `None` unless it has been delivered.
    pub(crate) fn age_of(&self, batch: &MessageBatch, now: Time) -> Option<u64> {
        let retained = self
            .senders
            .get(&batch.id.sender)?
            .batches
            .get(&batch.id.first)?;
        Some(self.travel_age(self.entry_of(retained)?, now))
    }

    /// Returns the first thing that a member with the messages `theirs` is missing.
    pub(crate) fn next_for(
        &self,
        sender: &Sender,
        theirs: &IntervalSet,
        now: Time,
    ) -> Option<Next<'_>> {
        let publisher = self.senders.get(sender)?;
        publisher
            .known
            .without(theirs)
            .into_iter()
            .find_map(|missing| {
                let gone = missing.start..missing.end.min(publisher.retained_from());
                if !gone.is_empty() {
                    return Some(if self.has_evicted() {
                        Next::Evicted { until: gone.end }
                    } else {
                        Next::Trimmed(gone)
                    });
                }
                let (_, retained) = publisher.batches.range(missing).next()?;
                Some(Next::Batch {
                    batch: &retained.batch,
                    index: retained.index?,
                    age: self.travel_age(self.entry_of(retained)?, now),
                })
            })
    }

    pub(crate) fn backlog(&self, sender: &Sender, from: u64, now: Time) -> Backlog {
        let first = self
            .senders
            .get(sender)
            .and_then(|it| it.batches.range(from..).next());
        let Some(entry) = first.and_then(|(_, retained)| self.entry_of(retained)) else {
            return Backlog::default();
        };
        Backlog {
            bytes: self.appended_bytes - entry.offset,
            messages: self.next - entry.position,
            age: Duration::from_millis(self.travel_age(entry, now)),
            is_cut: from < self.retained(sender).start,
        }
    }

    /// Whether subscribers can read every entry.
    pub(crate) fn is_readable(&self) -> bool {
        self.readable() == self.entries.len()
    }

    /// A publisher's first message that is missing, or that subscribers cannot read yet.
    pub(crate) fn readable_until(&self, sender: &Sender) -> u64 {
        let mut unreadable = self
            .entries
            .range(self.readable()..)
            .filter_map(Entry::delivered);
        let first = unreadable.find(|batch| batch.id.sender == *sender);
        first.map_or_else(|| self.delivered_until(sender), |batch| batch.id.first)
    }

    /// Gives up on those of these messages that have not arrived, because no member retains them.
    pub(crate) fn skip(&mut self, sender: &Sender, numbers: &IntervalSet, now: Time) {
        for missing in numbers.without(self.known_of(sender)) {
            if self.has_room_for(sender) && self.known_of(sender).ranges().len() < GAPS_MAX {
                self.give_up(sender, missing, GapReason::Trimmed, now);
            }
        }
        self.trim(now);
    }
}
