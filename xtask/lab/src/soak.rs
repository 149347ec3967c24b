//! `cargo xtask soak`: checks that a cluster with steady live state neither grows nor loses data as
//! members come and go.
//!
//! The run consists of rounds. In each round, short-lived members visit the cluster while its
//! permanent agents take locks, save backups and replace topics ([`workload`]). The [`ledger`] then
//! checks that every permanent agent has every acknowledged write. Once the visitors have been
//! reaped, the round ends with a sample of the [`figures`].

mod agent;
mod figures;
mod ledger;
mod workload;

use self::{
    agent::{Agent, Site, wait_for},
    figures::Figures,
    ledger::{Ledger, Tally},
    workload::{ORDERED, PLAIN, Workload},
};
use crate::{
    Outcome,
    arguments::Arguments,
    namespaces,
    process::{succeeds_quietly, target_folder},
};
use anyhow::{Result, ensure};
use http::Method;
use std::{
    env,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

/// The time in each round during which members visit.
const CHURN: Duration = Duration::from_secs(60);
/// Maximum time to wait for the visitors to be reaped.
const REAPING: Duration = Duration::from_secs(45);
/// The window for idle traffic, which covers one state exchange of each member.
const IDLE: Duration = Duration::from_secs(30);
/// The number of rounds whose messages a topic retains.
const ROUNDS_KEPT: u32 = 3;
/// The share of the run that does not count toward the slopes, while bounded buffers fill.
const WARM_UP: f64 = 1.0 / 3.0;

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let duration = Duration::from_secs(60 * arguments.value("--minutes", 60)?);
    let visitors = arguments.value("--visitors", 60)?;
    let program = arguments.value("--program", String::new())?;
    arguments.finish()?;
    ensure!(visitors > 0, "--visitors must be at least 1");
    if let Some([program]) = namespaces::programs().as_deref() {
        return soak(program, duration, visitors);
    }
    if !namespaces::are_available() {
        return Ok(Outcome::Unavailable);
    }
    namespaces::run(&[crate::order::program(&program)?], env::args().skip(1))
}

fn soak(program: &Path, duration: Duration, visitors: u32) -> Result<Outcome> {
    succeeds_quietly(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    let site = Site::create(program, &target_folder().join("soak"))?;
    println!(
        "==> 3 voters, 1 worker and up to {visitors} visitors per round; logs in {}",
        site.directory.display()
    );
    let mut agents = site.start_permanent_agents()?;
    create_topics(&agents[0], ROUNDS_KEPT * visitors)?;

    let tally = Tally::default();
    let mut ledger = Ledger::default();
    let mut figures = Figures::default();
    let mut workload = Workload::new(&site, &tally, CHURN / visitors);
    let started = Instant::now();
    for round in 1.. {
        ledger.check(workload.run(&agents, CHURN), &agents, &tally);
        // On a slow machine, the last visitors may be reaped during the sample. The figures show
        // that.
        _ = wait_for(REAPING, || {
            agents
                .iter()
                .try_for_each(|agent| agent.has_members(agents.len()))
        });
        let sample = tally.request("sample", || figures::sample(&site, &agents, round, IDLE));
        let minutes = started.elapsed().as_secs_f64() / 60.0;
        let headline = sample.as_ref().map_or_default(figures::headline);
        println!("{minutes:5.1} min: {}; {headline}", tally.progress());
        figures.add(minutes, sample.unwrap_or_default());
        for agent in &mut agents {
            if tally
                .check("permanent agent keeps running", || agent.is_running())
                .is_none()
            {
                tally.request("restart", || site.restart(agent));
            }
        }
        if started.elapsed() >= duration {
            break;
        }
    }
    // The members that were killed in the last round still have to return.
    ledger.check(workload.run(&agents, Duration::ZERO), &agents, &tally);

    print!(
        "{}",
        figures.report(WARM_UP * started.elapsed().as_secs_f64() / 60.0)
    );
    print!("{}", tally.report());
    Ok(Outcome::held_if(tally.has_passed()))
}

fn create_topics(voter: &Agent, keep: u32) -> Result<()> {
    // The last topic's only message expires, and backups must keep working afterward.
    for (topic, settings) in [
        (PLAIN, format!("keep={keep}")),
        (ORDERED, format!("order=total&keep={keep}")),
        ("abandoned", "order=total&keep-age=30s".to_owned()),
    ] {
        voter.api(Method::PUT, &format!("topics/{topic}?{settings}"), "")?;
    }
    wait_for(agent::PATIENCE, || {
        voter
            .api(Method::POST, "topics/abandoned/messages", "only")
            .map(drop)
    })
}
