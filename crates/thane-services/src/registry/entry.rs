//! The registry's state for one service or node: its announced record, plus private data that only
//! this member stores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use thane::services::{Check, Health, NodeRecord, Record, Service};

use super::expiry::{DOWNTIME_MAX, Expiry, GRACE};
use super::{Owner, Source};
use crate::definition::{CheckDefinition, Probe};

/// A service with its checks, or a node with its node checks.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) about: About,
    /// Whether the service was registered by a client or by a definition file.
    pub(super) source: Source,
    /// The process that has [claimed](super::Registry::claim) the service.
    pub(super) owner: Option<Owner>,
    /// Whether that process has deregistered, so that only maintenance has kept the entry.
    pub(super) is_released: bool,
    /// The originally registered tags, if they have been overridden.
    pub(super) registered_tags: Option<Vec<String>>,
    /// The check definitions, by check ID. Maintenance checks and external checks have no
    /// definition.
    pub(super) defined: BTreeMap<String, Defined>,
}

/// The service or node that an entry describes. Its checks are sorted by ID, and have their latest
/// outputs.
#[derive(Debug, Clone)]
pub(super) enum About {
    Node(Arc<NodeRecord>),
    Service(Arc<Service>),
}

/// A check that the agent runs, or whose status a client reports.
#[derive(Debug, Clone)]
pub(crate) struct Defined {
    /// The check's settings, with the default ID, name and service filled in.
    pub(crate) spec: Arc<CheckDefinition>,
    pub(super) source: Source,
    /// Whether the status is an actual result rather than the initial status from the definition.
    pub(crate) has_result: bool,
    /// The output that was last announced to other members. `None` if it equals the latest output.
    pub(super) announced: Option<String>,
    /// The TTL expiry to persist. It is set once a TTL check has been healthy or has received a
    /// report.
    pub(super) expiry: Option<Expiry>,
    /// Whether a restart has extended the expiry since the last report.
    pub(super) has_had_grace: bool,
}

impl Entry {
    pub(super) fn node() -> Self {
        Self::new(About::Node(Arc::default()), Source::Program)
    }

    pub(super) fn new(about: About, source: Source) -> Self {
        Self {
            about,
            source,
            owner: None,
            is_released: false,
            registered_tags: None,
            defined: BTreeMap::new(),
        }
    }

    pub(super) fn service(&self) -> Option<&Arc<Service>> {
        match &self.about {
            About::Service(service) => Some(service),
            About::Node(_) => None,
        }
    }

    pub(super) fn checks(&self) -> &[Check] {
        match &self.about {
            About::Service(service) => &service.checks,
            About::Node(node) => &node.checks,
        }
    }

    pub(super) fn checks_mut(&mut self) -> &mut Vec<Check> {
        match &mut self.about {
            About::Service(service) => &mut Arc::make_mut(service).checks,
            About::Node(node) => &mut Arc::make_mut(node).checks,
        }
    }

    pub(super) fn check(&self, id: &str) -> Option<&Check> {
        let at = self
            .checks()
            .binary_search_by(|existing| existing.id.as_str().cmp(id))
            .ok()?;
        self.checks().get(at)
    }

    /// Returns the ID of the service that this check mirrors, or `None` if the check is not an
    /// alias.
    pub(super) fn alias_target(&self, check: &str) -> Option<&str> {
        self.defined.get(check)?.alias_target()
    }

    /// Returns the ID of each alias check, paired with the ID of the service that it mirrors.
    pub(super) fn aliases(&self) -> impl Iterator<Item = (&str, &str)> {
        self.defined
            .iter()
            .filter_map(|(id, defined)| Some((id.as_str(), defined.alias_target()?)))
    }

    /// Inserts a check, or replaces the one with the same ID.
    pub(super) fn set_check(&mut self, check: Check) {
        let checks = self.checks_mut();
        match checks.binary_search_by(|existing| existing.id.cmp(&check.id)) {
            Ok(at) => checks[at] = check,
            Err(at) => checks.insert(at, check),
        }
    }

    pub(super) fn remove_check(&mut self, id: &str) {
        self.defined.remove(id);
        self.checks_mut().retain(|existing| existing.id != id);
    }

    /// Sets the result of a check. The output is announced only with the first result and with each
    /// status change. In between, other members keep the previous output.
    pub(super) fn set_result(&mut self, id: &str, health: Health, output: String) {
        let Some(before) = self.check(id) else { return };
        let has_other_state = before.health != health;
        let former = (before.output != output).then(|| before.output.clone());
        let Some(defined) = self.defined.get_mut(id) else {
            return;
        };
        // Announce the first output, because other members do not yet know why the check is
        // critical.
        let is_first = !std::mem::replace(&mut defined.has_result, true);
        let has_changed = has_other_state || is_first;
        if has_changed {
            defined.announced = None;
        } else if let Some(former) = former {
            let announced = defined.announced.take().unwrap_or(former);
            defined.announced = Some(announced).filter(|announced| *announced != output);
        } else {
            return;
        }
        let checks = self.checks_mut();
        if let Ok(at) = checks.binary_search_by(|check| check.id.as_str().cmp(id)) {
            checks[at].health = health;
            checks[at].output = output;
        }
    }

