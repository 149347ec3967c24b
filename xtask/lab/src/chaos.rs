//! `cargo xtask chaos`: injects real faults into a cluster of real agents.
//!
//! Each agent runs in its own network namespace, and one bridge connects them all. Every second
//! agent is a Serf agent. The task re-runs itself in new mount, network and PID namespaces, so
//! everything in them disappears when its first process exits for any reason. There are no clock
//! faults, because stepping a clock would affect the whole machine.

pub(crate) mod network;
mod phases;
mod witness;

use crate::{Outcome, arguments::Arguments, namespaces, order, serf};
use anyhow::{Context as _, Result, ensure};
use std::{env, path::PathBuf, time::Duration};

/// The command-line options.
#[derive(Debug)]
struct Wishes {
    agents: usize,
    /// How long loss, delay and one-way cuts last.
    spell: Duration,
    partition: Duration,
    /// The directory for the agents' logs. If empty, logs are not kept.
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
    ensure!(
        (4..=200).contains(&agents),
        "chaos needs 4 to 200 agents, not {agents}"
    );
    if let Some([serf, thane]) = namespaces::programs().as_deref() {
        return phases::run(serf, thane, &wishes);
    }
    println!("==> finding Serf for the mixed cluster");
    let serf = serf::find_or_install()?
        .context("`serf` is not installed, and is required for the mixed cluster")?;
    if !namespaces::are_available() {
        return Ok(Outcome::Unavailable);
    }
    namespaces::run(&[serf, order::program(&program)?], env::args().skip(1))
}
