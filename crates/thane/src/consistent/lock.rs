//! Distributed locks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::{ConsistentStore, Holder, Why};
use tokio::sync::watch;
use tokio::time::Instant;

use super::acquire::{RETRY, deadline_after, is_transient};
use super::contender::OVERTIME;
use super::kv::key;
use super::lease::Lease;
use super::{ConsistentError, ConsistentKv, Scope};
use crate::node::Node;

/// The key of the lock of this name.
pub fn lock_key(name: &str) -> Arc<str> {
    key("locks", name)
}

/// Settings of a [`Lock`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LockOptions {
    /// The voters free the lock so long after its holder was last heard of. At least a second.
    pub lease: Duration,
    /// Give up after so long. `None`: wait until the lock is free, or the future is dropped.
    pub wait: Option<Duration>,
    /// A value that others can read, such as the holder's address.
    pub value: Bytes,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self { lease: Duration::from_secs(10), wait: None, value: Bytes::new() }
    }
}

impl LockOptions {
    /// As the default, with another lease.
    #[must_use]
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// As the default, with a limit to the waiting.
    #[must_use]
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// As the default, with a value.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = value.into();
        self
    }
}

/// A cluster-wide lock that this process holds. It is released when this is dropped.
///
/// Locks are fair: waiters get the lock in the order in which they asked for it.
///
/// A process that pauses for longer than the lease resumes without knowing that it has lost the lock. Send the [fencing token](Lock::fence) with each write,
/// and have the storage reject tokens lower than the highest that it has seen.
#[derive(Debug)]
pub struct Lock {
    lease: Lease,
    fence: u64,
    /// Closes when the lock is lost.
    held: watch::Receiver<()>,
}

impl Lock {
    /// Waits for this process's turn, and takes the lock. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// [`ConsistentError::Undecided`] if the voters cannot decide. Once they have, it waits through their outages.
    pub async fn acquire(node: &Node, name: &str) -> Result<Self, ConsistentError> {
        Self::acquire_with(node, name, LockOptions::default()).await
    }

    /// As [`Lock::acquire`], with other settings.
    ///
    /// # Errors
    /// As [`Lock::acquire`], and [`ConsistentError::TimedOut`].
    pub async fn acquire_with(
        node: &Node,
        name: &str,
        options: LockOptions,
    ) -> Result<Self, ConsistentError> {
        let kv = node.consistent_kv().await?;
        acquire(&kv, &format!("lock {name}"), &lock_key(name), options).await
    }

    /// The fencing number. Each later holder has a higher one.
    pub const fn fence(&self) -> u64 {
        self.fence
    }

    /// Whether the lock is lost.
    pub fn is_lost(&self) -> bool {
        self.held.has_changed().is_err()
    }

    /// Waits until the lock is lost.
    ///
    /// If the voters could not be reached for two thirds of the lease, this process has the last third to stop before the lock can pass on. If an operator
    /// has deleted the key or ended the session, the next holder may already be running.
    pub async fn lost(&self) {
        _ = self.held.clone().changed().await;
    }

    /// Releases the lock, and waits until the next one can take it.
    ///
    /// # Errors
    /// [`ConsistentError::Undecided`] if the voters cannot decide. They free the lock when its lease has run out.
    pub async fn release(self) -> Result<(), ConsistentError> {
        self.lease.end().await
    }
}

/// Takes the lock with this key in a new session.
pub(super) async fn acquire(
    kv: &ConsistentKv,
    purpose: &str,
    key: &Arc<str>,
    options: LockOptions,
) -> Result<Lock, ConsistentError> {
    let deadline = options.wait.and_then(deadline_after);
    let timed_out = ConsistentError::TimedOut(options.wait.unwrap_or_default());
    let acquiring = Box::pin(wait_for_turn(kv, purpose, key, &options, deadline));
    let result = match deadline {
        // A request to voters that do not respond takes longer to fail than the caller may want to wait.
        Some(deadline) => kv.node().within(deadline + OVERTIME - Instant::now(), acquiring).await,
        None => Some(acquiring.await),
    };
    let (lease, holder) = match result {
        None | Some(Err(ConsistentError::TimedOut(_))) => return Err(timed_out),
        Some(result) => result?,
    };
    let (guard, held) = watch::channel(());
    let (expiry, revocation) = (lease.expiry(), revocation(kv.clone(), Arc::clone(key), holder));
    kv.node().inner.runtime.spawn(async move {
        tokio::select! {
            () = expiry => {}
            () = revocation => {}
        }
        drop(guard);
    });
    Ok(Lock { lease, fence: holder.fence, held })
}

/// Returns once a session holds the lock and has most of its lease left. A session that expires while it waits is replaced.
async fn wait_for_turn(
    kv: &ConsistentKv,
    purpose: &str,
    key: &Arc<str>,
    options: &LockOptions,
    deadline: Option<Instant>,
) -> Result<(Lease, Holder), ConsistentError> {
    let duration = options.lease.max(Duration::from_secs(1));
    let mut lease = Lease::begin(kv, purpose, duration).await?;
    loop {
        let wait = deadline.map(|deadline| deadline - Instant::now());
        match kv.acquire(Arc::clone(key), lease.session, options.value.clone(), wait).await {
            Ok(holder) => {
                if lease.refreshed().await {
                    return Ok((lease, holder));
                }
            }
            Err(error) if matches!(error.refusal(), Some(Why::NoSession(_))) => {}
            Err(error) => return Err(error),
        }
        lease = loop {
            match Lease::begin(kv, purpose, duration).await {
                Err(error) if is_transient(&error) => kv.node().pause(RETRY).await,
                result => break result?,
            }
        };
    }
}

/// Completes when the replica shows that `holder` no longer holds the key.
async fn revocation(kv: ConsistentKv, key: Arc<str>, holder: Holder) {
    let mut changes = kv.changes(Scope::Key(key.to_string()));
    let is_revoked = |store: &ConsistentStore| {
        // A replica from before the acquisition proves nothing.
        store.revision() >= holder.fence && store.get(&key).and_then(|pair| pair.holder) != Some(holder)
    };
    while !kv.read(is_revoked) {
        changes.next().await;
    }
}