    /// Starts the TTL of each non-critical TTL check that has no expiry yet. Returns whether any
    /// TTL was started.
    pub(super) fn start_ttls(&mut self, now: SystemTime) -> bool {
        let healthy = self
            .checks()
            .iter()
            .filter(|check| check.health != Health::Critical);
        let mut has_changed = false;
        for id in healthy.map(|check| check.id.clone()).collect::<Vec<_>>() {
            if let Some(defined) = self
                .defined
                .get_mut(&id)
                .filter(|defined| defined.expiry.is_none())
            {
                has_changed |= defined.renew(now);
            }
        }
        has_changed
    }

    /// The healthy TTL checks that expire within `span`, and have not had their grace.
    fn expiring(&self, span: Duration) -> impl Iterator<Item = &String> {
        self.checks()
            .iter()
            .filter(move |check| {
                let defined = self.defined.get(&check.id).filter(|it| !it.has_had_grace);
                check.health != Health::Critical
                    && defined
                        .and_then(Defined::remaining_ttl)
                        .is_some_and(|left| left < span)
            })
            .map(|check| &check.id)
    }

    /// Whether a check would need its grace if the agent crashed now.
    pub(super) fn may_need_grace(&self) -> bool {
        self.expiring(DOWNTIME_MAX + GRACE).next().is_some()
    }

    /// Gives applications time to report after a restart. Returns whether any expiry has changed.
    pub(super) fn grant_grace(&mut self, now: SystemTime) -> bool {
        let ids: Vec<_> = self.expiring(GRACE).cloned().collect();
        for (_, defined) in self.defined.iter_mut().filter(|(id, _)| ids.contains(id)) {
            if let Probe::Ttl(ttl) = defined.spec.probe {
                defined.expiry = Some(Expiry::after(ttl.min(GRACE), now));
                defined.has_had_grace = true;
            }
        }
        !ids.is_empty()
    }

    /// Returns the record as announced to other members.
    pub(super) fn record(&self) -> Record {
        let mut record = match &self.about {
            About::Service(service) => Record::Service(Service::clone(service)),
            About::Node(node) => Record::Node(NodeRecord::clone(node)),
        };
        let checks = match &mut record {
            Record::Service(service) => &mut service.checks,
            Record::Node(node) => &mut node.checks,
            Record::Output(_) => return record,
        };
        for check in checks {
            if let Some(output) = self
                .defined
                .get(&check.id)
                .and_then(|it| it.announced.as_ref())
            {
                check.output.clone_from(output);
            }
        }
        record
    }

    /// Whether both entries announce the same record and come from the same registration.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let defined = |entry: &Self| {
            let defined = entry.defined.values();
            defined
                .map(|defined| (Arc::clone(&defined.spec), defined.source))
                .collect::<Vec<_>>()
        };
        self.source == other.source
            && self.owner == other.owner
            && self.is_released == other.is_released
            && self.registered_tags == other.registered_tags
            && self.defined.len() == other.defined.len()
            && defined(self) == defined(other)
            && self.record() == other.record()
    }

    /// Whether a client has registered any part of this entry.
    pub(super) fn is_client_registered(&self) -> bool {
        let is_service = self.service().is_some();
        is_service && self.source == Source::Program
            || self
                .defined
                .values()
                .any(|defined| defined.source == Source::Program)
            || self
                .checks()
                .iter()
                .any(|check| !self.defined.contains_key(&check.id))
    }
}

impl Defined {
    /// Restarts the TTL, if the check has one. Returns whether the expiry has to be saved again.
    pub(super) fn renew(&mut self, now: SystemTime) -> bool {
        let Probe::Ttl(ttl) = self.spec.probe else {
            return false;
        };
        if !std::mem::take(&mut self.has_had_grace)
            && self.expiry.is_some_and(|expiry| expiry.covers(ttl, now))
        {
            return false;
        }
        self.expiry = Some(Expiry::new(ttl, now));
        true
    }

    /// Returns the time remaining until the saved expiry.
    pub(crate) fn remaining_ttl(&self) -> Option<Duration> {
        self.expiry
            .map(|expiry| expiry.remaining(SystemTime::now()))
    }

    fn alias_target(&self) -> Option<&str> {
        match &self.spec.probe {
            Probe::Alias { service_id } => Some(service_id),
            _ => None,
        }
    }

    #[cfg(test)]
    pub(crate) fn for_test(spec: CheckDefinition) -> Self {
        Self {
            spec: Arc::new(spec),
            source: Source::Program,
            has_result: false,
            announced: None,
            expiry: None,
            has_had_grace: false,
        }
    }
}
