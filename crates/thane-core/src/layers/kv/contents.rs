//! The live writes of a replica: by key, by hash, and by the time at which leases expire.
//!
//! This module only stores writes. The [replica](super::replica) decides which to add and remove.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use super::entry::Entry;
use super::hash_tree::{self, HashRange, HashTree};
use super::limits::{CONFLICTS_MAX, WRITE_COST};
use super::timeline::Stamp;
use super::watches::Watches;
use super::write::{Base, Dot, Kind, Payload, Write};
use crate::util::copy_on_write::CopyOnWrite;
use crate::util::digest::mix;
use crate::util::time::{Time, milliseconds};

#[derive(Debug, Clone, Default)]
pub(crate) struct Contents {
    /// The writes of each key, ordered by slot and then by age.
    keys: CopyOnWrite<BTreeMap<Arc<str>, Vec<Write>>>,
    by_hash: CopyOnWrite<BTreeSet<(u64, Arc<str>)>>,
    sums: HashTree,
    /// Leases, by the local time at which they expire.
    ending: CopyOnWrite<BTreeSet<(Time, Arc<str>, Dot)>>,
    /// Expiry times of leases, by key and dot.
    ends: CopyOnWrite<BTreeMap<(Arc<str>, Dot), Time>>,
    /// The number of live writes of each writer.
    writers: CopyOnWrite<BTreeMap<u64, usize>>,
    /// The keys of the writes that are [pending](Stamp::PENDING).
    pending: BTreeMap<Dot, Arc<str>>,
    bases: BTreeMap<Dot, Base>,
    /// The time of the current input, and the wall-clock time of time zero in milliseconds. Together they determine the
    /// remaining time of leases.
    pub(super) now: Time,
    pub(super) epoch: u64,
    bytes: u64,
    /// The number of writes that are concurrent with their predecessor.
    clashes: usize,
    pub(crate) watches: Watches,
}

/// The position of a key in the hash tree.
pub(crate) fn hash_of(key: &str) -> u64 {
    mix(thane_wire::gossip::digest(key.as_bytes()))
}

fn cost(key: &str, write: &Write) -> u64 {
    (key.len() + write.what.len()) as u64 + WRITE_COST
}

/// Whether two adjacent writes to one key are concurrent and conflict.
fn clash(pair: &[Write]) -> bool {
    let [before, after] = pair else { return false };
    let (kind, other) = (before.what.kind(), after.what.kind());
    kind != other || kind != Some(Kind::Counter) && before.what.place() == after.what.place()
}

/// 1 if the write at this index conflicts with the one before it.
fn clashes_at(writes: &[Write], at: usize) -> usize {
    usize::from(at > 0 && writes.get(at - 1..=at).is_some_and(clash))
}

fn digest(writes: &[Write]) -> u64 {
    writes.iter().map(|write| write.dot.digest()).fold(0, u64::wrapping_add)
}

impl Contents {
    /// The number of keys.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// The total size of the keys and values, as [`super::limits::BYTES_MAX`] counts it.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of concurrent writes.
    pub(crate) fn clashes(&self) -> usize {
        self.clashes
    }

    /// A digest of all writes.
    pub(crate) fn digest(&self) -> u64 {
        self.sums.all()
    }

    pub(crate) fn get(&self, key: &str) -> &[Write] {
        self.keys.get(key).map(Vec::as_slice).unwrap_or_default()
    }

    pub(crate) fn entry(&self, key: &str) -> Option<Entry> {
        self.keys.get_key_value(key).map(|(key, writes)| self.shown(key, writes))
    }

    /// A key as applications see it. Its expiry time is on this member's clock.
    pub(crate) fn shown(&self, key: &Arc<str>, writes: &[Write]) -> Entry {
        let ends = |write: &Write| {
            let at = self.ends.get(&(Arc::clone(key), write.dot)).filter(|_| write.until > 0)?;
            Some(self.epoch.saturating_add(milliseconds(at.since_start())))
        };
        Entry::new(key, writes, ends)
    }

