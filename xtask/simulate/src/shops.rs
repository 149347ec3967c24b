//! Shops on slow lines, and what their programs do. The budgets and the sweep of lines share this.

use crate::{
    cluster::{Cluster, Plan, persist},
    log::STORY,
    world::World,
};
use anyhow::{Context as _, Result, ensure};
use http::Method;
use serde_json::Value;
use std::{ops::Range, pin::pin, sync::Arc, time::Duration};
use thane_sim::SimRng;
use thane_wire::rpc::Request;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::Semaphore,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, sleep_until, timeout_at},
};
use xtask_workload::{agents::Agent, voters::VOTERS};

pub(crate) const WAN: &str = "-profile=wan";
pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Three voters, and this many shops.
pub(crate) fn with_shops(count: usize) -> Plan {
    let voters = ["a", "b", "c"].map(str::to_owned);
    let shops = (0..count).map(|n| format!("shop-{n}"));
    Plan::of(voters.into_iter().chain(shops))
}

pub(crate) async fn boot(world: &World, plan: &Plan) -> Result<Arc<Cluster>> {
    let cluster = Cluster::init(world, plan)?;
    cluster.boot(cluster.size()).await?;
    Ok(cluster)
}

/// Starts a data center, and five sites that are a cell each.
pub(crate) async fn boot_fleet(world: &World) -> Result<Arc<Cluster>> {
    let plan = Plan {
        has_cells: true,
        ..with_shops(5).flag(WAN)
    };
    let cluster = Cluster::init(world, &plan)?;
    cluster.boot(VOTERS).await?;
    for site in VOTERS..cluster.size() {
        cluster.start(site).await?;
        sleep(SECOND / 7).await;
    }
    Ok(cluster)
}

/// The mean number of bytes on the lines of these hosts while the work runs.
pub(crate) async fn traffic(
    cluster: &Cluster,
    hosts: Range<usize>,
    work: impl Future<Output = Result<()>>,
) -> Result<f64> {
    let total = || -> u64 { hosts.clone().map(|host| cluster.usage(host).bytes()).sum() };
    let before = total();
    work.await?;
    Ok((total() - before) as f64 / hosts.len() as f64)
}

/// The number of times that the first voter declares a member failed while the work runs.
pub(crate) async fn count_failures(
    cluster: &Arc<Cluster>,
    work: impl Future<Output = Result<()>>,
) -> Result<u32> {
    let mut link = cluster.agent(0).link().await?;
    let request = Request::Stream {
        filter: "member-failed".to_owned(),
        immediate: true,
    };
    link.ask(&request).await?;
    let mut work = pin!(work);
    let mut failures = 0;
    loop {
        tokio::select! {
            biased;
            result = &mut work => return result.map(|()| failures),
            event = link.next() => tracing::info!(target: STORY, "{:?}", event?),
        }
        failures += 1;
    }
}

/// The number of times that members have announced themselves to the first voter.
pub(crate) async fn announcements(cluster: &Arc<Cluster>) -> Result<u32> {
    let mut http = cluster.agent(0).http().await?;
    let metrics = http.get("/metrics").await?;
    let count = metrics
        .text()?
        .lines()
        .find_map(|line| line.strip_prefix("thane_alive_accepted_total "));
    Ok(count.context("the metric is missing")?.parse()?)
}

pub(crate) async fn idle(time: Duration) -> Result<()> {
    sleep(time).await;
    Ok(())
}

/// Runs the work this many times, once per period.
pub(crate) async fn steadily(
    period: Duration,
    count: u32,
    mut work: impl AsyncFnMut(u32) -> Result<()>,
) -> Result<()> {
    let began = Instant::now();
    for number in 0..count {
        work(number).await?;
        sleep_until(began + (number + 1) * period).await;
    }
    Ok(())
}

/// Random text, which differs for each number.
pub(crate) fn letters(number: u32, length: usize) -> Vec<u8> {
    let mut rng = SimRng::new(0, "values", number.into());
    (0..length).map(|_| b'0' + rng.below(64) as u8).collect()
}

pub(crate) async fn put(cluster: &Arc<Cluster>, path: &str, value: Vec<u8>) -> Result<()> {
    write(cluster, Method::PUT, path, value).await
}

pub(crate) async fn write(
    cluster: &Arc<Cluster>,
    method: Method,
    path: &str,
    value: Vec<u8>,
) -> Result<()> {
    write_at(cluster, 0, method, path, value).await
}

pub(crate) async fn write_at(
    cluster: &Arc<Cluster>,
    host: usize,
    method: Method,
    path: &str,
    value: Vec<u8>,
) -> Result<()> {
    let attempt = || async {
        let mut http = cluster.agent(host).http().await?;
        let response = http.send(method.clone(), path, value.clone()).await?;
        ensure!(response.status.is_success(), "{:?}", response.text());
        Ok(())
    };
    persist("the agent accepts a write", attempt).await
}

