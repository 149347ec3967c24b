//! What a voter's replica does for the partial replicas that follow it.

use thane_core::consistent::{Pairs, Position};
use tokio::time::Instant;

use super::{Contents, Replica};
use crate::consistent::partial::{Admission, Excerpt, Reader, Source};
use crate::sync::lock;
use crate::topics::authority::{Amendment, Wanted};

/// The poll of a partial replica, while a voter serves it.
#[derive(Debug)]
pub struct PartialPoll<'a> {
    replica: &'a Replica,
    position: Position,
    wanted: &'a Wanted,
    amendment: Option<&'a Amendment>,
    admission: Option<Admission>,
}

/// The keys with a prefix, at one revision.
#[derive(Debug, Clone)]
pub struct PrefixSnapshot {
    /// The revision.
    pub revision: u64,
    /// The keys.
    pub pairs: Pairs,
    /// A revision at or after the last deletion among them.
    pub deleted_until: u64,
}

impl Replica {
    /// Begins to serve a poll, and remembers its parts if it has an amendment.
    pub fn begin_poll<'a>(
        &'a self,
        reader: &Reader,
        position: Position,
        wanted: &'a Wanted,
        amendment: Option<&'a Amendment>,
        now: Instant,
    ) -> PartialPoll<'a> {
        let admission = self.contents(|Contents { store, .. }| {
            let mut subscribers = lock(&self.0.subscribers);
            subscribers.admit(store, reader, position.revision, wanted, amendment, now)
        });
        PartialPoll {
            replica: self,
            position,
            wanted,
            amendment,
            admission,
        }
    }

    /// Forgets the parts of the members that have stopped polling.
    pub fn forget_idle_members(&self, now: Instant) {
        lock(&self.0.subscribers).sweep(now);
    }

    /// The memory that the members' parts take, and its limit.
    pub(in crate::consistent) fn subscribed_bytes(&self) -> (usize, usize) {
        lock(&self.0.subscribers).usage()
    }

    #[cfg(test)]
    pub(in crate::consistent) fn subscribers(
        &self,
    ) -> std::sync::MutexGuard<'_, crate::consistent::partial::Subscribers> {
        lock(&self.0.subscribers)
    }

    /// Returns the keys with a prefix, unless this replica lacks commands up to that position.
    pub fn prefix_snapshot(&self, prefix: &str, position: Position) -> Option<PrefixSnapshot> {
        self.contents(|Contents { store, deleted, .. }| {
            let is_included = position == Position::default() || store.includes(position);
            is_included.then(|| PrefixSnapshot {
                revision: store.revision(),
                pairs: store.pairs_with(prefix),
                deleted_until: deleted.of_prefix(prefix),
            })
        })
    }
}

impl PartialPoll<'_> {
    /// Completes when the member needs a response.
    pub async fn ready(&mut self) {
        let is_whole = self.amendment.is_some_and(|it| it.is_whole);
        // The member repeats all its parts until it has learned that they are kept.
        let is_new = is_whole && self.admission.as_ref().is_some_and(|it| it.is_kept);
        if !is_new
            && !self.excerpt().has_changes()
            && let Some(admission) = &mut self.admission
        {
            // An error means that the set was dropped, which the member must learn too.
            _ = admission.changes.changed().await;
        }
    }

    /// Returns the changes up to the voter's current revision.
    pub fn excerpt(&self) -> Excerpt {
        self.replica.contents(|contents| {
            let source = Source {
                store: &contents.store,
                deleted: &contents.deleted,
                installed: contents.installed,
                expired: &contents.expired,
                outcome: &|revision| contents.outcome(revision),
                time: contents.leader_time(),
                sessions_changed: contents.sessions_changed,
            };
            let Some(amendment) = self.amendment else {
                return source.cut(self.position, self.wanted, &[]);
            };
            let subscribers = lock(&self.replica.0.subscribers);
            let admission = self.admission.as_ref();
            source.cut_amended(
                self.position,
                self.wanted,
                amendment,
                admission,
                &subscribers,
            )
        })
    }
}

impl Drop for PartialPoll<'_> {
    fn drop(&mut self) {
        if let Some(admission) = &self.admission {
            lock(&self.replica.0.subscribers).release(admission);
        }
    }
}
