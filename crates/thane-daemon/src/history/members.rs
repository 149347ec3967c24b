//! Records changes of members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thane::failures::Failure;
use thane::{Cause, Change, Event, Member};
use thane_term::format::some_of;

use super::entry::{Kind, State, Subject};
use super::journal::{Journal, MINUTE};
use super::reason::{Explanation, Reason};

/// A member that leaves and joins again within this time has restarted.
const RESTART_MAX: u64 = 10 * MINUTE;

impl Journal {
    /// Records a member event. Other events are ignored.
    pub(crate) fn record(&mut self, event: &Event, at: u64) {
        let (kind, Change { member, cause }) = match event {
            Event::Failed(change) => return self.member_failed(&change.member, &change.cause, at),
            Event::Joined(change) => {
                return self.member_joined(&Subject::member(&change.member.name), at);
            }
            Event::Refuted(change) | Event::Reachable(change) => {
                self.end(
                    &Kind::ABSENCES,
                    &Subject::member(&change.member.name),
                    at,
                    State::Recovered,
                );
                return;
            }
            Event::Unreachable(change) if change.cause == Cause::Stopping => {
                (Kind::Restarted, change)
            }
            Event::Unreachable(change) => (Kind::Unreachable, change),
            Event::Suspected(change) => (Kind::Suspected, change),
            Event::Updated(change) => (Kind::Updated, change),
            Event::Left(change) => (Kind::Left, change),
            Event::Reaped(change) => (Kind::Forgotten, change),
            _ => return,
        };

        let subject = Subject::member(&member.name);
        if Kind::ABSENCES.contains(&kind) {
            return self.begin(kind, &subject, at, describe(cause));
        }
        if kind != Kind::Updated {
            self.end(&Kind::ABSENCES, &subject, at, State::Removed);
        }
        self.note(kind, &subject, at, describe(cause));
    }

    fn member_joined(&mut self, subject: &Subject, at: u64) {
        if self.end(&Kind::ABSENCES, subject, at, State::Recovered) {
            return;
        }
        if self
            .latest(Kind::Left, subject)
            .is_none_or(|left| at.abs_diff(left.until) > RESTART_MAX)
        {
            return self.note(Kind::Joined, subject, at, "");
        }
        self.amend(Kind::Left, subject, |entry| {
            entry.kind = Kind::Restarted;
            entry.state = State::Recovered;
            entry.until = at;
        });
    }

    pub(super) fn member_failed(&mut self, member: &Member, cause: &Cause, at: u64) {
        let subject = Subject::member(&member.name);
        // The mark shows when the outage began, and usually says more than the verdict.
        let (began, cause) = match self.open(Kind::Unreachable, &subject) {
            Some(mark) if !cause.is_proof() => {
                let text = mark.cause.clone();
                (
                    mark.until,
                    Explanation {
                        reason: mark.reason,
                        text,
                    },
                )
            }
            _ => (at, describe(cause)),
        };
        self.end(
            &[Kind::Unreachable, Kind::Suspected],
            &subject,
            at,
            State::Removed,
        );

        let kind = self
            .open(Kind::Restarted, &subject)
            .map_or(Kind::Failed, |stop| stop.kind);
        self.begin(kind, &subject, began, cause);
        self.amend(kind, &subject, |entry| {
            entry.addr = Some(member.addr);
            entry.tags = member.tags();
        });
    }

    /// The members that have failed and not returned, including those that were then removed.
    pub(super) fn failures(&self, now: u64) -> Vec<Failure> {
        let open = self
            .entries
            .values()
            .filter(|entry| entry.state == State::Open);
        open.filter_map(|entry| {
            let age = Duration::from_millis(now.saturating_sub(entry.until));
            Some(
                Failure::new(
                    &entry.subjects.first()?.member,
                    entry.addr?,
                    age,
                    &entry.cause,
                )
                .with_tags(&entry.tags),
            )
        })
        .chain(self.removals(now))
        .collect()
    }

    fn removals(&self, now: u64) -> impl Iterator<Item = Failure> {
        let removed = self
            .entries
            .values()
            .filter(|it| it.state == State::Removed && it.addr.is_some());
        removed.filter_map(move |entry| {
            let subject = entry.subjects.first()?;
            let is_last = |kind| {
                self.latest(kind, subject)
                    .is_none_or(|it| it.until <= entry.until)
            };
            let age = Duration::from_millis(now.saturating_sub(entry.until));
            [Kind::Joined, Kind::Failed, Kind::Restarted]
                .into_iter()
                .all(is_last)
                .then(|| Failure::removed(&subject.member, age))
        })
    }

    /// The number of members, including this one, that have stopped or returned since this time.
    pub(crate) fn restarts(&self, since: u64) -> u64 {
        let stops = self
            .entries
            .values()
            .filter(|it| matches!(it.kind, Kind::Restarted | Kind::AgentDown) && it.until >= since);
        stops.count() as u64
    }

    /// The members that have failed without notice and returned since this time, and how often.
    pub(crate) fn flapping(&self, since: u64) -> BTreeMap<String, u64> {
        let returns = self.entries.values().filter(|it| {
            it.kind == Kind::Failed && it.state == State::Recovered && it.until >= since
        });
        let mut counts = BTreeMap::<_, u64>::new();
        let mut brief = BTreeSet::new();
        for entry in returns {
            let Some(Subject { member, .. }) = entry.subjects.first() else {
                continue;
            };
            *counts.entry(member.clone()).or_default() += u64::from(entry.count);
            if entry.until.saturating_sub(entry.at) < MINUTE {
                brief.insert(member);
            }
        }
        // A single long failure is an outage.
        counts.retain(|member, count| *count > 1 || brief.contains(member));
        counts
    }
}

fn describe(cause: &Cause) -> Explanation {
    if let Cause::FailedEarlier { .. } = cause {
        return cause.to_string().into();
    }
    let mut explanation = Reason::of(cause).map_or_default(Explanation::from);
    let names: Vec<_> = accusers(cause).iter().map(ToString::to_string).collect();
    if !names.is_empty() {
        explanation.text = format!("{} (seen by {})", explanation.text, some_of(&names, 3));
    }
    explanation
}

pub(crate) fn accusers(cause: &Cause) -> &[Arc<str>] {
    match cause {
        Cause::Accused { by, .. } | Cause::DeclaredDead { by, .. } | Cause::Crashed { by, .. } => {
            std::slice::from_ref(by)
        }
        Cause::SuspicionExpired { accusers, .. } | Cause::Refused { accusers, .. } => accusers,
        Cause::Unsteady { by } | Cause::Silent { observers: by, .. } => by,
        _ => &[],
    }
}
