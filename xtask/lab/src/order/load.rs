//! A load generator: many concurrent clients, each publishing one message at a time.

use super::Link;
use crate::costs::cpu_time;
use anyhow::{Result, bail};
use std::{future::Future, iter, net::Ipv4Addr, process, time::Duration};
use tokio::{task::JoinSet, time::Instant};

/// A client that stores a message, and returns once a majority has it on disk.
pub(super) trait Client: Sized + Send + 'static {
    fn connect(to: Ipv4Addr) -> impl Future<Output = Result<Self>> + Send;
    fn put(&mut self, number: u64, message: &[u8]) -> impl Future<Output = Result<()>> + Send;
}

impl Client for Link {
    async fn connect(to: Ipv4Addr) -> Result<Self> {
        Self::to(to).await
    }

    async fn put(&mut self, _number: u64, message: &[u8]) -> Result<()> {
        self.publish(vec![message.to_vec()]).await.map(drop)
    }
}

/// The measured throughput and latency.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rate {
    pub(super) each_second: f64,
    pub(super) median: Duration,
    pub(super) p99: Duration,
    /// The CPU usage of the load generator. It has one thread, so a value near 1 means that it limits the rate.
    pub(super) client_cores: f64,
}

/// The initial period that is excluded from the measurement.
pub(super) const WARM_UP: Duration = Duration::from_secs(2);

/// Runs this many clients for this long. Each publishes a message of this size as soon as its previous one is acknowledged.
pub(super) async fn load<C: Client>(
    to: &[Ipv4Addr],
    clients: usize,
    bytes: usize,
    time: Duration,
) -> Result<Rate> {
    let mut links: Vec<C> = Vec::new();
    for client in 0..clients {
        links.push(C::connect(to[client % to.len()]).await?);
    }
    let own_cpu_time = || cpu_time(iter::once(process::id()));
    let before = own_cpu_time()?;
    let begin: Instant = Instant::now() + WARM_UP;
    let end: Instant = begin + time;
    let mut work: JoinSet<Result<Vec<Duration>>> = JoinSet::new();
    for (client, mut link) in links.into_iter().enumerate() {
        work.spawn(async move {
            let message: Vec<u8> = vec![b'm'; bytes];
            let mut took: Vec<Duration> = Vec::new();
            let mut number: u64 = client as u64;
            while Instant::now() < end {
                let since: Instant = Instant::now();
                link.put(number, &message).await?;
                number += clients as u64;
                if since > begin {
                    took.push(since.elapsed());
                }
            }
            Ok(took)
        });
    }
    let mut all: Vec<Duration> = Vec::new();
    while let Some(took) = work.join_next().await {
        all.extend(took??);
    }
    let client_cores = own_cpu_time()?.saturating_sub(before).div_duration_f64(WARM_UP + time);
    all.sort_unstable();
    let Some(median) = all.get(all.len() / 2) else { bail!("no request completed") };
    Ok(Rate {
        each_second: all.len() as f64 / time.as_secs_f64(),
        median: *median,
        p99: all[all.len() * 99 / 100],
        client_cores,
    })
}
