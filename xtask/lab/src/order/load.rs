//! A load generator: many concurrent clients, each with one request at a time.

use crate::costs::cpu_time;
use anyhow::{Result, bail};
use std::{future::Future, iter, process, time::Duration};
use tokio::{task::JoinSet, time::Instant};

pub(super) trait Client: Send + 'static {
    /// Sends the client's request with this number, and waits for the response.
    fn request(&mut self, number: u64) -> impl Future<Output = Result<()>> + Send;
}

/// The measured throughput and latency.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rate {
    pub(super) each_second: f64,
    pub(super) median: Duration,
    pub(super) p99: Duration,
    /// The CPU usage of the load generator. It has one thread, so a value near 1 means that it
    /// limits the rate.
    pub(super) client_cores: f64,
}

/// The initial period that is excluded from the measurement.
const WARM_UP: Duration = Duration::from_millis(500);

/// Runs the clients for this long. Each sends a request as soon as its previous one has completed.
pub(super) async fn load(clients: Vec<impl Client>, time: Duration) -> Result<Rate> {
    let own_cpu_time = || cpu_time(iter::once(process::id()));
    let before = own_cpu_time()?;
    let begin: Instant = Instant::now() + WARM_UP;
    let end: Instant = begin + time;
    let mut work: JoinSet<Result<Vec<Duration>>> = JoinSet::new();
    for mut client in clients {
        work.spawn(async move {
            let mut took = Vec::new();
            for number in 0.. {
                let since = Instant::now();
                client.request(number).await?;
                match Instant::now() {
                    now if now > end => break,
                    now if now > begin => took.push(now - since),
                    _ => {}
                }
            }
            Ok(took)
        });
    }
    let mut all: Vec<Duration> = Vec::new();
    while let Some(took) = work.join_next().await {
        all.extend(took??);
    }
    let client_cores = own_cpu_time()?
        .saturating_sub(before)
        .div_duration_f64(WARM_UP + time);
    all.sort_unstable();
    let Some(median) = all.get(all.len() / 2) else {
        bail!("no request completed")
    };
    Ok(Rate {
        each_second: all.len() as f64 / time.as_secs_f64(),
        median: *median,
        p99: all[all.len() * 99 / 100],
        client_cores,
    })
}
