//! Watches: subscriptions to the changes of keys with a prefix.
//!
//! All watches of a prefix share one log, in which each has a cursor, so the cost of a change does
//! not grow with them. The log has each key once, so a slow reader gets only its latest value.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::task::Waker;

use super::limits::CHANGES_WAITING_MAX;

#[derive(Debug, Clone, Default)]
pub(crate) struct Watches {
    next: u64,
    all: BTreeMap<u64, Cursor>,
    /// The logs by prefix, for each kind of [`Wanted`]. A busy prefix never overflows a quiet one.
    logs: [BTreeMap<String, Log>; 3],
    /// The node has stopped.
    pub(crate) are_closed: bool,
    /// The current changes come from the first copy after joining.
    pub(crate) is_first_copy: bool,
    /// Whether a watch other than a display has been notified since this was last reset.
    pub(crate) has_notified: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Wanted {
    /// All changes.
    #[default]
    All,
    /// Without the changes of the first copy after joining.
    RumorBody,
    /// The same, for a display that need not survive a crash.
    Display,
}

#[derive(Debug, Clone)]
struct Cursor {
    prefix: String,
    wanted: Wanted,
    /// The number of the last change that was taken.
    taken: u64,
}

/// The changed keys that some watch has not taken yet.
#[derive(Debug, Clone, Default)]
struct Log {
    keys: BTreeMap<u64, Arc<str>>,
    numbers: BTreeMap<Arc<str>, u64>,
    last: u64,
    /// The last change that was removed from the log.
    forgotten: u64,
    /// Each watch with its position, slowest first.
    readers: BTreeSet<(u64, u64)>,
    wakers: BTreeMap<u64, Waker>,
}

impl Log {
    fn push(&mut self, key: &str) {
        let key = Arc::<str>::from(key);
        self.last += 1;
        if let Some(earlier) = self.numbers.insert(Arc::clone(&key), self.last) {
            self.keys.remove(&earlier);
        }
        self.keys.insert(self.last, key);
        self.trim();
        self.wake();
    }

    fn trim(&mut self) {
        let taken = self.readers.first().map_or(0, |(taken, _)| *taken);
        while let Some(oldest) = self.keys.first_entry()
            && (*oldest.key() <= taken || self.numbers.len() > CHANGES_WAITING_MAX)
        {
            self.forgotten = *oldest.key();
            self.numbers.remove(&oldest.remove());
        }
    }

