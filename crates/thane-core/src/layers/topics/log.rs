//! One member's log of one topic. It delivers batches in the topic's order, and retains them for
//! subscribers and anti-entropy.
//!
//! A batch that arrives before its dependencies waits, as in causal broadcast. Each delivered entry
//! gets a position, which cursors refer to.

mod anti_entropy;
pub(crate) mod disk;
mod eras;
mod eviction;
mod feed;
mod forgotten;
mod gaps;
mod read;
mod retention;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub(crate) use self::anti_entropy::{KnownMessages, Slice};
use self::disk::Disk;
use self::eras::Eras;
pub(crate) use self::eras::Stamps;
use self::eviction::Evictions;
pub(crate) use self::eviction::{ENTRY_BYTES, Pins};
pub(crate) use self::feed::{Backlog, Next};
pub use self::read::{Delivery, GapReason, SequencedBy};
use super::batch::{MessageBatch, Sender, ShortId};
use super::limits::{GAPS_MAX, JUMP_UNIT, MESSAGE_COST, WAITING_MAX};
use super::settings::{Keep, Order, Settings};
use crate::util::interval_set::IntervalSet;
use crate::util::time::{Time, milliseconds};

/// A flag in a position, meaning that the subscriber skips history that this member fetches from
/// peers.
pub(crate) const WITHOUT_HISTORY: u64 = 1 << 63;

/// How long trimmed messages remain for subscribers and members that are in the middle of fetching
/// them. They use at most as much memory as the history.
pub(crate) const LINGER: Duration = Duration::from_secs(10);
/// Maximum number of ranges of trimmed positions that are remembered as history.
const HISTORY_MAX: usize = 64;

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a separate fact")]
pub(crate) struct Log {
    order: Order,
    keep: Keep,
    senders: BTreeMap<Sender, PublisherState>,
    by_short: BTreeMap<u32, Vec<Sender>>,
    /// Delivered batches and gaps, in order.
    entries: VecDeque<Entry>,
    /// The index of the first entry, counted from the beginning of the log.
    first: u64,
    /// The position of the next entry.
    next: u64,
    /// The number of leading entries that are trimmed but still readable. New subscribers start
    /// after them.
    lingering: usize,
    lingering_bytes: u64,
    /// The total bytes and count of the remaining messages.
    held: (u64, u64),
    /// The number of those messages that have been [dropped](EntryKind::Dropped).
    dropped: u64,
    /// The positions of trimmed messages that this member had fetched as history.
    trimmed_history: IntervalSet,
    /// The generation of new entries. See [`super::generations`].
    generation: u32,
    /// Batches waiting for a dependency, indexed by one of their missing dependencies.
    blocked: BTreeMap<ShortId, Vec<BlockedBatch>>,
    waiting: usize,
    waiting_bytes: u64,
    /// How long recently delivered batches waited, for measurements.
    waited: Vec<Duration>,
    /// Dependencies that were declared lost and whose publishers are unknown here.
    lost_deps: BTreeSet<ShortId>,
    /// The causal frontier: each publisher's last message, unless another message depends on it.
    causal_frontier: BTreeMap<u32, u64>,
    /// The number of consecutive comparisons that brought none of the missing messages.
    failed_comparisons: u32,
    /// When the last fruitless comparison was counted.
    counted: Option<Time>,
    /// Whether a comparison has completed since this process started. Messages that peers trimmed
    /// before then are not reported as a gap.
    has_compared: bool,
    /// Whether a comparison has found nothing to fetch. The first comparison counts as complete
    /// before the messages that it requests have arrived.
    has_history: bool,
    /// Whether a previous run of this member had the topic.
    is_restored: bool,
    /// Whether the batches being inserted are history sent by another member.
    is_loading_history: bool,
    /// The Unix time of [`Time::ZERO`], in milliseconds.
    epoch: u64,
    /// When this member received the topic's definition, as Unix time in milliseconds.
    since: u64,
    /// The cost of all entries so far, including those that are gone.
    appended_bytes: u64,
    /// The birth and the index of each entry that arrived with an age, and so may expire before the
    /// entries ahead of it.
    aged: BTreeSet<(i64, u64)>,
    evictions: Evictions,
    eras: Eras,
    disk: Disk,
}

