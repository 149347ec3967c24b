//! Subscriber reads from a position or a time, and the state that a subscriber carries to another
//! member.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use thane_wire::CollectExt;

use super::{Entry, EntryKind, Log, PublisherState, WITHOUT_HISTORY};
use crate::layers::topics::authority;
use crate::layers::topics::batch::{MessageBatch, Sender};
use crate::layers::topics::settings::Order;
use crate::layers::topics::version_vector::{self, Seen, VersionVector};
use crate::util::interval_set::IntervalSet;

/// An item that a subscriber receives: a message, or a gap in place of missing messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Delivery {
    /// A message.
    Message {
        /// The publisher.
        sender: Sender,
        /// The sequence number, per publisher or in the total order. See [`SequencedBy::id`].
        number: u64,
        /// When the message was published, in milliseconds since the Unix epoch on the publisher's
        /// clock.
        time: u64,
        /// The payload.
        payload: Bytes,
        /// The source of the sequence number.
        placed: SequencedBy,
    },
    /// Messages that will never be delivered.
    Gap {
        /// The messages' publisher, or `None` if there are several.
        sender: Option<Sender>,
        /// The number of missing messages.
        count: u64,
        /// The reason they are missing.
        why: GapReason,
    },
}

impl Delivery {
    /// A gap for messages that are no longer retained.
    pub(crate) fn trimmed(count: u64) -> Self {
        Self::Gap {
            sender: None,
            count,
            why: GapReason::Trimmed,
        }
    }
}

/// The source of a message's sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequencedBy {
    /// The publisher itself.
    BySender,
    /// One of the authority's groups. The number is the message's position in the total order.
    ByAuthority {
        /// The group's number.
        group: u32,
    },
    /// The publisher, because the topic is totally ordered but the authority was unavailable.
    Nowhere,
}

impl SequencedBy {
    /// Returns an ID that is unique among all messages ever published to the topic.
    pub fn id(self, Sender { member, life }: &Sender, number: u64) -> String {
        match self {
            Self::ByAuthority { group } => format!("{}/{number}", authority::name(group)),
            Self::BySender | Self::Nowhere => format!("{member}/{life}/{number}"),
        }
    }
}

/// The reason messages are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GapReason {
    /// They are older than the topic's retained history.
    Trimmed,
    /// No member has them anymore, or their publisher's [identity](crate::identity) is no longer
    /// valid.
    Lost,
}

/// An item with its position in the log.
pub(crate) struct Found {
    pub(crate) item: Delivery,
    /// The position after the item.
    pub(crate) end: u64,
    /// When the message was written or arrived, whichever is earlier, since the publisher's clock
    /// may be ahead. 0 for a gap.
    pub(crate) time: u64,
}

impl Entry {
    /// Returns whether a message was written or arrived at or after this time. For history, only
    /// the write time counts.
    fn is_since(&self, time: u64) -> bool {
        match &self.kind {
            EntryKind::Batch(batch) if self.is_history => batch.time >= time,
            EntryKind::Batch(batch) => batch.time.max(self.at) >= time,
            EntryKind::Late(_) | EntryKind::Gap { .. } | EntryKind::Dropped(_) => false,
        }
    }
}

/// Whether a vector has no entry for a publisher only because the publisher was idle.
fn is_settled(read: &VersionVector, sender: &Sender, publisher: &PublisherState) -> bool {
    read.era().is_some_and(|era| publisher.is_idle_in(era)) && read.of(sender).is_none()
}

impl Log {
    /// The starting position for a subscriber from another member that has read up to this time and
    /// has no version vector.
    pub(crate) fn position_of_time(&self, time: u64) -> u64 {
        let entry = self
            .entries
            .iter()
            .filter(|entry| entry.length() > 0)
            .find(|entry| entry.is_since(time));
        entry.map_or(self.next, |entry| entry.position)
    }

    /// When the newest of these messages was written, capped at its arrival time because
    /// publishers' clocks may be ahead.
    pub(crate) fn latest_time(&self, positions: &Range<u64>) -> Option<u64> {
        let start = self.index_of(positions.start);
        let entries = self
            .entries
            .range(start..)
            .take_while(|entry| entry.position < positions.end);
        let times = entries.filter_map(|entry| Some(entry.delivered()?.time.min(entry.at)));
        times.max()
    }

