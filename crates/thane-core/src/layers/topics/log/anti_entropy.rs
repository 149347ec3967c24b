//! Anti-entropy for one log: comparing two members' sequence numbers to find what each is missing.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use thane_wire::CollectExt;

use super::{GapReason, Log};
use crate::layers::topics::batch::{MessageBatch, Sender};
use crate::layers::topics::limits::{GAPS_MAX, SENDERS_MAX, TURN_BYTES_MAX};
use crate::util::digest::mix;
use crate::util::interval_set::IntervalSet;
use crate::util::time::Time;

/// One publisher's entry in a version vector, and how much of it is still retained.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KnownMessages {
    pub(crate) sender: Sender,
    pub(crate) numbers: IntervalSet,
    /// The first number that is still in the history.
    pub(crate) retained_from: u64,
}

impl KnownMessages {
    /// Typical encoded size of an entry with a short name.
    pub(crate) const BYTES: usize = 48;
}

/// The share of a log's publishers that a list covers. A log with too many for one message compares
/// a random share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slice {
    pub(crate) index: u32,
    pub(crate) count: u32,
}

impl Slice {
    pub(crate) const WHOLE: Self = Self { index: 0, count: 1 };

    pub(crate) fn is_valid(self) -> bool {
        self.index < self.count
    }

    fn has(self, sender: &Sender) -> bool {
        self == Self::WHOLE || sender.digest() % u64::from(self.count) == u64::from(self.index)
    }
}

fn by_sender(known: &[KnownMessages]) -> BTreeMap<&Sender, &IntervalSet> {
    known
        .iter()
        .map(|known| (&known.sender, &known.numbers))
        .collect_map()
}

impl Log {
    /// A digest of all sequence numbers that are known here.
    pub(crate) fn digest(&self) -> u64 {
        self.shared()
            .map(|(sender, publisher)| {
                let ranges = publisher.known.ranges().iter();
                let start = sender.digest() ^ u64::from(publisher.era);
                ranges.fold(start, |sum, range| mix(mix(sum ^ range.start) ^ range.end))
            })
            .fold(u64::from(self.era()), u64::wrapping_add)
    }

    /// Chooses a slice that fits in a message next to a full load of batches.
    pub(crate) fn choose_slice(&self, random: impl FnOnce() -> u32) -> Slice {
        let bytes: usize = self
            .shared()
            .map(|(sender, _)| sender.member.len() + KnownMessages::BYTES / 2)
            .sum();
        let publishers = self.shared().count();
        if publishers <= SENDERS_MAX && bytes <= TURN_BYTES_MAX {
            return Slice::WHOLE;
        }
        // Slices vary in size, so aim for half of the limits.
        let count = publishers
            .div_ceil(SENDERS_MAX / 2)
            .max(bytes.div_ceil(TURN_BYTES_MAX / 2)) as u32;
        Slice {
            index: random() % count,
            count,
        }
    }

    pub(crate) fn known(&self, slice: Slice) -> Vec<KnownMessages> {
        self.shared()
            .filter(|(sender, _)| slice.has(sender))
            .take(SENDERS_MAX)
            .map(|(sender, publisher)| KnownMessages {
                sender: sender.clone(),
                numbers: publisher.known.clone(),
                retained_from: if self.has_evicted() {
                    1
                } else {
                    publisher.retained_from()
                },
            })
            .collect()
    }

    /// Compares this log with a peer's. Returns the ranges that the peer retains and this log is
    /// missing.
    pub(crate) fn compare(
        &mut self,
        theirs: &[KnownMessages],
        now: Time,
    ) -> Vec<(Sender, Range<u64>)> {
        if !self.eras.unshared.is_empty() {
            let theirs = by_sender(theirs);
            self.confirm(|sender| {
                theirs
                    .get(sender)
                    .map_or(1, |numbers| numbers.first_missing())
            });
        }
        let mut wanted = Vec::new();
        for KnownMessages {
            sender,
            numbers,
            retained_from,
        } in theirs
        {
            let ours = self
                .senders
                .get(sender)
                .map_or_default(|publisher| publisher.known.clone());
            for range in numbers.without(&ours) {
                let gone = range.start..range.end.min(*retained_from);
                if !gone.is_empty() {
                    self.give_up(sender, gone, GapReason::Trimmed, now);
                }
                let retained = range.start.max(*retained_from)..range.end;
                if !retained.is_empty() {
                    wanted.push((sender.clone(), retained));
                }
            }
        }
        wanted
    }

    /// Gives up on messages that peers have but that cannot be verified. Unlike lost messages, they
    /// count as known, so that peers stop sending them. Returns whether any of them was missing.
    pub(crate) fn reject(&mut self, sender: &Sender, numbers: Range<u64>, now: Time) -> bool {
        let known = match self.senders.get(sender) {
            Some(publisher) if publisher.known.ranges().len() < GAPS_MAX => &publisher.known,
            None if self.has_room_for(sender) => const { &IntervalSet::NONE },
            _ => return false,
        };
        let missing = IntervalSet::from_iter([numbers]).without(known);
        for range in &missing {
            let has_gap_already = self.sender(sender).lost.has_all(range);
            self.give_up(sender, range.clone(), GapReason::Lost, now);
            let publisher = self.sender(sender);
            publisher.known.add(range.clone());
            // An earlier gap may have expired, and then nothing would ever remove the numbers
            // again.
            if !has_gap_already && publisher.rejected.ranges().len() < GAPS_MAX {
                publisher.rejected.add(range.clone());
            }
        }
        self.trim(now);
        !missing.is_empty()
    }

