//! Who waits for which keys. All share one watch of the store, which allows fewer than there may be clients.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use thane::kv::{Kv, Update, Watch};
use tokio::sync::watch;

use super::flags;
use crate::ApiError;
use crate::consul::blocking::Changes;

#[derive(Debug, Default)]
pub(super) struct Waiting(Mutex<Places>);

#[derive(Debug, Default)]
struct Places {
    /// How often keys with a prefix may have changed.
    prefixes: BTreeMap<String, watch::Sender<u64>>,
    is_followed: bool,
}

impl Waiting {
    /// Notifications of changes to keys with this prefix, from now on.
    pub(super) fn watch(self: &Arc<Self>, store: &Kv, prefix: &str) -> Result<Place, ApiError> {
        let mut places = self.lock();
        if !places.is_followed {
            let changes = store.watch("").map_err(ApiError::internal)?;
            tokio::spawn(follow(Arc::downgrade(self), changes));
            places.is_followed = true;
        }
        let changes = places.prefixes.entry(prefix.to_owned()).or_default().subscribe();
        Ok(Place { changes, prefix: prefix.to_owned(), waiting: Arc::clone(self), store: store.clone() })
    }

    fn lock(&self) -> MutexGuard<'_, Places> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn changed(&self, key: &str) {
        let places = self.lock();
        if places.prefixes.is_empty() {
            return;
        }
        let key = flags::owner(key);
        let ends = (0..=key.len()).filter(|end| key.is_char_boundary(*end));
        for changes in ends.filter_map(|end| places.prefixes.get(&key[..end])) {
            changes.send_modify(|count| *count += 1);
        }
    }

    fn all_changed(&self) {
        self.lock().prefixes.values().for_each(|changes| changes.send_modify(|count| *count += 1));
    }
}

/// Tells of changes until the node stops, or nobody can ask any more.
async fn follow(waiting: Weak<Waiting>, mut changes: Watch) {
    while let Some(update) = changes.next().await {
        let Some(waiting) = waiting.upgrade() else { return };
        match update {
            Update::Is(entry) => waiting.changed(&entry.key),
            Update::Gone(key) => waiting.changed(&key),
            Update::Again => waiting.all_changed(),
            Update::Complete => {}
        }
    }
}

/// The place of one client that waits.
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
        // If the copy takes longer, the query reports the error.
        _ = self.store.loaded().await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = self.waiting.lock();
        // Its own receiver is still there.
        if places.prefixes.get(&self.prefix).is_some_and(|it| it.receiver_count() <= 1) {
            places.prefixes.remove(&self.prefix);
        }
    }
}
