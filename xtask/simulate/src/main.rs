//! `cargo xtask simulate`: real agents from `thane init`, in one process and in virtual time.
//!
//! A [`world`] is a thread with a paused clock, seeded randomness and a test network. A [`cluster`]
//! starts agents in it. The [`sweep`] checks their safety under random faults, the
//! [`guarantees`] check what works during an outage, and the [`budgets`] measure their costs.
//! Each world runs in a [`child`] process.

#![allow(
    clippy::print_stdout,
    reason = "development tasks print their progress"
)]

mod budgets;
mod child;
mod cluster;
mod guarantees;
mod log;
mod shops;
mod sweep;
mod world;

use anyhow::{Result, bail};
use std::process::ExitCode;
// Only enables features. Cargo would report it as an unused dependency.
#[cfg(test)]
use thane_features as _;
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
        "guarantees" => guarantees::run(arguments),
        guarantees::CHECK => guarantees::run_one(arguments),
        unknown => bail!(
            "unknown simulation `{unknown}`; the choices are sweep, seed N, budgets, measure PART, \
             guarantees and guarantee NAME, and `cargo xtask help` has their options"
        ),
    }
}
