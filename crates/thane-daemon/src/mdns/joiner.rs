//! Joins the discovered addresses.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{error, info};

use super::candidates::{Candidates, Verdict};

/// A batch is joined once no new address has arrived for this long. (Serf: `mdns.go`,
/// mdnsQuietInterval.)
const QUIET: Duration = Duration::from_millis(100);

/// Maximum number of addresses in a batch.
const BATCH_MAX: usize = 64;

/// Joins addresses other than `own` until the channel is closed.
///
/// If no other agent is found by `alone_at`, the agent joins itself. That begins a new cluster, as
/// it does for an agent that is its own only seed.
pub(super) async fn run<J, F>(
    own: SocketAddr,
    mut alone_at: Option<Instant>,
    mut offers: Receiver<SocketAddr>,
    join: J,
) where
    J: Fn(Vec<String>) -> F,
    F: Future<Output = Result<usize, thane::Error>>,
{
    let mut candidates = Candidates::new(own);
    loop {
        let offer = match alone_at {
            Some(at) => timeout_at(at, offers.recv()).await,
            None => Ok(offers.recv().await),
        };
        let first = match offer {
            Ok(Some(first)) => first,
            Ok(None) => return,
            Err(_silence) => {
                alone_at = None;
                if let Err(reason) = join(vec![own.to_string()]).await {
                    error!(target: "agent.mdns", "Failed to begin a new cluster: {reason}");
                }
                continue;
            }
        };
        let (new, again) = gather(first, &mut offers, &mut candidates).await;
        if !new.is_empty() {
            alone_at = None;
            attempt(&new, &join, &mut candidates).await;
        }
        for address in again {
            attempt(&[address], &join, &mut candidates).await;
        }
    }
}

/// Collects addresses until there is a pause. Returns the new ones, and those that are due for a
/// retry.
async fn gather(
    first: SocketAddr,
    offers: &mut Receiver<SocketAddr>,
    candidates: &mut Candidates,
) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
    let (mut new, mut again) = (Vec::new(), Vec::new());
    let mut next = Some(first);
    while let Some(address) = next {
        let batch = match candidates.judge(address, Instant::now()) {
            Verdict::New => Some(&mut new),
            Verdict::Again => Some(&mut again),
            Verdict::Skip => None,
        };
        if let Some(batch) = batch
            && !batch.contains(&address)
        {
            batch.push(address);
        }
        if new.len() + again.len() >= BATCH_MAX {
            break;
        }
        next = timeout(QUIET, offers.recv()).await.ok().flatten();
    }
    (new, again)
}

/// Joins a batch. The result does not say which address failed, so unless all succeeded, each is
/// later retried individually. Joining a member twice is harmless.
async fn attempt<J, F>(addresses: &[SocketAddr], join: &J, candidates: &mut Candidates)
where
    J: Fn(Vec<String>) -> F,
    F: Future<Output = Result<usize, thane::Error>>,
{
    let outcome = join(addresses.iter().map(ToString::to_string).collect()).await;
    let now = Instant::now();
    match &outcome {
        Ok(joined) => info!(target: "agent.mdns", "Joined {joined} hosts"),
        Err(reason) => error!(target: "agent.mdns", "Failed to join: {reason}"),
    }
    let all = outcome.is_ok_and(|joined| joined >= addresses.len());
    for address in addresses {
        if all {
            candidates.joined(*address, now);
        } else {
            candidates.failed(*address, now);
        }
    }
}
