//! One planted bug for each check, which shows that the clients record enough for the check to
//! fail.
//!
//! The bugs sit between a healthy agent and the recorder, and imitate a faulty agent. The agent
//! itself has no switch for them.

use crate::{
    checks::Check,
    client::Entry,
    history::{Consistency, History, Removed},
    voters::VOTERS,
    workload::{Setup, Workload},
};
use anyhow::Result;
use std::time::Duration;
use tokio::task::JoinSet;

/// A shorter timeout than in the main run, because two of the bugs are detected only when it
/// expires.
const PATIENCE: Duration = Duration::from_secs(3);
/// A short lease, because one of the bugs is detected only when most of it has passed.
const LEASE: Duration = Duration::from_secs(6);
/// Maximum time for a check to catch its bug.
const DEADLINE: Duration = Duration::from_secs(120);
/// An intermittent bug affects one read in this many.
const INTERVAL: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    CachedReads,
    RewoundReplica,
    EmptyReplica,
    LostNotifications,
    FailingWrites,
    LockPerAgent,
    TruncatedTokens,
    OvertakenWrites,
    LateReleases,
    UnnoticedDeletions,
    StuckRenewals,
}

impl Bug {
    /// The bug that a check must catch, and its description.
    fn caught_by(check: Check) -> (Self, &'static str) {
        match check {
            Check::Linearizable => (Self::CachedReads, "default reads come from a cache"),
            Check::Monotonic => (
                Self::RewoundReplica,
                "a replica returns to an earlier state",
            ),
            Check::NeverMissing => (Self::EmptyReplica, "a replica is briefly empty"),
            Check::WatchersCatchUp => (Self::LostNotifications, "blocking queries are never woken"),
            Check::Progress => (Self::FailingWrites, "writes fail although a quorum exists"),
            Check::Exclusion => (Self::LockPerAgent, "each agent has its own lock"),
            Check::Fencing => (Self::TruncatedTokens, "fencing tokens lose their high bits"),
            Check::WriteOrder => (
                Self::OvertakenWrites,
                "a write overtakes one that timed out",
            ),
            Check::ReusedSessions => (Self::LateReleases, "a release lands after the next acquire"),
            Check::HoldersStop => (
                Self::UnnoticedDeletions,
                "a renewal does not report a deleted lock",
            ),
            Check::HoldersKeep => (
                Self::StuckRenewals,
                "a holder's renewals wait for a replica",
            ),
        }
    }
}

/// Alters the responses that one client receives. Without a bug, it passes them through.
#[derive(Debug)]
pub struct Proxy {
    bug: Option<Bug>,
    reads: usize,
    first: Option<Entry>,
}

impl Proxy {
    pub fn new(bug: Option<Bug>) -> Self {
        Self {
            bug,
            reads: 0,
            first: None,
        }
    }

    pub fn read(&mut self, consistency: Consistency, entry: Option<Entry>) -> Option<Entry> {
        self.reads += 1;
        self.first = self.first.or(entry);
        match (self.bug, consistency) {
            _ if !self.reads.is_multiple_of(INTERVAL) => entry,
            (Some(Bug::CachedReads), Consistency::Default)
            | (Some(Bug::RewoundReplica), Consistency::Stale) => self.first,
            (Some(Bug::EmptyReplica), Consistency::Stale) => None,
            _ => entry,
        }
    }

    pub fn passes_writes(&self) -> bool {
        self.bug != Some(Bug::FailingWrites)
    }

    pub fn passes_notifications(&self) -> bool {
        self.bug != Some(Bug::LostNotifications)
    }
}

/// Runs a separate workload for each bug, at one voter and one non-voter. Returns whether every bug
/// was caught.
pub async fn prove_checks(setup: &Setup) -> Result<bool> {
    let mut proofs = JoinSet::new();
    for check in Check::ALL {
        let (bug, description) = Bug::caught_by(check);
        let setup = Setup {
            agents: vec![setup.agents[0].clone(), setup.agents[VOTERS].clone()],
            prefix: format!("{bug:?}"),
            patience: PATIENCE,
            round_pause: setup.pause,
            lease: LEASE,
            bug: Some(bug),
            ..setup.clone()
        };
        proofs.spawn(async move { (description, first_violation(setup, check).await) });
    }
    let mut all_caught = true;
    for (description, violation) in proofs.join_all().await {
        if let Some(violation) = violation? {
            println!("    caught  {description}: {violation}");
        } else {
            println!("    MISSED  {description}");
            all_caught = false;
        }
    }
    Ok(all_caught)
}

async fn first_violation(setup: Setup, check: Check) -> Result<Option<String>> {
    let workload = Workload::start(setup).await?;
    let agents = workload.agent_numbers();
    // Short jobs would overlap only by luck. A correct lock makes the other job wait for the pinned
    // one.
    let _pin = if check == Check::Exclusion {
        Some(workload.pin_job(agents[0]).await?)
    } else {
        None
    };
    while workload.now() < DEADLINE {
        exercise(&workload, check, &agents).await?;
        if let Some(violation) = workload.violations(check).into_iter().next() {
            return Ok(Some(violation));
        }
    }
    Ok(None)
}

/// Lets the clients add to the history.
async fn exercise(workload: &Workload, check: Check, agents: &[usize]) -> Result<()> {
    let is_caught = |history: &History| !check.violations(history, PATIENCE).is_empty();
    match check {
        Check::HoldersStop | Check::HoldersKeep => {
            let holders = workload.start_holders(agents[1]).await?;
            if check == Check::HoldersStop {
                holders
                    .take_away(workload.agent(agents[0]), Removed::Key)
                    .await?;
            }
            workload.wait_until(LEASE, is_caught).await;
        }
        Check::WriteOrder | Check::ReusedSessions => workload.wait_until(PATIENCE, is_caught).await,
        _ => {
            let label = "without faults".to_owned();
            workload
                .observe(label, agents, agents, Duration::ZERO)
                .await;
            workload
                .wait_for_watchers(workload.announce(agents).await)
                .await;
        }
    }
    Ok(())
}
