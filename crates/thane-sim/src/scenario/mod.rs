//! Scenarios: fault mixes that are generated from a seed and run under all checkers.

mod deeds;
mod draw;
mod file;
mod order;
mod run;
mod topics;

pub use file::PlanError;

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thane_core::{Detector, Prune, Replay, Time};

use crate::byzantine::Byzantine;
use crate::check::{Violation, Watch};
use crate::clock::Clock;
use crate::disk::DiskFault;
use crate::network::{LinkFault, Quality, Topology};
use crate::tally::Tally;
use crate::trace::TraceHash;
use crate::world::{Crash, HostId, World};

/// The parameters that are drawn once for a whole run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Parameters {
    /// The seed from which all randomness derives.
    pub seed: u64,
    /// The number of hosts. Each has a unique name.
    pub hosts: usize,
    /// The configuration profile.
    pub profile: Profile,
    /// The failure detection rules.
    #[serde(default)]
    pub rules: Rules,
    /// Whether packets and streams are encrypted.
    pub encrypted: bool,
    /// Whether the cluster has a label.
    pub labelled: bool,
    /// Whether packets are compressed.
    pub compressed: bool,
    /// Whether joins replay old user events.
    #[serde(with = "file::ReplayWord")]
    pub replay: Replay,
    /// When the faults begin.
    #[serde(with = "file::moment")]
    pub faults_from: Time,
    /// When the faults stop.
    #[serde(with = "file::moment")]
    pub faults_until: Time,
    /// The network quality while faults are active.
    pub quality: Quality,
}

/// Which of Serf's profiles the nodes run with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Profile {
    /// For a single data center.
    Lan,
    /// For one machine.
    Local,
}

/// The failure detection rules that the nodes use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rules {
    /// [`Detector::thane`] everywhere.
    #[default]
    Thane,
    /// Serf's rules everywhere: [`Detector::lifeguard`].
    Serf,
    /// [`Detector::eager`] everywhere.
    Eager,
    /// [`Detector::steady`] everywhere.
    Steady,
    /// Hosts cycle through the four rule sets, starting with [`Detector::steady`].
    Mixed,
}

impl Rules {
    /// The name used in plans.
    pub fn name(self) -> &'static str {
        match self {
            Self::Thane => "thane",
            Self::Serf => "serf",
            Self::Eager => "eager",
            Self::Steady => "steady",
            Self::Mixed => "mixed",
        }
    }

    /// The rules for the host with this number.
    pub(crate) fn of(self, number: usize) -> Detector {
        match (self, number % 4) {
            (Self::Steady, _) | (Self::Mixed, 0) => Detector::steady(),
            (Self::Serf, _) | (Self::Mixed, 1) => Detector::lifeguard(),
            (Self::Thane, _) | (Self::Mixed, 2) => Detector::thane(),
            (Self::Eager | Self::Mixed, _) => Detector::eager(),
        }
    }
}

