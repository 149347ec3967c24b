//! The version vector of a replica: the dots (writer, number) that it has seen.
//!
//! It makes tombstones unnecessary: if a peer has a write whose dot was seen here but which is no
//! longer present, the write was deleted.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use thane_wire::DecodeError;

use super::limits::{OVERFLOW_MAX, WRITERS_MAX};
use super::messages::{Part, SHORT_HASH_MASK};
use super::overflow::Overflow;
use super::write::Dot;
use crate::util::copy_on_write::CopyOnWrite;
use crate::util::digest::mix;
use crate::util::interval_set::{GAPS_MAX, IntervalSet, NUMBER_MAX};
use crate::util::packed_table::{PackedRows, PackedTable, Row};
use crate::util::varint;

/// The number of parts in which replicas compare their vectors.
pub(crate) const PARTS: usize = 64;

/// An entry without gaps, as nearly all entries are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gapless {
    pub(super) writer: u64,
    /// One above the writer's highest number.
    pub(super) end: u64,
}

impl Gapless {
    pub(super) fn numbers(self) -> IntervalSet {
        std::iter::once(1..self.end).collect()
    }
}

impl Row for Gapless {
    fn key(&self) -> u64 {
        self.writer
    }

    fn digest(&self) -> u64 {
        digest(self.writer, &(1..self.end))
    }

    fn write(&self, out: &mut Vec<u8>) {
        varint::write(self.end, out);
    }

    fn read(writer: u64, bytes: &mut &[u8]) -> Option<Self> {
        let end = varint::read(bytes).filter(|end| (2..=NUMBER_MAX).contains(end))?;
        Some(Self { writer, end })
    }
}

#[derive(Debug, Clone)]
pub(crate) struct VersionVector {
    /// Each writer is in one of these two.
    gapless: CopyOnWrite<PackedTable<Gapless>>,
    with_gaps: CopyOnWrite<BTreeMap<u64, IntervalSet>>,
    /// The blocks of gapless entries that have not been passed to the journal since they changed.
    pub(super) changed_blocks: BTreeSet<u64>,
    /// A hash of each part.
    sums: [u64; PARTS],
    /// The lowest ranges of entries with too many gaps. They are not part of the hashes, which
    /// must match those of 0.1.4.
    pub(super) overflow: Overflow,
}

impl Default for VersionVector {
    fn default() -> Self {
        Self {
            gapless: CopyOnWrite::default(),
            with_gaps: CopyOnWrite::default(),
            changed_blocks: BTreeSet::new(),
            sums: [0; PARTS],
            overflow: Overflow::default(),
        }
    }
}

/// Hashes a range of one writer's numbers. Hashes of adjacent ranges add up to the hash of their
/// union, so adding a dot changes the sum by that dot's hash.
fn digest(writer: u64, range: &Range<u64>) -> u64 {
    let bound = |number: u64| mix(mix(writer) ^ number);
    bound(range.end).wrapping_sub(bound(range.start))
}

fn digest_of_all(writer: u64, numbers: &IntervalSet) -> u64 {
    let digests = numbers.ranges().iter().map(|range| digest(writer, range));
    digests.fold(0, u64::wrapping_add)
}

fn part_of(writer: u64) -> usize {
    mix(writer) as usize % PARTS
}

impl VersionVector {
    pub(crate) fn has(&self, dot: Dot) -> bool {
        let is_in_entry = match self.with_gaps.get(&dot.writer) {
            Some(seen) => seen.has_all(&(dot.number..dot.number + 1)),
            None => self
                .gapless
                .get(dot.writer)
                .any(|entry| dot.number < entry.end),
        };
        is_in_entry || self.overflow.has(dot)
    }

    /// Whether another gap in this writer's entry would overflow.
    pub(crate) fn is_full(&self, writer: u64) -> bool {
        self.with_gaps
            .get(&writer)
            .is_some_and(|seen| seen.ranges().len() >= GAPS_MAX)
    }

    /// Changes a writer's entry. Returns true if it is different afterward.
    fn change(&mut self, writer: u64, change: impl FnOnce(&mut IntervalSet)) -> bool {
        let mut seen = self.take(writer);
        let before = digest_of_all(writer, &seen);
        change(&mut seen);
        let by = digest_of_all(writer, &seen).wrapping_sub(before);
        self.store(writer, seen, by)
    }

    /// Returns a writer's entry, which must be passed to [`Self::store`] next.
    fn take(&mut self, writer: u64) -> IntervalSet {
        let with_gaps = self.with_gaps.remove(&writer);
        with_gaps
            .or_else(|| self.gapless.get(writer).next().map(Gapless::numbers))
            .unwrap_or_default()
    }

