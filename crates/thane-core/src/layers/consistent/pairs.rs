//! The table of pairs, with an index for lookups and an index for listings.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::{fmt, mem};

use super::Pair;

/// Minimum number of free slots before the table is rebuilt to release memory.
const FREE_SLOTS_MIN: usize = 1024;

/// Pairs by key.
///
/// Every write looks its key up several times on each replica. A search in a tree compares dozens
/// of keys that are scattered over the heap, so lookups use a hash table.
#[derive(Clone, Default)]
pub(super) struct Pairs {
    slots: Vec<Option<Pair>>,
    free: Vec<usize>,
    #[expect(
        clippy::disallowed_types,
        reason = "it is never iterated, so its seed affects no result"
    )]
    by_hash: std::collections::HashMap<Arc<str>, usize>,
    in_order: BTreeMap<Arc<str>, usize>,
}

impl Pairs {
    pub(super) fn len(&self) -> usize {
        self.in_order.len()
    }

    pub(super) fn get(&self, key: &str) -> Option<&Pair> {
        self.slots[*self.by_hash.get(key)?].as_ref()
    }

    /// Returns the pairs from this bound on, in key order.
    pub(super) fn starting_at<'a>(
        &'a self,
        begin: Bound<&str>,
    ) -> impl Iterator<Item = &'a Pair> + use<'a> {
        let slots = self.in_order.range::<str, _>((begin, Bound::Unbounded));
        slots.filter_map(|(_, slot)| self.slots[*slot].as_ref())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Pair> {
        self.starting_at(Bound::Unbounded)
    }

    /// Stores a pair, and returns the previous pair with its key.
    pub(super) fn insert(&mut self, pair: Pair) -> Option<Pair> {
        let slot = self
            .by_hash
            .get(&pair.key)
            .copied()
            .unwrap_or_else(|| self.allocate(&pair.key));
        self.slots[slot].replace(pair)
    }

    fn allocate(&mut self, key: &Arc<str>) -> usize {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.by_hash.insert(Arc::clone(key), slot);
        self.in_order.insert(Arc::clone(key), slot);
        slot
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Pair> {
        let slot = self.by_hash.remove(key)?;
        self.in_order.remove(key);
        self.free.push(slot);
        let removed = self.slots[slot].take();
        if self.free.len() > FREE_SLOTS_MIN.max(3 * self.len()) {
            for pair in mem::take(self).slots.into_iter().flatten() {
                self.insert(pair);
            }
        }
        removed
    }
}

impl PartialEq for Pairs {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Pairs {}

impl fmt::Debug for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pair(key: usize, modified: u64) -> Pair {
        let key = key.to_string().into();
        let value = bytes::Bytes::new();
        Pair {
            key,
            value,
            flags: 0,
            created: 0,
            modified,
            lock_index: 0,
            holder: None,
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn it_behaves_like_a_map_and_its_size_follows_the_live_keys(
            runs in prop::collection::vec((any::<bool>(), 0..2000_usize, 0..3000_usize), 1..8),
        ) {
            let mut pairs = Pairs::default();
            let mut model = BTreeMap::new();
            for (revision, (inserts, first, count)) in (0..).zip(runs) {
                for pair in (first..first + count).map(|key| pair(key, revision)) {
                    prop_assert_eq!(pairs.get(&pair.key), model.get(&pair.key));
                    if inserts {
                        prop_assert_eq!(pairs.insert(pair.clone()), model.insert(pair.key.clone(), pair));
                    } else {
                        prop_assert_eq!(pairs.remove(&pair.key), model.remove(&pair.key));
                    }
                }
                prop_assert!(pairs.iter().eq(model.values()));
                prop_assert!(pairs.slots.len() <= 4 * model.len() + FREE_SLOTS_MIN);
            }
        }
    }
}
