//! The guarantees that a history must satisfy. Each check is a pure function that describes the
//! violations it finds.

mod holders;
mod linearizability;
mod order;
#[cfg(test)]
mod tests;

pub use self::holders::excused_losses;

use super::history::{
    Action, Announcement, Consistency, Entrance, History, Observation, Operation, Period, Source,
    Tick,
};
use crate::name;
use std::{collections::BTreeSet, time::Duration};

/// Maximum number of violations that are printed for one check. A single bug tends to cause many.
const PRINTED_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    Linearizable,
    Monotonic,
    NeverMissing,
    WatchersCatchUp,
    Progress,
    Exclusion,
    Fencing,
    WriteOrder,
    ReusedSessions,
    HoldersStop,
    HoldersKeep,
}

impl Check {
    pub const ALL: [Self; 11] = [
        Self::Linearizable,
        Self::Monotonic,
        Self::NeverMissing,
        Self::WatchersCatchUp,
        Self::Progress,
        Self::Exclusion,
        Self::Fencing,
        Self::WriteOrder,
        Self::ReusedSessions,
        Self::HoldersStop,
        Self::HoldersKeep,
    ];

    /// Whether only some faults provide evidence for this check.
    pub fn needs_holders(self) -> bool {
        matches!(self, Self::HoldersStop | Self::HoldersKeep)
    }

    pub fn claim(self) -> &'static str {
        match self {
            Self::Linearizable => "writes and default reads are linearizable",
            Self::Monotonic => "reads at one agent never go backward",
            Self::NeverMissing => "an existing key is never reported missing",
            Self::WatchersCatchUp => "every watcher gets the final value",
            Self::Progress => "a client that can reach a quorum makes progress",
            Self::Exclusion => "two jobs never overlap",
            Self::Fencing => "fencing tokens increase",
            Self::WriteOrder => "a write in doubt never lands after a later success at its agent",
            Self::ReusedSessions => "a lock has one holder when sessions are reused",
            Self::HoldersStop => "the holder of a deleted lock stops by its next renewal",
            Self::HoldersKeep => "a holder keeps its lock while renewals get through",
        }
    }

    /// The amount of evidence in the history, and its unit.
    pub fn examined(self, history: &History) -> (usize, &'static str) {
        match self {
            Self::Linearizable => (
                history
                    .operations
                    .iter()
                    .filter(|it| it.returned.is_some())
                    .count(),
                "operations",
            ),
            Self::Monotonic | Self::NeverMissing => {
                (history.polls.len() + history.watches.len(), "reads")
            }
            Self::WatchersCatchUp => (history.announcements.len(), "values"),
            Self::Progress => (history.periods.len(), "periods"),
            Self::Exclusion | Self::Fencing => (first_ticks(&history.ticks).len(), "jobs"),
            Self::WriteOrder => (history.landings.len(), "writes"),
            Self::ReusedSessions => (history.tenures.len(), "acquisitions"),
            Self::HoldersStop => {
                let deleted = history.holds.iter().filter(|it| it.deletion.is_some());
                (deleted.count(), "deletions")
            }
            Self::HoldersKeep => (history.holds.len(), "holders"),
        }
    }

    /// `patience` is the maximum time that a client may go without progress, and that a watcher may
    /// lag.
    pub fn violations(self, history: &History, patience: Duration) -> Vec<String> {
        match self {
            Self::Linearizable => {
                Vec::from_iter(linearizability::first_violation(&history.operations))
            }
            Self::Monotonic => [
                backward_reads(&history.polls),
                backward_reads(&history.watches),
            ]
            .concat(),
            Self::NeverMissing => missing_keys(history),
            Self::WatchersCatchUp => history
                .announcements
                .iter()
                .flat_map(|announcement| late_watchers(history, announcement, patience))
                .collect(),
            Self::Progress => history
                .periods
                .iter()
                .filter_map(|period| stalled_clients(history, period, patience))
                .collect(),
            Self::Exclusion => overlapping_jobs(&history.ticks),
            Self::Fencing => falling_tokens(&history.ticks),
            Self::WriteOrder => order::overtaken_writes(history),
            Self::ReusedSessions => order::shared_locks(&history.tenures),
            Self::HoldersStop => holders::unaware_holders(history),
            Self::HoldersKeep => holders::lost_locks(history, patience),
        }
    }
}

