//! Services on machines without an agent. They belong to the cluster: see
//! [`thane::services::external`].

use std::time::Duration;

pub use thane::services::external::Part as ExternalPart;
use thane::services::external::{
    self, ExternalError, ExternalNode, ExternalServices, Registration,
};
use thane::services::{Check, NodeRecord, Service};
use tokio::task::AbortHandle;

use super::{Registry, RegistryError};

/// The time between attempts to import the external services of an earlier release.
const IMPORT_RETRY: Duration = Duration::from_secs(30);

/// A registration for a machine without an agent. [`Registration`] has additional fields.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct External {
    /// The name of the machine.
    pub node: String,
    /// Its address and metadata, or `None` to leave them unchanged. The list of checks is ignored.
    pub about: Option<NodeRecord>,
    /// A service on it, whose list of checks is ignored.
    pub service: Option<Service>,
    /// Checks with their states. The machine keeps its other checks.
    pub checks: Vec<ExternalCheck>,
}

/// The state of a check on a machine without an agent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExternalCheck {
    /// The ID of its service, or empty for a check of the machine.
    pub service: String,
    /// The check. Its ID defaults to its name.
    pub check: Check,
}

impl From<External> for Registration {
    fn from(
        External {
            node,
            about,
            service,
            checks,
        }: External,
    ) -> Self {
        let mut registration = Self::new(ExternalNode::new(&node, ""));
        match about {
            Some(about) => {
                (registration.node.address, registration.node.meta) = (about.address, about.meta);
            }
            None => registration.keeps_node = true,
        }
        registration.service = service;
        registration.checks = checks
            .into_iter()
            .map(|ExternalCheck { service, check }| external::ExternalCheck::new(service, check))
            .collect();
        registration
    }
}

impl From<ExternalError> for RegistryError {
    fn from(error: ExternalError) -> Self {
        match error {
            ExternalError::UnknownService(id) => Self::UnknownService(id),
            ExternalError::NotWritten(error) => Self::NotWritten(error),
            invalid => Self::Invalid(invalid.to_string()),
        }
    }
}

impl Registry {
    /// Registers a machine without an agent, or a service or checks on it, for the whole cluster.
    ///
    /// # Errors
    /// If the machine is this member, if it is unknown and has no address, or if the change could
    /// not be written.
    pub async fn register_external(&self, external: External) -> Result<(), RegistryError> {
        let node = &self.0.shared.node;
        if external.node == node.name() {
            return Err(RegistryError::Invalid(format!(
                "{:?} is this agent: register its services with the agent, not with the catalog",
                external.node
            )));
        }
        Ok(node.services().external().register(external.into()).await?)
    }

    /// Removes a part of a machine without an agent, or of a failed member. It need not exist.
    ///
    /// # Errors
    /// If the change could not be written.
    pub async fn deregister_external(
        &self,
        node: &str,
        part: ExternalPart,
    ) -> Result<(), RegistryError> {
        Ok(self
            .0
            .shared
            .node
            .services()
            .external()
            .deregister(node, &part)
            .await?)
    }
}

/// Imports the external services that an earlier release has persisted, and starts the background
/// work.
///
/// A full disk must not keep the agent from starting, so a failed import is retried.
pub(super) async fn start(external: ExternalServices) -> AbortHandle {
    let mut imported = external.import().await;
    let task = tokio::spawn(async move {
        while let Err(error) = imported {
            tracing::warn!(target: "services", "cannot migrate this agent's external services to the cluster, retrying in \
                 {IMPORT_RETRY:?}: {error}");
            tokio::time::sleep(IMPORT_RETRY).await;
            imported = external.import().await;
        }
        external.run_upkeep().await;
    });
    task.abort_handle()
}
