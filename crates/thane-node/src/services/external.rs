//! External services: those on machines without an agent. They belong to the cluster, and every
//! member can change them.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::services::Service;
//! use thane::services::external::{ExternalNode, Part, Registration};
//!
//! let node = thane::Node::builder().name("a").bind("127.0.0.1:0").services(true).start().await?;
//! let services = node.services();
//! let mut registration = Registration::new(ExternalNode::new("hosted", "192.0.2.7"));
//! registration.service = Some(Service { name: "db".into(), port: 5432, ..Service::default() });
//! services.external().register(registration).await?;
//! assert_eq!(services.catalog().read().service("db").next().unwrap().address(), "192.0.2.7");
//!
//! services.external().deregister("hosted", &Part::Node).await?;
//! assert_eq!(services.catalog().read().service("db").count(), 0);
//! # Ok(())
//! # }
//! ```
//!
//! Each node, service and check is one key of the [system store](crate::Node::system), so changes
//! need no quorum, and concurrent changes of different parts merge. Of two concurrent registrations
//! of the same part, the later one wins. A registration wins over a concurrent deregistration.
//!
//! Keys are replicated individually, so the record of a node or service lists its checks. A check
//! that is listed but missing counts as critical, so an instance never looks healthier than it was
//! registered.

pub(crate) mod item;
mod migrate;
pub(crate) mod plan;
pub(crate) mod records;
#[cfg(test)]
mod tests;
mod upkeep;

use std::collections::BTreeMap;
use std::time::Duration;

use thane_core::CommandError;
use thiserror::Error;

use self::item::Stamped;
use self::plan::Plan;
use super::{Check, Service, Services};
use crate::kv::limits::EDITS_MAX;
use crate::kv::{Edit, Entry, Value, WriteError};
use crate::node::Node;

/// The prefix of external nodes, services and checks in the system store.
pub const PREFIX: &str = "catalog/";
/// How long the deregistrations of a failed member's records are kept after that member is
/// forgotten. The other members do not all forget it at the same time.
const REMOVAL_MARGIN: Duration = Duration::from_secs(3600);

/// A machine without an agent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ExternalNode {
    /// Its name.
    pub name: String,
    /// Its UUID, which is optional.
    pub id: String,
    /// An IP address or a host name.
    pub address: String,
    /// Additional addresses by name, such as `wan`.
    pub tagged_addresses: BTreeMap<String, String>,
    /// Its metadata.
    pub meta: BTreeMap<String, String>,
    /// Where it runs, under the keys `Region` and `Zone`.
    pub locality: BTreeMap<String, String>,
}

impl ExternalNode {
    /// A node with only a name and an address.
    pub fn new(name: &str, address: &str) -> Self {
        Self {
            name: name.to_owned(),
            address: address.to_owned(),
            ..Self::default()
        }
    }
}

/// A check that no agent runs. The client that registers it reports its state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ExternalCheck {
    /// The ID of its service, or empty for a check of the whole node.
    pub service_id: String,
    /// The check. Its ID defaults to its name.
    pub check: Check,
    /// A JSON object that tells an external monitor how to run the check, or empty. Thane only
    /// stores it.
    pub definition: String,
}

impl ExternalCheck {
    /// A check without a definition.
    pub fn new(service_id: String, check: Check) -> Self {
        Self {
            service_id,
            check,
            definition: String::new(),
        }
    }
}

/// A request to add or replace parts of an external node. Its other services and checks stay.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Registration {
    /// The node.
    pub node: ExternalNode,
    /// Whether to leave the node unchanged if it exists.
    pub keeps_node: bool,
    /// A service on it. Its ID defaults to its name, and its list of checks is ignored.
    pub service: Option<Service>,
    /// Checks of the node or of its services.
    pub checks: Vec<ExternalCheck>,
}

impl Registration {
    /// A registration of only the node.
    pub fn new(node: ExternalNode) -> Self {
        Self {
            node,
            ..Self::default()
        }
    }
}

/// The part of a node to deregister.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// The node with all its services and checks.
    Node,
    /// The service with this ID, and its checks.
    Service(String),
    /// The check with this ID.
    Check(String),
}

