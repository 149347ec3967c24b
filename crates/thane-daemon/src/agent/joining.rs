//! Joins the agent's seeds, and then hands them to the node, which keeps visiting them.

use std::future::pending;
use std::mem::replace;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use thane::task::boxed;
use thane::{Error, Replay, signed_nanoseconds};
use thane_term::goflags::GoDuration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{info, warn};

use super::seeds::Seeds;
use super::settings::Settings;
use crate::operations::agent::Agent;

/// The time between the additional attempts to join after a start, and their maximum number.
const EARLY_INTERVAL: Duration = Duration::from_secs(2);
const EARLY_ATTEMPTS_MAX: usize = 30;

/// Makes one attempt to join. Returns the number of members that responded, and all addresses that
/// were tried.
///
/// # Errors
/// If no member responded.
pub(super) async fn join(
    agent: &Agent,
    seeds: &Seeds,
    replay: bool,
) -> Result<(usize, Vec<String>), Error> {
    // Join the addresses from each source as soon as they are available, so a command that hangs
    // does not keep the agent out of its cluster.
    let attempts = seeds.sources().map(|source| async move {
        let addresses = source.await;
        if addresses.is_empty() {
            return None;
        }
        Some((agent.join_seeds(&addresses, replay).await, addresses))
    });
    let (results, addresses): (Vec<_>, Vec<_>) =
        join_all(attempts).await.into_iter().flatten().unzip();
    let joined = results
        .into_iter()
        .reduce(|first, second| match (first, second) {
            (Ok(first), Ok(second)) => Ok(first + second),
            (Ok(contacted), Err(_)) | (Err(_), Ok(contacted)) => Ok(contacted),
            (Err(reason), Err(_)) => Err(reason),
        });
    let contacted =
        joined.unwrap_or_else(|| Err(Error::invalid("no join command printed an address")))?;
    Ok((contacted, addresses.concat()))
}

/// Joins the members given by `-retry-join`, and then keeps their addresses and `start_seeds` for
/// rejoining later. (Serf forgets its seeds after the join.) Returns only if the maximum number of
/// attempts is reached.
pub(super) async fn stay_joined(agent: &Agent, settings: &Settings, start_seeds: Vec<String>) {
    let found = Notify::new();
    let early = async {
        join_early(agent, settings, &found).await;
        pending::<()>().await;
    };
    tokio::select! {
        () = early => {}
        () = follow_seeds(agent, settings, start_seeds, &found) => {}
    }
}

/// Makes additional, unlogged attempts while a new agent is alone, and notifies `found` once it is
/// not.
///
/// When a whole cluster restarts at new addresses, the seeds' names are missing or outdated for a
/// few seconds. An attempt at an outdated address hangs until it times out, so these attempts
/// overlap.
async fn join_early(agent: &Agent, settings: &Settings, found: &Notify) {
    // The node of a cell searches its seeds from the start.
    if settings.retry_join.fixed.is_empty() || settings.has_cell() {
        return;
    }
    let replay = if settings.replay_on_join {
        Replay::Old
    } else {
        Replay::Ignore
    };
    let mut attempts = JoinSet::new();
    let mut received = 0;
    for _ in 0..EARLY_ATTEMPTS_MAX {
        sleep(EARLY_INTERVAL).await;
        if has_company(agent).await {
            return found.notify_one();
        }
        // An earlier attempt is making progress. On a slow line, another one would only delay it.
        let before = replace(
            &mut received,
            agent.node.counters().await.stream_bytes_received,
        );
        if received > before {
            continue;
        }
        let node = agent.node.clone();
        let seeds = settings.retry_join.fixed.clone();
        attempts.spawn(boxed(
            async move { drop(node.join_with(seeds, replay).await) },
        ));
    }
}

async fn has_company(agent: &Agent) -> bool {
    let stats = agent.node.stats().await;
    stats.members > 1 + stats.failed + stats.left
}

async fn follow_seeds(
    agent: &Agent,
    settings: &Settings,
    start_seeds: Vec<String>,
    found: &Notify,
) {
    agent.is_joining.store(true, Ordering::Relaxed);
    if !retry_join(agent, settings, found).await {
        return;
    }
    agent.is_joining.store(false, Ordering::Relaxed);
    let names = start_seeds.iter().chain(&settings.retry_join.fixed);
    if settings.retry_join.has_commands() {
        let seeds = settings.retry_join.clone();
        agent
            .node
            .set_seeds_with(names, move || seeds.clone().printed())
            .await;
    } else {
        agent.node.set_seeds(names).await;
    }
    pending::<()>().await;
}

/// Tries to join until it succeeds. Returns false after too many attempts.
async fn retry_join(agent: &Agent, settings: &Settings, found: &Notify) -> bool {
    if settings.retry_join.is_empty() {
        return true;
    }
    let interval = GoDuration::from_nanos(signed_nanoseconds(settings.retry_interval));
    let mut failures = 0;
    loop {
        info!(target: "agent", "Joining cluster...(replay: {})", settings.replay_on_join);
        match join(agent, &settings.retry_join, settings.replay_on_join).await {
            Ok((contacted, _)) => {
                info!(target: "agent", "Join completed. Synced with {contacted} initial agents");
                return true;
            }
            Err(reason) => {
                failures += 1;
                if settings.retry_max > 0 && failures > settings.retry_max {
                    return false;
                }
                warn!(target: "agent", "Join failed: {reason}, retrying in {interval}");
            }
        }
        // Once a seed has responded there is no reason to wait, unless the next attempt counts
        // toward `-retry-max`.
        tokio::select! {
            () = sleep(settings.retry_interval) => {}
            () = found.notified(), if settings.retry_max == 0 => {}
        }
    }
}
