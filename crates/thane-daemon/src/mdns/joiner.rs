//! Joins the discovered addresses.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, timeout};
use tracing::{error, info};

use super::candidates::{Candidates, Verdict};

/// A batch is joined once no new address has arrived for this long. (Serf: `mdns.go`,
/// mdnsQuietInterval.)
const QUIET: Duration = Duration::from_millis(100);

/// Maximum number of addresses in a batch.
const BATCH_MAX: usize = 64;

/// Joins addresses other than `own` until the channel is closed.
pub(super) async fn run<J, F>(own: SocketAddr, mut offers: Receiver<SocketAddr>, join: J)
where
    J: Fn(Vec<String>) -> F,
    F: Future<Output = Result<usize, thane::Error>>,
{
    let mut candidates = Candidates::new(own);
    while let Some(first) = offers.recv().await {
        let (new, again) = gather(first, &mut offers, &mut candidates).await;
        if !new.is_empty() {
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