/// The state of one publisher.
#[derive(Debug, Default)]
struct PublisherState {
    /// The sequence numbers that arrived, or that were trimmed elsewhere.
    known: IntervalSet,
    /// Numbers that were declared lost. Peers are not notified, since they may still have these
    /// messages.
    lost: IntervalSet,
    /// Known numbers whose messages could not be verified, for as long as their gap is in the
    /// history. Peers are told that these messages are retained, or they would take them for
    /// expired and report no gap.
    rejected: IntervalSet,
    /// All messages before this number were delivered, unless the topic has no order.
    delivered: u64,
    /// Batches in the history, by their first number.
    batches: BTreeMap<u64, Retained>,
    /// When the publisher's newest message was written.
    newest: u64,
    /// The last [era](eras) in which the publisher was running, or some member retained its
    /// messages.
    era: u32,
}

#[derive(Debug)]
struct Retained {
    batch: Arc<MessageBatch>,
    /// The index of its entry, unless it is waiting for a dependency.
    index: Option<u64>,
}

#[derive(Debug)]
struct BlockedBatch {
    batch: Arc<MessageBatch>,
    since: Time,
}

#[derive(Debug)]
struct Entry {
    position: u64,
    /// The cost of all earlier entries.
    offset: u64,
    /// When the entry was added, as Unix time in milliseconds on the clock of its generation.
    at: u64,
    /// The same time on the current clock, which may have been changed since. Time during which the
    /// member was not running does not count.
    arrived: i64,
    /// The generation that added the entry.
    generation: u32,
    /// Whether this member fetched the entry as part of the history that existed when it joined.
    is_history: bool,
    kind: EntryKind,
}

#[derive(Debug)]
enum EntryKind {
    Batch(Arc<MessageBatch>),
    /// A batch that arrived after it was declared lost. It is not delivered, but other members can
    /// fetch it.
    Late(Arc<MessageBatch>),
    /// The positions of a batch that expired or was evicted before the entries ahead of it.
    Dropped(u64),
    Gap {
        sender: Option<Sender>,
        count: u64,
        why: GapReason,
    },
}

/// The result of inserting a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Insertion {
    /// The batch was delivered, possibly along with batches that were waiting for it.
    Delivered,
    /// The batch is waiting for this message.
    Blocked(ShortId),
    Duplicate,
    /// The batch was dropped because too many are already waiting. Anti-entropy fetches it again.
    TooEarly,
}

impl PublisherState {
    fn retain(&mut self, batch: &Arc<MessageBatch>) {
        self.batches.insert(
            batch.id.first,
            Retained {
                batch: Arc::clone(batch),
                index: None,
            },
        );
    }

    /// The first number that is still in the history.
    fn retained_from(&self) -> u64 {
        let first = self
            .batches
            .first_key_value()
            .map_or(self.known.end(), |(first, _)| *first);
        self.rejected
            .ranges()
            .first()
            .map_or(first, |rejected| rejected.start.min(first))
    }

    /// The numbers that have arrived or have been given up.
    fn accounted_for(&self) -> IntervalSet {
        self.known
            .ranges()
            .iter()
            .chain(self.lost.ranges())
            .cloned()
            .collect()
    }

    /// The first range of missing numbers that is followed by numbers that have arrived.
    fn first_gap(&self) -> Option<Range<u64>> {
        let all = self.accounted_for();
        let first = all.first_missing();
        let next = all.ranges().iter().find(|range| range.start > first)?;
        Some(first..next.start)
    }

    /// Advances past numbers that will never arrive.
    fn skip_given_up(&mut self) {
        loop {
            let mut ranges = self.known.ranges().iter().chain(self.lost.ranges());
            let Some(range) = ranges.find(|range| range.contains(&self.delivered)) else {
                return;
            };
            let next = self
                .batches
                .range(self.delivered..)
                .next()
                .map_or(u64::MAX, |(first, _)| *first);
            let until = range.end.min(next);
            if until == self.delivered {
                return;
            }
            self.delivered = until;
        }
    }
}

