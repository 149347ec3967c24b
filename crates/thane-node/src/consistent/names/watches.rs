//! Keeps the last listing of a query for as long as clients block on it. They share each update.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use thane_core::consistent::ConsistentStore;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::{Names, NamesQuery, differences};
use crate::access::Principal;
use crate::consistent::{ConsistentError, ConsistentKv, Usage, pages};
use crate::memory;
use crate::sync::lock;

/// How long a listing stays after a response. It spans the pause before a client's next request.
const LINGER: Duration = Duration::from_secs(15);
/// Maximum memory for the listings of all queries. It is enough for several of the largest.
const BYTES_MAX: usize = 64 << 20;
/// They take at most this share (1/n) of the memory limit, which is a quarter of what the keys get.
const MEMORY_SHARE: u64 = 16;
/// The memory that a name takes besides its text: a pointer, a length and two counters.
const NAME_BYTES: usize = 32;

/// The result of a query's last update.
#[derive(Debug, Default)]
struct Last {
    known: Option<Known>,
    /// The last failure, and when it ended.
    failure: Option<(ConsistentError, Instant)>,
}

#[derive(Debug)]
struct Known {
    names: Names,
    /// Revisions of different epochs may belong to different histories.
    epoch: u64,
    revision: u64,
    _memory: OwnedSemaphorePermit,
}

impl Last {
    /// Returns the result for a client that arrived at this time and needs this revision, unless that
    /// takes another update. Clients that have waited for a failed update share its error, because
    /// they would otherwise time out one after another.
    fn result(
        &self,
        arrived: Instant,
        epoch: u64,
        revision_min: u64,
    ) -> Option<Result<&Known, &ConsistentError>> {
        let is_current = |it: &&Known| it.epoch == epoch && it.revision >= revision_min;
        if let Some(known) = self.known.as_ref().filter(is_current) {
            return Some(Ok(known));
        }
        let (error, ended) = self.failure.as_ref()?;
        (*ended > arrived).then_some(Err(error))
    }
}

/// The lock is held during an update, which the other clients then reuse.
type Shared = tokio::sync::Mutex<Last>;

/// The queries on which clients are blocking.
#[derive(Debug)]
pub struct NamesWatches {
    queries: Mutex<BTreeMap<NamesQuery, Weak<Shared>>>,
    /// One permit for each byte that listings may take.
    memory: Arc<Semaphore>,
}

/// One client's share in the last listing of a query.
#[derive(Debug)]
pub struct NamesWatch {
    query: NamesQuery,
    last: Arc<Shared>,
    memory: Arc<Semaphore>,
}

impl Default for NamesWatches {
    fn default() -> Self {
        Self::with_memory(BYTES_MAX.min(memory::share(MEMORY_SHARE)))
    }
}

impl NamesWatches {
    /// Keeps listings up to this total size. Clients of further queries fetch all names each time.
    pub fn with_memory(bytes: usize) -> Self {
        Self {
            queries: Mutex::default(),
            memory: Arc::new(Semaphore::new(bytes)),
        }
    }

    /// Joins the other clients of this query.
    pub fn watch(&self, query: &NamesQuery) -> NamesWatch {
        let mut all = lock(&self.queries);
        let last = all.get(query).and_then(Weak::upgrade).unwrap_or_else(|| {
            let last = Arc::default();
            all.retain(|_, other| other.strong_count() > 0);
            all.insert(query.clone(), Arc::downgrade(&last));
            last
        });
        NamesWatch {
            query: query.clone(),
            last,
            memory: Arc::clone(&self.memory),
        }
    }
}

impl NamesWatch {
    /// Like [`ConsistentKv::names`], but fetches only the differences from the last listing.
    ///
    /// # Errors
    /// No voter has listed the names.
    pub async fn names(
        &self,
        kv: &ConsistentKv,
        principal: &Principal,
        usage: Usage,
    ) -> Result<Names, ConsistentError> {
        let revision_min = kv.node().view().follower().revision_min();
        let epoch = kv.read(ConsistentStore::position).epoch;
        let arrived = Instant::now();
        let mut last = self.last.lock().await;
        if let Some(result) = last.result(arrived, epoch, revision_min) {
            let known = result.map_err(Clone::clone)?;
            // Another listing may have raised the index since.
            let deleted = kv.last_deletion(&self.query, 0, known.revision);
            let mut names = known.names.clone();
            names.changed = names.changed.max(deleted);
            return Ok(names);
        }
        let known = last.known.as_ref().map_or_default(|it| &it.names.names[..]);
        let listing = kv.list_names(&self.query, principal, usage, pages::BYTES_MIN, known);
        let listing = listing.await;
        let (names, revision) =
            listing.inspect_err(|error| last.failure = Some((error.clone(), Instant::now())))?;
        // The old listing returns its memory first.
        *last = Last::default();
        last.known = self.reserve(&names).map(|memory| Known {
            names: names.clone(),
            epoch,
            revision,
            _memory: memory,
        });
        Ok(names)
    }

    /// Returns the memory for a listing, if it is available and the listing is worth keeping.
    fn reserve(&self, Names { names, .. }: &Names) -> Option<OwnedSemaphorePermit> {
        if !differences::is_comparable(names) {
            return None;
        }
        let bytes: usize = names.iter().map(|name| name.len() + NAME_BYTES).sum();
        let memory = Arc::clone(&self.memory);
        memory.try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }

    /// Keeps the listing for the client's next request.
    pub fn linger(self) {
        tokio::spawn(crate::task::boxed(async move {
            tokio::time::sleep(LINGER).await;
            drop(self);
        }));
    }
}
