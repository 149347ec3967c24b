//! Opens the consistent keys: starts to load what a request needs, and waits until it may be read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thane_core::consistent::Part;
use thane_core::{CommandError, Error};

use super::follow::Replicas;
use super::partial::{Hold, Linger};
use super::{ConsistentError, ConsistentKv, REPLICA_TIMEOUT, View};
use crate::access::Principal;
use crate::member_watch::NOT_JOINED;
use crate::node::Node;

/// How long a request waits for a replica before it reports that the voters are too old. This is
/// long enough to notice that the voters have just been upgraded.
const UPGRADE_NOTICED: Duration = Duration::from_secs(2);
/// The pause between two checks of whether the voters are back, while a request waits in an outage.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Why a caller opens the consistent keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// A client reads or locks.
    Client,
    /// A client reads, and accepts stale data. A voter without a quorum may then provide the keys.
    StaleRead,
    /// A client writes, and is unlikely to need the same keys again.
    Write,
    /// The agent looks something up for itself. This does not count as a use of the keys, so it never
    /// makes a replica full.
    Internal,
}

impl Usage {
    /// The usage of a read that has an option to accept stale data.
    pub const fn read(accepts_stale: bool) -> Self {
        if accepts_stale {
            Self::StaleRead
        } else {
            Self::Client
        }
    }

    const fn linger(self) -> Linger {
        match self {
            Self::Client | Self::StaleRead => Linger::Long,
            Self::Write | Self::Internal => Linger::Brief,
        }
    }
}

impl Node {
    /// Like [`Node::consistent_kv`], but the handle may read only these parts. A partial replica
    /// loads them, and keeps them for as long as the handle or one of its clones exists.
    #[doc(hidden)]
    pub async fn consistent_parts(
        &self,
        parts: &[Part],
        usage: Usage,
    ) -> Result<ConsistentKv, ConsistentError> {
        self.open_within(parts, usage, REPLICA_TIMEOUT).await
    }

    /// Like [`Node::consistent_parts`], but a partial replica loads only what this principal's rules allow
    /// of each prefix. The caller must still filter the keys, and must not read those prefixes with the
    /// methods of [`ConsistentStore`](super::ConsistentStore) that check the coverage.
    #[doc(hidden)]
    pub async fn readable_keys(
        &self,
        parts: &[Part],
        principal: &Principal,
        usage: Usage,
    ) -> Result<ConsistentKv, ConsistentError> {
        if !principal.is_restricted() || !self.has_partial_replica() {
            return self.consistent_parts(parts, usage).await;
        }
        let mut narrowed = BTreeMap::new();
        let mut needed = Vec::new();
        for part in parts {
            let Part::Prefix(prefix) = part else {
                needed.push(part.clone());
                continue;
            };
            let readable = principal.readable_parts(prefix);
            needed.extend_from_slice(&readable);
            if readable != std::slice::from_ref(part) {
                principal.note_hidden();
                narrowed.insert(Arc::clone(prefix), readable);
            }
        }
        let kv = self.consistent_parts(&needed, usage).await?;
        Ok(kv.narrowed_to(narrowed))
    }

    /// Whether [`Node::readable_keys`] would have to load keys for this prefix.
    #[doc(hidden)]
    pub fn lacks_readable_keys(&self, prefix: &str, principal: &Principal) -> bool {
        if !self.has_partial_replica() {
            return false;
        }
        let parts = principal.readable_parts(prefix);
        let view = self.feature::<Replicas>().view();
        !parts.is_empty() && !view.is_some_and(|view| view.covers(&parts))
    }

    /// Like [`Node::consistent_parts`], but does not wait. The caller must check what the replica
    /// [covers](super::ConsistentStore::covers).
    #[doc(hidden)]
    pub fn hold_consistent_parts(&self, parts: &[Part], usage: Usage) -> ConsistentKv {
        ConsistentKv::new(self, self.hold(self.view(), parts, usage).0)
    }

    /// Waits up to `limit` until the parts may be read. The usual limit starts again whenever a
    /// partial replica has made progress, because one request may have to load all keys.
    pub(super) async fn open_within(
        &self,
        parts: &[Part],
        usage: Usage,
        limit: Duration,
    ) -> Result<ConsistentKv, ConsistentError> {
        self.ensure_running()?;
        self.ensure_may_lock().map_err(CommandError::Typed)?;
        let replicas = self.feature::<Replicas>();
        if let Some((hold, true)) = replicas.view().map(|view| self.hold(view, parts, usage)) {
            return Ok(ConsistentKv::new(self, hold));
        }
        // Boxed, so that the future of every request stays small.
        Box::pin(self.load(parts, usage, limit)).await
    }

