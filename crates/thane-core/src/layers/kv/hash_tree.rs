//! A hash tree (Merkle tree) over the keys, which lets two replicas find their differences in a few
//! steps.
//!
//! The leaves are ordered by the hashes of the keys. A range contains all keys whose hashes have a
//! common prefix, and has 64 child ranges. Hashes are summed instead of rehashed, so that a write
//! changes one number per level.

use std::ops::RangeInclusive;

use thane_wire::wire::{Byte, wire};

/// The number of children of each range.
pub(crate) const PARTS: usize = 1 << BITS;
const BITS: u32 = 6;
/// The depth of the tree.
const LEVELS: u8 = 10;
/// Ranges with fewer keys than this have no stored hash. It is computed on demand.
const UNSTORED_KEYS_MAX: usize = 1024;

/// The keys whose hashes begin with the same bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HashRange {
    level: u8,
    /// The common prefix: 6 bits for each level.
    start: u64,
}

wire! { struct HashRange { level: Byte, start } => is_valid }

impl HashRange {
    pub(crate) const ALL: Self = Self { level: 0, start: 0 };

    fn is_valid(self) -> bool {
        self.level <= LEVELS && self.start >> (BITS * u32::from(self.level)) == 0
    }

    /// The smallest range that contains this hash.
    pub(crate) fn around(hash: u64) -> Self {
        Self {
            level: LEVELS,
            start: hash >> (64 - BITS * u32::from(LEVELS)),
        }
    }

    pub(crate) fn hashes(self) -> RangeInclusive<u64> {
        let bits = BITS * u32::from(self.level);
        let first = if bits == 0 {
            0
        } else {
            self.start << (64 - bits)
        };
        first..=first | u64::MAX >> bits
    }

    pub(crate) fn is_smallest(self) -> bool {
        self.level == LEVELS
    }

    /// A child range.
    pub(crate) fn part(self, at: usize) -> Self {
        Self {
            level: self.level + 1,
            start: self.start << BITS | at as u64,
        }
    }

    /// The index of the child range that contains a hash.
    pub(crate) fn part_of(self, hash: u64) -> usize {
        (hash >> (64 - BITS * (u32::from(self.level) + 1))) as usize % PARTS
    }
}

/// The stored hashes of the upper levels.
#[derive(Debug, Clone, Default)]
pub(crate) struct HashTree {
    all: u64,
    /// `levels[l][r]` is the hash of range `r` at level `l + 1`.
    levels: Vec<Vec<u64>>,
}

impl HashTree {
    /// The root hash.
    pub(crate) fn all(&self) -> u64 {
        self.all
    }

    /// Adds a number to all ranges that contain this hash.
    pub(crate) fn add(&mut self, hash: u64, number: u64) {
        self.all = self.all.wrapping_add(number);
        for (level, sums) in (1_u32..).zip(&mut self.levels) {
            let sum = &mut sums[(hash >> (64 - BITS * level)) as usize];
            *sum = sum.wrapping_add(number);
        }
    }

    /// Whether this number of keys requires another level.
    pub(crate) fn is_coarse(&self, keys: usize) -> bool {
        keys >> (BITS as usize * self.levels.len()) > UNSTORED_KEYS_MAX
    }

    /// Adds a level, computed from all keys.
    pub(crate) fn refine(&mut self, keys: impl Iterator<Item = (u64, u64)>) {
        let level = self.levels.len() as u32 + 1;
        let mut sums = vec![0_u64; 1 << (BITS * level)];
        for (hash, number) in keys {
            let sum = &mut sums[(hash >> (64 - BITS * level)) as usize];
            *sum = sum.wrapping_add(number);
        }
        self.levels.push(sums);
    }

    /// The hashes of the child ranges, if they are stored.
    pub(crate) fn within(&self, span: HashRange) -> Option<&[u64]> {
        let at = (span.start as usize) << BITS;
        self.levels
            .get(usize::from(span.level))?
            .get(at..at + PARTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_in_one_range_of_each_level() {
        for hash in [0, 1, 0x0123_4567_89ab_cdef, u64::MAX] {
            let mut span = HashRange::ALL;
            assert_eq!(span.hashes(), 0..=u64::MAX);
            while !span.is_smallest() {
                span = span.part(span.part_of(hash));
                assert!(span.hashes().contains(&hash), "{span:?}");
                assert!(span.is_valid());
            }
            assert_eq!(span, HashRange::around(hash));
        }
        for (level, start) in [(11, 0), (0, 1), (1, 64)] {
            assert!(!HashRange { level, start }.is_valid());
        }
    }

    #[test]
    fn range_hashes_are_the_sums_of_their_key_hashes() {
        let keys = || {
            (0..5000_u64).map(|key| {
                (
                    crate::util::digest::mix(key),
                    crate::util::digest::mix(!key),
                )
            })
        };
        let mut sums = HashTree::default();
        keys().for_each(|(hash, number)| sums.add(hash, number));
        assert!(sums.is_coarse(5000) && sums.within(HashRange::ALL).is_none());
        sums.refine(keys());
        assert!(!sums.is_coarse(5000));
        sums.add(0, 1);
        sums.add(0, u64::MAX);
        let within = sums.within(HashRange::ALL).unwrap();
        for (at, sum) in within.iter().enumerate() {
            let hashes = HashRange::ALL.part(at).hashes();
            let expected = keys()
                .filter(|(hash, _)| hashes.contains(hash))
                .map(|(_, number)| number);
            assert_eq!(*sum, expected.fold(0, u64::wrapping_add));
        }
        assert_eq!(
            within.iter().copied().fold(0, u64::wrapping_add),
            sums.all()
        );
    }
}
