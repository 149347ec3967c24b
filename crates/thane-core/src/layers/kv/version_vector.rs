//! The version vector of a replica: the dots (writer, number) that it has seen.
//!
//! It makes tombstones unnecessary: if a peer has a write whose dot was seen here but which is no longer present, the
//! write was deleted.

use std::collections::BTreeMap;
use std::ops::Range;

use super::limits::{OVERFLOW_MAX, WRITERS_MAX};
use super::messages::{Part, SHORT};
use super::overflow::Overflow;
use super::write::Dot;
use crate::util::copy_on_write::CopyOnWrite;
use crate::util::digest::mix;
use crate::util::interval_set::{GAPS_MAX, IntervalSet};

/// The number of parts in which replicas compare their vectors.
pub(crate) const PARTS: usize = 64;

#[derive(Debug, Clone)]
pub(crate) struct VersionVector {
    by_writer: CopyOnWrite<BTreeMap<u64, IntervalSet>>,
    /// A hash of each part.
    sums: [u64; PARTS],
    /// The lowest ranges of entries with too many gaps. They are not part of the hashes, because earlier releases drop them.
    pub(super) overflow: Overflow,
}

impl Default for VersionVector {
    fn default() -> Self {
        Self { by_writer: CopyOnWrite::default(), sums: [0; PARTS], overflow: Overflow::default() }
    }
}