/// A step of the plan. It is skipped if it is impossible at that time, such as pausing a process
/// that is not running.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Start a process, which retries its join until it succeeds.
    Start(HostId),
    /// Crash a process.
    Crash(HostId, Crash),
    /// Pause a process for this long.
    Pause(HostId, #[serde(with = "crate::span")] Duration),
    /// Partition these hosts from the rest.
    Partition(Vec<HostId>),
    /// Cut one direction.
    CutOneWay(HostId, HostId),
    /// End all partitions, cuts and link faults.
    Heal,
    /// Set the topology, at the start of the run.
    Topology(Topology),
    /// Give a host a skewed clock, before any process runs on it.
    Clock(HostId, Clock),
    /// Give a host a disk for its snapshot and keyring. If the flag is true, a member rejoins from
    /// its snapshot even after a leave.
    Disk(HostId, bool),
    /// Inject a link fault for this long.
    Fault(LinkFault, #[serde(with = "crate::span")] Duration),
    /// Slow a machine down. The first duration is the time per input, and the second is how long
    /// the fault lasts.
    Slow(
        HostId,
        #[serde(with = "crate::span")] Duration,
        #[serde(with = "crate::span")] Duration,
    ),
    /// Block a process's network I/O for this long, while its timers keep running.
    Block(HostId, #[serde(with = "crate::span")] Duration),
    /// Break a host's disk, for this long.
    BreakDisk(HostId, DiskFault, #[serde(with = "crate::span")] Duration),
    /// Move a host that has no running process to a new address.
    Move(HostId),
    /// Give a host a new address while its process is running.
    ChangeAddress(HostId),
    /// Start a process with the previous process's files.
    Restart(HostId),
    /// Start a byzantine peer, which runs until all faults stop.
    Byzantine(Byzantine),
    /// Send a query to all members.
    Query(HostId),
    /// Rotate to a new key. Each step begins once all members have completed the previous step.
    RotateKeys(HostId),
    /// Send a user event.
    UserEvent(HostId),
    /// Publish a message to a topic, which is created everywhere if needed.
    Publish(HostId),
    /// Change the tags.
    SetTags(HostId),
    /// Leave gracefully.
    Leave(HostId),
    /// Announce that a member has left permanently, whether or not that is true.
    ForceLeave {
        /// The member that makes the announcement.
        by: HostId,
        /// The member that is said to have left.
        target: HostId,
        /// Whether the member is erased too.
        #[serde(with = "file::PruneWord")]
        prune: Prune,
    },
}

/// An action and its time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Planned {
    /// When the step runs.
    #[serde(with = "file::moment")]
    pub at: Time,
    /// The step.
    pub action: Action,
}

/// A cluster with a plan of faults and actions. Generate one with [`Scenario::draw`], build it by
/// hand, or load it with [`Scenario::from_json`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The parameters of the whole run.
    pub parameters: Parameters,
    /// The steps, in chronological order.
    pub plan: Vec<Planned>,
}

impl Scenario {
    /// Runs the scenario under all checkers, in three phases. First the faults are injected. Then
    /// the network heals, and the cluster must converge within
    /// [`crate::bounds::convergence_bound`]. Finally, events, tags, a crash and a graceful leave
    /// must reach every member.
    ///
    /// # Errors
    /// Returns the first violation, with everything needed to reproduce it.
    pub fn run(&self) -> Result<Report, Box<Failure>> {
        self.run_with(&|_| {})
    }

    /// Like `run`, but first lets `prepare` modify the world. Use this to plant a bug with
    /// [`World::sabotage`] or [`Watch::tamper`], and prove that a checker catches it.
    ///
    /// # Errors
    /// See [`Scenario::run`].
    pub fn run_with(&self, prepare: &Prepare<'_>) -> Result<Report, Box<Failure>> {
        run::run(self, prepare)
    }
}

/// Prepares a world that has hosts, but no processes yet.
pub type Prepare<'a> = dyn Fn(&mut World<Watch>) + 'a;

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let it = &self.parameters;
        writeln!(
            f,
            "seed {}: {} hosts, {:?} profile, {:?} rules",
            it.seed, it.hosts, it.profile, it.rules
        )?;
        writeln!(
            f,
            "  encrypted {}, labeled {}, compressed {}, event replay on join {:?}",
            it.encrypted, it.labelled, it.compressed, it.replay
        )?;
        writeln!(
            f,
            "  faults from {} until {}, with {:?}",
            it.faults_from, it.faults_until, it.quality
        )?;
        for planned in &self.plan {
            writeln!(f, "  {} {:?}", planned.at, planned.action)?;
        }
        Ok(())
    }
}

/// The results of a run without violations.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// Its seed.
    pub seed: u64,
    /// The number of hosts.
    pub hosts: usize,
    /// Counts of the events that occurred.
    pub tally: Tally,
    /// The time from the end of the faults until all views converged and stayed converged.
    pub healing: Duration,
    /// The [`crate::bounds::typical_healing`] time for this cluster.
    pub healing_typical: Duration,
    /// How often an operator had to join partitions that had no knowledge of each other.
    pub operator_joins: u64,
    /// How often an operator had to restart a process that was missing keys, or had lost its name
    /// to a byzantine peer.
    pub operator_restarts: u64,
    /// Queries sent while faults were active.
    pub queries_asked: u64,
    /// Key changes that all members completed while faults were active.
    pub keys_rotated: u64,
    /// User events sent.
    pub events_sent: u64,
    /// The total virtual time simulated.
    pub virtual_time: Duration,
    /// The hash of the whole run.
    pub trace: TraceHash,
}

/// A failed run.
#[derive(Debug, Clone, PartialEq)]
pub struct Failure {
    /// The scenario.
    pub scenario: Scenario,
    /// When it failed, in virtual time.
    pub at: Time,
    /// Counts of the events up to the failure.
    pub tally: Tally,
    /// The cause.
    pub cause: FailureCause,
    /// The most recent events, one per line.
    pub history: Vec<String>,
}

/// How a run failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureCause {
    /// A checker found a violation.
    Violation(Violation),
    /// The cluster did not converge within the bound.
    Disagreement {
        /// The bound.
        bound: Duration,
        /// The subject of the disagreement.
        about: &'static str,
        /// The differences that remained at the end.
        differences: Vec<String>,
    },
    /// The code panicked, on one of the core's own assertions or invariant checks.
    Panic(String),
}

impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Violation(violation) => write!(f, "{violation}"),
            Self::Disagreement {
                bound,
                about,
                differences,
            } => {
                write!(f, "no agreement about {about} within {bound:?}:")?;
                for difference in differences.iter().take(20) {
                    write!(f, "\n  {difference}")?;
                }
                Ok(())
            }
            Self::Panic(message) => write!(f, "panic: {message}"),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.scenario)?;
        writeln!(f, "most recent events:")?;
        for line in &self.history {
            writeln!(f, "  {line}")?;
        }
        write!(f, "FAILED at {}: {}", self.at, self.cause)
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
mod tests;
