//! Describes each line of the history in a sentence, with a level.

use std::time::Duration;

use thane::CollectExt;
use thane::describe::span;
use thane_term::format::some_of;
use thane_wire::rpc::HistoryEntry;

use super::entry::{Entry, Kind, State};
use super::gaps::Gaps;
use super::reason::Reason;

/// A line says over how many milliseconds its entries began, if that is at least this many. Anything
/// shorter reads as one moment.
const SPREAD_MIN: u64 = 10_000;
/// Maximum number of names in a sentence.
const NAMES_MAX: usize = 5;

impl Entry {
    pub(super) fn is_routine(&self) -> bool {
        self.level() == "info"
    }

    fn level(&self) -> &'static str {
        match self.kind {
            Kind::Failed
            | Kind::CheckCritical
            | Kind::NoLeader
            | Kind::CutOff
            | Kind::FleetLost
            | Kind::DiskFailed
            | Kind::VoterStopped => "error",
            Kind::Restarted if self.state == State::Open && self.addr.is_some() => "error",
            Kind::Unreachable
            | Kind::Suspected
            | Kind::CheckWarning
            | Kind::Stalled
            | Kind::SessionLost => "warning",
            Kind::AgentDown if self.reason != Some(Reason::Stopped) => "warning",
            _ => "info",
        }
    }
}

pub(super) fn describe(line: &[&Entry], gaps: &Gaps<'_>) -> HistoryEntry {
    let mut all = line[0].clone();
    all.cause = all.causes();
    for entry in &line[1..] {
        all.absorb((*entry).clone());
    }
    if line.iter().any(|entry| entry.kind != all.kind) {
        all.kind = Kind::Deployed;
    }

    if let Some(latest) = line
        .iter()
        .filter(|it| matches!(it.kind, Kind::Registered | Kind::Changed))
        .max_by_key(|it| it.until)
    {
        let differs = line.iter().any(|it| it.cause != latest.cause);
        all.cause = format!(
            "{}{}",
            if differs { "most recently with " } else { "" },
            latest.cause
        );
    }

    if all.kind == Kind::Deregistered && line.iter().any(|it| it.cause != all.cause) {
        all.cause.clear();
    }

    let is_check = all.kind.is_about_checks() && !all.cause.is_empty();
    if is_check
        && line.iter().any(|it| it.causes() != all.cause)
        && let Some(first) = all.subjects.first()
    {
        all.cause = format!(
            "{} (on {}; 'thane history -since=7d -all' has the other causes)",
            all.cause, first.member
        );
    }
    let members = distinct(all.subjects.iter().map(|it| &it.member));
    let services = distinct(
        all.subjects
            .iter()
            .map(|it| &it.service)
            .chain(&all.affects),
    );
    let text = sentence(
        &all,
        line,
        gaps,
        &some_of(&members, NAMES_MAX),
        &some_of(&services, NAMES_MAX),
    );
    let is_obvious = all.kind == Kind::Restarted && all.state == State::Recovered;
    HistoryEntry {
        at: all.at,
        until: all.until,
        is_ongoing: all.state == State::Open,
        kind: serde_json::json!(all.kind)
            .as_str()
            .unwrap_or_default()
            .to_owned(),
        level: all.level().to_owned(),
        count: all.count.into(),
        members,
        services,
        text,
        cause: if is_obvious { String::new() } else { all.cause },
    }
}

fn distinct<'a>(names: impl Iterator<Item = &'a String>) -> Vec<String> {
    names
        .filter(|name| !name.is_empty())
        .collect_set()
        .into_iter()
        .cloned()
        .collect()
}

