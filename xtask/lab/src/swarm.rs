//! `cargo xtask swarm`: checks that many agents on one machine converge and stay converged.

use crate::{Outcome, arguments::Arguments, fleet::Fleet, process::find};
use anyhow::{Context as _, Result};
use std::{
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

/// The polling interval. Each poll spawns one process per agent, so it must not be too frequent.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let agents = arguments.value("--agents", 200)?;
    let watched = Duration::from_secs(arguments.value("--seconds", 60)?);
    let patience = Duration::from_secs(arguments.value("--patience", 120)?);
    let program = arguments.value("--program", String::new())?;
    arguments.finish()?;
    let program = if program.is_empty() {
        build_release()?
    } else {
        find(&program).with_context(|| format!("cannot find the binary `{program}`"))?
    };

    println!("==> starting {agents} agents of {}", program.display());
    let started = Instant::now();
    let mut fleet = Fleet::start(&program, agents)?;
    println!("    all processes started after {:.1?}", started.elapsed());
    join_all(&mut fleet, patience)?;
    println!(
        "    full membership {:.1?} after the first start",
        started.elapsed()
    );

    println!("==> watching for {watched:?}");
    let steady = watch(&mut fleet, watched)?;
    let failures = fleet.log_lines_with("EventMemberFailed")?;
    let suspicions = fleet.log_lines_with("Suspect ")?;
    println!("    failures in the logs: {failures}; suspicions: {suspicions}");
    report_memory(&fleet)?;
    let held = steady && failures == 0;
    println!("==> {}", if held { "held" } else { "DID NOT HOLD" });
    Ok(Outcome::held_if(held))
}

/// Builds the release binary.
pub(crate) fn build_release() -> Result<PathBuf> {
    crate::process::build_agent("release")
}

/// Waits for convergence, and prints progress periodically.
pub(crate) fn join_all(fleet: &mut Fleet, patience: Duration) -> Result<()> {
    println!(
        "==> waiting until each of {} agents lists all members",
        fleet.len()
    );
    let total = fleet.len();
    let mut told = Instant::now();
    let took = fleet.wait_for_full_membership(patience, |known_by| {
        if told.elapsed() > Duration::from_secs(1) {
            println!("    {known_by} of {total} list all members");
            told = Instant::now();
        }
    })?;
    println!("    {total} of {total} list all members, {took:.1?} after the last start");
    Ok(())
}

/// Polls until `watched` has elapsed, and returns whether every agent counted all agents as alive
/// each time.
fn watch(fleet: &mut Fleet, watched: Duration) -> Result<bool> {
    let started = Instant::now();
    let cpu_before = fleet.cpu_time()?;
    let mut steady = true;
    while started.elapsed() < watched {
        thread::sleep(LOOK_INTERVAL.min(watched.saturating_sub(started.elapsed())));
        fleet.all_run()?;
        let dissenters = fleet.dissenters()?;
        println!(
            "    {:3.0?}: {} agents do not list all members as alive",
            started.elapsed(),
            dissenters.len()
        );
        for dissenter in dissenters.iter().take(5) {
            println!("        {dissenter}");
        }
        steady &= dissenters.is_empty();
    }
    let used = fleet.cpu_time()?.saturating_sub(cpu_before).as_secs_f64();
    let share = 100.0 * used / started.elapsed().as_secs_f64();
    let each = share / fleet.len() as f64;
    println!(
        "    CPU: {share:.1} % of one core in total, {each:.2} % per agent, including polling"
    );
    Ok(steady)
}

fn report_memory(fleet: &Fleet) -> Result<()> {
    let sizes = fleet.pss_kib()?;
    let least = sizes[0];
    let median = sizes[sizes.len() / 2];
    let most = sizes[sizes.len() - 1];
    println!(
        "    memory (PSS) per agent: minimum {least} KiB, median {median} KiB, maximum {most} KiB"
    );
    Ok(())
}
