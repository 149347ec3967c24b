//! Strongly consistent keys, locks and leader election, replicated by the voters of a [total
//! order](crate::topics::authority).
//!
//! ```no_run
//! # async fn run(node: thane::Node) -> Result<(), Box<dyn std::error::Error>> {
//! use thane::consistent::Lock;
//!
//! let lock = Lock::acquire(&node, "backup").await?;
//! // This write takes effect only while the lock is held.
//! lock.put("backup/state", "running").await?;
//! // Any other storage must reject writes with a lower token than the highest that it has seen.
//! println!("write with fencing token {}", lock.fence());
//! lock.release().await?;
//! # Ok(())
//! # }
//! ```
//!
//! * A [`Lock`] has one holder at a time across the cluster. It renews its lease automatically, and
//!   reports when it is [lost](Lock::lost).
//! * An [`Election`] chooses one leader, and lets all members observe the result.
//! * [`ConsistentKv`] reads and writes keys with compare-and-set and transactions.
//!
//! Writes need a majority of the voters. Each member that uses consistent keys keeps a replica and
//! reads from it, even while it is cut off. [`ConsistentKv::freshness`] reports whether that
//! replica is current, and [`ConsistentKv::catch_up`] makes the next read linearizable. For keys
//! that must stay writable in a partition, use [`kv`](crate::kv).
//!
//! Voters run the `thane-order` crate. Other members only need
//! [`Builder::locks`](crate::Builder::locks).

mod acquire;
mod contender;
mod deletions;
mod election;
mod ended;
mod fenced;
mod follow;
mod follower;
mod handover;
mod kv;
mod lease;
mod lock;
mod names;
mod open;
mod pages;
mod partial;
mod permissions;
mod queue;
mod renewal;
mod replica;
mod restore;
mod scopes;
mod versioned_deletes;
mod view;
mod writes;

use std::time::Duration;

pub use thane_core::consistent::{
    Check, Command, ConsistentStore, Holder, LockDelay, NoSessionId, OnEnd, Outcome, Pair,
    Position, Refusal, Session, SessionId, SnapshotError, Step, Why, limits,
};
#[doc(hidden)]
pub use thane_core::consistent::{Comparison, Epoch, IdenticalCas, KeysBackup, Pairs, Part};
use thane_core::{CommandError, ErrorCode};
use thiserror::Error;

pub use self::election::{Election, Leader};
pub use self::ended::EndedSession;
pub(crate) use self::follow::register;
#[doc(hidden)]
pub use self::follower::Lane;
pub use self::kv::ConsistentKv;
pub use self::lock::{Lock, LockOptions, lock_key};
#[doc(hidden)]
pub use self::names::{Names, NamesQuery, NamesReply, NamesRequest, NamesWatch, NamesWatches, Run};
#[doc(hidden)]
pub use self::open::Usage;
#[doc(hidden)]
pub use self::partial::{Excerpt, Hold, Linger, Reader};
pub use self::queue::{
    LockStatus, Waiter, has_waiters, is_queue_entry, lock_parts, locks, parts_of_locks, waiters,
};
#[doc(hidden)]
pub use self::renewal::SessionState;
#[doc(hidden)]
pub use self::replica::{PartialPoll, PrefixSnapshot, Replica};
#[doc(hidden)]
pub use self::restore::{REVISION_MARGIN, RestoreReply, RestoreStep};
pub use self::scopes::{Changes, Scope};
#[doc(hidden)]
pub use self::view::{Link, View};

/// How long a read or a write waits for this member's replica.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);

/// An error from an operation on consistent keys.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ConsistentError {
    /// The voters rejected the request, and nothing changed. Contains one reason for each failed
    /// step of the transaction.
    #[error("{}", .0.first().map_or_else(|| "the request was rejected".to_owned(), |it| it.why.to_string()))]
    Refused(Vec<Refusal>),
    /// The voters could not decide the request. The message states whether it may have been applied
    /// anyway.
    #[error(transparent)]
    Undecided(#[from] CommandError),
    /// The request was committed, but this member's replica is too far behind to know the outcome.
    #[error(
        "the request was committed, but its result has not reached this member; read the key to \
         find out"
    )]
    OutcomeUnknown,
    /// A write through a lock was refused, because the lock is no longer held.
    #[error("the lock is no longer held, so nothing was written")]
    LockLost,
    /// The lock did not become free before the timeout.
    #[error("the lock did not become free within {0:?}")]
    TimedOut(Duration),
}

impl ConsistentError {
    /// The reason for the first rejected step.
    pub fn refusal(&self) -> Option<Why> {
        match self {
            Self::Refused(refusals) => refusals.first().map(|it| it.why),
            _ => None,
        }
    }
}

impl From<ConsistentError> for crate::Error {
    fn from(error: ConsistentError) -> Self {
        let message = error.to_string();
        let described = match &error {
            ConsistentError::Refused(_) => match error.refusal() {
                Some(Why::NoSession(_)) => Self::coded(ErrorCode::UnknownSession, message),
                Some(Why::Held | Why::Delayed) => Self::coded(ErrorCode::LockHeld, message),
                Some(Why::Missing) => Self::not_found(message),
                Some(Why::Full) => Self::overloaded(message),
                Some(Why::Invalid) => Self::invalid(message),
                _ => Self::conflict(message),
            },
            ConsistentError::Undecided(error) => error.clone().into(),
            ConsistentError::LockLost => Self::coded(ErrorCode::LockLost, message),
            ConsistentError::OutcomeUnknown => Self::in_doubt(message),
            ConsistentError::TimedOut(_) => Self::coded(ErrorCode::LockHeld, message),
        };
        described.with_origin(error)
    }
}
