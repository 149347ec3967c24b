//! The tasks that watch keys for handlers, one for each pattern.
//!
//! A handler runs for each key that changes. If a key changes often, the handler gets its latest
//! state. It does not run for the keys that exist when it is first configured. If the agent has a
//! data directory, the handler also runs after a restart, for each key that has changed since the
//! handler last processed it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use thane::access::Principal;
use thane::blocking::spawn_blocking;
use thane::consistent::{Part, Scope, Usage};
use thane::kv::{Entry, Kv, KvEvent, Watch};
use thane::task::boxed;
use thane::{CollectExt, Node};
use thane_api::documents::store::value;
use thane_api::key_space::KeySpace;
use thane_wire::rpc::KeyValue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tracing::warn;

use super::handled::{self, Fingerprint, HandledKeys, Receipt};
use super::{PairUpdate, PairWatch, matches, split};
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
    /// Distinguishes this change from other changes of the key, also after a restart.
    pub(crate) version: u64,
    /// Dropped when all scripts are done with the change.
    held: Arc<(OwnedSemaphorePermit, Option<Receipt>)>,
}

impl KeyChange {
    /// Records that a lane has run its scripts. A change that is dropped without this is repeated
    /// after a restart.
    pub(crate) fn handler_ran(&self) {
        if let Some(receipt) = &self.held.1 {
            receipt.handler_ran();
        }
    }

    /// Records that a lane has left its scripts for the next start, whatever other lanes have run.
    pub(crate) fn defer(&self) {
        if let Some(receipt) = &self.held.1 {
            receipt.defer();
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
    /// The key space of `kv:` filters.
    default_space: Option<KeySpace>,
    tasks: JoinSet<()>,
    by_pattern: BTreeMap<String, (AbortHandle, Option<Arc<HandledKeys>>)>,
}

impl Watched {
    pub(crate) fn new(data_dir: Option<&Path>, default_space: Option<KeySpace>) -> Self {
        let directory = data_dir.map(|data_dir| data_dir.join(handled::DIRECTORY));
        Self {
            directory,
            default_space,
            tasks: JoinSet::new(),
            by_pattern: BTreeMap::new(),
        }
    }

    fn is_consistent(&self, pattern: &str) -> bool {
        let (word, _keys) = split(pattern).unwrap_or_default();
        word == "consistent" || word == "kv" && self.default_space == Some(KeySpace::Consistent)
    }

    /// Each key space has its own record, so that a change of the setting does not look like the
    /// deletion of all keys.
    fn record_name(&self, pattern: &str) -> String {
        if self.is_consistent(pattern) {
            format!("consistent {pattern}")
        } else {
            pattern.to_owned()
        }
    }

    /// Watches these patterns from now on, and no others. Existing watches continue.
    pub(crate) fn watch(&mut self, patterns: &BTreeSet<String>, node: &Node, hub: &Arc<Hub>) {
        let removed: Vec<_> = self
            .by_pattern
            .keys()
            .filter(|pattern| !patterns.contains(*pattern))
            .cloned()
            .collect();
        for (task, record) in removed
            .iter()
            .filter_map(|pattern| self.by_pattern.remove(pattern))
        {
            task.abort();
            if let Some(record) = record {
                record.close();
            }
        }
        if let Some(directory) = &self.directory {
            handled::remove_others(
                directory,
                &patterns.iter().map(|it| self.record_name(it)).collect_set(),
            );
        }
        for pattern in patterns {
            if !self.by_pattern.contains_key(pattern) {
                self.start(pattern, node, hub);
            }
        }
        while self.tasks.try_join_next().is_some() {}
    }

    fn start(&mut self, pattern: &str, node: &Node, hub: &Arc<Hub>) {
        let record = self
            .directory
            .as_deref()
            .map(|directory| HandledKeys::new(directory, &self.record_name(pattern)));
        let follower = Follower {
            pattern: pattern.into(),
            node: node.clone(),
            kv: if is_shared(pattern) {
                node.shared()
            } else {
                node.kv()
            },
            hub: Arc::clone(hub),
            record: record.clone(),
            places: Arc::new(Semaphore::new(WAITING_MAX)),
        };
        if self.is_consistent(pattern) {
            self.by_pattern.insert(
                pattern.to_owned(),
                (self.tasks.spawn(boxed(follower.run_consistent())), record),
            );
            return;
        }
        // Subscribe before the task runs, so that no change is missed.
        match follower.kv.watch_changes(follower.prefix()) {
            Ok(changes) => {
                let task = self.tasks.spawn(boxed(follower.run(changes)));
                self.by_pattern.insert(pattern.to_owned(), (task, record));
            }
            Err(refused) => {
                warn!(target: "agent", "The handler of {pattern} will never run: {refused}");
            }
        }
    }

    /// Stops watching, and saves which changes were handled. Handlers that finish later run again
    /// at the next start.
    pub(crate) async fn stop(mut self) {
        self.tasks.shutdown().await;
        for record in self
            .by_pattern
            .into_values()
            .filter_map(|(_, record)| record)
        {
            // A failure is logged.
            _ = spawn_blocking(move || record.save_and_close()).await;
        }
    }
}

fn is_shared(pattern: &str) -> bool {
    matches!(split(pattern), Some(("shared", _)))
}

/// How often a follower checks whether a replica that it cannot rely on has become current.
const STALE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Passes the changes of one pattern to the hub. Its methods return `None` when the node has
/// stopped.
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
        split(&self.pattern).unwrap_or_default().1
    }

