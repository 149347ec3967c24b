//! Leader election for applications.

use std::sync::Arc;

use bytes::Bytes;

use super::kv::key;
use super::lock::acquire;
use super::{Changes, ConsistentError, ConsistentKv, Lock, LockOptions, Scope};
use crate::node::Node;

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

/// An election among processes. One candidate leads; when it resigns or fails, the candidate that has waited longest takes over.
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
#[derive(Debug)]
pub struct Election {
    kv: ConsistentKv,
    key: Arc<str>,
    changes: Changes,
}

impl Election {
    /// Opens the election with this name.
    ///
    /// # Errors
    /// See [`Node::consistent_kv`].
    pub async fn new(node: &Node, name: &str) -> Result<Self, ConsistentError> {
        let (kv, key) = (node.consistent_kv().await?, key(PREFIX, name));
        let changes = kv.changes(Scope::Key(key.to_string()));
        Ok(Self { kv, key, changes })
    }

    /// Waits until this process becomes the leader. It remains the leader until the returned lock is dropped or
    /// [lost](Lock::lost).
    ///
    /// # Errors
    /// See [`Lock::acquire`].
    pub async fn campaign(&self, value: impl Into<Bytes>) -> Result<Lock, ConsistentError> {
        self.campaign_with(LockOptions::default().value(value)).await
    }

    /// Like [`Election::campaign`], but with custom options.
    ///
    /// # Errors
    /// See [`Lock::acquire_with`].
    pub async fn campaign_with(&self, options: LockOptions) -> Result<Lock, ConsistentError> {
        acquire(&self.kv, &self.key, &self.key, options).await
    }

    /// The current leader, according to this member's replica.
    pub fn leader(&self) -> Option<Leader> {
        let pair = self.kv.get(&self.key)?;
        Some(Leader { value: pair.value, fence: pair.holder?.fence })
    }

    /// Waits for the leader to change, and returns the new leader, or `None` if there currently is none. Cancel-safe.
    /// A node that has stopped sees no more changes, so also wait for [`Node::stopped`].
    pub async fn next_leader(&mut self) -> Option<Leader> {
        self.changes.next().await;
        self.leader()
    }
}
