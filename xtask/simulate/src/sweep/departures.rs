//! Members that leave permanently, or that are cut off for long, with data that only they have.

use super::{
    faults::Faults,
    run::{AGENTS, MEMBER, Run, SPARE},
};
use crate::cluster::persist;
use anyhow::Result;
use std::time::Duration;
use thane::testing::Line;
use thane_sim::SimRng;
use thane_wire::rpc::Request;
use tokio::time::sleep;
use xtask_workload::{name, voters::VOTERS};

/// The time in which every writer at a member that is cut off gets an acknowledgment.
const BACKLOG: Duration = Duration::from_secs(6);
/// Maximum duration of an outage after the members have begun to leave. It lets some leaves fail.
const OUTAGE_MAX: Duration = Duration::from_secs(45);
/// The time in which both sides of a partition notice it, and stop sending each other gossip.
const DETECTION: Duration = Duration::from_secs(25);

/// Scales the cluster in twice. As in an autoscaling group, a disk is discarded as soon as its
/// member has left, and a new machine starts later.
pub(super) async fn leave(run: &Run, faults: &Faults<'_>, rng: &mut SimRng) -> Result<()> {
    leave_over_a_slow_line(run, faults, rng.between(SPARE, MEMBER)).await?;
    run.cluster.wait_until_whole(AGENTS).await?;
    leave_during_an_outage(run, faults, rng).await
}

async fn leave_over_a_slow_line(run: &Run, faults: &Faults<'_>, host: usize) -> Result<()> {
    /// The line needs 16 s for the results, which is longer than any fixed wait of a stop.
    const UPLOAD_KILOBITS: u64 = 500;
    const RESULTS: usize = 20;
    const RESULT_BYTES: usize = 50_000;

    let _claim = run.processes[host].lock().await;
    let work = async {
        run.tell(format!("{} stores results over a slow line", name(host)));
        for _ in 0..RESULTS {
            let store = || run.durability.store(&run.agents[host], RESULT_BYTES);
            persist("the store accepts a result", store).await?;
        }
        leave_and_discard(run, host).await
    };
    let line = Line::LAN.upload_kilobits(UPLOAD_KILOBITS);
    faults.with_line(host, line, work).await?;
    start_new_machine(run, host).await
}

/// The first member can hand its data only to the second, which then has no member to hand it to.
async fn leave_during_an_outage(run: &Run, faults: &Faults<'_>, rng: &mut SimRng) -> Result<()> {
    let hosts = [MEMBER, SPARE];
    let _claims = (
        run.processes[MEMBER].lock().await,
        run.processes[SPARE].lock().await,
    );
    run.tell(format!("{} and {} are cut off", name(MEMBER), name(SPARE)));
    let partition = faults.isolate(&hosts);
    sleep(rng.span(BACKLOG, DETECTION)).await;

    let outage = async {
        sleep(rng.span(BACKLOG, OUTAGE_MAX)).await;
        run.tell("the outage ends");
        drop(partition);
        Ok(())
    };
    let leaves = async {
        leave_and_discard(run, MEMBER).await?;
        leave_and_discard(run, SPARE).await
    };
    tokio::try_join!(outage, leaves)?;
    for host in hosts {
        start_new_machine(run, host).await?;
    }
    Ok(())
}

async fn leave_and_discard(run: &Run, host: usize) -> Result<()> {
    run.tell(format!("thane leave on {}", name(host)));
    let failures = run.cluster.leave_and_discard(host).await?;
    run.durability.dismiss(host);
    run.count("leaves that failed, and were repeated", failures);
    run.tell(format!("{} has left, and its disk is gone", name(host)));
    Ok(())
}

async fn start_new_machine(run: &Run, host: usize) -> Result<()> {
    run.tell(format!("a new machine starts as {}", name(host)));
    run.cluster.start(host).await
}

/// Cuts a member off while the others send more events than members remember.
pub(super) async fn outlast_events(run: &Run, faults: &Faults<'_>, rng: &mut SimRng) -> Result<()> {
    /// Members remember 512.
    const EVENTS: usize = 600;

    let _claim = run.processes[MEMBER].lock().await;
    run.tell(format!("{} is cut off", name(MEMBER)));
    let _partition = faults.isolate(&[MEMBER]);
    sleep(DETECTION).await;

    let sender = &run.agents[rng.below(VOTERS)];
    run.tell(format!("{} sends {EVENTS} events", name(sender.number)));
    let event = Request::Event {
        name: "tick".to_owned(),
        payload: None,
        coalesce: false,
    };
    for _ in 0..EVENTS {
        let send = || async { sender.link().await?.ask(&event).await };
        persist("the agent accepts an event", send).await?;
    }
    // The sender paces its events, and a fault may hold them up.
    let _calm = faults.suspend().await;
    sleep(DETECTION).await;
    run.durability.displace_events();
    run.tell(format!("{} is back", name(MEMBER)));
    Ok(())
}