    /// Treats a publisher's rejected messages as expired, because their gap has left the history.
    pub(super) fn expire_rejected(&mut self, sender: &Sender) {
        if let Some(publisher) = self
            .senders
            .get_mut(sender)
            .filter(|it| !it.rejected.ranges().is_empty())
        {
            publisher.rejected = IntervalSet::NONE;
            self.changed(sender);
        }
    }

    /// Whether comparing this slice shows that the peer has none of the missing messages.
    pub(crate) fn is_conclusive(&self, slice: Slice) -> bool {
        slice == Slice::WHOLE
            || self.has_compared
                && self
                    .gaps()
                    .next()
                    .is_none_or(|(sender, _)| slice.has(sender))
    }

    /// Whether later messages of this publisher have arrived.
    pub(crate) fn is_gap(&self, sender: &Sender, numbers: &Range<u64>) -> bool {
        self.senders
            .get(sender)
            .is_some_and(|publisher| numbers.start < publisher.known.end())
    }

    /// Whether fetching these messages would close a gap. While no more batches can wait, only the
    /// first gap can be closed.
    pub(crate) fn closes_gap(&self, sender: &Sender, numbers: &Range<u64>) -> bool {
        let first = self
            .senders
            .get(sender)
            .and_then(super::PublisherState::first_gap);
        match first.filter(|_| self.is_waiting_full()) {
            Some(first) => numbers.start < first.end,
            None => self.is_gap(sender, numbers),
        }
    }

    /// Returns the batches that a peer is missing, oldest first.
    pub(crate) fn missing_from(
        &self,
        theirs: &[KnownMessages],
        slice: Slice,
    ) -> Vec<Arc<MessageBatch>> {
        let theirs = by_sender(theirs);
        let mut batches = Vec::new();
        for (sender, publisher) in self.shared().filter(|(sender, _)| slice.has(sender)) {
            let is_missing = |batch: &&Arc<MessageBatch>| {
                !theirs
                    .get(sender)
                    .is_some_and(|known| known.has_any(&batch.numbers()))
            };
            batches.extend(
                publisher
                    .batches
                    .values()
                    .map(|it| &it.batch)
                    .filter(is_missing)
                    .cloned(),
            );
        }
        batches.sort_by_key(|batch| (batch.time, batch.id.first));
        batches
    }

    /// The number of this member's own messages that no peer is known to have.
    pub(crate) fn unshared(&self) -> u64 {
        let unshared = self.eras.unshared.iter();
        unshared
            .map(|(sender, first)| self.end_of(sender).saturating_sub(*first))
            .sum()
    }

    /// The end of each publisher's messages, if any are retained. A stopping member owes them to its
    /// receiver.
    pub(crate) fn debt(&self) -> BTreeMap<Sender, u64> {
        self.shared()
            .filter(|(_, publisher)| !publisher.batches.is_empty())
            .map(|(sender, publisher)| (sender.clone(), publisher.known.end()))
            .collect_map()
    }

    /// Removes the publishers whose messages a peer has from a [debt](Self::debt). Returns the
    /// number of owed batches that the peer's list shows to be missing.
    pub(crate) fn settle_debt(
        &self,
        debt: &mut BTreeMap<Sender, u64>,
        theirs: &[KnownMessages],
        slice: Slice,
    ) -> usize {
        let mut missing = self.missing_from(theirs, slice);
        missing.retain(|it| {
            debt.get(&it.id.sender)
                .is_some_and(|end| it.id.first < *end)
        });
        let owed = missing.iter().map(|batch| &batch.id.sender).collect_set();
        debt.retain(|sender, _| !slice.has(sender) || owed.contains(sender));
        missing.len()
    }

    /// Returns whether a peer is missing messages that were trimmed here. The peer needs to know,
    /// or it would wait for them.
    pub(crate) fn has_trimmed(&self, theirs: &[KnownMessages], slice: Slice) -> bool {
        let theirs = by_sender(theirs);
        self.shared()
            .filter(|(sender, _)| slice.has(sender))
            .any(|(sender, publisher)| {
                let known = theirs
                    .get(sender)
                    .copied()
                    .unwrap_or(const { &IntervalSet::NONE });
                publisher
                    .known
                    .without(known)
                    .first()
                    .is_some_and(|range| range.start < publisher.retained_from())
            })
    }

    /// A publisher's first number that has been neither delivered nor declared lost.
    pub(crate) fn delivered_until(&self, sender: &Sender) -> u64 {
        self.senders
            .get(sender)
            .map_or(1, |publisher| publisher.delivered)
    }

    /// The number after a publisher's last known message.
    pub(crate) fn end_of(&self, sender: &Sender) -> u64 {
        self.senders
            .get(sender)
            .map_or(1, |publisher| publisher.known.end())
    }

    /// Returns the batches with these numbers from the publisher with this short name.
    pub(crate) fn batches_of(&self, sender: u32, numbers: &Range<u64>) -> Vec<Arc<MessageBatch>> {
        self.senders_named(sender)
            .flat_map(|publisher| self.batches(publisher, numbers))
            .collect()
    }

    pub(super) fn batches(&self, sender: &Sender, numbers: &Range<u64>) -> Vec<Arc<MessageBatch>> {
        let Some(publisher) = self.senders.get(sender) else {
            return Vec::new();
        };
        let before = publisher
            .batches
            .range(..numbers.start)
            .next_back()
            .map(|(_, it)| &it.batch);
        let within = publisher
            .batches
            .range(numbers.clone())
            .map(|(_, it)| &it.batch);
        before
            .into_iter()
            .chain(within)
            .filter(|batch| batch.numbers().end > numbers.start)
            .cloned()
            .collect()
    }
}
