//! `cargo xtask bench versus`: the main loads on two binaries, so that a release cannot become slower
//! unnoticed.
//!
//! Both clusters run for the whole time and take turns, so that a slow period of the machine affects
//! them equally. CPU time is the figure to read: on a small machine, rates also depend on how the
//! load generator is scheduled.

use super::{
    PATIENCE,
    clients::{BatchClient, Work},
    ips, reads,
    writes::{Clients, on_thane},
};
use crate::{
    Outcome,
    arguments::Arguments,
    costs::{cpu_time, own_memory_kib, precise_cpu_time},
    herd::{Herd, Place},
    order::{
        Folders, Link, VOTERS, create,
        load::{Rate, load},
        pipe::Pipe,
        program, runtime,
    },
};
use anyhow::{Context as _, Result};
use std::{
    net::Ipv4Addr,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

/// Enough clients to saturate three voters on one machine.
const MANY: usize = 200;
const IDLE_AGENTS: usize = 30;
/// Time for the gossip about the joins to end.
const SETTLE: Duration = Duration::from_secs(15);
/// Long enough to include a full state exchange of each agent.
const IDLE_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
enum Load {
    Writes(Work, Clients),
    /// Batches of 1 kB messages from one client.
    Batches,
    /// Reads of one key over Consul's API, at a non-voter.
    Reads,
}

const LOADS: [(&str, Load); 8] = [
    (
        "messages, one client",
        Load::Writes(Work::Publish, Clients::OneAtLeader),
    ),
    (
        "messages, many clients",
        Load::Writes(Work::Publish, Clients::Separate(MANY)),
    ),
    ("batches of 1 kB messages", Load::Batches),
    (
        "puts, one client",
        Load::Writes(Work::Put, Clients::OneAtLeader),
    ),
    (
        "puts, many clients",
        Load::Writes(Work::Put, Clients::Separate(MANY)),
    ),
    (
        "puts over HTTP",
        Load::Writes(Work::HttpPut, Clients::Separate(MANY)),
    ),
    ("locks", Load::Writes(Work::Lock, Clients::Separate(MANY))),
    ("reads over HTTP", Load::Reads),
];

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let time = Duration::from_secs(arguments.value("--seconds", 1)?);
    let turns: usize = arguments.value("--turns", 5)?;
    let at_most: f64 = arguments.value("--at-most", 1.1)?;
    let new = arguments.value("--program", String::new())?;
    let old = arguments
        .word()
        .context("name the binary to compare with")?;
    arguments.finish()?;
    let programs = [program(&old)?, program(&new)?];

    println!(
        "==> {} (new) against {} (old)",
        programs[1].display(),
        programs[0].display()
    );
    let mut ratios = runtime()?.block_on(under_load(&programs, turns.max(1), time))?;
    ratios.extend(idle(&programs)?);
    let worst = ratios.into_iter().fold(0.0, f64::max);
    println!("    The highest ratio of a cost is {worst:.2}, and the limit is {at_most}.");
    Ok(Outcome::held_if(worst <= at_most))
}

/// Three voters and one other member.
struct Cluster {
    herd: Herd,
    _folders: Folders,
}

/// The result of one turn.
#[derive(Debug, Clone, Copy)]
struct Sample {
    each_second: f64,
    /// The CPU time of all agents for one request, in µs.
    cost: f64,
}

impl Cluster {
    async fn start(program: &Path, number: u8) -> Result<Self> {
        let place = Place::loopback(number);
        let folders = Folders::make(&format!("versus-{number}"))?;
        let flags = folders.flags_with_http(place, VOTERS);
        let mut herd = Herd::start_with(&[program; VOTERS + 1], place, None, Some(flags))?;
        herd.wait_for_all(PATIENCE)?;
        create(&mut Link::wait_for(place.ip(0)).await?, &[]).await?;
        Ok(Self {
            herd,
            _folders: folders,
        })
    }

