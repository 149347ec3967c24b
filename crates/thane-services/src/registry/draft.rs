//! A pending change: copies of the modified entries, layered over the registered entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use thane::CollectExt;
use thane::services::{Check, Health, MEMBER_CHECK, RecordId, Service, Write};

use super::entry::{About, Defined, Entry};
use super::maintenance::is_maintenance;
use super::{ExistingChecks, RegistryError, Source, State, own_node};
use crate::checks::Schedule;
use crate::definition::{
    CheckDefinition, Probe, ServiceDefinition, validate_address, validate_tagged_address,
};

/// A change that is not applied yet.
#[derive(Debug)]
pub(crate) struct Draft<'a> {
    pub(super) state: &'a State,
    /// The entries that the change has modified. `None` means that the entry is removed.
    pub(super) entries: BTreeMap<RecordId, Option<Entry>>,
    /// The service of each check that was added, moved or removed.
    checks: BTreeMap<String, Option<String>>,
    /// Entries to write even if their announced contents are unchanged.
    rewritten: BTreeSet<RecordId>,
    /// Entries whose latest report has not been saved to disk.
    unsaved: BTreeSet<RecordId>,
    pub(super) timers: Timers,
}

/// What a change means for the schedule of checks, beyond what its entries show.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// Checks that start over although their definition is unchanged.
    pub(super) restarted: Vec<String>,
    /// TTL checks that have passed.
    pub(super) passed: Vec<String>,
    /// Entries whose new expiry has to be saved.
    pub(super) renewed: Vec<RecordId>,
}

/// The writes and changes that result from a finished draft.
#[derive(Debug)]
pub(super) struct Changes {
    pub(super) entries: BTreeMap<RecordId, Option<Entry>>,
    pub(super) writes: Vec<Write>,
    pub(super) unsaved: BTreeSet<RecordId>,
    pub(super) timers: Timers,
}

impl<'a> Draft<'a> {
    pub(super) fn new(state: &'a State) -> Self {
        let (entries, checks, rewritten, unsaved) = Default::default();
        Self {
            state,
            entries,
            checks,
            rewritten,
            unsaved,
            timers: Timers::default(),
        }
    }

    pub(super) fn entry(&self, id: &RecordId) -> Option<&Entry> {
        match self.entries.get(id) {
            Some(changed) => changed.as_ref(),
            None => self.state.entries.get(id).map(|entry| &**entry),
        }
    }

    /// Returns a mutable copy of the entry.
    pub(super) fn edit(&mut self, id: &RecordId) -> Option<&mut Entry> {
        self.entries
            .entry(id.clone())
            .or_insert_with(|| self.state.entries.get(id).map(|entry| Entry::clone(entry)))
            .as_mut()
    }

    /// Returns the record that contains a check of this node.
    pub(super) fn home(&self, check: &str) -> Option<RecordId> {
        let service = match self.checks.get(check) {
            Some(changed) => changed.as_ref(),
            None => self.state.checks.get(check),
        };
        service.map(|id| RecordId::service(id))
    }

    pub(super) fn definition(&self, check: &str) -> Option<&CheckDefinition> {
        let entry = self.entry(&self.home(check)?)?;
        entry.defined.get(check).map(|defined| &*defined.spec)
    }

    pub(crate) fn schedule(&self) -> &Schedule {
        &self.state.schedule
    }

    /// The newest output of a check of this node.
    pub(crate) fn output(&self, check: &str) -> Option<&str> {
        Some(&self.entry(&self.home(check)?)?.check(check)?.output)
    }

    pub(super) fn register_service(
        &mut self,
        spec: ServiceDefinition,
        existing: ExistingChecks,
        source: Source,
    ) -> Result<(), RegistryError> {
        let id = spec.id().to_owned();
        let ids = spec.check_ids();
        let ServiceDefinition {
            mut service,
            checks,
        } = spec;
        if service.name.is_empty() {
            return Err(RegistryError::Invalid("Missing service name".to_owned()));
        }
        service.id.clone_from(&id);
        check_id("service", &service.id)?;
        validate_addresses(&service)?;
        let name = service.name.clone();
        let record = RecordId::service(&id);
        if existing == ExistingChecks::Replace {
            let former = self.entry(&record).map_or_default(Entry::checks);
            let retained = ids.iter().collect_set();
            let gone = former
                .iter()
                .filter(|check| !is_maintenance(check) && !retained.contains(&check.id));
            for check in gone.map(|it| it.id.clone()).collect::<Vec<_>>() {
                self.remove_check(&check);
            }
        }
        self.set_service(&record, service, source);
        for (check, spec) in ids.into_iter().zip(checks) {
            self.set_check(&record, &name, check, spec, source)?;
        }
        // Rewrite a registration that has not reached the disk, so that a client that retries
        // learns whether it is durable.
        if self.state.behind.contains(&record) {
            self.rewritten.insert(record);
        }
        Ok(())
    }