    pub(crate) fn has(&self, key: &str, dot: Dot) -> bool {
        self.get(key).iter().any(|write| write.dot == dot)
    }

    /// Iterates over the keys in order, beginning at `start`.
    pub(crate) fn from<'a>(
        &'a self,
        start: Bound<&str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a [Write])> + use<'a> {
        self.keys.range::<str, _>((start, Bound::Unbounded)).map(|(key, writes)| (key, writes.as_slice()))
    }

    // ---- changes ----

    /// Adds a write that is not present yet.
    pub(crate) fn add(&mut self, key: &str, write: Write) {
        let hash = hash_of(key);
        if let Some(key) = self.hold(hash, key, write) {
            self.by_hash.insert((hash, key));
        }
        self.watches.changed(key);
    }

    /// Adds a persisted write. The [index](Self::place) by hash is built once, after the last write is restored, which
    /// is several times faster.
    pub(crate) fn restore(&mut self, key: &str, write: Write) {
        self.hold(hash_of(key), key, write);
    }

    /// Builds the index by hash after a restart.
    pub(crate) fn place(&mut self) {
        if self.by_hash.len() != self.keys.len() {
            *self.by_hash = self.keys.keys().map(|key| (hash_of(key), Arc::clone(key))).collect();
        }
    }

    /// Adds a write under its key. Returns the key if it is new.
    fn hold(&mut self, hash: u64, key: &str, write: Write) -> Option<Arc<str>> {
        self.bytes += cost(key, &write);
        self.sums.add(hash, write.dot.digest());
        *self.writers.entry(write.dot.writer).or_default() += 1;
        let pending = (write.stamp == Stamp::PENDING).then_some(write.dot);
        let new = if let Some(writes) = self.keys.get_mut(key) {
            let place = (write.what.place(), write.age());
            let at = writes.partition_point(|other| (other.what.place(), other.age()) < place);
            let before = clashes_at(writes, at);
            writes.insert(at, write);
            self.clashes = self.clashes + clashes_at(writes, at) + clashes_at(writes, at + 1) - before;
            None
        } else {
            let key = key.into();
            self.keys.insert(Arc::clone(&key), vec![write]);
            Some(key)
        };
        if let Some(dot) = pending
            && let Some((key, _)) = self.keys.get_key_value(key)
        {
            self.pending.insert(dot, Arc::clone(key));
        }
        if self.sums.is_coarse(self.keys.len()) {
            self.sums.refine(self.keys.iter().map(|(key, writes)| (hash_of(key), digest(writes))));
        }
        new
    }

    pub(crate) fn remove(&mut self, key: &str, dot: Dot) -> Option<Write> {
        let (key, writes) = self.keys.get_key_value(key)?;
        let at = writes.iter().rposition(|write| write.dot == dot)?;
        let key = Arc::clone(key);
        let writes = self.keys.get_mut(&key)?;
        let before = clashes_at(writes, at) + clashes_at(writes, at + 1);
        let write = writes.remove(at);
        let after = clashes_at(writes, at);
        // Writes to one slot are sorted by age, and the newest is visible.
        let is_hidden = write.what.kind() != Some(Kind::Counter)
            && writes.get(at).is_some_and(|next| next.what.place() == write.what.place());
        let is_empty = writes.is_empty();
        let hash = hash_of(&key);
        if is_empty {
            self.keys.remove(&key);
            self.by_hash.remove(&(hash, Arc::clone(&key)));
        }
        self.clashes = self.clashes + after - before;
        self.bytes -= cost(&key, &write);
        self.sums.add(hash, write.dot.digest().wrapping_neg());
        match self.writers.get_mut(&dot.writer) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = self.writers.remove(&dot.writer),
        }
        self.pending.remove(&dot);
        self.bases.remove(&dot);
        if write.until > 0
            && let Some(at) = self.ends.remove(&(Arc::clone(&key), dot))
        {
            self.ending.remove(&(at, Arc::clone(&key), dot));
        }
        if is_hidden {
            self.watches.conflict_ended(&key);
        } else {
            self.watches.changed(&key);
        }
        Some(write)
    }

    /// The oldest write in a slot that has too many concurrent writes.
    pub(crate) fn surplus(&self, key: &str, what: &Payload) -> Option<Dot> {
        if what.kind() == Some(Kind::Counter) {
            return None;
        }
        let writes = self.get(key);
        let same = writes.iter().filter(|write| write.what.place() == what.place());
        (same.clone().count() > CONFLICTS_MAX)
            .then(|| same.map(Write::age).min().map(|(_, dot)| dot))
            .flatten()
    }

    // ---- stamps ----

    pub(crate) fn has_writer(&self, writer: u64) -> bool {
        self.writers.contains_key(&writer)
    }

    pub(crate) fn pending(&self) -> impl Iterator<Item = Dot> {
        self.pending.keys().copied()
    }

    /// Stamps a pending write, and returns its key.
    pub(crate) fn confirm(&mut self, dot: Dot, stamp: Stamp) -> Option<Arc<str>> {
        let key = self.pending.remove(&dot)?;
        self.bases.remove(&dot);
        self.keys.get_mut(&key)?.iter_mut().rfind(|write| write.dot == dot)?.stamp = stamp;
        Some(key)
    }

    pub(crate) fn base(&self, dot: Dot) -> Option<Base> {
        self.bases.get(&dot).copied()
    }

    pub(crate) fn set_base(&mut self, dot: Dot, base: Base) {
        if self.pending.contains_key(&dot) {
            self.bases.insert(dot, base);
        }
    }

    /// The pending counter parts that continue a confirmed subtotal.
    pub(crate) fn bases(&self) -> impl Iterator<Item = (Arc<str>, Dot, Base)> {
        self.bases.iter().filter_map(|(dot, base)| Some((Arc::clone(self.pending.get(dot)?), *dot, *base)))
    }

    // ---- leases ----

    /// Marks a write as a lease that expires at this time.
    pub(crate) fn end_at(&mut self, key: &str, dot: Dot, at: Time) {
        if let Some((key, _)) = self.keys.get_key_value(key) {
            self.ends.insert((Arc::clone(key), dot), at);
            self.ending.insert((at, Arc::clone(key), dot));
        }
    }

    /// The remaining time of each write in milliseconds, or 0 for a write without a lease. Empty if no write has a
    /// lease.
    pub(crate) fn left(&self, key: &Arc<str>, writes: &[Write]) -> Vec<u64> {
        if writes.iter().all(|write| write.until == 0) {
            return Vec::new();
        }
        let left = |write: &Write| {
            let at = self.ends.get(&(Arc::clone(key), write.dot))?;
            Some(milliseconds(at.since(self.now)).max(1))
        };
        writes.iter().map(|write| left(write).unwrap_or_default()).collect()
    }

    /// When a lease expires, in milliseconds since 1970 on this member's clock.
    pub(crate) fn local_expiry(&self, key: &str, dot: Dot) -> Option<u64> {
        let (key, _) = self.keys.get_key_value(key)?;
        let at = self.ends.get(&(Arc::clone(key), dot))?;
        Some(self.epoch.saturating_add(milliseconds(at.since_start())))
    }

    /// When the next lease expires.
    pub(crate) fn next_end(&self) -> Option<Time> {
        self.ending.first().map(|(at, ..)| *at)
    }

    /// Returns up to `most` expired leases.
    pub(crate) fn ended(&self, now: Time, most: usize) -> Vec<(Arc<str>, Dot)> {
        let ended = self.ending.iter().take_while(|(at, ..)| *at <= now).take(most);
        ended.map(|(_, key, dot)| (Arc::clone(key), *dot)).collect()
    }

    // ---- anti-entropy ----

    /// Keys in a range of hashes.
    pub(crate) fn within(
        &self,
        hashes: RangeInclusive<u64>,
    ) -> impl Iterator<Item = (u64, &Arc<str>, &[Write])> {
        let first = (*hashes.start(), "".into());
        let keys = self.by_hash.range(first..).take_while(move |(hash, _)| hash <= hashes.end());
        keys.map(|(hash, key)| (*hash, key, self.get(key)))
    }

    /// The hashes of the child ranges.
    pub(crate) fn sums(&self, span: HashRange) -> Vec<u64> {
        if let Some(sums) = self.sums.within(span) {
            return sums.to_vec();
        }
        let mut sums = vec![0_u64; hash_tree::PARTS];
        for (hash, _, writes) in self.within(span.hashes()) {
            let sum = &mut sums[span.part_of(hash)];
            *sum = sum.wrapping_add(digest(writes));
        }
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(number: u64, what: Payload) -> Write {
        Write::new(Dot { writer: 1, number }, number, 0, what)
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
        .map(|(what, number)| write(number, what))
        .collect();
        let reckoned =
            |contents: &Contents| contents.get("key").windows(2).filter(|pair| clash(pair)).count();
        for turn in 0..20 {
            let mut order: Vec<_> = (0..writes.len()).collect();
            order.sort_by_key(|at| mix(turn << 8 | *at as u64));
            for at in &order {
                contents.add("key", writes[*at].clone());
                assert_eq!(contents.clashes(), reckoned(&contents));
            }
            assert_eq!(contents.clashes(), 6);
            order.sort_by_key(|at| mix(!turn << 8 | *at as u64));
            for at in &order {
                assert_eq!(contents.remove("key", writes[*at].dot).as_ref(), Some(&writes[*at]));
                assert_eq!(contents.clashes(), reckoned(&contents));
            }
            assert_eq!((contents.len(), contents.bytes(), contents.digest()), (0, 0, 0));
            assert!(contents.by_hash.is_empty());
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
        assert_eq!(contents.surplus("key", &Payload::register(b"")), Some(Dot { writer: 1, number: 1 }));
    }

    #[test]
    fn stored_and_computed_range_hashes_are_equal() {
        let mut contents = Contents::default();
        for number in 1..3000 {
            contents.add(&format!("key {number}"), write(number, Payload::register(b"")));
        }
        let kept = contents.sums(HashRange::ALL);
        assert!(contents.sums.within(HashRange::ALL).is_some());
        contents.sums = HashTree::default();
        assert_eq!(contents.sums(HashRange::ALL), kept);
        assert_eq!(contents.within(HashRange::ALL.part(5).hashes()).count(), {
            let hashes = HashRange::ALL.part(5).hashes();
            (1..3000).filter(|number| hashes.contains(&hash_of(&format!("key {number}")))).count()
        });
    }

    #[test]
    fn expired_leases_are_found_on_time() {
        let mut contents = Contents::default();
        let at = |seconds| Time::from_start(std::time::Duration::from_secs(seconds));
        for until in [30, 10, 20] {
            contents.add("key", Write { until, ..write(until, Payload::element(&until.to_string())) });
            contents.end_at("key", Dot { writer: 1, number: until }, at(until));
        }
        assert_eq!(
            (contents.next_end(), contents.ended(at(20), 9).len(), contents.ended(at(20), 1).len()),
            (Some(at(10)), 2, 1)
        );
        contents.remove("key", Dot { writer: 1, number: 10 });
        assert_eq!(contents.next_end(), Some(at(20)));
        (contents.now, contents.epoch) = (at(5), 7);
        let (key, writes) = contents.keys.first_key_value().unwrap();
        assert_eq!(contents.left(key, writes), [15_000, 25_000]);
        assert_eq!(contents.entry("key").unwrap().ends, Some(30_007));
    }
}
