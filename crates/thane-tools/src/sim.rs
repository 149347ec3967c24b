//! `thane sim`: answers questions about a cluster by simulating it.
//!
//! The simulation runs the same core as the agent. The simulator crate does the work, and this
//! module provides the command line. Each subcommand has one file here and one entry in
//! [`COMMANDS`].

mod age;
mod asked;
mod compare;
mod files;
mod fleet;
mod gallery;
mod heal;
mod page;
mod paper;
mod replay;
mod room;
mod rules;
mod run;
mod sweep;
mod ui;

use thane_cli::Command;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

/// The subcommands, sorted by name.
pub const COMMANDS: &[Command] = &[
    Command::new(age::flags, age::run),
    Command::new(compare::flags, compare::run),
    Command::new(fleet::flags, fleet::run),
    Command::new(heal::flags, heal::run),
    Command::new(gallery::keys_flags, gallery::keys),
    Command::new(gallery::list_flags, gallery::list),
    Command::new(paper::flags, paper::run),
    Command::new(replay::flags, replay::run),
    Command::new(rules::flags, rules::run),
    Command::new(run::flags, run::run),
    Command::new(sweep::flags, sweep::run),
];

pub fn flags() -> FlagSet {
    run::with_runs(run::with_setup(FlagSet::new(
        "sim [COMMAND] [flags] [SCENARIO|FILE.toml|KEY=VALUE]...",
        "Simulate a cluster in virtual time",
        "Simulates how a cluster behaves with your settings, network conditions and faults. It \
         runs the same code as an agent,\n\
         on a virtual network and in virtual time, so minutes pass in seconds. All randomness \
         comes from one seed, and the\n\
         same seed reproduces the same run. The default command is 'thane sim run'.",
    )))
    .example("thane sim crash")
    .example("thane sim -nodes 1000 -loss 0.05 -crash 10 -html report.html")
    .example("thane sim -nodes 50 -fault 'partition 30% at 10s for 60s' -seeds 10")
    .example("thane sim -profile wan -set suspicion_mult=4 -set zones=3 lossy")
    .example("thane sim my-cluster.toml")
}

/// Simulates the given setup when there is no subcommand. With no arguments at all, there is
/// nothing to do.
pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    if parsed.is_empty() {
        Err(Failure::NothingToDo)
    } else {
        run::run(parsed, output)
    }
}
