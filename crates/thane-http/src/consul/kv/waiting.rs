//! The blocking queries on each prefix. They share one watch, because the number of clients may
//! exceed the store's limit on watches.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use thane::kv::{Kv, KvEvent, Watch};
use thane::sync::lock;
use thane::task::boxed;
use tokio::sync::watch;

use super::flags;
use crate::ApiError;
use crate::consul::blocking::Changes;

#[derive(Debug, Default)]
pub(super) struct Waiting(Mutex<Places>);

#[derive(Debug, Default)]
struct Places {
    /// The version of each watched prefix.
    prefixes: BTreeMap<String, watch::Sender<u64>>,
    /// The number of changes so far. Versions are drawn from this counter, so a prefix that is
    /// watched again never reuses a version for different contents.
    changes: u64,
    is_followed: bool,
}

impl Waiting {
    /// Subscribes to future changes of keys with this prefix.
    pub(super) fn watch(self: &Arc<Self>, store: &Kv, prefix: &str) -> Result<Place, ApiError> {
        let mut places = lock(&self.0);
        if !places.is_followed {
            let changes = store.watch("").map_err(ApiError::internal)?;
            tokio::spawn(boxed(follow(Arc::downgrade(self), changes)));
            places.is_followed = true;
        }
        let version = places.changes;
        let changes = places
            .prefixes
            .entry(prefix.to_owned())
            .or_insert_with(|| watch::Sender::new(version));
        let changes = changes.subscribe();
        Ok(Place {
            changes,
            prefix: prefix.to_owned(),
            waiting: Arc::clone(self),
            store: store.clone(),
        })
    }

    /// Returns the version of a watched prefix. The version changes shortly after any key with that
    /// prefix changes.
    pub(super) fn version(&self, prefix: &str) -> Option<u64> {
        lock(&self.0)
            .prefixes
            .get(prefix)
            .map(|changes| *changes.borrow())
    }

    fn changed(&self, key: &str) {
        let mut places = lock(&self.0);
        places.changes += 1;
        if places.prefixes.is_empty() {
            return;
        }
        let key = flags::owner(key);
        let ends = (0..=key.len()).filter(|end| key.is_char_boundary(*end));
        for changes in ends.filter_map(|end| places.prefixes.get(&key[..end])) {
            changes.send_replace(places.changes);
        }
    }

    fn all_changed(&self) {
        let mut places = lock(&self.0);
        places.changes += 1;
        for changes in places.prefixes.values() {
            changes.send_replace(places.changes);
        }
    }
}

/// Forwards changes until the node stops or the API is dropped.
async fn follow(waiting: Weak<Waiting>, mut changes: Watch) {
    while let Some(update) = changes.next().await {
        let Some(waiting) = waiting.upgrade() else {
            return;
        };
        match update {
            KvEvent::Put(entry) => waiting.changed(&entry.key),
            KvEvent::Deleted(key) => waiting.changed(&key),
            KvEvent::Reset => waiting.all_changed(),
            KvEvent::Synced => {}
        }
    }
}

/// The subscription of one blocking query.
#[derive(Debug)]
pub(super) struct Place {
    changes: watch::Receiver<u64>,
    prefix: String,
    waiting: Arc<Waiting>,
    store: Kv,
}

impl Changes for Place {
    async fn changed(&mut self) {
        Changes::changed(&mut self.changes).await;
        // If loading takes longer, the query reports the error.
        _ = self.store.loaded().await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = lock(&self.waiting.0);
        // This subscription's own receiver is still counted.
        if places
            .prefixes
            .get(&self.prefix)
            .is_some_and(|sender| sender.receiver_count() <= 1)
        {
            places.prefixes.remove(&self.prefix);
        }
    }
}
