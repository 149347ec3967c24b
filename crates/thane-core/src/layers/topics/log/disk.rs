//! Log persistence: storing entries as rows in the application's storage.
//!
//! Subscribers read only what is on disk. A position therefore means the same after a crash, and a
//! subscriber that resumes from it misses nothing and reads nothing twice.

use std::collections::BTreeSet;
use std::mem;

use bytes::Bytes;
use thane_wire::wire::{Reader, Wire, Writer};
use thane_wire::{CollectExt, DecodeError};

use super::{Entry, EntryKind, GapReason, Log, Order, PublisherState};
use crate::layer::rows::Changes;
use crate::layers::topics::batch::{MessageBatch, Sender};
use crate::layers::topics::messages::expect_fields;
use crate::util::interval_set::IntervalSet;
use crate::util::time::Time;

/// How much of the log is on disk.
#[derive(Debug, Default)]
pub(super) struct Disk {
    is_enabled: bool,
    /// Whether subscribers wait for the disk. They do not wait while the disk is failing.
    is_awaited: bool,
    /// Entries before this index are persisted.
    has: u64,
    /// Entries before this index are persisted or being written.
    submitted: u64,
    /// Entries before this index have been deleted from disk, or are being deleted.
    removed: u64,
    /// Publishers whose state has changed.
    changed: BTreeSet<Sender>,
    /// The digests of the forgotten publishers whose rows must be written.
    forgotten: BTreeSet<u64>,
    is_era_changed: bool,
}

mod kind {
    pub(super) const BATCH: u8 = 0;
    pub(super) const LATE: u8 = 1;
    pub(super) const TRIMMED: u8 = 2;
    pub(super) const LOST: u8 = 3;
    pub(super) const DROPPED: u8 = 4;
}

/// The placeholder generation for rows in the first format, which did not store a generation.
const UNKNOWN_GENERATION: u32 = u32::MAX;

/// The first byte of a row's key.
pub(in crate::layers::topics) const ENTRY: u8 = b'e';
pub(in crate::layers::topics) const SENDER: u8 = b's';
/// The row that holds the log's era, unless that is 0.
pub(in crate::layers::topics) const ERA: u8 = b'g';
/// The row that exists while the log has evicted messages. It has a format version, and the first
/// evicted position or `u64::MAX`.
pub(in crate::layers::topics) const EVICTED: u8 = b'i';
/// The known numbers of a forgotten publisher.
pub(in crate::layers::topics) const FORGOTTEN: u8 = b'h';
/// The row that holds an empty log's next position.
pub(in crate::layers::topics) const NEXT: u8 = b'n';

fn sender_key(topic: u64, Sender { member, life }: &Sender) -> Vec<u8> {
    [
        &[SENDER][..],
        &topic.to_be_bytes(),
        &life.to_be_bytes(),
        member.as_bytes(),
    ]
    .concat()
}

fn topic_key(kind: u8, topic: u64) -> Vec<u8> {
    [&[kind][..], &topic.to_be_bytes()].concat()
}

/// The key of one of a topic's entries or forgotten publishers.
fn numbered_key(kind: u8, topic: u64, number: u64) -> Vec<u8> {
    [&[kind][..], &topic.to_be_bytes(), &number.to_be_bytes()].concat()
}

/// Deletes all rows of a topic.
pub(in crate::layers::topics) fn forget(topic: u64, changes: &mut Changes) {
    for kind in [ENTRY, ERA, EVICTED, FORGOTTEN, SENDER, NEXT] {
        changes.remove_all(&topic_key(kind, topic));
    }
}

/// Deletes a topic's messages. Positions are not reset, so that an old cursor cannot point into
/// later messages.
pub(in crate::layers::topics) fn clear(topic: u64, rows: &[(Bytes, Bytes)], changes: &mut Changes) {
    let entries = numbered_key(ENTRY, topic, 0)..=numbered_key(ENTRY, topic, u64::MAX);
    let next = topic_key(NEXT, topic);
    let last = rows
        .iter()
        .rev()
        .find(|(key, _)| entries.start()[..] <= key[..] && key[..] <= entries.end()[..]);
    let end = last
        .and_then(|(_, value)| Entry::read(value).ok())
        .map(|entry| entry.end());
    let stored = rows.iter().find(|(key, _)| *key == next);
    let stored = stored.and_then(|(_, value)| Reader::new(value).u64("position").ok());
    forget(topic, changes);
    if let Some(position) = end.max(stored) {
        changes.put_with(&next, |w| _ = w.uint(position));
    }
}

