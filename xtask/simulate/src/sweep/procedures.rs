//! The operator's procedures, as the manual describes them. The faults continue meanwhile.

use super::{
    departures,
    faults::Faults,
    recoveries::{self, Log},
    restore::Backup,
    revoke,
    run::{AGENTS, MEMBER, Run, SPARE},
};
use crate::cluster::{Stop, persist};
use anyhow::{Context as _, Result, ensure};
use std::time::Duration;
use thane_sim::SimRng;
use thane_wire::rpc::ChangeOrder;
use tokio::time::{Instant, sleep};
use xtask_workload::{
    client::{Client, create_everywhere},
    history::{Consistency, Entrance},
    name,
    voters::{VOTERS, commit_in_every_group, status},
};

/// Maximum time between two steps of an operator.
const HESITATION_MAX: Duration = Duration::from_secs(5);
/// The time in which a recovered voter meets the cluster. It tries to join every 5 s.
pub(super) const MEETING: Duration = Duration::from_secs(12);
/// The time for which a voter stays down while a refused recovery is running.
const DOWNTIME: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Procedure {
    None,
    /// An agent starts again with an empty data directory.
    ReplaceMember,
    /// The spare host takes over from a voter.
    ReplaceVoter,
    /// Two voters are lost, and the cluster is recovered from the third.
    Recover,
    /// A voter is cut off and replaced, and then recovered by mistake.
    MistakenRecovery,
    Restore,
    Revoke,
    /// Members leave over a slow line and during an outage, and their disks are discarded.
    Leave,
    /// A member is cut off while the others send many events.
    LongOutage,
    /// A voter is recovered although it is only cut off.
    CutOffRecovery,
    /// A voter that has missed writes is recovered. The others return, and the operator keeps this log.
    OutdatedRecovery(Log),
}

/// A step that gives up acknowledged writes. No history could explain that, so it begins only after the
/// history's clients have stopped.
#[derive(Debug)]
pub(super) enum Sequel {
    Restore(Backup),
    OutdatedRecovery(Log),
}

impl Procedure {
    const ALL: [Self; 12] = [
        Self::None,
        Self::ReplaceMember,
        Self::ReplaceVoter,
        Self::Recover,
        Self::MistakenRecovery,
        Self::Restore,
        Self::Revoke,
        Self::Leave,
        Self::LongOutage,
        Self::CutOffRecovery,
        Self::OutdatedRecovery(Log::Recovered),
        Self::OutdatedRecovery(Log::Original),
    ];

    /// Consecutive seeds take turns, so that a short sweep has every procedure.
    pub(super) fn for_seed(seed: u64) -> Self {
        Self::ALL[(seed % Self::ALL.len() as u64) as usize]
    }

    pub(super) async fn perform(
        self,
        run: &Run,
        faults: &Faults<'_>,
        rng: &mut SimRng,
    ) -> Result<Option<Sequel>> {
        let voter = rng.below(VOTERS);
        match self {
            Self::None => {}
            Self::ReplaceMember => replace_member(run, rng.below(AGENTS), rng).await?,
            Self::ReplaceVoter => {
                add_voter(run, SPARE).await?;
                remove_voter(run, voter).await?;
            }
            Self::Recover => recover(run, voter, rng).await?,
            Self::MistakenRecovery => recover_by_mistake(run, faults, voter, rng).await?,
            Self::Restore => {
                let backup = Backup::save(run, rng.below(AGENTS)).await?;
                return Ok(Some(Sequel::Restore(backup)));
            }
            Self::Revoke => {
                revoke::token(run, rng.below(AGENTS)).await?;
                revoke::member(run, voter).await?;
            }
            Self::Leave => departures::leave(run, faults, rng).await?,
            Self::LongOutage => departures::outlast_events(run, faults, rng).await?,
            Self::CutOffRecovery => recoveries::recover_cut_off(run, faults, voter, rng).await?,
            Self::OutdatedRecovery(log) => return Ok(Some(Sequel::OutdatedRecovery(log))),
        }
        Ok(None)
    }
}

pub(super) async fn hesitate(rng: &mut SimRng) {
    sleep(rng.span(Duration::ZERO, HESITATION_MAX)).await;
}

async fn replace_member(run: &Run, host: usize, rng: &mut SimRng) -> Result<()> {
    let _claim = run.processes[host].lock().await;
    run.tell(format!("{} loses its disk", name(host)));
    run.cluster.stop(host, Stop::Kill).await?;
    run.cluster.wipe(host)?;
    hesitate(rng).await;
    run.cluster.start(host).await
}

pub(super) async fn add_voter(run: &Run, host: usize) -> Result<()> {
    run.voters.borrow_mut().push(host);
    change_voters(run, "add", host).await
}

async fn remove_voter(run: &Run, host: usize) -> Result<()> {
    run.voters.borrow_mut().retain(|voter| *voter != host);
    change_voters(run, "remove", host).await
}

