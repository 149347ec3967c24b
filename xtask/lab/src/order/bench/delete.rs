//! The CPU time of one recursive deletion, at three sizes, compared with Consul.

use super::cluster::{Cluster, System};
use crate::{
    costs::cpu_time,
    order::{VOTERS, http::Http, retry},
};
use anyhow::{Result, ensure};
use http::{Method, StatusCode};
use std::{
    path::Path,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// Maximum number of operations in a transaction.
const BATCH: usize = 64;
/// The time that the voters get to finish background work, such as a Raft snapshot, before their
/// CPU time is read.
const SETTLE: Duration = Duration::from_secs(1);

pub(super) async fn run(program: &Path, keys: usize) -> Result<()> {
    ensure!(keys >= 4, "--keys is {keys}; it must be at least 4");
    println!("==> {VOTERS} voters; one request deletes a tree of keys with 8-byte values");
    for system in [System::Thane(program), System::Consul] {
        let cluster = Cluster::start(system, VOTERS).await?;
        for count in [keys / 4, keys / 2, keys] {
            let (cpu, latency) = measure(&cluster, count).await?;
            println!(
                "    {:<20} {:>6.2} s of CPU time at the busiest voter, {:.1} µs per key; response \
                 after {:.2} s",
                format!("{}, {count} keys", system.name()),
                cpu.as_secs_f64(),
                cpu.as_secs_f64() * 1e6 / count as f64,
                latency.as_secs_f64(),
            );
        }
    }
    Ok(())
}

/// Creates and deletes a tree. Returns the highest CPU time of any voter, and the latency of the
/// request.
async fn measure(cluster: &Cluster, count: usize) -> Result<(Duration, Duration)> {
    let mut http = Http::to(cluster.ip(0)).await?;
    for first in (0..count).step_by(BATCH) {
        http.put_all(
            (first..count.min(first + BATCH)).map(|key| (format!("tree/{key}"), &b"12345678"[..])),
        )
        .await?;
    }
    let last_key = format!("/v1/kv/tree/{}?stale", count - 1);
    let before = cpu_times_once_applied(cluster, &last_key, StatusCode::OK).await?;
    let started = Instant::now();
    let response = http
        .send(Method::DELETE, "/v1/kv/tree/?recurse", String::new())
        .await?;
    let latency = started.elapsed();
    if let Err(error) = response.text() {
        // A slow deletion can time out and still be applied.
        println!("    the request failed: {error}");
    }
    let after = cpu_times_once_applied(cluster, &last_key, StatusCode::NOT_FOUND).await?;
    let spent = after
        .into_iter()
        .zip(before)
        .map(|(after, before)| after.saturating_sub(before));
    Ok((spent.max().unwrap_or_default(), latency))
}

/// Waits until every voter responds to a local read with this status, and returns the total CPU
/// time of each.
async fn cpu_times_once_applied(
    cluster: &Cluster,
    path: &str,
    expected: StatusCode,
) -> Result<Vec<Duration>> {
    for voter in 0..VOTERS {
        retry(|| async {
            let status = Http::to(cluster.ip(voter)).await?.get(path).await?.status;
            ensure!(
                status == expected,
                "{path} returned status {status} instead of {expected}"
            );
            Ok(())
        })
        .await?;
    }
    sleep(SETTLE).await;
    (0..VOTERS)
        .map(|voter| cpu_time(cluster.pid(voter).into_iter()))
        .collect()
}
