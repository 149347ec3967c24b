//! Decides which edits of the system store a request needs. Nothing here has side effects.
//!
//! Other replicas may apply edits one by one, and usually do so in order. So checks are written before their service and deleted after
//! it: an instance should not look healthy merely because its check is missing.

use std::time::Duration;

use super::item::{self, Item, Removal, Stamped};
use super::records::Records;
use super::{ExternalCheck, ExternalError, ExternalNode, Part, Registration};
use crate::kv::{Action, Edit};
use crate::services::catalog::Node;
use crate::services::{Check, Index, MEMBER_CHECK, Service};

/// The edits of one request.
#[derive(Debug)]
pub(super) struct Plan<'a> {
    index: &'a Index,
    records: &'a Records,
    /// In milliseconds since 1970.
    now: u64,
    /// How long the removal of a failed member's record is kept.
    removal_lease: Duration,
    pub(super) edits: Vec<Edit>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(index: &'a Index, now: u64, removal_lease: Duration) -> Self {
        Self { index, records: index.external(), now, removal_lease, edits: Vec::new() }
    }

    /// Unchanged items are written too, so that a registration outlives a deregistration that this member has not seen yet.
    pub(super) fn register(&mut self, registration: Registration) -> Result<(), ExternalError> {
        let Registration { node, keeps_node, service, checks } = registration.completed()?;
        let (name, records) = (node.name.clone(), self.records);
        let service_ids = checks.iter().map(|check| &check.service_id).filter(|id| !id.is_empty());
        for id in service_ids {
            if service.as_ref().is_none_or(|service| service.id != *id)
                && records.service(&name, id).is_none()
            {
                return Err(ExternalError::UnknownService(id.clone()));
            }
        }
        let present = records.get(&name, &Part::Node);
        let kept = present.filter(|_| keeps_node);
        if kept.is_none()
            && node.address.is_empty()
            && service.as_ref().is_none_or(|service| service.address.is_empty())
        {
            return Err(ExternalError::Invalid(format!(
                "the node {name:?} is not registered; give its address"
            )));
        }

        // Checks that were updated while their node or service was deregistered elsewhere must not reappear.
        if present.is_none() {
            self.delete_checks(&name, "");
        }
        if let Some(service) =
            service.as_ref().filter(|service| records.service(&name, &service.id).is_none())
        {
            self.delete_checks(&name, &service.id);
        }
        match kept {
            // Repeating the node keeps it alive for the new service. The old stamp lets a concurrent change of the node win.
            Some(kept) if service.is_some() => self.edits.push(kept.clone().put()),
            Some(_) => {}
            None => {
                // As in Consul, a known ID under a new name replaces the old node.
                for former in records.names_with_id(&node.id).filter(|former| *former != name) {
                    self.delete(former, &Part::Node);
                }
                self.put(&name, &Part::Node, Item::Node(node));
            }
        }
        for check in checks {
            self.put(&name, &Part::Check(check.check.id.clone()), Item::Check { node: name.clone(), check });
        }
        if let Some(service) = service {
            self.put(
                &name,
                &Part::Service(service.id.clone()),
                Item::Service { node: name.clone(), service },
            );
        }
        Ok(())
    }

    /// Deletes a part of an external node, and hides that part wherever a failed member announces it.
    pub(super) fn deregister(&mut self, name: &str, part: &Part) {
        self.delete(name, part);
        let index = self.index;
        for node in
            index.nodes_named(name).filter(|node| index.has_failed(&node.owner) && index.has_part(node, part))
        {
            // Without this check, the services of a dead machine would pass.
            let is_liveness = node.is_member() && matches!(part, Part::Check(id) if id == MEMBER_CHECK);
            self.hide(node, if is_liveness { Part::Node } else { part.clone() });
        }
    }

    /// Takes over an external node from the failed members that announce it, so that a registration does not duplicate it.
    pub(super) fn adopt(&mut self, name: &str) {
        let (index, records) = (self.index, self.records);
        for node in index.nodes_named(name).filter(|node| !node.is_member() && index.has_failed(&node.owner))
        {
            let missing = items_of(index, node).filter(|item| !records.contains(item));
            self.edits.extend(missing.map(|item| Stamped { stamp: Stamped::IMPORTED + 1, item }.put()));
            self.hide(node, Part::Node);
        }
    }

    /// Discards the removals that concern a member which is alive again.
    ///
    /// That member may have come back upgraded, and imported external services that were deregistered while it was down.
    pub(super) fn settle_removals(&mut self, owner: &str) {
        let records = self.records;
        for Removal { node, part, .. } in records.removals_of(owner) {
            let imported =
                stored_items(records, node, part).filter(|stamped| stamped.stamp == Stamped::IMPORTED);
            // A service that was registered since then still needs its node.
            let is_in_use =
                *part == Part::Node && records.on_node(node).any(|other| other.stamp != Stamped::IMPORTED);
            for stamped in imported.filter(|stamped| !(is_in_use && matches!(stamped.item, Item::Node(_)))) {
                self.edits.push(item::edit(stamped.item.key(), Action::Delete));
            }
            self.edits.push(item::edit(item::removal_key(owner, node, part), Action::Delete));
        }
    }

    fn put(&mut self, node: &str, part: &Part, item: Item) {
        let stamp = self
            .records
            .get(node, part)
            .map_or(self.now, |present| self.now.max(present.stamp.saturating_add(1)));
        self.edits.push(Stamped { stamp, item }.put());
    }

    fn delete(&mut self, node: &str, part: &Part) {
        let keys = stored_items(self.records, node, part).map(|stamped| stamped.item.key());
        self.edits.extend(keys.map(|key| item::edit(key, Action::Delete)));
    }

    fn delete_checks(&mut self, node: &str, service: &str) {
        for external in self.records.checks(node, service) {
            self.delete(node, &Part::Check(external.check.id.clone()));
        }
    }

    fn hide(&mut self, node: &Node, part: Part) {
        let item =
            Item::Removal(Removal { owner: node.owner.to_string(), node: node.name.to_string(), part });
        self.edits.push(Edit { lasts: Some(self.removal_lease), ..Stamped { stamp: self.now, item }.put() });
    }
}

