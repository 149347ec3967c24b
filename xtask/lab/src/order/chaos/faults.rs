//! The faults: how each is injected, how it is repaired, and what shows that it took effect.

use super::cluster::{AGENTS, Cluster, DISKS};
use super::{lines, preload::Field, recovery};
use crate::{
    chaos::network::{self, PLACE},
    herd::name,
    order::{Link, http::Http, retry},
    process::succeeds_quietly,
};
use anyhow::{Context as _, Result, ensure};
use http::Method;
use std::{
    fmt,
    fs::{self, File},
    io::{self, ErrorKind, Write as _},
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};
use thane_sim::SimRng;
use tokio::time::timeout;
use xtask_workload::{
    flood::{Flood, write_ballast},
    voters::status,
};

/// An agent that does not complete a handshake in this time counts as unresponsive.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of times that the ballast is written to a full disk. Together they exceed a
/// voter's journal.
const BALLAST_ROUNDS_MAX: usize = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// SIGKILL, and a restart.
    Kill,
    /// A graceful leave, and a restart.
    Restart,
    /// SIGSTOP. The kernel still accepts connections, so the agent appears to hang.
    Pause,
    /// Like a pause, but the kernel is silent too, and the agent's monotonic clock misses the time.
    Suspend,
    /// All packets between the target and the other agents are lost.
    Isolate,
    /// The target receives packets, but the packets that it sends are lost.
    CutOutbound,
    /// The target's packets arrive, but it receives none.
    CutInbound,
    /// A voter cannot reach the other voters, while the non-voters reach all of them.
    CutFromVoters,
    FillDisk,
    /// No sync of the target's disk returns.
    HangDisk,
    /// SIGKILL, and a restart with an older copy of the data directory.
    RevertDisk,
    /// SIGKILL, and a restart with an empty data directory.
    Wipe,
    /// A non-voter is added to the voters, and then the target is removed. It keeps running as a
    /// non-voter.
    ReplaceVoter,
    /// All agents are killed. The target and the non-voters restart first, and run for a while
    /// without a quorum.
    KillAll,
    /// An operator deletes locks and sessions of the target's clients.
    DeleteLocks,
    /// The same, while the target's line carries less than the cluster writes.
    SlowLine,
    /// The same, while the target's clients write more than it admits and its line carries.
    Overload,
    /// The other voters are lost, and the cluster is recovered from the target.
    Recover,
    /// The target is cut off and replaced, and then recovered by mistake. The cluster must refuse it
    /// even while its own voters restart.
    MistakenRecovery,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
    NonVoter,
}

const ANY_AGENT: &[Role] = &[Role::Leader, Role::Follower, Role::NonVoter];
const ANY_VOTER: &[Role] = &[Role::Leader, Role::Follower];
/// The leader's line limits the whole cluster, so the leader cannot fall behind it.
const NOT_LEADER: &[Role] = &[Role::Follower, Role::NonVoter];

/// Each kind of fault, with its name and its possible targets.
const KINDS: [(Kind, &str, &[Role]); 19] = [
    (Kind::Kill, "kill", ANY_AGENT),
    (Kind::Restart, "restart", ANY_AGENT),
    (Kind::Pause, "pause", ANY_AGENT),
    (Kind::Suspend, "suspend", ANY_AGENT),
    (Kind::Isolate, "isolate", ANY_AGENT),
    (Kind::CutOutbound, "cut-outbound", ANY_AGENT),
    (Kind::CutInbound, "cut-inbound", ANY_AGENT),
    (Kind::CutFromVoters, "cut-from-voters", ANY_VOTER),
    (Kind::FillDisk, "fill-disk", ANY_VOTER),
    (Kind::HangDisk, "hang-disk", ANY_VOTER),
    (Kind::RevertDisk, "revert-disk", ANY_VOTER),
    (Kind::Wipe, "wipe", ANY_AGENT),
    (Kind::ReplaceVoter, "replace-voter", ANY_VOTER),
    (Kind::KillAll, "kill-all", ANY_VOTER),
    (Kind::DeleteLocks, "delete-locks", ANY_AGENT),
    (Kind::SlowLine, "slow-line", NOT_LEADER),
    (Kind::Overload, "overload", NOT_LEADER),
    (Kind::Recover, "recover", ANY_VOTER),
    (Kind::MistakenRecovery, "mistaken-recovery", ANY_VOTER),
];

