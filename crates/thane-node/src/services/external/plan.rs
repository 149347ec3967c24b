//! Decides which edits of the system store a request needs. Nothing here has side effects.
//!
//! Other replicas may apply edits one by one, and usually do so in order. Checks are therefore
//! written before their service and deleted after it. If the edits arrive in any other order, the
//! instance is critical until all have arrived.

use std::collections::BTreeSet;
use std::time::Duration;

use thane_wire::{CollectExt, SortExt};

use super::item::{self, Item, Removal, Stamped};
use super::records::Records;
use super::{ExternalCheck, ExternalError, ExternalNode, Part, Registration};
use crate::kv::{Action, Edit};
use crate::services::catalog::Node;
use crate::services::{Check, Index, MEMBER_CHECK, Service};

/// Maximum number of removals, the items that hide a failed member's records. At this limit, no
/// more removals are written for node names that this member does not know.
const REMOVALS_MAX: usize = 4096;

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
        Self {
            index,
            records: index.external(),
            now,
            removal_lease,
            edits: Vec::new(),
        }
    }

    /// Unchanged items are written too, so that a registration outlives a deregistration that this
    /// member has not seen yet.
    pub(super) fn register(&mut self, registration: Registration) -> Result<(), ExternalError> {
        let Registration {
            node,
            keeps_node,
            service,
            checks,
        } = registration.completed()?;
        let name = node.name.clone();
        let records = self.records;
        let service_ids = checks
            .iter()
            .map(|check| &check.service_id)
            .filter(|id| !id.is_empty());
        for id in service_ids {
            if service.as_ref().is_none_or(|service| service.id != *id)
                && records.service(&name, id).is_none()
            {
                return Err(ExternalError::UnknownService(id.clone()));
            }
        }
        let present = records.get(&name, &Part::Node);
        let unchanged = present.filter(|_| keeps_node);
        if unchanged.is_none()
            && node.address.is_empty()
            && service
                .as_ref()
                .is_none_or(|service| service.address.is_empty())
        {
            return Err(ExternalError::Invalid(format!(
                "the node {name:?} is not registered; give its address"
            )));
        }

        // Checks that were updated while their node or service was deregistered elsewhere must not
        // reappear.
        if present.is_none() {
            self.delete_checks(&name, "");
        }
        if let Some(service) = service
            .as_ref()
            .filter(|service| records.service(&name, &service.id).is_none())
        {
            self.delete_checks(&name, &service.id);
        }
        let mut parents = Vec::new();
        // Rewrite a service that gains a check, so that it refers to the check. Keep the old stamp,
        // so that a concurrent change to the service wins.
        let is_new = |new: &&ExternalCheck| {
            records
                .parents_naming(&name, &new.check.id)
                .all(|parent| parent != new.service_id)
        };
        let extended = checks
            .iter()
            .filter(is_new)
            .map(|new| new.service_id.as_str())
            .collect_set();
        let is_replaced = |id: &str| service.as_ref().is_some_and(|service| service.id == id);
        let repeated = extended
            .iter()
            .filter(|id| !id.is_empty() && !is_replaced(id));
        parents.extend(repeated.filter_map(|id| records.get(&name, &item::parent(id)).cloned()));
        parents.extend(service.map(|service| {
            self.stamped(Item::Service {
                node: name.clone(),
                service,
            })
        }));

        if let Some(unchanged) = unchanged {
            // Likewise, rewrite the node so that it continues to exist for its new parts.
            if !parents.is_empty() || !extended.is_empty() {
                self.put_parent(unchanged.clone(), &checks);
            }
        } else {
            // As in Consul, a known ID under a new name replaces the old node.
            for former in records
                .names_with_id(&node.id)
                .filter(|former| *former != name)
            {
                self.delete(former, &Part::Node);
            }
            // The node may have been registered through another member a moment ago.
            let node = Item::Node(node);
            let node = if keeps_node {
                Stamped::new(Stamped::PROVISIONAL, node)
            } else {
                self.stamped(node)
            };
            self.put_parent(node, &checks);
        }
        for check in &checks {
            self.put(Item::Check {
                node: name.clone(),
                check: check.clone(),
            });
        }
        for parent in parents {
            self.put_parent(parent, &checks);
        }
        Ok(())
    }

    /// Deletes a part of an external node, and hides that part wherever a failed member announces
    /// it.
    pub(super) fn deregister(&mut self, name: &str, part: &Part) {
        let index = self.index;
        let records = self.records;
        let (name, part) = &index.as_registered(name, part);
        self.delete(name, part);
        if matches!(part, Part::Service(id) | Part::Check(id) if id.is_empty()) {
            return;
        }

        // A member that has started since the failure has none of the failed member's records, and
        // may not even know its name.
        let is_unknown =
            index.node(name).is_none() && records.count_removals(REMOVALS_MAX) < REMOVALS_MAX;
        if is_unknown || index.has_failed(name) {
            // Without this health check, the services of a dead machine would appear healthy.
            let is_liveness = matches!(part, Part::Check(id) if id == MEMBER_CHECK);
            self.hide(
                name,
                name,
                if is_liveness {
                    Part::Node
                } else {
                    part.clone()
                },
                self.now,
            );
        }
        for owner in index.failed_members().filter(|owner| owner != name) {
            let is_announced = index
                .nodes_named(name)
                .any(|node| *node.owner == *owner && index.has_part(node, part));
            if is_announced || records.has_removal(owner, name, &Part::Node) {
                self.hide(owner, name, part.clone(), self.now);
            }
        }
    }

    /// Takes over an external node from the failed members that announce it, so that a registration
    /// does not duplicate it.
    pub(super) fn adopt(&mut self, name: &str) {
        let index = self.index;
        let records = self.records;
        for node in index
            .nodes_named(name)
            .filter(|node| !node.is_member() && index.has_failed(&node.owner))
        {
            let items = items_of(index, node, Stamped::ADOPTED);
            self.edits.extend(
                items
                    .filter(|stamped| records.at_key_of(&stamped.item).is_none())
                    .map(Stamped::put),
            );
            self.hide(&node.owner, name, Part::Node, Stamped::ADOPTED);
        }
    }

    /// Discards the removals for a member that is alive again.
    ///
    /// That member may have come back upgraded, and imported external services that were
    /// deregistered while it was down.
    pub(super) fn settle_removals(&mut self, owner: &str) {
        let records = self.records;
        let mut deregistered = Vec::new();
        for (stamp, Removal { node, part, .. }) in records.removals_of(owner) {
            if stamp != Stamped::ADOPTED {
                // A service that was registered since then still needs its node.
                let is_in_use = *part == Part::Node
                    && records
                        .on_node(node)
                        .any(|other| other.stamp != Stamped::IMPORTED);
                deregistered.extend(stored_items(records, node, part).into_iter().filter(
                    |stamped| {
                        stamped.stamp == Stamped::IMPORTED
                            && !(is_in_use && matches!(stamped.item, Item::Node(_)))
                    },
                ));
            }
        }
        self.delete_items(&deregistered);
        for (_, Removal { node, part, .. }) in records.removals_of(owner) {
            self.edits.push(item::edit(
                item::removal_key(owner, node, part),
                Action::Delete,
            ));
        }
    }

    /// Stamps an item so that it wins over the current value, even if this member's clock is
    /// behind.
    fn stamped(&self, item: Item) -> Stamped {
        let after_present = self
            .records
            .at_key_of(&item)
            .map_or(0, |present| present.stamp.saturating_add(1));
        Stamped::new(self.now.max(after_present), item)
    }

    fn put(&mut self, item: Item) {
        self.edits.push(self.stamped(item).put());
    }

    /// Writes a node or service with the IDs of the checks that it has once `new` are registered.
    fn put_parent(&mut self, parent: Stamped, new: &[ExternalCheck]) {
        let records = self.records;
        let Some((node, service)) = parent.item.as_parent() else {
            return;
        };
        let present = records.at_key_of(&parent.item);
        let is_new = |id: &str| new.iter().any(|new| new.check.id == id);

        let mut checks = BTreeSet::new();
        if present.is_some() {
            let stored = records
                .checks(node, service)
                .map(|external| &external.check.id);
            checks.extend(
                stored
                    .chain(records.missing_checks(node, service))
                    .filter(|id| !is_new(id))
                    .cloned(),
            );
        }
        checks.extend(
            new.iter()
                .filter(|new| new.service_id == service)
                .map(|new| new.check.id.clone()),
        );

        let obsolete = present
            .into_iter()
            .flat_map(|present| tombstones_of(records, present))
            .filter(|tombstone| {
                tombstone.item.as_check().is_some_and(|(_, id)| {
                    !is_new(id) && records.parents_naming(node, id).count() == 1
                })
            });
        let deletions: Vec<_> = obsolete
            .map(|tombstone| item::edit(tombstone.item.key(), Action::Delete))
            .collect();
        self.edits.push(
            Stamped {
                checks: checks.into_iter().collect(),
                ..parent
            }
            .put(),
        );
        self.edits.extend(deletions);
    }

    fn delete(&mut self, node: &str, part: &Part) {
        let items = stored_items(self.records, node, part);
        if let Part::Check(id) = part
            && items.is_empty()
            && self.records.parents_naming(node, id).next().is_some()
        {
            self.put(Item::Tombstone {
                node: node.to_owned(),
                check: id.clone(),
            });
        }
        self.delete_items(&items);
    }

    /// Leaves a tombstone for each check that a remaining node or service names.
    fn delete_items(&mut self, items: &[&Stamped]) {
        let records = self.records;
        let deleted = items
            .iter()
            .filter_map(|stamped| stamped.item.as_parent())
            .collect_set();
        for Stamped { item, .. } in items {
            let still_named = item.as_check().filter(|&(node, id)| {
                records
                    .parents_naming(node, id)
                    .any(|service| !deleted.contains(&(node, service)))
            });
            match still_named {
                Some((node, id)) => self.put(Item::Tombstone {
                    node: node.to_owned(),
                    check: id.to_owned(),
                }),
                None => self.edits.push(item::edit(item.key(), Action::Delete)),
            }
        }
    }

    fn delete_checks(&mut self, node: &str, service: &str) {
        for external in self.records.checks(node, service) {
            self.delete(node, &Part::Check(external.check.id.clone()));
        }
    }

    fn hide(&mut self, owner: &str, node: &str, part: Part, stamp: u64) {
        let item = Item::Removal(Removal {
            owner: owner.to_owned(),
            node: node.to_owned(),
            part,
        });
        self.edits.push(Edit {
            lasts: Some(self.removal_lease),
            ..Stamped::new(stamp, item).put()
        });
    }
}

