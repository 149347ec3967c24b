//! Definition files as plain definitions, for applications that do not use the options of checks.

use super::{Located, Problem, Specs, read_spec_contents, read_specs};
use crate::definition::spec::HAS_OPTIONS;
use crate::definition::{CheckDefinition, ServiceDefinition, ServiceSpec};
use crate::document::{Format, Tree};

/// Like [`Specs`], but without the options of checks.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Definitions {
    /// Services with their checks.
    pub services: Vec<Located<ServiceDefinition>>,
    /// Checks that are defined outside a service.
    pub checks: Vec<Located<CheckDefinition>>,
    /// Warnings about definitions that are valid, but may not be intended.
    pub notes: Vec<Problem>,
}

/// Like [`read_specs`], but returns plain definitions.
///
/// # Errors
/// Additionally fails if a check has [options](crate::definition::CheckOptions).
pub fn read(
    shown_file: &str,
    text: &str,
    tree: &Tree,
    format: Format,
) -> Result<Definitions, Vec<Problem>> {
    Definitions::lossless(read_specs(shown_file, text, tree, format)?)
}

/// Like [`read_spec_contents`], but returns plain definitions.
///
/// # Errors
/// Additionally fails if a check has [options](crate::definition::CheckOptions).
pub fn read_contents(shown_file: &str, bytes: &[u8]) -> Result<Option<Definitions>, Vec<Problem>> {
    read_spec_contents(shown_file, bytes)?
        .map(Definitions::lossless)
        .transpose()
}

impl Definitions {
    /// Like [`Specs::merged`].
    pub fn merged(files: impl IntoIterator<Item = Self>) -> Self {
        Self::without_options(Specs::merged(files.into_iter().map(Specs::from)))
    }

    fn lossless(specs: Specs) -> Result<Self, Vec<Problem>> {
        let services = specs
            .services
            .iter()
            .map(|service| (service.definition.has_options(), &service.place));
        let checks = specs
            .checks
            .iter()
            .map(|check| (check.definition.has_options(), &check.place));
        match services.chain(checks).find(|(has_options, _)| *has_options) {
            Some((_, place)) => Err(vec![Problem {
                place: place.clone(),
                text: HAS_OPTIONS.to_owned(),
                is_error: true,
            }]),
            None => Ok(Self::without_options(specs)),
        }
    }

    fn without_options(
        Specs {
            services,
            checks,
            notes,
        }: Specs,
    ) -> Self {
        let services = services
            .into_iter()
            .map(|service| service.map(ServiceSpec::without_options))
            .collect();
        let checks = checks
            .into_iter()
            .map(|check| check.map(|spec| spec.definition))
            .collect();
        Self {
            services,
            checks,
            notes,
        }
    }
}

impl From<Definitions> for Specs {
    fn from(
        Definitions {
            services,
            checks,
            notes,
        }: Definitions,
    ) -> Self {
        let services = services
            .into_iter()
            .map(|service| service.map(Into::into))
            .collect();
        let checks = checks
            .into_iter()
            .map(|check| check.map(Into::into))
            .collect();
        Self {
            services,
            checks,
            notes,
        }
    }
}