impl Entry {
    /// The number of positions that the entry occupies.
    fn length(&self) -> u64 {
        match &self.kind {
            EntryKind::Batch(batch) => batch.payloads.len() as u64,
            EntryKind::Late(_) => 0,
            EntryKind::Dropped(count) => *count,
            EntryKind::Gap { .. } => 1,
        }
    }

    fn dropped(&self) -> u64 {
        match self.kind {
            EntryKind::Dropped(count) => count,
            _ => 0,
        }
    }

    /// The position after the entry.
    fn end(&self) -> u64 {
        self.position + self.length()
    }

    /// When the entry would have arrived if no other member had kept it first.
    fn born(&self) -> i64 {
        self.arrived
            .saturating_sub_unsigned(self.batch().map_or(0, |batch| batch.age))
    }

    /// The batch, whether it was delivered or late.
    fn batch(&self) -> Option<&Arc<MessageBatch>> {
        match &self.kind {
            EntryKind::Batch(batch) | EntryKind::Late(batch) => Some(batch),
            EntryKind::Gap { .. } | EntryKind::Dropped(_) => None,
        }
    }

    /// The batch, if it was delivered.
    fn delivered(&self) -> Option<&MessageBatch> {
        match &self.kind {
            EntryKind::Batch(batch) => Some(batch),
            _ => None,
        }
    }

    fn cost(&self) -> u64 {
        self.batch().map_or(MESSAGE_COST, |batch| cost(batch))
    }
}

pub(crate) fn cost(batch: &MessageBatch) -> u64 {
    batch.whole.len() as u64 + MESSAGE_COST * (batch.payloads.len() as u64 + 1)
}

impl Log {
    pub(crate) fn new(settings: &Settings, epoch: u64) -> Self {
        Self {
            order: settings.order,
            keep: settings.keep,
            next: 1,
            epoch,
            since: u64::MAX,
            ..Self::default()
        }
    }

    pub(crate) fn set_known_since(&mut self, now: Time) {
        self.since = self.clock(now);
        self.eras.began = now;
    }

    pub(crate) fn set_retention(&mut self, keep: Keep) {
        self.keep = keep;
    }

    /// Sets the generation for new entries.
    pub(crate) fn set_generation(&mut self, generation: u32) {
        self.generation = generation;
    }

    /// Returns whether any member is known to have published.
    pub(crate) fn is_used(&self) -> bool {
        !self.senders.is_empty() || self.era() > 0
    }

    /// Returns whether no member has published, as opposed to the history not having arrived yet.
    pub(crate) fn is_certainly_unused(&self) -> bool {
        self.has_history && !self.is_used()
    }

    pub(crate) fn delivered_batches(&self) -> impl Iterator<Item = &MessageBatch> {
        self.entries.iter().filter_map(Entry::delivered)
    }

    /// Delivers all waiting batches, since nothing more will arrive.
    pub(crate) fn close(&mut self, now: Time) {
        self.give_up_all(now);
        self.trim(now);
    }

    /// Returns all batches: the delivered batches in order, then the waiting batches.
    pub(crate) fn into_batches(self) -> Vec<Arc<MessageBatch>> {
        let delivered = self.entries.iter().filter_map(Entry::batch).cloned();
        delivered
            .chain(
                self.blocked
                    .into_values()
                    .flatten()
                    .map(|waiting| waiting.batch),
            )
            .collect()
    }

    /// The position after the last entry.
    pub(crate) fn end(&self) -> u64 {
        self.next
    }

    /// The starting position for a subscriber that wants only new messages.
    pub(crate) fn now(&self) -> u64 {
        if self.has_history {
            self.next
        } else {
            self.next | WITHOUT_HISTORY
        }
    }

    /// Notes that the topic was created here, so no other member has any history.
    pub(crate) fn mark_created_locally(&mut self) {
        self.has_compared = true;
        self.has_history = true;
    }

    /// Notes that a peer retains no message that this log is missing.
    pub(crate) fn history_is_complete(&mut self) {
        self.has_history = true;
    }

