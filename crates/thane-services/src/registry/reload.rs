//! Loading and validation of the services and checks that definition files declare.

use std::collections::{BTreeMap, BTreeSet};

use thane::services::limits::{ID_BYTES_MAX, OWNER_BYTES_MAX, RECORD_BYTES_MAX, RECORDS_MAX};
use thane::services::{Record, Write};

use super::draft::{Draft, write};
use super::outputs::Outputs;
use super::{Disk, ExistingChecks, Registry, RegistryError, Source, State};
use crate::definition::{CheckDefinition, Definitions, Located, Problem, ServiceDefinition};

impl Registry {
    /// Atomically replaces everything that came from definition files. Unchanged checks keep their
    /// state. Registrations from applications stay, unless a file defines the same ID.
    ///
    /// # Errors
    /// If a definition is invalid, or the change could not be written.
    pub async fn load(&self, definitions: Definitions) -> Result<(), RegistryError> {
        let services = definitions
            .services
            .into_iter()
            .map(|service| service.definition)
            .collect();
        let checks = definitions
            .checks
            .into_iter()
            .map(|check| check.definition)
            .collect();
        self.reload(services, checks).await
    }

    /// Like [`Registry::load`], but for definitions without their locations.
    ///
    /// # Errors
    /// The same as for [`Registry::load`].
    pub async fn reload(
        &self,
        services: Vec<ServiceDefinition>,
        checks: Vec<CheckDefinition>,
    ) -> Result<(), RegistryError> {
        self.0
            .shared
            .change(Disk::Awaited, |draft| draft.reload(services, checks))
            .await
    }

    /// Returns the reasons for which [`Registry::load`] would reject these definitions on a member
    /// that has no other registrations.
    ///
    /// This drafts the same change, but does not apply it, so it needs no node and runs no checks.
    pub fn validate(definitions: Definitions) -> Vec<Problem> {
        let state = State::default();
        let mut draft = Draft::new(&state);
        let mut problems = Vec::new();
        let mut report = |place: &str, result: Result<(), RegistryError>| {
            let problem = |error: RegistryError| Problem {
                place: place.to_owned(),
                text: error.to_string(),
                is_error: true,
            };
            problems.extend(result.err().map(problem));
        };
        let mut last_place = String::new();
        let mut places = BTreeMap::new();
        for Located { definition, place } in definitions.services {
            places.insert(definition.service.id.clone(), place.clone());
            report(
                &place,
                draft.register_service(definition, ExistingChecks::Keep, Source::File),
            );
            last_place = place;
        }
        for Located { definition, place } in definitions.checks {
            let service = definition.service_id.clone().unwrap_or_default();
            places.entry(service).or_insert_with(|| place.clone());
            report(&place, draft.register_check(definition, Source::File));
            last_place = place;
        }
        let mut records = 0;
        let mut bytes = 0;
        for (id, entry) in &draft.entries {
            let size = write(id, entry.as_ref())
                .and_then(|write| record_size(&Outputs::Omitted.apply(write)));
            report(
                places.get(&id.service).unwrap_or(&last_place),
                size.map(|size| bytes += size),
            );
            records += 1;
        }
        report(
            &last_place,
            within("the number of services", records, RECORDS_MAX),
        );
        report(
            &last_place,
            within("the size of all services in bytes", bytes, OWNER_BYTES_MAX),
        );
        problems
    }
}

/// The size of a record, if the node would accept it.
fn record_size(write: &Write) -> Result<usize, RegistryError> {
    // The name of a record has two separators.
    within(
        "the length of the service ID",
        write.id.service.len(),
        ID_BYTES_MAX - 2,
    )?;
    let size = write.record.as_ref().map_or(0, Record::encoded_len);
    within(
        "the size of the definition in bytes",
        size,
        RECORD_BYTES_MAX,
    )
    .map(|()| size)
}

fn within(what: &str, value: usize, max: usize) -> Result<(), RegistryError> {
    if value > max {
        return Err(RegistryError::Invalid(format!(
            "{what} is {value}, but the maximum is {max}"
        )));
    }
    Ok(())
}

impl Draft<'_> {
    pub(super) fn reload(
        &mut self,
        services: Vec<ServiceDefinition>,
        checks: Vec<CheckDefinition>,
    ) -> Result<(), RegistryError> {
        let mut present = BTreeSet::new();
        for definition in services {
            let id = definition.id().to_owned();
            if !present.insert(id.clone()) {
                return Err(RegistryError::Invalid(format!(
                    "two services have the ID {id:?}; give one of them another \"id\""
                )));
            }
            self.register_service(definition, ExistingChecks::Keep, Source::File)?;
        }
        for definition in checks {
            self.register_check(definition, Source::File)?;
        }
        for (id, entry) in self.state.own_entries() {
            if entry.service().is_some()
                && entry.source == Source::File
                && !present.contains(&id.service)
            {
                // If a file has moved one of this service's checks to another service, that check
                // is kept.
                self.remove_service(&id.service)?;
                continue;
            }
            let from_files = entry
                .defined
                .iter()
                .filter(|(_, defined)| defined.source == Source::File);
            for (check, _) in from_files
                .filter(|(check, _)| !self.is_set(check))
                .collect::<Vec<_>>()
            {
                self.remove_check(check);
            }
        }
        Ok(())
    }
}