/// The faults of `--short`. They omit `overload`, whose writes take debug agents a minute.
pub(super) const SHORT_PLAN: [(Kind, Role); 10] = [
    (Kind::Suspend, Role::Follower),
    (Kind::HangDisk, Role::Leader),
    (Kind::RevertDisk, Role::Follower),
    (Kind::Isolate, Role::NonVoter),
    (Kind::CutOutbound, Role::Leader),
    (Kind::CutFromVoters, Role::Leader),
    (Kind::Wipe, Role::Follower),
    (Kind::ReplaceVoter, Role::Leader),
    (Kind::KillAll, Role::Follower),
    (Kind::SlowLine, Role::NonVoter),
];

/// Every kind of fault, once for each role that it can hit.
pub(super) fn full_plan() -> Vec<(Kind, Role)> {
    KINDS
        .iter()
        .flat_map(|(kind, _, roles)| roles.iter().map(|role| (*kind, *role)))
        .collect()
}

impl Kind {
    pub(super) fn named(name: &str) -> Result<Self> {
        let kind = KINDS
            .iter()
            .find(|(_, known, _)| *known == name)
            .map(|(kind, ..)| *kind);
        let names = KINDS.map(|(_, name, _)| name).join(", ");
        kind.with_context(|| format!("unknown fault `{name}`; the faults are {names}"))
    }

    pub(super) fn name(self) -> &'static str {
        KINDS
            .iter()
            .find(|(kind, ..)| *kind == self)
            .map_or("", |(_, name, _)| name)
    }

    /// Whether clients hold locks at the target, of which an operator deletes some.
    pub(super) fn has_holders(self) -> bool {
        matches!(self, Self::DeleteLocks | Self::SlowLine | Self::Overload)
    }

    /// Whether the target's renewals get through while its other requests wait. Its job can then
    /// keep the lock from all others.
    pub(super) fn delays_requests(self) -> bool {
        matches!(self, Self::SlowLine | Self::Overload)
    }
}

#[derive(Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    role: Role,
    pub(super) target: usize,
    /// The voters other than the target.
    other_voters: Vec<usize>,
    /// The non-voter that takes over if the target is removed from the voters.
    replacement: usize,
    paused: Option<Instant>,
    flood: Option<Flood>,
    /// Whether the cluster has met and refused a voter that was recovered by mistake.
    is_refused: bool,
}

impl Fault {
    /// Chooses a target that has this role.
    pub(super) fn draw(kind: Kind, role: Role, cluster: &Cluster, rng: &mut SimRng) -> Self {
        let role_of = |agent: usize| match cluster.voters().contains(&agent) {
            true if agent == cluster.leader() => Role::Leader,
            true => Role::Follower,
            false => Role::NonVoter,
        };
        let mut pick = |agents: usize, role: Role| {
            let candidates: Vec<_> = (0..agents)
                .filter(|agent| role_of(*agent) == role)
                .collect();
            candidates[rng.below(candidates.len())]
        };
        let target = pick(if kind == Kind::Wipe { DISKS } else { AGENTS }, role);
        let other_voters = cluster
            .voters()
            .iter()
            .copied()
            .filter(|voter| *voter != target)
            .collect();
        Self {
            kind,
            role,
            target,
            other_voters,
            replacement: pick(DISKS, Role::NonVoter),
            paused: None,
            flood: None,
            is_refused: false,
        }
    }

    /// A voter that is not the target.
    pub(super) fn healthy(&self) -> usize {
        self.other_voters[0]
    }

    /// The agents that are running and can reach a quorum while the fault is active.
    pub(super) fn served(&self) -> Vec<usize> {
        match self.kind {
            Kind::KillAll | Kind::Recover => Vec::new(),
            Kind::FillDisk | Kind::ReplaceVoter | Kind::DeleteLocks => (0..AGENTS).collect(),
            _ => self.others(),
        }
    }

    fn others(&self) -> Vec<usize> {
        (0..AGENTS).filter(|agent| *agent != self.target).collect()
    }

    /// The agents that stay down until the fault is repaired.
    fn stopped(&self) -> Vec<usize> {
        match self.kind {
            Kind::Kill | Kind::Restart | Kind::Wipe | Kind::RevertDisk => vec![self.target],
            Kind::KillAll => self.other_voters.clone(),
            _ => Vec::new(),
        }
    }

    /// Each agent that loses incoming packets, with the senders of those packets.
    fn cuts(&self) -> Vec<(usize, Vec<usize>)> {
        let peers = if self.kind == Kind::CutFromVoters {
            self.other_voters.clone()
        } else {
            self.others()
        };
        let outbound = peers
            .iter()
            .map(|peer| (*peer, vec![self.target]))
            .collect();
        let inbound = vec![(self.target, peers)];
        match self.kind {
            Kind::CutOutbound => outbound,
            Kind::CutInbound => inbound,
            Kind::Isolate | Kind::CutFromVoters | Kind::Suspend => [outbound, inbound].concat(),
            _ => Vec::new(),
        }
    }