    async fn measure(&self, what: Load, time: Duration) -> Result<Sample> {
        let mut agents = ips(&self.herd);
        let leader = Link::wait_for(agents[0]).await?.leader().await?;
        agents.swap(0, leader);

        let before = cpu_time(pids(&self.herd))?;
        let since = Instant::now();
        let Rate { each_second, .. } = apply(what, &agents, time).await?;
        let used = cpu_time(pids(&self.herd))?.saturating_sub(before);
        let cores = used.div_duration_f64(since.elapsed());
        Ok(Sample {
            each_second,
            cost: cores * 1e6 / each_second,
        })
    }
}

/// The first agent is the leader, and the last is not a voter.
async fn apply(what: Load, agents: &[Ipv4Addr], time: Duration) -> Result<Rate> {
    match what {
        Load::Writes(work, clients) => {
            on_thane(work, clients.connections(&agents[..VOTERS]), time).await
        }
        Load::Batches => load(vec![BatchClient(Pipe::to(agents[0]).await?)], time).await,
        Load::Reads => reads::measure(agents[VOTERS], MANY, time).await,
    }
}

/// Prints a row for each load, and returns the ratios of their costs.
async fn under_load([old, new]: &[PathBuf; 2], turns: usize, time: Duration) -> Result<Vec<f64>> {
    let clusters = [Cluster::start(old, 0).await?, Cluster::start(new, 1).await?];
    println!(
        "    {:<28}{:>25}{:>25}",
        "", "µs of CPU for each", "requests per second"
    );
    let heading = format!("{:>9}{:>9}{:>7}", "old", "new", "ratio");
    println!("    {:<28}{heading}{heading}", "");
    let mut ratios = Vec::new();
    for (name, what) in LOADS {
        let mut samples = [Vec::new(), Vec::new()];
        for turn in 0..turns {
            // The first to run finds a quieter disk, so they alternate.
            for side in [turn % 2, 1 - turn % 2] {
                samples[side].push(clusters[side].measure(what, time).await?);
            }
        }
        let costs = samples
            .each_ref()
            .map(|own| median(own.iter().map(|it| it.cost)));
        let rates = samples
            .each_ref()
            .map(|own| median(own.iter().map(|it| it.each_second)));
        println!("    {name:<28}{}{}", columns(costs), columns(rates));
        ratios.push(ratio(costs));
    }
    Ok(ratios)
}

/// Prints what plain agents cost while nothing happens, and returns the ratios.
fn idle([old, new]: &[PathBuf; 2]) -> Result<[f64; 2]> {
    let start = |program: &Path, number| -> Result<Herd> {
        let mut herd = Herd::start(&[program; IDLE_AGENTS], Place::loopback(number), None)?;
        herd.wait_for_all(PATIENCE)?;
        Ok(herd)
    };
    let herds = [start(old, 2)?, start(new, 3)?];
    thread::sleep(SETTLE);
    let before = [
        precise_cpu_time(pids(&herds[0]))?,
        precise_cpu_time(pids(&herds[1]))?,
    ];
    thread::sleep(IDLE_TIME);

    let mut times = [0.0; 2];
    let mut sizes = [0.0; 2];
    for (side, herd) in herds.iter().enumerate() {
        let used = precise_cpu_time(pids(herd))?.saturating_sub(before[side]);
        times[side] = used.div_duration_f64(IDLE_TIME) * 1e6 / IDLE_AGENTS as f64;
        let own = pids(herd).map(own_memory_kib).collect::<Result<Vec<_>>>()?;
        sizes[side] = median(own.into_iter().map(|kib| kib as f64));
    }
    println!("    {:<28}{}", "idle, µs of CPU a second", columns(times));
    println!(
        "    {:<28}{}",
        "idle, KiB of private memory",
        columns(sizes)
    );
    Ok([ratio(times), ratio(sizes)])
}

fn pids(herd: &Herd) -> impl Iterator<Item = u32> {
    (0..herd.len()).filter_map(|agent| herd.pid(agent))
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<_> = values.collect();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

fn ratio([old, new]: [f64; 2]) -> f64 {
    new / old
}

fn columns(pair @ [old, new]: [f64; 2]) -> String {
    let decimals = usize::from(old < 1000.0);
    format!("{old:>9.decimals$}{new:>9.decimals$}{:>7.2}", ratio(pair))
}