    /// Stores an entry whose hash has changed by `by`. Returns false if the hashes are the same as
    /// before, for example because the whole change went to the overflow.
    fn store(&mut self, writer: u64, mut seen: IntervalSet, mut by: u64) -> bool {
        if seen.ranges().len() > GAPS_MAX {
            for range in seen.keep_last(GAPS_MAX) {
                by = by.wrapping_sub(digest(writer, &range));
                self.overflow.add(writer, range);
            }
        }
        let gapless = match *seen.ranges() {
            [] => None,
            [Range { start: 1, end }] => Some(Gapless { writer, end }),
            _ => {
                self.with_gaps.insert(writer, seen);
                None
            }
        };
        self.changed_blocks
            .extend(self.gapless.set(writer, gapless.as_slice()));
        self.add_to_hash(writer, by);
        by != 0
    }

    fn add_to_hash(&mut self, writer: u64, by: u64) {
        let sum = &mut self.sums[part_of(writer)];
        *sum = sum.wrapping_add(by);
    }

    /// Adds a dot. Returns true if it is new.
    pub(crate) fn add(&mut self, dot: Dot) -> bool {
        if self.has(dot) {
            return false;
        }
        let one = dot.number..dot.number + 1;
        let by = digest(dot.writer, &one);
        let mut seen = self.take(dot.writer);
        seen.add(one);
        self.store(dot.writer, seen, by);
        true
    }

    /// Adds a set of a writer's numbers. Returns true if its entry has changed.
    pub(crate) fn add_all(&mut self, writer: u64, numbers: &IntervalSet) -> bool {
        let is_new = self.change(writer, |seen| {
            numbers
                .ranges()
                .iter()
                .cloned()
                .for_each(|range| seen.add(range));
        });
        if self.overflow.len() > 0 {
            for range in self.of(writer).unwrap_or_default().into_owned().ranges() {
                self.overflow.remove(writer, range);
            }
        }
        is_new
    }

    /// Appends a persisted block of gapless entries.
    pub(super) fn restore_block(
        &mut self,
        start: u64,
        entries: &PackedRows<Gapless>,
    ) -> Result<(), DecodeError> {
        self.gapless.restore(start, entries)?;
        for entry in entries.iter() {
            self.add_to_hash(entry.writer, entry.digest());
        }
        Ok(())
    }

    /// Marks dots as unseen.
    pub(crate) fn forget(&mut self, writer: u64, numbers: Range<u64>) {
        self.overflow.remove(writer, &numbers);
        let numbers = std::iter::once(numbers).collect();
        self.change(writer, |seen| {
            *seen = seen.without(&numbers).into_iter().collect();
        });
    }

    pub(crate) fn clear(&mut self) {
        self.overflow.clear();
        *self = Self {
            overflow: std::mem::take(&mut self.overflow),
            ..Self::default()
        };
    }

    pub(crate) fn writers(&self) -> usize {
        self.gapless.len() + self.with_gaps.len()
    }