/// The tombstones of the checks that a node or service names.
fn tombstones_of<'a>(
    records: &'a Records,
    parent: &'a Stamped,
) -> impl Iterator<Item = &'a Stamped> {
    let (node, _) = parent.item.as_parent().unwrap_or_default();
    let named = parent
        .checks
        .iter()
        .filter_map(move |id| records.get(node, &Part::Check(id.clone())));
    named.filter(|stamped| matches!(stamped.item, Item::Tombstone { .. }))
}

/// The items that make up a part of a node: first services, then checks, and the node last.
fn stored_items<'a>(records: &'a Records, node: &str, part: &Part) -> Vec<&'a Stamped> {
    let mut items: Vec<_> = match part {
        Part::Node => records.on_node(node).collect(),
        Part::Service(id) if !id.is_empty() => {
            let checks = records
                .checks(node, id)
                .map(|external| Part::Check(external.check.id.clone()));
            let tombstones = records
                .get(node, part)
                .into_iter()
                .flat_map(|service| tombstones_of(records, service));
            checks
                .chain([part.clone()])
                .filter_map(|part| records.get(node, &part))
                .chain(tombstones)
                .collect()
        }
        Part::Service(_) | Part::Check(_) => records.get(node, part).into_iter().collect(),
    };
    items.sort_indirect_by_key(|stamped| match stamped.item {
        Item::Service { .. } => 0,
        Item::Check { .. } | Item::Tombstone { .. } => 1,
        Item::Node(_) | Item::Removal(_) => 2,
    });
    items
}

