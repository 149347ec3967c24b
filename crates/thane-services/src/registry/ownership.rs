//! Registrations that belong to a process.
//!
//! During a reload, two processes register the same ID. The newer one owns it, so that the older one
//! cannot remove it. If the newer one exits first, the ID returns to the older one.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use thane::kv::WriteError;
use thane::services::{Health, RecordId};
use thane::sync::lock;
use tokio::time::Instant;

use super::draft::Draft;
use super::entry::Entry;
use super::maintenance::is_maintenance;
use super::{Disk, ExistingChecks, Registry, RegistryError, Source};
use crate::definition::{Probe, ServiceDefinition};

const CLOSED: &str =
    "The process exited or closed its connection to the agent without deregistering";

const STOPPED: &str = "The process has stopped; the instance is kept because it is in maintenance";

/// Identifies the process behind a registration. A later registration has a higher number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner(pub u64);

impl Owner {
    /// The number of a process that starts now: the Unix time in microseconds. The clock keeps owners
    /// in order even if the agent loses its disk, or is down while a process starts.
    pub fn from_clock() -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        Self(now.unwrap_or_default().as_micros() as u64)
    }
}

/// The result of [`Registry::claim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// The number for this process's later requests.
    pub owner: Owner,
    /// False while a newer registration has the ID.
    pub is_active: bool,
}

/// An open connection to a process, which shows that the process exists. Dropping this leaves the
/// instance to its TTL.
#[derive(Debug)]
pub struct Attachment {
    registry: Registry,
    owner: Owner,
    spec: Arc<ServiceDefinition>,
}

/// How an owner has gone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exit {
    Released,
    Disconnected,
}

impl Registry {
    /// Registers a service for a new owner, or handles the heartbeat of an existing one. A heartbeat
    /// passes the TTL checks, and registers the service again if it is missing or its newer owner has
    /// died.
    ///
    /// # Errors
    /// If the service has no TTL check, or as for [`Registry::register_service`].
    pub async fn claim(
        &self,
        spec: &ServiceDefinition,
        owner: Option<Owner>,
    ) -> Result<Claim, RegistryError> {
        let Some(ttl) = ttl_checks(spec).map(|(_, ttl)| ttl).min() else {
            return Err(RegistryError::Invalid(
                "the service has no TTL check; add one, so that a hung process expires".to_owned(),
            ));
        };
        let shared = &self.0.shared;
        shared.node.ensure_admitted().map_err(WriteError::from)?;

        let mut claim = Claim {
            owner: Owner(0),
            is_active: false,
        };
        let disk = owner.map_or(Disk::Awaited, |_| Disk::Later);
        // This is a single change, so that no part of it can follow the close of the connection.
        let change = shared.change(disk, |draft| {
            claim = draft.claim(spec, owner)?;
            let candidate = Arc::new(spec.clone());
            lock(&shared.heirs).heartbeat(Instant::now(), spec.id(), claim.owner, ttl, candidate);
            Ok(())
        });
        let result = change.await;
        if result.is_err() {
            lock(&shared.heirs).remove(spec.id(), claim.owner);
        }
        result.map(|()| claim)
    }

    /// Removes a service, unless another process owns it or is waiting for it.
    ///
    /// # Errors
    /// If the change cannot be written.
    pub async fn release(&self, id: &str, owner: Owner) -> Result<(), RegistryError> {
        self.vacate(id, owner, Exit::Released).await
    }

    /// Records that an owner has an open connection.
    pub fn attach(&self, spec: ServiceDefinition, owner: Owner) -> Attachment {
        let spec = Arc::new(spec);
        self.0
            .shared
            .state()
            .attached
            .push((owner, Arc::clone(&spec)));
        Attachment {
            registry: self.clone(),
            owner,
            spec,
        }
    }

    async fn vacate(&self, id: &str, owner: Owner, exit: Exit) -> Result<(), RegistryError> {
        self.change(|draft| {
            let mut heirs = lock(&self.0.shared.heirs);
            heirs.remove(id, owner);
            let entry = draft.entry(&RecordId::service(id));
            if entry.is_none_or(|entry| entry.owner != Some(owner)) {
                return Ok(());
            }
            let Some((heir, spec)) = heirs.newest(Instant::now(), id) else {
                return draft.abandon(id, exit);
            };
            draft.register_for(heir, &spec)?;
            draft.pass_ttls(&spec);
            Ok(())
        })
        .await
    }
}

impl Attachment {
    /// Reports that the process has closed the connection, which makes its instance critical.
    pub async fn closed(self) {
        let registry = self.registry.clone();
        let id = self.spec.id().to_owned();
        let owner = self.owner;
        drop(self);
        let is_same =
            |(other, spec): &(Owner, Arc<ServiceDefinition>)| *other == owner && spec.id() == id;
        if registry.0.shared.state().attached.iter().any(is_same) {
            return;
        }
        // If this fails, the TTL expires.
        _ = registry.vacate(&id, owner, Exit::Disconnected).await;
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.registry
            .0
            .shared
            .state()
            .attached
            .retain(|(_, spec)| !Arc::ptr_eq(spec, &self.spec));
    }
}