    pub(super) async fn inject(&mut self, cluster: &mut Cluster) -> Result<()> {
        for (receiver, senders) in self.cuts() {
            network::drop_incoming(receiver, &senders)?;
        }
        match self.kind {
            Kind::Kill => cluster.herd.kill(self.target),
            Kind::Restart => cluster.shut_down(self.target).await?,
            Kind::Pause | Kind::Suspend => {
                cluster.herd.signal(self.target, "STOP")?;
                self.paused = Some(Instant::now());
            }
            Kind::Isolate
            | Kind::CutOutbound
            | Kind::CutInbound
            | Kind::CutFromVoters
            | Kind::DeleteLocks => {}
            Kind::HangDisk => cluster.control(self.target)?.set(Field::IsDiskHung, 1)?,
            Kind::RevertDisk => self.revert_disk(cluster).await?,
            Kind::FillDisk => self.fill_disk(cluster).await?,
            Kind::Wipe => {
                cluster.herd.kill(self.target);
                cluster.wipe(self.target)?;
            }
            Kind::ReplaceVoter => cluster.add_voter(self.replacement).await?,
            Kind::KillAll => {
                (0..AGENTS).for_each(|agent| cluster.herd.kill(agent));
                for agent in (0..AGENTS).filter(|agent| !self.other_voters.contains(agent)) {
                    cluster.restart(agent)?;
                }
                // The fault's duration counts from the moment when clients can reach these agents.
                for agent in (0..AGENTS).filter(|agent| !self.other_voters.contains(agent)) {
                    Link::wait_for(PLACE.ip(agent)).await?;
                }
            }
            Kind::SlowLine => {
                self.flood = Some(
                    lines::slow_down(
                        &cluster.agents[self.target],
                        &cluster.agents[self.healthy()],
                    )
                    .await?,
                );
            }
            Kind::Overload => self.flood = Some(lines::overload(&cluster.agents[self.target])?),
            Kind::Recover => {
                recovery::lose_majority(cluster, self.target, &self.other_voters).await?;
            }
            Kind::MistakenRecovery => {
                self.is_refused =
                    recovery::recover_by_mistake(cluster, self.target, self.replacement).await?;
            }
        }
        Ok(())
    }

    /// Looks for evidence of the active fault, so that a broken injector cannot make the run pass.
    pub(super) async fn has_taken_effect(&self, cluster: &Cluster) -> Result<bool> {
        let is_silent = async |agent| {
            !matches!(
                timeout(HANDSHAKE_TIMEOUT, Link::to(PLACE.ip(agent))).await,
                Ok(Ok(_))
            )
        };
        Ok(match self.kind {
            Kind::Kill | Kind::Restart | Kind::Pause | Kind::Suspend | Kind::RevertDisk => {
                is_silent(self.target).await
            }
            Kind::HangDisk => cluster.control(self.target)?.get(Field::HungSyncs)? > 0,
            Kind::Wipe => {
                is_silent(self.target).await && fs::read_dir(self.disk(cluster)?)?.next().is_none()
            }
            Kind::KillAll | Kind::Recover => {
                is_silent(self.other_voters[0]).await && is_silent(self.other_voters[1]).await
            }
            Kind::Isolate | Kind::CutOutbound | Kind::CutInbound | Kind::CutFromVoters => {
                self.cuts()
                    .iter()
                    .map(|(receiver, _)| network::dropped(*receiver))
                    .sum::<Result<u64>>()?
                    > 0
            }
            // A resting voter retries periodically, so its state is not reliable evidence.
            Kind::FillDisk => File::options()
                .append(true)
                .open(self.filler(cluster)?)?
                .write_all(&vec![0; 1 << 20])
                .is_err(),
            // The run fails unless the voters' status shows the new voter, or the deletions succeed.
            Kind::ReplaceVoter | Kind::DeleteLocks => true,
            Kind::SlowLine => {
                lines::is_lagging(
                    &cluster.agents[self.target],
                    &cluster.agents[self.healthy()],
                )
                .await?
            }
            Kind::Overload => self.flood.as_ref().is_some_and(lines::is_overloaded),
            Kind::MistakenRecovery => self.is_refused,
        })
    }