    /// Notes that a publisher's numbers begin at `first`, unless this log already knows the
    /// publisher.
    pub(crate) fn set_first_number(&mut self, sender: &Sender, first: u64) {
        if first > 1 && !self.senders.contains_key(sender) {
            let publisher = self.sender(sender);
            publisher.known.add(1..first);
            publisher.delivered = first;
            self.changed(sender);
        }
    }

    /// Sets whether the next batches are history sent by another member.
    pub(crate) fn is_loading_history(&mut self, is_history: bool) {
        self.is_loading_history = is_history && !self.has_history;
    }

    /// The number of messages in the history, their size in bytes, and the number of waiting
    /// batches.
    pub(crate) fn held(&self) -> (u64, u64, u64) {
        (
            (self.held.1 - self.dropped).min(self.keep.messages),
            self.held.0,
            self.waiting as u64,
        )
    }

    fn clock(&self, now: Time) -> u64 {
        self.epoch + milliseconds(now.since_start())
    }

    pub(crate) fn has(&self, sender: &Sender, numbers: &Range<u64>) -> bool {
        self.senders
            .get(sender)
            .is_some_and(|publisher| publisher.known.has_all(numbers))
    }

    // ---- delivery ----

    /// Inserts a batch, and delivers every batch whose dependencies are now satisfied.
    pub(crate) fn insert(&mut self, batch: &Arc<MessageBatch>, now: Time) -> Insertion {
        // Voters give such a number only to the first message of a topic that was unused at their
        // recovery, so there is nothing to wait for.
        if batch.id.first % JUMP_UNIT == 1 && batch.id.sender.is_group() {
            self.set_first_number(&batch.id.sender, batch.id.first);
        }
        let order = self.order;
        let era = self.era();
        let publisher = self.sender(&batch.id.sender);
        let numbers = batch.numbers();
        if publisher.known.has_any(&numbers) {
            return Insertion::Duplicate;
        }
        let has_gaps = publisher.known.ranges().len() > GAPS_MAX;
        if (has_gaps || self.is_waiting_full()) && self.missing(batch).is_some() {
            return Insertion::TooEarly;
        }
        let publisher = self.sender(&batch.id.sender);
        // Receiving new messages does not show that the missing messages can be recovered.
        let fills_a_gap = numbers.start < publisher.known.end();
        publisher.known.add(numbers);
        publisher.era = era;
        self.changed(&batch.id.sender);
        let publisher = self.sender(&batch.id.sender);
        if order != Order::None && batch.id.first < publisher.delivered {
            // The batch was declared lost, and later messages have been delivered. Other members
            // may still want it.
            publisher.retain(batch);
            self.append(EntryKind::Late(Arc::clone(batch)), now);
            return Insertion::Duplicate;
        }
        publisher.newest = publisher.newest.max(batch.time);
        publisher.retain(batch);
        if publisher.known.ranges().len() > GAPS_MAX {
            self.give_up_first_gap(&batch.id.sender, now);
        }
        let taken = if let Some(missing) = self.missing(batch) {
            self.wait(
                BlockedBatch {
                    batch: Arc::clone(batch),
                    since: now,
                },
                missing,
            );
            Insertion::Blocked(missing)
        } else {
            self.deliver(batch, now);
            Insertion::Delivered
        };
        if fills_a_gap {
            self.failed_comparisons = 0;
        }
        self.trim(now);
        taken
    }

    /// Whether batches that would have to wait are dropped.
    fn is_waiting_full(&self) -> bool {
        self.waiting >= WAITING_MAX || self.waiting_bytes > self.keep.bytes
    }

    fn sender(&mut self, sender: &Sender) -> &mut PublisherState {
        if !self.senders.contains_key(sender) {
            self.by_short
                .entry(sender.short())
                .or_default()
                .push(sender.clone());
        }
        let era = self.era();
        self.senders.entry(sender.clone()).or_insert_with(|| {
            let known = self.eras.forgotten.get(sender.digest());
            PublisherState::new(known.unwrap_or_default(), era)
        })
    }