/// Publishes ten messages of 100 bytes a second.
pub(crate) async fn publish_steadily(cluster: &Arc<Cluster>, time: Duration) -> Result<()> {
    put(cluster, "/v1/thane/topics/orders", Vec::new()).await?;
    let path = "/v1/thane/topics/orders/messages";
    let publish = async |number| write(cluster, Method::POST, path, letters(number, 100)).await;
    steadily(SECOND / 10, 10 * time.as_secs() as u32, publish).await
}

/// Waits until a host's store has at least this many keys.
pub(crate) async fn wait_for_store(cluster: &Arc<Cluster>, host: usize, keys: u32) -> Result<()> {
    let has_keys = || async {
        let mut http = cluster.agent(host).http().await?;
        let status: Value = serde_json::from_slice(&http.get("/v1/thane/kv-status").await?.body)?;
        ensure!(status["keys"].as_u64() >= Some(keys.into()), "{status}");
        Ok(())
    };
    persist("the store has all keys", has_keys).await
}

/// Watches all consistent keys, so that the agent downloads each change.
pub(crate) async fn watch_all(agent: Agent) {
    watch(agent, "/v1/kv/?recurse&stale").await;
}

/// Repeats a blocking query. The path must have a query string.
pub(crate) async fn watch(agent: Agent, path: &str) {
    let mut index = 0;
    loop {
        let path = format!("{path}&index={index}");
        match async { agent.http().await?.get(&path).await }.await {
            Ok(response) if response.status.is_success() => index = response.index,
            _ => sleep(SECOND).await,
        }
    }
}

/// A program that holds a lock until it is dropped. Like the clients, it stops after two thirds of its
/// lease without a renewal.
#[derive(Debug)]
pub(crate) struct Job(JoinHandle<()>);

impl Job {
    /// The clients' default.
    pub(crate) const LEASE: Duration = Duration::from_secs(15);

    pub(crate) async fn start(
        cluster: &Arc<Cluster>,
        host: usize,
        lease: Duration,
    ) -> Result<Self> {
        let agent = cluster.agent(host);
        let acquire = || async {
            let began = Instant::now();
            let mut http = agent.http().await?;
            let path = format!("/v1/thane/sessions?lease={}s", lease.as_secs());
            let opened = http.send(Method::POST, &path, "").await?;
            let opened: Value = serde_json::from_str(opened.text()?)?;
            let session = opened["id"].as_str().context("the session has no ID")?;
            let path = format!("/v1/thane/locks/till-{session}?session={session}");
            http.send(Method::PUT, &path, "").await?.text()?;
            ensure!(began.elapsed() < lease / 3, "a renewal is overdue");
            Ok((format!("/v1/thane/sessions/{session}"), began))
        };
        let (path, mut renewed) = persist("the job gets its lock", acquire).await?;

        Ok(Self(tokio::spawn(async move {
            let renew = || async {
                let sent = Instant::now();
                let mut http = agent.http().await?;
                let status = http.send(Method::PUT, &path, "").await?.status;
                ensure!(status.is_success(), "the renewal returned {status}");
                Ok(sent)
            };
            loop {
                sleep_until(renewed + lease / 5).await;
                let renewal = persist("a renewal succeeds", renew);
                let Ok(Ok(sent)) = timeout_at(renewed + lease * 2 / 3, renewal).await else {
                    return tracing::info!(target: STORY, "the job has lost its lock");
                };
                renewed = sent;
            }
        })))
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.0.is_finished()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Another program's download, which fills a host's line until it is dropped.
#[derive(Debug)]
pub(crate) struct Download {
    _ends: JoinSet<Result<()>>,
}

impl Download {
    /// Starts a download that overflows the line's queue, as TCP does unless its receiver limits it.
    pub(crate) async fn start(cluster: &Cluster, host: usize) -> Result<Self> {
        Self::with_window(cluster, host, Semaphore::MAX_PERMITS).await
    }

    /// Starts a download that has at most this many bytes on their way.
    pub(crate) async fn with_window(cluster: &Cluster, host: usize, window: usize) -> Result<Self> {
        const CHUNK: [u8; 1448] = [0; 1448];
        const PORT: u16 = 9000;

        let net = &cluster.net;
        let listener = net.listen(cluster.name(host), PORT)?;
        let mut source = net
            .connect(cluster.name(0), cluster.name(host), PORT)
            .await?;
        let (mut sink, _) = listener.accept().await;
        let mut ends = JoinSet::new();
        let room = Arc::new(Semaphore::new(window.max(CHUNK.len())));
        let freed = Arc::clone(&room);
        ends.spawn(async move {
            loop {
                freed.add_permits(sink.read_exact(&mut CHUNK.clone()).await?);
            }
        });
        ends.spawn(async move {
            loop {
                room.acquire_many(CHUNK.len() as u32).await?.forget();
                source.write_all(&CHUNK).await?;
            }
        });
        Ok(Self { _ends: ends })
    }
}
