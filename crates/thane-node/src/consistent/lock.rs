//! Distributed locks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::{ConsistentStore, Holder, Pair, Step, Why};
use tokio::sync::watch;
use tokio::time::Instant;

use super::acquire::{RETRY, deadline_after, is_transient};
use super::contender::OVERTIME;
use super::kv::key;
use super::lease::Lease;
use super::{ConsistentError, ConsistentKv, REPLICA_TIMEOUT, Scope, Usage, lock_parts, waiters};
use crate::stop_gate::Activity;
use crate::task::boxed;
use crate::{Error, Freshness, Node};

/// Minimum time allowed for loading the replica, so that a node's first attempt can succeed even if
/// its `wait` is zero.
const LOADING_MIN: Duration = Duration::from_secs(1);

/// Returns the key of the lock with this name.
pub fn lock_key(name: &str) -> Arc<str> {
    key("locks", name)
}

/// Options for a [`Lock`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LockOptions {
    /// How long after the holder's last renewal the voters release the lock. The minimum is one
    /// second. The default is 10 s, whereas `thane lock`, the HTTP API and the Python and Go
    /// clients default to 15 s.
    pub lease: Duration,
    /// Maximum time to wait for the lock. `None` waits until the lock is free or the future is
    /// dropped. The call can take up to 3 s longer if a request to the voters is in progress, or if
    /// it is another waiter's turn.
    pub wait: Option<Duration>,
    /// A value that others can read, such as the holder's address.
    pub value: Bytes,
    is_for_client: bool,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(10),
            wait: None,
            value: Bytes::new(),
            is_for_client: false,
        }
    }
}

impl LockOptions {
    /// Sets the lease duration.
    #[must_use]
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Sets the maximum time to wait.
    #[must_use]
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Sets the value stored with the lock.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = value.into();
        self
    }

    /// Marks a lock that this process holds on behalf of a client. It stays valid until the node has
    /// stopped, and a stop does not wait for its handle.
    #[doc(hidden)]
    #[must_use]
    pub const fn for_client(mut self) -> Self {
        self.is_for_client = true;
        self
    }

    /// The end of a wait that begins now.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.wait.and_then(deadline_after)
    }
}

/// A cluster-wide lock held by this process. Dropping it releases the lock.
///
/// Locks are fair: waiters get the lock in the order in which they requested it.
///
/// A process that pauses for longer than the lease resumes without knowing that it has lost the
/// lock, and a write whose future was dropped can still arrive. Write consistent keys through the lock,
/// for example with [`Lock::put`], which takes effect only while it is held. For any other storage, send
/// the [fencing token](Lock::fence) with each write, and have the storage reject tokens lower than the
/// highest that it has seen.
#[derive(Debug)]
pub struct Lock {
    lease: Lease,
    key: Arc<str>,
    fence: u64,
    /// Closes when the lock is lost.
    held: watch::Receiver<()>,
    /// Dropped after the lease, so that a stop finds its release in progress.
    _held: Option<Activity>,
}

impl Lock {
    /// Waits for this process's turn, and takes the lock. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// [`ConsistentError::Undecided`] if the voters cannot create a session. Once the session
    /// exists, the call waits through outages.
    pub async fn acquire(node: &Node, name: &str) -> Result<Self, ConsistentError> {
        Self::acquire_with(node, name, LockOptions::default()).await
    }

    /// Like [`Lock::acquire`], but with custom options.
    ///
    /// # Errors
    /// [`ConsistentError::TimedOut`] if the lock is still taken when the wait expires, or
    /// [`ConsistentError::Undecided`] if the voters did not respond in time. See also
    /// [`Lock::acquire`].
    pub async fn acquire_with(
        node: &Node,
        name: &str,
        options: LockOptions,
    ) -> Result<Self, ConsistentError> {
        let deadline = options.deadline();
        let limit = options.wait.map_or(REPLICA_TIMEOUT, |wait| {
            wait.clamp(LOADING_MIN, REPLICA_TIMEOUT)
        });
        let key = lock_key(name);
        let parts = lock_parts(&key);
        let kv = node.open_within(&parts, Usage::Client, limit).await?;
        acquire(&kv, &format!("lock {name}"), &key, options, deadline).await
    }

    /// The fencing token. Each subsequent holder has a higher token.
    pub const fn fence(&self) -> u64 {
        self.fence
    }

    /// Sets a consistent key, unless the lock is no longer held when the voters apply the write.
    ///
    /// # Errors
    /// See [`Lock::transact`].
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<Pair, Error> {
        let value = value.into();
        let step = Step::Put {
            key: key.into(),
            value: value.clone(),
            flags: 0,
            expects: None,
        };
        let written = self.transact(vec![step]).await?.pop();
        Ok(Pair {
            value,
            ..written.ok_or(ConsistentError::OutcomeUnknown)?
        })
    }