    fn hold(&self, view: &View, parts: &[Part], usage: Usage) -> (Hold, bool) {
        let is_partial = self.feature::<Replicas>().is_partial();
        if !is_partial && usage != Usage::Internal {
            let follower = view.follower();
            if follower.is_full() {
                return (Hold::default(), follower.covers(&[]));
            }
            drop(follower);
            view.load_all();
            return (Hold::default(), false);
        }
        // Even a request without keys needs the replica to follow the voters.
        let parts = if parts.is_empty() {
            &[Part::Summary]
        } else {
            parts
        };
        view.hold(parts, usage.linger())
    }

    async fn load(
        &self,
        parts: &[Part],
        usage: Usage,
        limit: Duration,
    ) -> Result<ConsistentKv, ConsistentError> {
        self.ensure_admitted()?;
        if self.read(|core| core.config().topics).await == Some(false) {
            let message = "locks and consistent keys are disabled on this node; enable them with \
                           Builder::locks";
            return Err(CommandError::Typed(Error::disabled(message)).into());
        }
        let view = self.view();
        let (hold, _) = self.hold(view, parts, usage);
        // Otherwise the handle would outlive the parts that happen to be loaded.
        let needs_all = !self.feature::<Replicas>().is_partial() && usage != Usage::Internal;
        let everything = Part::everything();
        let parts = if needs_all { &everything } else { parts };

        tokio::select! {
            biased;
            () = self.wait_for_parts(parts, usage, limit) => {}
            () = self.outage(), if usage != Usage::StaleRead => {}
        }
        let oversized = view.follower().oversized(parts);
        if let Some(oversized) = oversized {
            return Err(CommandError::Typed(oversized.into()).into());
        }
        if view.covers(parts) {
            return Ok(ConsistentKv::new(self, hold));
        }
        Err(self.loading_error().await)
    }

    async fn wait_for_parts(&self, parts: &[Part], usage: Usage, limit: Duration) {
        let view = self.view();
        let is_extensible = limit >= REPLICA_TIMEOUT;
        let wait = async {
            view.hurry();
            let mut has_progressed = true;
            while has_progressed && !view.is_settled(parts) && !view.is_stopped() {
                if usage == Usage::StaleRead {
                    view.accept_stale();
                }
                has_progressed = self.wait_for_progress(parts).await;
            }
        };
        if is_extensible {
            wait.await;
        } else {
            self.within(limit, wait).await;
        }
    }

    async fn wait_for_progress(&self, parts: &[Part]) -> bool {
        let view = self.view();
        let early = self.within(UPGRADE_NOTICED, view.progresses(parts, false));
        if early.await.is_some() {
            return true;
        }
        let rest = REPLICA_TIMEOUT.saturating_sub(UPGRADE_NOTICED);
        let late = self.within(rest, view.progresses(parts, true)).await;
        late.is_some() && !view.follower().is_voter_too_old()
    }

    /// Completes when a linearizable read fails on a stale replica, so that a request for a new part
    /// fails as quickly as one for a part that is loaded.
    async fn outage(&self) {
        let view = self.view();
        view.stale().await;
        // A full replica is stale while it loads for longer than that.
        while view.follower().parts().is_none() || view.catch_up().await.is_ok() {
            self.pause(OUTAGE_CHECK_INTERVAL).await;
            view.stale().await;
        }
    }

    async fn loading_error(&self) -> ConsistentError {
        let problem = match self.missing_authority().await {
            Some(reason) => Error::unavailable(reason),
            None if self.awaits_first_join().await => Error::unavailable(NOT_JOINED),
            None => self.view().problem(),
        };
        let is_partial = self.feature::<Replicas>().is_partial() && !self.view().is_full();
        let has_no_voters = self.has_no_voters().await && !self.awaits_first_join().await;
        let message = if has_no_voters && let Some(cell) = self.cells().own() {
            format!(
                "the consistent keys are not available: the cell {:?} has no voters; use the keys \
                 of another cell with -cell=NAME or ?dc=NAME, or start agents with -voters",
                cell.name
            )
        } else if is_partial {
            format!(
                "the consistent keys are not available: {problem}; this agent holds only the keys \
                 that it uses (keep_prefixes), and loads the others from the voters"
            )
        } else {
            format!("the consistent keys are not available yet: {problem}")
        };
        self.view_error(problem.with_message(message))
    }
}

impl ConsistentKv {
    /// Returns a handle that may read these parts too.
    #[doc(hidden)]
    pub async fn covering(&self, parts: &[Part], usage: Usage) -> Result<Self, ConsistentError> {
        if self.read(|store| store.coverage().is_none()) {
            return Ok(self.clone());
        }
        let opened = self.node().consistent_parts(parts, usage).await?;
        Ok(self.with_hold_of(&opened))
    }
}
