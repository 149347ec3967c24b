//! Situations in which real agents have disappointed their users, each reduced to one number.

use super::{
    activities::{host_name, watch_quiet_key},
    table::Reading,
};
use crate::{
    cluster::{Cluster, Plan, Stop, persist},
    world::World,
};
use anyhow::{Context as _, Result, ensure};
use http::Method;
use serde_json::Value;
use std::{ops::Range, pin::Pin, sync::Arc, time::Duration};
use thane::testing::Line;
use thane_sim::SimRng;
use tokio::{
    io::{self, AsyncReadExt as _},
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use xtask_workload::{flood::incompressible, voters::VOTERS};

const WAN: &str = "-profile=wan";
const SECOND: Duration = Duration::from_secs(1);

struct Scenario {
    name: &'static str,
    /// The unit of its number.
    unit: &'static str,
    /// The highest value that users should have to accept.
    goal: f64,
    /// The difference that chance can make.
    noise: f64,
    run: fn(World) -> Measuring,
}

type Measuring = Pin<Box<dyn Future<Output = Result<f64>>>>;

const SCENARIOS: [Scenario; 7] = [
    Scenario {
        name: "idle-device",
        unit: "bytes-per-second",
        goal: 200.0,
        noise: 0.0,
        run: |world| Box::pin(idle_device(world)),
    },
    Scenario {
        name: "store-write",
        unit: "bytes",
        goal: 2200.0,
        noise: 0.0,
        run: |world| Box::pin(store_write(world)),
    },
    Scenario {
        name: "unused-keys",
        unit: "kilobytes",
        goal: 2000.0,
        noise: 0.0,
        run: |world| Box::pin(unused_keys(world)),
    },
    Scenario {
        name: "slow-load",
        unit: "seconds",
        goal: 120.0,
        noise: 10.0,
        run: |world| Box::pin(slow_load(world)),
    },
    Scenario {
        name: "download",
        unit: "lost-locks",
        goal: 0.0,
        noise: 0.0,
        run: |world| Box::pin(download(world)),
    },
    Scenario {
        name: "restart-storm",
        unit: "times-idle",
        goal: 3.0,
        noise: 2.0,
        run: |world| Box::pin(restart_storm(world)),
    },
    Scenario {
        name: "voter-restarts",
        unit: "busiest-percent",
        goal: 60.0,
        noise: 10.0,
        run: |world| Box::pin(voter_restarts(world)),
    },
];

impl Scenario {
    fn row(&self) -> String {
        format!("scenario/{}/{}", self.name, self.unit)
    }
}

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    SCENARIOS.iter().map(|scenario| scenario.name)
}

/// The goal of the scenario in this row.
pub(super) fn goal(row: &str) -> Option<f64> {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.row() == row);
    scenario.map(|scenario| scenario.goal)
}

pub(super) async fn measure(world: &World, name: &str) -> Result<Vec<Reading>> {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name);
    let known = || names().collect::<Vec<_>>().join(", ");
    let scenario = scenario.with_context(|| format!("the scenarios are {}", known()))?;
    Ok(vec![Reading {
        name: scenario.row(),
        members: None,
        value: (scenario.run)(world.clone()).await?,
        noise: scenario.noise,
    }])
}

/// Three voters, and this many shops.
fn with_shops(count: usize) -> Plan {
    let voters = ["a", "b", "c"].map(str::to_owned);
    Plan::of(
        voters
            .into_iter()
            .chain((0..count).map(|n| format!("shop-{n}"))),
    )
}

async fn boot(world: &World, plan: &Plan) -> Result<Arc<Cluster>> {
    let cluster = Cluster::init(world, plan)?;
    cluster.boot(cluster.size()).await?;
    Ok(cluster)
}

/// The mean number of bytes on the lines of these hosts while the work runs.
async fn traffic(
    cluster: &Cluster,
    hosts: Range<usize>,
    work: impl Future<Output = Result<()>>,
) -> Result<f64> {
    let total = || {
        hosts
            .clone()
            .map(|host| cluster.usage(host).bytes())
            .sum::<u64>()
    };
    let before = total();
    work.await?;
    Ok((total() - before) as f64 / hosts.len() as f64)
}

