//! Collecting and sorting that compile to little code.
//!
//! Each call site of a standard sort gets its own copy of the algorithm, about 6 kB. Collecting
//! into a B-tree sorts too. Use these methods instead, unless a profile shows a difference.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Collects into B-trees by inserting one item at a time.
pub trait CollectExt: Iterator + Sized {
    /// Collects pairs into a map. For equal keys, the last value wins.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        map.extend(self);
        map
    }

    /// Collects the items into a set.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        set.extend(self);
        set
    }
}

impl<I: Iterator> CollectExt for I {}

/// Stable sorts that share one copy of the algorithm, by sorting indexes.
pub trait SortExt<T> {
    /// Like [`slice::sort_by`].
    fn sort_indirect_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn sort_indirect_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.sort_indirect_by(|a, b| key(a).cmp(&key(b)));
    }
}

impl<T> SortExt<T> for [T] {
    fn sort_indirect_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let swaps = swaps(self.len(), &|a, b| compare(&self[a], &self[b]));
        for (to, from) in swaps.into_iter().enumerate() {
            self.swap(to, from);
        }
    }
}

/// Returns, for each position in turn, the position to swap it with.
#[inline(never)]
fn swaps(length: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<_> = (0..length).collect();
    sources.sort_by(|a, b| compare(*a, *b));
    for to in 0..length {
        // An item that started at an earlier position has been swapped away from there.
        while sources[to] < to {
            sources[to] = sources[sources[to]];
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn results_match_the_standard_library(pairs: Vec<(u8, u8)>) {
            let pairs: Vec<_> = pairs.into_iter().map(|(key, value)| (key % 16, value)).collect();
            let items = pairs.iter().copied();
            prop_assert_eq!(items.clone().collect_map(), items.clone().collect());
            prop_assert_eq!(items.clone().collect_set(), items.collect());

            let mut expected = pairs.clone();
            expected.sort_by_key(|pair| pair.0);
            let mut sorted = pairs;
            sorted.sort_indirect_by_key(|pair| pair.0);
            prop_assert_eq!(sorted, expected);
        }
    }
}
