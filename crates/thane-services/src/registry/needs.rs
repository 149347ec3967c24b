//! The permissions that a client needs to change this member's services and checks.

use thane::access::{Kind, Need};

use super::{Registry, maintenance};
use crate::definition::{CheckDefinition, Probe, ServiceDefinition};

impl Registry {
    /// The permission to change a service or its checks: `service` write on its name. An empty ID
    /// means the node, and needs `node` write. An unknown ID stands for a service of that name.
    pub fn need_to_change_service(&self, id: &str) -> Need<'static> {
        if id.is_empty() {
            return Need::write(Kind::Node, self.0.shared.node.name().to_owned());
        }
        Need::write(Kind::Service, self.name_of_service(id))
    }

    /// The permission to change or remove a check, or `None` if it does not exist.
    pub fn need_to_change_check(&self, id: &str) -> Option<Need<'static>> {
        let service_id = self.0.shared.state().checks.get(id).cloned()?;
        Some(self.need_to_change_service(&service_id))
    }

    /// The permissions to register these services and checks, including those for everything that
    /// they would replace.
    pub fn needs_to_register(
        &self,
        services: &[ServiceDefinition],
        checks: &[CheckDefinition],
    ) -> Vec<Need<'static>> {
        let mut needs = Vec::new();
        for spec in services {
            needs.push(Need::write(Kind::Service, spec.service.name.clone()));
            if self.service(spec.id()).is_some() {
                needs.push(self.need_to_change_service(spec.id()));
            }
            needs.extend(
                spec.check_ids()
                    .iter()
                    .filter_map(|id| self.need_to_claim_check(id)),
            );
        }
        for spec in checks {
            let service_id = spec.service_id.as_deref().unwrap_or_default();
            if services.iter().all(|service| service.id() != service_id) {
                needs.push(self.need_to_change_service(service_id));
            }
            needs.extend(self.need_to_claim_check(spec.id()));
        }
        for spec in services
            .iter()
            .flat_map(|service| &service.checks)
            .chain(checks)
        {
            // An alias reveals the health of another service.
            if let Probe::Alias { service_id } = &spec.probe
                && services.iter().all(|service| service.id() != service_id)
            {
                needs.push(Need::read(Kind::Service, self.name_of_service(service_id)));
            }
        }
        needs.dedup();
        needs
    }

    /// The ID of a maintenance check belongs to its service or node even outside maintenance mode,
    /// because clients act on the ID alone.
    fn need_to_claim_check(&self, id: &str) -> Option<Need<'static>> {
        let subject =
            maintenance::subject_of(id).map(|service_id| self.need_to_change_service(service_id));
        subject.or_else(|| self.need_to_change_check(id))
    }

    fn name_of_service(&self, id: &str) -> String {
        self.service(id)
            .map_or_else(|| id.to_owned(), |service| service.name.clone())
    }
}