/// Finds reads of one key that returned an older version than a read that had already completed at
/// the same agent.
///
/// An agent keeps its identity when it restarts or loses its disk, and its Consul API and its RPC
/// count as one source.
fn backward_reads(reads: &[Observation]) -> Vec<String> {
    let mut violations = Vec::new();
    for agent in reads
        .iter()
        .map(|read| read.source.agent)
        .collect::<BTreeSet<_>>()
    {
        let mut by_call: Vec<_> = reads
            .iter()
            .filter(|read| read.source.agent == agent && read.version.is_some())
            .collect();
        let mut by_return = by_call.clone();
        by_call.sort_by_key(|read| read.called);
        by_return.sort_by_key(|read| read.returned);
        let mut completed = by_return.into_iter().peekable();
        let mut newest = None::<&Observation>;
        for read in by_call {
            while let Some(earlier) = completed.next_if(|earlier| earlier.returned < read.called) {
                newest = newest
                    .filter(|newest| newest.version >= earlier.version)
                    .or(Some(earlier));
            }
            if let Some(newest) = newest.filter(|newest| newest.version > read.version) {
                violations.push(format!(
                    "at {:.2?}, {} returned version {}, but it had returned {} at {:.2?}",
                    read.returned,
                    read.source,
                    read.version.unwrap_or_default(),
                    newest.version.unwrap_or_default(),
                    newest.returned,
                ));
            }
        }
    }
    violations
}

/// Every agent had both keys before the first read was recorded, and no client deletes them.
fn missing_keys(history: &History) -> Vec<String> {
    let missing = history
        .polls
        .iter()
        .chain(&history.watches)
        .filter(|read| read.version.is_none());
    missing
        .map(|read| {
            format!(
                "at {:.2?}, {} reported a key as missing",
                read.returned, read.source
            )
        })
        .collect()
}

/// Finds the watchers that did not receive an announced version in time. Each agent has one for
/// each consistency.
pub fn late_watchers(
    history: &History,
    announced: &Announcement,
    patience: Duration,
) -> Vec<String> {
    let Announcement { version, since } = *announced;
    let is_in_time =
        |read: &&Observation| read.version >= Some(version) && read.returned <= since + patience;
    let in_time: Vec<_> = history
        .watches
        .iter()
        .filter(is_in_time)
        .map(|read| (read.source.agent, read.consistency))
        .collect();
    let watchers = history
        .agents
        .iter()
        .flat_map(|agent| [(*agent, Consistency::Default), (*agent, Consistency::Stale)]);
    let describe = |(agent, consistency)| {
        let watcher = if consistency == Consistency::Stale {
            "stale"
        } else {
            "default"
        };
        format!(
            "the {watcher} watcher at {} did not get version {version} within {patience:?} of \
             {since:.2?}",
            name(agent)
        )
    };
    watchers
        .filter(|watcher| !in_time.contains(watcher))
        .map(describe)
        .collect()
}

/// The progress of one kind of request, by one client, during one period.
#[derive(Debug)]
pub struct Progress {
    requests: String,
    pub has_succeeded: bool,
    /// The longest time without a success.
    pub stall: Duration,
}

impl Progress {
    fn measure(
        requests: String,
        successes: impl Iterator<Item = Duration>,
        period: &Period,
    ) -> Self {
        let Period { began, ended, .. } = *period;
        let mut successes = successes
            .filter(|time| (began..=ended).contains(time))
            .peekable();
        Self {
            requests,
            has_succeeded: successes.peek().is_some(),
            stall: longest_gap(successes, began, ended),
        }
    }
}

/// The longest part of a time span that contains none of these times.
fn longest_gap(times: impl Iterator<Item = Duration>, from: Duration, to: Duration) -> Duration {
    let mut times: Vec<_> = times.filter(|time| (from..=to).contains(time)).collect();
    times.extend([from, to]);
    times.sort_unstable();
    let gaps = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0]));
    gaps.max().unwrap_or_default()
}

