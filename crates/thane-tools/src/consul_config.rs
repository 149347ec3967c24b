//! Translates a Consul agent's configuration into Thane's, for `thane migrate consul-config`.
//!
//! [`source`] reads and merges the files as Consul does. Each step of [`translate`] then turns the
//! settings of one area into Thane's, and records them in the [`Report`]. [`other_settings`]
//! explains whatever no step has used. The result passes the agent's own validation before
//! [`destination`] writes it.

mod acl;
mod definitions;
mod destination;
mod dns;
mod network;
mod node;
mod other_settings;
mod report;
mod security;
mod service_unit;
mod source;
mod template;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::{Value, json};
use thane_daemon::agent::validation::Findings;

pub(crate) use self::destination::Destination;
use self::destination::OutputFile;
pub(crate) use self::report::{Outcome, Report};
use self::source::{InvalidInput, Source};
use crate::new_files::Access;

/// The information that Consul's files do not contain. Each field comes from the flag of the same
/// name.
#[derive(Debug, Default)]
pub(crate) struct Options {
    pub(crate) voters: Vec<String>,
    pub(crate) data_dir: Option<String>,
    pub(crate) bind: Option<String>,
    pub(crate) advertise: Option<String>,
    pub(crate) client_addr: Option<String>,
    pub(crate) gossip_port: Option<u16>,
    pub(crate) retry_join: Vec<String>,
    /// The contents of `-encrypt-file`.
    pub(crate) gossip_key: Option<String>,
    /// The contents of `-token-file`.
    pub(crate) root_token: Option<String>,
    pub(crate) cert_file: Option<String>,
    pub(crate) key_file: Option<String>,
    pub(crate) join_token_file: Option<String>,
    /// Whether Consul's servers enforce ACLs, or `None` if the operator has not said so.
    pub(crate) acl: Option<bool>,
    pub(crate) operator_public_keys: Vec<String>,
    pub(crate) acl_anonymous_policy: Option<String>,
    pub(crate) acl_dns_policy: Option<String>,
    /// The Consul settings that the operator has agreed to lose.
    pub(crate) accept: Vec<String>,
}

/// The result of a translation.
#[derive(Debug)]
pub(crate) struct Migration {
    /// The files to write, if the report has no problems.
    pub(crate) files: Vec<OutputFile>,
    pub(crate) report: Report,
}

/// Translates Consul's files and directories, in the given order, into files for `destination`.
///
/// # Errors
/// If a file cannot be read, or Consul itself would reject it.
pub(crate) fn translate(
    paths: &[PathBuf],
    options: &Options,
    destination: &Destination,
) -> Result<Migration, InvalidInput> {
    let source = Source::read(paths)?;
    let mut translation = Translation {
        source: &source,
        options,
        settings: BTreeMap::new(),
        secrets: BTreeMap::new(),
        report: Report {
            warnings: source.warnings.clone(),
            ..Report::default()
        },
    };
    translation.node()?;
    translation.gossip()?;
    let http = translation.client_interfaces()?;
    translation.dns()?;
    translation.security(&http)?;
    translation.other_settings();
    translation.service_unit();
    let services = translation.definitions()?;

    let Translation {
        settings,
        secrets,
        mut report,
        ..
    } = translation;
    let mut files = vec![OutputFile::new(
        "agent.json",
        json!(settings),
        Access::Shared,
    )];
    files.extend(
        (!secrets.is_empty())
            .then(|| OutputFile::new("secrets.json", json!(secrets), Access::Private)),
    );
    files.extend(services);
    report.sort();
    report.problems.extend(destination.conflicts(&files));
    // An incomplete result would fail for reasons that are already in the report.
    if report.problems.is_empty() {
        let Findings { warnings, errors } = destination.validate_with(&files);
        report.warnings.extend(
            warnings
                .into_iter()
                .map(|it| it.trim_start_matches("Warning: ").to_owned()),
        );
        report.problems.extend(
            errors
                .iter()
                .map(|error| format!("An agent would reject the result. {error}")),
        );
    }
    Ok(Migration { files, report })
}

/// A translation in progress. Each module adds the steps for one area of the configuration.
struct Translation<'a> {
    source: &'a Source,
    options: &'a Options,
    /// Thane's settings, apart from the secrets.
    settings: BTreeMap<&'static str, Value>,
    secrets: BTreeMap<&'static str, String>,
    report: Report,
}

impl Translation<'_> {
    /// Sets a Thane key, and reports the Consul settings in `from` as translated.
    fn set(&mut self, key: &'static str, value: impl Into<Value>, from: &[&str]) {
        let value = value.into();
        self.explain(from, Outcome::Translated, &format!("{key} = {value}"));
        self.settings.insert(key, value);
    }

    /// Like [`Self::set`], but the value appears only in the private file.
    fn set_secret(&mut self, key: &'static str, value: String, from: &[&str]) {
        self.explain(from, Outcome::Translated, &format!("{key} in secrets.json"));
        self.secrets.insert(key, value);
    }

    /// Reports each of these Consul settings, unless it is absent or has already been reported.
    fn explain(&mut self, names: &[&str], outcome: Outcome, note: &str) {
        for name in names {
            if let Some(place) = self.source.place(name).filter(|_| !self.report.has(name)) {
                self.report.add(name, place, outcome, note);
            }
        }
    }

    /// Reports that the protection of a setting is lost. That is a problem, unless the operator has
    /// accepted the loss.
    fn lose(&mut self, name: &str, consequence: &str, remedy: &str) {
        self.explain(
            &[name],
            Outcome::Unsupported,
            format!("{consequence} {remedy}").trim_end(),
        );
        if self.options.accept.iter().any(|accepted| accepted == name) {
            self.report.warn(format!(
                "{consequence} You accepted this with -accept={name}."
            ));
        } else {
            let advice = format!("{consequence} {remedy}");
            self.report.require(format!(
                "{} To continue anyway, pass -accept={name}.",
                advice.trim_end()
            ));
        }
    }
}
