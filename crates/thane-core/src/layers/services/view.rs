//! Lock-based read access to the catalog from any thread.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use bytes::Bytes;

use super::command::OwnRecord;
use super::contents::Contents;
use crate::api::freshness::Freshness;
use crate::api::member::Member;
use crate::layers::replication::{Published, Verdict};
use crate::util::sync::lock;
use crate::util::time::Time;

/// Read access to one member's catalog. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct View {
    contents: Arc<Mutex<Contents>>,
    freshness: Published,
}

/// A change since the previous call to [`View::take_changes`].
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// A member has joined, or its address, tags or status have changed.
    Member(Member),
    /// A member has left or was forgotten, and its records are removed.
    MemberGone(Arc<str>),
    /// A record was written.
    Written {
        /// The name of the member that it belongs to.
        owner: Arc<str>,
        /// The name of the record.
        id: Arc<str>,
        /// Its contents.
        record: Bytes,
    },
    /// A record was removed.
    Removed {
        /// The name of the member that it belonged to.
        owner: Arc<str>,
        /// The name of the record.
        id: Arc<str>,
    },
}

/// The limits of a replica's knowledge about other members.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Doubts {
    /// The members that are unreachable, have just crashed, or have failed while this node may be
    /// cut off. A member that enters or leaves this set is reported with [`Change::Member`].
    pub silent: Arc<BTreeSet<Arc<str>>>,
    /// The members that do not respond, but whose instances count as reachable.
    pub presumed: Arc<BTreeSet<Arc<str>>>,
    /// When this node last requested a [test](super::PortTestResult) of the service ports on both
    /// kinds of members. `None` unless it is cut off.
    pub port_test: Option<Time>,
    /// Empty, unless this node has restarted and misses most of its former members, along with
    /// their records. It then names up to ten of them.
    pub missing: Vec<Arc<str>>,
    /// Whether this node has restarted without remembering any member, and reaches no seed.
    pub misses_seeds: bool,
}

impl View {
    pub(super) fn change(&self) -> MutexGuard<'_, Contents> {
        lock(&self.contents)
    }

    /// Publishes the freshness. Holding the lock on `contents` keeps the reader from taking changes
    /// that the new value does not cover.
    pub(super) fn publish(&self, contents: &mut Contents, verdict: Verdict) {
        if self.freshness.set(verdict) {
            contents.notify_reader();
        }
    }

    /// Returns whether this replica is loading, current or stale. This takes no lock.
    pub fn freshness(&self, now: Time) -> Freshness {
        self.freshness.at(now)
    }

    /// Returns the number of times that this replica has finished loading. After the number
    /// increases, a reader with its own copy must apply one more [`View::take_changes`] to be up to
    /// date.
    pub fn loads(&self) -> u64 {
        self.freshness.loads()
    }

    /// Returns this member's records with their private data.
    pub fn own(&self) -> Vec<OwnRecord> {
        let contents = self.change();
        let own = contents.own.iter().map(|(id, own)| OwnRecord {
            id: Arc::clone(id),
            record: Some(own.record.clone()),
            private: own.private.clone(),
        });
        own.collect()
    }

    /// Returns the names of this member's records that have this prefix.
    pub fn own_names(&self, prefix: &str) -> Vec<Arc<str>> {
        let contents = self.change();
        let behind = contents
            .own
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        behind
            .map(|(id, _)| id)
            .take_while(|id| id.starts_with(prefix))
            .cloned()
            .collect()
    }

    /// Returns this replica's records of a member, by name. For the local member, these are the
    /// published records.
    pub fn of(&self, owner: &str) -> Vec<(Arc<str>, Bytes)> {
        let contents = self.change();
        let Some(owner) = contents.owner(owner) else {
            return Vec::new();
        };
        owner
            .ids()
            .filter_map(|id| Some((Arc::clone(id), owner.get(id)?.clone())))
            .collect()
    }

    /// Whether this member has caught up with a peer since it started. The reader is woken when
    /// this becomes true.
    pub fn is_compared(&self) -> bool {
        self.change().is_compared()
    }

    /// Returns all changes since the last call. The first call returns everything. Intended for a
    /// single reader.
    pub fn take_changes(&self) -> Vec<Change> {
        self.change().take_news()
    }

    /// Like [`View::take_changes`], but also returns the doubts at the same moment.
    pub fn take_changes_and_doubts(&self) -> (Vec<Change>, Doubts) {
        let mut contents = self.change();
        (contents.take_news(), contents.doubts.clone())
    }

    /// Waits for changes. Returns `None` once the node has stopped.
    pub fn poll_changed(&self, context: &mut Context<'_>) -> Poll<Option<()>> {
        let mut contents = self.change();
        if contents.has_news() {
            return Poll::Ready(Some(()));
        }
        if contents.is_over {
            return Poll::Ready(None);
        }
        contents.wake_later(context.waker());
        Poll::Pending
    }

    /// The node has stopped.
    pub fn close(&self) {
        let mut contents = self.change();
        contents.is_over = true;
        contents.wake();
    }
}
