//! `cargo xtask chaos`: real agents, real faults.
//!
//! Each agent lives in a network namespace of its own, all of them joined by one bridge; every other one is Serf's. The chore
//! runs itself again inside fresh namespaces for mounts, networks and processes: these, and all within, are gone as soon as its first process
//! is, whatever ends it. Clocks are left alone: to step one would step the whole machine's.

pub(crate) mod network;
mod phases;
mod witness;

use crate::{Outcome, arguments::Arguments, namespaces, order, serf};
use anyhow::{Context as _, Result, ensure};
use std::{env, path::PathBuf, time::Duration};

/// What can be asked for.
#[derive(Debug)]
struct Wishes {
    agents: usize,
    /// How long loss, delay and one-way cuts last.
    spell: Duration,
    partition: Duration,
    /// Where the agents' logs are kept; nowhere if empty.
    logs: PathBuf,
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    if arguments.is_next("order") {
        arguments.chore();
        return order::chaos::run(arguments);
    }
    let wishes = Wishes {
        agents: arguments.value("--agents", 8)?,
        spell: Duration::from_secs(arguments.value("--spell", 40)?),
        partition: Duration::from_secs(arguments.value("--partition", 90)?),
        logs: arguments.value("--logs", PathBuf::new())?,
    };
    let program = arguments.value("--program", String::new())?;
    arguments.finish()?;
    let agents = wishes.agents;
    ensure!((4..=200).contains(&agents), "chaos needs 4 to 200 agents, not {agents}");
    if let Some([serf, thane]) = namespaces::programs().as_deref() {
        return phases::run(serf, thane, &wishes);
    }
    println!("==> Serf, to be in the same cluster");
    let serf = serf::find_or_install()?.context("there is no `serf` to run beside")?;
    if !namespaces::are_available() {
        return Ok(Outcome::Unavailable);
    }
    namespaces::run(&[serf, order::program(&program)?], env::args().skip(1))
}
