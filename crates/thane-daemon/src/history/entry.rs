//! The entries of the journal. Their JSON form is stored on disk, and sent to other members.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use thane::Tags;
use thane::access::{self, Level, Principal};

use super::reason::{Explanation, Reason};

/// Maximum length of a cause, in characters.
const CAUSE_MAX: usize = 300;
/// A long output travels apart from its check's status. For this many milliseconds, a failure may
/// still show the previous output.
const OUTPUT_DELAY: u64 = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    // This agent.
    Started,
    AgentDown,
    Stalled,
    DiskFailed,
    VoterStopped,
    FleetLost,
    CutOff,
    // Members.
    Joined,
    Left,
    Failed,
    /// The member has announced its shutdown.
    Restarted,
    Unreachable,
    Suspected,
    Updated,
    Forgotten,
    // Instances, and the checks of nodes.
    CheckCritical,
    CheckWarning,
    Maintenance,
    /// A new instance was briefly critical before its checks first passed.
    Starting,
    Registered,
    Deregistered,
    Changed,
    /// Only a line has this kind, for a mix of the last three.
    Deployed,
    // Raft.
    Leader,
    NoLeader,
    Voters,
    SessionLost,
    /// An entry of a later release.
    #[serde(other)]
    Unknown,
}

impl Kind {
    pub(super) const ABSENCES: [Self; 4] = [
        Self::Failed,
        Self::Restarted,
        Self::Unreachable,
        Self::Suspected,
    ];
    pub(super) const ILLNESSES: [Self; 3] =
        [Self::CheckCritical, Self::CheckWarning, Self::Maintenance];

    /// This agent's own problems, which end with its process.
    pub(super) const FAULTS: [Self; 4] = [
        Self::CutOff,
        Self::FleetLost,
        Self::DiskFailed,
        Self::VoterStopped,
    ];

    /// The changes of an instance's registration.
    pub(super) const DEPLOYS: [Self; 3] = [Self::Registered, Self::Deregistered, Self::Changed];

    /// Whether this is something that an operator does, and that may explain a later problem.
    pub(super) fn is_change(self) -> bool {
        Self::DEPLOYS.contains(&self)
            || matches!(
                self,
                Self::Joined | Self::Left | Self::Restarted | Self::Maintenance
            )
    }

    pub(super) fn is_about_agent(self) -> bool {
        self <= Self::CutOff
    }

    pub(super) fn is_about_checks(self) -> bool {
        (Self::CheckCritical..=Self::Starting).contains(&self)
    }

    pub(super) fn is_about_raft(self) -> bool {
        (Self::Leader..=Self::SessionLost).contains(&self)
    }

    pub(super) fn is_about_member(self) -> bool {
        (Self::Joined..=Self::Forgotten).contains(&self)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Subject {
    pub(super) member: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) service: String,
    /// An instance's ID, a lock's key, the list of voters, or the cell in which the agent started.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) part: String,
}

impl Subject {
    pub(super) fn member(name: &str) -> Self {
        Self::part(name, "")
    }

    pub(super) fn part(member: &str, part: &str) -> Self {
        Self {
            member: member.to_owned(),
            service: String::new(),
            part: part.to_owned(),
        }
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        self.member == name || self.service.eq_ignore_ascii_case(name)
    }

    /// Whether `name` is the ID of this instance, and not the name of its service or its member.
    pub(super) fn has_id(&self, name: &str) -> bool {
        self.part == instance_id(name) && !self.service.is_empty() && !self.is_named(name)
    }

    pub(super) fn is_readable_by(&self, reader: &Principal) -> bool {
        reader.may(access::Kind::Service, &self.service, Level::Read)
            && reader.may(access::Kind::Node, &self.member, Level::Read)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum State {
    /// An event without a duration, or periods that were merged to save space.
    Noted,
    Open,
    Recovered,
    /// The period ended because its subject was removed.
    Removed,
}

/// An event or a period, with its repeats. Times are Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) id: u64,
    pub(super) kind: Kind,
    pub(super) state: State,
    pub(super) at: u64,
    /// The latest start or end.
    pub(super) until: u64,
    pub(super) count: u32,
    /// The longest of several folded periods, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) longest: Option<u64>,
    /// The number of earlier entries in the same series of repeats.
    #[serde(skip)]
    pub(super) splits: u8,
    /// One subject, unless entries were merged. The cause belongs to the first.
    pub(super) subjects: Vec<Subject>,
    pub(super) cause: String,
    /// The kind of the cause, if it is one of Thane's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<Reason>,
    /// The latest cause of a period that differed from the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) later_cause: Option<String>,
    /// The IDs of the checks in the first cause.
    #[serde(skip)]
    pub(super) checks: Vec<String>,
    /// The address and the tags of a failed member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) addr: Option<SocketAddr>,
    #[serde(default, skip_serializing_if = "Tags::is_empty")]
    pub(super) tags: Tags,
    /// The services that a member had while it was absent, or failed a check of its node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) affects: Vec<String>,
}

impl Entry {
    pub(super) fn set_cause(&mut self, cause: impl Into<Explanation>) {
        let Explanation { reason, text } = cause.into();
        self.cause = shorten(&text, CAUSE_MAX);
        self.reason = reason;
        self.later_cause = None;
    }

