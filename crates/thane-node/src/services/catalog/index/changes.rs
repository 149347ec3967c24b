//! Applies changes of members and their records to the catalog.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use thane_core::Member;
use thane_core::services::Change;
use thane_wire::gossip::digest;

use super::{
    Applied, Index, Instance, InstanceEvent, InstanceKey, MEMBER_CHECK, Node, NodeKey, Subject,
    Touched, digest_of,
};
use crate::kv::Update;
use crate::services::external::Part;
use crate::services::record::{Check, Health, NodeRecord, Record, RecordId, Service};

/// Maximum number of removed subjects whose last change is remembered.
const GONE_MAX: usize = 4096;

impl Index {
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
    pub(super) fn apply(&mut self, changes: Vec<Change>, clock: u64) -> Applied {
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
            } => match (RecordId::decode(&id), Record::decode(&bytes)) {
                (Some(id), Ok(_)) if Record::is_copy(&bytes) && !id.node.is_empty() => {
                    self.record_removed(owner, &id, touched);
                }
                (Some(id), Ok(record)) => match self.without_deregistered(&owner, &id, record) {
                    Some(record) => self.record_written(owner, id, record, touched),
                    None => self.record_removed(owner, &id, touched),
                },
                (_, read) => {
                    let why = read
                        .err()
                        .map_or("its name is malformed".to_owned(), |error| {
                            error.to_string()
                        });
                    tracing::warn!(target: "thane::serf", kind = "service_record_malformed", "skipped a service of {owner}: {why}");
                }
            },
            Change::Removed { owner, id } => {
                if let Some(id) = RecordId::decode(&id) {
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
            .map_or_default(|node| node.checks[1..].to_vec());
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

    pub(super) fn set_node(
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

    pub(super) fn set_service(&mut self, key: NodeKey, service: Service, touched: &mut Touched) {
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

    pub(super) fn remove_instance(&mut self, key: &InstanceKey, touched: &mut Touched) {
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

    pub(super) fn remove_node(&mut self, key: &NodeKey, touched: &mut Touched) {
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
