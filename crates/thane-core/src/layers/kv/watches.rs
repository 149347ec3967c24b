//! Watches: subscriptions to the changes of keys with a prefix.
//!
//! A watch queues keys, not changes. A slow reader gets the latest value of each key, once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;

use super::limits::CHANGES_WAITING_MAX;

#[derive(Debug, Clone, Default)]
pub(crate) struct Watches {
    next: u64,
    all: BTreeMap<u64, Queue>,
    /// The node has stopped.
    pub(crate) are_closed: bool,
    /// The current changes come from the first copy after joining.
    pub(crate) is_first_copy: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Wanted {
    /// All changes.
    #[default]
    All,
    /// Without the changes of the first copy after joining.
    RumorBody,
}

/// The queue of one watch.
#[derive(Debug, Clone, Default)]
struct Queue {
    prefix: String,
    wanted: Wanted,
    changed: BTreeSet<Arc<str>>,
    has_overflowed: bool,
    waker: Option<Waker>,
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
        self.all.insert(
            self.next,
            Queue {
                prefix: prefix.to_owned(),
                wanted,
                ..Queue::default()
            },
        );
        self.next
    }

    pub(crate) fn remove(&mut self, watch: u64) {
        self.all.remove(&watch);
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
        let wants = |watch: &&mut Queue| {
            key.starts_with(&watch.prefix) && (watch.wanted == Wanted::All || is_new)
        };
        for queue in self.all.values_mut().filter(wants) {
            if !queue.has_overflowed {
                queue.changed.insert(key.into());
                if queue.changed.len() > CHANGES_WAITING_MAX {
                    queue.changed = BTreeSet::new();
                    queue.has_overflowed = true;
                }
            }
            if let Some(waker) = queue.waker.take() {
                waker.wake();
            }
        }
    }

    /// Takes up to `most` changed keys.
    pub(crate) fn take(&mut self, watch: u64, most: usize) -> Changed {
        let Some(queue) = self.all.get_mut(&watch) else {
            return Changed::Keys(Vec::new());
        };
        if std::mem::take(&mut queue.has_overflowed) {
            return Changed::TooMany;
        }
        let keys = std::iter::from_fn(|| queue.changed.pop_first());
        Changed::Keys(keys.take(most).collect())
    }

    /// Registers the task to wake at the next change.
    pub(crate) fn wait(&mut self, watch: u64, waker: &Waker) {
        if let Some(queue) = self.all.get_mut(&watch) {
            queue.waker = Some(waker.clone());
        }
    }

    pub(crate) fn end(&mut self) {
        self.are_closed = true;
        self.wake_all();
    }

    pub(crate) fn wake_all(&mut self) {
        for waker in self.all.values_mut().filter_map(|queue| queue.waker.take()) {
            waker.wake();
        }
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
}
