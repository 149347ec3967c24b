//! Joins the agent's seeds, and finds the cluster again if the agent is ever isolated.

use std::future::pending;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use thane::Error;
use thane_term::goflags::GoDuration;
use tokio::time::sleep;
use tracing::{info, warn};

use super::seeds::Seeds;
use super::settings::Settings;
use crate::operations::agent::Agent;

/// Makes one attempt to join. Returns the number of members that responded, and all addresses that were tried.
///
/// # Errors
/// If no member responded.
pub(super) async fn join(agent: &Agent, seeds: &Seeds, replay: bool) -> Result<(usize, Vec<String>), Error> {
    // Join the addresses from each source as soon as they are available, so a command that hangs does not keep the
    // agent out of its cluster.
    let attempts = seeds.sources().map(|source| async move {
        let addresses = source.await;
        if addresses.is_empty() {
            return None;
        }
        Some((agent.join_seeds(&addresses, replay).await, addresses))
    });
    let (results, addresses): (Vec<_>, Vec<_>) = join_all(attempts).await.into_iter().flatten().unzip();
    let joined = results.into_iter().reduce(|first, second| match (first, second) {
        (Ok(first), Ok(second)) => Ok(first + second),
        (Ok(contacted), Err(_)) | (Err(_), Ok(contacted)) => Ok(contacted),
        (Err(reason), Err(_)) => Err(reason),
    });
    let contacted = joined.unwrap_or_else(|| Err(Error::invalid("no join command printed an address")))?;
    Ok((contacted, addresses.concat()))
}

/// Joins the members given by `-retry-join`, and then keeps their addresses and `start_seeds` for rejoining later.
/// (Serf forgets its seeds after the join.) Returns only if the maximum number of attempts is reached.
pub(super) async fn stay_joined(agent: &Agent, settings: &Settings, start_seeds: Vec<String>) {
    agent.is_joining.store(true, Ordering::Relaxed);
    let Some(mut addresses) = retry_join(agent, settings).await else { return };
    agent.is_joining.store(false, Ordering::Relaxed);
    agent.node.set_seeds(start_seeds.iter().chain(&addresses)).await;
    if !settings.retry_join.has_commands() {
        return pending().await;
    }
    // Keep running the commands: the machines that they found may all be replaced, and the first machine to start finds
    // only itself.
    loop {
        sleep(settings.retry_interval).await;
        let stats = agent.node.stats().await;
        if stats.members > 1 + stats.failed + stats.left {
            continue;
        }
        let current = settings.retry_join.addresses().await;
        if !current.is_empty() && current != addresses {
            addresses = current;
            agent.node.set_seeds(start_seeds.iter().chain(&addresses)).await;
        }
    }
}

/// Tries to join until it succeeds, and returns the addresses of that attempt. Returns `None` after too many attempts.
async fn retry_join(agent: &Agent, settings: &Settings) -> Option<Vec<String>> {
    if settings.retry_join.is_empty() {
        return Some(Vec::new());
    }
    let interval =
        GoDuration::from_nanos(i64::try_from(settings.retry_interval.as_nanos()).unwrap_or(i64::MAX));
    let mut failures = 0;
    loop {
        info!(target: "agent", "Joining cluster...(replay: {})", settings.replay_on_join);
        match join(agent, &settings.retry_join, settings.replay_on_join).await {
            Ok((contacted, addresses)) => {
                info!(target: "agent", "Join completed. Synced with {contacted} initial agents");
                return Some(addresses);
            }
            Err(reason) => {
                failures += 1;
                if settings.retry_max > 0 && failures > settings.retry_max {
                    return None;
                }
                warn!(target: "agent", "Join failed: {reason}, retrying in {interval}");
            }
        }
        sleep(settings.retry_interval).await;
    }
}