    /// Returns a dependency of this batch that has not been delivered yet.
    fn missing(&self, batch: &MessageBatch) -> Option<ShortId> {
        if self.order == Order::None {
            return None;
        }
        let before = ShortId {
            sender: batch.id.sender.short(),
            number: batch.id.first - 1,
        };
        if self.delivered_until(&batch.id.sender) < batch.id.first
            && !self.lost_deps.contains(&before)
        {
            return Some(before);
        }
        if self.order != Order::Causal {
            return None;
        }
        batch
            .causal_deps
            .iter()
            .copied()
            .find(|name| !self.is_delivered(*name))
    }

    fn is_delivered(&self, id: ShortId) -> bool {
        self.lost_deps.contains(&id)
            || self
                .of(id.sender)
                .any(|publisher| publisher.delivered > id.number)
    }

    /// Returns whether a message has arrived, even if it is still waiting.
    fn is_present(&self, ShortId { sender, number }: ShortId) -> bool {
        let numbers = number..number + 1;
        self.of(sender)
            .any(|publisher| publisher.known.has_all(&numbers))
    }

    /// The publishers with this short name. There is almost always just one.
    fn of(&self, sender: u32) -> impl Iterator<Item = &PublisherState> {
        self.senders_named(sender)
            .filter_map(|publisher| self.senders.get(publisher))
    }

    pub(crate) fn senders_named(&self, short: u32) -> impl Iterator<Item = &Sender> {
        self.by_short.get(&short).into_iter().flatten()
    }

    fn wait(&mut self, waiting: BlockedBatch, missing: ShortId) {
        self.waiting += 1;
        self.waiting_bytes += cost(&waiting.batch);
        self.blocked.entry(missing).or_default().push(waiting);
    }

    fn stop_waiting(&mut self, batch: &MessageBatch) {
        self.waiting -= 1;
        self.waiting_bytes -= cost(batch);
    }

    /// Delivers a batch, followed by any batches that it unblocks.
    fn deliver(&mut self, batch: &Arc<MessageBatch>, now: Time) {
        let mut ready = VecDeque::from([Arc::clone(batch)]);
        while let Some(batch) = ready.pop_front() {
            self.append(EntryKind::Batch(Arc::clone(&batch)), now);
            let numbers = batch.numbers();
            let short = batch.id.sender.short();
            let publisher = self.sender(&batch.id.sender);
            publisher.delivered = publisher.delivered.max(numbers.end);
            publisher.skip_given_up();
            let delivered = publisher.delivered;
            self.changed(&batch.id.sender);
            self.advance_frontier(&batch);
            ready.extend(self.unblock(short, &(numbers.start..delivered), now));
        }
    }

    /// Updates the causal frontier. Transitive dependencies are implied, so the next message need
    /// not repeat this batch's dependencies.
    fn advance_frontier(&mut self, batch: &MessageBatch) {
        if self.order != Order::Causal {
            return;
        }
        for ShortId { sender, number } in &batch.causal_deps {
            if self
                .causal_frontier
                .get(sender)
                .is_some_and(|last| last <= number)
            {
                self.causal_frontier.remove(sender);
            }
        }
        let short = batch.id.sender.short();
        let last = batch.numbers().end - 1;
        self.causal_frontier
            .entry(short)
            .and_modify(|number| *number = last.max(*number))
            .or_insert(last);
    }

    /// Returns the batches that can be delivered now that these messages have been delivered or
    /// declared lost.
    fn unblock(&mut self, sender: u32, numbers: &Range<u64>, now: Time) -> Vec<Arc<MessageBatch>> {
        if self.blocked.is_empty() || numbers.is_empty() {
            return Vec::new();
        }
        let [first, last] =
            [numbers.start, numbers.end - 1].map(|number| ShortId { sender, number });
        let ids: Vec<_> = self
            .blocked
            .range(first..=last)
            .map(|(id, _)| *id)
            .collect();
        let free: Vec<_> = ids
            .iter()
            .filter_map(|id| self.blocked.remove(id))
            .flatten()
            .collect();
        let mut ready = Vec::new();
        for waiting in free {
            self.stop_waiting(&waiting.batch);
            if let Some(missing) = self.missing(&waiting.batch) {
                self.wait(waiting, missing);
            } else {
                self.waited.push(now.since(waiting.since));
                ready.push(waiting.batch);
            }
        }
        ready
    }

