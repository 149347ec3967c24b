//! A watch on consistent keys.
//!
//! The replica reports only that something in a scope has changed, so the watch compares the scope
//! with the version that it has already delivered. Both share their memory with the replica, and
//! the comparison skips what they have in common. That also covers a replica that was replaced by a
//! snapshot.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use thane::Error;
use thane::access::{Kind, Principal};
use thane::consistent::{Changes, Comparison, ConsistentKv, Pair, Pairs, Scope};
use tokio::time::{Instant, sleep, sleep_until};

/// Minimum time between two comparisons, so that a burst of changes costs each watch only one.
const INTERVAL: Duration = Duration::from_millis(2);
/// The number of keys that a watch compares before it lets other requests run.
const KEYS_PER_TURN: usize = 1024;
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
    /// The scope at the last comparison.
    known: Pairs,
    pending: Comparison,
    compared: usize,
    is_complete: bool,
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
            known: Pairs::default(),
            pending: Comparison::default(),
            compared: 0,
            is_complete: false,
        };
        watch.compare();

        watch
    }

    /// Sets whether the watch keeps waiting while the replica is stale.
    pub(crate) fn accepting_stale(self, accepts_stale: bool) -> Self {
        Self {
            accepts_stale,
            ..self
        }
    }

    /// Omits the rest of the first listing, or of the changes that were found together.
    pub(crate) fn skip_pending(&mut self) {
        self.pending = Comparison::default();
        self.is_complete = true;
    }

    /// Waits for the next update. Cancel-safe.
    ///
    /// # Errors
    /// If the replica is no longer current, because silence would then suggest that nothing has
    /// changed.
    pub(crate) async fn next(&mut self) -> Result<PairUpdate, Error> {
        loop {
            if self.compared >= KEYS_PER_TURN {
                thane_http::bulk::take_turn().await;
                self.compared = 0;
            }
            self.compared += 1;
            let sees = |pair: &Pair| self.principal.sees(Kind::Key, &pair.key);
            match self.pending.next() {
                Some((Some(old), Some(new))) if old.modified == new.modified => continue,
                Some((_, Some(new))) if sees(&new) => return Ok(PairUpdate::Put(new)),
                Some((Some(old), None)) if sees(&old) => return Ok(PairUpdate::Gone(old.key)),
                Some(_) => continue,
                None if !mem::replace(&mut self.is_complete, true) => {
                    return Ok(PairUpdate::Complete);
                }
                None => {}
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
        let mut current = Pairs::default();
        match &self.scope {
            Scope::Key(key) => _ = self.kv.get_stale(key).map(|pair| current.insert(pair)),
            Scope::Prefix(prefix) => current = self.kv.pairs(prefix),
            Scope::Sessions => {}
        }
        self.pending = current
            .clone()
            .compared_with(mem::replace(&mut self.known, current));
        self.has_changed = false;
        self.pauses_until = Instant::now() + INTERVAL;
    }
}
