//! Renewals that fail if the session has lost a lock.
//!
//! A session outlives the deletion of its lock's key, and the replicated state does not record that
//! deletion. A client that only renews its session would therefore continue to act as the holder.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use thane::access::Need;
use thane::consistent::limits::SESSIONS_MAX;
use thane::consistent::{ConsistentKv, Part, SessionId, Usage, lock_key};
use thane::sync::lock;
use thane::{Error, Node};

use super::authorize_renewal;
use crate::operations::{Agent, Backend, Context, Operation, View};

/// Maximum number of locks that are remembered. Any further lock is checked only if a renewal names
/// it.
const LOCKS_MAX: usize = 4 * SESSIONS_MAX;

/// The locks that HTTP clients have acquired through this agent, and have not released through it.
/// Each keeps its session in a partial replica, which therefore shows when the session ends.
#[derive(Debug, Default)]
pub(crate) struct AcquiredLocks(Mutex<BTreeMap<(SessionId, String), ConsistentKv>>);

impl Backend {
    /// Adds a lock to the [`AcquiredLocks`].
    pub(crate) fn lock_acquired(&self, session: SessionId, name: &str) {
        let parts = [Part::Session(session)];
        let kv = self.agent.node.hold_consistent_parts(&parts, Usage::Client);
        let mut all = lock(&self.acquired.0);
        if all.len() < LOCKS_MAX {
            all.insert((session, name.to_owned()), kv);
        }
    }
}

impl AcquiredLocks {
    /// Returns whether the lock was known.
    pub(crate) fn remove(&self, session: SessionId, name: &str) -> bool {
        lock(&self.0).remove(&(session, name.to_owned())).is_some()
    }

    /// Forgets the locks of sessions that have ended.
    pub(crate) fn tidy(&self, node: &Node) {
        node.peek_consistent_keys(|store| {
            let has_ended = |id| store.covers(&Part::Session(id)) && store.session(id).is_none();
            lock(&self.0).retain(|(session, _), _| !has_ended(*session));
        });
    }

    fn of(&self, session: SessionId) -> BTreeSet<String> {
        let all = lock(&self.0);
        let following = all.range((session, String::new())..).map(|(key, _)| key);
        let own = following.take_while(|(id, _)| *id == session);
        own.map(|(_, name)| name.clone()).collect()
    }
}

/// Renews a session, and checks that it holds the named locks. If there are none, checks its
/// [`AcquiredLocks`].
#[derive(Debug)]
pub(crate) struct RenewHolder {
    pub(crate) session: SessionId,
    pub(crate) locks: Vec<String>,
}

impl Operation for RenewHolder {
    type Output = ();
    const VIEW: View = View::ConsistentKeys;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        // The renewal checks the permissions.
        Vec::new()
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let Self { session, locks } = self;
        let acquired = &cx.backend.acquired;
        // A lock that is acquired during the renewal may be missing from its result.
        let acquired_before = acquired.of(session);
        let kv = authorize_renewal(&cx, session).await?;
        let holdings = kv.renew_holder(session).await?.holdings;

        let is_held = |name: &String| holdings.fence(&lock_key(name)).is_some();
        let holds_all = if locks.is_empty() {
            // So may a lock that is released during the renewal.
            let acquired_after = acquired.of(session);
            acquired_before.intersection(&acquired_after).all(is_held)
        } else {
            locks.iter().all(is_held)
        };
        if holds_all {
            return Ok(());
        }
        Err(Error::conflict(
            "The session was renewed, but it no longer holds one of its locks. Stop the protected \
             work.",
        ))
    }
}
