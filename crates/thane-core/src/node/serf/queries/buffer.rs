//! Deduplication of recent queries.

use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of queries remembered for deduplication, across all Lamport times.
pub(crate) const QUERIES_REMEMBERED_MAX: usize = 1 << 16;

/// Recently seen queries, by Lamport time.
#[derive(Debug)]
pub(crate) struct QueryBuffer {
    slots: BTreeMap<u64, BTreeSet<u32>>,
    size: u64,
    remembered: usize,
    min_time: u64,
    /// The Lamport time of the newest accepted query.
    newest: u64,
}

impl QueryBuffer {
    pub(crate) fn new(size: u64) -> Self {
        Self {
            slots: BTreeMap::new(),
            size,
            remembered: 0,
            min_time: 0,
            newest: 0,
        }
    }

    /// Treats queries before this time as history, such as those that a Serf snapshot recorded in a
    /// previous run.
    pub(crate) fn ignore_before(&mut self, time: u64) {
        self.min_time = self.min_time.max(time);
    }

    /// The newest time at which a query was accepted or skipped as history.
    pub(crate) fn newest(&self) -> u64 {
        self.newest.max(self.min_time.saturating_sub(1))
    }

    /// The number of remembered queries.
    pub(crate) fn remembered(&self) -> usize {
        self.remembered
    }

    /// Returns whether the query is new, or `None` if it is too old to check. `clock` must already
    /// be past `ltime`.
    pub(crate) fn admit(&mut self, ltime: u64, id: u32, clock: u64) -> Option<bool> {
        let oldest = clock.saturating_sub(self.size).max(self.min_time);
        if ltime < oldest {
            return None;
        }
        while let Some(first) = self.slots.first_entry()
            && *first.key() < oldest
        {
            self.remembered -= first.remove().len();
        }
        let news = self.slots.entry(ltime).or_default().insert(id);
        self.remembered += usize::from(news);
        self.newest = self.newest.max(ltime);
        while self.remembered > QUERIES_REMEMBERED_MAX
            && let Some((ltime, ids)) = self.slots.pop_first()
        {
            self.remembered -= ids.len();
            self.min_time = self.min_time.max(ltime + 1);
        }
        Some(news)
    }
}
