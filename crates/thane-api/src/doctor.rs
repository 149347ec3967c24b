//! Diagnoses operational problems in an agent or its cluster, based on what agents report. The
//! caller (a command or an HTTP handler) builds [`View`]s from the agents' responses, and a
//! [`Report`] from the views.

mod acl;
mod cells;
mod checks;
mod counters;
pub mod diagnosis;
mod exposure;
mod finding;
pub mod hidden_keys;
mod identity;
mod operator;
mod order;
mod own;
mod places;
mod pressure;
pub mod reach;
mod replicas;
mod sealed;
mod services;
mod view;
mod wire_form;

use finding::Finding;
use schemars::JsonSchema;
use serde::Serialize;
use thane::SortExt;
use thane_term::format::{plural, wrap};
use thane_wire::rpc::{Explanation, Member, MemberStatus, OrderVoter};

pub use self::checks::KEY_CHARS;
pub use self::counters::Counters;
pub use self::finding::{FindingEntry, Severity};
pub use self::view::View;
pub use self::wire_form::WireForm;

/// Minimum number of members with the same problem for the web UI to combine them into one finding.
const TOGETHER_MIN: usize = 4;

/// The findings of all checks.
#[derive(Debug)]
pub struct Report<'a> {
    own: &'a View,
    peers: &'a [View],
    findings: Vec<Finding>,
    unchecked: Vec<String>,
}

/// An agent whose view could not be fetched.
#[derive(Debug)]
pub struct SilentPeer {
    pub rpc_addr: String,
    pub reason: String,
}

impl<'a> Report<'a> {
    /// Evaluates an agent's view. `troubled` explains its [troubled
    /// members](View::troubled_members), `voters` are the voters that it knows, and `peers` are
    /// other views to compare with it.
    pub fn of(
        own: &'a View,
        troubled: &[Explanation],
        voters: &[OrderVoter],
        peers: &'a [View],
        silent: &[SilentPeer],
    ) -> Self {
        let mut findings = order::check(voters, &own.members);
        findings.extend(order::beginnings(own));
        identity::omit_revoked_voters(own, &mut findings);
        identity::withhold_remedies_if_refused(own, &mut findings);
        findings.extend(silent.iter().map(checks::unreachable_peer));
        findings.extend(checks::all(own, troubled, peers));
        own::point_to_refused_joins(own, &mut findings);
        findings.sort_indirect_by_key(|finding| finding.severity);
        Self {
            own,
            peers,
            findings,
            unchecked: checks::unchecked(own, peers),
        }
    }

    /// Counts the findings of this severity.
    pub fn count(&self, severity: Severity) -> usize {
        self.findings
            .iter()
            .filter(|finding| finding.severity == severity)
            .count()
    }

    /// Returns a summary such as `2 errors, 1 warning, 1 note`.
    pub fn summary(&self) -> String {
        let counts: Vec<_> = [Severity::Error, Severity::Warning, Severity::Note]
            .into_iter()
            .map(|severity| (self.count(severity), severity.name()))
            .filter(|(count, _)| *count > 0)
            .map(|(count, name)| plural(count as u64, name))
            .collect();
        if counts.is_empty() {
            "no problems found".to_owned()
        } else {
            counts.join(", ")
        }
    }

    pub fn as_text(&self, width: usize) -> String {
        let mut lines = vec![wrap(
            &format!(
                "{} sees {}, {} of them alive: {}.",
                self.own.name(),
                plural(self.own.members.len() as u64, "member"),
                self.own
                    .members
                    .iter()
                    .filter(|member| member.status == MemberStatus::Alive)
                    .count(),
                self.summary()
            ),
            width,
            0,
        )];
        if let Some(parts) = &self.own.diagnosis.replica_consistent.partial {
            let text = format!("Of the consistent keys, it holds {parts}.");
            lines.push(wrap(&text, width, 0));
        }
        for finding in &self.findings {
            lines.push(String::new());
            let head = format!("{:<7}  {}: ", finding.severity.name(), finding.subject);
            lines.push(wrap(&format!("{head}{}", finding.what), width, 9));
            lines.push(wrap(&format!("         -> {}", finding.remedy), width, 12));
        }
        if !self.unchecked.is_empty() {
            lines.push(String::new());
            lines.push("Not checked:".to_owned());
            lines.extend(
                self.unchecked
                    .iter()
                    .map(|text| wrap(&format!("- {text}"), width, 2)),
            );
        }
        lines.join("\n")
    }

    /// Returns the errors and warnings for the web UI, worst first.
    pub fn entries(&self) -> Vec<FindingEntry> {
        let own = self.own;
        let is_alone = |member: &&Member| {
            member.status == MemberStatus::Failed && !own.failed_with_its_location(&member.name)
        };
        let suspects = own
            .diagnosis
            .suspect
            .keys()
            .filter(|name| !own.failed_with_its_location(name));
        let many = [
            (
                "member-failed",
                Severity::Error,
                "failed",
                own.members.iter().filter(is_alone).count(),
            ),
            (
                "member-suspect",
                Severity::Warning,
                "suspect",
                suspects.count(),
            ),
        ];
        let many: Vec<_> = many
            .into_iter()
            .filter(|(.., count)| *count >= TOGETHER_MIN)
            .collect();
        let together = many.iter().map(|(_, severity, state, count)| FindingEntry {
            severity: severity.name(),
            kind: "members",
            subject: (*state).to_owned(),
            what: match *state {
                "failed" => format!("{count} members have failed"),
                _ => format!("{count} members are not responding"),
            },
            remedy: checks::ONE_CAUSE.to_owned(),
            since: None,
        });
        let is_left = |finding: &&Finding| {
            finding.severity != Severity::Note
                && many.iter().all(|(kind, ..)| *kind != finding.kind)
        };
        let rest = self.findings.iter().filter(is_left).map(Finding::entry);
        let mut entries: Vec<_> = together.chain(rest).collect();
        entries.sort_indirect_by_key(|entry| entry.severity != Severity::Error.name());
        entries
    }

    /// Returns the JSON form.
    pub fn document(&self) -> Document<'_> {
        Document {
            agent: self.own.name(),
            healthy: self.count(Severity::Error) + self.count(Severity::Warning) == 0,
            views: std::iter::once(self.own)
                .chain(self.peers)
                .map(View::name)
                .collect(),
            findings: &self.findings,
            unchecked: &self.unchecked,
        }
    }
}

/// The JSON form of a report.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Diagnosis")]
pub struct Document<'a> {
    agent: &'a str,
    /// Whether there are no errors and no warnings.
    healthy: bool,
    /// The agents whose views were examined.
    views: Vec<&'a str>,
    /// Ordered by severity.
    #[schemars(with = "Vec<FindingEntry>")]
    findings: &'a [Finding],
    /// The checks that could not be run.
    unchecked: &'a [String],
}

#[cfg(test)]
mod tests;