    /// Replaces a service, except for its checks.
    fn set_service(&mut self, record: &RecordId, mut service: Service, source: Source) {
        let Some(entry) = self.edit(record) else {
            let entry = Entry::new(About::Service(Arc::new(service)), source);
            self.entries.insert(record.clone(), Some(entry));
            return;
        };
        let overridden = entry.registered_tags.take();
        if let Some(before) = entry.service() {
            service.checks.clone_from(&before.checks);
            if service.enable_tag_override && overridden.as_ref() == Some(&service.tags) {
                service.tags.clone_from(&before.tags);
                entry.registered_tags = overridden;
            }
        }
        entry.about = About::Service(Arc::new(service));
        entry.source = source;
        entry.owner = None;
        entry.is_released = false;
    }

    pub(super) fn override_tags(
        &mut self,
        id: &str,
        tags: Vec<String>,
    ) -> Result<(), RegistryError> {
        let unknown = || RegistryError::UnknownService(id.to_owned());
        let entry = self.edit(&RecordId::service(id)).ok_or_else(unknown)?;
        let About::Service(service) = &mut entry.about else {
            return Err(unknown());
        };
        if !service.enable_tag_override {
            return Err(RegistryError::TagsAreFixed(id.to_owned()));
        }
        let before = std::mem::replace(&mut Arc::make_mut(service).tags, tags);
        entry.registered_tags.get_or_insert(before);
        Ok(())
    }

    pub(crate) fn remove_service(&mut self, id: &str) -> Result<(), RegistryError> {
        let record = RecordId::service(id);
        let service = self
            .entry(&record)
            .filter(|entry| entry.service().is_some());
        let service = service.ok_or_else(|| RegistryError::UnknownService(id.to_owned()))?;
        let checks = service
            .checks()
            .iter()
            .map(|check| (check.id.clone(), None));
        self.checks.extend(checks.collect::<Vec<_>>());
        self.entries.insert(record, None);
        Ok(())
    }

    pub(super) fn register_check(
        &mut self,
        spec: CheckDefinition,
        source: Source,
    ) -> Result<(), RegistryError> {
        let service = spec.service_id.clone().unwrap_or_default();
        let record = RecordId::service(&service);
        let name = match self.entry(&record) {
            Some(entry) => entry.service().map_or_default(|it| it.name.clone()),
            None if service.is_empty() => {
                self.entries.insert(own_node(), Some(Entry::node()));
                String::new()
            }
            None => return Err(RegistryError::UnknownService(service)),
        };
        let id = spec.id().to_owned();
        if id.is_empty() {
            return Err(RegistryError::Invalid("Missing check name".to_owned()));
        }
        self.set_check(&record, &name, id, spec, source)
    }

    /// Sets a check of an existing entry. The check keeps its status unless its type changes, so
    /// that a healthy service does not vanish because of a new interval.
    fn set_check(
        &mut self,
        record: &RecordId,
        service_name: &str,
        id: String,
        mut spec: CheckDefinition,
        source: Source,
    ) -> Result<(), RegistryError> {
        check_id("check", &id)?;
        if id == MEMBER_CHECK {
            return Err(RegistryError::Invalid(format!(
                "the check ID {id:?} is reserved for the health of the agent itself: choose \
                 another ID"
            )));
        }
        let definition = &mut spec;
        if source == Source::Program && matches!(definition.probe, Probe::Script { .. }) {
            return Err(RegistryError::ScriptFromProgram(id));
        }
        if self.home(&id).is_some_and(|home| home != *record) {
            self.remove_check(&id);
        }
        definition.id = Some(id.clone());
        definition.service_id = Some(record.service.clone()).filter(|it| !it.is_empty());
        if definition.name.is_empty() {
            definition.name = if service_name.is_empty() {
                id.clone()
            } else {
                format!("Service '{service_name}' check")
            };
        }
        let Some(entry) = self.edit(record) else {
            return Err(RegistryError::UnknownService(record.service.clone()));
        };
        let before = entry.defined.remove(&id).zip(entry.check(&id).cloned());
        let definition = &spec;
        let kind = spec.kind();
        let is_same = before
            .as_ref()
            .is_some_and(|(before, _)| *before.spec == spec);
        let before =
            before.filter(|(before, check)| is_same || check.kind == kind && before.has_result);
        let has_had_grace = before
            .as_ref()
            .is_some_and(|(before, _)| before.has_had_grace);
        let expiry = before
            .as_ref()
            .filter(|_| is_same)
            .and_then(|(before, _)| before.expiry);
        let (health, output, has_result, announced) = match before {
            Some((before, check)) => (
                check.health,
                check.output,
                before.has_result && is_same,
                before.announced,
            ),
            None => (definition.initial, String::new(), false, None),
        };
        entry.set_check(Check {
            id: id.clone(),
            name: definition.name.clone(),
            notes: definition.notes.clone(),
            kind: kind.to_owned(),
            health,
            output,
        });
        let mut defined = Defined {
            spec: Arc::new(spec),
            source,
            has_result,
            announced,
            expiry,
            has_had_grace,
        };
        if !is_same && health != Health::Critical {
            defined.renew(SystemTime::now());
        }
        entry.defined.insert(id.clone(), defined);
        self.checks.insert(id, Some(record.service.clone()));
        Ok(())
    }