    fn wake(&mut self) {
        std::mem::take(&mut self.wakers)
            .into_values()
            .for_each(Waker::wake);
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Changed {
    Keys(Vec<Arc<str>>),
    /// The queue has overflowed, so all keys must be read again.
    TooMany,
}

impl Watches {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn add(&mut self, prefix: &str, wanted: Wanted) -> u64 {
        self.next += 1;
        let prefix = prefix.to_owned();
        let log = self.logs[wanted as usize]
            .entry(prefix.clone())
            .or_default();
        let taken = log.last;
        log.readers.insert((taken, self.next));
        self.all.insert(
            self.next,
            Cursor {
                prefix,
                wanted,
                taken,
            },
        );
        self.next
    }

    pub(crate) fn remove(&mut self, watch: u64) {
        let Some(cursor) = self.all.remove(&watch) else {
            return;
        };
        let logs = &mut self.logs[cursor.wanted as usize];
        let Some(log) = logs.get_mut(&cursor.prefix) else {
            return;
        };
        log.readers.remove(&(cursor.taken, watch));
        log.wakers.remove(&watch);
        log.trim();
        if log.readers.is_empty() {
            logs.remove(&cursor.prefix);
        }
    }

    fn find(&mut self, watch: u64) -> Option<(&mut Cursor, &mut Log)> {
        let cursor = self.all.get_mut(&watch)?;
        let log = self.logs[cursor.wanted as usize].get_mut(&cursor.prefix)?;
        Some((cursor, log))
    }

    /// Queues a changed key for the watches of its prefix.
    pub(crate) fn changed(&mut self, key: &str) {
        self.wake(key, !self.is_first_copy);
    }

    /// Handles the removal of a write that a newer write was hiding. The key's value is unchanged;
    /// only the conflict ends.
    pub(crate) fn conflict_ended(&mut self, key: &str) {
        self.wake(key, false);
    }

    /// Wakes only the watches that cover the key.
    fn wake(&mut self, key: &str, is_new: bool) {
        let kinds = if is_new { self.logs.len() } else { 1 };
        for (kind, logs) in self.logs[..kinds].iter_mut().enumerate() {
            // Each step shortens the bound, so other prefixes cost next to nothing.
            let mut end = Bound::Included(key);
            while let Some((prefix, log)) = logs
                .range_mut::<str, _>((Bound::Unbounded, end))
                .next_back()
            {
                let common = prefix.chars().zip(key.chars()).take_while(|(a, b)| a == b);
                let length = common.map(|(same, _)| same.len_utf8()).sum::<usize>();
                end = if length == prefix.len() {
                    log.push(key);
                    self.has_notified |= kind != Wanted::Display as usize;
                    Bound::Excluded(&key[..length])
                } else {
                    Bound::Included(&key[..length])
                };
            }
        }
    }

    /// Takes up to `most` changed keys.
    pub(crate) fn take(&mut self, watch: u64, most: usize) -> Changed {
        let Some((cursor, log)) = self.find(watch) else {
            return Changed::Keys(Vec::new());
        };
        log.readers.remove(&(cursor.taken, watch));
        let changed = if cursor.taken < log.forgotten {
            cursor.taken = log.last;
            Changed::TooMany
        } else {
            let mut keys = Vec::new();
            for (number, key) in log.keys.range(cursor.taken + 1..).take(most) {
                cursor.taken = *number;
                keys.push(Arc::clone(key));
            }
            keys.sort_unstable();
            Changed::Keys(keys)
        };
        log.readers.insert((cursor.taken, watch));
        log.trim();
        changed
    }

    /// Registers the task to wake at the next change.
    pub(crate) fn wait(&mut self, watch: u64, waker: &Waker) {
        if let Some((_, log)) = self.find(watch) {
            log.wakers.insert(watch, waker.clone());
        }
    }

    pub(crate) fn end(&mut self) {
        self.are_closed = true;
        self.wake_all();
    }

    pub(crate) fn wake_all(&mut self) {
        self.logs
            .iter_mut()
            .flat_map(BTreeMap::values_mut)
            .for_each(Log::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(changed: Changed) -> Vec<String> {
        match changed {
            Changed::Keys(keys) => keys.iter().map(ToString::to_string).collect(),
            Changed::TooMany => vec!["too many".to_owned()],
        }
    }

    #[test]
    fn a_key_that_changes_often_waits_once() {
        let mut watches = Watches::default();
        let watch = watches.add("config/", Wanted::All);
        for key in ["config/b", "config/a", "other", "config/b"] {
            watches.changed(key);
        }
        assert_eq!(keys(watches.take(watch, 1)), ["config/a"]);
        assert_eq!(keys(watches.take(watch, 9)), ["config/b"]);
        assert_eq!(keys(watches.take(watch, 9)), [""; 0]);
    }

    #[test]
    fn an_unread_watch_stays_within_its_limit() {
        let mut watches = Watches::default();
        let watch = watches.add("", Wanted::All);
        for key in 0..=CHANGES_WAITING_MAX + 5 {
            watches.changed(&key.to_string());
        }
        assert_eq!(keys(watches.take(watch, 9)), ["too many"]);
        assert_eq!(keys(watches.take(watch, 9)), [""; 0]);
        watches.changed("a");
        assert_eq!(keys(watches.take(watch, 9)), ["a"]);
    }

    #[test]
    fn watches_share_a_log_and_see_exactly_their_prefix() {
        let mut watches = Watches::default();
        let prefixes = ["", "a", "a", "aa", "aä", "aö", "aöx", "aöz", "b"];
        let all = prefixes.map(|prefix| watches.add(prefix, Wanted::All));
        let logged = |watches: &Watches| {
            watches.logs[0]
                .values()
                .map(|log| log.keys.len())
                .sum::<usize>()
        };
        watches.changed("aöy");
        assert_eq!(logged(&watches), 3);
        for (watch, prefix) in all.into_iter().zip(prefixes) {
            assert_eq!(
                keys(watches.take(watch, 9)) == ["aöy"],
                "aöy".starts_with(prefix),
                "{prefix}"
            );
        }
        assert_eq!(logged(&watches), 0);
    }
}
