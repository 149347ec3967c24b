//! The freshness and size of this agent's replicas, which the metrics, `doctor` and the web UI
//! report.
//!
//! Reading them never waits for another member, and never starts a replica that the agent does not
//! use.

use serde::{Deserialize, Serialize};
use thane::consistent::{ConsistentStore, Part};
use thane::kv::{Status, limits};
use thane::{Freshness, Node};

use crate::events::kv::Store;

/// The name of the consistent keys in metric labels.
const CONSISTENT: &str = "consistent";

/// The replicas of one agent at one moment.
#[derive(Debug)]
pub(crate) struct Replicas {
    /// `None` while nothing on the agent uses consistent keys, or if its cell has none.
    pub(crate) consistent: Option<Freshness>,
    /// `None` until the consistent keys are loaded.
    pub(crate) consistent_usage: Option<ConsistentUsage>,
    /// The store and the shared store, if the agent has them.
    pub(crate) stores: Vec<StoreReplica>,
    /// `None` if the agent runs without services.
    pub(crate) catalog: Option<Freshness>,
    /// The operator records. `None` if the agent has no operator keys.
    pub(crate) operator: Option<Freshness>,
    /// The directory of cells, if the agent has a cell.
    pub(crate) cells: Option<Freshness>,
}

/// The contents of a replica of the consistent keys, in numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsistentUsage {
    pub(crate) revision: u64,
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
    pub(crate) bytes_max: usize,
    pub(crate) sessions: usize,
    /// Locks that are held.
    pub(crate) locks: usize,
    /// Sessions that are queued for a lock.
    pub(crate) waiters: usize,
    /// Locks whose lock delay has not expired.
    pub(crate) delays: usize,
    /// Whether the replica is partial. It then knows nothing about the last three numbers.
    #[serde(skip)]
    pub(crate) is_partial: bool,
}

/// A replica of the store or the shared store.
#[derive(Debug)]
pub(crate) struct StoreReplica {
    pub(crate) store: Store,
    pub(crate) freshness: Freshness,
    pub(crate) status: Status,
}

impl Replicas {
    pub(crate) async fn read(node: &Node) -> Self {
        let has_cell = node.cells().own().is_some();
        let mut stores = Vec::new();
        for store in [Store::Own]
            .into_iter()
            .chain(has_cell.then_some(Store::Shared))
        {
            let kv = store.of(node);
            // A store that is turned off has no status.
            if let Ok(status) = kv.status().await {
                stores.push(StoreReplica {
                    store,
                    freshness: kv.freshness(),
                    status,
                });
            }
        }
        Self {
            consistent: consistent_freshness(node).await,
            consistent_usage: ConsistentUsage::read(node),
            stores,
            catalog: catalog_freshness(node).await,
            operator: node.access().map(|access| access.freshness()),
            cells: has_cell.then(|| node.cells().freshness()),
        }
    }

    /// Returns the name and the freshness of each view that the agent replicates.
    pub(crate) fn freshness(&self) -> impl Iterator<Item = (&'static str, Freshness)> {
        let stores = self
            .stores
            .iter()
            .map(|store| (store.view(), store.freshness));
        let others = [
            ("catalog", self.catalog),
            ("operator", self.operator),
            ("cells", self.cells),
        ];
        let others = others
            .into_iter()
            .filter_map(|(view, freshness)| Some((view, freshness?)));
        self.consistent
            .map(|freshness| (CONSISTENT, freshness))
            .into_iter()
            .chain(stores)
            .chain(others)
    }
}

/// A request for consistent keys in a cell without voters starts a replica that can never load. That
/// request fails, but the agent is as healthy as before.
async fn consistent_freshness(node: &Node) -> Option<Freshness> {
    let freshness = node.consistent_freshness()?;
    let is_futile = freshness == Freshness::Loading && node.has_no_voters().await;
    (!is_futile).then_some(freshness)
}

/// Returns `None` if the node runs without services.
pub(crate) async fn catalog_freshness(node: &Node) -> Option<Freshness> {
    let services = node.services();
    services
        .status()
        .await
        .ok()
        .map(|_| services.catalog().freshness())
}

impl ConsistentUsage {
    /// Returns `None` unless the node has a replica that is loaded.
    pub(crate) fn read(node: &Node) -> Option<Self> {
        node.peek_consistent_keys(Self::of)
    }

    pub(crate) fn of(store: &ConsistentStore) -> Self {
        let totals = Self {
            revision: store.revision(),
            keys: store.len(),
            bytes: store.bytes(),
            bytes_max: store.bytes_max(),
            sessions: store.session_count(),
            is_partial: !Part::everything().iter().all(|part| store.covers(part)),
            ..Self::default()
        };
        if totals.is_partial {
            return totals;
        }
        let locks = thane::consistent::locks(store);
        Self {
            locks: locks.iter().filter(|lock| lock.holder.is_some()).count(),
            waiters: locks.iter().map(|lock| lock.waiters.len()).sum(),
            delays: store.delays().count(),
            ..totals
        }
    }
}

impl StoreReplica {
    /// Returns the name of the store in metric labels.
    pub(crate) fn view(&self) -> &'static str {
        match self.store {
            Store::Own => "store",
            Store::Shared => "shared",
        }
    }

    pub(crate) fn keys_max(&self) -> u64 {
        match self.store {
            Store::Own => limits::KEYS_MAX as u64,
            Store::Shared => limits::SHARED_KEYS_MAX as u64,
        }
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        match self.store {
            Store::Own => limits::BYTES_MAX,
            Store::Shared => limits::SHARED_BYTES_MAX,
        }
    }
}

/// The names of the voters, or an empty list if they are unknown.
pub(crate) async fn voter_names(node: &Node) -> Vec<String> {
    let card = node.authority().await.ok().flatten();
    card.map_or_default(|card| card.voters)
}
