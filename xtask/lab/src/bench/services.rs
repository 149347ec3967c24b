//! `cargo xtask bench services`: runs the same workload on a Thane cluster and a Consul cluster, in
//! turn.

pub(super) mod acl;
mod client;
mod cluster;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::client::{Http, ask_dns};
use self::cluster::{Cluster, Kind};
use super::table::short;
use crate::{Outcome, arguments::Arguments, clients, order};

/// The number of registered services while the cost per response is measured.
const SERVICES: usize = 1000;
/// The number of concurrent clients in that measurement.
const ASKING: usize = 16;
/// How long those clients send requests.
const TIME: Duration = Duration::from_secs(4);
/// The number of clients that block on one service.
const WAITING: usize = 5000;
/// The number of repeats of short measurements.
const REPEATS: usize = 11;
/// The number of times that an agent is killed.
const KILLS: usize = 5;
/// The timeout for every step.
const PATIENCE: Duration = Duration::from_secs(60);

/// One result. Both clusters produce the same figures in the same order.
#[derive(Debug)]
struct Figure {
    what: &'static str,
    unit: &'static str,
    value: f64,
}

pub(super) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let rounds = arguments.value("--rounds", 1)?;
    let given = arguments.value("--program", String::new())?;
    arguments.finish()?;
    ensure!(rounds > 0, "--rounds must be at least 1");
    let consul = clients::program("consul")?
        .context("`consul` is not installed, and is required for the comparison")?;
    let thane = order::program(&given)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut samples = [Vec::new(), Vec::new()];
    for round in 1..=rounds {
        for (kind, program) in [(Kind::Consul, &consul), (Kind::Thane, &thane)] {
            println!("==> {kind:?}, round {round} of {rounds}");
            let mut cluster = Cluster::start(kind, program)?;
            samples[kind as usize].push(runtime.block_on(measure(&mut cluster))?);
        }
    }
    println!(
        "    {:<58}{:>10}{:>10}{:>14}",
        "", "Consul", "Thane", "Thane/Consul"
    );
    for (at, Figure { what, unit, .. }) in samples[0][0].iter().enumerate() {
        let [consul, thane] = samples
            .each_ref()
            .map(|rounds| median(rounds.iter().map(|figures| figures[at].value)));
        let what = format!("{what}, {unit}");
        println!(
            "    {what:<58}{:>10}{:>10}{:>14}",
            short(consul),
            short(thane),
            short(thane / consul)
        );
    }
    Ok(Outcome::Held)
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<_> = values.collect();
    sorted.sort_unstable_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

async fn measure(cluster: &mut Cluster) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    let mut add = |what, unit, value| figures.push(Figure { what, unit, value });
    let (seen, woken) = registrations(cluster).await?;
    add(
        "registered, until another agent answers with it",
        "ms",
        seen,
    );
    add(
        "registered, until a blocked query there returns",
        "ms",
        woken,
    );
    add(
        "an agent is killed, until its service is gone elsewhere",
        "s",
        killed(cluster).await?,
    );
    let Costs {
        health,
        dns,
        memory,
    } = costs(cluster).await?;
    add("processor time of a health answer", "µs", health);
    add("processor time of a DNS answer", "µs", dns);
    add("memory of an agent with 1,000 services", "MiB", memory);
    let Crowd { memory, last } = crowd(cluster).await?;
    add("memory that 5,000 blocked queries add", "MiB", memory);
    add(
        "a change, until the last of them has its answer",
        "ms",
        last,
    );
    Ok(figures)
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

fn health(service: &str) -> String {
    format!("/v1/health/service/{service}?passing")
}

/// Registers services on one agent, and queries another. Returns the median milliseconds until the
/// second agent has a service, and until a blocking query there returns it.
async fn registrations(cluster: &Cluster) -> Result<(f64, f64)> {
    let mut here = Http::connect(cluster.registers()).await?;
    let mut there = Http::connect(cluster.answers()).await?;
    // Both systems are slower just after startup.
    sleep(Duration::from_secs(3)).await;
    let mut seen = Vec::new();
    let mut woken = Vec::new();
    for round in 0..REPEATS {
        let name = format!("new-{round}");
        let path = health(&name);
        let mut index = there.get(&path).await?.index;
        let mut waiting = Http::connect(cluster.answers()).await?;
        let wanted = path.clone();
        let waits = tokio::spawn(async move {
            loop {
                let answer = waiting
                    .get(&format!("{wanted}&index={index}&wait=30s"))
                    .await?;
                if !answer.is_empty() {
                    return anyhow::Ok(Instant::now());
                }
                index = answer.index;
            }
        });
        sleep(Duration::from_millis(100)).await;
        let begun = Instant::now();
        here.register(&name, &json!({ "Name": name })).await?;
        there.wait_until(&path, false).await?;
        seen.push(millis(begun.elapsed()));
        woken.push(millis(
            timeout(PATIENCE, waits).await???.duration_since(begun),
        ));
        here.deregister(&name).await?;
    }
    Ok((median(seen.into_iter()), median(woken.into_iter())))
}

