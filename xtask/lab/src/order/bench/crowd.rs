//! `cargo xtask bench crowd`: what thousands of members cost three voters, compared with Consul's and
//! etcd's servers.
//!
//! Each member holds a session and watches a few keys that do not change. Meanwhile another
//! application stores bulk data, and writes small values at a steady rate.

mod peers;
mod stand_ins;
mod voters;

use crate::{
    Outcome,
    arguments::Arguments,
    costs::{cpu_time, own_memory_kib},
    order::{http::Http, program, runtime},
};
use anyhow::{Context as _, Result, ensure};
use http::Method;
use std::{
    collections::BTreeSet,
    fs,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    task::{JoinSet, LocalSet},
    time::{Instant, interval, sleep},
};

/// The default of `thane lock`. A holder renews three times in it, and gives up after two thirds.
const LEASE: Duration = Duration::from_secs(15);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
const BULK_VALUE_BYTES: usize = 100_000;
const WRITES_PER_SECOND: u32 = 200;
const WRITE_BYTES: usize = 1000;
/// The number of connections that share those writes.
const WRITERS: u32 = 8;
/// The time between the last member's start and the measurement.
const WARM_UP: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
struct Load {
    members: usize,
    watches: usize,
    megabytes: usize,
    time: Duration,
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let members: usize = arguments.value("--members", 0)?;
    let watches = arguments.value("--watches", 3)?;
    let megabytes = arguments.value("--megabytes", 200)?;
    let time = Duration::from_secs(arguments.value("--seconds", 30)?);
    let given: String = arguments.value("--program", String::new())?;
    let named: Vec<_> = std::iter::from_fn(|| arguments.word()).collect();
    arguments.finish()?;
    let systems = ["thane", "consul", "etcd"];
    let unknown = named.iter().find(|name| !systems.contains(&name.as_str()));
    ensure!(
        unknown.is_none(),
        "unknown system `{}`; the choices are {}",
        unknown.map_or("", |name| name),
        systems.join(", ")
    );

    let runtime = runtime()?;
    let mut outcome = Outcome::Held;
    for system in systems {
        if !named.is_empty() && !named.iter().any(|name| name == system) {
            continue;
        }
        let sizes = match (members, system) {
            (0, "thane") => vec![1000, 5000],
            (0, _) => vec![1000],
            _ => vec![members],
        };
        for members in sizes {
            println!("==> {system}, {members} members with {watches} watches, {megabytes} MB");
            let load = Load {
                members,
                watches,
                megabytes,
                time,
            };
            let tasks = LocalSet::new();
            let lost = match system {
                "thane" => tasks.block_on(&runtime, stand_ins::measure(&program(&given)?, load))?,
                "consul" => tasks.block_on(&runtime, peers::consul(load))?,
                _ => tasks.block_on(&runtime, peers::etcd(load))?,
            };
            if lost > 0 && system == "thane" {
                outcome = Outcome::Failed;
            }
        }
    }
    Ok(outcome)
}

