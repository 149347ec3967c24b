//! Merges the system store into the catalog: external nodes, and deregistrations of the records of
//! failed members.

use std::collections::BTreeSet;
use std::sync::Arc;

use thane_core::{Member, Status};
use thane_wire::gossip::digest;
use thane_wire::{SortExt, wire};

use super::{Index, Node, NodeKey, Touched};
use crate::kv::Update;
use crate::services::external::item::{Item, Removal};
use crate::services::external::records::Records;
use crate::services::external::{ExternalNode, Part};
use crate::services::record::{Check, Health, Record, RecordId, Service};

/// The owner of external nodes. No member has an empty name.
const CLUSTER: &str = "";
/// The output shown for a check that a node or service refers to, but whose record is missing.
const MISSING_OUTPUT: &str = "This check has not arrived yet, or was removed by a concurrent deregistration. If this \
     persists, register or deregister the check.";

impl Node {
    /// Whether this node belongs to the cluster, so that every member can change it.
    pub fn is_external(&self) -> bool {
        *self.owner == *CLUSTER
    }
}

impl Index {
    /// All fields with which an external node was registered.
    pub fn external_node(&self, node: &Node) -> Option<&ExternalNode> {
        node.is_external()
            .then(|| self.external.node(&node.name))
            .flatten()
    }

    /// The [definition](crate::services::external::ExternalCheck::definition) of a check on an
    /// external node, if it has one.
    pub fn check_definition(&self, node: &Node, check: &str) -> Option<&str> {
        let check = node
            .is_external()
            .then(|| self.external.check(&node.name, check))
            .flatten()?;
        Some(check.definition.as_str()).filter(|definition| !definition.is_empty())
    }

    /// Whether this member has failed. Returns false if it has left or is unknown.
    pub fn has_failed(&self, member: &str) -> bool {
        self.failed.contains_key(member)
    }

    /// Whether a node has this part.
    pub fn has_part(&self, node: &Node, part: &Part) -> bool {
        match part {
            Part::Node => true,
            Part::Service(id) => self.instance(node, id).is_some(),
            Part::Check(id) => {
                let of_services = self
                    .on_node(node)
                    .flat_map(|instance| &instance.service.checks);
                node.checks
                    .iter()
                    .chain(of_services)
                    .any(|check| check.id == *id)
            }
        }
    }

    /// Returns a node's name and one of its parts as they are spelled in the catalog. Case is
    /// ignored, as in Consul, but an exact match takes precedence. A name without a match is
    /// returned unchanged.
    pub fn as_registered(&self, name: &str, part: &Part) -> (String, Part) {
        let node = self.node(name).or_else(|| {
            self.nodes()
                .find(|node| node.name.eq_ignore_ascii_case(name))
        });
        let Some(node) = node else {
            return (name.to_owned(), part.clone());
        };
        let nodes = || self.nodes_named(&node.name);
        let services = || {
            nodes()
                .flat_map(|node| self.on_node(node))
                .map(|instance| &*instance.service)
        };
        if nodes().any(|node| self.has_part(node, part)) {
            return (node.name.to_string(), part.clone());
        }
        let respelled = match part {
            Part::Node => None,
            Part::Service(id) => services()
                .find(|service| service.id.eq_ignore_ascii_case(id))
                .map(|service| Part::Service(service.id.clone())),
            Part::Check(id) => nodes()
                .flat_map(|node| &node.checks)
                .chain(services().flat_map(|service| &service.checks))
                .find(|check| check.id.eq_ignore_ascii_case(id))
                .map(|check| Part::Check(check.id.clone())),
        };
        (
            node.name.to_string(),
            respelled.unwrap_or_else(|| part.clone()),
        )
    }

    pub(crate) fn failed_members(&self) -> impl Iterator<Item = &str> {
        self.failed.keys().map(|name| &**name)
    }

    pub(crate) fn external(&self) -> &Records {
        &self.external
    }

    pub(super) fn apply_updates(&mut self, updates: Vec<Update>, touched: &mut Touched) {
        // Pairs of a node and a service ID. The node itself has an empty ID, so it comes before its
        // services.
        let mut outdated = BTreeSet::new();
        for update in updates {
            touched.needs_upkeep = true;
            for item in self.external.apply(update) {
                if let Some((node, check)) = item.as_check() {
                    let parents = self.external.parents_naming(node, check);
                    outdated.extend(parents.map(|service| (node.to_owned(), service.to_owned())));
                }
                match item {
                    Item::Node(node) => _ = outdated.insert((node.name, String::new())),
                    Item::Service { node, service } => _ = outdated.insert((node, service.id)),
                    Item::Check { node, check } => _ = outdated.insert((node, check.service_id)),
                    Item::Removal(removal) => self.removal_changed(removal, touched),
                    Item::Tombstone { .. } => {}
                }
            }
        }
        while let Some((node, service)) = outdated.pop_first() {
            let key = (node.as_str().into(), CLUSTER.into());
            if !service.is_empty() {
                self.show_external_service(key, &service, touched);
                continue;
            }
            if !self.nodes.contains_key(&key) {
                // The node's services may have arrived before the node itself.
                outdated.extend(
                    self.external
                        .services(&node)
                        .map(|service| (node.clone(), service.id.clone())),
                );
            }
            match self.external.node(&node).cloned() {
                Some(ExternalNode { address, meta, .. }) => {
                    self.set_node(key, address, meta, self.external_checks(&node, ""), touched);
                }
                None => self.remove_node(&key, touched),
            }
        }
    }

