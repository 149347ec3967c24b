//! The index from keys and sessions to the members that hold them.
//!
//! A change reports each watcher once, until its next poll arms it again. A key that thousands of
//! members watch therefore costs one step for each poll, however often it is written.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use thane_core::consistent::{ConsistentStore, DeletedTree, Part, SessionId};

/// One part of one subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Watcher {
    pub(super) subscriber: u64,
    pub(super) number: u64,
}

impl Watcher {
    pub(super) const fn new(subscriber: u64, number: u64) -> Self {
        Self { subscriber, number }
    }
}

/// What consecutive commands have changed.
#[derive(Debug, Clone, Copy)]
pub(in crate::consistent) struct Touched<'a> {
    pub(in crate::consistent) keys: &'a [Arc<str>],
    pub(in crate::consistent) trees: &'a [DeletedTree],
    /// The sessions that were opened or have ended.
    pub(in crate::consistent) sessions: &'a [SessionId],
    pub(in crate::consistent) renewed: &'a [SessionId],
}

#[derive(Debug)]
struct Interest {
    /// A revision at or after the last change.
    changed: u64,
    users: usize,
    armed: BTreeSet<Watcher>,
}

#[derive(Debug, Default)]
pub(super) struct Interests {
    keys: BTreeMap<Arc<str>, Interest>,
    prefixes: BTreeMap<Arc<str>, Interest>,
    /// The number of prefixes with each length, so that a key needs one lookup per length.
    lengths: BTreeMap<usize, usize>,
    /// `None` stands for the list of sessions.
    sessions: BTreeMap<Option<SessionId>, Interest>,
    /// The locks of those sessions, because a changed key no longer shows its former holder.
    holders: BTreeMap<Arc<str>, SessionId>,
}

fn acquire<K: Ord>(interests: &mut BTreeMap<K, Interest>, key: K, revision: u64) {
    let unused = Interest {
        changed: revision,
        users: 0,
        armed: BTreeSet::new(),
    };
    interests.entry(key).or_insert(unused).users += 1;
}

fn release<K: Ord>(interests: &mut BTreeMap<K, Interest>, key: &K, watcher: Watcher) {
    let Some(interest) = interests.get_mut(key) else {
        return;
    };
    interest.armed.remove(&watcher);
    interest.users -= 1;
    if interest.users == 0 {
        interests.remove(key);
    }
}

/// The entries whose names have this prefix.
fn under<'a, T>(
    map: &'a mut BTreeMap<Arc<str>, T>,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a Arc<str>, &'a mut T)> {
    let following = map.range_mut::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    following.take_while(move |(name, _)| name.starts_with(prefix))
}

impl Interests {
    pub(super) fn insert(&mut self, store: &ConsistentStore, part: &Part) {
        let revision = store.revision();
        match part {
            Part::Summary => {}
            Part::Key(key) => acquire(&mut self.keys, Arc::clone(key), revision),
            Part::Prefix(prefix) | Part::Changes(prefix) => {
                acquire(&mut self.prefixes, Arc::clone(prefix), revision);
                *self.lengths.entry(prefix.len()).or_default() += 1;
            }
            Part::Session(id) => {
                acquire(&mut self.sessions, Some(*id), revision);
                let locks = store.locks_of(*id).map(|key| (Arc::clone(key), *id));
                self.holders.extend(locks);
            }
            Part::SessionsOf(_) | Part::Sessions => acquire(&mut self.sessions, None, revision),
        }
    }

    pub(super) fn remove(&mut self, part: &Part, watcher: Watcher) {
        match part {
            Part::Summary => {}
            Part::Key(key) => release(&mut self.keys, key, watcher),
            Part::Prefix(prefix) | Part::Changes(prefix) => {
                release(&mut self.prefixes, prefix, watcher);
                let count = self.lengths.entry(prefix.len()).or_insert(1);
                *count -= 1;
                if *count == 0 {
                    self.lengths.remove(&prefix.len());
                }
            }
            Part::Session(id) => {
                release(&mut self.sessions, &Some(*id), watcher);
                if self.sessions.is_empty() {
                    self.holders.clear();
                }
            }
            Part::SessionsOf(_) | Part::Sessions => release(&mut self.sessions, &None, watcher),
        }
    }

    /// Makes the next change report this watcher. Returns a revision at or after the last change.
    pub(super) fn arm(&mut self, part: &Part, watcher: Watcher) -> u64 {
        let interest = match part {
            Part::Summary => None,
            Part::Key(key) => self.keys.get_mut(key),
            Part::Prefix(prefix) | Part::Changes(prefix) => self.prefixes.get_mut(prefix),
            Part::Session(id) => self.sessions.get_mut(&Some(*id)),
            Part::SessionsOf(_) | Part::Sessions => self.sessions.get_mut(&None),
        };
        interest.map_or(0, |interest| {
            interest.armed.insert(watcher);
            interest.changed
        })
    }

    /// Returns the armed watchers that these changes affect, and disarms them.
    pub(super) fn record(&mut self, store: &ConsistentStore, touched: Touched<'_>) -> Vec<Watcher> {
        let mut watchers = Vec::new();
        let mut fire = |interest: &mut Interest| {
            interest.changed = store.revision();
            watchers.extend(std::mem::take(&mut interest.armed));
        };
        let trees = touched.trees.iter().map(|tree| &tree.prefix);
        for key in touched.keys {
            self.keys.get_mut(key).map(&mut fire);
        }
        for name in touched.keys.iter().chain(trees.clone()) {
            let lengths = self.lengths.range(..=name.len());
            for prefix in lengths.filter_map(|(length, _)| name.get(..*length)) {
                self.prefixes.get_mut(prefix).map(&mut fire);
            }
        }
        for tree in trees {
            let inner = under(&mut self.keys, tree).chain(under(&mut self.prefixes, tree));
            inner.for_each(|(_, interest)| fire(interest));
        }

        let holders = self.update_holders(store, touched);
        let sessions = touched.sessions.iter().chain(touched.renewed);
        for id in sessions.chain(&holders) {
            self.sessions.get_mut(&Some(*id)).map(&mut fire);
        }
        if !touched.sessions.is_empty() {
            self.sessions.get_mut(&None).map(&mut fire);
        }
        watchers
    }

    /// Returns the watched sessions that held a changed key before, or hold it now.
    fn update_holders(&mut self, store: &ConsistentStore, touched: Touched<'_>) -> Vec<SessionId> {
        let mut affected = Vec::new();
        if self.sessions.is_empty() {
            return affected;
        }
        let mut deleted = Vec::new();
        for tree in touched.trees {
            let locks = under(&mut self.holders, &tree.prefix);
            deleted.extend(locks.map(|(key, _)| Arc::clone(key)));
        }
        for key in touched.keys.iter().chain(&deleted) {
            affected.extend(self.holders.remove(key));
            let holder = store.get(key).and_then(|pair| pair.holder);
            let holder = holder.map(|holder| holder.session);
            if let Some(id) = holder.filter(|id| self.sessions.contains_key(&Some(*id))) {
                self.holders.insert(Arc::clone(key), id);
                affected.push(id);
            }
        }
        affected
    }
}
