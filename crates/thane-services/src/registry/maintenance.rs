//! Maintenance mode, implemented as a critical check that operators turn on and off.

use thane::services::{Check, Health, RecordId};

use super::draft::Draft;
use super::entry::Entry;
use super::{Registry, RegistryError, own_node};

/// The type of these checks, as Consul clients expect it.
const KIND: &str = "maintenance";
/// The ID of the node's check.
const NODE_CHECK: &str = "_node_maintenance";
/// The ID prefix of a service's maintenance check.
const SERVICE_CHECK: &str = "_service_maintenance:";

/// Whether this is a maintenance check.
pub(super) fn is_maintenance(check: &Check) -> bool {
    check.kind == KIND
}

/// Returns the ID of the service whose maintenance check has this ID. The result is empty for the
/// node's check.
pub(super) fn subject_of(check_id: &str) -> Option<&str> {
    if check_id == NODE_CHECK {
        Some("")
    } else {
        check_id.strip_prefix(SERVICE_CHECK)
    }
}

impl Registry {
    /// Enables or disables maintenance mode for a service, which excludes it from queries for
    /// healthy instances. An empty reason is replaced by a default message.
    ///
    /// # Errors
    /// When there is no such service, or the change could not be written.
    pub async fn maintain_service(
        &self,
        id: &str,
        reason: Option<String>,
    ) -> Result<(), RegistryError> {
        self.change(|draft| {
            let record = RecordId::service(id);
            if id.is_empty() || draft.entry(&record).is_none() {
                return Err(RegistryError::UnknownService(id.to_owned()));
            }
            draft.maintain(&record, &format!("{SERVICE_CHECK}{id}"), "service", reason);
            Ok(())
        })
        .await
    }

    /// Enables or disables maintenance mode for this member, which excludes all its services from
    /// queries for healthy instances.
    ///
    /// # Errors
    /// When the change could not be written.
    pub async fn maintain_node(&self, reason: Option<String>) -> Result<(), RegistryError> {
        self.change(|draft| {
            let record = own_node();
            if reason.is_some() && draft.entry(&record).is_none() {
                draft.entries.insert(record.clone(), Some(Entry::node()));
            }
            draft.maintain(&record, NODE_CHECK, "node", reason);
            Ok(())
        })
        .await
    }
}

impl Draft<'_> {
    fn maintain(&mut self, record: &RecordId, id: &str, what: &str, reason: Option<String>) {
        let Some(reason) = reason else {
            self.remove_check(id);
            return;
        };
        let before = self
            .entry(record)
            .and_then(|entry| entry.check(id))
            .map(|check| check.notes.clone());
        let notes = match (reason.is_empty(), before) {
            (false, _) => reason,
            (true, Some(before)) => before,
            (true, None) => format!(
                "Maintenance mode is enabled for this {what}, but no reason was provided. This is \
                 a default message."
            ),
        };
        let name = if what == "node" {
            "Node Maintenance Mode"
        } else {
            "Service Maintenance Mode"
        };
        let check = Check {
            id: id.to_owned(),
            name: name.to_owned(),
            notes,
            kind: KIND.to_owned(),
            health: Health::Critical,
            output: String::new(),
        };
        self.set_plain_check(record, check);
    }
}
