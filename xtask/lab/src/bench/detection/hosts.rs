//! `cargo xtask bench detection hosts`: compares Thane with Serf when each agent has its own host,
//! which can go silent.
//!
//! Each product runs two clusters, and all four run concurrently. One loses processes and hosts.
//! The other has its members paused and briefly disconnected, so every alarm in it is false.

mod discovery;
mod report;

use self::discovery::Discovery;
use super::PATIENCE;
use crate::{
    Outcome,
    arguments::Arguments,
    bench::lan::{self, Lan},
    herd::{Herd, What, failed, joined, name},
    init, namespaces, order, serf,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    collections::BTreeMap,
    env,
    path::Path,
    thread::{self, sleep},
    time::{Duration, Instant},
};
use thane_sim::SimRng;

/// The minimum time between two faults. Observers reconnect within it.
const REST: Duration = Duration::from_secs(4);
/// The time from the last join until traffic is measured.
const SETTLE: Duration = Duration::from_secs(10);
/// The time from a kill until the address disappears, and from a graceful stop until the restart.
const MOMENT: Duration = Duration::from_millis(100);

const PAUSES_MS: [u64; 8] = [1000, 2000, 3000, 4000, 5000, 6000, 7000, 8000];
const BLACKOUTS_MS: [u64; 5] = [300, 700, 1000, 2000, 3000];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Product {
    Serf,
    Thane,
}

/// A fault that the other members should detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Loss {
    Killed,
    /// The process is killed, and its address then disappears, as when a container is removed.
    Removed,
    Silent,
}

/// A fault that ends by itself, with its duration in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stall {
    Pause(u64),
    Blackout(u64),
    /// The agent is stopped with SIGTERM, and restarted.
    Restart,
}

/// The way in which a member reports a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sign {
    Failed,
    OutOfDiscovery,
}

/// The measurements of one product.
#[derive(Debug, Default)]
struct Results {
    idle_bytes_per_second: f64,
    /// The milliseconds until the last member showed the sign, for each round.
    times: BTreeMap<(Loss, Sign), Vec<f64>>,
    /// The number of stalls during which any member showed the sign.
    alarms: BTreeMap<(Stall, Sign), usize>,
}

#[derive(Clone, Copy, Debug)]
struct Options {
    agents: usize,
    rounds: usize,
    repeats: usize,
    idle: Duration,
    seed: u64,
    /// Whether Thane has the files from `thane init` instead of its default settings.
    is_init: bool,
}

pub(super) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let options = Options {
        agents: arguments.value("--agents", 16)?,
        rounds: arguments.value("--rounds", 7)?,
        repeats: arguments.value("--repeats", 3)?,
        idle: Duration::from_secs(arguments.value("--idle", 30)?),
        seed: arguments.value("--seed", 1)?,
        is_init: arguments.flag("--init"),
    };
    let program = arguments.value("--program", String::new())?;
    arguments.finish()?;
    ensure!(
        (4..=200).contains(&options.agents),
        "--agents must be from 4 to 200"
    );
    ensure!(
        options.rounds > 0 && !options.idle.is_zero(),
        "--rounds and --idle must be at least 1"
    );
    if let Some([serf, thane]) = namespaces::programs().as_deref() {
        return compare(serf, thane, options);
    }
    if !namespaces::are_available() {
        return Ok(Outcome::Unavailable);
    }
    let serf = serf::find_or_install()?
        .context("`serf` is not installed, and is required for the comparison")?;
    namespaces::run(&[serf, order::program(&program)?], env::args().skip(1))
}

fn compare(serf: &Path, thane: &Path, options: Options) -> Result<Outcome> {
    lan::prepare()?;
    println!(
        "==> four clusters of {} agents, each agent on its own host",
        options.agents
    );
    let (serf, thane) = concurrently(
        || measure(Product::Serf, serf, options),
        || measure(Product::Thane, thane, options),
    )?;
    report::print_table(&serf, &thane, options);
    Ok(Outcome::held_if(report::print_targets(
        &serf, &thane, options,
    )))
}

/// Runs two measurements at the same time, so that the machine's load affects both equally.
pub(super) fn concurrently<A: Send, B>(
    first: impl FnOnce() -> Result<A> + Send,
    second: impl FnOnce() -> Result<B>,
) -> Result<(A, B)> {
    thread::scope(|scope| {
        let first = scope.spawn(first);
        let second = second();
        Ok((
            first
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
            second?,
        ))
    })
}

fn measure(product: Product, program: &Path, options: Options) -> Result<Results> {
    let number = 2 * product as u8;
    let (mut results, alarms) = concurrently(
        || Cluster::start(product, program, number, options)?.measure_losses(options),
        || Cluster::start(product, program, number + 1, options)?.count_alarms(options),
    )
    .with_context(|| format!("in a {product:?} cluster"))?;
    results.alarms = alarms;
    Ok(results)
}

fn stalls() -> impl Iterator<Item = Stall> {
    let timed = PAUSES_MS
        .map(Stall::Pause)
        .into_iter()
        .chain(BLACKOUTS_MS.map(Stall::Blackout));
    timed.chain([Stall::Restart])
}

#[derive(Debug)]
struct Cluster {
    product: Product,
    lan: Lan,
    herd: Herd,
    /// `None` for Serf, which has no service discovery.
    discovery: Option<Discovery>,
    rng: SimRng,
}

