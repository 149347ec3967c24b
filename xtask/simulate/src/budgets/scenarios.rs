//! Situations in which real agents have disappointed their users, each reduced to one number.

use super::{
    activities::{host_name, watch_quiet_key},
    table::Reading,
};
use crate::{
    cluster::{Cluster, Plan, Stop, persist},
    shops::{
        Download, Job, SECOND, WAN, boot, boot_fleet, count_failures, idle, letters,
        publish_steadily, put, steadily, traffic, wait_for_store, watch, watch_all, with_shops,
        write, write_at,
    },
    world::World,
};
use anyhow::{Context as _, Result, ensure};
use http::Method;
use std::{pin::Pin, sync::Arc, time::Duration};
use thane::testing::Line;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use xtask_workload::{
    flood::{Flood, Load, incompressible},
    voters::{VOTERS, status},
};

const MILLISECOND: Duration = Duration::from_millis(1);
/// The slowest line that the manual promises to support.
const SLOWEST: Line = Line::kilobits(64).queue(Duration::from_secs(3));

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

const SCENARIOS: [Scenario; 21] = [
    Scenario {
        name: "idle-device",
        unit: "bytes-per-second",
        goal: 150.0,
        noise: 0.0,
        run: |world| Box::pin(idle_device(world, Line::LAN)),
    },
    Scenario {
        name: "idle-mobile",
        unit: "bytes-per-second",
        goal: 200.0,
        noise: 0.0,
        run: |world| Box::pin(idle_mobile(world)),
    },
    Scenario {
        name: "idle-watcher",
        unit: "bytes-per-second",
        goal: 350.0,
        noise: 0.0,
        run: |world| Box::pin(idle_watcher(world)),
    },
    Scenario {
        name: "idle-gateway",
        unit: "bytes-per-second",
        goal: 300.0,
        noise: 0.0,
        run: |world| Box::pin(idle_gateway(world)),
    },
    Scenario {
        name: "store-write",
        unit: "bytes",
        goal: 2000.0,
        noise: 0.0,
        run: |world| Box::pin(store_write(world)),
    },
    Scenario {
        name: "store-wear",
        unit: "commits-per-write",
        goal: 0.25,
        noise: 0.0,
        run: |world| Box::pin(store_wear(world)),
    },
    Scenario {
        name: "shared-key",
        unit: "bytes",
        goal: 3000.0,
        noise: 0.0,
        run: |world| Box::pin(shared_key(world)),
    },
    Scenario {
        name: "store-catch-up",
        unit: "seconds",
        goal: 120.0,
        noise: 10.0,
        run: |world| Box::pin(store_catch_up(world)),
    },
    Scenario {
        name: "busy-topic",
        unit: "failures",
        goal: 0.0,
        noise: 0.0,
        run: |world| Box::pin(busy_topic(world)),
    },
    Scenario {
        name: "busy-store",
        unit: "failures",
        goal: 0.0,
        noise: 0.0,
        run: |world| Box::pin(busy_store(world)),
    },
    Scenario {
        name: "burst",
        unit: "failures",
        goal: 0.0,
        noise: 0.0,
        run: |world| Box::pin(burst(world)),
    },
    Scenario {
        name: "mixed-burst",
        unit: "failures",
        goal: 0.0,
        noise: 0.0,
        run: |world| Box::pin(mixed_burst(world)),
    },
    Scenario {
        name: "first-join",
        unit: "kilobytes",
        goal: 200.0,
        noise: 20.0,
        run: |world| Box::pin(first_join(world)),
    },
    Scenario {
        name: "missed-events",
        unit: "seconds",
        goal: 45.0,
        noise: 10.0,
        run: |world| Box::pin(missed_events(world)),
    },
    Scenario {
        name: "slow-voter",
        unit: "failures",
        goal: 0.0,
        noise: 0.0,
        run: |world| Box::pin(slow_voter(world)),
    },
    Scenario {
        name: "slow-election",
        unit: "lost-locks",
        goal: 0.0,
        noise: 0.0,
        run: |world| Box::pin(slow_election(world)),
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

/// The traffic of a device on which nothing uses keys or locks.
async fn idle_device(world: World, line: Line) -> Result<f64> {
    let cluster = boot(&world, &with_shops(3).flag(WAN)).await?;
    (VOTERS..cluster.size()).for_each(|shop| cluster.set_line(shop, line));
    idle_rate(&cluster).await
}

/// The same, with round trips of 80 to 400 ms to the data center.
async fn idle_mobile(world: World) -> Result<f64> {
    let line = Line::kilobits(2000).delay(40 * MILLISECOND);
    idle_device(world, line.jitter(160 * MILLISECOND)).await
}

/// The traffic of a device that watches a consistent key which never changes.
async fn idle_watcher(world: World) -> Result<f64> {
    let cluster = boot(&world, &with_shops(3).flag(WAN)).await?;
    let _watchers: JoinSet<_> = (VOTERS..cluster.size())
        .map(|shop| watch(cluster.agent(shop), "/v1/kv/ready?wait=5m"))
        .collect();
    idle_rate(&cluster).await
}

/// The traffic of a site that is a cell of one gateway.
async fn idle_gateway(world: World) -> Result<f64> {
    idle_rate(&boot_fleet(&world).await?).await
}

/// The mean traffic of a shop, once the work that follows a start is done.
async fn idle_rate(cluster: &Arc<Cluster>) -> Result<f64> {
    const WINDOW: Duration = Duration::from_secs(600);

    sleep(120 * SECOND).await;
    let bytes = traffic(cluster, VOTERS..cluster.size(), idle(WINDOW)).await?;
    Ok(bytes / WINDOW.as_secs_f64())
}

/// The number of writes whose mean cost is measured.
const WRITES: u32 = 60;

/// Writes 100 bytes to one of five keys below this path, once per period.
async fn write_steadily(
    cluster: &Arc<Cluster>,
    path: &str,
    period: Duration,
    count: u32,
) -> Result<()> {
    let write = async |number: u32| {
        put(
            cluster,
            &format!("{path}/{}", number % 5),
            letters(number, 100),
        )
        .await
    };
    steadily(period, count, write).await
}

/// The traffic that one of these writes adds to each shop's line.
async fn write_cost(cluster: &Arc<Cluster>, path: &str, period: Duration) -> Result<f64> {
    let shops = VOTERS..cluster.size();
    sleep(120 * SECOND).await;
    let quiet = traffic(cluster, shops.clone(), idle(WRITES * period)).await?;
    let writes = write_steadily(cluster, path, period, WRITES);
    Ok((traffic(cluster, shops, writes).await? - quiet) / f64::from(WRITES))
}

/// The traffic that a write to the store causes on each device's line.
async fn store_write(world: World) -> Result<f64> {
    let cluster = boot(&world, &with_shops(7).flag(WAN)).await?;
    write_cost(&cluster, "/v1/thane/kv/load", SECOND).await
}

/// The writes to a device's disk for each write to the store. Each one wears a page of 4 kB.
async fn store_wear(world: World) -> Result<f64> {
    let cluster = boot(&world, &with_shops(3).flag(WAN)).await?;
    sleep(20 * SECOND).await;
    let before = cluster.usage(VOTERS);
    write_steadily(&cluster, "/v1/thane/kv/load", SECOND, WRITES).await?;
    Ok((cluster.usage(VOTERS) - before).commits as f64 / f64::from(WRITES))
}

/// The traffic that a change of a shared key causes on each site's line.
async fn shared_key(world: World) -> Result<f64> {
    let cluster = boot_fleet(&world).await?;
    let cost = write_cost(&cluster, "/v1/thane/shared/load", 10 * SECOND).await?;
    let mut http = cluster.agent(VOTERS).http().await?;
    let value = http
        .get(&format!("/v1/thane/shared/load/{}?raw", (WRITES - 1) % 5))
        .await?;
    ensure!(
        value.body == letters(WRITES - 1, 100),
        "a site lacks the last change"
    );
    Ok(cost)
}

/// The time until a restarted device has 300 kB of the store, which its line carries in 40 s.
async fn store_catch_up(world: World) -> Result<f64> {
    const KEYS: u32 = 300;

    let cluster = boot(&world, &with_shops(3)).await?;
    let device = VOTERS;
    cluster.stop(device, Stop::Terminate).await?;
    for number in 0..KEYS {
        let path = format!("/v1/thane/kv/prices/{number}");
        put(&cluster, &path, letters(number, 1000)).await?;
    }
    cluster.set_line(device, SLOWEST);
    sleep(5 * SECOND).await;
    let began = Instant::now();
    cluster.start(device).await?;
    wait_for_store(&cluster, device, KEYS).await?;
    Ok(began.elapsed().as_secs_f64())
}

/// The failures of members and of a job on a slow host, while the load runs.
async fn failures_under_load(
    world: World,
    slow_host: usize,
    load: impl AsyncFnOnce(&Arc<Cluster>) -> Result<()>,
) -> Result<f64> {
    let cluster = boot(&world, &with_shops(3)).await?;
    let job = Job::start(&cluster, slow_host, Job::LEASE).await?;
    sleep(5 * SECOND).await;
    cluster.set_line(slow_host, SLOWEST);
    sleep(10 * SECOND).await;
    let work = async {
        load(&cluster).await?;
        idle(10 * SECOND).await
    };
    let failures = count_failures(&cluster, work).await?;
    Ok(f64::from(failures + u32::from(job.has_stopped())))
}

/// Ten messages of 100 bytes a second, which is an eighth of what the device's line carries.
async fn busy_topic(world: World) -> Result<f64> {
    let load = async |cluster: &Arc<Cluster>| publish_steadily(cluster, 60 * SECOND).await;
    failures_under_load(world, VOTERS, load).await
}

/// The same load on the store.
async fn busy_store(world: World) -> Result<f64> {
    let load = async |cluster: &Arc<Cluster>| {
        write_steadily(cluster, "/v1/thane/kv/load", SECOND / 10, 600).await
    };
    failures_under_load(world, VOTERS, load).await
}

/// Large values in the store and a topic, at several times the line's rate.
async fn burst(world: World) -> Result<f64> {
    let load = async |cluster: &Arc<Cluster>| {
        put(cluster, "/v1/thane/topics/news", Vec::new()).await?;
        let write_both = async |number| {
            let value = letters(number, 13_500);
            put(
                cluster,
                &format!("/v1/thane/kv/large/{number}"),
                value.clone(),
            )
            .await?;
            write(
                cluster,
                Method::POST,
                "/v1/thane/topics/news/messages",
                value,
            )
            .await
        };
        steadily(SECOND / 2, 24, write_both).await?;
        wait_for_store(cluster, VOTERS, 24).await?;
        idle(60 * SECOND).await
    };
    failures_under_load(world, VOTERS, load).await
}

/// Events, messages and writes from every voter, at eight times the line's rate in all. Each sender
/// and layer has its own streams and packets, whose limits must not add up to more than the line.
async fn mixed_burst(world: World) -> Result<f64> {
    let load = async |cluster: &Arc<Cluster>| {
        put(cluster, "/v1/thane/topics/news", Vec::new()).await?;
        let write_all = async |number: u32| {
            let voter = number as usize % VOTERS;
            let key = format!("/v1/thane/kv/prices/{}", number % 150);
            for (method, path, bytes) in [
                (Method::POST, "/v1/thane/events/sale?coalesce=false", 400),
                (Method::POST, "/v1/thane/topics/news/messages", 1000),
                (Method::PUT, &key, 1000),
            ] {
                write_at(cluster, voter, method, path, letters(number, bytes)).await?;
            }
            Ok(())
        };
        steadily(SECOND / 25, 1000, write_all).await
    };
    failures_under_load(world, VOTERS, load).await
}

/// The traffic of a new device on a slow line in its first 40 s.
async fn first_join(world: World) -> Result<f64> {
    let cluster = Cluster::init(&world, &with_shops(1).flag(WAN))?;
    cluster.boot(VOTERS).await?;
    sleep(3 * SECOND).await;
    let device = VOTERS;
    cluster.set_line(device, SLOWEST);
    let start = async {
        cluster.start(device).await?;
        idle(40 * SECOND).await
    };
    Ok(traffic(&cluster, device..device + 1, start).await? / 1000.0)
}

/// The time until a device on a slow line can write again, after it has missed as many events as
/// members remember. It must receive them, and must not be declared failed meanwhile.
async fn missed_events(world: World) -> Result<f64> {
    const EVENTS: &str = "/v1/thane/events/sale?coalesce=false";

    let cluster = boot(&world, &with_shops(3)).await?;
    let device = VOTERS;
    cluster.stop(device, Stop::Kill).await?;
    let send = |number| write(&cluster, Method::POST, EVENTS, letters(number, 400));
    steadily(SECOND / 50, 512, send).await?;
    sleep(60 * SECOND).await;
    cluster.set_line(device, SLOWEST);

    let began = Instant::now();
    let mut unusable = Duration::ZERO;
    let failures = count_failures(&cluster, async {
        cluster.start(device).await?;
        let write = || write_at(&cluster, device, Method::PUT, "/v1/kv/back", Vec::new());
        persist("the device can write", write).await?;
        unusable = began.elapsed();
        // One copy of the events takes about 30 s, so this leaves no time for a second one.
        idle(40 * SECOND).await
    });
    let failures = failures.await?;
    ensure!(failures == 0, "{failures} members were declared failed");

    let mut http = cluster.agent(device).http().await?;
    let listed = http.send(Method::GET, "/v1/event/list", "").await?;
    let listed: Vec<serde_json::Value> = serde_json::from_slice(&listed.body)?;
    // The list holds no more than this.
    ensure!(listed.len() == 256, "it has {} events", listed.len());
    Ok(unusable.as_secs_f64())
}

/// A steady load on the consistent keys, with a voter on the slow line.
async fn slow_voter(world: World) -> Result<f64> {
    let load = async |cluster: &Arc<Cluster>| {
        write_steadily(cluster, "/v1/kv/load", SECOND / 10, 600).await
    };
    failures_under_load(world, VOTERS - 1, load).await
}

/// Whether a job loses a short lease in three elections, while its agent downloads large values for a
/// watcher.
async fn slow_election(world: World) -> Result<f64> {
    const LEASE: Duration = Duration::from_secs(6);
    const LOAD: Load = Load {
        writers: 1,
        value_bytes: 200_000,
        pause: Duration::from_secs(2),
    };

    let cluster = boot(&world, &with_shops(2)).await?;
    let device = VOTERS;
    let job = Job::start(&cluster, device, LEASE).await?;
    let _flood = Flood::start(&cluster.agent(device + 1), LOAD);
    let _watcher = JoinSet::from_iter([watch_all(cluster.agent(device))]);
    cluster.set_line(device, Line::kilobits(256).queue(3 * SECOND));
    for _ in 0..3 {
        sleep(10 * SECOND).await;
        let find_leader = || async {
            let status = status(&cluster.agent(0)).await?;
            let leads = |host: &usize| {
                let mut voters = status.iter();
                voters.any(|it| it.member == cluster.name(*host) && it.state == "leads")
            };
            (0..VOTERS).find(leads).context("no voter leads")
        };
        let leader = persist("the voters have a leader", find_leader).await?;
        cluster.stop(leader, Stop::Terminate).await?;
        cluster.start(leader).await?;
        sleep(40 * SECOND).await;
    }
    Ok(f64::from(u8::from(job.has_stopped())))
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

/// The number of 12 shops whose job loses its lock while another program's download queues 3 s on
/// the line. A download overflows the queue now and then, so it takes many to hit a renewal.
async fn download(world: World) -> Result<f64> {
    const SHOPS: usize = 12;

    let cluster = boot(&world, &with_shops(SHOPS).flag(WAN)).await?;
    let shops = VOTERS..VOTERS + SHOPS;
    let mut jobs = Vec::new();
    for shop in shops.clone() {
        jobs.push(Job::start(&cluster, shop, Job::LEASE).await?);
        cluster.set_line(shop, Line::kilobits(256).queue(3 * SECOND));
    }
    sleep(10 * SECOND).await;
    let mut downloads = Vec::new();
    for shop in shops {
        downloads.push(Download::start(&cluster, shop).await?);
    }
    sleep(60 * SECOND).await;
    Ok(jobs.iter().filter(|job| job.has_stopped()).count() as f64)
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
