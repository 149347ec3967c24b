//! The result of a check.

use schemars::JsonSchema;
use serde::Serialize;

/// Maximum number of members that one finding names.
pub(super) const NAMED_MAX: usize = 5;

/// Lists the first few names.
pub(super) fn some_of(names: &[&str]) -> String {
    let shown = names
        .iter()
        .take(NAMED_MAX)
        .copied()
        .collect::<Vec<_>>()
        .join(", ");
    if names.len() > NAMED_MAX {
        format!("{shown}, ...")
    } else {
        shown
    }
}

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work.
    Error,
    /// Something works badly, or will not work for long.
    Warning,
    /// Informational only.
    Note,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Note => "note",
        }
    }
}

/// A problem with its remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    /// An identifier from a fixed set, for scripts: `member-failed`, `views-differ`, ...
    pub(super) kind: &'static str,
    /// The member, agent or key that the finding is about.
    pub(super) subject: String,
    /// The problem.
    pub(super) what: String,
    /// The remedy.
    pub(super) remedy: String,
    #[serde(skip)]
    headline: Option<FindingEntry>,
}

/// Defines a constructor for each severity.
macro_rules! constructors {
    ($($name:ident: $severity:ident),+) => {$(
        pub(super) fn $name(
            kind: &'static str,
            subject: impl Into<String>,
            what: impl Into<String>,
            remedy: impl Into<String>,
        ) -> Self {
            Self::new(Severity::$severity, kind, subject, what, remedy)
        }
    )+};
}

impl Finding {
    constructors!(error: Error, warning: Warning, note: Note);

    pub(super) fn new(
        severity: Severity,
        kind: &'static str,
        subject: impl Into<String>,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            severity,
            kind,
            subject: subject.into(),
            what: what.into(),
            remedy: remedy.into(),
            headline: None,
        }
    }

    /// Adds a headline. `subject` is just the name.
    pub(super) fn in_short(
        mut self,
        subject: &str,
        what: impl Into<String>,
        remedy: impl Into<String>,
        since: Option<u64>,
    ) -> Self {
        self.headline = Some(FindingEntry {
            severity: self.severity.name(),
            kind: self.kind,
            subject: subject.to_owned(),
            what: what.into(),
            remedy: remedy.into(),
            since,
        });
        self
    }

    /// Converts the finding for the web UI.
    pub(super) fn entry(&self) -> FindingEntry {
        self.headline.clone().unwrap_or_else(|| FindingEntry {
            severity: self.severity.name(),
            kind: self.kind,
            subject: self.subject.clone(),
            what: format!("{}: {}", self.subject, self.what),
            remedy: self.remedy.clone(),
            since: None,
        })
    }
}

/// A finding of the doctor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Finding")]
pub struct FindingEntry {
    #[schemars(extend("enum" = ["error", "warning", "note"]))]
    pub severity: &'static str,
    /// A stable identifier, such as `member-failed`.
    pub kind: &'static str,
    /// The member, service or key concerned.
    pub subject: String,
    /// The problem.
    pub what: String,
    /// How to fix the problem.
    pub remedy: String,
    /// Unix time in milliseconds. Present only in the web UI's stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
}