async fn idle(time: Duration) -> Result<()> {
    sleep(time).await;
    Ok(())
}

async fn put(cluster: &Arc<Cluster>, path: &str, value: Vec<u8>) -> Result<()> {
    let attempt = || async {
        let mut http = cluster.agent(0).http().await?;
        let response = http.send(Method::PUT, path, value.clone()).await?;
        ensure!(response.status.is_success(), "{:?}", response.text());
        Ok(())
    };
    persist("the first voter accepts a write", attempt).await
}

/// The traffic of a device on which nothing uses keys or locks.
async fn idle_device(world: World) -> Result<f64> {
    let cluster = boot(&world, &with_shops(3).flag(WAN)).await?;
    sleep(70 * SECOND).await;
    // A new agent still has some work to do, so the quietest period counts.
    let mut lowest = f64::MAX;
    for _ in 0..4 {
        let bytes = traffic(&cluster, VOTERS..cluster.size(), idle(30 * SECOND)).await?;
        lowest = lowest.min(bytes / 30.0);
    }
    Ok(lowest)
}

/// The traffic that a write of 100 bytes to the store causes on each device's line.
async fn store_write(world: World) -> Result<f64> {
    const WRITES: u32 = 40;

    let cluster = boot(&world, &with_shops(7).flag(WAN)).await?;
    let shops = VOTERS..cluster.size();
    sleep(20 * SECOND).await;
    let quiet = traffic(&cluster, shops.clone(), idle(WRITES * SECOND)).await?;
    let writes = async {
        let began = Instant::now();
        let mut rng = SimRng::new(0, "values", 0);
        for number in 0..WRITES {
            let letters = (0..100).map(|_| b'0' + rng.below(64) as u8);
            let path = format!("/v1/thane/kv/load/{}", number % 5);
            put(&cluster, &path, letters.collect()).await?;
            sleep_until(began + (number + 1) * SECOND).await;
        }
        Ok(())
    };
    Ok((traffic(&cluster, shops, writes).await? - quiet) / f64::from(WRITES))
}

/// The traffic of a device that starts while the voters hold 8 MB of keys, which it never reads.
async fn unused_keys(world: World) -> Result<f64> {
    let cluster = boot(&world, &with_shops(1)).await?;
    let device = VOTERS;
    cluster.stop(device, Stop::Terminate).await?;
    for number in 0..20 {
        let path = format!("/v1/kv/vault/{number}");
        put(&cluster, &path, incompressible(400_000)).await?;
    }
    let start = async {
        cluster.start(device).await?;
        idle(40 * SECOND).await
    };
    Ok(traffic(&cluster, device..device + 1, start).await? / 1000.0)
}

/// The time until a restarted device can read 200 kB of keys, which its line carries in 25 s.
async fn slow_load(world: World) -> Result<f64> {
    /// The result if no read succeeds.
    const GIVE_UP: Duration = Duration::from_secs(240);

    let cluster = boot(&world, &with_shops(2).flag(WAN)).await?;
    let device = VOTERS;
    cluster.stop(device, Stop::Terminate).await?;
    for number in 0..20 {
        let path = format!("/v1/kv/prices/{number}");
        put(&cluster, &path, incompressible(10_000)).await?;
    }
    cluster.set_line(device, Line::kilobits(64));
    let began = Instant::now();
    cluster.start(device).await?;
    let read = || async {
        let mut http = cluster.agent(device).http().await?;
        http.get("/v1/kv/prices/?recurse").await?.text().map(drop)
    };
    timeout(GIVE_UP, persist("the keys can be read", read))
        .await
        .ok();
    Ok(began.elapsed().as_secs_f64())
}

