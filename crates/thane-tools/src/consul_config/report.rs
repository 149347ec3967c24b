//! The report of a translation: the outcome of every setting, and what the operator must still do.

use serde::Serialize;
use thane::SortExt;

/// Everything that a translation has to say. It never contains a secret.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    pub(crate) settings: Vec<Row>,
    /// Differences that the operator should know about.
    pub(crate) warnings: Vec<String>,
    /// The reasons why nothing may be written, each with its remedy.
    pub(crate) problems: Vec<String>,
}

/// One Consul setting, service or check.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    pub(crate) setting: String,
    /// `FILE:LINE`.
    pub(crate) place: String,
    pub(crate) outcome: Outcome,
    /// The resulting Thane setting, or what to do instead.
    pub(crate) note: String,
}

/// The result of translating a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Outcome {
    Translated,
    NotNeeded,
    Unsupported,
}

impl Report {
    pub(super) fn add(&mut self, setting: &str, place: String, outcome: Outcome, note: &str) {
        self.settings.push(Row {
            setting: setting.to_owned(),
            place,
            outcome,
            note: note.to_owned(),
        });
    }

    pub(super) fn has(&self, setting: &str) -> bool {
        self.settings.iter().any(|row| row.setting == setting)
    }

    pub(super) fn warn(&mut self, warning: impl Into<String>) {
        add_once(&mut self.warnings, warning.into());
    }

    pub(super) fn require(&mut self, problem: impl Into<String>) {
        add_once(&mut self.problems, problem.into());
    }

    pub(super) fn sort(&mut self) {
        self.settings
            .sort_indirect_by(|a, b| (a.outcome, &a.setting).cmp(&(b.outcome, &b.setting)));
    }
}

fn add_once(messages: &mut Vec<String>, message: String) {
    if !messages.contains(&message) {
        messages.push(message);
    }
}
