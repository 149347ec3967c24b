//! Keeps the last listing of a query for as long as clients block on it. They share each update.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use thane_core::consistent::{ConsistentStore, Part};

use super::{Names, NamesQuery, differences};
use crate::access::Principal;
use crate::consistent::{ConsistentError, ConsistentKv, Usage, pages};
use crate::sync::lock;

/// How long a listing stays after a response. It spans the pause before a client's next request.
const LINGER: Duration = Duration::from_secs(15);

/// The lock is held during an update, which the other clients then reuse.
type Last = tokio::sync::Mutex<Option<Known>>;

#[derive(Debug)]
struct Known {
    names: Names,
    /// Revisions of different epochs may belong to different histories.
    epoch: u64,
    revision: u64,
}

/// The queries on which clients are blocking.
#[derive(Debug, Default)]
pub struct NamesWatches(Mutex<BTreeMap<NamesQuery, Weak<Last>>>);

/// One client's share in the last listing of a query.
#[derive(Debug)]
pub struct NamesWatch {
    query: NamesQuery,
    last: Arc<Last>,
}

impl NamesWatches {
    /// Joins the other clients of this query.
    pub fn watch(&self, query: &NamesQuery) -> NamesWatch {
        let mut all = lock(&self.0);
        let last = all.get(query).and_then(Weak::upgrade).unwrap_or_else(|| {
            let last = Arc::default();
            all.retain(|_, other| other.strong_count() > 0);
            all.insert(query.clone(), Arc::downgrade(&last));
            last
        });
        let query = query.clone();
        NamesWatch { query, last }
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
        let view = kv.node().view();
        let revision_min = view.follower().revision_min();
        let epoch = kv.read(ConsistentStore::position).epoch;
        let mut last = self.last.lock().await;
        if let Some(known) = last.as_ref()
            && known.epoch == epoch
            && known.revision >= revision_min
        {
            // Another listing may have raised the index since.
            let prefix = &self.query.prefix;
            let deleted_until = kv.replica().deleted_until(prefix);
            let part = Part::Prefix(Arc::clone(prefix));
            let raised = view.follower().raise_index(&part, deleted_until);
            let mut names = known.names.clone();
            names.changed = names.changed.max(raised);
            return Ok(names);
        }
        let known = last.as_ref().map_or_default(|it| &it.names.names[..]);
        let listing = kv.list_names(&self.query, principal, usage, pages::BYTES_MIN, known);
        let (names, revision) = listing.await?;
        *last = differences::is_comparable(&names.names).then(|| Known {
            names: names.clone(),
            epoch,
            revision,
        });
        Ok(names)
    }

    /// Keeps the listing for the client's next request.
    pub fn linger(self) {
        tokio::spawn(crate::task::boxed(async move {
            tokio::time::sleep(LINGER).await;
            drop(self);
        }));
    }
}