    /// Returns how long the batches delivered since the last call had waited.
    pub(crate) fn take_waited(&mut self) -> Vec<Duration> {
        std::mem::take(&mut self.waited)
    }

    fn append(&mut self, kind: EntryKind, now: Time) {
        let at = self.clock(now);
        // A message written after this member received the topic is not history, even if gossip
        // missed it.
        let is_old = match &kind {
            EntryKind::Batch(batch) | EntryKind::Late(batch) => batch.time < self.since,
            EntryKind::Gap { .. } | EntryKind::Dropped(_) => true,
        };
        let is_history = self.is_loading_history && is_old;
        let arrived = at.cast_signed();
        let entry = Entry {
            position: self.next,
            offset: 0,
            at,
            arrived,
            generation: self.generation,
            is_history,
            kind,
        };
        self.push(entry);
    }

    fn push(&mut self, mut entry: Entry) {
        let index = self.first + self.entries.len() as u64;
        if let Some(MessageBatch { id, .. }) = entry.batch().map(|batch| &**batch)
            && let Some(publisher) = self.senders.get_mut(&id.sender)
            && let Some(retained) = publisher.batches.get_mut(&id.first)
        {
            retained.index = Some(index);
        }
        if entry.born() < entry.arrived {
            self.aged.insert((entry.born(), index));
        }
        entry.offset = self.appended_bytes;
        self.appended_bytes += entry.cost();
        self.next = entry.end();
        self.held.0 += entry.cost();
        self.held.1 += entry.length();
        self.dropped += entry.dropped();
        self.entries.push_back(entry);
    }

    // ---- for publishers ----

    /// The digest of the batch that precedes this number, if it is in the log.
    pub(crate) fn digest_before(&self, sender: &Sender, first: u64) -> Bytes {
        let before = self
            .senders
            .get(sender)
            .and_then(|publisher| publisher.batches.range(..first).next_back());
        let before = before.filter(|(_, it)| it.batch.numbers().end == first);
        before.map_or_default(|(_, it)| it.batch.digest())
    }

    /// The causal dependencies of the next message: the latest messages that nothing else depends
    /// on, excluding those from `own`.
    pub(crate) fn causal_frontier(&self, own: &Sender) -> Vec<ShortId> {
        let own = own.short();
        let others = self
            .causal_frontier
            .iter()
            .filter(|(sender, _)| **sender != own);
        others
            .map(|(sender, number)| ShortId {
                sender: *sender,
                number: *number,
            })
            .collect()
    }

    /// Returns different batches with the same sequence numbers, which only a rolled-back publisher
    /// can create.
    pub(crate) fn conflicts_with(&self, batch: &Arc<MessageBatch>) -> Vec<Arc<MessageBatch>> {
        // Fast path: it is almost always an exact duplicate.
        let retained = self
            .senders
            .get(&batch.id.sender)
            .and_then(|publisher| publisher.batches.get(&batch.id.first));
        if retained.is_some_and(|stored| stored.batch.whole == batch.whole) {
            return Vec::new();
        }
        let mut others = self.batches(&batch.id.sender, &batch.numbers());
        others.retain(|other| other.digest() != batch.digest());
        others
    }

    /// Replaces conflicting local batches with the batch that all other members have for the same
    /// sequence numbers. The replacement is not delivered, since subscribers are already past it.
    pub(crate) fn replace(
        &mut self,
        others: &[Arc<MessageBatch>],
        batch: &Arc<MessageBatch>,
        now: Time,
    ) {
        let publisher = self.sender(&batch.id.sender);
        for other in others {
            publisher.batches.remove(&other.id.first);
        }
        publisher.retain(batch);
        publisher.known.add(batch.numbers());
        self.changed(&batch.id.sender);
        self.append(EntryKind::Late(Arc::clone(batch)), now);
    }
}

#[cfg(test)]
mod tests;
