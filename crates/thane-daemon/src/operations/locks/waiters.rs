//! Counts the clients of this agent that wait for each lock, for `doctor`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use thane::sync::lock;

#[derive(Debug, Default)]
pub(crate) struct Waiters(Mutex<BTreeMap<String, u64>>);

/// Counts as a waiter until it is dropped.
pub(super) struct Waiter<'a> {
    waiters: &'a Waiters,
    name: &'a str,
}

impl Waiters {
    pub(super) fn enter<'a>(&'a self, name: &'a str) -> Waiter<'a> {
        *lock(&self.0).entry(name.to_owned()).or_default() += 1;
        Waiter {
            waiters: self,
            name,
        }
    }

    /// The lock with the most waiters, and their number.
    pub(crate) fn longest_queue(&self) -> Option<(String, u64)> {
        let counts = lock(&self.0);
        let (name, count) = counts.iter().max_by_key(|(_, count)| **count)?;
        Some((name.clone(), *count))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut counts = lock(&self.waiters.0);
        match counts.get_mut(self.name) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = counts.remove(self.name),
        }
    }
}
