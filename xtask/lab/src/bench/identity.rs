//! `cargo xtask bench identity`: a cluster that requires identities, next to the same cluster with
//! a gossip key.

use super::{
    figures::{Figures, Kind, Summary, What},
    parts::{Cluster, event, idle, join, kills},
};
use crate::{
    Outcome,
    arguments::Arguments,
    herd::{self, Extra, name},
    identities::Operator,
    namespaces, order,
    process::succeeds_quietly,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

const KINDS: [Kind; 2] = [Kind::Keyed, Kind::Identified];
const GOSSIP_KEY: &str = "5K9OtfP7efFrNKe5WCQvXvnaXJ5cWP0SvXiwe0kkjM4=";
/// A file system in memory, which only this task's namespace has.
const DIRECTORY: &str = "/run";
const PATIENCE: Duration = Duration::from_secs(60);
/// The target for a revocation to reach all members.
const REVOCATION_MAX: Duration = Duration::from_secs(2);

/// Whether the samples with identities meet a target, given those with a gossip key.
type Target = fn(Summary, Summary) -> bool;

/// Timers and gossip are random, so "no slower" allows a median within the other cluster's range.
const NO_SLOWER: Target = |keyed, identified| identified.median <= keyed.most;
const TARGETS: [(What, &str, Target); 4] = [
    (join::ALL_KNOW, "at most 1.5 times", |keyed, identified| {
        identified.median <= 1.5 * keyed.median
    }),
    (idle::BYTES, "at most 20 more", |keyed, identified| {
        identified.median <= keyed.median + 20.0
    }),
    (event::LAST, "no slower", NO_SLOWER),
    (kills::ALL, "no slower", NO_SLOWER),
];

pub(super) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let agents = arguments.value("--agents", 50)?;
    let joiners = arguments.value("--joiners", 200)?;
    let rounds = arguments.value("--rounds", 3)?;
    let program = arguments.value("--program", String::new())?;
    arguments.finish()?;
    ensure!(
        rounds > 0 && agents > 2 && joiners > 1,
        "this needs at least 1 round, 3 agents and 2 joiners"
    );
    if let Some([program]) = namespaces::programs().as_deref() {
        return compare(program, agents, joiners, rounds);
    }
    if !namespaces::are_available() {
        return Ok(Outcome::Unavailable);
    }
    namespaces::run(&[order::program(&program)?], env::args().skip(1))
}

fn compare(program: &Path, agents: usize, joiners: usize, rounds: usize) -> Result<Outcome> {
    succeeds_quietly(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    succeeds_quietly(Command::new("mount").args(["-t", "tmpfs", "tmpfs", DIRECTORY]))?;
    let operator = Operator::new(program, Path::new(DIRECTORY))?;
    let identity = operator.flags("agent-*", "member")?;
    let start = |kind: Kind, count, figures: &mut Figures| {
        join::cluster_with(
            kind,
            &vec![program; count],
            Some(flags(kind, &identity)),
            figures,
        )
    };
    let mut figures = Figures::default();
    for kind in KINDS.into_iter().cycle().take(KINDS.len() * rounds) {
        println!("==> {joiners} {} agents join", kind.name());
        drop(start(kind, joiners, &mut figures)?);
        fs::remove_dir_all(data(kind))?;
    }
    println!("==> idle traffic, events and kills among {agents}");
    let clusters: Result<Vec<_>> = KINDS
        .into_iter()
        .map(|kind| start(kind, agents, &mut Figures::default()))
        .collect();
    let mut clusters = clusters?;
    idle::measure(&clusters, &mut figures)?;
    clusters
        .iter()
        .try_for_each(|cluster| event::measure(cluster, &mut figures))?;
    kills::measure(&mut clusters, rounds, &mut figures)?;
    let revocation = revoke(&mut clusters[1], &operator)?;

    let mut held = report(&figures)?;
    held &= revocation <= REVOCATION_MAX;
    let label = format!("revoke reaches all of {agents}, s");
    println!(
        "    {label:<50}{:>12}{:>12.2}  at most {REVOCATION_MAX:?}",
        "-",
        revocation.as_secs_f64()
    );
    Ok(Outcome::held_if(held))
}

fn data(kind: Kind) -> PathBuf {
    Path::new(DIRECTORY).join(kind.name())
}

/// Both kinds have a data directory, so that they differ only in how they authenticate.
fn flags(kind: Kind, identity: &[String]) -> Extra {
    let own = if kind == Kind::Keyed {
        vec![format!("-encrypt={GOSSIP_KEY}")]
    } else {
        identity.to_vec()
    };
    Arc::new(move |agent| {
        [
            &own[..],
            &[format!(
                "-data-dir={}",
                data(kind).join(name(agent)).display()
            )],
        ]
        .concat()
    })
}

/// Returns the time from the start of the command until every other member has logged that the
/// victim has left.
fn revoke(cluster: &mut Cluster, operator: &Operator) -> Result<Duration> {
    let victim = cluster.herd.len() - 1;
    let since = Instant::now();
    cluster.herd.ask(
        0,
        &["identity", "revoke", &operator.key_flag(), &name(victim)],
    )?;
    let (_, last) =
        cluster
            .herd
            .wait_for_others(victim, &herd::What::Left(name(victim)), PATIENCE)?;
    Ok(last.duration_since(since))
}

/// Prints the medians, and returns whether they meet their targets.
fn report(figures: &Figures) -> Result<bool> {
    println!(
        "==> {:<50}{:>12}{:>12}  target",
        "medians", "gossip key", "identities"
    );
    let mut held = true;
    for figure in figures.iter() {
        let [keyed, identified] =
            KINDS.map(|kind| figure.summary(kind).context("a cluster has no samples"));
        let keyed = keyed?;
        let identified = identified?;
        let what = figure.what;
        let verdict =
            TARGETS
                .iter()
                .find(|(targeted, ..)| *targeted == what)
                .map(|(_, target, is_met)| {
                    held &= is_met(keyed, identified);
                    format!(
                        "{target}{}",
                        if is_met(keyed, identified) {
                            ""
                        } else {
                            ": MISSED"
                        }
                    )
                });
        let label = format!(
            "{} of {}: {}, {}",
            what.part.name(),
            figure.agents,
            what.name.trim(),
            what.unit
        );
        println!(
            "    {label:<50}{:>12.2}{:>12.2}  {}",
            keyed.median,
            identified.median,
            verdict.unwrap_or_default()
        );
    }
    Ok(held)
}