    fn prefix(&self) -> &str {
        self.keys().trim_end_matches('*')
    }

    async fn run(self, mut changes: Watch) {
        let pattern = &self.pattern;
        if self.kv.status().await.is_err() {
            let why = if is_shared(pattern) {
                "this agent is not part of a cell"
            } else {
                "disable_kv is set"
            };
            warn!(target: "agent", "The handler of {pattern} will never run: {why}");
            return;
        }
        let Some(record) = &self.record else {
            while let Some(update) = changes.next().await
                && self.report(update).await.is_some()
            {}
            return;
        };
        // After a restart, the saved record determines which changes are new. On the first run, the
        // store determines that, since it knows which keys came from its initial copy.
        let changes = if record.load().await {
            None
        } else {
            Some(changes)
        };
        tokio::select! {
            _stopped = self.track(record, changes) => {}
            () = Arc::clone(record).keep_saving() => {}
        }
    }

    /// Keeps the record in sync with the store. Handlers run for `changes` if given, and otherwise
    /// for each difference from the record.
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
            #[allow(
                clippy::single_match_else,
                reason = "the two branches are equally important"
            )]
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
                    () = sleep(STALE_CHECK_INTERVAL), if is_listed && !unlisted.is_empty() => KvEvent::Synced,
                },
            };
            let is_complete = update == KvEvent::Synced;
            is_listed = is_complete || is_listed && update != KvEvent::Reset;
            let keys = match update {
                KvEvent::Put(Entry { key, .. }) | KvEvent::Deleted(key) => {
                    unlisted.remove(&key);
                    [key].into()
                }
                // A stale store may have lost its files, so a key that is missing from it was not
                // necessarily deleted.
                KvEvent::Synced
                    if changes.is_none() && self.kv.freshness() != thane::Freshness::Current =>
                {
                    [].into()
                }
                KvEvent::Synced => mem::take(&mut unlisted),
                KvEvent::Reset => {
                    unlisted = record.keys();
                    continue;
                }
            };
            for key in keys.into_iter().filter(|key| matches(self.keys(), key)) {
                let place = self.ready().await?;
                let entry = self.kv.get(&key);
                let state = entry.as_ref().map(Fingerprint::of);
                if record.observe(&key, state) && changes.is_none() {
                    self.deliver(key, entry.map(|entry| value(&entry.value)), state, place);
                }
            }
            if is_complete {
                record.complete();
            }
        }
    }

    async fn report(&self, update: KvEvent) -> Option<()> {
        let (key, entry) = match update {
            KvEvent::Put(entry) => (Arc::clone(&entry.key), Some(entry)),
            KvEvent::Deleted(key) => (key, None),
            KvEvent::Synced | KvEvent::Reset => return Some(()),
        };
        if matches(self.keys(), &key) {
            let place = self.ready().await?;
            let state = entry.as_ref().map(Fingerprint::of);
            if let Some(record) = &self.record {
                record.observe(&key, state);
            }
            self.deliver(key, entry.map(|entry| value(&entry.value)), state, place);
        }
        Some(())
    }

    async fn run_consistent(self) {
        let mut has_warned = false;
        let parts = [Part::Prefix(self.prefix().into())];
        let kv = loop {
            match self.node.consistent_parts(&parts, Usage::Client).await {
                Ok(kv) => break kv,
                Err(error) if !mem::replace(&mut has_warned, true) => {
                    warn!(target: "agent", "The handler of {} cannot run yet: {error}", self.pattern);
                }
                Err(_) => sleep(STALE_CHECK_INTERVAL).await,
            }
        };
        let watch = PairWatch::new(
            kv,
            Scope::Prefix(self.prefix().to_owned()),
            Principal::internal(),
        );
        let tracking = self.track_consistent(watch.accepting_stale(true));
        match &self.record {
            None => _ = tracking.await,
            Some(record) => tokio::select! {
                _stopped = tracking => {}
                () = Arc::clone(record).keep_saving() => {}
            },
        }
    }

    /// Runs handlers for each change, and after a restart for each difference between the first
    /// listing and the record.
    async fn track_consistent(&self, mut watch: PairWatch) -> Option<()> {
        let record = self.record.as_ref();
        let mut is_reported = if let Some(record) = record {
            record.load().await
        } else {
            false
        };
        let mut unlisted = record.map_or_default(|record| record.keys());
        loop {
            let update = watch.next().await.ok()?;
            let is_complete = matches!(update, PairUpdate::Complete);
            let changes = match update {
                PairUpdate::Put(pair) => vec![(Arc::clone(&pair.key), Some(pair))],
                PairUpdate::Gone(key) => vec![(key, None)],
                PairUpdate::Complete => mem::take(&mut unlisted)
                    .into_iter()
                    .map(|key| (key, None))
                    .collect(),
            };
            for (key, pair) in changes
                .into_iter()
                .filter(|(key, _)| matches(self.keys(), key))
            {
                unlisted.remove(&key);
                let place = Arc::clone(&self.places).acquire_owned().await.ok()?;
                let state = pair.as_ref().map(Fingerprint::of_pair);
                let differs = record.is_none_or(|it| it.observe(&key, state));
                if differs && is_reported {
                    self.deliver(
                        key,
                        pair.map(|pair| KeyValue::Value(pair.value.to_vec())),
                        state,
                        place,
                    );
                }
            }
            if let Some(record) = record.filter(|_| is_complete) {
                record.complete();
            }
            is_reported |= is_complete;
        }
    }

    /// Waits for capacity for another change, and for the store to load, since scripts often read
    /// other keys.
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

    fn deliver(
        &self,
        key: Arc<str>,
        value: Option<KeyValue>,
        state: Option<Fingerprint>,
        place: OwnedSemaphorePermit,
    ) {
        let held = Arc::new((place, self.record.as_ref().map(|record| record.begin(&key))));
        let pattern = Arc::clone(&self.pattern);
        self.hub.publish(
            &News::new(AgentEvent::Key(KeyChange {
                key,
                pattern,
                value,
                version: Fingerprint::version(state),
                held,
            })),
            Timing::Coalesced,
        );
    }
}