/// Why a registration has failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ExternalError {
    /// The registration is invalid. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// A check names a service that its node does not have. Nothing was changed.
    #[error("the node has no service with the ID {0:?}; register the service before its checks")]
    UnknownService(String),
    /// The catalog is still loading, the system store is full, or the disk has failed.
    #[error(transparent)]
    NotWritten(#[from] WriteError),
}

/// If an entry under [`PREFIX`] has concurrent values, selects the value that the catalog shows. A
/// backup must save that value.
pub fn resolve_conflict(entry: &mut Entry) {
    if !entry.others.is_empty()
        && let Some(winner) = Stamped::of(entry)
    {
        entry.value = Value::Register(winner.encode());
        entry.others = Vec::new();
    }
}

/// A handle to the cluster's external services. Clones are cheap.
///
/// When a change returns, it is in this member's catalog, and on its disk if it has one. It reaches
/// the other members by gossip.
#[derive(Debug, Clone)]
pub struct ExternalServices {
    pub(crate) services: Services,
}

impl Services {
    /// Returns the handle that changes external services. Read them in the
    /// [`catalog`](Services::catalog).
    pub fn external(&self) -> ExternalServices {
        ExternalServices {
            services: self.clone(),
        }
    }
}

impl ExternalServices {
    /// Registers an external node, with a service and checks.
    ///
    /// # Errors
    /// See [`ExternalError`].
    pub async fn register(&self, registration: Registration) -> Result<(), ExternalError> {
        let node = &self.services.node;
        node.ensure_accepts_replicated_writes()
            .map_err(WriteError::from)?;
        self.loaded().await?;
        let adopted = self.change(|plan| {
            plan.adopt(&registration.node.name);
            Ok::<_, WriteError>(())
        });
        adopted.await?;
        self.change(|plan| plan.register(registration)).await
    }

    /// Removes a part of an external node or of a failed member. The part need not exist, and live
    /// members are not affected. If nothing has exactly this name, case is ignored.
    ///
    /// A failed member's records reappear if the member comes back.
    ///
    /// # Errors
    /// If the catalog is still loading, or the disk fails.
    pub async fn deregister(&self, node: &str, part: &Part) -> Result<(), WriteError> {
        self.loaded().await?;
        self.change(|plan| {
            plan.deregister(node, part);
            Ok(())
        })
        .await
    }

    pub(crate) fn node(&self) -> &Node {
        &self.services.node
    }

    /// A change that is planned on an incomplete catalog would miss records, and still report
    /// success.
    async fn loaded(&self) -> Result<(), WriteError> {
        Ok(self.services.loaded().await.map_err(CommandError::Typed)?)
    }

    async fn change<E: From<WriteError>>(
        &self,
        decide: impl FnOnce(&mut Plan<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let catalog = self.services.catalog();
        let reaped_after = self
            .node()
            .read(|core| core.config().reconnect_timeout)
            .await;
        let removal_lease = reaped_after
            .unwrap_or_default()
            .saturating_add(REMOVAL_MARGIN);
        // Each plan must see the previous plan's edits. We wait for the disk afterward, so that
        // changes can share an fsync.
        let turn = self.services.directory().external_turn.lock().await;
        catalog.refresh();
        let edits = {
            let index = catalog.read();
            let mut plan = Plan::new(&index, self.node().host().unix_ms(), removal_lease);
            decide(&mut plan)?;
            plan.edits
        };
        let number = self.write_to_memory(edits).await?;
        drop(turn);
        Ok(self.node().system().persisted(number).await?)
    }

    /// Returns the write number to wait on for the edits to be durable.
    pub(crate) async fn write_to_memory(&self, edits: Vec<Edit>) -> Result<u64, WriteError> {
        let system = self.node().system();
        let mut last = 0;
        for batch in edits.chunks(EDITS_MAX) {
            last = last.max(system.write_to_memory(batch.to_vec()).await?.0);
        }
        self.services.catalog().refresh();
        Ok(last)
    }
}
