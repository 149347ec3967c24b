//! The contents of the catalog.

mod external;
mod lookup;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use thane_core::Member;
use thane_core::services::{Change, Doubts};
use thane_wire::gossip::digest;

use super::Subject;
use crate::kv::Update;
use crate::services::external::Part;
use crate::services::external::records::Records;
use crate::services::record::{Check, Health, NodeRecord, Record, RecordId, Service};

/// The ID of the check that reports whether a member is alive. Consul clients expect this name.
pub const MEMBER_CHECK: &str = "serfHealth";
/// Maximum number of removed subjects whose last change is remembered.
const GONE_MAX: usize = 4096;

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
    /// The catalog's keys in the system store, and the copies of them that members announce.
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

    // ---- reading ----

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
    /// themselves, as earlier releases do.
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

    // ---- changing ----

    /// Applies changes of the members' records, and updates of the system store. `records_of`
    /// returns all records of a member.
    pub(crate) fn apply_all(
        &mut self,
        changes: Vec<Change>,
        updates: Vec<Update>,
        records_of: impl Fn(&str) -> Vec<(Arc<str>, Bytes)>,
        clock: u64,
    ) -> Applied {
        self.now = clock.max(self.now + 1);
        let mut touched = Touched::default();
        self.apply_updates(updates, &mut touched);
        for change in changes {
            self.apply_change(change, &mut touched);
        }
        for owner in mem::take(&mut touched.to_reread) {
            if let Some(member) = self.failed.get(&owner).cloned() {
                self.member_changed(&member, &mut touched);
            }
            for (id, record) in records_of(&owner) {
                self.apply_change(
                    Change::Written {
                        owner: Arc::clone(&owner),
                        id,
                        record,
                    },
                    &mut touched,
                );
            }
        }
        self.keep_last_instances(&touched);
        let Touched {
            mut subjects,
            events,
            needs_upkeep,
            ..
        } = touched;
        if !subjects.is_empty() {
            subjects.insert(Subject::Any);
        }
        let now = self.now;
        self.changed
            .extend(subjects.iter().map(|subject| (subject.clone(), now)));
        self.forget_subjects();
        let subjects = subjects.into_iter().map(|subject| (subject, now)).collect();
        Applied {
            subjects,
            events,
            needs_upkeep: needs_upkeep && !self.external.is_empty(),
        }
    }

    #[cfg(test)]
    fn apply(&mut self, changes: Vec<Change>, clock: u64) -> Applied {
        self.apply_all(changes, Vec::new(), |_| Vec::new(), clock)
    }

    fn apply_change(&mut self, change: Change, touched: &mut Touched) {
        match change {
            Change::Member(member) => {
                self.track_status(&member, touched);
                self.member_changed(&member, touched);
            }
            Change::MemberGone(name) => self.forget_owner(&name, touched),
            Change::Written {
                owner,
                id,
                record: bytes,
            } => {
                match (RecordId::decode(&id), Record::decode(&bytes)) {
                    (Some(id), Ok(_)) if Record::is_copy(&bytes) && !id.node.is_empty() => {
                        self.external.set_copy(&owner, &id, Some(digest(&bytes)));
                        touched.needs_upkeep = true;
                        // An upgraded member replaces its original record with a copy, so remove
                        // the original.
                        self.record_removed(owner, &id, touched);
                    }
                    (Some(id), Ok(record)) => {
                        touched.needs_upkeep |= self.external.set_copy(&owner, &id, None);
                        match self.without_deregistered(&owner, &id, record) {
                            Some(record) => self.record_written(owner, id, record, touched),
                            None => self.record_removed(owner, &id, touched),
                        }
                    }
                    (_, read) => {
                        let why = read
                            .err()
                            .map_or("its name is malformed".to_owned(), |error| {
                                error.to_string()
                            });
                        tracing::warn!(target: "thane::serf", kind = "service_record_malformed", "skipped a service of {owner}: {why}");
                    }
                }
            }
            Change::Removed { owner, id } => {
                if let Some(id) = RecordId::decode(&id) {
                    touched.needs_upkeep |= self.external.set_copy(&owner, &id, None);
                    self.record_removed(owner, &id, touched);
                }
            }
        }
    }

    /// Limits the memory used for removed subjects.
    fn forget_subjects(&mut self) {
        if self.changed.len() < 2 * (self.names.len() + self.nodes.len()) + GONE_MAX {
            return;
        }
        let mut changed = mem::take(&mut self.changed);
        changed.retain(|subject, at| {
            let is_there = match subject {
                Subject::Service(name) => self.names.contains_key(name),
                Subject::Node(name) => self.nodes_named(name).next().is_some(),
                Subject::Any | Subject::Names | Subject::Nodes | Subject::Checks => true,
            };
            if !is_there {
                self.forgotten = self.forgotten.max(*at);
            }
            is_there
        });
        self.changed = changed;
    }

    fn member_changed(&mut self, member: &Member, touched: &mut Touched) {
        let key = (Arc::clone(&member.name), Arc::clone(&member.name));
        if self.is_deregistered(&member.name, &member.name, &Part::Node) {
            return self.remove_node(&key, touched);
        }
        let own_checks = self
            .nodes
            .get(&key)
            .map(|node| node.checks[1..].to_vec())
            .unwrap_or_default();
        let is_live = member.status.is_live();
        let (health, output) = if is_live && !self.doubts.silent.contains(&member.name) {
            (Health::Passing, "Agent alive and reachable")
        } else if self.doubts.presumed.contains(&member.name) {
            (
                Health::Passing,
                "Agent unreachable; kept because this agent is cut off",
            )
        } else {
            (Health::Critical, "Agent not live or unreachable")
        };
        let alive = Check {
            id: MEMBER_CHECK.to_owned(),
            name: "Serf Health Status".to_owned(),
            health,
            output: output.to_owned(),
            ..Check::default()
        };
        let checks = [alive].into_iter().chain(own_checks).collect();
        self.set_node(
            key,
            member.addr.ip().to_string(),
            member.tags(),
            checks,
            touched,
        );
    }

    fn set_node(
        &mut self,
        key: NodeKey,
        address: String,
        meta: BTreeMap<String, String>,
        checks: Vec<Check>,
        touched: &mut Touched,
    ) {
        let about = NodeRecord {
            address: address.clone(),
            meta: meta.clone(),
            checks: Vec::new(),
        };
        let digest = digest(&Record::Node(about).encode()) ^ self.digest_of_details(&key);
        let health_digest = digest_of(&checks) ^ self.digest_of_definitions(&key, &checks);
        let before = self.nodes.get(&key);
        let has_moved = before.is_none_or(|before| before.digest != digest);
        let is_healthy_otherwise =
            before.is_none_or(|before| before.health_digest != health_digest);
        let created = before.map_or(self.now, |before| before.created);
        let changed = match before {
            Some(before) if !has_moved && !is_healthy_otherwise => before.changed,
            _ => self.now,
        };
        let (name, owner) = key.clone();
        let node = Node {
            name,
            owner,
            address,
            meta,
            checks,
            created,
            changed,
            digest,
            health_digest,
        };
        let node = Arc::new(node);
        self.nodes.insert(key.clone(), Arc::clone(&node));
        let has_changed = self.track_silence(&node) || has_moved || is_healthy_otherwise;
        if !has_changed {
            self.outputs_changed = self.now;
        }
        for (_, instance) in self
            .instances
            .range_mut((key.clone(), "".into())..)
            .take_while(|((at, _), _)| *at == key)
        {
            instance.node = Arc::clone(&node);
            if has_changed {
                instance.changed = self.now;
                touched
                    .subjects
                    .insert(Subject::service(&instance.service.name));
            }
        }
        if has_moved {
            touched.subjects.insert(Subject::Nodes);
        }
        if is_healthy_otherwise {
            touched.subjects.insert(Subject::Checks);
        }
        if has_changed {
            touched.subjects.insert(Subject::Node(key.0));
        }
    }

    fn record_written(
        &mut self,
        owner: Arc<str>,
        id: RecordId,
        record: Record,
        touched: &mut Touched,
    ) {
        let node: Arc<str> = if id.node.is_empty() {
            Arc::clone(&owner)
        } else {
            id.node.into()
        };
        let key = (node, owner);
        match record {
            Record::Output(output) => self.set_output(key, &id.service, &id.check, output),
            Record::Node(NodeRecord {
                address,
                meta,
                checks,
            }) => {
                let checks = checks
                    .into_iter()
                    .map(|check| self.with_output(&key, "", check));
                let checks: Vec<_> = checks.collect();
                match self.nodes.get(&key) {
                    Some(node) if node.is_member() => {
                        let all = node.checks[..1].iter().cloned().chain(checks).collect();
                        let address = node.address.clone();
                        let meta = node.meta.clone();
                        self.set_node(key, address, meta, all, touched);
                    }
                    _ => self.set_node(key, address, meta, checks, touched),
                }
            }
            Record::Service(mut service) => {
                let checks = mem::take(&mut service.checks);
                service.checks = checks
                    .into_iter()
                    .map(|check| self.with_output(&key, &service.id, check))
                    .collect();
                self.set_service(key, service, touched);
            }
        }
    }

    fn with_output(&self, key: &NodeKey, service: &str, mut check: Check) -> Check {
        let output = self
            .outputs
            .get(&(key.clone(), service.into(), check.id.as_str().into()));
        if let Some(output) = output.filter(|_| check.output.is_empty()) {
            check.output.clone_from(output);
        }
        check
    }

    /// A new output alone does not count as a change, because outputs may contain timestamps.
    fn set_output(&mut self, key: NodeKey, service: &str, check: &str, output: String) {
        let set = |checks: &mut [Check]| {
            if let Some(check) = checks.iter_mut().find(|existing| existing.id == check) {
                check.output.clone_from(&output);
            }
        };
        if let Some(instance) = self.instances.get_mut(&(key.clone(), service.into())) {
            set(&mut Arc::make_mut(&mut instance.service).checks);
        } else if let Some(node) = self.nodes.get_mut(&key).filter(|_| service.is_empty()) {
            set(&mut Arc::make_mut(node).checks);
        }
        self.outputs
            .insert((key, service.into(), check.into()), output);
        self.outputs_changed = self.now;
    }

    fn set_service(&mut self, key: NodeKey, service: Service, touched: &mut Touched) {
        if !self.nodes.contains_key(&key) {
            self.set_node(
                key.clone(),
                String::new(),
                BTreeMap::new(),
                Vec::new(),
                touched,
            );
        }
        let Some(node) = self.nodes.get(&key).map(Arc::clone) else {
            return;
        };
        let health_digest =
            digest_of(&service.checks) ^ self.digest_of_definitions(&key, &service.checks);
        let instance_key = (key, service.id.as_str().into());
        let about = Record::Service(Service {
            checks: Vec::new(),
            ..service.clone()
        });
        let digest = digest(&about.encode());
        let before = self.instances.get(&instance_key);
        let (is_other, is_healthy_otherwise) = match before {
            Some(before) => (
                before.digest != digest,
                before.health_digest != health_digest,
            ),
            None => (true, !service.checks.is_empty()),
        };
        let created = before.map_or(self.now, |before| before.created);
        let mut changed = before.map_or(self.now, |before| before.changed);
        let name: Arc<str> = service.name.to_lowercase().into();
        if is_other || is_healthy_otherwise || self.kept_nodes.contains_key(&node.name) {
            changed = self.now;
            if let Some(before) = before
                .map(|it| it.service.name.to_lowercase())
                .filter(|former| **former != *name)
            {
                self.unlist(&before, &instance_key);
                touched.subjects.insert(Subject::service(&before));
            }
            touched.subjects.extend([
                Subject::Service(Arc::clone(&name)),
                Subject::Node(Arc::clone(&node.name)),
            ]);
        }
        if is_other {
            touched.subjects.insert(Subject::Names);
        }
        if is_healthy_otherwise {
            touched.subjects.insert(Subject::Checks);
        }
        if !is_other && !is_healthy_otherwise {
            self.outputs_changed = self.now;
        }
        self.names
            .entry(name)
            .or_default()
            .insert(instance_key.clone());
        let instance = Instance {
            node,
            service: Arc::new(service),
            created,
            changed,
            digest,
            health_digest,
        };
        let before = self.instances.insert(instance_key, instance.clone());
        // The instances of a member that failed earlier are not new.
        if !self.has_failed(&instance.node.owner) {
            touched
                .events
                .extend(events_between(before.as_ref(), instance, is_other));
        }
    }

    fn unlist(&mut self, name: &str, key: &InstanceKey) {
        if let Some(keys) = self.names.get_mut(name) {
            keys.remove(key);
            if keys.is_empty() {
                self.names.remove(name);
            }
        }
    }

    fn record_removed(&mut self, owner: Arc<str>, id: &RecordId, touched: &mut Touched) {
        let is_own = id.node.is_empty();
        let key = (
            if is_own {
                Arc::clone(&owner)
            } else {
                id.node.as_str().into()
            },
            owner,
        );
        if !id.check.is_empty() {
            self.outputs
                .remove(&(key, id.service.as_str().into(), id.check.as_str().into()));
        } else if !id.service.is_empty() {
            self.remove_instance(&(key, id.service.as_str().into()), touched);
        } else if is_own {
            // The member still exists, but its node checks were removed.
            let node = self.nodes.get(&key).map(Arc::clone);
            if let Some(node) = node {
                let checks = node.checks[..1].to_vec();
                self.set_node(
                    key,
                    node.address.clone(),
                    node.meta.clone(),
                    checks,
                    touched,
                );
            }
        } else {
            self.remove_node(&key, touched);
        }
    }

    fn remove_instance(&mut self, key: &InstanceKey, touched: &mut Touched) {
        let Some(instance) = self.instances.remove(key) else {
            return;
        };
        let name = instance.service.name.to_lowercase();
        self.unlist(&name, key);
        touched
            .events
            .push(InstanceEvent::Deregistered(instance.clone()));
        touched.subjects.extend([
            Subject::Service(name.into()),
            Subject::Names,
            Subject::Node(Arc::clone(&instance.node.name)),
        ]);
        if !instance.service.checks.is_empty() {
            touched.subjects.insert(Subject::Checks);
        }
    }

    fn remove_node(&mut self, key: &NodeKey, touched: &mut Touched) {
        let Some(node) = self.nodes.remove(key) else {
            return;
        };
        if node.is_member() {
            self.kept_nodes.remove(&node.name);
        }
        let keys: Vec<_> = self.on_node(&node).map(Instance::key).collect();
        for key in &keys {
            self.remove_instance(key, touched);
        }
        self.outputs.retain(|(at, _, _), _| at != key);
        touched.subjects.extend([
            Subject::Nodes,
            Subject::Checks,
            Subject::Node(Arc::clone(&node.name)),
        ]);
    }

    fn forget_owner(&mut self, owner: &Arc<str>, touched: &mut Touched) {
        self.failed.remove(owner);
        self.external.forget_copies(owner);
        touched.needs_upkeep = true;
        let keys: Vec<_> = self
            .nodes
            .keys()
            .filter(|(_, announcer)| announcer == owner)
            .cloned()
            .collect();
        for key in &keys {
            self.remove_node(key, touched);
        }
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

/// Returns the events between two versions of an instance. A change of name counts as a
/// replacement.
fn events_between(
    before: Option<&Instance>,
    after: Instance,
    is_other: bool,
) -> Vec<InstanceEvent> {
    let health = |instance: &Instance| Health::worst(&instance.service.checks);
    let replaced = before
        .filter(|instance| instance.service.name != after.service.name)
        .cloned();
    let is_healthy_otherwise = before.is_some_and(|before| health(before) != health(&after));
    let mut events: Vec<_> = replaced
        .map(InstanceEvent::Deregistered)
        .into_iter()
        .collect();
    if is_other {
        events.push(InstanceEvent::Registered(after.clone()));
    }
    if is_healthy_otherwise {
        events.push(InstanceEvent::HealthChanged(after));
    }
    events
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

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use thane_core::Status;

    use super::*;

    fn member(name: &str, status: Status) -> Change {
        let mut config = thane_core::Config::lan(name, SocketAddr::from(([10, 0, 0, 1], 7946)));
        config.tags = [("rack".to_owned(), "r1".to_owned())].into();
        let node = thane_core::Node::new(config, 7.into(), thane_core::Time::ZERO).unwrap();
        Change::Member(Member {
            status,
            ..node.local()
        })
    }

    fn service(id: &str, name: &str, health: Health, output: &str) -> Change {
        let check = Check {
            id: "c".to_owned(),
            health,
            output: output.to_owned(),
            ..Check::default()
        };
        let service = Service {
            id: id.to_owned(),
            name: name.to_owned(),
            checks: vec![check],
            ..Service::default()
        };
        let id = RecordId::service(id).encode();
        let record = Record::Service(service).encode();
        Change::Written {
            owner: "a".into(),
            id,
            record,
        }
    }

    fn touched(index: &mut Index, change: Change) -> Vec<Subject> {
        let changed = index
            .apply(vec![change], 5)
            .subjects
            .into_iter()
            .map(|(subject, _)| subject);
        changed.filter(|subject| *subject != Subject::Any).collect()
    }

    #[test]
    fn a_change_concerns_only_its_subjects() {
        let index = &mut Index::new(3);
        let web = Subject::service("Web");
        let db = Subject::service("db");
        let node = Subject::Node("a".into());
        touched(index, member("a", Status::Alive));
        assert_eq!(
            touched(index, service("1", "Web", Health::Passing, "at 5")),
            [Subject::Names, Subject::Checks, node.clone(), web.clone()]
        );
        assert_eq!(
            touched(index, service("1", "Web", Health::Passing, "at 6")),
            []
        );
        assert_eq!(
            index.service("WEB").next().unwrap().service.checks[0].output,
            "at 6"
        );
        assert_eq!(
            touched(index, service("1", "Web", Health::Critical, "")),
            [Subject::Checks, node.clone(), web.clone()]
        );
        assert_eq!(
            touched(index, service("1", "db", Health::Critical, "")),
            [Subject::Names, node.clone(), db.clone(), web.clone()],
            "watchers of the old name are woken too"
        );
        assert_eq!(
            (index.service("web").count(), index.service("db").count()),
            (0, 1)
        );
        assert_eq!(
            touched(index, member("a", Status::Failed)),
            [Subject::Checks, node.clone(), db.clone()]
        );
        assert_eq!(
            index.service("db").next().unwrap().health(),
            Health::Critical
        );
        let before = index.changed(&db);
        assert_eq!(
            touched(index, Change::MemberGone("a".into())),
            [
                Subject::Names,
                Subject::Nodes,
                Subject::Checks,
                node,
                db.clone()
            ]
        );
        assert!(index.changed(&db) > before && index.services().next().is_none());
        assert_eq!(index.changed(&Subject::service("none")), 3);
    }

    #[test]
    fn events_report_changes_to_instances() {
        let index = &mut Index::new(0);
        let mut told = |change: Change| -> Vec<String> {
            let word = |event: &InstanceEvent| match event {
                InstanceEvent::Registered(it) => format!("{} registered", it.service.name),
                InstanceEvent::HealthChanged(it) => {
                    format!("{} {}", it.service.name, Health::worst(&it.service.checks))
                }
                InstanceEvent::Deregistered(it) => format!("{} deregistered", it.service.name),
            };
            index
                .apply(vec![change], 1)
                .events
                .iter()
                .map(word)
                .collect()
        };
        told(member("a", Status::Alive));
        assert_eq!(
            told(service("1", "web", Health::Passing, "at 5")),
            ["web registered"]
        );
        assert!(told(service("1", "web", Health::Passing, "at 6")).is_empty());
        assert_eq!(
            told(service("1", "web", Health::Critical, "")),
            ["web critical"]
        );
        assert!(
            told(member("a", Status::Failed)).is_empty(),
            "the instance's own checks are unchanged"
        );
        assert!(
            told(service("2", "old", Health::Passing, "")).is_empty(),
            "a failed member's records are old news"
        );
        told(member("a", Status::Alive));
        assert_eq!(
            told(service("1", "db", Health::Critical, "")),
            ["web deregistered", "db registered"]
        );
        assert_eq!(
            told(Change::MemberGone("a".into())),
            ["db deregistered", "old deregistered"]
        );
    }

    #[test]
    fn a_machine_without_an_agent_has_services_too() {
        let index = &mut Index::new(0);
        let id = |service: &str| {
            RecordId {
                node: "ext".to_owned(),
                service: service.to_owned(),
                ..RecordId::default()
            }
            .encode()
        };
        let node = NodeRecord {
            address: "10.9.9.9".to_owned(),
            ..NodeRecord::default()
        };
        let mail = Service {
            id: "e1".to_owned(),
            name: "mail".to_owned(),
            ..Service::default()
        };
        let written = |service: &str, record: Record| {
            let id = id(service);
            let record = record.encode();
            Change::Written {
                owner: "a".into(),
                id,
                record,
            }
        };
        index.apply(
            vec![
                written("", Record::Node(node)),
                written("e1", Record::Service(mail)),
            ],
            1,
        );
        assert_eq!(index.service("mail").next().unwrap().address(), "10.9.9.9");
        assert!(!index.node("ext").unwrap().is_member());
        touched(
            index,
            Change::Removed {
                owner: "a".into(),
                id: id(""),
            },
        );
        assert!(index.node("ext").is_none() && index.instances().next().is_none());
    }

    #[test]
    fn a_long_output_joins_its_check_whichever_comes_first() {
        let output = |text: &str| {
            let id = RecordId {
                service: "1".to_owned(),
                check: "c".to_owned(),
                ..RecordId::default()
            };
            let record = Record::Output(text.to_owned()).encode();
            Change::Written {
                owner: "a".into(),
                id: id.encode(),
                record,
            }
        };
        let shown = |index: &Index| {
            index.service("web").next().unwrap().service.checks[0]
                .output
                .clone()
        };
        let index = &mut Index::new(0);
        index.apply(vec![member("a", Status::Alive), output("long")], 1);
        index.apply(vec![service("1", "web", Health::Critical, "")], 2);
        assert_eq!(shown(index), "long");
        assert_eq!(touched(index, output("longer")), []);
        assert_eq!(shown(index), "longer");
    }
}