impl Entry {
    fn write(&self, w: &mut Writer<'_>) {
        let age = self.batch().map_or(0, |batch| batch.age);
        let fields = 6 + usize::from(age > 0);
        let mut head = |kind: u8| _ = w.array(fields).uint(kind).uint(self.position).uint(self.at);
        match &self.kind {
            EntryKind::Batch(batch) | EntryKind::Late(batch) => {
                head(if matches!(self.kind, EntryKind::Late(_)) {
                    kind::LATE
                } else {
                    kind::BATCH
                });
                w.bytes(&batch.whole).nil();
            }
            EntryKind::Dropped(count) => {
                head(kind::DROPPED);
                w.uint(*count).nil();
            }
            EntryKind::Gap { sender, count, why } => {
                head(if *why == GapReason::Trimmed {
                    kind::TRIMMED
                } else {
                    kind::LOST
                });
                w.uint(*count);
                match sender {
                    None => _ = w.nil(),
                    Some(sender) => sender.write(w.array(2)),
                }
            }
        }
        w.uint(self.generation);
        if age > 0 {
            w.uint(age);
        }
    }

    fn read(value: &Bytes) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(value);
        let fields = expect_fields(r, "entry", 5, "an entry of a topic has too few fields")?;
        let kind = r.u8("kind")?;
        let position = r.u64("position")?;
        let at = r.u64("at")?;
        let kind = match kind {
            kind::BATCH | kind::LATE => {
                let whole = r.bytes("batch")?.unwrap_or_default();
                r.skip()?;
                let (_generation, age) = if fields > 6 {
                    <(u32, u64)>::read(&mut r.clone(), "age")?
                } else {
                    (0, 0)
                };
                let batch = MessageBatch::received(whole, age)?;
                if kind == kind::BATCH {
                    EntryKind::Batch(batch)
                } else {
                    EntryKind::Late(batch)
                }
            }
            kind::DROPPED => {
                let count = r.u32("count")?;
                r.skip()?;
                EntryKind::Dropped(count.into())
            }
            kind::TRIMMED | kind::LOST => {
                let count = r.u64("count")?;
                let sender = match r.array("sender")? {
                    None | Some(0) => None,
                    Some(_) => Some(Sender::read(r, "sender")?),
                };
                let why = if kind == kind::LOST {
                    GapReason::Lost
                } else {
                    GapReason::Trimmed
                };
                EntryKind::Gap { sender, count, why }
            }
            _ => return Err(DecodeError::Malformed("unknown topic entry type")),
        };
        let generation = if fields > 5 {
            r.u32("life")?
        } else {
            UNKNOWN_GENERATION
        };
        // New subscribers skip entries from before the restart.
        Ok(Self {
            position,
            offset: 0,
            at,
            arrived: at.cast_signed(),
            generation,
            is_history: true,
            kind,
        })
    }
}

impl PublisherState {
    /// Encodes the state. Waiting batches are omitted, and are fetched again after a restart.
    /// `unshared` is the first of this member's own messages that no peer is known to have.
    pub(super) fn write(&self, order: Order, log_era: u32, unshared: Option<u64>) -> Vec<u8> {
        let visible = if order == Order::None {
            self.known.clone()
        } else {
            let visible = self
                .known
                .ranges()
                .iter()
                .map(|range| range.start..range.end.min(self.delivered));
            visible.filter(|range| !range.is_empty()).collect()
        };
        let mut out = Vec::new();
        let mut w = Writer::rpc(&mut out);
        let has_era = log_era > 0 || unshared.is_some();
        let has_rejected = has_era || !self.rejected.ranges().is_empty();
        w.array(4 + usize::from(has_rejected) + 2 * usize::from(has_era))
            .uint(self.delivered)
            .uint(self.newest);
        visible.write(&mut w);
        self.lost.write(&mut w);
        if has_rejected {
            self.rejected.write(&mut w);
        }
        if has_era {
            w.uint(self.era).uint(unshared.unwrap_or_default());
        }
        out
    }
}

