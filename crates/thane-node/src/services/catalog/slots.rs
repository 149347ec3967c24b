//! A value that slow readers can hold without blocking anyone.
//!
//! With a plain `RwLock`, one reader that builds a large HTTP response blocks the writer, which
//! runs on the node's thread. The waiting writer then blocks every other reader, such as DNS. Here
//! the writer never queues for a lock. If a reader keeps the current slot busy, the writer
//! continues with a copy in the other slot, and new readers follow it there.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError};
use std::thread;
use std::time::Duration;

use crate::sync::{lock, read_lock};

/// The pause between attempts to lock a slot.
const RETRY_INTERVAL: Duration = Duration::from_micros(100);
/// The number of attempts before the writer makes a copy. Most readers finish much sooner than a
/// copy would.
const ATTEMPTS_IN_PLACE: u32 = 32;

#[derive(Debug, Default)]
pub(super) struct Slots<T> {
    copies: [RwLock<T>; 2],
    current: AtomicUsize,
    writing: Mutex<()>,
}

/// The exclusive right to change the value.
#[derive(Debug)]
pub(super) struct Writer<'a, T> {
    of: &'a Slots<T>,
    _exclusive: MutexGuard<'a, ()>,
}

impl<T: Clone + Default> Slots<T> {
    pub(super) fn new(value: T) -> Self {
        Self {
            copies: [RwLock::new(value), RwLock::default()],
            ..Self::default()
        }
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, T> {
        loop {
            let slot = self.current.load(Ordering::Acquire);
            let value = read_lock(&self.copies[slot]);
            if self.current.load(Ordering::Acquire) == slot {
                return value;
            }
        }
    }

    pub(super) fn writer(&self) -> Writer<'_, T> {
        Writer {
            of: self,
            _exclusive: lock(&self.writing),
        }
    }

    fn try_write(&self, slot: usize) -> Option<RwLockWriteGuard<'_, T>> {
        match self.copies[slot].try_write() {
            Ok(value) => Some(value),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }
}

impl<T: Clone + Default> Writer<'_, T> {
    /// Changes the value. This waits for readers only while both slots are in use.
    pub(super) fn change<R>(&mut self, change: impl FnOnce(&mut T) -> R) -> R {
        let slots = self.of;
        let current = slots.current.load(Ordering::Acquire);
        let spare = 1 - current;
        // Frees an outdated copy once its last reader has finished.
        drop(
            slots
                .try_write(spare)
                .map(|mut outdated| std::mem::take(&mut *outdated)),
        );
        let mut attempts = 0_u32;
        loop {
            if let Some(mut value) = slots.try_write(current) {
                return change(&mut value);
            }
            attempts = attempts.saturating_add(1);
            if attempts >= ATTEMPTS_IN_PLACE
                && let Some(mut copy) = slots.try_write(spare)
            {
                *copy = slots.read().clone();
                let result = change(&mut copy);
                slots.current.store(spare, Ordering::Release);
                return result;
            }
            thread::sleep(RETRY_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reader_keeps_its_snapshot_without_blocking_others() {
        let slots = Slots::new(vec![1]);
        for next in 2..6 {
            let slow = slots.read();
            slots.writer().change(|values| values.push(next));
            assert_eq!(
                (slow.last(), slots.read().last()),
                (Some(&(next - 1)), Some(&next))
            );
        }
        slots.writer().change(|values| values.push(6));
        assert_eq!(*slots.read(), [1, 2, 3, 4, 5, 6]);
        let copies = slots
            .copies
            .iter()
            .filter(|slot| !slot.read().unwrap().is_empty());
        assert_eq!(copies.count(), 1, "the outdated copy is freed");
    }

    #[test]
    fn readers_never_go_back_in_time() {
        const LAST: u32 = 200;
        let slots = Slots::new(1);
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut seen = 1;
                while seen < LAST {
                    let value = *slots.read();
                    assert!(value >= seen, "{value} after {seen}");
                    seen = value;
                    thread::yield_now();
                }
            });
            for step in 1..LAST {
                let _slow = (step % 20 == 0).then(|| slots.read());
                slots.writer().change(|value| *value += 1);
            }
        });
    }
}