    /// The end of a generation's positions. A cursor from that generation is not valid beyond this
    /// position.
    pub(crate) fn end_of_generation(&self, generation: u32) -> u64 {
        let later = self
            .entries
            .partition_point(|entry| entry.generation <= generation);
        self.entries
            .get(later)
            .map_or(self.next, |entry| entry.position)
    }

    /// The starting position for a subscriber that wants the whole history.
    pub(crate) fn first_position(&self) -> u64 {
        let first = self
            .entries
            .get(self.lingering)
            .map_or(self.next, |entry| entry.position);
        // Starting at an evicted message makes the first read report the gap.
        let first = first.min(self.evictions.from.unwrap_or(first));
        first.max(self.next.saturating_sub(self.keep.messages))
    }

    /// The first readable position.
    pub(crate) fn front(&self) -> u64 {
        self.entries
            .front()
            .map_or(self.next, |entry| entry.position)
    }

    /// The index of the first entry that ends after this position.
    fn index_of(&self, position: u64) -> usize {
        self.entries
            .partition_point(|entry| entry.end() <= position)
    }

    /// Reads up to `count` items and `bytes` bytes, although the first item may exceed `bytes`.
    /// Also returns the next position.
    pub(crate) fn read(&self, from: u64, count: usize, bytes: usize) -> (Vec<Delivery>, u64) {
        if from & WITHOUT_HISTORY == 0 {
            return self.read_all(from, count, bytes);
        }
        let mut at = from & !WITHOUT_HISTORY;
        let first = self.front();
        if at < first {
            let trimmed: IntervalSet = std::iter::once(at.max(1)..first).collect();
            let missed = trimmed
                .without(&self.trimmed_history)
                .iter()
                .map(|range| range.end - range.start)
                .sum();
            if missed > 0 {
                return (vec![Delivery::trimmed(missed)], first | WITHOUT_HISTORY);
            }
            at = first;
        }
        let start = self.index_of(at);
        let history = self
            .entries
            .range(start..)
            .take_while(|entry| entry.is_history);
        at = history.map(Entry::end).max().unwrap_or(at);
        // Stop before the next run of history.
        let after = self.index_of(at);
        let until = self
            .entries
            .range(after..)
            .find(|entry| entry.is_history)
            .map(|entry| entry.position);
        let most = until.map_or(u64::MAX, |until| until - at);
        let (items, next) = self.read_all(
            at,
            count.min(usize::try_from(most).unwrap_or(usize::MAX)),
            bytes,
        );
        let is_behind = next == self.next && self.has_history;
        (
            items,
            if is_behind {
                next
            } else {
                next | WITHOUT_HISTORY
            },
        )
    }

    fn read_all(&self, from: u64, count: usize, bytes: usize) -> (Vec<Delivery>, u64) {
        let mut items = Vec::new();
        let next = self.scan(from, count, bytes, None, |item, _, _| items.push(item));
        (items, next)
    }

    /// Like [`Log::read`], but skips what the subscriber has read on another member, and returns
    /// each item's position.
    pub(crate) fn read_unread(
        &self,
        from: u64,
        count: usize,
        bytes: usize,
        read: Option<&VersionVector>,
    ) -> (Vec<Found>, u64) {
        let Some(read) = read else {
            let (items, next) = self.read(from, count, bytes);
            let behind = (0..items.len() as u64).rev();
            let found = items.into_iter().zip(behind).map(|(item, behind)| {
                let time = if let Delivery::Message { time, .. } = item {
                    time
                } else {
                    0
                };
                Found {
                    item,
                    end: next - behind,
                    time,
                }
            });
            return (found.collect(), next);
        };
        let mut items = Vec::new();
        let next = self.scan(from, count, bytes, Some(read), |item, end, time| {
            items.push(Found { item, end, time });
        });
        (items, next)
    }

