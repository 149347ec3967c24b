//! Keeps the index of a listing from falling.
//!
//! The revision of a prefix's last deletion is only an upper bound. It differs between voters, and a
//! prefix inside a loaded one inherits that of the whole. A later load could find a lower bound.

use std::collections::BTreeMap;
use std::sync::Arc;

use thane_core::consistent::Part;

/// Maximum number of prefixes with their own record, which takes about 100 kB.
const PREFIXES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Indexes {
    by_prefix: BTreeMap<Arc<str>, u64>,
    /// The highest revision among the records that were dropped.
    of_others: u64,
}

impl Indexes {
    /// Returns the highest bound so far for a part, including this one.
    pub(super) fn raise(&mut self, part: &Part, deleted_until: u64) -> u64 {
        let Part::Prefix(prefix) = part else {
            return deleted_until;
        };
        let known = self.by_prefix.get(prefix).copied();
        let known = known.unwrap_or(self.of_others);
        if deleted_until <= known {
            return known;
        }
        self.by_prefix.insert(Arc::clone(prefix), deleted_until);
        if self.by_prefix.len() > PREFIXES_MAX {
            self.drop_lower_half();
        }
        deleted_until
    }

    fn drop_lower_half(&mut self) {
        let mut revisions: Vec<_> = self.by_prefix.values().copied().collect();
        let (_, median, _) = revisions.select_nth_unstable(PREFIXES_MAX / 2);
        self.of_others = self.of_others.max(*median);
        self.by_prefix.retain(|_, it| *it > self.of_others);
    }
}