    pub(super) async fn repair(&mut self, cluster: &mut Cluster) -> Result<()> {
        self.flood = None;
        for (receiver, _) in self.cuts() {
            network::set(receiver, None)?;
        }
        for agent in self.stopped() {
            cluster.restart(agent)?;
        }
        match self.kind {
            Kind::Pause => cluster.herd.signal(self.target, "CONT"),
            Kind::Suspend => {
                let control = cluster.control(self.target)?;
                let missed = self.paused.map_or(0, |since| since.elapsed().as_secs());
                control.set(
                    Field::SuspendedSeconds,
                    control.get(Field::SuspendedSeconds)? + missed,
                )?;
                cluster.herd.signal(self.target, "CONT")
            }
            Kind::HangDisk => cluster.control(self.target)?.set(Field::IsDiskHung, 0),
            Kind::FillDisk => Ok(fs::remove_file(self.filler(cluster)?)?),
            Kind::ReplaceVoter => cluster.remove_voter(self.target).await,
            Kind::SlowLine => network::lift_download_limit(self.target),
            Kind::Overload => network::lift_upload_limit(self.target),
            Kind::Recover => recovery::recover_from(cluster, self.target, &self.other_voters).await,
            Kind::MistakenRecovery => recovery::undo_mistake(cluster, self.target),
            _ => Ok(()),
        }
    }

    fn disk(&self, cluster: &Cluster) -> Result<PathBuf> {
        cluster.disk(self.target).context("the target has no disk")
    }

    fn filler(&self, cluster: &Cluster) -> Result<PathBuf> {
        Ok(self.disk(cluster)?.join("filler"))
    }

    /// Copies the target's disk, lets it acknowledge more writes, kills it, and puts the copy back.
    async fn revert_disk(&self, cluster: &mut Cluster) -> Result<()> {
        let disk = self.disk(cluster)?;
        let image = cluster.scratch_directory().join("image");
        cluster.herd.signal(self.target, "STOP")?;
        succeeds_quietly(Command::new("cp").arg("-aT").args([&disk, &image]))?;
        cluster.herd.signal(self.target, "CONT")?;
        retry(|| write_ballast(&cluster.agents[self.target], "ballast")).await?;
        cluster.settle().await?;
        cluster.herd.kill(self.target);
        cluster.wipe(self.target)?;
        succeeds_quietly(Command::new("cp").arg("-aT").args([&image, &disk]))?;
        Ok(fs::remove_dir_all(image)?)
    }

    /// Fills the target's disk, and writes enough to use up its preallocated journal, unless the
    /// voter is suspended earlier.
    async fn fill_disk(&self, cluster: &Cluster) -> Result<()> {
        let filled = io::copy(
            &mut io::repeat(0),
            &mut File::create(self.filler(cluster)?)?,
        );
        ensure!(
            filled.is_err_and(|error| error.kind() == ErrorKind::StorageFull),
            "cannot fill the disk"
        );
        let healthy = self.healthy();
        for round in 0..BALLAST_ROUNDS_MAX {
            // Overwriting the same keys would not make the voter's database grow.
            let prefix = format!("overflow/{round}");
            retry(|| write_ballast(&cluster.agents[healthy], &prefix)).await?;
            let status = retry(|| status(&cluster.agents[healthy])).await?;
            if status
                .iter()
                .any(|voter| voter.member == name(self.target) && voter.state == "rests")
            {
                break;
            }
        }
        retry(|| async {
            let mut http = Http::to(PLACE.ip(healthy)).await?;
            http.send(Method::DELETE, "/v1/kv/overflow/?recurse", String::new())
                .await?
                .text()
                .map(drop)
        })
        .await
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match self.role {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::NonVoter => "non-voter",
        };
        write!(f, "{} of {role} {}", self.kind.name(), name(self.target))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_drop_packets_only_between_the_intended_agents() {
        let cuts = |kind| {
            Fault {
                kind,
                role: Role::Leader,
                target: 1,
                other_voters: vec![0, 2],
                replacement: 3,
                paused: None,
                flood: None,
                is_refused: false,
            }
            .cuts()
        };
        assert_eq!(
            cuts(Kind::CutFromVoters),
            [(0, vec![1]), (2, vec![1]), (1, vec![0, 2])]
        );
        assert_eq!(cuts(Kind::CutInbound), [(1, vec![0, 2, 3, 4, 5])]);
        assert_eq!(
            cuts(Kind::CutOutbound),
            [0, 2, 3, 4, 5].map(|peer| (peer, vec![1]))
        );
        assert_eq!(
            cuts(Kind::Isolate),
            [cuts(Kind::CutOutbound), cuts(Kind::CutInbound)].concat()
        );
        assert_eq!(cuts(Kind::Kill), []);
    }

    #[test]
    fn the_short_plan_is_part_of_the_full_one() {
        assert!(SHORT_PLAN.iter().all(|fault| full_plan().contains(fault)));
    }
}
