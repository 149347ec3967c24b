//! The tasks that watch keys for handlers, one for each pattern.
//!
//! A handler runs for each key that changes. If a key changes often, the handler gets its latest state. It does not run
//! for the keys that exist when it is first configured. If the agent has a data directory, the handler also runs after
//! a restart, for each key that has changed since the handler last processed it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thane::Node;
use thane::kv::{Entry, Kv, Update, Watch};
use thane_api::documents::store::value;
use thane_wire::rpc::KeyValue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tracing::warn;

use super::handled::{self, Fingerprint, HandledKeys, Receipt};
use super::{Store, matches};
use crate::events::event::AgentEvent;
use crate::events::hub::{Hub, News, Timing};

/// Maximum number of changes to one pattern that wait for scripts.
const WAITING_MAX: usize = 64;

/// A key change to be delivered to scripts.
#[derive(Debug, Clone)]
pub(crate) struct KeyChange {
    pub(crate) key: Arc<str>,
    /// The pattern that was watched.
    pub(crate) pattern: Arc<str>,
    /// The current value, or `None` if the key was deleted.
    pub(crate) value: Option<KeyValue>,
    /// Dropped when all scripts are done with the change.
    held: Arc<(OwnedSemaphorePermit, Option<Receipt>)>,
}

impl KeyChange {
    /// Records that a lane has run its scripts. A change that is dropped without this is repeated after a restart.
    pub(crate) fn handler_ran(&self) {
        if let Some(receipt) = &self.held.1 {
            receipt.handler_ran();
        }
    }
}

impl PartialEq for KeyChange {
    fn eq(&self, other: &Self) -> bool {
        (&self.key, &self.pattern, &self.value) == (&other.key, &other.pattern, &other.value)
    }
}

/// The patterns that are watched for handlers. Dropping this stops their tasks.
#[derive(Debug)]
pub(crate) struct Watched {
    /// The location of the records of handled keys, if the agent has a data directory.
    directory: Option<PathBuf>,
    tasks: JoinSet<()>,
    by_pattern: BTreeMap<String, (AbortHandle, Option<Arc<HandledKeys>>)>,
}

impl Watched {
    pub(crate) fn new(data_dir: Option<&Path>) -> Self {
        let directory = data_dir.map(|data_dir| data_dir.join(handled::DIRECTORY));
        Self { directory, tasks: JoinSet::new(), by_pattern: BTreeMap::new() }
    }

    /// Watches these patterns from now on, and no others. Existing watches continue.
    pub(crate) fn watch(&mut self, patterns: &BTreeSet<String>, node: &Node, hub: &Arc<Hub>) {
        let removed: Vec<_> =
            self.by_pattern.keys().filter(|pattern| !patterns.contains(*pattern)).cloned().collect();
        for (task, record) in removed.iter().filter_map(|pattern| self.by_pattern.remove(pattern)) {
            task.abort();
            if let Some(record) = record {
                record.close();
            }
        }
        if let Some(directory) = &self.directory {
            handled::remove_others(directory, patterns);
        }
        for pattern in patterns {
            if !self.by_pattern.contains_key(pattern) {
                self.start(pattern, node, hub);
            }
        }
        while self.tasks.try_join_next().is_some() {}
    }

    fn start(&mut self, pattern: &str, node: &Node, hub: &Arc<Hub>) {
        let record = self.directory.as_deref().map(|directory| HandledKeys::new(directory, pattern));
        let follower = Follower {
            pattern: pattern.into(),
            node: node.clone(),
            kv: Store::split(pattern).0.of(node),
            hub: Arc::clone(hub),
            record: record.clone(),
            places: Arc::new(Semaphore::new(WAITING_MAX)),
        };
        // Subscribe before the task runs, so that no change is missed.
        match follower.kv.watch_changes(follower.prefix()) {
            Ok(changes) => {
                let task = self.tasks.spawn(follower.run(changes));
                self.by_pattern.insert(pattern.to_owned(), (task, record));
            }
            Err(refused) => warn!(target: "agent", "The handler of {pattern} will never run: {refused}"),
        }
    }

    /// Stops watching, and saves which changes were handled. Handlers that finish later run again at the next start.
    pub(crate) async fn stop(mut self) {
        self.tasks.shutdown().await;
        for record in self.by_pattern.into_values().filter_map(|(_, record)| record) {
            // A failure is logged.
            _ = spawn_blocking(move || record.save_and_close()).await;
        }
    }
}

/// How often a follower with unconfirmed deletions checks whether the store has become current.
const STALE_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

/// Passes the changes of one pattern to the hub. Its methods return `None` when the node has stopped.
struct Follower {
    pattern: Arc<str>,
    node: Node,
    kv: Kv,
    hub: Arc<Hub>,
    record: Option<Arc<HandledKeys>>,
    places: Arc<Semaphore>,
}

