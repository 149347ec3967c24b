//! The contents of the catalog.

mod changes;
mod external;
mod lookup;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thane_core::Member;
use thane_core::services::Doubts;
use thane_wire::gossip::digest;

use super::Subject;
use crate::services::external::records::Records;
use crate::services::record::{Check, Health, NodeRecord, Record, Service};

/// The ID of the check that reports whether a member is alive. Consul clients expect this name.
pub const MEMBER_CHECK: &str = "serfHealth";

/// A node that services run on.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// Its name.
    pub name: Arc<str>,
    /// The member that announces the node. A member announces itself. Empty for an
    /// [external](crate::services::external) node, which belongs to the cluster.
    pub owner: Arc<str>,
    /// The node's IP address. A machine without an agent may have a host name instead.
    pub address: String,
    /// The node's metadata. For a member, these are its tags.
    pub meta: BTreeMap<String, String>,
    /// The checks that apply to all of the node's services. For a member, the first is
    /// [`MEMBER_CHECK`].
    pub checks: Vec<Check>,
    /// When it was added to the local catalog, in milliseconds since 1970.
    pub created: u64,
    /// When it last changed in the local catalog.
    pub changed: u64,
    /// A hash of the address and metadata, which is the same on all members.
    pub digest: u64,
    /// A hash of the states of its checks, the same on all members.
    pub health_digest: u64,
}

impl Node {
    /// Whether this is a member, and not a machine without an agent.
    pub fn is_member(&self) -> bool {
        self.name == self.owner
    }
}

/// An instance of a service on its node.
#[derive(Debug, Clone, PartialEq)]
pub struct Instance {
    /// The node.
    pub node: Arc<Node>,
    /// The service, with its checks.
    pub service: Arc<Service>,
    /// When it was added to the local catalog, in milliseconds since 1970.
    pub created: u64,
    /// When it or its node last changed in the local catalog.
    pub changed: u64,
    /// A hash of the service without its checks, the same on all members.
    pub digest: u64,
    /// A hash of the states of its checks, the same on all members.
    pub health_digest: u64,
}

impl Instance {
    /// Returns the worst status of the instance's checks and its node's checks.
    pub fn health(&self) -> Health {
        Health::worst(self.node.checks.iter().chain(&self.service.checks))
    }

    /// Returns the address at which clients reach the instance. Defaults to the node's address.
    pub fn address(&self) -> &str {
        if self.service.address.is_empty() {
            &self.node.address
        } else {
            &self.service.address
        }
    }
}

/// A change to an instance of a service.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum InstanceEvent {
    /// It was registered, or its definition has changed.
    Registered(Instance),
    /// The combined status of the instance's own checks has changed.
    HealthChanged(Instance),
    /// It was deregistered, or its node is gone.
    Deregistered(Instance),
}

/// Identifies a node: its name, and the member that announces it.
type NodeKey = (Arc<str>, Arc<str>);
/// Identifies an instance: its node, and its ID there.
type InstanceKey = (NodeKey, Arc<str>);

/// All nodes and services.
#[derive(Debug, Clone, Default)]
pub struct Index {
    nodes: BTreeMap<NodeKey, Arc<Node>>,
    /// The instances by node and ID.
    instances: BTreeMap<InstanceKey, Instance>,
    /// The instances of each service, by lowercase name.
    names: BTreeMap<Arc<str>, BTreeSet<InstanceKey>>,
    /// The services that clients have looked up, whose ports this host can probably reach.
    pub(super) looked_up: Arc<std::sync::Mutex<BTreeSet<String>>>,
    /// Outputs that are too long for the record of their check's service or node.
    outputs: BTreeMap<(NodeKey, Arc<str>, Arc<str>), String>,
    /// The last change of each subject.
    changed: BTreeMap<Subject, u64>,
    /// The time of the latest change to any subject that is no longer remembered.
    forgotten: u64,
    /// The time of the latest change to any subject.
    now: u64,
    /// The last time when only outputs changed.
    outputs_changed: u64,
    /// The catalog's keys in the system store.
    external: Records,
    /// The members that have failed. Other members may deregister their records.
    failed: BTreeMap<Arc<str>, Member>,
    pub(super) doubts: Doubts,
    /// The silent members, each with a passing [`MEMBER_CHECK`].
    kept_nodes: BTreeMap<Arc<str>, Arc<Node>>,
}

impl Index {
    /// Creates an empty catalog. It starts at `now`, so that a client of a previous catalog does
    /// not see time go backward.
    pub(super) fn new(now: u64) -> Self {
        Self {
            forgotten: now,
            now,
            ..Self::default()
        }
    }