    /// Deletes a consistent key, unless the lock is no longer held when the voters apply the deletion.
    ///
    /// # Errors
    /// See [`Lock::transact`].
    pub async fn delete(&self, key: &str) -> Result<(), Error> {
        let step = Step::Delete {
            key: key.into(),
            expects: None,
        };
        self.transact(vec![step]).await.map(drop)
    }

    /// Like [`ConsistentKv::transact`], but the steps take effect only if the lock is still held when
    /// the voters apply them. They never follow a write of the next holder, even if the future is dropped.
    ///
    /// # Errors
    /// The code [`LockLost`](crate::ErrorCode::LockLost) if the lock is no longer held. See also
    /// [`ConsistentKv::transact`].
    pub async fn transact(&self, steps: Vec<Step>) -> Result<Vec<Pair>, Error> {
        let Lease { kv, session, .. } = &self.lease;
        Ok(kv
            .transact_holding(Arc::clone(&self.key), *session, steps)
            .await?)
    }

    /// Whether the lock is lost.
    pub fn is_lost(&self) -> bool {
        // A late renewal must not take the answer back.
        if self.lease.is_expired() {
            self.lease.stop_renewing();
        }
        self.held.has_changed().is_err() || self.lease.is_expired()
    }

    /// Waits until the lock is lost.
    ///
    /// If the voters were unreachable for two thirds of the lease, this process has the remaining
    /// third to stop before another can acquire the lock. If an operator has deleted the key or
    /// ended the session, the next holder may already be running.
    ///
    /// This also completes when the node begins to [leave](Node::leave) or to
    /// [shut down](Node::shutdown). The lock then stays taken until this handle is dropped.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut held = self.held.clone();
        async move { _ = held.changed().await }
    }

    /// Releases the lock, and waits until the next waiter can acquire it.
    ///
    /// # Errors
    /// [`ConsistentError::Undecided`] if the voters cannot decide. They then release the lock when
    /// its lease expires.
    pub async fn release(self) -> Result<(), ConsistentError> {
        let _releasing = self.lease.begin_release();
        self.lease.end().await
    }
}

/// Takes the lock with this key in a new session. The handle must cover its [parts](lock_parts).
pub(super) async fn acquire(
    kv: &ConsistentKv,
    purpose: &str,
    key: &Arc<str>,
    options: LockOptions,
    deadline: Option<Instant>,
) -> Result<Lock, ConsistentError> {
    let timed_out = ConsistentError::TimedOut(options.wait.unwrap_or_default());
    let acquiring = Box::pin(wait_for_turn(kv, purpose, key, &options, deadline));
    let result = match deadline {
        // A request to unresponsive voters may take longer to fail than the caller wants to wait.
        Some(deadline) => {
            kv.node()
                .within(deadline + OVERTIME - Instant::now(), acquiring)
                .await
        }
        None => Some(acquiring.await),
    };
    let is_contended = |store: &ConsistentStore| {
        store.get(key).is_some_and(|pair| pair.holder.is_some()) || !waiters(store, key).is_empty()
    };
    let (lease, holder) = match result {
        None if kv.freshness() != Freshness::Current || !kv.read(is_contended) => {
            let message =
                "the voters did not respond in time; check that a majority of them is reachable";
            return Err(kv.node().view_error(Error::unavailable(message)));
        }
        None | Some(Err(ConsistentError::TimedOut(_))) => return Err(timed_out),
        Some(result) => result?,
    };
    let (guard, held) = watch::channel(());
    let expiry = lease.expiry();
    let loss = lease.loss(Arc::clone(key), holder.fence);
    let revocation = revocation(kv.clone(), Arc::clone(key), holder);
    let stopped = kv.node().watch_stopped();
    let gate = kv.node().stop_gate();
    let stop_begins = gate.stop_begins();
    let is_own = !options.is_for_client;
    kv.node().inner.runtime.spawn(boxed(async move {
        tokio::select! {
            biased;
            _ = stopped => {}
            () = stop_begins, if is_own => {}
            () = expiry => {}
            () = loss => {}
            () = revocation => {}
        }
        drop(guard);
    }));
    Ok(Lock {
        lease,
        key: Arc::clone(key),
        fence: holder.fence,
        held,
        _held: is_own.then(|| gate.locks.begin()),
    })
}

/// Returns once a session holds the lock and has most of its lease left. A session that expires
/// while it waits is replaced.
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
        match kv
            .acquire(Arc::clone(key), lease.session, options.value.clone(), wait)
            .await
        {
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

/// Completes when the replica shows that `holder` no longer holds the key. Unless the replica is
/// behind, that is sooner than the next renewal.
async fn revocation(kv: ConsistentKv, key: Arc<str>, holder: Holder) {
    let mut changes = kv.changes(Scope::Key(key.to_string()));
    let is_revoked = |store: &ConsistentStore| {
        // A replica from before the acquisition proves nothing.
        store.revision() >= holder.fence
            && store.get(&key).and_then(|pair| pair.holder) != Some(holder)
    };
    while !kv.read(is_revoked) {
        changes.next().await;
    }
}