impl Cluster {
    fn start(product: Product, program: &Path, number: u8, options: Options) -> Result<Self> {
        let lan = Lan::build(number, options.agents)?;
        let has_services = product == Product::Thane;
        let flags = has_services.then(|| discovery::flags(lan)).transpose()?;
        let programs = vec![program; options.agents];
        let mut herd = if product == Product::Thane && options.is_init {
            init::start_herd(&programs, lan.place(), flags)?
        } else {
            Herd::start_with(&programs, lan.place(), None, flags)?
        };
        herd.wait_for_all(PATIENCE)?;
        let discovery = has_services.then(|| Discovery::watch(lan, &herd));
        let mut cluster = Self {
            product,
            lan,
            herd,
            discovery,
            rng: SimRng::new(options.seed, "hosts", 0),
        };
        cluster.rest(SETTLE)?;
        Ok(cluster)
    }

    /// Waits until discovery is complete and the cluster is calm. The time varies, so that faults
    /// hit every phase of the agents' timers.
    fn rest(&mut self, minimum: Duration) -> Result<()> {
        if let Some(discovery) = &self.discovery {
            discovery.wait_until_complete()?;
        }
        sleep(minimum + Duration::from_millis(self.rng.below(1000) as u64));
        self.herd.all_run()
    }

    fn measure_losses(mut self, options: Options) -> Result<Results> {
        let before = self.lan.bytes_sent()?;
        sleep(options.idle);
        let bytes_per_agent = (self.lan.bytes_sent()? - before) as f64 / options.agents as f64;
        let idle_bytes_per_second = bytes_per_agent / options.idle.as_secs_f64();
        let mut results = Results {
            idle_bytes_per_second,
            ..Results::default()
        };
        for round in 1..=options.rounds {
            for loss in [Loss::Killed, Loss::Removed, Loss::Silent] {
                for (sign, millis) in self
                    .lose(loss)
                    .with_context(|| format!("after the fault {loss:?}"))?
                {
                    results.times.entry((loss, sign)).or_default().push(millis);
                }
            }
            println!(
                "    {:?}: round {round} of {} is complete",
                self.product, options.rounds
            );
        }
        Ok(results)
    }

    /// Injects a fault, and restores the member afterward. Returns the milliseconds until the last
    /// member showed each sign.
    fn lose(&mut self, loss: Loss) -> Result<Vec<(Sign, f64)>> {
        let victim = self.rng.below(self.lan.hosts);
        self.herd.take_news();
        let began = Instant::now();
        match loss {
            Loss::Killed => self.herd.kill(victim),
            Loss::Removed => {
                self.herd.kill(victim);
                sleep(MOMENT);
                self.lan.disconnect(victim)?;
            }
            Loss::Silent => self.lan.disconnect(victim)?,
        }
        let mut signs = vec![(Sign::Failed, failed(victim))];
        if self.discovery.is_some() {
            signs.push((Sign::OutOfDiscovery, What::OutOfDiscovery(name(victim))));
        }
        let mut times = Vec::new();
        for (sign, what) in signs {
            let (_, last) = self.herd.wait_for_others(victim, &what, PATIENCE)?;
            times.push((sign, last.duration_since(began).as_secs_f64() * 1e3));
        }

        self.herd.kill(victim);
        self.lan.connect(victim)?;
        self.herd.take_news();
        self.herd.revive(victim)?;
        self.herd
            .wait_for_others(victim, &joined(victim), PATIENCE)?;
        self.rest(REST)?;
        Ok(times)
    }

    fn count_alarms(mut self, options: Options) -> Result<BTreeMap<(Stall, Sign), usize>> {
        let mut alarms = BTreeMap::new();
        for stall in (0..options.repeats).flat_map(|_| stalls()) {
            self.herd.take_news();
            self.stall(stall)?;
            self.rest(REST)?;
            let news = self.herd.take_news();
            let has_failed = news.iter().any(|it| matches!(it.what, What::Failed(_)));
            *alarms.entry((stall, Sign::Failed)).or_default() += usize::from(has_failed);
            if self.discovery.is_some() {
                let is_out = news
                    .iter()
                    .any(|it| matches!(it.what, What::OutOfDiscovery(_)));
                *alarms.entry((stall, Sign::OutOfDiscovery)).or_default() += usize::from(is_out);
            }
        }
        Ok(alarms)
    }

    fn stall(&mut self, stall: Stall) -> Result<()> {
        let victim = self.rng.below(self.lan.hosts);
        match stall {
            Stall::Pause(millis) => {
                self.herd.signal(victim, "STOP")?;
                sleep(Duration::from_millis(millis));
                self.herd.signal(victim, "CONT")
            }
            Stall::Blackout(millis) => {
                self.lan.disconnect(victim)?;
                sleep(Duration::from_millis(millis));
                self.lan.connect(victim)
            }
            Stall::Restart => {
                self.herd.signal(victim, "TERM")?;
                let deadline = Instant::now() + PATIENCE;
                while !self.herd.ended().contains(&victim) {
                    ensure!(
                        Instant::now() < deadline,
                        "{} did not exit after SIGTERM",
                        name(victim)
                    );
                    sleep(Duration::from_millis(5));
                }
                sleep(MOMENT);
                self.herd.revive(victim)
            }
        }
    }
}
