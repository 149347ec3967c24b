//! Recoveries of a voter that is missing acknowledged writes. Only a command may give those up.

use super::{
    faults::Faults,
    procedures::{MEETING, add_voter, hesitate},
    run::{AGENTS, MEMBER, PATIENCE, Run, SPARE},
};
use crate::cluster::{Stop, persist};
use anyhow::{Context as _, Result, bail, ensure};
use std::time::Duration;
use thane_sim::SimRng;
use thane_wire::rpc::ChangeOrder;
use tokio::time::{Instant, sleep};
use xtask_workload::{
    agents::Agent,
    client::{Client, create_everywhere},
    durability::{Kind, Waiver},
    history::{Consistency, Entrance},
    name,
    voters::VOTERS,
};

/// The time in which every writer adds a few items.
const WRITING: Duration = Duration::from_secs(8);
/// The time in which a voter that has caught up receives the entries that were still on their way.
const REPLICATION: Duration = Duration::from_secs(2);
const ORDERED: &[Kind] = &[Kind::OrderedMessage];

/// One of the two logs that exist after a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Log {
    Original,
    Recovered,
}

/// Recovers a voter that is only cut off. The others have a quorum and newer writes, so they must
/// refuse it. Both sides then grant locks, which is why the clients stay away from that voter until
/// the operator has discarded its log.
pub(super) async fn recover_cut_off(
    run: &Run,
    faults: &Faults<'_>,
    target: usize,
    rng: &mut SimRng,
) -> Result<()> {
    let cluster = &run.cluster;
    let others = all_except(run, &[target]);
    let _claim = run.processes[target].lock().await;
    run.tell(format!("{} is cut off", name(target)));
    let partition = faults.isolate(&[target]);
    write_everywhere("newer", &others).await?;
    hesitate(rng).await;
    cluster.refuse_clients(target, true);
    recover(run, target).await?;

    // A member that meets the recovered log while it has no quorum is allowed to follow it.
    let calm = faults.suspend().await;
    for agent in &others {
        let has_quorum = || async {
            let alive = cluster.alive_at(agent.number).await?;
            let mut names = others.iter().map(|other| name(other.number));
            ensure!(names.all(|it| alive.contains(&it)), "it lists {alive:?}");
            serves(agent).await
        };
        persist("the other side has a quorum", has_quorum).await?;
    }
    run.tell(format!("{} is back", name(target)));
    drop(partition);
    sleep(2 * MEETING).await;
    run.audit(Kind::COMMITTED, &others, MEETING).await?;
    // The refusal is stored by now, and must hold under any fault.
    drop(calm);
    sleep(2 * MEETING).await;

    run.tell(format!("{} starts again with an empty disk", name(target)));
    cluster.stop(target, Stop::Terminate).await?;
    cluster.wipe(target)?;
    cluster.refuse_clients(target, false);
    cluster.start(target).await
}