/// Converts an external node that a member announces itself, as Thane 0.1.0 did, into items.
pub(crate) fn items_of<'a>(
    index: &'a Index,
    node: &'a Node,
    stamp: u64,
) -> impl Iterator<Item = Stamped> + 'a {
    let checks_of = move |service_id: &'a str, checks: &'a [Check]| {
        checks.iter().map(move |check| {
            let check = ExternalCheck::new(service_id.to_owned(), check.clone());
            Stamped::new(
                stamp,
                Item::Check {
                    node: node.name.to_string(),
                    check,
                },
            )
        })
    };
    let parent = move |item, checks: &[Check]| Stamped {
        stamp,
        item,
        checks: checks.iter().map(|check| check.id.clone()).collect(),
    };
    let about = ExternalNode {
        meta: node.meta.clone(),
        ..ExternalNode::new(&node.name, &node.address)
    };
    // The catalog synthesizes a node without an address for services whose node record is missing.
    let about = (!node.address.is_empty()).then(|| parent(Item::Node(about), &node.checks));
    let services = index.on_node(node).flat_map(move |instance| {
        let Service { id, checks, .. } = &*instance.service;
        let service = Service {
            checks: Vec::new(),
            ..Service::clone(&instance.service)
        };
        checks_of(id, checks).chain([parent(
            Item::Service {
                node: node.name.to_string(),
                service,
            },
            checks,
        )])
    });
    about
        .into_iter()
        .chain(checks_of("", &node.checks))
        .chain(services)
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
