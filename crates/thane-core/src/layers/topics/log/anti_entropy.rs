//! Anti-entropy for one log: comparing two members' sequence numbers to find what each is missing.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::{GapReason, Log, PublisherState};
use crate::layers::topics::batch::{MessageBatch, Sender};
use crate::layers::topics::limits::{GAPS_MAX, SENDERS_MAX};
use crate::util::digest::mix;
use crate::util::interval_set::IntervalSet;
use crate::util::time::Time;

/// One publisher's entry in a version vector, and how much of it is still retained.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KnownMessages {
    pub(crate) sender: Sender,
    pub(crate) numbers: IntervalSet,
    /// The first number that is still in the history.
    pub(crate) kept_from: u64,
}

fn by_sender(known: &[KnownMessages]) -> BTreeMap<&Sender, &IntervalSet> {
    known.iter().map(|known| (&known.sender, &known.numbers)).collect()
}

impl Log {
    /// A digest of all sequence numbers that are known here.
    pub(crate) fn digest(&self) -> u64 {
        let of_sender = |(sender, publisher): (&Sender, &PublisherState)| {
            let ranges = publisher.known.ranges().iter();
            ranges.fold(sender.digest(), |sum, range| mix(mix(sum ^ range.start) ^ range.end))
        };
        self.senders.iter().map(of_sender).fold(0, u64::wrapping_add)
    }

    pub(crate) fn known(&self) -> Vec<KnownMessages> {
        let known = |(sender, publisher): (&Sender, &PublisherState)| KnownMessages {
            sender: sender.clone(),
            numbers: publisher.known.clone(),
            kept_from: publisher.kept_from(),
        };
        self.senders.iter().map(known).collect()
    }

    /// Compares this log with a peer's. Returns the ranges that the peer retains and this log is missing.
    pub(crate) fn compare(&mut self, theirs: &[KnownMessages], now: Time) -> Vec<(Sender, Range<u64>)> {
        let mut wanted = Vec::new();
        for KnownMessages { sender, numbers, kept_from } in theirs {
            if self.senders.len() >= SENDERS_MAX && !self.senders.contains_key(sender) {
                continue;
            }
            let ours = self.senders.get(sender).map(|publisher| publisher.known.clone()).unwrap_or_default();
            for range in numbers.without(&ours) {
                let gone = range.start..range.end.min(*kept_from);
                if !gone.is_empty() {
                    self.give_up(sender, gone, GapReason::Trimmed, now);
                }
                let kept = range.start.max(*kept_from)..range.end;
                if !kept.is_empty() {
                    wanted.push((sender.clone(), kept));
                }
            }
        }
        wanted
    }

    /// Gives up on messages that peers have but that cannot be verified. Unlike lost messages, they count as known, so
    /// that peers stop sending them. Returns whether any of them was missing.
    pub(crate) fn reject(&mut self, sender: &Sender, numbers: Range<u64>, now: Time) -> bool {
        let known = match self.senders.get(sender) {
            Some(publisher) if publisher.known.ranges().len() < GAPS_MAX => &publisher.known,
            None if self.senders.len() < SENDERS_MAX => const { &IntervalSet::NONE },
            _ => return false,
        };
        let missing = IntervalSet::from_iter([numbers]).without(known);
        for range in &missing {
            let has_gap_already = self.sender(sender).lost.has_all(range);
            self.give_up(sender, range.clone(), GapReason::Lost, now);
            let publisher = self.sender(sender);
            publisher.known.add(range.clone());
            // An earlier gap may have expired, and then nothing would ever remove the numbers again.
            if !has_gap_already && publisher.rejected.ranges().len() < GAPS_MAX {
                publisher.rejected.add(range.clone());
            }
        }
        self.trim(now);
        !missing.is_empty()
    }

    /// Treats a publisher's rejected messages as expired, because their gap has left the history.
    pub(super) fn expire_rejected(&mut self, sender: &Sender) {
        if let Some(publisher) = self.senders.get_mut(sender).filter(|it| !it.rejected.ranges().is_empty()) {
            publisher.rejected = IntervalSet::NONE;
            self.changed(sender);
        }
    }

    /// Whether later messages of this publisher have arrived.
    pub(crate) fn is_gap(&self, sender: &Sender, numbers: &Range<u64>) -> bool {
        self.senders.get(sender).is_some_and(|publisher| numbers.start < publisher.known.end())
    }

    /// Returns the batches that a peer is missing, oldest first.
    pub(crate) fn lacking(&self, theirs: &[KnownMessages]) -> Vec<Arc<MessageBatch>> {
        let theirs = by_sender(theirs);
        let mut batches = Vec::new();
        for (sender, publisher) in &self.senders {
            let lacks = |batch: &&Arc<MessageBatch>| {
                !theirs.get(sender).is_some_and(|known| known.has_any(&batch.numbers()))
            };
            batches.extend(publisher.batches.values().filter(lacks).cloned());
        }
        batches.sort_by_key(|batch| (batch.time, batch.id.first));
        batches
    }

    /// Returns whether a peer is missing messages that were trimmed here. The peer needs to know, or it would wait for
    /// them.
    pub(crate) fn has_trimmed(&self, theirs: &[KnownMessages]) -> bool {
        let theirs = by_sender(theirs);
        self.senders.iter().any(|(sender, publisher)| {
            let known = theirs.get(sender).copied().unwrap_or(const { &IntervalSet::NONE });
            publisher.known.without(known).first().is_some_and(|range| range.start < publisher.kept_from())
        })
    }

    /// A publisher's first number that has been neither delivered nor declared lost.
    pub(crate) fn delivered_until(&self, sender: &Sender) -> u64 {
        self.senders.get(sender).map_or(1, |publisher| publisher.delivered)
    }

    /// The number after a publisher's last known message.
    pub(crate) fn end_of(&self, sender: &Sender) -> u64 {
        self.senders.get(sender).map_or(1, |publisher| publisher.known.end())
    }

    /// Returns the batches with these numbers from the publisher with this short name.
    pub(crate) fn batches_of(&self, sender: u32, numbers: &Range<u64>) -> Vec<Arc<MessageBatch>> {
        let same: &[Sender] = self.by_short.get(&sender).map_or(&[], Vec::as_slice);
        same.iter().flat_map(|publisher| self.batches(publisher, numbers)).collect()
    }

    pub(super) fn batches(&self, sender: &Sender, numbers: &Range<u64>) -> Vec<Arc<MessageBatch>> {
        let Some(publisher) = self.senders.get(sender) else { return Vec::new() };
        let before = publisher.batches.range(..numbers.start).next_back().map(|(_, batch)| batch);
        let within = publisher.batches.range(numbers.clone()).map(|(_, batch)| batch);
        before
            .into_iter()
            .chain(within)
            .filter(|batch| batch.numbers().end > numbers.start)
            .cloned()
            .collect()
    }
}