    fn show_external_service(&mut self, key: NodeKey, id: &str, touched: &mut Touched) {
        match self
            .external
            .service(&key.0, id)
            .filter(|_| self.nodes.contains_key(&key))
        {
            Some(service) => {
                let service = Service {
                    checks: self.external_checks(&key.0, id),
                    ..service.clone()
                };
                self.set_service(key, service, touched);
            }
            None => self.remove_instance(&(key, id.into()), touched),
        }
    }

    fn external_checks(&self, node: &str, service: &str) -> Vec<Check> {
        let present = self
            .external
            .checks(node, service)
            .map(|external| external.check.clone());
        let missing = self.external.missing_checks(node, service).map(|id| Check {
            id: id.clone(),
            name: id.clone(),
            health: Health::Critical,
            output: MISSING_OUTPUT.to_owned(),
            ..Check::default()
        });
        let mut checks: Vec<_> = present.chain(missing).collect();
        checks.sort_indirect_by(|one, other| one.id.cmp(&other.id));
        checks
    }

    /// A hash of the fields that only external nodes have. It is 0 if they are absent, so that
    /// indexes stay compatible with 0.1.4.
    pub(super) fn digest_of_details(&self, (name, owner): &NodeKey) -> u64 {
        let node = (**owner == *CLUSTER)
            .then(|| self.external.node(name))
            .flatten();
        let has_details = |node: &&ExternalNode| {
            !(node.id.is_empty() && node.tagged_addresses.is_empty() && node.locality.is_empty())
        };
        node.filter(has_details)
            .map_or(0, |node| digest(&wire::encode(node)))
    }

    /// Like [`Index::digest_of_details`], but for the definitions of checks.
    pub(super) fn digest_of_definitions(&self, (name, owner): &NodeKey, checks: &[Check]) -> u64 {
        if **owner != *CLUSTER {
            return 0;
        }
        let checks = checks
            .iter()
            .filter_map(|check| self.external.check(name, &check.id));
        checks
            .filter(|external| !external.definition.is_empty())
            .map(|external| {
                digest(format!("{}\0{}", external.check.id, external.definition).as_bytes())
            })
            .fold(0, u64::wrapping_add)
    }

    // ---- failed members ----

    pub(super) fn track_status(&mut self, member: &Member, touched: &mut Touched) {
        let has_failed = member.status == Status::Failed;
        let before = if has_failed {
            self.failed.insert(Arc::clone(&member.name), member.clone())
        } else {
            self.failed.remove(&member.name)
        };
        if has_failed != before.is_some()
            && self.external.removals_of(&member.name).next().is_some()
        {
            touched.to_reread.insert(Arc::clone(&member.name));
        }
        touched.needs_upkeep = true;
    }

    fn removal_changed(&mut self, Removal { owner, node, part }: Removal, touched: &mut Touched) {
        match &part {
            // Remove the instance directly. Rereading all of the member's records would take
            // quadratic time for a job that deregisters the services one by one.
            Part::Service(id) if self.is_deregistered(&owner, &node, &part) => {
                self.remove_instance(&((node.into(), owner.into()), id.as_str().into()), touched);
            }
            _ if self.has_failed(&owner) => _ = touched.to_reread.insert(owner.into()),
            _ => {}
        }
    }

    /// Whether a part of a node that `owner` announces is hidden. A deregistration applies only
    /// while the owner is failed.
    pub(super) fn is_deregistered(&self, owner: &str, node: &str, part: &Part) -> bool {
        self.has_failed(owner) && self.external.has_removal(owner, node, part)
    }

    /// Returns the record without the checks that were deregistered, or `None` if its service or
    /// node was deregistered.
    pub(super) fn without_deregistered(
        &self,
        owner: &str,
        id: &RecordId,
        mut record: Record,
    ) -> Option<Record> {
        if !self.has_failed(owner) {
            return Some(record);
        }
        let node = if id.node.is_empty() { owner } else { &id.node };
        let is_hidden = |part| self.is_deregistered(owner, node, &part);
        if is_hidden(Part::Node) || is_hidden(Part::Service(id.service.clone())) {
            return None;
        }
        let is_shown = |check: &Check| !is_hidden(Part::Check(check.id.clone()));
        match &mut record {
            Record::Node(node) => node.checks.retain(is_shown),
            Record::Service(service) => service.checks.retain(is_shown),
            Record::Output(_) => {}
        }
        Some(record)
    }
}
