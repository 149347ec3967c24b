//! The live writes of a replica: by key, by hash, and by the time at which leases expire.
//!
//! This module only stores writes. The [replica](super::replica) decides which to add and remove.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use super::counters::{AFTER_RESETS, RESETS_PREFIX, Reset};
use super::entry::Entry;
use super::hash_tree::{self, HashRange, HashTree};
use super::key_table::{Key, KeyId, KeyTable, hash_of};
use super::limits::{CONFLICTS_MAX, WRITE_COST};
use super::watches::Watches;
use super::write::{Dot, Kind, Payload, Write};
use crate::util::copy_on_write::CopyOnWrite;
use crate::util::time::{Time, milliseconds};

#[derive(Debug, Clone, Default)]
pub(crate) struct Contents {
    /// The writes of each key, ordered by slot and then by age.
    pub(super) keys: CopyOnWrite<KeyTable>,
    pub(super) sums: HashTree,
    /// The blocks of packed counters that have not been passed to the journal since they changed.
    pub(super) changed_blocks: BTreeSet<(Arc<str>, u64)>,
    /// Leases, by the local time at which they expire.
    by_expiry: CopyOnWrite<BTreeSet<(Time, KeyId, Dot)>>,
    /// Expiry times of leases, by key and dot.
    ends: CopyOnWrite<BTreeMap<(KeyId, Dot), Time>>,
    /// The number of keys that are [resets](super::counters).
    resets: usize,
    /// The time of the current input, and the wall-clock time of time zero in milliseconds.
    /// Together they determine the remaining time of leases.
    pub(super) now: Time,
    pub(super) epoch: u64,
    /// The total size of the keys and values, as [`super::limits::BYTES_MAX`] counts it.
    pub(super) bytes: u64,
    /// The number of writes that are concurrent with their predecessor.
    pub(super) conflicts: usize,
    pub(crate) watches: Watches,
}

fn cost(key: &str, write: &Write) -> u64 {
    (key.len() + write.payload.len()) as u64 + WRITE_COST
}

/// Whether two adjacent writes to one key are concurrent and conflict.
fn conflict(pair: &[Write]) -> bool {
    let [before, after] = pair else { return false };
    let kind = before.payload.kind();
    let other = after.payload.kind();
    kind != other || kind != Some(Kind::Counter) && before.payload.slot() == after.payload.slot()
}

/// 1 if the write at this index conflicts with the one before it.
fn conflicts_at(writes: &[Write], at: usize) -> usize {
    usize::from(at > 0 && writes.get(at - 1..=at).is_some_and(conflict))
}

impl Contents {
    /// The number of keys, including resets.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// The number of keys that applications see.
    pub(crate) fn visible_len(&self) -> usize {
        self.keys.len() - self.resets
    }

    pub(crate) fn has_resets(&self) -> bool {
        self.resets > 0
    }