    /// Passes each item to `take`, with the position after it and its write time. Returns the next
    /// position.
    fn scan(
        &self,
        from: u64,
        count: usize,
        mut bytes: usize,
        read: Option<&VersionVector>,
        mut take: impl FnMut(Delivery, u64, u64),
    ) -> u64 {
        let mut at = from.min(self.next);
        let mut taken = 0;
        let first = self.front();
        if at < first {
            take(Delivery::trimmed(first - at), first, 0);
            at = first;
            taken = 1;
        }
        let start = self.index_of(at);
        let readable = self.readable();
        for entry in self.entries.range(start.min(readable)..readable) {
            match &entry.kind {
                EntryKind::Late(_) | EntryKind::Dropped(0) => {}
                EntryKind::Dropped(_) if entry.end() <= at => {}
                // Without a vector, only the first item of a read may span several positions.
                EntryKind::Dropped(_) if taken >= count || taken > 0 && read.is_none() => {
                    return at;
                }
                EntryKind::Dropped(_) => {
                    let rest = self.entries.range(self.index_of(at)..readable);
                    let run = rest.take_while(|it| {
                        it.dropped() == it.length() && it.is_history == entry.is_history
                    });
                    let end = run.last().map_or(at, Entry::end);
                    take(Delivery::trimmed(end - at), end, 0);
                    at = end;
                    taken += 1;
                }
                EntryKind::Gap {
                    sender,
                    count: missing,
                    why,
                } => {
                    if taken >= count {
                        return at;
                    }
                    at += 1;
                    taken += 1;
                    take(
                        Delivery::Gap {
                            sender: sender.clone(),
                            count: *missing,
                            why: *why,
                        },
                        at,
                        0,
                    );
                }
                EntryKind::Batch(batch) => {
                    let skipped = at.saturating_sub(entry.position);
                    let rest = batch.id.first + skipped..batch.numbers().end;
                    let read =
                        read.filter(|read| self.may_have_read(read, &batch.id.sender, &rest));
                    let placed = self.placed(&batch.id.sender);
                    for index in skipped..batch.payloads.len() as u64 {
                        let payload = &batch.payloads[index as usize];
                        let number = batch.id.first + index;
                        if read.is_some_and(|read| self.seen(read, batch, number) == Seen::Yes) {
                            at += 1;
                            continue;
                        }
                        if taken >= count || taken > 0 && payload.len() > bytes {
                            return at;
                        }
                        bytes = bytes.saturating_sub(payload.len());
                        at += 1;
                        taken += 1;
                        let item = Delivery::Message {
                            sender: batch.author(index).clone(),
                            number,
                            time: batch.time,
                            payload: payload.clone(),
                            placed,
                        };
                        take(item, at, batch.time.min(entry.at));
                    }
                }
            }
        }
        at
    }

    // ---- subscribers that switch members ----

    /// Rules out [`Seen::Yes`] for a whole batch, which saves a lookup for each of its messages.
    fn may_have_read(&self, read: &VersionVector, sender: &Sender, numbers: &Range<u64>) -> bool {
        match read.of(sender) {
            Some(read) => read.has_any(numbers),
            None => self
                .senders
                .get(sender)
                .is_some_and(|publisher| is_settled(read, sender, publisher)),
        }
    }

    /// Whether a subscriber has read a message, or was past it when its publisher's entry was
    /// dropped.
    fn seen(&self, read: &VersionVector, batch: &MessageBatch, number: u64) -> Seen {
        let sender = &batch.id.sender;
        let is_settled = self
            .senders
            .get(sender)
            .is_some_and(|publisher| is_settled(read, sender, publisher));
        if is_settled {
            Seen::Yes
        } else {
            read.has(sender, number, batch.time)
        }
    }

    /// Whether a new vector would be smaller or more exact than this one.
    pub(crate) fn can_improve(&self, read: &VersionVector) -> bool {
        read.can_be_completed() || read.era() < Some(self.era())
    }

