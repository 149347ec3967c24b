//! The voters, and whether messages can be ordered.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use thane::voters::quorum::Outlook;
use thane_term::format::span;
use thane_wire::rpc::{Explanation, OrderVoter, SessionEntry, VoterState};

use crate::documents::locks::SessionDocument;

/// The status of the voters.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OrderStatus")]
pub struct OrderDocument<'a> {
    /// Whether the voters have a leader and a quorum.
    works: bool,
    /// How many more voters can fail without losing the quorum.
    may_fail: usize,
    /// The size of a quorum.
    needed: usize,
    /// The unavailable voters, if there is no quorum.
    missing: &'a [MissingVoter],
    voters: Vec<VoterEntry<'a>>,
    /// Sessions, which can hold locks.
    sessions: Vec<SessionDocument<'a>>,
    /// The error, if the sessions could not be listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    sessions_error: Option<&'a str>,
}

impl<'a> OrderDocument<'a> {
    pub fn of(
        voters: &'a [OrderVoter],
        outlook: &Outlook,
        missing: &'a [MissingVoter],
        sessions: &'a Result<Vec<SessionEntry>, thane::Error>,
    ) -> Self {
        let Outlook {
            works,
            may_fail,
            needed,
            ..
        } = *outlook;
        let voters = voters.iter().map(VoterEntry::of).collect();
        let sessions_error = sessions.as_ref().err().map(thane::Error::message);
        let sessions = sessions.iter().flatten().map(SessionDocument::of).collect();
        Self {
            works,
            may_fail,
            needed,
            missing,
            voters,
            sessions,
            sessions_error,
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Voter")]
struct VoterEntry<'a> {
    /// The Raft group.
    group: u64,
    member: &'a str,
    /// `learns`: it has no vote yet. `rests`: its disk has failed.
    #[schemars(extend("enum" = ["leads", "follows", "learns", "rests", "unreachable"]))]
    state: &'a str,
    /// The same as `state`, in the terms of `thane voters status`.
    #[schemars(extend("enum" = ["leader", "follower", "learner", "recovering", "unreachable"]))]
    role: &'a str,
    /// The number of log entries that the voter knows to be committed.
    decided: u64,
    /// The number of log entries that it is missing, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    behind: Option<u64>,
    /// The median duration of a disk write in the last minute.
    write_us: u64,
    /// The maximum duration of a disk write in the last minute.
    slowest_write_us: u64,
    /// In bytes.
    disk_used: u64,
    /// In bytes.
    disk_free: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    problem: &'a str,
}

impl<'a> VoterEntry<'a> {
    fn of(voter: &'a OrderVoter) -> Self {
        Self {
            group: voter.group,
            member: &voter.member,
            state: &voter.state,
            role: role(voter),
            decided: voter.decided,
            behind: u64::try_from(voter.behind).ok(),
            write_us: voter.sync,
            slowest_write_us: voter.slowest,
            disk_used: voter.used,
            disk_free: voter.free,
            problem: &voter.problem,
        }
    }
}

/// Returns the free bytes on a voter's disk, or `None` if it has not reported on its disk.
pub fn free_space(voter: &OrderVoter) -> Option<u64> {
    (voter.used > 0 || voter.free > 0).then_some(voter.free)
}

/// Returns the usual Raft term for a voter's state.
pub fn role(voter: &OrderVoter) -> &str {
    match VoterState::from_name(&voter.state) {
        Some(VoterState::Leads) => "leader",
        Some(VoterState::Follows) => "follower",
        Some(VoterState::Learns) => "learner",
        Some(VoterState::Rests) => "recovering",
        _ => &voter.state,
    }
}

/// A voter that is needed but is not participating.
#[derive(Debug, Serialize, PartialEq, Eq, JsonSchema)]
#[schemars(inline)]
pub struct MissingVoter {
    member: String,
    /// How long the voter has been unreachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds: Option<u64>,
    #[serde(skip_serializing_if = "String::is_empty")]
    problem: String,
}

impl MissingVoter {
    /// `why` is the agent's explanation of the member's state, or `None` if the agent has forgotten
    /// the member.
    pub fn of(voter: &OrderVoter, why: Option<&Explanation>) -> Self {
        let why = why.filter(|explanation| {
            voter.state == VoterState::Unreachable && explanation.state != "alive"
        });
        let nanos = why.map(|explanation| {
            u64::try_from(explanation.now_ns.saturating_sub(explanation.since_ns)).unwrap_or(0)
        });
        let seconds = nanos.map(|nanos| Duration::from_nanos(nanos).as_secs());
        Self {
            member: voter.member.clone(),
            seconds,
            problem: voter.problem.clone(),
        }
    }

    pub fn sentence(&self) -> String {
        let Self {
            member,
            seconds,
            problem,
        } = self;
        match seconds {
            _ if !problem.is_empty() => format!("{member} is not participating: {problem}"),
            Some(0) => format!("{member} just became unreachable."),
            Some(seconds) => {
                format!(
                    "{member} has been unreachable for {}.",
                    span(Duration::from_secs(*seconds))
                )
            }
            None => format!("{member} is unreachable."),
        }
    }
}

/// Says whether messages can be ordered, and how many voters may fail.
pub fn sentence(outlook: &Outlook) -> String {
    match outlook {
        Outlook {
            works: false,
            needed,
            there,
            voters,
            ..
        } if there < needed => format!(
            "Nothing can be ordered: {there} of {voters} voters are available, and a quorum \
                 requires {needed}."
        ),
        Outlook { works: false, .. } => {
            "There is no leader: nothing can be ordered until one is elected.".to_owned()
        }
        Outlook { voters: 1, .. } => {
            "There is only one voter. If it fails, nothing can be ordered.".to_owned()
        }
        Outlook {
            may_fail: 0,
            there,
            needed,
            ..
        } if there > needed => {
            "Some voters cannot reach each other. If the leader fails, they may not elect a \
                 new one."
                .to_owned()
        }
        Outlook { may_fail: 0, .. } => {
            "If one more voter fails, nothing can be ordered.".to_owned()
        }
        Outlook { may_fail: 1, .. } => {
            "The cluster can tolerate one more voter failure.".to_owned()
        }
        Outlook { may_fail, .. } => {
            format!("The cluster can tolerate {may_fail} more voter failures.")
        }
    }
}

/// Returns advice for when nothing can be ordered.
pub fn remedy(outlook: &Outlook, missing: &[MissingVoter]) -> String {
    if outlook.there >= outlook.needed || missing.is_empty() {
        return "An election takes a second or two. Check again shortly.".to_owned();
    }
    if missing.iter().all(|it| !it.problem.is_empty()) {
        return "Fix the problems that these voters report. If a majority of the voters is \
                    permanently lost, see 'thane voters recover -h'."
            .to_owned();
    }
    let gone: Vec<_> = missing
        .iter()
        .filter(|it| it.problem.is_empty())
        .map(|it| it.member.as_str())
        .collect();
    // These voters may have a quorum of their own, which a restart would end.
    let gone = gone.join(", ");
    format!(
        "First run 'thane voters' on {gone}. If that shows a leader, check this host's \
             network. Otherwise, restart {gone} with the same -data-dir. If the data is \
             permanently lost, one voter can continue alone: see 'thane voters recover -h'."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_missing_voters_are_named_without_a_quorum() {
        let voter = |member: &str, state: &str| OrderVoter {
            member: member.into(),
            state: state.into(),
            ..OrderVoter::default()
        };
        let outlook = Outlook::of(&[
            voter("a", "follows"),
            voter("b", "unreachable"),
            voter("c", "unreachable"),
        ]);
        assert_eq!(
            sentence(&outlook),
            "Nothing can be ordered: 1 of 3 voters are available, and a quorum requires 2."
        );
        let missing = |seconds: Option<u64>, problem: &str| MissingVoter {
            member: "b".to_owned(),
            seconds,
            problem: problem.to_owned(),
        };
        assert_eq!(
            missing(Some(90), "").sentence(),
            "b has been unreachable for 90s."
        );
        assert_eq!(missing(None, "").sentence(), "b is unreachable.");
        assert_eq!(
            missing(None, "disk full").sentence(),
            "b is not participating: disk full"
        );
        let remedy = remedy(&outlook, &[missing(None, "")]);
        assert!(remedy.starts_with("First run 'thane voters' on b."));
        assert!(remedy.contains("restart b with the same -data-dir"));
    }
}
