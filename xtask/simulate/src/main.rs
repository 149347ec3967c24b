//! `cargo xtask simulate`: real agents from `thane init`, in one process and in virtual time.
//!
//! A [`world`] is a thread with a paused clock, seeded randomness and a test network. A [`cluster`]
//! starts agents in it. The [`sweep`] checks their guarantees under faults, and the [`budgets`]
//! measure their costs. Each world runs in a [`child`] process.

#![allow(
    clippy::print_stdout,
    reason = "development tasks print their progress"
)]

mod budgets;
mod child;
mod cluster;
mod log;
mod shops;
mod sweep;
mod world;

use anyhow::{Result, bail};
use std::process::ExitCode;
use xtask::{Outcome, arguments::Arguments};

fn main() -> ExitCode {
    xtask::main(run)
}

fn run(mut arguments: Arguments) -> Result<Outcome> {
    match arguments.chore().unwrap_or_default().as_str() {
        "sweep" => sweep::run(arguments),
        "seed" => sweep::run_one(arguments),
        "budgets" => budgets::run(arguments),
        budgets::MEASURE => budgets::measure(arguments),
        unknown => bail!(
            "unknown simulation `{unknown}`; the choices are sweep, seed N, budgets and measure PART, \
             and `cargo xtask help` has their options"
        ),
    }
}