    /// Whether this change has defined the check.
    pub(super) fn is_set(&self, check: &str) -> bool {
        self.checks.get(check).is_some_and(Option::is_some)
    }

    /// Sets a check that needs no definition.
    pub(super) fn set_plain_check(&mut self, record: &RecordId, check: Check) {
        let id = check.id.clone();
        if let Some(entry) = self.edit(record) {
            entry.set_check(check);
            self.checks.insert(id, Some(record.service.clone()));
        }
    }

    pub(super) fn remove_check(&mut self, id: &str) {
        let Some(home) = self.home(id) else { return };
        let Some(entry) = self.edit(&home) else {
            return;
        };
        entry.remove_check(id);
        if entry.service().is_none() && entry.checks().is_empty() {
            self.entries.insert(home, None);
        }
        self.checks.insert(id.to_owned(), None);
    }

    /// Sets the result of an existing check.
    pub(crate) fn set_result(&mut self, check: &str, health: Health, output: String) {
        let Some(home) = self.home(check) else { return };
        let before = self.entry(&home).and_then(|entry| entry.check(check));
        if before.is_none_or(|before| before.health == health && before.output == output) {
            return;
        }
        if before.is_some_and(|before| before.health != health) {
            let of = if home.service.is_empty() {
                "this node".to_owned()
            } else {
                format!("service {:?}", home.service)
            };
            let first_line = output.lines().next().unwrap_or_default();
            if health == Health::Passing {
                tracing::info!(target: "thane::services", "check {check:?} of {of} is passing: {first_line}");
            } else {
                tracing::warn!(target: "thane::services", "check {check:?} of {of} is {health}: {first_line}");
            }
        }
        let Some(entry) = self.edit(&home) else {
            return;
        };
        entry.set_result(check, health, output);
        // A status reported by a client would be lost on a restart, whereas all other checks simply
        // run again.
        let defined = entry.defined.get(check);
        if defined.is_some_and(|defined| {
            defined.announced.is_some() && matches!(defined.spec.probe, Probe::Ttl(_))
        }) {
            self.unsaved.insert(home);
        }
    }

    /// Restarts the TTL of a check. Returns the check's record if its expiry has to be saved again.
    pub(super) fn renew(&mut self, check: &str, now: SystemTime) -> Option<RecordId> {
        let home = self.home(check)?;
        self.edit(&home)?
            .defined
            .get_mut(check)?
            .renew(now)
            .then_some(home)
    }

    /// Writes these entries even if their announced contents are unchanged.
    pub(super) fn rewrite(&mut self, ids: BTreeSet<RecordId>) {
        self.rewritten.extend(ids);
    }

    /// Writes all entries that are out of date on disk.
    pub(super) fn write_behind(&mut self) {
        self.rewritten.extend(self.state.behind.iter().cloned());
    }

    /// Returns the changed entries, and the records to write before the changes are applied.
    pub(super) fn finish(mut self) -> Result<Changes, RegistryError> {
        self.follow_aliases();
        let mut writes = Vec::new();
        for (id, entry) in &self.entries {
            let before = self.state.entries.get(id);
            let is_same = match (entry, before) {
                (None, None) => true,
                (Some(entry), Some(before)) => {
                    !self.rewritten.contains(id) && entry.is_same(before)
                }
                _ => false,
            };
            if !is_same {
                writes.push(write(id, entry.as_ref())?);
            }
        }
        for id in self
            .rewritten
            .iter()
            .filter(|id| !self.entries.contains_key(id))
        {
            writes.push(write(id, self.state.entries.get(id).map(|entry| &**entry))?);
        }
        Ok(Changes {
            entries: self.entries,
            writes,
            unsaved: self.unsaved,
            timers: self.timers,
        })
    }
}

pub(super) fn write(id: &RecordId, entry: Option<&Entry>) -> Result<Write, RegistryError> {
    let private = entry.map(Entry::private).transpose()?.unwrap_or_default();
    Ok(Write {
        id: id.clone(),
        record: entry.map(Entry::record),
        private,
    })
}

pub(super) fn validate_addresses(service: &Service) -> Result<(), RegistryError> {
    let tagged = service
        .tagged_addresses
        .values()
        .try_for_each(|tagged| validate_tagged_address(&tagged.address));
    let result = tagged.and_then(|()| validate_address(&service.address));
    result.map_err(|invalid| RegistryError::Invalid(format!("service {:?}: {invalid}", service.id)))
}

/// Control characters separate the parts of a record's name.
pub(super) fn check_id(what: &str, id: &str) -> Result<(), RegistryError> {
    if id.chars().any(char::is_control) {
        return Err(RegistryError::Invalid(format!(
            "the {what} ID {id:?} contains control characters; remove them"
        )));
    }
    Ok(())
}
