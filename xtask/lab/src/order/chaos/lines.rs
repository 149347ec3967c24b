//! The faults in which an agent's line carries less than the clients write.

use crate::{chaos::network, order::retry};
use anyhow::Result;
use std::time::Duration;
use tokio::time::sleep;
use xtask_workload::{
    agents::Agent,
    client::Client,
    flood::{self, Flood, Load, write_ballast},
    history::{Consistency, Entrance},
};

const SLOW_LINE_MEGABITS: u32 = 1;
/// About three times what the slow line carries, so that the replica falls further behind.
const STEADY_LOAD: Load = Load {
    writers: 1,
    value_bytes: 100_000,
    pause: Duration::from_millis(250),
};
/// A replica that is this far behind is not merely slow to apply a write.
const LAG_MIN: Duration = Duration::from_secs(1);

const OVERLOADED_LINE_MEGABITS: u32 = 20;
/// More than twice the 8 MiB that an agent admits. The line carries this in 8 s, so a write waits
/// long enough to be given up, but not long enough to be refused.
const OVERLOAD: Load = Load {
    writers: 40,
    value_bytes: 500_000,
    pause: Duration::ZERO,
};
/// The time that the overloaded line needs for 8 MiB. A write that waits longer was held back.
const ADMITTED_WAIT: Duration =
    Duration::from_millis((8 << 20) * 8 / 1000 / OVERLOADED_LINE_MEGABITS as u64);

/// Makes the target receive less than the cluster writes through a healthy agent.
pub(super) async fn slow_down(target: &Agent, healthy: &Agent) -> Result<Flood> {
    network::limit_download(target.number, SLOW_LINE_MEGABITS)?;
    // This alone puts the replica 16 s behind, which is more than a lease.
    retry(|| write_ballast(healthy, "ballast")).await?;
    Ok(Flood::start(healthy, STEADY_LOAD))
}

/// Whether the target's replica is missing a write that a healthy agent has had for a while.
pub(super) async fn is_lagging(target: &Agent, healthy: &Agent) -> Result<bool> {
    let committed = retry(|| flooded_version(healthy)).await?;
    sleep(LAG_MIN).await;
    // A replica that is loading a snapshot does not respond.
    let replicated = flooded_version(target).await.unwrap_or_default();
    Ok(replicated < committed)
}

async fn flooded_version(agent: &Agent) -> Result<Option<u64>> {
    let mut client = Client::new(agent, Entrance::Rpc);
    let entry = client.read(flood::KEY, Consistency::Stale).await?;
    Ok(entry.map(|entry| entry.version))
}

/// Offers the target more writes than it admits, and more than it can send.
pub(super) fn overload(target: &Agent) -> Result<Flood> {
    network::limit_upload(target.number, OVERLOADED_LINE_MEGABITS)?;
    Ok(Flood::start(target, OVERLOAD))
}

pub(super) fn is_overloaded(flood: &Flood) -> bool {
    flood.longest_wait() > ADMITTED_WAIT
}