    /// Gives a reason to an entry from 0.1.3, which has only the sentence.
    pub(super) fn classify(&mut self) {
        let has_own_cause = self.kind == Kind::AgentDown || Kind::ABSENCES.contains(&self.kind);
        if has_own_cause && self.reason.is_none() {
            self.reason = crate::migrate::v0_1_3::reason_of(&self.cause);
        }
    }

    /// Whether two periods began for the same cause, apart from its details.
    pub(super) fn has_same_cause(&self, other: &Self) -> bool {
        self.reason == other.reason && (self.reason.is_some() || self.began_with(&other.cause))
    }

    /// Records the current cause of a period. The first one is kept, because later ones often come
    /// from the repair: a service that is being restarted refuses connections.
    pub(super) fn update_cause(&mut self, cause: &str, checks: Vec<String>, at: u64) {
        let cause = shorten(cause, CAUSE_MAX);
        let is_repeat = self.began_with(&cause);
        let is_late_output = at.abs_diff(self.until) <= OUTPUT_DELAY
            && self.checks.iter().all(|id| checks.contains(id));
        let refines_first = is_repeat || is_late_output || cause.starts_with(&self.cause);
        if self.later_cause.is_none() && refines_first {
            self.cause = cause;
            self.checks = checks;
        } else if !is_repeat {
            self.later_cause = Some(cause);
        }
    }

    fn began_with(&self, cause: &str) -> bool {
        stable_words(&self.cause).eq(stable_words(cause))
    }

    /// The first cause, followed by the latest one.
    pub(super) fn causes(&self) -> String {
        match &self.later_cause {
            Some(later) if !self.cause.contains(later) => format!("{}; later: {later}", self.cause),
            _ => self.cause.clone(),
        }
    }

    pub(super) fn longest_period(&self) -> u64 {
        self.longest
            .unwrap_or_else(|| self.until.saturating_sub(self.at))
    }

    pub(super) fn affects(&self, service: &str) -> bool {
        self.affects
            .iter()
            .any(|it| it.eq_ignore_ascii_case(service))
    }

    /// The approximate size of the JSON form.
    pub(super) fn bytes(&self) -> usize {
        let subjects = self
            .subjects
            .iter()
            .map(|it| 36 + it.member.len() + it.service.len() + it.part.len());
        let tags = self
            .tags
            .iter()
            .map(|(key, value)| 6 + key.len() + value.len());
        160 + self.reason.map_or(0, |_| 32)
            + self.cause.len()
            + subjects
                .chain(tags)
                .chain(self.later_cause.iter().map(|it| 17 + it.len()))
                .chain(self.affects.iter().chain(&self.checks).map(String::len))
                .sum::<usize>()
    }

    pub(super) fn absorb(&mut self, other: Self) {
        self.at = self.at.min(other.at);
        self.until = self.until.max(other.until);
        self.count = self.count.saturating_add(other.count);
        self.subjects.extend(other.subjects);
        self.affects.extend(other.affects);
    }

    /// Keeps the matching subjects, and returns whether any remain.
    pub(super) fn narrow(&mut self, matches: impl Fn(&Subject) -> bool) -> bool {
        if !self.subjects.first().is_some_and(&matches) {
            self.set_cause("");
        }
        let before = self.subjects.len();
        self.subjects.retain(matches);
        if self.subjects.len() < before {
            self.count = self.subjects.len() as u32;
        }
        !self.subjects.is_empty()
    }

    /// Removes whatever the reader may not see, and returns whether anything remains.
    pub(super) fn redact(&mut self, reader: &Principal) -> bool {
        use access::Kind::{Key, Node, Operator, Service, Session};

        let kind = self.kind;
        let is_operator = reader.may(Operator, "", Level::Read);
        if kind.is_about_member() && !is_operator {
            // The cause names other members.
            self.set_cause(if kind == Kind::Failed {
                "the cause requires a token with operator read"
            } else {
                ""
            });
        }
        for lock in self.subjects.iter_mut().map(|it| &mut it.part) {
            if kind == Kind::SessionLost && !lock.is_empty() && !reader.sees(Key, lock) {
                lock.clear();
            }
        }
        self.affects.retain(|service| reader.sees(Service, service));
        self.narrow(
            |Subject {
                 member, service, ..
             }| match kind {
                Kind::SessionLost => reader.sees(Session, member),
                _ if kind.is_about_raft() => reader.sees(Operator, ""),
                _ if is_operator && (kind.is_about_member() || kind.is_about_agent()) => true,
                _ => {
                    reader.sees(Node, member)
                        && (service.is_empty() || reader.sees(Service, service))
                }
            },
        )
    }
}

/// Causes name an instance by the ID of its check, so users may paste that instead.
pub(super) fn instance_id(name: &str) -> &str {
    name.strip_prefix("service:").unwrap_or(name)
}

/// Limits a text to this many characters, and marks the cut.
pub(super) fn shorten(text: &str, chars_max: usize) -> String {
    let text = text.trim();
    if text.chars().nth(chars_max).is_none() {
        return text.to_owned();
    }
    format!("{text:.0$}...", chars_max - "...".len())
}

/// Drops the numbers that differ between repeats of a check's output, such as source ports and
/// durations. A short number that stands alone is kept, because it may be a status or an exit code.
fn stable_words(cause: &str) -> impl Iterator<Item = String> {
    cause.split_whitespace().map(|word| {
        match word.trim_end_matches([':', ',', ';', '.']).parse::<u16>() {
            Ok(..1000) => word.to_owned(),
            _ => word.replace(char::is_numeric, ""),
        }
    })
}
