//! `cargo xtask bench detection`: compares Thane with Serf on how soon members detect a dead or
//! hung peer, and on false alarms.
//!
//! Three clusters of the same size (Serf, Thane and mixed) run concurrently, so that machine load
//! affects them equally. They all get the same faults in the same order.

mod haproxy;
mod hosts;
mod report;
mod storm;

use crate::{
    Outcome,
    arguments::Arguments,
    herd::{Herd, Place, What, failed, joined, name},
    process, serf, swarm,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};
use storm::Alarm;
use thane_sim::SimRng;

/// Maximum time to converge, or to detect a failure everywhere.
const PATIENCE: Duration = Duration::from_secs(120);
/// The pause between faults, so that one does not affect the next.
const REST: Duration = Duration::from_secs(2);

/// One of the three clusters, and its measurements.
#[derive(Debug)]
struct Cluster {
    kind: &'static str,
    herd: Herd,
    killed: Times,
    paused: Times,
    /// The failures reported during the storm, in which no member died.
    alarms: Vec<Alarm>,
    /// The failures reported about members other than the victim.
    others_told: usize,
}

/// Seconds from a fault until the first and the last member detected it.
#[derive(Debug, Default)]
struct Times {
    first: Vec<f64>,
    last: Vec<f64>,
}

impl Times {
    fn add(&mut self, since: Instant, (first, last): (Instant, Instant)) {
        self.first.push(first.duration_since(since).as_secs_f64());
        self.last.push(last.duration_since(since).as_secs_f64());
    }
}

/// A fault that the other members should detect.
#[derive(Clone, Copy, Debug)]
enum Blow {
    /// The member is killed, and restarted once all members have detected that.
    Kill,
    /// The member is paused, and resumed once all members have detected that.
    Pause,
}

pub(super) fn run(mut arguments: Arguments) -> Result<Outcome> {
    if arguments.is_next("hosts") {
        arguments.chore();
        return hosts::run(arguments);
    }
    if arguments.is_next("haproxy") {
        arguments.chore();
        return haproxy::run(arguments);
    }
    let agents: usize = arguments.value("--agents", 16)?;
    let kills: usize = arguments.value("--kills", 8)?;
    let pauses: usize = arguments.value("--pauses", 3)?;
    let storm = Duration::from_secs(arguments.value("--storm", 90)?);
    let seed: u64 = arguments.value("--seed", u64::from(std::process::id()))?;
    let program = arguments.value("--program", String::new())?;
    let logs = arguments.value("--logs", PathBuf::new())?;
    let json = arguments.value("--json", PathBuf::new())?;
    arguments.finish()?;
    ensure!(kills > 0, "at least one kill is required");
    println!("==> finding Serf for the comparison");
    let serf = serf::find_or_install()?
        .context("`serf` is not installed, and is required for the comparison")?;
    let thane = if program.is_empty() {
        swarm::build_release()?
    } else {
        process::find(&program).with_context(|| format!("cannot find the binary `{program}`"))?
    };
    println!(
        "==> three clusters of {agents} agents each; victims and pauses are chosen with --seed \
         {seed}"
    );
    let mut clusters = start(&serf, &thane, agents, &logs)?;
    let mut rng = SimRng::new(seed, "bench", 0);
    for round in 1..=kills {
        let victim = rng.below(agents);
        println!("==> kill {round} of {kills}: {}", name(victim));
        strike(&mut clusters, Blow::Kill, victim)?;
    }
    for round in 1..=pauses {
        let victim = rng.below(agents);
        println!(
            "==> pause {round} of {pauses}, until all members detect it: {}",
            name(victim)
        );
        strike(&mut clusters, Blow::Pause, victim)?;
    }
    println!(
        "==> a storm of {storm:?}: every second, another member is paused or starved of CPU for 1 \
         to 8 seconds"
    );
    let spells = storm::rage(&mut clusters, storm, &mut rng)?;
    let report = report::Report::of(&clusters, &spells);
    print!("{}", report.table());
    if json != PathBuf::new() {
        fs::write(&json, format!("{:#}\n", report.json()))
            .with_context(|| format!("cannot write {}", json.display()))?;
    }
    Ok(Outcome::held_if(report.held()))
}

fn start(serf: &Path, thane: &Path, agents: usize, logs: &Path) -> Result<Vec<Cluster>> {
    let half: Vec<&Path> = (0..agents)
        .map(|agent| if agent % 2 == 0 { thane } else { serf })
        .collect();
    let mut clusters = Vec::new();
    for (number, (kind, programs)) in [
        ("Serf", vec![serf; agents]),
        ("Thane", vec![thane; agents]),
        ("mixed", half),
    ]
    .into_iter()
    .enumerate()
    {
        let logs = (logs != Path::new("")).then(|| logs.join(kind));
        let mut herd = Herd::start(&programs, Place::loopback(number as u8), logs.as_deref())?;
        herd.wait_for_all(PATIENCE)
            .with_context(|| format!("in the {kind} cluster"))?;
        println!("    {kind}: membership is complete");
        let killed = Times::default();
        let paused = Times::default();
        clusters.push(Cluster {
            kind,
            herd,
            killed,
            paused,
            alarms: Vec::new(),
            others_told: 0,
        });
    }
    Ok(clusters)
}

/// Applies the fault to one member of each cluster, waits until all others detect it, and restores
/// the member.
fn strike(clusters: &mut [Cluster], blow: Blow, victim: usize) -> Result<()> {
    let mut since = Vec::new();
    for Cluster { herd, .. } in clusters.iter_mut() {
        herd.take_news();
        since.push(Instant::now());
        match blow {
            Blow::Kill => herd.kill(victim),
            Blow::Pause => herd.signal(victim, "STOP")?,
        }
    }
    for (cluster, since) in clusters.iter_mut().zip(since) {
        let times = cluster
            .herd
            .wait_for_others(victim, &failed(victim), PATIENCE)?;
        let kept = match blow {
            Blow::Kill => &mut cluster.killed,
            Blow::Pause => &mut cluster.paused,
        };
        kept.add(since, times);
        let after = |at: Instant| at.duration_since(since).as_secs_f64();
        println!(
            "    {:5}: first member after {:.3} s, last after {:.3} s",
            cluster.kind,
            after(times.0),
            after(times.1)
        );
    }
    for Cluster {
        herd, others_told, ..
    } in clusters.iter_mut()
    {
        let victim_failed = failed(victim);
        let told = herd
            .take_news()
            .into_iter()
            .filter(|news| matches!(news.what, What::Failed(_)));
        *others_told += told.filter(|news| news.what != victim_failed).count();
        match blow {
            Blow::Kill => herd.revive(victim)?,
            Blow::Pause => herd.signal(victim, "CONT")?,
        }
    }
    for cluster in clusters.iter_mut() {
        cluster
            .herd
            .wait_for_others(victim, &joined(victim), PATIENCE)?;
    }
    thread::sleep(REST);
    Ok(())
}