    /// Returns what a subscriber at this position has read from each publisher. With an `earlier`
    /// vector, the result has an era, omits idle publishers, and includes what the subscriber has
    /// read on other members.
    pub(crate) fn version_vector(
        &self,
        position: u64,
        earlier: Option<&VersionVector>,
    ) -> VersionVector {
        let era = earlier.map(|earlier| earlier.era().unwrap_or_default().max(self.era()));
        let is_ordered = self.order != Order::None;
        let mut unread = BTreeMap::<&Sender, IntervalSet>::new();
        let start = self.index_of(position);
        for entry in self.entries.range(start..) {
            if let EntryKind::Batch(batch) = &entry.kind {
                let first = batch.id.first + position.saturating_sub(entry.position);
                unread
                    .entry(&batch.id.sender)
                    .or_default()
                    .add(first..batch.numbers().end);
            }
        }
        let is_idle = |sender: &Sender, publisher: &PublisherState| {
            era.is_some_and(|era| publisher.is_idle_in(era)) && !unread.contains_key(sender)
        };
        let active = self
            .senders
            .iter()
            .filter(|(sender, publisher)| !is_idle(sender, publisher));
        let read = active.map(|(sender, publisher)| {
            let unread = unread.get(sender).unwrap_or(const { &IntervalSet::NONE });
            let read = if is_ordered {
                let next = unread
                    .ranges()
                    .first()
                    .map_or(publisher.delivered, |range| {
                        range.start.min(publisher.delivered)
                    });
                (next > 1).then_some(1..next).into_iter().collect()
            } else {
                // Lost messages count as read, since the subscriber received them as a gap.
                publisher
                    .accounted_for()
                    .without(unread)
                    .into_iter()
                    .collect()
            };
            (sender, publisher.newest, read)
        });
        let mut vector = VersionVector::new(is_ordered, era, read.collect());
        if let Some(earlier) = earlier {
            let idle = self
                .senders
                .iter()
                .map(|(sender, it)| (version_vector::hash(sender), is_idle(sender, it)));
            let idle = idle.collect_map();
            // An unknown publisher has yet to arrive here, unless the vector is old enough for it
            // to be forgotten.
            let is_obsolete = |hash| {
                idle.get(&hash)
                    .copied()
                    .unwrap_or(self.has_forgotten_since(earlier))
            };
            vector.include(
                earlier,
                is_obsolete,
                self.latest_time(&(0..self.next)).unwrap_or_default(),
            );
        }
        vector
    }

    /// Whether publishers that were active when this vector was last updated may have been
    /// forgotten.
    fn has_forgotten_since(&self, read: &VersionVector) -> bool {
        read.era()
            .is_some_and(|era| era.saturating_sub(1) < self.horizon())
    }

    /// Returns the position of the first message that a subscriber from another member has not
    /// read, and whether that position is exact. The position is inexact if some publishers did not
    /// fit in the version vector, so that `time` was used for them instead.
    pub(crate) fn first_unread(&self, read: &VersionVector, time: u64) -> (u64, bool) {
        let mut first = None;
        let mut is_exact = true;
        let mut gaps_from = None;
        for entry in &self.entries {
            let batch = match &entry.kind {
                EntryKind::Batch(batch) => batch,
                EntryKind::Late(_) | EntryKind::Dropped(_) => continue,
                EntryKind::Gap { .. } => {
                    gaps_from.get_or_insert(entry.position);
                    continue;
                }
            };
            for index in 0..batch.payloads.len() as u64 {
                let seen = self.seen(read, batch, batch.id.first + index);
                is_exact &= seen != Seen::Unknown;
                if first.is_none()
                    && (seen == Seen::No || seen == Seen::Unknown && entry.is_since(time))
                {
                    // Include the gap that precedes this message.
                    first = Some(gaps_from.unwrap_or(entry.position + index));
                }
                gaps_from = None;
            }
        }
        (first.unwrap_or(self.next), is_exact)
    }

    /// Advances a subscriber past messages that are no longer retained here. Returns how many of
    /// them it had not read.
    pub(crate) fn skip_trimmed(&self, read: &mut VersionVector) -> u64 {
        let trimmed = self.senders.iter().map(|(sender, publisher)| {
            if is_settled(read, sender, publisher) {
                return 0;
            }
            let end = publisher.retained_from();
            let gone = publisher
                .known
                .ranges()
                .iter()
                .map(|range| range.start..range.end.min(end));
            read.skip(sender, &gone.filter(|range| !range.is_empty()).collect())
        });
        trimmed
            .sum::<u64>()
            .max(self.has_forgotten_since(read).into())
    }

    fn placed(&self, sender: &Sender) -> SequencedBy {
        match sender.group() {
            Some(group) => SequencedBy::ByAuthority { group },
            None if self.order == Order::Total => SequencedBy::Nowhere,
            None => SequencedBy::BySender,
        }
    }
}
