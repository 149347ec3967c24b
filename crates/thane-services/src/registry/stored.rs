//! The private part of a record: the data that is needed after a restart, but is not announced to
//! other members.
//!
//! The first byte is the version. JSON follows, so that later versions can add fields.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thane::SortExt;
use thane::services::{Record, RecordId, Write};

use super::entry::{About, Defined, Entry};
use super::expiry::{DOWNTIME_MAX, Expiry};
use super::{Owner, RegistryError, Source};
use crate::checks::prefix;
use crate::definition::{CheckDefinition, CheckOptions};

/// The version of the stored format. If you change the meaning of a field, increment this and keep
/// reading older versions.
const VERSION: u8 = 1;

/// Maximum size of the persisted data for the checks of one service or node.
const PRIVATE_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    /// Whether the service comes from a file.
    is_from_file: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    registered_tags: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_released: bool,
    checks: Vec<StoredCheck>,
    /// A restart before this time follows a short downtime.
    #[serde(skip_serializing_if = "Option::is_none")]
    grace_until: Option<Expiry>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredCheck {
    definition: CheckDefinition,
    #[serde(default, skip_serializing_if = "CheckOptions::is_default")]
    options: CheckOptions,
    #[serde(default)]
    is_from_file: bool,
    #[serde(default)]
    has_result: bool,
    /// The latest output, if it differs from the announced output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    output: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expiry: Option<Expiry>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_had_grace: bool,
}

fn source(is_from_file: bool) -> Source {
    if is_from_file {
        Source::File
    } else {
        Source::Program
    }
}

impl Entry {
    /// Encodes the private part of the record. If it would be too large, the outputs are truncated,
    /// because they must never prevent a status change.
    pub(super) fn private(&self) -> Result<Bytes, RegistryError> {
        let fair_share = PRIVATE_BYTES_MAX / 4 / self.defined.len().max(1);
        let mut size = 0;
        for output_bytes_max in [Some(usize::MAX), Some(fair_share), None] {
            let private = self.serialize(output_bytes_max)?;
            size = private.len();
            if size <= PRIVATE_BYTES_MAX {
                return Ok(private);
            }
        }
        let owner = self.service().map_or("the node".to_owned(), |service| {
            format!("service {:?}", service.id)
        });
        Err(RegistryError::Invalid(format!(
            "the checks of {owner} take {size} bytes, but the maximum is {PRIVATE_BYTES_MAX}: \
             register fewer checks, or shorten their bodies"
        )))
    }

    /// Without `output_bytes_max`, no outputs are included.
    fn serialize(&self, output_bytes_max: Option<usize>) -> Result<Bytes, RegistryError> {
        let checks = self.defined.iter().map(|(id, defined)| StoredCheck {
            definition: CheckDefinition::clone(&defined.spec),
            options: defined.spec.options.clone(),
            is_from_file: defined.source == Source::File,
            has_result: defined.has_result,
            expiry: defined.expiry,
            has_had_grace: defined.has_had_grace,
            output: defined.announced.as_ref().and_then(|_older| {
                Some(prefix(&self.check(id)?.output, output_bytes_max?).to_owned())
            }),
        });
        let stored = Stored {
            is_from_file: self.source == Source::File,
            registered_tags: self.registered_tags.clone(),
            owner: self.owner.map(|owner| owner.0),
            is_released: self.is_released,
            checks: checks.collect(),
            grace_until: self
                .defined
                .values()
                .find_map(|it| it.expiry)
                .map(|_| Expiry::after(DOWNTIME_MAX, SystemTime::now())),
        };
        let mut bytes = vec![VERSION];
        let written = serde_json::to_writer(&mut bytes, &stored);
        written.map_err(|error| {
            RegistryError::Invalid(format!("a check cannot be persisted: {error}"))
        })?;
        Ok(bytes.into())
    }

    /// Decodes the output of [`Entry::record`] and [`Entry::private`]. Returns `None` for a kind of
    /// record that the registry does not manage.
    pub(super) fn restore(write: Write) -> Result<Option<Self>, RegistryError> {
        let Write {
            id,
            record,
            private,
        } = write;
        let about = match record {
            Some(Record::Service(service)) => About::Service(Arc::new(service)),
            Some(Record::Node(node)) => About::Node(Arc::new(node)),
            Some(Record::Output(_)) | None => return Ok(None),
        };
        let stored = read(&id, &private)?;
        let mut entry = Self::new(about, source(stored.is_from_file));
        entry.checks_mut().sort_indirect_by(|a, b| a.id.cmp(&b.id));
        entry.registered_tags = stored.registered_tags;
        entry.owner = stored.owner.map(Owner);
        entry.is_released = stored.is_released;
        let mut defined = BTreeMap::new();
        for StoredCheck {
            definition,
            options,
            is_from_file,
            has_result,
            output,
            expiry,
            has_had_grace,
        } in stored.checks
        {
            let Some(id) = definition.id.clone() else {
                continue;
            };
            let check = entry.checks_mut().iter_mut().find(|check| check.id == id);
            let announced = check
                .zip(output)
                .map(|(check, output)| std::mem::replace(&mut check.output, output));
            let source = source(is_from_file);
            let spec = Arc::new(CheckDefinition {
                options,
                ..definition
            });
            defined.insert(
                id,
                Defined {
                    spec,
                    source,
                    has_result,
                    announced,
                    expiry,
                    has_had_grace,
                },
            );
        }
        entry.defined = defined;
        Ok(Some(entry))
    }
}

/// Whether this record shows that the agent was running a short time ago.
pub(super) fn is_recent(write: &Write) -> bool {
    let until = read(&write.id, &write.private)
        .ok()
        .and_then(|stored| stored.grace_until);
    until
        .map(|it| it.remaining(SystemTime::now()))
        .is_some_and(|left| !left.is_zero() && left <= DOWNTIME_MAX)
}

fn read(id: &RecordId, private: &[u8]) -> Result<Stored, RegistryError> {
    match private.split_first() {
        // The record was written by an application that does not use a registry.
        None => Ok(Stored::default()),
        Some((&VERSION, json)) => {
            serde_json::from_slice(json).map_err(|error| unreadable(id, error.to_string()))
        }
        Some((version, _)) => Err(unreadable(
            id,
            format!("it has format {version}, but this release supports format {VERSION}"),
        )),
    }
}

fn unreadable(id: &RecordId, reason: String) -> RegistryError {
    RegistryError::Unreadable {
        service: id.service.clone(),
        reason,
    }
}