/// Repeats a change until the voters' status shows it.
async fn change_voters(run: &Run, change: &str, host: usize) -> Result<()> {
    let command = format!("thane voters {change} {}", name(host));
    run.tell(&command);
    let request = ChangeOrder {
        change: change.to_owned(),
        member: name(host),
    };
    let voters = run.voters.borrow().clone();
    let through = &run.agents[voters[0]];
    let attempt = || async {
        let response = through.link().await?.call(&request).await;
        if response.is_ok() {
            return Ok(());
        }
        // An earlier attempt may have succeeded without a response.
        let listed = status(through).await?;
        let is_done = listed.len() == voters.len() && run.leader().await.is_ok();
        ensure!(is_done, "it returned {response:?}");
        Ok(())
    };
    persist(&command, attempt).await?;
    run.tell(format!("{command}: done"));
    Ok(())
}

/// A recovery that must lose nothing. The voters die one at a time: once the last two have committed a
/// write together, the survivor has every write that is ever acknowledged.
async fn recover(run: &Run, survivor: usize, rng: &mut SimRng) -> Result<()> {
    let cluster = &run.cluster;
    let [wiped, outdated] = [1, 2].map(|offset| (survivor + offset) % VOTERS);
    let wiped_claim = run.processes[wiped].lock().await;
    run.tell(format!("{} loses its disk", name(wiped)));
    cluster.stop(wiped, Stop::Kill).await?;
    cluster.wipe(wiped)?;
    let commit = || commit_in_every_group(&run.agents[survivor]);
    persist("the other voters commit a write", commit).await?;

    let outdated_claim = run.processes[outdated].lock().await;
    run.tell(format!("{} is killed", name(outdated)));
    cluster.stop(outdated, Stop::Kill).await?;
    hesitate(rng).await;

    let survivor_claim = run.processes[survivor].lock().await;
    run.tell(format!("thane voters recover on {}", name(survivor)));
    cluster.stop(survivor, Stop::Terminate).await?;
    cluster.recover(survivor)?;
    cluster.start(survivor).await?;
    drop(survivor_claim);
    run.voters.replace(vec![survivor]);
    hesitate(rng).await;

    for (host, claim) in [(wiped, wiped_claim), (outdated, outdated_claim)] {
        run.tell(format!("{} starts", name(host)));
        cluster.start(host).await?;
        drop(claim);
    }
    add_voter(run, wiped).await?;
    recoveries::admit(run, survivor, outdated).await?;
    add_voter(run, outdated).await
}

async fn recover_by_mistake(
    run: &Run,
    faults: &Faults<'_>,
    target: usize,
    rng: &mut SimRng,
) -> Result<()> {
    /// A key that the recovered log does not have.
    const NEWER: &str = "newer";

    let cluster = &run.cluster;
    let mut others = run.agents.clone();
    others.remove(target);
    add_voter(run, SPARE).await?;
    let _claim = run.processes[target].lock().await;
    run.tell(format!("{} is cut off", name(target)));
    let partition = faults.isolate(&[target]);
    remove_voter(run, target).await?;
    // A member that has missed the removal is allowed to follow the recovery.
    persist("all others have a newer write", || {
        create_everywhere(NEWER, &others)
    })
    .await?;

    run.tell(format!(
        "thane voters recover on {}, by mistake",
        name(target)
    ));
    cluster.stop(target, Stop::Terminate).await?;
    cluster.refuse_clients(target, true);
    cluster.recover(target)?;
    drop(partition);
    cluster.start(target).await?;
    sleep(MEETING).await;
    // The recovered voter is one of its seeds.
    replace_member(run, MEMBER, rng).await?;

    let voters = run.voters.borrow().clone();
    for voter in voters {
        let _claim = run.processes[voter].lock().await;
        run.tell(format!("{} reboots", name(voter)));
        cluster.stop(voter, Stop::Terminate).await?;
        let stopped = Instant::now();
        while stopped.elapsed() < DOWNTIME {
            sleep(POLL_INTERVAL).await;
            for agent in &others {
                let mut client = Client::new(agent, Entrance::Rpc);
                let read = client.read(NEWER, Consistency::Stale).await;
                let is_lost = matches!(read, Ok(None));
                ensure!(
                    !is_lost,
                    "{} follows the refused recovery",
                    name(agent.number)
                );
            }
        }
        cluster.start(voter).await?;
    }

    run.tell(format!("{} starts again as an empty member", name(target)));
    cluster.stop(target, Stop::Terminate).await?;
    cluster.wipe(target)?;
    cluster.refuse_clients(target, false);
    cluster.start(target).await?;
    let read = || async {
        let mut client = Client::new(&others[0], Entrance::Rpc);
        client.read(NEWER, Consistency::Default).await
    };
    let entry = persist("a read succeeds", read).await?;
    entry.context("the cluster has lost a write to the refused recovery")?;
    Ok(())
}
