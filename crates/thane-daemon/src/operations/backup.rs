//! Saving and restoring backups.
//!
//! A backup spans several kinds of data (views), so these operations are methods of [`Caller`].
//! Each method runs the access and availability checks once per view.

mod catalog;
mod closed_tokens;
mod operator;
mod restore;
mod save;
mod shared;
mod store;
mod topics;

use std::sync::Arc;
use std::time::Duration;

use thane::blocking::spawn_blocking;
use thane::consistent::{ConsistentKv, Part};
use thane::kv::Kv;
use thane::topics::authority::{Reply, Request};
use thane::{Error, ErrorKind, Node};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

pub(crate) use self::catalog::report_catalog_records;
pub(crate) use self::restore::{Restore, Upload};
pub(crate) use self::save::Download;
use super::{Caller, Consistency, Context, Operation, View};

/// Maximum number of backups that are being downloaded or uploaded.
const TRANSFERS_MAX: usize = 4;
/// Maximum number of exports that hold a copy of their keys between requests.
const EXPORTS_MAX: usize = 16;
/// Maximum time for a new agent to synchronize its topics with other members.
const SYNC_TIMEOUT: Duration = Duration::from_secs(15);
const SYNC_POLL: Duration = Duration::from_millis(50);

/// Limits the number of concurrent operations that hold a copy of the cluster's data in memory.
#[derive(Debug)]
pub(super) struct Slots {
    transfers: Arc<Semaphore>,
    exports: Arc<Semaphore>,
    restores: Arc<Semaphore>,
}

impl Default for Slots {
    fn default() -> Self {
        let [transfers, exports, restores] = [TRANSFERS_MAX, EXPORTS_MAX, 1]
            .map(Semaphore::new)
            .map(Arc::new);
        Self {
            transfers,
            exports,
            restores,
        }
    }
}

/// Reserves one of the [`Slots`], until the result is dropped.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reserve {
    Transfer,
    Export,
    Restore,
}

impl Operation for Reserve {
    type Output = OwnedSemaphorePermit;
    const VIEW: View = View::Cluster;

    async fn run(self, cx: Context<'_>) -> Result<OwnedSemaphorePermit, Error> {
        let Slots {
            transfers,
            exports,
            restores,
        } = &cx.backend.backups;
        let (slots, work) = match self {
            Self::Transfer => (transfers, format!("transferring {TRANSFERS_MAX} backups")),
            Self::Export => (exports, format!("running {EXPORTS_MAX} exports")),
            Self::Restore => (restores, "restoring a backup".to_owned()),
        };
        let slot = Arc::clone(slots).try_acquire_owned();
        slot.map_err(|_taken| {
            Error::overloaded(format!("this agent is already {work}; try again later"))
        })
    }
}

/// Returns the node, for its name and its cell.
pub(super) struct OpenNode;

impl Operation for OpenNode {
    type Output = Node;
    const VIEW: View = View::Cluster;

    async fn run(self, cx: Context<'_>) -> Result<Node, Error> {
        Ok(cx.node().clone())
    }
}

/// Returns these parts of the consistent keys, once they are as current as requested.
pub(super) struct OpenConsistentKeys(pub(super) Vec<Part>, pub(super) Consistency);

impl Operation for OpenConsistentKeys {
    type Output = ConsistentKv;
    const VIEW: View = View::ConsistentKeys;

    fn consistency(&self) -> Consistency {
        self.1
    }

    async fn run(self, cx: Context<'_>) -> Result<ConsistentKv, Error> {
        cx.read_parts(&self.0, self.1).await
    }
}

/// Returns the node once it has synchronized its topics with other members. Until then, a newly
/// joined agent would assume that the cluster has no topics and no voters.
struct OpenTopics;

impl Operation for OpenTopics {
    type Output = Node;
    const VIEW: View = View::Topics;

    async fn run(self, cx: Context<'_>) -> Result<Node, Error> {
        let node = cx.node();
        let deadline = Instant::now() + SYNC_TIMEOUT;
        while matches!(node.tell_from_authority(Request::Past(0)).await?, Reply::Past(past) if !past.is_certain)
        {
            if Instant::now() >= deadline {
                return Err(Error::unavailable(
                    "this agent has not synchronized its topics with other members yet",
                ));
            }
            sleep(SYNC_POLL).await;
        }
        Ok(node.clone())
    }
}

/// Returns the system store, which has the external services, once the catalog is loaded.
struct OpenCatalog;

impl Operation for OpenCatalog {
    type Output = Kv;
    const VIEW: View = View::Catalog;

    async fn run(self, cx: Context<'_>) -> Result<Kv, Error> {
        Ok(cx.node().system())
    }
}

impl Caller {
    /// Like [`Caller::call`], but returns `None` if the view is turned off.
    async fn call_if_enabled<O: Operation>(
        &mut self,
        operation: O,
    ) -> Result<Option<O::Output>, Error> {
        match self.call(operation).await {
            Err(error) if error.kind() == ErrorKind::Disabled => Ok(None),
            result => result.map(Some),
        }
    }
}

/// Whether the cluster has voters, or is configured to have them.
async fn has_voters(node: &Node) -> Result<bool, Error> {
    Ok(node.missing_authority().await.is_some() || node.authority().await?.is_some())
}

/// Runs CPU-heavy work without delaying the agent's other clients.
async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    spawn_blocking(work)
        .await
        .map_err(|error| Error::internal(error.to_string()))
}