/// Kills an agent that has a service. Returns the median seconds until another agent stops
/// returning the service.
async fn killed(cluster: &mut Cluster) -> Result<f64> {
    let mut there = Http::connect(cluster.answers()).await?;
    let mut times = Vec::new();
    for round in 0..KILLS {
        let name = format!("lost-{round}");
        Http::connect(cluster.victim())
            .await?
            .register(&name, &json!({ "Name": name }))
            .await?;
        there.wait_until(&health(&name), false).await?;
        // Vary the delay, so that kills fall at different points between probes.
        sleep(Duration::from_millis(2000 + 370 * round as u64 % 1000)).await;
        cluster.kill_victim();
        let begun = Instant::now();
        there.wait_until(&health(&name), true).await?;
        times.push(begun.elapsed().as_secs_f64());
        cluster.revive_victim()?;
    }
    Ok(median(times.into_iter()))
}

/// The CPU time per response across all agents in µs, and the memory of one agent in MiB.
struct Costs {
    health: f64,
    dns: f64,
    memory: f64,
}

async fn costs(cluster: &Cluster) -> Result<Costs> {
    let mut here = Http::connect(cluster.registers()).await?;
    for service in 0..SERVICES {
        let name = format!("s{service}");
        let definition = json!({ "Name": name, "Port": 1000 + service, "Tags": ["v1", "blue"] });
        here.register(&name, &definition).await?;
    }
    let mut there = Http::connect(cluster.answers()).await?;
    there
        .wait_until(&health(&format!("s{}", SERVICES - 1)), false)
        .await?;
    sleep(Duration::from_secs(2)).await;
    let memory = cluster.memory_of_registering()?;

    let before = cluster.cpu_time()?;
    let until = Instant::now() + TIME;
    let mut work = JoinSet::new();
    for _ in 0..ASKING {
        let mut http = Http::connect(cluster.answers()).await?;
        work.spawn(async move {
            let mut count = 0_u32;
            let path = health("s5");
            while Instant::now() < until {
                ensure!(!http.get(&path).await?.is_empty(), "a service is missing");
                count += 1;
            }
            Ok(count)
        });
    }
    let health = cluster.cost_of_each(before, total(work).await?)?;

    let before = cluster.cpu_time()?;
    let until = Instant::now() + TIME;
    let mut work = JoinSet::new();
    for _ in 0..ASKING {
        work.spawn(ask_dns(cluster.answers(), "s5.service.consul", until));
    }
    let dns = cluster.cost_of_each(before, total(work).await?)?;

    for service in 0..SERVICES {
        here.deregister(&format!("s{service}")).await?;
    }
    Ok(Costs {
        health,
        dns,
        memory,
    })
}

async fn total(mut work: JoinSet<Result<u32>>) -> Result<u32> {
    let mut total = 0;
    while let Some(count) = work.join_next().await {
        total += count??;
    }
    ensure!(total > 0, "no responses were received");
    Ok(total)
}

/// The memory that many blocking clients cost across all agents in MiB, and the milliseconds until
/// the last client gets its response.
struct Crowd {
    memory: f64,
    last: f64,
}

async fn crowd(cluster: &Cluster) -> Result<Crowd> {
    let mut here = Http::connect(cluster.registers()).await?;
    here.register("busy", &json!({ "Name": "busy" })).await?;
    let mut there = Http::connect(cluster.answers()).await?;
    there.wait_until(&health("busy"), false).await?;
    sleep(Duration::from_secs(1)).await;
    let path = format!(
        "{}&index={}&wait=120s",
        health("busy"),
        there.get(&health("busy")).await?.index
    );
    let before = cluster.memory()?;
    let mut work = JoinSet::new();
    for client in 0..WAITING {
        let mut http = Http::connect(cluster.answers()).await?;
        let path = path.clone();
        work.spawn(async move { anyhow::Ok((client, http.get(&path).await?, Instant::now())) });
    }
    sleep(Duration::from_secs(3)).await;
    let memory = cluster.memory()? - before;
    let begun = Instant::now();
    here.register("busy", &json!({ "Name": "busy", "Tags": ["new"] }))
        .await?;
    let mut answered = BTreeSet::new();
    let mut last = begun;
    while let Some(answer) = timeout(PATIENCE, work.join_next()).await? {
        let (client, answer, at) = answer??;
        ensure!(
            at > begun && answer.contains("new"),
            "a query returned without a change"
        );
        answered.insert(client);
        last = last.max(at);
    }
    ensure!(
        answered.len() == WAITING,
        "{} of {WAITING} queries were answered",
        answered.len()
    );
    Ok(Crowd {
        memory,
        last: millis(last - begun),
    })
}