/// The progress of the reads and writes through both APIs of each agent that can reach a quorum.
pub fn request_progress(history: &History, period: &Period) -> Vec<Progress> {
    // A request that began earlier may have been decided before the fault.
    let operations = &history.operations[history
        .operations
        .partition_point(|operation| operation.called < period.began)..];
    let mut all = Vec::new();
    for &agent in &period.served {
        for source in [Entrance::Consul, Entrance::Rpc].map(|entrance| Source { agent, entrance }) {
            let own = operations
                .iter()
                .filter(|operation| operation.source == source);
            let (reads, writes): (Vec<&Operation>, _) =
                own.partition(|operation| matches!(operation.action, Action::Read(_)));
            for (kind, operations) in [("reads", reads), ("writes", writes)] {
                let successes = operations
                    .into_iter()
                    .filter_map(|operation| operation.returned);
                all.push(Progress::measure(
                    format!("{kind} at {source}"),
                    successes,
                    period,
                ));
            }
        }
    }
    all
}

/// The progress of the jobs at each agent that can reach a quorum. The lock is fair, so each of
/// them must get its turn.
pub fn job_progress(history: &History, period: &Period) -> Vec<Progress> {
    let ticks = &history.ticks[history.ticks.partition_point(|tick| tick.at < period.began)..];
    let measure = |&agent: &usize| {
        let running = ticks
            .iter()
            .filter(|tick| tick.agent == agent)
            .map(|tick| tick.at);
        Progress::measure(format!("jobs at {}", name(agent)), running, period)
    };
    period.served_jobs.iter().map(measure).collect()
}

fn stalled_clients(history: &History, period: &Period, patience: Duration) -> Option<String> {
    let all = request_progress(history, period)
        .into_iter()
        .chain(job_progress(history, period));
    let stalled = all.filter(|progress| progress.stall > patience);
    let stalled: Vec<_> = stalled.map(|progress| progress.requests).collect();
    let Period { label, began, .. } = period;
    (!stalled.is_empty()).then(|| {
        format!(
            "from {began:.2?}, {label}, no progress for {patience:?}: {}",
            stalled.join(", ")
        )
    })
}

/// Finds jobs that printed a line after a later job had started. The jobs share one pipe, so this
/// needs no clock.
fn overlapping_jobs(ticks: &[Tick]) -> Vec<String> {
    let mut started = BTreeSet::new();
    let mut reported = BTreeSet::new();
    let mut latest = None::<&Tick>;
    let mut violations = Vec::new();
    for tick in ticks {
        if started.insert(identity(tick)) {
            latest = Some(tick);
        } else if let Some(latest) = latest.filter(|latest| identity(latest) != identity(tick))
            && reported.insert(identity(tick))
        {
            violations.push(format!(
                "at {:.2?}, a job at {} was still running, although a job at {} had started at \
                 {:.2?}",
                tick.at,
                name(tick.agent),
                name(latest.agent),
                latest.at,
            ));
        }
    }
    violations
}

fn falling_tokens(ticks: &[Tick]) -> Vec<String> {
    let describe = |pair: &[&Tick]| {
        let earlier = pair[0].fencing_token;
        let Tick {
            at,
            agent,
            fencing_token,
            ..
        } = pair[1];
        format!(
            "at {at:.2?}, a job at {} got the token {fencing_token} after {earlier}",
            name(*agent)
        )
    };
    let jobs = first_ticks(ticks);
    jobs.windows(2)
        .filter(|pair| pair[0].fencing_token >= pair[1].fencing_token)
        .map(describe)
        .collect()
}

/// The first tick of each job.
fn first_ticks(ticks: &[Tick]) -> Vec<&Tick> {
    let mut started = BTreeSet::new();
    ticks
        .iter()
        .filter(|tick| started.insert(identity(tick)))
        .collect()
}

/// Process IDs are reused in a long run, so they do not identify a job by themselves.
fn identity(tick: &Tick) -> (u32, u64) {
    (tick.job, tick.fencing_token)
}

/// Prints the result of one check, and returns whether it passed.
pub fn report(claim: &str, violations: &[String]) -> bool {
    println!(
        "    {:<7} {claim}",
        if violations.is_empty() {
            "ok"
        } else {
            "FAILED"
        }
    );
    for violation in violations.iter().take(PRINTED_MAX) {
        println!("              {violation}");
    }
    if violations.len() > PRINTED_MAX {
        println!("              and {} more", violations.len() - PRINTED_MAX);
    }
    violations.is_empty()
}