/// Hashes a range of one writer's numbers. Hashes of adjacent ranges add up to the hash of their union, so adding a dot
/// changes the sum by that dot's hash.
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
        let numbers = dot.number..dot.number + 1;
        self.of(dot.writer).is_some_and(|seen| seen.has_all(&numbers)) || self.overflow.has(dot)
    }

    /// Whether another gap in this writer's entry would overflow.
    pub(crate) fn is_full(&self, writer: u64) -> bool {
        self.of(writer).is_some_and(|seen| seen.ranges().len() >= GAPS_MAX)
    }

    /// Changes a writer's entry. Returns true if it is different afterward.
    fn change(&mut self, writer: u64, change: impl FnOnce(&mut IntervalSet)) -> bool {
        let seen = self.by_writer.entry(writer).or_default();
        let before = digest_of_all(writer, seen);
        change(seen);
        let after = digest_of_all(writer, seen);
        self.has_changed(writer, after.wrapping_sub(before))
    }

    /// Updates the hashes after a writer's entry has changed by `by`. Returns false if the hashes are the same,
    /// for example because the whole change went to the overflow.
    fn has_changed(&mut self, writer: u64, mut by: u64) -> bool {
        if let Some(seen) = self.by_writer.get_mut(&writer) {
            if seen.ranges().len() > GAPS_MAX {
                for range in seen.keep_last(GAPS_MAX) {
                    by = by.wrapping_sub(digest(writer, &range));
                    self.overflow.add(writer, range);
                }
            }
            if seen.ranges().is_empty() {
                self.by_writer.remove(&writer);
            }
        }
        let sum = &mut self.sums[part_of(writer)];
        *sum = sum.wrapping_add(by);
        by != 0
    }

    /// Adds a dot. Returns true if it is new.
    pub(crate) fn add(&mut self, dot: Dot) -> bool {
        if self.has(dot) {
            return false;
        }
        let one = dot.number..dot.number + 1;
        let by = digest(dot.writer, &one);
        self.by_writer.entry(dot.writer).or_default().add(one);
        self.has_changed(dot.writer, by);
        true
    }

    /// Adds a set of a writer's numbers. Returns true if its entry has changed.
    pub(crate) fn add_all(&mut self, writer: u64, numbers: &IntervalSet) -> bool {
        let is_new =
            self.change(writer, |seen| numbers.ranges().iter().cloned().for_each(|range| seen.add(range)));
        for range in self.by_writer.get(&writer).into_iter().flat_map(IntervalSet::ranges) {
            self.overflow.remove(writer, range);
        }
        is_new
    }

    /// Marks dots as unseen.
    pub(crate) fn forget(&mut self, writer: u64, numbers: Range<u64>) {
        self.overflow.remove(writer, &numbers);
        let numbers = std::iter::once(numbers).collect();
        self.change(writer, |seen| *seen = seen.without(&numbers).into_iter().collect());
    }

    pub(crate) fn clear(&mut self) {
        self.overflow.clear();
        *self = Self { overflow: std::mem::take(&mut self.overflow), ..Self::default() };
    }

    pub(crate) fn writers(&self) -> usize {
        self.by_writer.len()
    }

    /// Whether the vector has reached twice its limits. It then accepts no more dots from other replicas, because
    /// forgetting any would revive deleted writes.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.writers() >= 2 * WRITERS_MAX || self.overflow.len() >= 2 * OVERFLOW_MAX
    }

    pub(crate) fn of(&self, writer: u64) -> Option<&IntervalSet> {
        self.by_writer.get(&writer)
    }

    /// Returns every dot that was seen.
    pub(crate) fn all(&self) -> Overflow {
        let mut all = self.overflow.clone();
        for (writer, numbers) in self.by_writer.iter() {
            numbers.ranges().iter().for_each(|range| all.add(*writer, range.clone()));
        }
        all
    }

    /// The page of a writer's overflow that begins at this dot.
    pub(crate) fn overflow_page(&self, from: Dot) -> Part {
        Part::Overflow { writer: from.writer, numbers: self.overflow.from(from).take(GAPS_MAX).collect() }
    }

    /// The hashes of the parts, truncated as on the wire.
    pub(crate) fn short_sums(&self) -> Vec<u64> {
        self.sums.iter().map(|sum| sum & SHORT).collect()
    }

    /// A digest of the vector.
    pub(crate) fn digest(&self) -> u64 {
        self.sums.iter().copied().fold(0, u64::wrapping_add)
    }

    /// Returns the entries of the parts whose hashes differ, adding whole parts until there are `many` entries.
    pub(crate) fn others(&self, sums: &[u64], many: usize) -> Vec<(u64, IntervalSet)> {
        let differs = |part: usize| sums.get(part) != Some(&(self.sums[part] & SHORT));
        let mut count = [0; PARTS];
        self.by_writer.keys().for_each(|writer| count[part_of(*writer)] += 1);
        let mut taken = [false; PARTS];
        let mut all = 0;
        for part in (0..PARTS).filter(|part| differs(*part)) {
            if all < many {
                (taken[part], all) = (true, all + count[part]);
            }
        }
        let writers = self.by_writer.iter().filter(|(writer, _)| taken[part_of(**writer)]);
        writers.map(|(writer, seen)| (*writer, seen.clone())).collect()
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
            prop_assert!(seen.others(&other.short_sums(), 99).is_empty());
            let gone = all[at];
            other.forget(gone.writer, gone.number..gone.number + 1);
            prop_assert!(!other.has(gone) && seen.digest() != other.digest());
            prop_assert_eq!(seen.others(&other.short_sums(), 99).iter().any(|(writer, _)| *writer == gone.writer), true);
            other.add(gone);
            prop_assert_eq!(seen.digest(), other.digest());
        }
    }

    #[test]
    fn dots_overflow_until_the_gaps_are_closed() {
        let mut seen = VersionVector::default();
        for number in 1..=GAPS_MAX as u64 {
            assert!(seen.add(Dot { writer: 1, number: 2 * number + 1 }));
        }
        let before = seen.digest();
        let [first, second] = [1, 2].map(|number| Dot { writer: 1, number });
        assert!(seen.add(first) && !seen.add(first));
        assert!(!seen.add_all(1, &std::iter::once(1..2).collect()), "replicas would compare forever");
        assert_eq!(seen.digest(), before);
        assert!(seen.add(Dot { writer: 1, number: 9999 }));
        assert!(seen.has(first) && !seen.has(second) && seen.has(Dot { writer: 1, number: 3 }));
        assert!(seen.add_all(1, &std::iter::once(1..9999).collect()));
        assert_eq!(seen.overflow.len(), 0);
    }
}
