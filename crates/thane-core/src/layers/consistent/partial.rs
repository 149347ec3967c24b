//! Stores that hold only some [parts](Part) of the consistent keys.
//!
//! Commands cannot be applied to such a store, because a transaction may depend on any key. A voter
//! sends it the results instead.
//!
//! A key that the store does not cover must never look absent. The ordinary accessors therefore
//! panic if a caller reads a part that it has not asked for. Those whose names begin with `cached`
//! are for callers that can do without an answer.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use thane_wire::wire::{Most, wire};

use super::limits::{CAPACITY_MAX, EPOCHS_MAX};
use super::{ConsistentStore, Coverage, Epoch, LockDelay, Pair, Pairs, Part, Session, SessionId};

/// Everything about a store at one revision, except for its keys and sessions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    revision: u64,
    /// Empty if the receiver has them.
    epochs: Vec<(Epoch, u64)>,
    capacity: u64,
    totals: Totals,
}

/// The size of the full store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    sessions: u64,
}

wire! {
    struct Summary { revision, epochs: Most<EPOCHS_MAX>, capacity, totals }
    struct Totals { keys, bytes, sessions }
}

impl Summary {
    /// The revision.
    pub const fn revision(&self) -> u64 {
        self.revision
    }
}

#[doc(hidden)]
impl ConsistentStore {
    /// The parts that this store holds, or `None` if it holds everything.
    pub fn coverage(&self) -> Option<&Coverage> {
        self.coverage.as_deref()
    }

    /// Whether this part may be read.
    pub fn covers(&self, part: &Part) -> bool {
        self.coverage().is_none_or(|it| it.contains(part))
    }

    /// Like [`ConsistentStore::covers`], for a key.
    pub fn covers_key(&self, key: &str) -> bool {
        self.coverage().is_none_or(|it| it.of_key(key).is_some())
    }

    /// Returns the pairs with this prefix. It takes microseconds for any number of keys.
    pub fn pairs_with(&self, prefix: &str) -> Pairs {
        self.assert_prefix(prefix);
        self.pairs.with_prefix(prefix)
    }

    /// Returns the sessions of a member.
    pub fn sessions_of(&self, member: &str) -> impl Iterator<Item = (SessionId, &Session)> {
        self.assert_part(|| Part::SessionsOf(member.into()));
        let own = self
            .sessions
            .iter()
            .filter(move |(_, it)| it.member == member);
        own.map(|(id, session)| (*id, session))
    }

    /// Returns the lock delays of a key or a prefix.
    pub fn delays_in(&self, part: &Part) -> impl Iterator<Item = (&Arc<str>, &LockDelay)> {
        self.assert_part(|| part.clone());
        let from = |text: &Arc<str>| {
            let bounds = (Bound::Included(&**text), Bound::Unbounded);
            self.delays.range::<str, _>(bounds)
        };
        let following = part.text().map(from).into_iter().flatten();
        following.take_while(move |(key, _)| part.has_key(key))
    }

    /// The number of sessions in the cluster.
    pub fn session_count(&self) -> usize {
        self.totals
            .map_or(self.sessions.len(), |totals| totals.sessions as usize)
    }

    /// The pairs that are in memory.
    pub const fn cached_pairs(&self) -> &Pairs {
        &self.pairs
    }

    /// Like [`ConsistentStore::list`], for the pairs that are in memory.
    pub fn cached_list<'a>(
        &'a self,
        prefix: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = &'a Pair> {
        let begin = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        self.pairs
            .starting_at(begin)
            .take_while(move |pair| pair.key.starts_with(prefix))
    }

    /// Returns a session if it is in memory. It may have ended.
    pub fn cached_session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(&id)
    }

    /// Returns the locks that are in memory, with their sessions.
    pub fn cached_locks(&self) -> impl Iterator<Item = &(SessionId, Arc<str>)> {
        self.locks.iter()
    }

    /// Summarizes this store for a replica that is in this epoch.
    pub fn summary(&self, known_epoch: Option<u64>) -> Summary {
        let is_known = known_epoch == Some(self.epochs.last());
        Summary {
            revision: self.revision,
            epochs: if is_known {
                Vec::new()
            } else {
                self.epochs.to_list()
            },
            capacity: self.capacity,
            totals: Totals {
                keys: self.len() as u64,
                bytes: self.bytes() as u64,
                sessions: self.session_count() as u64,
            },
        }
    }

    pub fn set_summary(&mut self, summary: Summary) {
        if !summary.epochs.is_empty() || summary.revision == 0 {
            self.epochs = summary.epochs.into();
        }
        self.revision = summary.revision;
        self.capacity = summary.capacity.min(CAPACITY_MAX as u64);
        // Callers add to these numbers.
        let bytes = summary.totals.bytes.min(2 * CAPACITY_MAX as u64);
        self.totals = Some(Totals {
            bytes,
            ..summary.totals
        });
    }

    pub fn set_coverage(&mut self, coverage: Arc<Coverage>) {
        self.coverage = Some(coverage);
    }

    /// Removes the coverage, so that it can be changed without a copy.
    pub fn take_coverage(&mut self) -> Arc<Coverage> {
        self.coverage.take().unwrap_or_default()
    }

    /// Replaces or removes a pair, and returns the previous pair.
    pub fn set_pair(&mut self, key: &Arc<str>, pair: Option<Pair>) -> Option<Pair> {
        self.replace(key, pair)
    }

    /// Removes the pairs with this prefix, without visiting them.
    pub fn remove_pairs(&mut self, prefix: &str) {
        self.pairs = self.pairs.without_prefix(prefix);
        self.locks.retain(|(_, key)| !key.starts_with(prefix));
    }

    /// Replaces or removes a session, but not its locks.
    pub fn set_session(&mut self, id: SessionId, session: Option<Session>) {
        match session {
            Some(session) => _ = self.sessions.insert(id, session),
            None => _ = self.sessions.remove(&id),
        }
    }

    /// Replaces all lock delays, and returns the previous ones.
    pub fn set_delays(
        &mut self,
        delays: BTreeMap<Arc<str>, LockDelay>,
    ) -> BTreeMap<Arc<str>, LockDelay> {
        std::mem::replace(&mut self.delays, delays)
    }
}

impl ConsistentStore {
    #[track_caller]
    pub(super) fn assert_part(&self, part: impl FnOnce() -> Part) {
        if let Some(coverage) = self.coverage() {
            let part = part();
            assert!(
                coverage.contains(&part),
                "{part:?} was read from a partial replica that does not cover it"
            );
        }
    }

    #[track_caller]
    pub(super) fn assert_prefix(&self, prefix: &str) {
        if self
            .coverage()
            .is_some_and(|it| it.of_prefix(prefix).is_none())
        {
            self.assert_part(|| Part::Prefix(prefix.into()));
        }
    }

    /// A key may also be read as one of the locks of a session.
    #[track_caller]
    pub(super) fn assert_key(&self, key: &str) {
        if self.covers_key(key) {
            return;
        }
        let holder = self.pairs.get(key).and_then(|pair| pair.holder);
        if !holder.is_some_and(|holder| self.sessions.contains_key(&holder.session)) {
            self.assert_part(|| Part::Key(key.into()));
        }
    }

    /// A session may also be read as one of the sessions of its member.
    #[track_caller]
    pub(super) fn assert_session(&self, id: SessionId) {
        if self.coverage.is_some() && !self.sessions.contains_key(&id) {
            self.assert_part(|| Part::Session(id));
        }
    }
}