/// Whether a job loses its lock while another program's download queues 3 s on its line.
async fn download(world: World) -> Result<f64> {
    const LEASE: Duration = Duration::from_secs(15);
    const PORT: u16 = 9000;

    let cluster = boot(&world, &with_shops(1).flag(WAN)).await?;
    let device = VOTERS;
    let mut http = cluster.agent(device).http().await?;
    let opened = http
        .send(Method::POST, "/v1/thane/sessions?lease=15s", "")
        .await?;
    let opened: Value = serde_json::from_slice(&opened.body)?;
    let session = opened["id"].as_str().context("the session has no ID")?;
    let acquire = format!("/v1/thane/locks/till?session={session}");
    http.send(Method::PUT, &acquire, "").await?.text()?;
    cluster.set_line(device, Line::kilobits(256).queue(3 * SECOND));

    let net = &cluster.net;
    let listener = net.listen(cluster.name(device), PORT)?;
    let mut source = net
        .connect(cluster.name(0), cluster.name(device), PORT)
        .await?;
    let (mut sink, _) = listener.accept().await;
    let mut programs = JoinSet::new();
    programs.spawn(async move { io::copy(&mut sink, &mut io::sink()).await });
    programs.spawn(async move {
        sleep(10 * SECOND).await;
        io::copy(&mut io::repeat(0).take(u64::MAX), &mut source).await
    });

    // The holder stops after two thirds of its lease without a renewal, as the clients do.
    let end = Instant::now() + 70 * SECOND;
    let path = format!("/v1/thane/sessions/{session}");
    let mut renewed = Instant::now();
    while Instant::now() < end {
        sleep_until(renewed + LEASE / 5).await;
        let renew = || async {
            let sent = Instant::now();
            let mut http = cluster.agent(device).http().await?;
            let status = http.send(Method::PUT, &path, "").await?.status;
            ensure!(status.is_success(), "the renewal returned {status}");
            Ok(sent)
        };
        match timeout_at(
            renewed + LEASE * 2 / 3,
            persist("a renewal succeeds", renew),
        )
        .await
        {
            Ok(sent) => renewed = sent?,
            Err(_elapsed) => return Ok(1.0),
        }
    }
    Ok(0.0)
}

/// The traffic of 12 shops at 64 kbit/s among 30 members, two minutes after one shop has restarted,
/// as a multiple of their idle traffic.
async fn restart_storm(world: World) -> Result<f64> {
    let mut plan = with_shops(12);
    plan.names.extend((0..15).map(|n| format!("office-{n}")));
    let cluster = boot(&world, &plan).await?;
    let shops = VOTERS..VOTERS + 12;
    sleep(20 * SECOND).await;
    for shop in shops.clone() {
        cluster.set_line(shop, Line::kilobits(64).queue(SECOND));
    }
    let quiet = traffic(&cluster, shops.clone(), idle(15 * SECOND)).await?;
    cluster.stop(shops.start, Stop::Terminate).await?;
    cluster.start(shops.start).await?;
    sleep(120 * SECOND).await;
    let late = traffic(&cluster, shops, idle(15 * SECOND)).await?;
    tracing::info!(target: crate::log::STORY, "bytes in 15 s: {quiet:.0} before, {late:.0} after");
    Ok(late / quiet)
}

/// The busiest voter's share of the work for 36 members, after the voters have restarted in turn.
async fn voter_restarts(world: World) -> Result<f64> {
    let cluster = boot(&world, &Plan::of((0..39).map(host_name))).await?;
    let _watchers: JoinSet<_> = (VOTERS..cluster.size())
        .map(|host| watch_quiet_key(cluster.agent(host)))
        .collect();
    for voter in 0..VOTERS {
        cluster.stop(voter, Stop::Terminate).await?;
        cluster.start(voter).await?;
        sleep(10 * SECOND).await;
    }
    sleep(60 * SECOND).await;

    let sent = || [0, 1, 2].map(|voter| cluster.usage(voter).bytes_sent as f64);
    let before = sent();
    for _ in 0..30 {
        put(&cluster, "/v1/kv/ready", incompressible(400)).await?;
        sleep(SECOND / 10).await;
    }
    let after = sent();
    let shares = [0, 1, 2].map(|voter| after[voter] - before[voter]);
    Ok(100.0 * shares.into_iter().fold(0.0, f64::max) / shares.into_iter().sum::<f64>())
}