    /// Whether the vector has reached twice its limits. It then accepts no more dots from other
    /// replicas, because forgetting any would revive deleted writes.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.writers() >= 2 * WRITERS_MAX || self.overflow.len() >= 2 * OVERFLOW_MAX
    }

    pub(crate) fn of(&self, writer: u64) -> Option<Cow<'_, IntervalSet>> {
        let with_gaps = self.with_gaps.get(&writer).map(Cow::Borrowed);
        with_gaps.or_else(|| {
            self.gapless
                .get(writer)
                .next()
                .map(|entry| Cow::Owned(entry.numbers()))
        })
    }

    pub(super) fn gapless(&self) -> &PackedTable<Gapless> {
        &self.gapless
    }

    pub(super) fn with_gaps(&self) -> &BTreeMap<u64, IntervalSet> {
        &self.with_gaps
    }

    /// Returns every dot that was seen.
    pub(crate) fn all(&self) -> Overflow {
        let mut all = self.overflow.clone();
        for entry in self.gapless.iter() {
            all.add(entry.writer, 1..entry.end);
        }
        for (writer, numbers) in self.with_gaps.iter() {
            numbers
                .ranges()
                .iter()
                .for_each(|range| all.add(*writer, range.clone()));
        }
        all
    }

    /// The page of a writer's overflow that begins at this dot.
    pub(crate) fn overflow_page(&self, from: Dot) -> Part {
        Part::Overflow {
            writer: from.writer,
            numbers: self.overflow.from(from).take(GAPS_MAX).collect(),
        }
    }

    /// The hashes of the parts, truncated as on the wire.
    pub(crate) fn short_sums(&self) -> Vec<u64> {
        self.sums.iter().map(|sum| sum & SHORT_HASH_MASK).collect()
    }

    /// A digest of the vector.
    pub(crate) fn digest(&self) -> u64 {
        self.sums.iter().copied().fold(0, u64::wrapping_add)
    }

    /// Returns the entries of the parts whose hashes differ, adding whole parts until there are
    /// `many` entries.
    pub(crate) fn differing_entries(&self, sums: &[u64], many: usize) -> Vec<(u64, IntervalSet)> {
        self.differing(sums, many, &self.gapless)
    }

    /// Like [`Self::differing_entries`], but leaves out the gapless entries.
    pub(super) fn differing_entries_with_gaps(
        &self,
        sums: &[u64],
        many: usize,
    ) -> Vec<(u64, IntervalSet)> {
        self.differing(sums, many, &PackedTable::default())
    }

    fn differing(
        &self,
        sums: &[u64],
        many: usize,
        gapless: &PackedTable<Gapless>,
    ) -> Vec<(u64, IntervalSet)> {
        let mut count = [0; PARTS];
        for writer in gapless
            .iter()
            .map(|entry| entry.writer)
            .chain(self.with_gaps.keys().copied())
        {
            count[part_of(writer)] += 1;
        }
        let mut taken = [false; PARTS];
        let mut all = 0;
        for part in
            (0..PARTS).filter(|part| sums.get(*part) != Some(&(self.sums[*part] & SHORT_HASH_MASK)))
        {
            taken[part] = all < many;
            all += count[part];
        }

        let gapless = gapless.iter().filter(|entry| taken[part_of(entry.writer)]);
        let mut entries: Vec<_> = gapless
            .map(|entry| (entry.writer, entry.numbers()))
            .collect();
        let with_gaps = self
            .with_gaps
            .iter()
            .filter(|(writer, _)| taken[part_of(**writer)]);
        entries.extend(with_gaps.map(|(writer, seen)| (*writer, seen.clone())));
        entries.sort_by_key(|(writer, _)| *writer);
        entries
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The hashes depend only on the dots, not on the order in which they were added.
        #[test]
        fn the_same_writes_give_the_same_hashes(
            mut dots in prop::collection::vec((0_u64..5, 1_u64..40), 1..60),
            turn in 0_usize..60,
        ) {
            let mut seen = VersionVector::default();
            let all: Vec<_> = dots.iter().map(|(writer, number)| Dot { writer: *writer, number: *number }).collect();
            for (at, dot) in all.iter().enumerate() {
                prop_assert_eq!(seen.add(*dot), !all[..at].contains(dot));
            }
            let at = turn % dots.len();
            dots.rotate_left(at);
            let mut other = VersionVector::default();
            for (writer, number) in &dots {
                other.add_all(*writer, &std::iter::once(*number..*number + 1).collect());
            }
            prop_assert_eq!(seen.short_sums(), other.short_sums());
            prop_assert!(seen.differing_entries(&other.short_sums(), 99).is_empty());
            let gone = all[at];
            other.forget(gone.writer, gone.number..gone.number + 1);
            prop_assert!(!other.has(gone) && seen.digest() != other.digest());
            prop_assert_eq!(seen.differing_entries(&other.short_sums(), 99).iter().any(|(writer, _)| *writer == gone.writer), true);
            other.add(gone);
            prop_assert_eq!(seen.digest(), other.digest());
        }
    }

    #[test]
    fn dots_overflow_until_the_gaps_are_closed() {
        let mut seen = VersionVector::default();
        for number in 1..=GAPS_MAX as u64 {
            assert!(seen.add(Dot {
                writer: 1,
                number: 2 * number + 1
            }));
        }
        let before = seen.digest();
        let [first, second] = [1, 2].map(|number| Dot { writer: 1, number });
        assert!(seen.add(first) && !seen.add(first));
        assert!(
            !seen.add_all(1, &std::iter::once(1..2).collect()),
            "replicas would compare forever"
        );
        assert_eq!(seen.digest(), before);
        assert!(seen.add(Dot {
            writer: 1,
            number: 9999
        }));
        assert!(
            seen.has(first)
                && !seen.has(second)
                && seen.has(Dot {
                    writer: 1,
                    number: 3
                })
        );
        assert!(seen.add_all(1, &std::iter::once(1..9999).collect()));
        assert_eq!(seen.overflow.len(), 0);
    }
}
