//! Records registrations and failing checks.

use std::collections::BTreeSet;

use thane::CollectExt;
use thane::access::Principal;
use thane::services::{Check, Health, Index, Instance, MEMBER_CHECK};

use super::entry::{Kind, State, Subject, instance_id, shorten};
use super::journal::{Journal, MINUTE};

/// Maximum number of services that are recorded with a member's outage.
const AFFECTED_MAX: usize = 32;
/// Maximum characters of a check's output in a cause, which leaves room for the check's ID.
const OUTPUT_MAX: usize = 250;
/// A new instance that stays critical for longer than this has failed.
const STARTUP_MAX: u64 = MINUTE;

impl Subject {
    pub(super) fn instance(instance: &Instance) -> Self {
        Self {
            service: instance.service.name.clone(),
            ..Self::part(&instance.node.name, &instance.service.id)
        }
    }

    /// Returns the current checks of this instance or node, or `None` if it is gone.
    fn checks<'a>(&self, index: &'a Index) -> Option<&'a [Check]> {
        let node = index.node(&self.member)?;
        if self.service.is_empty() {
            return Some(&node.checks);
        }
        Some(&index.instance(node, &self.part)?.service.checks)
    }
}

/// Returns the checks that are not passing. A member's own state has separate entries.
pub(super) fn failing(checks: &[Check]) -> impl Iterator<Item = &Check> {
    checks
        .iter()
        .filter(|check| check.health != Health::Passing && check.id != MEMBER_CHECK)
}

fn kind_of(check: &Check) -> Kind {
    match check.health {
        _ if check.kind == "maintenance" => Kind::Maintenance,
        Health::Critical => Kind::CheckCritical,
        _ => Kind::CheckWarning,
    }
}

fn describe(check: &Check) -> String {
    match check.output.trim() {
        _ if kind_of(check) == Kind::Maintenance => check.notes.clone(),
        "" => format!("check {} has no output", check.id),
        output => format!("{} (check {})", shorten(output, OUTPUT_MAX), check.id),
    }
}

fn failing_as(kind: Kind, checks: &[Check]) -> Vec<&Check> {
    failing(checks)
        .filter(|check| kind_of(check) == kind)
        .collect()
}

fn describe_all(checks: &[&Check]) -> String {
    let causes: Vec<_> = checks.iter().copied().map(describe).collect();
    causes.join("; ")
}

impl Journal {
    pub(super) fn record_checks(&mut self, subject: &Subject, checks: &[Check], at: u64) {
        for kind in Kind::ILLNESSES {
            let failing = failing_as(kind, checks);
            if failing.is_empty() {
                self.end(&[kind], subject, at, State::Recovered);
            } else {
                self.begin(kind, subject, at, describe_all(&failing));
                self.update_cause(kind, subject, &failing, at);
            }
        }
    }

    /// Updates the causes of open periods. The failure of a second check has no event, because the
    /// instance's health stays the same.
    pub(super) fn review_causes(&mut self, index: &Index, seen: Option<u64>, at: u64) {
        for kind in Kind::ILLNESSES {
            for subject in self.open_subjects(&[kind]) {
                let instance = index
                    .node(&subject.member)
                    .and_then(|node| index.instance(node, &subject.part));
                if let Some(instance) = instance.filter(|it| Some(it.changed) > seen) {
                    self.update_cause(
                        kind,
                        &subject,
                        &failing_as(kind, &instance.service.checks),
                        at,
                    );
                }
            }
        }
    }

    fn update_cause(&mut self, kind: Kind, subject: &Subject, failing: &[&Check], at: u64) {
        // A check has no output until it has run again after a restart.
        if failing
            .iter()
            .any(|check| kind == Kind::Maintenance || !check.output.trim().is_empty())
        {
            let ids = failing.iter().map(|check| check.id.clone()).collect();
            self.amend(kind, subject, |entry| {
                entry.update_cause(&describe_all(failing), ids, at);
            });
        }
    }

    /// Records that a new instance has passed its checks for the first time.
    pub(super) fn record_ready(&mut self, subject: &Subject, at: u64) {
        let period = self.open(Kind::CheckCritical, subject);
        if period.is_some_and(|it| {
            it.count == 1 && it.later_cause.is_none() && at.abs_diff(it.at) <= STARTUP_MAX
        }) {
            self.end(&[Kind::CheckCritical], subject, at, State::Recovered);
            self.amend(Kind::CheckCritical, subject, |entry| {
                entry.kind = Kind::Starting;
            });
        }
    }

    /// Brings a subject's entries in line with the catalog.
    pub(super) fn review_checks(&mut self, subject: &Subject, index: &Index, at: u64) {
        match subject.checks(index) {
            Some(checks) => self.record_checks(subject, checks, at),
            None => _ = self.end(&Kind::ILLNESSES, subject, at, State::Removed),
        }
    }

    /// When an instance became unhealthy. The catalog only knows when this process learned of it.
    pub(crate) fn unwell_since(&self, instance: &Instance) -> u64 {
        let subject = Subject::instance(instance);
        let entry = Kind::ILLNESSES
            .into_iter()
            .find_map(|kind| self.open(kind, &subject));
        entry.map_or(instance.changed, |entry| entry.until)
    }

    /// Returns the current and former instances that `name` identifies, and that the reader may see.
    pub(crate) fn instances_named(
        &self,
        name: &str,
        index: &Index,
        reader: &Principal,
    ) -> BTreeSet<Subject> {
        index
            .instances()
            .filter(|it| it.service.id == instance_id(name))
            .map(Subject::instance)
            .chain(self.subjects().cloned())
            .filter(|it| it.has_id(name) && it.is_readable_by(reader))
            .collect_set()
    }

    /// Adds a service to its member's departure, so that its history shows why the instance is gone.
    pub(super) fn record_departed(&mut self, instance: &Subject, at: u64) {
        self.amend(Kind::Left, &Subject::member(&instance.member), |entry| {
            if at.abs_diff(entry.until) <= MINUTE
                && entry.affects.len() < AFFECTED_MAX
                && !entry.affects(&instance.service)
            {
                entry.affects.push(instance.service.clone());
            }
        });
    }

    /// Adds a member's services to its open outage, so that their history includes it.
    pub(super) fn record_affected(&mut self, member: &str, index: &Index) {
        let subject = Subject::member(member);
        let instances = index
            .node(member)
            .into_iter()
            .flat_map(|node| index.on_node(node));
        let names = instances
            .filter(|it| !it.service.is_agent_api())
            .map(|it| it.service.name.clone())
            .collect_set();
        for kind in Kind::ABSENCES.into_iter().chain(Kind::ILLNESSES) {
            if !names.is_empty() && self.open(kind, &subject).is_some() {
                self.amend(kind, &subject, |entry| {
                    entry.affects = names.iter().take(AFFECTED_MAX).cloned().collect();
                });
            }
        }
    }
}
