//! A set whose elements take turns.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

#[derive(Debug)]
pub(crate) struct Rotation<K> {
    waiting: BTreeSet<K>,
    last: Option<K>,
}

impl<K> Default for Rotation<K> {
    fn default() -> Self {
        Self {
            waiting: BTreeSet::new(),
            last: None,
        }
    }
}

impl<K: Ord + Copy> Rotation<K> {
    pub(crate) fn insert(&mut self, key: K) {
        self.waiting.insert(key);
    }

    pub(crate) fn remove(&mut self, key: K) {
        self.waiting.remove(&key);
    }

    /// Removes the next element in round-robin order, wrapping around at the end.
    pub(crate) fn pop_next(&mut self) -> Option<K> {
        let mut later = self
            .waiting
            .range((self.last.map_or(Unbounded, Excluded), Unbounded));
        let key = *later.next().or_else(|| self.waiting.first())?;
        self.last = Some(key);
        self.waiting.take(&key)
    }

    /// Removes the greatest element, out of turn.
    pub(crate) fn pop_last(&mut self) -> Option<K> {
        self.waiting.pop_last()
    }
}