    /// Builds a standalone catalog from these nodes and their services, for use without a cluster.
    pub fn of(nodes: impl IntoIterator<Item = (String, NodeRecord, Vec<Service>)>) -> Self {
        let mut index = Self::new(1);
        let mut touched = Touched::default();
        for (
            name,
            NodeRecord {
                address,
                meta,
                checks,
            },
            services,
        ) in nodes
        {
            let name: Arc<str> = name.into();
            let key = (Arc::clone(&name), name);
            index.set_node(key.clone(), address, meta, checks, &mut touched);
            for service in services {
                index.set_service(key.clone(), service, &mut touched);
            }
        }
        index
    }

    /// All nodes, ordered by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values()
    }

    /// Returns the node with this name. A member takes precedence over a machine without an agent.
    pub fn node(&self, name: &str) -> Option<&Arc<Node>> {
        let member: Arc<str> = name.into();
        self.nodes
            .get(&(Arc::clone(&member), member))
            .or_else(|| self.nodes_named(name).next())
    }

    /// All nodes with this name. There can be several if members announce external nodes
    /// themselves, as Thane 0.1.0 did.
    pub fn nodes_named(&self, name: &str) -> impl Iterator<Item = &Arc<Node>> + use<'_> {
        let name: Arc<str> = name.into();
        let from_name = self.nodes.range((Arc::clone(&name), "".into())..);
        from_name
            .map(|(_, node)| node)
            .take_while(move |node| node.name == name)
    }

    /// The instance with this ID on a node.
    pub fn instance(&self, node: &Node, id: &str) -> Option<&Instance> {
        self.instances.get(&(node.key(), id.into()))
    }

    /// The instances on a node, ordered by ID.
    pub fn on_node(&self, node: &Node) -> impl Iterator<Item = &Instance> {
        let key = node.key();
        self.instances
            .range((key.clone(), "".into())..)
            .take_while(move |((at, _), _)| *at == key)
            .map(|(_, it)| it)
    }

    /// Returns the lowercase names of all services in sorted order, each with its instances.
    pub fn services(&self) -> impl Iterator<Item = (&Arc<str>, impl Iterator<Item = &Instance>)> {
        self.names
            .iter()
            .map(|(name, keys)| (name, keys.iter().filter_map(|key| self.instances.get(key))))
    }

    /// The instances of a service, ordered by node and ID. Case does not matter.
    ///
    /// Instances on unreachable members are critical, unless the service has no others. To apply
    /// that rule to a subset, such as the instances with a tag, use [`Index::select`].
    pub fn service(&self, name: &str) -> impl Iterator<Item = &Instance> {
        let keys = self.names.get(&*name.to_lowercase()).into_iter().flatten();
        keys.filter_map(|key| self.instances.get(key))
    }

    /// All instances, ordered by node and ID.
    pub fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.instances.values()
    }

    /// Returns the time of a subject's last change, in milliseconds since 1970. It increases with
    /// every change.
    pub fn changed(&self, subject: &Subject) -> u64 {
        self.changed.get(subject).copied().unwrap_or(self.forgotten)
    }

    /// Returns the subjects that have changed after a time from [`Index::changed`], including those
    /// that were removed. Returns `None` if some of those are no longer remembered.
    pub fn changed_since(&self, time: u64) -> Option<impl Iterator<Item = &Subject>> {
        let later = self
            .changed
            .iter()
            .filter(move |(_, changed)| **changed > time);
        (time >= self.forgotten).then(|| later.map(|(subject, _)| subject))
    }

    /// Returns the last time that an output changed while its check did not. This does not count as
    /// a change of any subject, but it invalidates cached responses that contain outputs.
    pub fn outputs_changed(&self) -> u64 {
        self.outputs_changed
    }
}

/// The parts of the catalog that a batch of changes affects.
#[derive(Debug, Default)]
struct Touched {
    subjects: BTreeSet<Subject>,
    events: Vec<InstanceEvent>,
    /// Members whose records must be reapplied, because a deregistration has started or stopped
    /// hiding some of them.
    to_reread: BTreeSet<Arc<str>>,
    needs_upkeep: bool,
}

/// The result of applying changes to a catalog.
#[derive(Debug)]
pub(crate) struct Applied {
    /// The subjects, and the time of the change.
    pub(super) subjects: Vec<(Subject, u64)>,
    pub(super) events: Vec<InstanceEvent>,
    /// Whether the changes may require background work for external services.
    pub(super) needs_upkeep: bool,
}

impl Node {
    fn key(&self) -> NodeKey {
        (Arc::clone(&self.name), Arc::clone(&self.owner))
    }
}

impl Instance {
    fn key(&self) -> InstanceKey {
        (self.node.key(), self.service.id.as_str().into())
    }
}

/// A hash of the states of checks. Their outputs do not count.
fn digest_of(checks: &[Check]) -> u64 {
    let states = checks
        .iter()
        .map(|check| Check {
            output: String::new(),
            ..check.clone()
        })
        .collect();
    digest(
        &Record::Node(NodeRecord {
            checks: states,
            ..NodeRecord::default()
        })
        .encode(),
    )
}