impl Log {
    /// Starts persisting entries. With `is_awaited`, subscribers can read an entry only once it is
    /// on disk.
    pub(in crate::layers::topics) fn keep_on_disk(&mut self, is_awaited: bool) {
        self.disk.is_enabled = true;
        self.disk.is_awaited = is_awaited;
    }

    /// Marks the whole log to be rewritten.
    pub(in crate::layers::topics) fn rewrite(&mut self) {
        self.disk.has = self.first;
        self.disk.removed = self.first;
        self.resubmit();
    }

    pub(super) fn changed(&mut self, sender: &Sender) {
        if self.disk.is_enabled && !self.disk.changed.contains(sender) {
            self.disk.changed.insert(sender.clone());
        }
    }

    /// Marks the unpersisted entries, the era and all publishers to be written.
    fn resubmit(&mut self) {
        self.disk.submitted = self.disk.has;
        self.disk.is_era_changed = true;
        self.evictions.is_changed = true;
        self.disk.forgotten = self.eras.forgotten.publishers().collect_set();
        self.disk.changed = self.senders.keys().cloned().collect_set();
    }

    /// Keeps the numbers of a publisher that is no longer compared.
    pub(super) fn remember_forgotten(&mut self, sender: &Sender, known: &IntervalSet) {
        self.eras.forgotten.insert(sender.digest(), known);
        self.disk
            .forgotten
            .extend(self.disk.is_enabled.then(|| sender.digest()));
    }

    /// Notes that the log is about to leave its current era. Rows of era 0 have no stamps, so they
    /// are all rewritten.
    pub(super) fn prepare_era_change(&mut self) {
        self.disk.is_era_changed = true;
        if self.disk.is_enabled && self.era() == 0 {
            self.disk.changed.extend(self.senders.keys().cloned());
        }
    }

    /// The number of entries that subscribers may read.
    pub(super) fn readable(&self) -> usize {
        if self.disk.is_awaited {
            self.persisted()
        } else {
            self.entries.len()
        }
    }

    /// The number of entries on disk.
    fn persisted(&self) -> usize {
        usize::try_from(self.disk.has.saturating_sub(self.first))
            .unwrap_or(usize::MAX)
            .min(self.entries.len())
    }

    /// Adds unpersisted entries to `changes`, up to about `room` bytes. Returns whether all were
    /// added.
    pub(in crate::layers::topics) fn write(
        &mut self,
        topic: u64,
        changes: &mut Changes,
        room: usize,
    ) -> bool {
        if mem::take(&mut self.evictions.is_changed) {
            let key = topic_key(EVICTED, topic);
            if self.has_evicted() {
                let from = self.evictions.from.unwrap_or(u64::MAX);
                changes.put_with(&key, |w| _ = w.uint(1_u8).uint(from));
            } else {
                changes.remove_one(&key);
            }
        }
        if self.disk.removed < self.first {
            changes.remove(
                &numbered_key(ENTRY, topic, 0),
                &numbered_key(ENTRY, topic, self.first),
            );
            self.disk.removed = self.first;
        }
        self.disk.submitted = self.disk.submitted.max(self.first);
        if self.entries.is_empty() {
            changes.put_with(&topic_key(NEXT, topic), |w| _ = w.uint(self.next));
        }
        let start = (self.disk.submitted - self.first) as usize;
        for entry in self.entries.range(start..) {
            if changes.len() >= room {
                return false;
            }
            changes.put_with(&numbered_key(ENTRY, topic, self.disk.submitted), |w| {
                entry.write(w);
            });
            self.disk.submitted += 1;
        }
        // A publisher's state may refer to these entries, so write it together with the last entry.
        if mem::take(&mut self.disk.is_era_changed) && self.era() > 0 {
            changes.put_with(&topic_key(ERA, topic), |w| _ = w.uint(self.era()));
        }
        for sender in mem::take(&mut self.disk.changed) {
            let unshared = self.eras.unshared.get(&sender).copied();
            let key = sender_key(topic, &sender);
            match self.senders.get(&sender) {
                Some(publisher) => {
                    changes.put(&key, &publisher.write(self.order, self.era(), unshared));
                }
                None => changes.remove_one(&key),
            }
        }
        for digest in mem::take(&mut self.disk.forgotten) {
            let known = self.eras.forgotten.get(digest).unwrap_or_default();
            changes.put_with(&numbered_key(FORGOTTEN, topic, digest), |w| known.write(w));
        }
        true
    }