fn sentence(
    all: &Entry,
    line: &[&Entry],
    gaps: &Gaps<'_>,
    members: &str,
    services: &str,
) -> String {
    let last = all.subjects.last().cloned().unwrap_or_default();
    let subjects = all.subjects.iter().collect_set().len();
    let pairs = all
        .subjects
        .iter()
        .map(|it| (&it.member, &it.service))
        .collect_set()
        .len();
    let who = if last.service.is_empty() {
        members.to_owned()
    } else if subjects > pairs && all.kind.is_about_checks() {
        format!("{subjects} instances of {services} on {members}")
    } else {
        format!("{services} on {members}")
    };
    // A full journal merges the entries of up to an hour.
    let last_start = line.iter().map(|it| {
        if it.state == State::Noted {
            it.until
        } else {
            it.at
        }
    });
    let spread = last_start.max().unwrap_or(all.at).saturating_sub(all.at);
    let times = match all.count {
        count if count as usize <= subjects && spread < SPREAD_MIN => String::new(),
        count if count as usize <= subjects => {
            format!(" within {}", span(Duration::from_millis(spread)))
        }
        count if all.at == all.until => format!(" {count} times"),
        count => format!(" {count} times in {}", length(all)),
    };

    let (verb, condition) = match all.kind {
        Kind::Leader if all.count == 1 => return format!("{who} was elected Raft leader"),
        Kind::Leader => {
            let latest = &all.subjects[all.subjects.len().saturating_sub(NAMES_MAX)..];
            let winners: Vec<_> = latest.iter().map(|it| &*it.member).collect();
            return format!(
                "A Raft leader was elected {} times in {} ({})",
                all.count,
                length(all),
                winners.join(", then ")
            );
        }
        Kind::Voters => return format!("The voters became {}", last.part),
        Kind::SessionLost if all.subjects.iter().all(|it| it.part.is_empty()) => {
            return format!("{who} lost a session{times}");
        }
        Kind::SessionLost => {
            let locks = distinct(all.subjects.iter().map(|it| &it.part));
            return format!(
                "{who} lost a session{times}, and with it the lock {}",
                some_of(&locks, NAMES_MAX)
            );
        }
        Kind::Registered => (" registered", ""),
        Kind::Deregistered => (" deregistered", ""),
        Kind::Changed => (" changed", ""),
        Kind::Deployed => {
            return format!(
                "{who} deployed ({} in {})",
                registrations(line),
                length(all)
            );
        }
        Kind::Started => (" started", ""),
        Kind::AgentDown => (" was down", "saw nothing"),
        Kind::Stalled => (" stalled", ""),
        Kind::VoterStopped => (" stopped voting", "inactive"),
        Kind::DiskFailed => (" could not write to its disk", "failing"),
        Kind::CutOff => (" lost contact with most voters or members", "cut off"),
        Kind::FleetLost => (" lost contact with its seed's cell", "cut off"),
        Kind::Joined => (" joined", ""),
        Kind::Left => (" left", ""),
        Kind::Failed => (" failed", "down"),
        Kind::Restarted if all.state == State::Recovered => (" restarted", "down"),
        Kind::Restarted => (" stopped", "down"),
        Kind::Unreachable => (" stopped responding", "unreachable"),
        Kind::Suspected => (" missed a probe", "suspect"),
        Kind::Updated | Kind::Unknown => (" changed tags or versions", ""),
        Kind::Forgotten => (" dropped off the member list", ""),
        Kind::Starting => (" started", "not ready"),
        Kind::CheckCritical => (" failed a check", "critical"),
        Kind::CheckWarning => (" got a warning from a check", "warning"),
        Kind::Maintenance => (" entered maintenance", "out of service"),
        Kind::NoLeader => ("No Raft leader with a quorum was reachable", "unavailable"),
    };

    let longest = line
        .iter()
        .map(|it| it.longest_period())
        .max()
        .unwrap_or_default();
    let longest = span(Duration::from_millis(longest));
    let longest = match gaps.shortest_length(all).filter(|_| all.count == 1) {
        Some(shortest) => format!(
            "{} to {longest}; the history has a gap",
            span(Duration::from_millis(shortest))
        ),
        None => longest,
    };
    let outcome = match all.state {
        _ if condition.is_empty() => String::new(),
        State::Noted => String::new(),
        State::Open => format!(" (still {condition})"),
        State::Removed if all.kind == Kind::Unreachable || all.kind == Kind::Suspected => {
            String::new()
        }
        State::Removed if line.iter().any(|it| it.count > 1) => " (then removed)".to_owned(),
        State::Removed => format!(" ({condition} until removed after {longest})"),
        State::Recovered if line.iter().any(|it| it.count > 1) => {
            format!(" ({condition} for up to {longest} each time)")
        }
        State::Recovered if line.len() > 1 => format!(" ({condition} for up to {longest})"),
        State::Recovered => format!(" ({condition} for {longest})"),
    };
    let affected = if all.affects.is_empty() || (all.is_routine() && all.kind != Kind::Left) {
        String::new()
    } else {
        format!(", affecting {services}")
    };
    let earlier = if gaps.hide_start_of(all) {
        ", possibly during the preceding gap"
    } else {
        ""
    };
    format!("{who}{verb}{times}{outcome}{earlier}{affected}")
}

fn registrations(line: &[&Entry]) -> String {
    let verbs = [
        (Kind::Registered, "registered"),
        (Kind::Changed, "changed"),
        (Kind::Deregistered, "deregistered"),
    ];
    let parts = verbs.into_iter().filter_map(|(kind, verb)| {
        let count = line
            .iter()
            .filter(|it| it.kind == kind)
            .map(|it| u64::from(it.count))
            .sum::<u64>();
        (count > 0).then(|| format!("{count} {verb}"))
    });
    parts.collect::<Vec<_>>().join(", ")
}

fn length(entry: &Entry) -> String {
    span(Duration::from_millis(entry.until.saturating_sub(entry.at)))
}