impl Draft<'_> {
    fn claim(
        &mut self,
        spec: &ServiceDefinition,
        known: Option<Owner>,
    ) -> Result<Claim, RegistryError> {
        let entry = self.entry(&RecordId::service(spec.id()));
        let current = entry.and_then(|entry| entry.owner);
        let owner = known.unwrap_or_else(|| {
            let successor = current.map(|Owner(last)| Owner(last.saturating_add(1)));
            Owner::from_clock().max(successor.unwrap_or(Owner(0)))
        });

        let is_vacant = entry.is_none_or(Entry::is_vacant);
        let is_active =
            known.is_none() || is_vacant || current.is_some_and(|current| current <= owner);
        if !is_active {
            return Ok(Claim { owner, is_active });
        }

        let is_owner = current == Some(owner) && entry.is_some_and(|entry| !entry.is_released);
        if !is_owner {
            self.forget_dead_probes(spec.id());
        }
        let has_checks = ttl_checks(spec).all(|(check, _)| self.definition(&check).is_some());
        if !is_owner || !has_checks {
            self.register_for(owner, spec)?;
        }
        self.pass_ttls(spec);
        Ok(Claim { owner, is_active })
    }

    fn pass_ttls(&mut self, spec: &ServiceDefinition) {
        for (check, _) in ttl_checks(spec) {
            self.set_result(&check, Health::Passing, String::new());
            let renewed = self.renew(&check, SystemTime::now());
            self.timers.renewed.extend(renewed);
            self.timers.passed.push(check);
        }
    }

    /// Handles the exit of an owner that has no heir.
    fn abandon(&mut self, id: &str, exit: Exit) -> Result<(), RegistryError> {
        let Some(entry) = self.edit(&RecordId::service(id)) else {
            return Ok(());
        };
        let output = match exit {
            Exit::Disconnected => CLOSED,
            Exit::Released if entry.is_in_maintenance() => STOPPED,
            Exit::Released => return self.remove_service(id),
        };
        // A process closes its connection after it has deregistered, which is no crash.
        if entry.is_released {
            return Ok(());
        }
        entry.is_released = exit == Exit::Released;
        for check in entry.ttl_checks().cloned().collect::<Vec<_>>() {
            self.set_result(&check, Health::Critical, output.to_owned());
        }
        Ok(())
    }

    /// Whether a check belongs to a process that is known to be gone. Its output has the cause.
    pub(crate) fn has_lost_owner(&self, check: &str) -> bool {
        let entry = self.home(check).and_then(|home| self.entry(&home));
        let check = entry
            .filter(|entry| entry.owner.is_some())
            .and_then(|entry| entry.check(check));
        check.is_some_and(|check| check.health == Health::Critical && !check.output.is_empty())
    }

    /// A probe that a dead process has passed says nothing about its successor.
    fn forget_dead_probes(&mut self, id: &str) {
        let Some(entry) = self
            .entry(&RecordId::service(id))
            .filter(|it| it.owner.is_some() && it.is_vacant())
        else {
            return;
        };
        let probes = entry
            .defined
            .keys()
            .filter(|check| entry.ttl_checks().all(|ttl| ttl != *check));
        for check in probes.cloned().collect::<Vec<_>>() {
            self.remove_check(&check);
            self.timers.restarted.push(check);
        }
    }

    fn register_for(
        &mut self,
        owner: Owner,
        spec: &ServiceDefinition,
    ) -> Result<(), RegistryError> {
        self.register_service(spec.clone(), ExistingChecks::Replace, Source::Program)?;
        if let Some(entry) = self.edit(&RecordId::service(spec.id())) {
            entry.owner = Some(owner);
        }
        Ok(())
    }
}

impl Entry {
    pub(super) fn is_in_maintenance(&self) -> bool {
        self.checks().iter().any(is_maintenance)
    }

    /// Whether the process has exited or stopped sending heartbeats.
    pub(super) fn is_vacant(&self) -> bool {
        self.ttl_checks()
            .filter_map(|id| self.check(id))
            .any(|it| it.health == Health::Critical)
    }

    fn ttl_checks(&self) -> impl Iterator<Item = &String> {
        self.defined
            .iter()
            .filter(|(_, it)| matches!(it.spec.probe, Probe::Ttl(_)))
            .map(|(id, _)| id)
    }
}

fn ttl_checks(spec: &ServiceDefinition) -> impl Iterator<Item = (String, Duration)> + Send {
    let checks = spec.check_ids().into_iter().zip(&spec.checks);
    checks.filter_map(|(id, check)| match check.probe {
        Probe::Ttl(ttl) => Some((id, ttl)),
        _ => None,
    })
}