    /// Returns the sequence number below which all of a publisher's messages are delivered and
    /// persisted.
    pub(in crate::layers::topics) fn persisted_until(&self, sender: &Sender) -> u64 {
        // While the disk is failing, subscribers do not wait for it, but the authority must still
        // wait.
        let persisted = if self.disk.is_enabled {
            self.persisted()
        } else {
            self.entries.len()
        };
        let unread = self.entries.range(persisted..);
        let first = unread
            .filter_map(Entry::delivered)
            .filter(|batch| batch.id.sender == *sender)
            .map(|batch| batch.id.first);
        first.min().unwrap_or_else(|| self.delivered_until(sender))
    }

    /// Notes that the last record is on disk. Returns whether subscribers can now read more.
    pub(in crate::layers::topics) fn written(&mut self) -> bool {
        let before = self.readable();
        self.disk.has = self.disk.submitted;
        self.disk.is_awaited = true;
        self.readable() > before
    }

    /// Notes that the last record failed, so that subscribers stop waiting for the disk.
    pub(in crate::layers::topics) fn not_written(&mut self) {
        self.disk.removed = 0;
        self.disk.is_awaited = false;
        self.resubmit();
    }

    /// Restores an entry. Entries must be restored in order.
    pub(in crate::layers::topics) fn restore(
        &mut self,
        number: u64,
        value: &Bytes,
    ) -> Result<(), DecodeError> {
        let entry = Entry::read(value)?;
        if self.entries.is_empty() {
            self.first = number;
        } else if number != self.first + self.entries.len() as u64 || entry.position != self.next {
            return Err(DecodeError::Malformed(
                "the entries of a topic are not consecutive",
            ));
        }
        if let Some(batch) = entry.batch() {
            let publisher = self.sender(&batch.id.sender);
            publisher.known.add(batch.numbers());
            publisher.newest = publisher.newest.max(batch.time);
            publisher.retain(batch);
            if matches!(entry.kind, EntryKind::Batch(_)) {
                publisher.delivered = publisher.delivered.max(batch.numbers().end);
                self.advance_frontier(batch);
            }
        }
        self.push(entry);
        self.is_restored = true;
        let end = self.first + self.entries.len() as u64;
        self.disk.submitted = end;
        self.disk.has = end;
        // The rows of entries that were evicted during the restore still have to be deleted.
        if !self.has_evicted() {
            self.disk.removed = self.first;
        }
        Ok(())
    }

    /// Restores the next position of an empty log.
    pub(in crate::layers::topics) fn restore_next(
        &mut self,
        value: &Bytes,
    ) -> Result<(), DecodeError> {
        let next = Reader::new(value).u64("position")?;
        // An older release does not update this row, and numbers its entries without it.
        if self.entries.is_empty() {
            self.next = self.next.max(next);
        }
        self.is_restored = true;
        Ok(())
    }

    pub(in crate::layers::topics) fn restore_evicted(
        &mut self,
        value: &Bytes,
        now: Time,
    ) -> Result<(), DecodeError> {
        let mut r = Reader::new(value);
        r.u64("version")?;
        let from = r
            .u64("position")?
            .min(self.evictions.from.unwrap_or(u64::MAX));
        self.evictions.set_from((from < u64::MAX).then_some(from));
        self.inherit_eviction(now);
        Ok(())
    }

    /// Restores the era. It follows the entries and precedes the publishers' rows, which hold their
    /// stamps.
    pub(in crate::layers::topics) fn restore_era(
        &mut self,
        value: &Bytes,
    ) -> Result<(), DecodeError> {
        let era = Reader::new(value).u32("era")?;
        self.eras.current = era;
        self.senders
            .values_mut()
            .for_each(|publisher| publisher.era = era);
        Ok(())
    }