/// The progress of the members and the application.
#[derive(Debug, Default)]
struct Tally {
    /// Members whose session and watches are set up.
    ready: AtomicU64,
    renewals: AtomicU64,
    /// The longest time between two successful renewals of one session.
    longest_gap_ms: AtomicU64,
    lost: AtomicU64,
    writes: AtomicU64,
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl Tally {
    /// Renews a session until it is lost. `renew` returns whether the session still exists.
    async fn hold_session(&self, mut renew: impl AsyncFnMut() -> Result<bool>) {
        let mut renewed = Instant::now();
        count(&self.ready);
        loop {
            tokio::time::sleep_until(renewed + RENEWAL_INTERVAL).await;
            let sent = Instant::now();
            let deadline = renewed + LEASE - RENEWAL_INTERVAL;
            match tokio::time::timeout_at(deadline, renew()).await {
                Ok(Ok(true)) => {
                    let gap = renewed.elapsed().as_millis() as u64;
                    self.longest_gap_ms.fetch_max(gap, Ordering::Relaxed);
                    count(&self.renewals);
                    renewed = sent;
                }
                Ok(Err(_)) => sleep(Duration::from_millis(100)).await,
                Ok(Ok(false)) | Err(_) => return count(&self.lost),
            }
        }
    }

    async fn wait_for_members(&self, members: usize) -> Result<()> {
        let deadline = Instant::now() + Duration::from_secs(120);
        while read(&self.ready) < members as u64 {
            let ready = read(&self.ready);
            ensure!(Instant::now() < deadline, "only {ready} members are ready");
            sleep(Duration::from_millis(100)).await;
        }
        sleep(WARM_UP).await;
        Ok(())
    }

    /// Measures the servers with these process IDs, and prints the result.
    async fn report(&self, what: &str, pids: &[u32], time: Duration) -> Result<()> {
        let sample = || -> Result<_> {
            let cpu = cpu_time(pids.iter().copied())?.as_secs_f64();
            let counts = [loopback_bytes()?, read(&self.renewals), read(&self.writes)];
            Ok((cpu, counts))
        };
        let (cpu_before, before) = sample()?;
        self.longest_gap_ms.store(0, Ordering::Relaxed);
        let began = Instant::now();
        sleep(time).await;
        let (cpu, after) = sample()?;
        let seconds = began.elapsed().as_secs_f64();

        let [bytes, renewals, writes] =
            [0, 1, 2].map(|at| (after[at] - before[at]) as f64 / seconds);
        let memory = pids.iter().map(|pid| own_memory_kib(*pid));
        let memory = memory.sum::<Result<u64>>()? >> 10;
        println!(
            "    {what}: {:.2} cores, {memory} MiB, {:.1} MB/s; {renewals:.0} renewals and \
             {writes:.0} writes a second; longest gap between renewals {:.1} s; {} sessions lost",
            (cpu - cpu_before) / seconds,
            bytes / 1e6,
            read(&self.longest_gap_ms) as f64 / 1000.0,
            read(&self.lost),
        );
        Ok(())
    }

    /// Starts the application's steady writes.
    fn start_writers<C: Writer + 'static>(self: &Arc<Self>, writers: Vec<C>) -> JoinSet<()> {
        let write = |(number, mut writer): (usize, C)| {
            let tally = Arc::clone(self);
            async move {
                let mut ticks = interval(Duration::from_secs(1) * WRITERS / WRITES_PER_SECOND);
                ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
                for round in 0_u64.. {
                    ticks.tick().await;
                    let key = format!("app/{number}/{}", round % 100);
                    if writer.put(key, value(round, WRITE_BYTES)).await.is_ok() {
                        count(&tally.writes);
                    }
                }
            }
        };
        writers.into_iter().enumerate().map(write).collect()
    }
}

/// The application's connection to a server.
trait Writer: Send {
    fn put(&mut self, key: String, value: String) -> impl Future<Output = Result<()>> + Send;

    /// Stores the watched keys and the bulk data. Consul wakes the watchers of a missing key on every
    /// write, which would be an unfair comparison.
    async fn prepare(&mut self, load: Load) -> Result<()> {
        let watched: BTreeSet<_> = (0..load.members)
            .flat_map(|member| watched_keys(member, load))
            .collect();
        for key in watched {
            self.put(key, "setting".to_owned()).await?;
        }
        for number in 0..load.megabytes * 1_000_000 / BULK_VALUE_BYTES {
            let value = value(number as u64, BULK_VALUE_BYTES);
            self.put(format!("bulk/{number}"), value).await?;
        }
        Ok(())
    }
}

impl Writer for Http {
    async fn put(&mut self, key: String, value: String) -> Result<()> {
        let path = format!("/v1/kv/{key}");
        self.send(Method::PUT, &path, value).await?.text().map(drop)
    }
}

fn value(number: u64, bytes: usize) -> String {
    format!("{number:010}").repeat(bytes / 10)
}

/// A key of the member, one of its group, and keys that all members watch.
fn watched_keys(member: usize, load: Load) -> Vec<String> {
    let own = [
        format!("config/{member}"),
        format!("config/group-{}", member % 50),
    ];
    let shared = (0..).map(|number| format!("config/all/{number}"));
    own.into_iter().chain(shared).take(load.watches).collect()
}

/// The pause before a member starts, so that the renewals are spread evenly.
fn start_delay(member: usize, members: usize) -> Duration {
    let period = RENEWAL_INTERVAL * (1 + members as u32 / 2000);
    period * member as u32 / members as u32
}

/// All bytes on the loopback interface, with their headers.
fn loopback_bytes() -> Result<u64> {
    let table = fs::read_to_string("/proc/net/dev")?;
    let mut rows = table.lines();
    let row = rows.find_map(|row| row.trim().strip_prefix("lo:"));
    let bytes = row.and_then(|row| row.split_whitespace().next());
    Ok(bytes.context("there is no loopback interface")?.parse()?)
}
