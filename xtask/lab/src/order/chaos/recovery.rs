//! The faults that involve `thane voters recover`: one in which it is needed, and one in which it
//! is a mistake.

use super::cluster::{AGENTS, Cluster};
use crate::{chaos::network, herd::name, order::retry};
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};
use thane_wire::rpc::{AdoptLog, VoterState};
use tokio::time::sleep;
use xtask_workload::{
    agents::Agent,
    client::{Client, create_everywhere},
    history::{Consistency, Entrance},
    voters::{commit_in_every_group, status},
};

/// The words with which an agent refuses a member of another Raft log.
const REFUSAL: &str = "two clusters";
/// Maximum time for the two sides to meet. The recovered voter tries to join every second.
const MEETING_PATIENCE: Duration = Duration::from_secs(60);
/// The time for which each voter stays down. The recovered voter tries to join several times
/// meanwhile.
const DOWNTIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Kills all voters but the survivor, and wipes the first of them.
///
/// A recovery loses the writes that had not reached the survivor, which no check could tell from a
/// bug. So the voters die one at a time: once the last two have committed a write together, the
/// survivor has every write that is ever acknowledged.
pub(super) async fn lose_majority(
    cluster: &mut Cluster,
    survivor: usize,
    lost: &[usize],
) -> Result<()> {
    cluster.herd.kill(lost[0]);
    cluster.wipe(lost[0])?;
    retry(|| commit_in_every_group(&cluster.agents[survivor])).await?;
    for &voter in lost {
        cluster.herd.kill(voter);
    }
    Ok(())
}

/// Follows the manual's procedure for a lost majority. A lost voter that still has its old log must
/// step aside, or wait for an adoption.
pub(super) async fn recover_from(
    cluster: &mut Cluster,
    survivor: usize,
    lost: &[usize],
) -> Result<()> {
    cluster.herd.kill(survivor);
    cluster.recover(survivor)?;
    cluster.restart(survivor)?;
    cluster.expect_sole_voter(survivor);
    cluster.settle().await?;
    for &voter in lost {
        cluster.restart(voter)?;
        retry(|| follow_recovery(&cluster.agents[voter], &cluster.agents[survivor])).await?;
        cluster.add_voter(voter).await?;
    }
    cluster.delete_replaced();
    Ok(())
}

/// Fails until a former voter has moved. It may have died with a write that was never acknowledged, and
/// then names the adoption that it waits for.
async fn follow_recovery(former: &Agent, survivor: &Agent) -> Result<()> {
    let voters = status(former).await?;
    let advised = voters.iter().find_map(|voter| {
        let command = voter.problem.strip_suffix("' on the recovered voter")?;
        command.rsplit(' ').next()
    });
    if let Some(log) = advised {
        survivor
            .link()
            .await?
            .call(&AdoptLog::new(log, false))
            .await?;
    }
    let has_leader = voters.iter().any(|it| it.state == VoterState::Leads);
    ensure!(has_leader, "the former voter has not moved: {voters:?}");
    Ok(())
}

/// Removes a voter that is cut off, recovers it, and lets it meet the cluster. Then restarts one
/// voter after the other. Returns whether the cluster has refused the recovered voter.
///
/// # Errors
/// If an agent loses a write that the recovered voter has never seen.
pub(super) async fn recover_by_mistake(
    cluster: &mut Cluster,
    target: usize,
    replacement: usize,
) -> Result<bool> {
    let others: Vec<_> = (0..AGENTS).filter(|agent| *agent != target).collect();
    cluster.add_voter(replacement).await?;
    network::drop_incoming(target, &others)?;
    cluster.remove_voter(target).await?;
    let newer_key = format!("removed/{}", cluster.herd.pid(target).unwrap_or_default());
    let others: Vec<_> = others
        .iter()
        .map(|it| cluster.agents[*it].clone())
        .collect();
    create_everywhere(&newer_key, &others).await?;

    // The target is about to become a separate cluster, whose responses must not enter the history.
    cluster.herd.kill(target);
    network::disconnect_clients(target)?;
    cluster.recover(target)?;
    network::set(target, None)?;
    let refusals = cluster.count_in_logs(REFUSAL)?;
    cluster.restart(target)?;
    let is_refused = wait_for_refusal(cluster, refusals).await?;

    for voter in cluster.voters().to_vec() {
        cluster.shut_down(voter).await?;
        let stopped = Instant::now();
        while stopped.elapsed() < DOWNTIME {
            sleep(POLL_INTERVAL).await;
            ensure_kept(&newer_key, &others, voter).await?;
        }
        cluster.restart(voter)?;
        cluster.settle().await?;
    }
    Ok(is_refused)
}

/// Turns the voter that was recovered by mistake into an empty non-voter, as the manual advises.
pub(super) fn undo_mistake(cluster: &mut Cluster, target: usize) -> Result<()> {
    cluster.herd.kill(target);
    cluster.wipe(target)?;
    network::reconnect_clients(target)?;
    cluster.restart(target)
}

async fn wait_for_refusal(cluster: &Cluster, earlier_refusals: usize) -> Result<bool> {
    let began = Instant::now();
    while began.elapsed() < MEETING_PATIENCE {
        if cluster.count_in_logs(REFUSAL)? > earlier_refusals {
            return Ok(true);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

async fn ensure_kept(key: &str, agents: &[Agent], stopped: usize) -> Result<()> {
    for agent in agents {
        let mut client = Client::new(agent, Entrance::Rpc);
        let read = client.read(key, Consistency::Stale).await;
        ensure!(
            !matches!(read, Ok(None)),
            "while {} was down, {} lost a write that was made after the removal",
            name(stopped),
            name(agent.number)
        );
    }
    Ok(())
}