    pub(in crate::layers::topics) fn restore_forgotten(
        &mut self,
        digest: u64,
        value: &Bytes,
    ) -> Result<(), DecodeError> {
        self.eras.forgotten.insert(
            digest,
            &IntervalSet::read(&mut Reader::new(value), "known")?,
        );
        Ok(())
    }

    /// Assigns generations to entries in the first format. `at` returns the generation that was
    /// running at a given time.
    pub(in crate::layers::topics) fn assign_generations(&mut self, at: impl Fn(u64) -> u32) {
        for entry in self
            .entries
            .iter_mut()
            .filter(|entry| entry.generation == UNKNOWN_GENERATION)
        {
            entry.generation = at(entry.at);
        }
    }

    /// Sets the arrival times of restored entries. `age` returns the age of a time on a given
    /// generation's clock.
    pub(in crate::layers::topics) fn ages(&mut self, now: Time, age: impl Fn(u32, u64) -> u64) {
        if self.has_evicted() {
            self.inherit_eviction(now);
        }
        let now = self.clock(now).cast_signed();
        self.aged.clear();
        for (index, entry) in (self.first..).zip(&mut self.entries) {
            entry.arrived = now.saturating_sub_unsigned(age(entry.generation, entry.at));
            if entry.born() < entry.arrived {
                self.aged.insert((entry.born(), index));
            }
        }
    }

    /// The generation and the time of each entry.
    pub(in crate::layers::topics) fn times(&self) -> impl Iterator<Item = (u32, u64)> {
        self.entries
            .iter()
            .map(|entry| (entry.generation, entry.at))
    }

    /// Restores the parts of a publisher's state that the entries do not show.
    pub(in crate::layers::topics) fn restore_sender(
        &mut self,
        sender: &Sender,
        value: &Bytes,
    ) -> Result<(), DecodeError> {
        let r = &mut Reader::new(value);
        let fields = expect_fields(r, "sender", 4, "a sender of a topic has too few fields")?;
        let visible = r.u64("told")?;
        let newest = r.u64("newest")?;
        let [known, lost] = [
            IntervalSet::read(r, "known")?,
            IntervalSet::read(r, "lost")?,
        ];
        let rejected = if fields > 4 {
            IntervalSet::read(r, "rejected")?
        } else {
            IntervalSet::NONE
        };
        // After era 0, only an older release writes a row without a stamp.
        let (era, unshared) = if fields > 6 {
            (r.u32("era")?, r.u64("unshared")?)
        } else {
            (self.era(), 0)
        };
        self.eras
            .unshared
            .extend((unshared > 0).then(|| (sender.clone(), unshared)));
        self.is_restored = true;
        let era = era.min(self.era());
        let publisher = self.sender(sender);
        publisher.rejected = rejected;
        publisher.era = era;
        known
            .ranges()
            .iter()
            .for_each(|range| publisher.known.add(range.clone()));
        lost.ranges()
            .iter()
            .for_each(|range| publisher.lost.add(range.clone()));
        publisher.delivered = publisher.delivered.max(visible);
        publisher.newest = publisher.newest.max(newest);
        Ok(())
    }
}

/// The part of a log that a row holds.
pub(in crate::layers::topics) enum LogRow {
    Entry(u64),
    Sender(Sender),
    Forgotten(u64),
    Era,
    Evicted,
    Next,
}

impl LogRow {
    /// Reads the topic and the part from a key without its first byte, which is `kind`.
    pub(in crate::layers::topics) fn read(kind: u8, key: &[u8]) -> Option<(u64, Self)> {
        let (topic, rest) = key.split_first_chunk()?;
        let number = rest.try_into().ok().map(u64::from_be_bytes);
        let row = match (kind, rest) {
            (ENTRY, _) => Self::Entry(number?),
            (FORGOTTEN, _) => Self::Forgotten(number?),
            (SENDER, _) => {
                let (life, member) = rest.split_first_chunk()?;
                Self::Sender(Sender {
                    member: str::from_utf8(member).ok()?.into(),
                    life: u32::from_be_bytes(*life),
                })
            }
            (ERA, []) => Self::Era,
            (EVICTED, []) => Self::Evicted,
            (NEXT, []) => Self::Next,
            _ => return None,
        };
        Some((u64::from_be_bytes(*topic), row))
    }
}