/// The items that make up a part of a node: first services, then checks, and the node last.
fn stored_items<'a>(
    records: &'a Records,
    node: &str,
    part: &Part,
) -> impl Iterator<Item = &'a Stamped> + use<'a> {
    let mut items: Vec<_> = match part {
        Part::Node => records.on_node(node).collect(),
        Part::Service(id) if !id.is_empty() => {
            let checks = records.checks(node, id).map(|external| Part::Check(external.check.id.clone()));
            checks.chain([part.clone()]).filter_map(|part| records.get(node, &part)).collect()
        }
        Part::Service(_) | Part::Check(_) => records.get(node, part).into_iter().collect(),
    };
    items.sort_by_key(|stamped| match stamped.item {
        Item::Service { .. } => 0,
        Item::Check { .. } => 1,
        Item::Node(_) | Item::Removal(_) => 2,
    });
    items.into_iter()
}

/// Converts an external node that a member announces itself, as earlier releases do, into items.
pub(super) fn items_of<'a>(index: &'a Index, node: &'a Node) -> impl Iterator<Item = Item> + 'a {
    let checks_of = move |service_id: &'a str, checks: &'a [Check]| {
        checks.iter().map(move |check| Item::Check {
            node: node.name.to_string(),
            check: ExternalCheck {
                service_id: service_id.to_owned(),
                check: check.clone(),
                definition: String::new(),
            },
        })
    };
    let about = ExternalNode { meta: node.meta.clone(), ..ExternalNode::new(&node.name, &node.address) };
    // The catalog makes up a node without an address for services whose node record is missing.
    let about = (!node.address.is_empty()).then_some(Item::Node(about));
    let services = index.on_node(node).flat_map(move |instance| {
        let service = Service { checks: Vec::new(), ..Service::clone(&instance.service) };
        let item = Item::Service { node: node.name.to_string(), service };
        checks_of(&instance.service.id, &instance.service.checks).chain([item])
    });
    about.into_iter().chain(checks_of("", &node.checks)).chain(services)
}

impl Registration {
    /// Fills in the IDs that default to names, and validates them.
    fn completed(mut self) -> Result<Self, ExternalError> {
        require_name("node", &self.node.name)?;
        if let Some(service) = &mut self.service {
            if service.id.is_empty() {
                service.id.clone_from(&service.name);
            }
            require_name("service", &service.id)?;
            service.checks.clear();
        }
        for ExternalCheck { check, .. } in &mut self.checks {
            if check.id.is_empty() {
                check.id.clone_from(&check.name);
            }
            require_name("check", &check.id)?;
        }
        Ok(self)
    }
}

fn require_name(kind: &str, name: &str) -> Result<(), ExternalError> {
    if name.is_empty() {
        Err(ExternalError::Invalid(format!("Missing {kind} name")))
    } else if name.contains(char::is_control) {
        Err(ExternalError::Invalid(format!(
            "the {kind} ID {name:?} contains control characters; remove them"
        )))
    } else {
        Ok(())
    }
}
