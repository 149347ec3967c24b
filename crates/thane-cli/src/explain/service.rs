//! `thane explain` for a service.

use serde::Serialize;
use thane::CollectExt;
use thane_api::client::{Client, RpcError};
use thane_term::format::{one_line, plural};
use thane_term::output::{CommandResult, Output};
use thane_wire::rpc::{CheckEntry, ListChecks, ListServices, ServiceEntry};

use crate::connection::warn_if_stale;
use crate::{checks, services};

/// The current state of a service.
pub(super) struct Service {
    pub(super) name: String,
    pub(super) instances: Vec<ServiceEntry>,
    failing: Vec<CheckEntry>,
    /// The ID by which the service was requested.
    instance_id: Option<String>,
    /// The services that an ambiguous instance ID could refer to.
    pub(super) candidates: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct Document<'a> {
    service: &'a str,
    instances: Vec<services::Entry<'a>>,
    failing_checks: Vec<checks::Entry<'a>>,
}

impl Service {
    /// Reads a service, given its name or the ID of an instance.
    pub(super) fn read(client: &mut Client, name: &str) -> Result<Self, RpcError> {
        let mut instances = client.call(&ListServices {
            name: name.to_owned(),
        })?;
        let mut service = name.to_owned();
        let mut candidates = Vec::new();
        let instance_id = instances
            .is_empty()
            .then(|| name.strip_prefix("service:").unwrap_or(name));
        if let Some(id) = instance_id {
            let all = client.call(&ListServices {
                name: String::new(),
            })?;
            let matching = all.iter().filter(|instance| instance.id == id);
            candidates.extend(matching.map(|instance| instance.name.clone()).collect_set());
            if candidates.len() == 1 {
                service = candidates.remove(0);
            }
            instances.extend(all.into_iter().filter(|instance| instance.name == service));
        }
        warn_if_stale(client);
        let mut failing = client.call(&ListChecks {
            service: service.clone(),
            node: String::new(),
        })?;
        failing.retain(|check| check.health != "passing");
        Ok(Self {
            name: service,
            instances,
            failing,
            instance_id: instance_id.map(str::to_owned),
            candidates,
        })
    }

    pub(super) fn document(&self) -> Document<'_> {
        Document {
            service: &self.name,
            instances: self.instances.iter().map(services::Entry::of).collect(),
            failing_checks: self.failing.iter().map(checks::Entry::of).collect(),
        }
    }

    pub(super) fn print(&self, output: &mut Output) -> CommandResult {
        let is_requested =
            |instance: &&ServiceEntry| self.instance_id.as_ref() == Some(&instance.id);
        for ServiceEntry {
            id, node, health, ..
        } in self.instances.iter().filter(is_requested)
        {
            output.line(&one_line(&format!("Instance {id} on {node}: {health}.")))?;
        }
        let passing = self
            .instances
            .iter()
            .filter(|it| it.health == "passing")
            .count();
        let all = plural(self.instances.len() as u64, "instance");
        output.line(&format!(
            "Service {}: {passing} of {all} passing.",
            self.name
        ))?;
        let is_kept = |node: &str| {
            self.instances
                .iter()
                .any(|it| it.node == node && it.health == "passing")
        };
        if self
            .failing
            .iter()
            .any(|check| check.id == "serfHealth" && is_kept(&check.node))
        {
            output.line(
                "Lookups still return instances whose agent is down, because they may be running.",
            )?;
        }
        checks::print(&self.failing, output)
    }
}