/// Two voters fail with writes that the third has missed, and return after its recovery. They must
/// keep their log and wait, until the operator chooses the log that remains.
pub(super) async fn recover_outdated(
    run: &Run,
    faults: &Faults<'_>,
    remaining: Log,
    rng: &mut SimRng,
) -> Result<()> {
    let cluster = &run.cluster;
    let target = rng.below(VOTERS);
    let former = [1, 2].map(|offset| (target + offset) % VOTERS);
    let mut claims = Vec::new();
    for process in &run.processes[..VOTERS] {
        claims.push(process.lock().await);
    }
    let calm = faults.suspend().await;
    let replicated = Instant::now();
    run.settle().await?;
    sleep(REPLICATION).await;
    run.tell(format!("{} is cut off", name(target)));
    let partition = faults.isolate(&[target]);
    drop(calm);
    write_everywhere("newer", &all_except(run, &[target])).await?;
    sleep(WRITING).await;

    for voter in former {
        run.tell(format!("{} is killed", name(voter)));
        cluster.stop(voter, Stop::Kill).await?;
    }
    let only_in_original = Waiver::since(replicated, Kind::COMMITTED);
    let recovered = Instant::now();
    recover(run, target).await?;
    // The recovered voter orders new messages before it can learn of those that it has missed.
    write_everywhere("alone", &run.agents[target..=target]).await?;
    sleep(WRITING).await;
    drop(partition);
    // The members that are not voters follow without a command.
    write_everywhere("recovered", &all_except(run, &former)).await?;
    sleep(WRITING).await;

    // Voters that elect a leader before they meet the recovered log would have a working quorum.
    let calm = faults.suspend().await;
    for voter in former {
        run.tell(format!("{} starts", name(voter)));
        cluster.start(voter).await?;
        sleep(MEETING).await;
    }
    match remaining {
        Log::Recovered => {
            drop(calm);
            cluster.give_up(only_in_original);
            run.voters.replace(vec![target]);
            for voter in former {
                admit(run, target, voter).await?;
                add_voter(run, voter).await?;
            }
        }
        Log::Original => {
            let voter = &run.agents[former[0]];
            if serves(voter).await.is_ok() {
                run.audit(Kind::COMMITTED, std::slice::from_ref(voter), MEETING)
                    .await?;
                bail!("{} has not waited for the operator", name(voter.number));
            }
            let find = || find_log(voter, Log::Recovered);
            let log = persist("doctor names the recovered log", find).await?;
            drop(calm);
            run.tell(format!("{} is switched off", name(target)));
            cluster.stop(target, Stop::Terminate).await?;
            cluster.give_up(Waiver::since(recovered, Kind::COMMITTED));
            persist("the wait ends", || adopt(run, voter, &log)).await?;
            for host in [SPARE, MEMBER] {
                persist("the members return", || serves(&run.agents[host])).await?;
            }
            // A member that has delivered the recovered log's messages cannot go back to earlier ones
            // that it had missed. It reports a gap instead, so only the voters must have them.
            let voters = former.map(|host| run.agents[host].clone());
            run.audit(ORDERED, &voters, PATIENCE).await?;
            cluster.give_up(Waiver {
                kinds: ORDERED,
                ..only_in_original
            });
            run.tell(format!("{} starts again with an empty disk", name(target)));
            cluster.wipe(target)?;
            cluster.start(target).await?;
        }
    }
    drop(claims);
    // Members must also get the items that follow the operator's choice.
    cluster.wait_until_whole(AGENTS).await?;
    run.settle().await?;
    sleep(WRITING).await;
    Ok(())
}

/// Waits until a former voter has moved to the recovered log. If its own log has a write that the
/// recovered one is missing, even one that was never acknowledged, that takes an adoption.
pub(super) async fn admit(run: &Run, survivor: usize, former: usize) -> Result<()> {
    let [survivor, former] = [survivor, former].map(|host| &run.agents[host]);
    let deadline = Instant::now() + MEETING;
    let attempt = || async {
        let result = serves(former).await;
        if result.is_err() && Instant::now() > deadline {
            let log = find_log(former, Log::Original).await?;
            adopt(run, survivor, &log).await?;
            sleep(MEETING).await;
        }
        result
    };
    persist("the former voter follows the recovery", attempt).await
}

async fn recover(run: &Run, host: usize) -> Result<()> {
    run.tell(format!("thane voters recover on {}", name(host)));
    run.cluster.stop(host, Stop::Terminate).await?;
    run.cluster.recover(host)?;
    run.cluster.start(host).await
}

async fn adopt(run: &Run, agent: &Agent, log: &str) -> Result<()> {
    let request = ChangeOrder {
        change: "adopt".to_owned(),
        member: log.to_owned(),
    };
    agent.link().await?.call(&request).await?;
    run.tell(format!(
        "thane voters adopt {log} on {}",
        name(agent.number)
    ));
    run.count("adoptions", 1);
    Ok(())
}

/// Takes a log's ID from the advice of `thane doctor`. Its second part counts the recoveries.
async fn find_log(agent: &Agent, log: Log) -> Result<String> {
    let response = agent.http().await?.get("/v1/thane/doctor").await?;
    let text = response.text()?;
    let commands = text.split("voters adopt ").skip(1);
    let mut ids = commands.filter_map(|rest| {
        rest.split(|it: char| !it.is_ascii_hexdigit() && it != '-')
            .next()
    });
    let recoveries = if log == Log::Original { "0" } else { "1" };
    let id = ids.find(|id| id.split('-').nth(1) == Some(recoveries));
    let id = id.with_context(|| format!("doctor suggests no such adoption: {text}"))?;
    Ok(id.to_owned())
}

/// Fails unless the agent reaches a leader with a quorum.
async fn serves(agent: &Agent) -> Result<()> {
    let mut client = Client::new(agent, Entrance::Rpc);
    client.read("ready", Consistency::Default).await.map(drop)
}

async fn write_everywhere(key: &str, agents: &[Agent]) -> Result<()> {
    let goal = format!("the key '{key}' is written and replicated");
    persist(&goal, || create_everywhere(key, agents)).await
}

fn all_except(run: &Run, hosts: &[usize]) -> Vec<Agent> {
    let others = run.agents.iter().filter(|it| !hosts.contains(&it.number));
    others.cloned().collect()
}
