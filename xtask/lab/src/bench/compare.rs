//! Starts and measures the clusters in turn.

use super::{
    Wishes,
    figures::{Figures, Kind},
    page,
    parts::{Cluster, Part, crowd, idle, join, kills, rate, start},
    table,
};
use crate::{Outcome, process::succeeds_quietly};
use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

/// A cluster size, with the parts to measure and their numbers of rounds.
type Course = (usize, &'static [(Part, usize)]);

/// Parts with the same size share a cluster, in this order.
const COURSES: [Course; 4] = [
    (10, &[(Part::Join, 7), (Part::Event, 3)]),
    (
        20,
        &[(Part::Query, 3), (Part::Members, 3), (Part::Topics, 3)],
    ),
    (
        50,
        &[
            (Part::Join, 5),
            (Part::Event, 3),
            (Part::Query, 2),
            (Part::Members, 3),
            (Part::Topics, 3),
            (Part::Kv, 3),
        ],
    ),
    (100, &[(Part::Join, 3)]),
];

/// The number of single-agent starts. The first is not counted, since it may have to read the
/// binary from disk.
const STARTS: usize = 20;
/// The cluster sizes for the idle benchmark.
const IDLERS: [usize; 2] = [50, 200];
/// The cluster size for the event rate benchmark.
const RATE_AGENTS: usize = 20;
/// The number of kills. The next constant is the size of their clusters.
const KILLS: usize = 7;
const KILLS_AGENTS: usize = 20;
/// The number of runs of the large member list benchmark, per binary.
const CROWDS: usize = 3;

/// The results so far, and how long each part took.
#[derive(Debug, Default)]
struct Results {
    figures: Figures,
    took: BTreeMap<Part, Duration>,
}

pub(super) fn run(serf: &Path, thane: &Path, wishes: &Wishes) -> Result<Outcome> {
    succeeds_quietly(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    let mut results = Results::default();
    let started = Instant::now();
    if wishes.parts.contains(&Part::Start) {
        starts(serf, thane, wishes, &mut results)?;
    }
    for (agents, parts) in COURSES {
        if wishes.agents.is_none_or(|only| only == agents) {
            course(serf, thane, wishes, agents, parts, &mut results)?;
        }
    }
    if wishes.parts.contains(&Part::Idle) {
        idle(serf, thane, wishes, &mut results)?;
    }
    if wishes.parts.contains(&Part::Rate) {
        rate(serf, thane, wishes, &mut results)?;
    }
    if wishes.parts.contains(&Part::Kills) {
        kills(serf, thane, wishes, &mut results)?;
    }
    if wishes.parts.contains(&Part::Members)
        && wishes.agents.is_none_or(|only| only == crowd::CROWD)
    {
        crowds(serf, thane, wishes, &mut results)?;
    }
    print!("{}", table::table(&results.figures));
    let took: Vec<String> = results
        .took
        .iter()
        .map(|(part, took)| format!("{} {:.0} s", part.name(), took.as_secs_f64()))
        .collect();
    println!(
        "==> took {:.0} s: {}",
        started.elapsed().as_secs_f64(),
        took.join(", ")
    );
    write(&results, wishes)?;
    Ok(Outcome::Held)
}

fn starts(serf: &Path, thane: &Path, wishes: &Wishes, results: &mut Results) -> Result<()> {
    let began = Instant::now();
    let rounds = wishes.rounds.unwrap_or(STARTS);
    println!("==> starting each binary {rounds} times");
    for round in 0..=rounds {
        for (kind, program) in alone(serf, thane, wishes) {
            let figures = if round == 0 {
                &mut Figures::default()
            } else {
                &mut results.figures
            };
            start::measure(kind, program, figures)?;
        }
    }
    results.took.insert(Part::Start, began.elapsed());
    Ok(())
}

fn idle(serf: &Path, thane: &Path, wishes: &Wishes, results: &mut Results) -> Result<()> {
    let began = Instant::now();
    for agents in wishes.agents.map_or(IDLERS.to_vec(), |only| vec![only]) {
        for _round in 0..wishes.rounds.unwrap_or(1) {
            println!("==> measuring concurrent idle clusters of {agents} agents");
            let clusters = side_by_side(serf, thane, wishes, agents)?;
            idle::measure(&clusters, &mut results.figures)?;
        }
    }
    results.took.insert(Part::Idle, began.elapsed());
    Ok(())
}

fn rate(serf: &Path, thane: &Path, wishes: &Wishes, results: &mut Results) -> Result<()> {
    let began = Instant::now();
    let agents = wishes.agents.unwrap_or(RATE_AGENTS);
    for _round in 0..wishes.rounds.unwrap_or(1) {
        for kind in &wishes.kinds {
            println!(
                "==> {agents} agents, {}: sending events from one member at increasing rates",
                kind.name()
            );
            let start = || join::unmeasured(*kind, &kind.programs(serf, thane, agents));
            rate::measure(start, &mut results.figures)?;
        }
    }
    results.took.insert(Part::Rate, began.elapsed());
    Ok(())
}

/// Starts one cluster of each kind, to run concurrently.
fn side_by_side(serf: &Path, thane: &Path, wishes: &Wishes, agents: usize) -> Result<Vec<Cluster>> {
    let start = |kind: &Kind| join::unmeasured(*kind, &kind.programs(serf, thane, agents));
    wishes.kinds.iter().map(start).collect()
}

fn kills(serf: &Path, thane: &Path, wishes: &Wishes, results: &mut Results) -> Result<()> {
    let began = Instant::now();
    let agents = wishes.agents.unwrap_or(KILLS_AGENTS);
    let kills = wishes.rounds.unwrap_or(KILLS);
    println!("==> killing {kills} members in each of the concurrent clusters of {agents} agents");
    let mut clusters = side_by_side(serf, thane, wishes, agents)?;
    kills::measure(&mut clusters, kills, &mut results.figures)?;
    results.took.insert(Part::Kills, began.elapsed());
    Ok(())
}

fn crowds(serf: &Path, thane: &Path, wishes: &Wishes, results: &mut Results) -> Result<()> {
    let began = Instant::now();
    let rounds = wishes.rounds.unwrap_or(CROWDS);
    println!(
        "==> measuring {rounds} agents of each binary with {} known members",
        crowd::CROWD
    );
    crowd::answer_pings()?;
    for _round in 0..rounds {
        for (kind, program) in alone(serf, thane, wishes) {
            crowd::measure(kind, program, &mut results.figures)?;
        }
    }
    *results.took.entry(Part::Members).or_default() += began.elapsed();
    Ok(())
}

/// The selected binaries, for the single-agent benchmarks.
fn alone<'a>(
    serf: &'a Path,
    thane: &'a Path,
    wishes: &Wishes,
) -> impl Iterator<Item = (Kind, &'a Path)> {
    [(Kind::Serf, serf), (Kind::Thane, thane)]
        .into_iter()
        .filter(|(kind, _)| wishes.kinds.contains(kind))
}

/// Runs the selected parts for one cluster size.
fn course(
    serf: &Path,
    thane: &Path,
    wishes: &Wishes,
    agents: usize,
    parts: &[(Part, usize)],
    results: &mut Results,
) -> Result<()> {
    let wanted = parts.iter().filter(|(part, _)| wishes.parts.contains(part));
    let wanted: Vec<(Part, usize)> = wanted
        .map(|(part, rounds)| (*part, wishes.rounds.unwrap_or(*rounds)))
        .collect();
    let rounds = wanted
        .iter()
        .map(|(_, rounds)| *rounds)
        .max()
        .unwrap_or_default();
    for round in 0..rounds {
        let now: Vec<Part> = wanted
            .iter()
            .filter(|(_, rounds)| round < *rounds)
            .map(|(part, _)| *part)
            .collect();
        for turn in 0..wishes.kinds.len() {
            // Rotate which kind goes first.
            let kind = wishes.kinds[(turn + round) % wishes.kinds.len()];
            println!(
                "==> {agents} agents, {}, round {} of {rounds}: {}",
                kind.name(),
                round + 1,
                now.iter()
                    .map(|part| part.name())
                    .collect::<Vec<_>>()
                    .join(", ")
            );
            let programs = kind.programs(serf, thane, agents);
            let mut began = Instant::now();
            let cluster = if now.contains(&Part::Join) {
                join::cluster(kind, &programs, &mut results.figures)?
            } else {
                join::unmeasured(kind, &programs)?
            };
            for part in &now {
                part.measure(&cluster, &mut results.figures)?;
                *results.took.entry(*part).or_default() += began.elapsed();
                began = Instant::now();
            }
        }
    }
    Ok(())
}

fn write(results: &Results, wishes: &Wishes) -> Result<()> {
    fs::create_dir_all(&wishes.out)
        .with_context(|| format!("cannot create {}", wishes.out.display()))?;
    let took = results
        .took
        .iter()
        .map(|(part, took)| (part.name().to_owned(), json!(took.as_secs_f64())));
    let json: Value = json!({
        "figures": results.figures.json(),
        "seconds": took.collect::<serde_json::Map<_, _>>(),
    });
    for (name, text) in [
        ("results.json", format!("{json:#}\n")),
        ("page.html", page::page(&results.figures)),
    ] {
        let path = wishes.out.join(name);
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
        println!("==> {}", path.display());
    }
    Ok(())
}
