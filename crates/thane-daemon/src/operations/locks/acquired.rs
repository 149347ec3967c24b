//! Renewals that fail if the session has lost a lock.
//!
//! A session outlives the deletion of its lock's key, and the replicated state does not record that
//! deletion. A client that only renews its session would therefore continue to act as the holder.

use std::collections::BTreeSet;
use std::sync::Mutex;

use thane::access::Need;
use thane::consistent::limits::SESSIONS_MAX;
use thane::consistent::{SessionId, lock_key};
use thane::sync::lock;
use thane::{Error, Node};

use super::authorize_renewal;
use crate::operations::{Agent, Context, Operation, View};

/// Maximum number of locks that are remembered. Any further lock is checked only if a renewal names
/// it.
const LOCKS_MAX: usize = 4 * SESSIONS_MAX;

/// The locks that HTTP clients have acquired through this agent, and have not released through it.
#[derive(Debug, Default)]
pub(crate) struct AcquiredLocks(Mutex<BTreeSet<(SessionId, String)>>);

impl AcquiredLocks {
    pub(crate) fn add(&self, session: SessionId, name: &str) {
        let mut all = lock(&self.0);
        if all.len() < LOCKS_MAX {
            all.insert((session, name.to_owned()));
        }
    }

    /// Returns whether the lock was known.
    pub(crate) fn remove(&self, session: SessionId, name: &str) -> bool {
        lock(&self.0).remove(&(session, name.to_owned()))
    }

    /// Forgets the locks of sessions that have ended.
    pub(crate) fn tidy(&self, node: &Node) {
        if let Some(kv) = node.consistent_kv_if_there() {
            kv.read(|store| lock(&self.0).retain(|(session, _)| store.session(*session).is_some()));
        }
    }

    fn of(&self, session: SessionId) -> BTreeSet<String> {
        let all = lock(&self.0);
        let own = all
            .range((session, String::new())..)
            .take_while(|(id, _)| *id == session);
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