impl Follower {
    fn keys(&self) -> &str {
        Store::split(&self.pattern).1
    }

    fn prefix(&self) -> &str {
        self.keys().trim_end_matches('*')
    }

    async fn run(self, mut changes: Watch) {
        let pattern = &self.pattern;
        if self.kv.status().await.is_err() {
            let is_shared = Store::split(pattern).0 == Store::Shared;
            let why = if is_shared { "this agent is not part of a cell" } else { "disable_kv is set" };
            warn!(target: "agent", "The handler of {pattern} will never run: {why}");
            return;
        }
        let Some(record) = &self.record else {
            while let Some(update) = changes.next().await
                && self.report(update).await.is_some()
            {}
            return;
        };
        // After a restart, the saved record determines which changes are new. On the first run, the store determines
        // that, since it knows which keys came from its initial copy.
        let changes = if record.load().await { None } else { Some(changes) };
        tokio::select! {
            _stopped = self.track(record, changes) => {}
            () = Arc::clone(record).keep_saving() => {}
        }
    }

    /// Keeps the record in sync with the store. Handlers run for `changes` if given, and otherwise for each difference from the record.
    async fn track(&self, record: &HandledKeys, mut changes: Option<Watch>) -> Option<()> {
        self.loaded().await?;
        let mut all = match self.kv.watch(self.prefix()) {
            Ok(all) => all,
            Err(refused) => {
                warn!(target: "agent", "The handler of {} will never run: {refused}", self.pattern);
                return None;
            }
        };
        // Recorded keys that the listing in progress has not included yet.
        let mut unlisted = record.keys();
        let mut is_listed = false;
        loop {
            #[allow(clippy::single_match_else, reason = "the two branches are equally important")]
            let update = match &mut changes {
                Some(changes) => tokio::select! {
                    // Mark the change as pending before recording it.
                    biased;
                    change = changes.next() => {
                        self.report(change?).await?;
                        continue;
                    }
                    update = all.next() => update?,
                },
                None => tokio::select! {
                    update = all.next() => update?,
                    () = tokio::time::sleep(STALE_CHECK_INTERVAL), if is_listed && !unlisted.is_empty() => Update::Complete,
                },
            };
            let is_complete = update == Update::Complete;
            is_listed = is_complete || is_listed && update != Update::Again;
            let keys = match update {
                Update::Is(Entry { key, .. }) | Update::Gone(key) => {
                    unlisted.remove(&key);
                    [key].into()
                }
                // A stale store may have lost its files, so a key that is missing from it was not necessarily deleted.
                Update::Complete if changes.is_none() && self.kv.freshness() != thane::Freshness::Current => {
                    [].into()
                }
                Update::Complete => std::mem::take(&mut unlisted),
                Update::Again => {
                    unlisted = record.keys();
                    continue;
                }
            };
            for key in keys.into_iter().filter(|key| matches(self.keys(), key)) {
                let place = self.ready().await?;
                let entry = self.kv.get(&key);
                if record.observe(&key, entry.as_ref().map(Fingerprint::of)) && changes.is_none() {
                    self.deliver(key, entry.as_ref(), place);
                }
            }
            if is_complete {
                record.complete();
            }
        }
    }

    async fn report(&self, update: Update) -> Option<()> {
        let (key, entry) = match update {
            Update::Is(entry) => (Arc::clone(&entry.key), Some(entry)),
            Update::Gone(key) => (key, None),
            Update::Complete | Update::Again => return Some(()),
        };
        if matches(self.keys(), &key) {
            let place = self.ready().await?;
            if let Some(record) = &self.record {
                record.observe(&key, entry.as_ref().map(Fingerprint::of));
            }
            self.deliver(key, entry.as_ref(), place);
        }
        Some(())
    }

    /// Waits for capacity for another change, and for the store to load, since scripts often read other keys.
    async fn ready(&self) -> Option<OwnedSemaphorePermit> {
        let place = Arc::clone(&self.places).acquire_owned().await.ok()?;
        self.loaded().await.map(|()| place)
    }

    /// Waits for the store to load. There is no timeout, since no client is waiting for a handler.
    async fn loaded(&self) -> Option<()> {
        tokio::select! {
            biased;
            () = async { while self.kv.loaded().await.is_err() { tokio::task::yield_now().await } } => Some(()),
            _ = self.node.stopped() => None,
        }
    }

    fn deliver(&self, key: Arc<str>, entry: Option<&Entry>, place: OwnedSemaphorePermit) {
        let held = Arc::new((place, self.record.as_ref().map(|record| record.begin(&key))));
        let (pattern, value) = (Arc::clone(&self.pattern), entry.map(|entry| value(&entry.value)));
        self.hub
            .publish(&News::new(AgentEvent::Key(KeyChange { key, pattern, value, held })), Timing::Coalesced);
    }
}
