//! A watch on consistent keys.
//!
//! The replica reports only that something in a scope has changed, so the watch compares the scope
//! with the revisions that it has already delivered. That also covers a replica that was replaced
//! by a snapshot.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use thane::Error;
use thane::access::{Kind, Principal};
use thane::consistent::{Changes, ConsistentKv, Pair, Scope};
use tokio::time::{Instant, sleep, sleep_until};

/// The pause after a comparison is this many times as long as the comparison, which blocks the
/// replica's updates.
const PAUSE_FACTOR: u32 = 10;
/// How often a watch checks whether the replica has been reloaded after a restore.
const LOADING_CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) enum PairUpdate {
    Put(Pair),
    Gone(Arc<str>),
    /// All keys that existed at the start have been delivered.
    Complete,
}

/// Delivers the keys in a scope, and then their changes. Of a key that changes often, it delivers
/// only the latest state.
#[derive(Debug)]
pub(crate) struct PairWatch {
    kv: ConsistentKv,
    scope: Scope,
    /// Only the keys that this principal may read are delivered.
    principal: Principal,
    accepts_stale: bool,
    changes: Changes,
    has_changed: bool,
    pauses_until: Instant,
    /// The revision of each key at the last comparison.
    known: BTreeMap<Arc<str>, u64>,
    pending: VecDeque<PairUpdate>,
}

impl PairWatch {
    pub(crate) fn new(kv: ConsistentKv, scope: Scope, principal: Principal) -> Self {
        let mut watch = Self {
            changes: kv.changes(scope.clone()),
            kv,
            scope,
            principal,
            accepts_stale: false,
            has_changed: false,
            pauses_until: Instant::now(),
            known: BTreeMap::new(),
            pending: VecDeque::new(),
        };
        watch.compare();
        watch.pending.push_back(PairUpdate::Complete);
        watch
    }

    /// Sets whether the watch keeps waiting while the replica is stale.
    pub(crate) fn accepting_stale(self, accepts_stale: bool) -> Self {
        Self {
            accepts_stale,
            ..self
        }
    }

    /// Waits for the next update. Cancel-safe.
    ///
    /// # Errors
    /// If the replica is no longer current, because silence would then suggest that nothing has
    /// changed.
    pub(crate) async fn next(&mut self) -> Result<PairUpdate, Error> {
        loop {
            if let Some(update) = self.pending.pop_front() {
                return Ok(update);
            }
            if !self.has_changed {
                tokio::select! {
                    biased;
                    () = self.changes.next() => self.has_changed = true,
                    () = self.kv.not_current(), if !self.accepts_stale => {
                        return Err(Error::unavailable("this agent has lost contact with the leader, so the watch would miss \
                             changes"));
                    }
                }
            }
            sleep_until(self.pauses_until).await;
            while !self.kv.freshness().is_loaded() {
                sleep(LOADING_CHECK_INTERVAL).await;
            }
            self.compare();
        }
    }

    fn compare(&mut self) {
        let began = Instant::now();
        let Self {
            kv,
            scope,
            principal,
            known,
            pending,
            ..
        } = self;
        kv.read(|store| {
            known.retain(|key, _| {
                let exists = store.get(key).is_some();
                pending.extend((!exists).then(|| PairUpdate::Gone(Arc::clone(key))));
                exists
            });
            let (prefix, count) = match &*scope {
                Scope::Key(key) => (key, usize::from(store.get(key).is_some())),
                Scope::Prefix(prefix) => (prefix, usize::MAX),
                Scope::Sessions => return,
            };
            for pair in store
                .list(prefix, None)
                .take(count)
                .filter(|pair| principal.sees(Kind::Key, &pair.key))
            {
                if known.insert(Arc::clone(&pair.key), pair.modified) != Some(pair.modified) {
                    pending.push_back(PairUpdate::Put(pair.clone()));
                }
            }
        });
        self.has_changed = false;
        self.pauses_until = Instant::now() + began.elapsed() * PAUSE_FACTOR;
    }
}