    pub(crate) fn find(&self, key: &str) -> Option<Key<'_>> {
        self.keys.find(key)
    }

    pub(crate) fn with_hash(&self, hash: u64) -> Option<Key<'_>> {
        self.within(hash..=hash).next()
    }

    /// A digest of all writes.
    pub(crate) fn digest(&self) -> u64 {
        self.sums.all()
    }

    /// See [`Key::loose`].
    pub(crate) fn loose(&self, key: &str) -> Cow<'_, [Write]> {
        self.keys.find(key).map_or_default(Key::loose)
    }

    /// See [`Key::writes_around`].
    pub(crate) fn writes_around(&self, key: &str, writer: u64) -> Cow<'_, [Write]> {
        self.keys
            .find(key)
            .map_or_default(|key| key.writes_around(writer))
    }

    pub(crate) fn dots(&self, key: &str) -> Vec<Dot> {
        self.keys
            .find(key)
            .into_iter()
            .flat_map(Key::dots)
            .collect()
    }

    pub(crate) fn write(&self, key: &str, dot: Dot) -> Option<Write> {
        self.keys.find(key)?.write(dot)
    }

    pub(crate) fn entry(&self, key: &str) -> Option<Entry> {
        self.keys
            .find(key)
            .filter(|_| !key.starts_with(RESETS_PREFIX))
            .map(|key| self.to_entry(key))
    }

    /// A key as applications see it. Its expiry time is on this member's clock.
    pub(crate) fn to_entry(&self, key: Key<'_>) -> Entry {
        let ends = |write: &Write| self.expiry(key, write.dot).filter(|_| write.until > 0);
        let mut entry = Entry::new(key.name, &key.summary(), || self.total(key), ends);
        if let Some(subtotals) = key.subtotals() {
            entry.version = key.version();
            entry.time = entry.time.max(subtotals.latest() / 1000);
        }
        entry
    }

    pub(crate) fn has(&self, key: &str, dot: Dot) -> bool {
        self.keys.find(key).is_some_and(|key| key.has(dot))
    }

    /// Iterates over the keys in order, beginning at `start`.
    pub(crate) fn from<'a>(
        &'a self,
        start: Bound<&str>,
    ) -> impl Iterator<Item = Key<'a>> + use<'a> {
        self.keys.from(start)
    }

    /// Like [`Self::from`], but skips the resets.
    pub(crate) fn visible<'a>(
        &'a self,
        start: Bound<&str>,
    ) -> impl Iterator<Item = Key<'a>> + use<'a> {
        let second_start = match start {
            Bound::Included(key) | Bound::Excluded(key) if key >= AFTER_RESETS => start,
            _ => Bound::Included(AFTER_RESETS),
        };
        self.from(start)
            .take_while(|key| key.name < RESETS_PREFIX)
            .chain(self.from(second_start))
    }

    // ---- changes ----

    /// Notifies the watches of a key, or those of the counter that it resets.
    fn changed(&mut self, key: &str) {
        if !key.starts_with(RESETS_PREFIX) {
            return self.watches.changed(key);
        }
        let counter = Reset::parse(key).and_then(|reset| self.with_hash(reset.counter));
        if let Some(counter) = counter.map(|counter| counter.name.to_owned()) {
            self.watches.changed(&counter);
        }
    }

    /// Adds a write that is not present yet.
    pub(crate) fn add(&mut self, key: &str, write: Write) {
        self.restore(key, write);
        self.changed(key);
    }

    /// Like [`Self::add`], but does not notify watches.
    pub(crate) fn restore(&mut self, key: &str, write: Write) {
        let dot = write.dot;
        let share = self.share(key, dot);
        self.sums.add(hash_of(key), dot.digest());
        match self.keys.find(key).map(|key| key.id) {
            Some(id) if self.add_packed(id, &write) => {}
            Some(id) => {
                self.add_loose(id, key, write);
                self.pack_if_large(id, dot);
            }
            None => {
                self.bytes += cost(key, &write);
                self.add_key(key, vec![write]);
            }
        }
        self.recount(share);
        if self.sums.is_coarse(self.keys.len()) {
            self.sums.refine(
                self.keys
                    .from(Bound::Unbounded)
                    .map(|key| (key.hash(), key.digest())),
            );
        }
    }

    pub(super) fn add_key(&mut self, key: &str, writes: Vec<Write>) -> KeyId {
        self.resets += usize::from(key.starts_with(RESETS_PREFIX));
        self.keys.insert(key, writes)
    }

    fn add_loose(&mut self, id: KeyId, key: &str, write: Write) {
        self.bytes += cost(key, &write);
        self.keys.update(id, |writes| {
            let slot = (write.payload.slot(), write.age());
            let at = writes.partition_point(|other| (other.payload.slot(), other.age()) < slot);
            let before = conflicts_at(writes, at);
            writes.insert(at, write);
            self.conflicts =
                self.conflicts + conflicts_at(writes, at) + conflicts_at(writes, at + 1) - before;
        });
    }

    /// Returns the write, and whether a newer write to its slot was hiding it.
    pub(super) fn remove_loose(&mut self, id: KeyId, key: &str, dot: Dot) -> Option<(Write, bool)> {
        self.keys.update(id, |writes| {
            let at = writes.iter().rposition(|write| write.dot == dot)?;
            let before = conflicts_at(writes, at) + conflicts_at(writes, at + 1);
            let write = writes.remove(at);
            self.conflicts = self.conflicts + conflicts_at(writes, at) - before;
            self.bytes -= cost(key, &write);
            // Writes to one slot are sorted by age, and the newest is visible.
            let is_hidden = !write.is_subtotal()
                && writes
                    .get(at)
                    .is_some_and(|next| next.payload.slot() == write.payload.slot());
            Some((write, is_hidden))
        })
    }

    pub(crate) fn remove(&mut self, key: &str, dot: Dot) -> Option<Write> {
        let id = self.keys.find(key)?.id;
        let share = self.share(key, dot);
        let packed = self.remove_packed(id, dot).map(|write| (write, false));
        let (write, is_hidden) = packed.or_else(|| self.remove_loose(id, key, dot))?;
        self.sums.add(hash_of(key), dot.digest().wrapping_neg());
        self.resets -= usize::from(key.starts_with(RESETS_PREFIX) && self.keys.find(key).is_none());
        self.recount(share);
        if write.until > 0
            && let Some(at) = self.ends.remove(&(id, dot))
        {
            self.by_expiry.remove(&(at, id, dot));
        }
        if is_hidden {
            self.watches.conflict_ended(key);
        } else {
            self.changed(key);
        }
        Some(write)
    }

    /// The oldest write in a slot that has too many concurrent writes.
    pub(crate) fn surplus(&self, key: &str, payload: &Payload) -> Option<Dot> {
        if self.conflicts < CONFLICTS_MAX || payload.kind() == Some(Kind::Counter) {
            return None;
        }
        let writes = self.loose(key);
        let same = writes
            .iter()
            .filter(|write| write.payload.slot() == payload.slot());
        (same.clone().count() > CONFLICTS_MAX)
            .then(|| same.map(Write::age).min().map(|(_, dot)| dot))
            .flatten()
    }

    // ---- leases ----

    /// Marks a write as a lease that expires at this time.
    pub(crate) fn set_expiry(&mut self, key: &str, dot: Dot, at: Time) {
        // An entry for a missing write would outlive the key, whose ID is then reused.
        if let Some(key) = self.keys.find(key).filter(|key| key.has(dot)) {
            self.ends.insert((key.id, dot), at);
            self.by_expiry.insert((at, key.id, dot));
        }
    }

    /// The remaining time of each write in milliseconds, or 0 for a write without a lease. Empty if
    /// no write has a lease.
    pub(crate) fn remaining_ms(&self, key: Key<'_>, writes: &[Write]) -> Vec<u64> {
        if writes.iter().all(|write| write.until == 0) {
            return Vec::new();
        }
        let left = |write: &Write| {
            let at = self.ends.get(&(key.id, write.dot))?;
            Some(milliseconds(at.since(self.now)).max(1))
        };
        writes
            .iter()
            .map(|write| left(write).unwrap_or_default())
            .collect()
    }

    /// When a lease expires, in milliseconds since 1970 on this member's clock.
    pub(crate) fn local_expiry(&self, key: &str, dot: Dot) -> Option<u64> {
        self.expiry(self.keys.find(key)?, dot)
    }

    fn expiry(&self, key: Key<'_>, dot: Dot) -> Option<u64> {
        let at = self.ends.get(&(key.id, dot))?;
        Some(self.epoch.saturating_add(milliseconds(at.since_start())))
    }

    /// When the next lease expires.
    pub(crate) fn next_expiry(&self) -> Option<Time> {
        self.by_expiry.first().map(|(at, ..)| *at)
    }

    /// Returns up to `most` expired leases.
    pub(crate) fn expired(&self, now: Time, most: usize) -> Vec<(Arc<str>, Dot)> {
        let ended = self
            .by_expiry
            .iter()
            .take_while(|(at, ..)| *at <= now)
            .take(most);
        ended
            .map(|(_, id, dot)| (self.keys.key(*id).name.into(), *dot))
            .collect()
    }

    // ---- anti-entropy ----

    /// Keys in a range of hashes.
    pub(crate) fn within(&self, hashes: RangeInclusive<u64>) -> impl Iterator<Item = Key<'_>> {
        self.keys.within(hashes)
    }

    /// The hashes of the child ranges.
    pub(crate) fn sums(&self, span: HashRange) -> Vec<u64> {
        if let Some(sums) = self.sums.within(span) {
            return sums.to_vec();
        }
        let mut sums = vec![0_u64; hash_tree::PARTS];
        for key in self.within(span.hashes()) {
            let sum = &mut sums[span.part_of(key.hash())];
            *sum = sum.wrapping_add(key.digest());
        }
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::digest::mix;

    fn write(number: u64, payload: Payload) -> Write {
        Write::new(Dot { writer: 1, number }, number, 0, payload)
    }

    #[test]
    fn conflicts_are_counted_across_insertions_and_removals() {
        let mut contents = Contents::default();
        let writes: Vec<_> = [
            Payload::register(b"blue"),
            Payload::register(b"red"),
            Payload::counter(1),
            Payload::counter(2),
            Payload::element("a"),
            Payload::element("b"),
            Payload::element("a"),
            Payload::field("a", b"1"),
            Payload::field("a", b"2"),
            Payload::field("b", b"2"),
        ]
        .into_iter()
        .zip(1..)
        .map(|(payload, number)| write(number, payload))
        .collect();
        let reckoned = |contents: &Contents| {
            contents
                .loose("key")
                .windows(2)
                .filter(|pair| conflict(pair))
                .count()
        };
        for turn in 0..20 {
            let mut order: Vec<_> = (0..writes.len()).collect();
            order.sort_by_key(|at| mix(turn << 8 | *at as u64));
            for at in &order {
                contents.add("key", writes[*at].clone());
                assert_eq!(contents.conflicts, reckoned(&contents));
            }
            assert_eq!(contents.conflicts, 6);
            order.sort_by_key(|at| mix(!turn << 8 | *at as u64));
            for at in &order {
                assert_eq!(
                    contents.remove("key", writes[*at].dot).as_ref(),
                    Some(&writes[*at])
                );
                assert_eq!(contents.conflicts, reckoned(&contents));
            }
            assert_eq!(
                (contents.len(), contents.bytes, contents.digest()),
                (0, 0, 0)
            );
            assert_eq!(contents.within(0..=u64::MAX).count(), 0);
        }
    }

    #[test]
    fn concurrent_values_per_slot_are_limited() {
        let mut contents = Contents::default();
        for number in 1..=CONFLICTS_MAX as u64 {
            contents.add("key", write(number, Payload::register(b"")));
            assert_eq!(contents.surplus("key", &Payload::register(b"")), None);
        }
        contents.add("key", write(99, Payload::register(b"")));
        assert_eq!(
            contents.surplus("key", &Payload::register(b"")),
            Some(Dot {
                writer: 1,
                number: 1
            })
        );
    }

    #[test]
    fn stored_and_computed_range_hashes_are_equal() {
        let mut contents = Contents::default();
        for number in 1..3000 {
            contents.add(
                &format!("key {number}"),
                write(number, Payload::register(b"")),
            );
        }
        let kept = contents.sums(HashRange::ALL);
        assert!(contents.sums.within(HashRange::ALL).is_some());
        contents.sums = HashTree::default();
        assert_eq!(contents.sums(HashRange::ALL), kept);
        assert_eq!(contents.within(HashRange::ALL.part(5).hashes()).count(), {
            let hashes = HashRange::ALL.part(5).hashes();
            (1..3000)
                .filter(|number| hashes.contains(&hash_of(&format!("key {number}"))))
                .count()
        });
    }

    #[test]
    fn expired_leases_are_found_on_time() {
        let mut contents = Contents::default();
        let at = |seconds| Time::from_start(std::time::Duration::from_secs(seconds));
        for until in [30, 10, 20] {
            contents.add(
                "key",
                Write {
                    until,
                    ..write(until, Payload::element(&until.to_string()))
                },
            );
            contents.set_expiry(
                "key",
                Dot {
                    writer: 1,
                    number: until,
                },
                at(until),
            );
        }
        assert_eq!(
            (
                contents.next_expiry(),
                contents.expired(at(20), 9).len(),
                contents.expired(at(20), 1).len()
            ),
            (Some(at(10)), 2, 1)
        );
        contents.remove(
            "key",
            Dot {
                writer: 1,
                number: 10,
            },
        );
        assert_eq!(contents.next_expiry(), Some(at(20)));
        contents.now = at(5);
        contents.epoch = 7;
        let key = contents.keys.find("key").unwrap();
        assert_eq!(contents.remaining_ms(key, &key.writes()), [15_000, 25_000]);
        assert_eq!(contents.entry("key").unwrap().ends, Some(30_007));
    }
}
