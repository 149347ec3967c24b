//! Benchmarks and fault injection with real agents. `cargo xtask` starts this binary, and
//! `cargo xtask help` describes it.

#![allow(
    clippy::print_stdout,
    reason = "development tasks print their progress"
)]

mod bench;
mod calibrate;
mod chaos;
mod costs;
mod fleet;
mod herd;
mod identities;
mod init;
mod memory;
mod namespaces;
mod order;
mod soak;
mod swarm;

use anyhow::{Result, bail};
use std::process::ExitCode;
// Only enables features. Cargo would report it as an unused dependency.
#[cfg(test)]
use thane_features as _;
use xtask::{Outcome, arguments, clients, process, serf};

fn main() -> ExitCode {
    xtask::main(run)
}

fn run(mut arguments: arguments::Arguments) -> Result<Outcome> {
    match arguments.chore().unwrap_or_default().as_str() {
        "swarm" => swarm::run(arguments),
        "memory" => memory::run(arguments),
        "bench" => bench::run(arguments),
        "chaos" => chaos::run(arguments),
        "soak" => soak::run(arguments),
        "calibrate" => calibrate::run(arguments),
        unknown => bail!("unknown task `{unknown}`; see `cargo xtask help`"),
    }
}
