//! Services in the form that the web UI shows.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use thane::access::{self, Level, Principal};
use thane::services::{self, Health, Index, InstanceEvent};

use super::changes::{ChangeLog, Instance, Kind, What};
use crate::history::Journal;

/// Maximum number of characters of a check's output that a page receives.
const OUTPUT_MAX: usize = 400;

/// The time in milliseconds within which a new check is expected to have its first result.
const FIRST_RESULT: u64 = 5_000;

/// The type of the check that puts a service into maintenance.
const MAINTENANCE: &str = "maintenance";

/// A service with its instances.
#[derive(Debug, Serialize)]
pub(crate) struct ServiceEntry {
    name: String,
    instances: Vec<InstanceEntry>,
}

#[derive(Debug, Serialize)]
struct InstanceEntry {
    member: Arc<str>,
    /// When its definition or health last changed, as Unix time in milliseconds. Omitted for a
    /// passing instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    since: Option<u64>,
    #[serde(flatten)]
    instance: Instance,
}

/// The instances of a service that this member can put into maintenance.
#[derive(Debug, Default, Serialize)]
pub(crate) struct OwnInstances {
    may_write: bool,
    instances: Vec<OwnInstance>,
}

#[derive(Debug, Serialize)]
struct OwnInstance {
    id: String,
    /// The reason, if the instance is in maintenance.
    #[serde(skip_serializing_if = "Option::is_none")]
    maintenance: Option<String>,
}

impl OwnInstances {
    pub(super) fn of(index: &Index, member: &str, viewer: &Principal, service: &str) -> Self {
        let own = index
            .service(service)
            .filter(|found| found.node.is_member() && *found.node.name == *member);
        let instance = |found: &services::Instance| {
            let check = found
                .service
                .checks
                .iter()
                .find(|check| check.kind == MAINTENANCE);
            OwnInstance {
                id: found.service.id.clone(),
                maintenance: check.map(|check| check.notes.clone()),
            }
        };
        Self {
            may_write: viewer.may(access::Kind::Service, service, Level::Write),
            instances: own.map(instance).collect(),
        }
    }
}

/// Converts an instance, with its worst check. Checks of its member are ignored, since the page
/// shows the member separately. The page does not show external nodes, so the checks of an external
/// node do count.
fn instance(found: &services::Instance) -> Instance {
    let checks = || {
        found
            .service
            .checks
            .iter()
            .chain(found.node.checks.iter().filter(|_| !found.node.is_member()))
    };
    let health = Health::worst(checks());
    let worst = checks()
        .find(|check| check.health == health)
        .filter(|_| health != Health::Passing);
    let name = |check: &services::Check| {
        if check.name.is_empty() {
            &check.id
        } else {
            &check.name
        }
        .clone()
    };
    Instance {
        id: found.service.id.clone(),
        port: found.service.port,
        external: !found.node.is_member(),
        tags: found.service.tags.clone(),
        state: (health != Health::Passing).then(|| health.as_str()),
        check: worst.map_or_default(name),
        output: worst.map_or_default(|check| check.output.chars().take(OUTPUT_MAX).collect()),
    }
}

/// Lists all services with their instances.
pub(super) fn all(index: &Index, journal: &Journal) -> Vec<ServiceEntry> {
    let entry = |found: &services::Instance| {
        let instance = instance(found);
        let since = instance.state.map(|_| journal.unwell_since(found));
        InstanceEntry {
            member: Arc::clone(&found.node.name),
            since,
            instance,
        }
    };
    let mut by_name: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for found in index
        .instances()
        .filter(|found| !found.service.is_agent_api())
    {
        by_name
            .entry(&found.service.name)
            .or_default()
            .push(entry(found));
    }
    by_name
        .into_iter()
        .map(|(name, instances)| ServiceEntry {
            name: name.to_owned(),
            instances,
        })
        .collect()
}

/// Adds an event to the log. `is_quiet` returns whether the member's own change already accounts
/// for it.
pub(super) fn take(
    event: &InstanceEvent,
    log: &ChangeLog,
    now: u64,
    is_quiet: impl Fn(&str) -> bool,
) {
    let (kind, found) = match event {
        InstanceEvent::Registered(found) => (Kind::Registered, found),
        InstanceEvent::HealthChanged(found) => (Kind::Check, found),
        InstanceEvent::Deregistered(found) => (Kind::Deregistered, found),
        _ => return,
    };
    if found.service.is_agent_api() {
        return;
    }
    let what = What::Service {
        service: found.service.name.clone(),
        member: Arc::clone(&found.node.name),
        instance: instance(found),
        quiet: if kind == Kind::Check {
            // A new check is critical until its first result, so that change is not noteworthy.
            found.changed.saturating_sub(found.created) < FIRST_RESULT
        } else {
            is_quiet(&found.node.name)
        },
    };
    log.add(now, kind, what);
}
