//! The bytes that the requests of one lane may reserve, and the requests that wait for them.

use std::collections::{BTreeMap, BTreeSet};

/// The space in each lane, which is also the size of the largest request.
pub(super) const LANE_BYTES: usize = 8 << 20;
/// The additional space for slow clients, and as much again for those that wait for it.
pub(super) const SLOW_BYTES: usize = 16 << 20;

/// A request that waits for a [`Share`]. Later requests have higher numbers.
pub(super) type Waiter = u64;

#[derive(Debug)]
pub(super) struct Space {
    pub(super) fast: Share,
    pub(super) slow: Share,
    /// For the bytes that have already arrived from clients that wait for `slow`.
    pub(super) parked: Share,
    last_waiter: Waiter,
}

impl Default for Space {
    fn default() -> Self {
        Self {
            fast: Share::new(LANE_BYTES),
            slow: Share::new(SLOW_BYTES),
            parked: Share::new(SLOW_BYTES),
            last_waiter: 0,
        }
    }
}

impl Space {
    pub(super) const fn new_waiter(&mut self) -> Waiter {
        self.last_waiter += 1;
        self.last_waiter
    }

    /// Returns a request whose wait has just ended.
    pub(super) fn poll_granted(&mut self) -> Option<Waiter> {
        self.fast.grant_next().or_else(|| self.slow.grant_next())
    }

    pub(super) fn reserved_bytes(&self) -> usize {
        let shares = [&self.fast, &self.slow, &self.parked];
        shares.iter().map(|share| share.size - share.free).sum()
    }

    pub(super) fn waiting(&self) -> usize {
        self.fast.waiting.len() + self.slow.waiting.len()
    }
}

/// Bytes that are granted in the order of the requests.
#[derive(Debug)]
pub(super) struct Share {
    size: usize,
    free: usize,
    waiting: BTreeMap<Waiter, usize>,
    /// The waiters that have been granted their bytes, but do not know it yet.
    granted: BTreeSet<Waiter>,
}

impl Share {
    const fn new(size: usize) -> Self {
        Self {
            size,
            free: size,
            waiting: BTreeMap::new(),
            granted: BTreeSet::new(),
        }
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Reserves bytes if that passes no waiter.
    pub(super) fn try_take(&mut self, bytes: usize) -> bool {
        let is_free = !self.has_waiters() && bytes <= self.free;
        if is_free {
            self.free -= bytes;
        }
        is_free
    }

    pub(super) const fn give_back(&mut self, bytes: usize) {
        self.free += bytes;
    }

    pub(super) fn wait(&mut self, waiter: Waiter, bytes: usize) {
        self.waiting.insert(waiter, bytes);
    }

    /// Whether the bytes that a waiter has asked for are now its own. This is true only once.
    pub(super) fn take_granted(&mut self, waiter: Waiter) -> bool {
        self.granted.remove(&waiter)
    }

    pub(super) fn cancel(&mut self, waiter: Waiter, bytes: usize) {
        self.waiting.remove(&waiter);
        if self.take_granted(waiter) {
            self.give_back(bytes);
        }
    }

    fn grant_next(&mut self) -> Option<Waiter> {
        let first = self.waiting.first_entry()?;
        self.free = self.free.checked_sub(*first.get())?;
        let (waiter, _) = first.remove_entry();
        self.granted.insert(waiter);
        Some(waiter)
    }
}
