//! Leader election for applications.

use std::sync::Arc;

use bytes::Bytes;

use super::acquire::RETRY;
use super::kv::key;
use super::lock::acquire;
use super::{
    Changes, ConsistentError, ConsistentKv, Lock, LockOptions, Part, Scope, Usage, lock_parts,
};
use crate::Freshness;
use crate::in_flight::{InFlight, stream_of};
use crate::node::Node;
use crate::{CommandError, Error};

/// The prefix of election keys.
const PREFIX: &str = "elections";

/// The leader of an [`Election`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    /// The value that the leader [campaigned](Election::campaign) with, such as its address.
    pub value: Bytes,
    /// The leader's fencing token. Each subsequent leader has a higher token.
    pub fence: u64,
}

/// An election among processes. One candidate leads; when it resigns or fails, the candidate that
/// has waited longest takes over.
///
/// ```no_run
/// # async fn run(node: thane::Node) -> Result<(), Box<dyn std::error::Error>> {
/// use thane::consistent::Election;
///
/// let election = Election::new(&node, "reports").await?;
/// let leadership = election.campaign("10.0.0.7:8080").await?;
/// println!("this process leads, with fencing token {}", leadership.fence());
/// tokio::select! {
///     () = leadership.lost() => println!("another process leads"),
///     _ = tokio::signal::ctrl_c() => leadership.release().await?,
/// }
/// # Ok(())
/// # }
/// ```
///
/// As a stream, it yields the results of [`Election::changed`].
#[derive(Debug, Clone)]
pub struct Election {
    kv: ConsistentKv,
    key: Arc<str>,
    changes: Changes,
    /// Whether the replica was current when [`Election::changed`] last returned.
    was_current: bool,
    in_flight: InFlight<(Self, Result<Option<Leader>, Error>)>,
}

stream_of!(Election, Option<Leader>, |election| election
    .changed()
    .await);

impl Election {
    /// Opens the election with this name.
    ///
    /// # Errors
    /// See [`Node::consistent_kv`].
    pub async fn new(node: &Node, name: &str) -> Result<Self, ConsistentError> {
        let key = key(PREFIX, name);
        let parts = [Part::Key(Arc::clone(&key))];
        let kv = node.consistent_parts(&parts, Usage::Client).await?;
        let changes = kv.changes(Scope::Key(key.to_string()));
        Ok(Self {
            kv,
            key,
            changes,
            was_current: true,
            in_flight: InFlight::default(),
        })
    }

    /// Waits until this process becomes the leader. It remains the leader until the returned lock
    /// is dropped or [lost](Lock::lost).
    ///
    /// # Errors
    /// See [`Lock::acquire`].
    pub async fn campaign(&self, value: impl Into<Bytes>) -> Result<Lock, ConsistentError> {
        self.campaign_with(LockOptions::default().value(value))
            .await
    }

    /// Like [`Election::campaign`], but with custom options.
    ///
    /// # Errors
    /// See [`Lock::acquire_with`].
    pub async fn campaign_with(&self, options: LockOptions) -> Result<Lock, ConsistentError> {
        let deadline = options.deadline();
        let parts = lock_parts(&self.key);
        let kv = self.kv.covering(&parts, Usage::Client).await?;
        acquire(&kv, &self.key, &self.key, options, deadline).await
    }

    /// The current leader, according to this member's replica. A node that has stopped, or whose replica
    /// is stale, knows no leader.
    pub fn leader(&self) -> Option<Leader> {
        self.kv.node().ensure_running().ok()?;
        self.is_current().then_some(())?;
        let pair = self.kv.get_stale(&self.key)?;
        Some(Leader {
            value: pair.value,
            fence: pair.holder?.fence,
        })
    }

    /// Waits for the leader to change, and returns the new leader, or `None` if there currently is
    /// none. Cancel-safe.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn changed(&mut self) -> Result<Option<Leader>, Error> {
        let (kv, was_current) = (&self.kv, self.was_current);
        let freshness_changes = async {
            if was_current {
                return kv.not_current().await;
            }
            while kv.freshness() != Freshness::Current {
                kv.node().pause(RETRY).await;
            }
        };
        tokio::select! {
            biased;
            _ = kv.node().stopped() => return Err(CommandError::Stopped.into()),
            () = self.changes.next() => {}
            () = freshness_changes => {}
        }
        self.was_current = self.is_current();
        Ok(self.leader())
    }

    fn is_current(&self) -> bool {
        self.kv.freshness() == Freshness::Current
    }
}
