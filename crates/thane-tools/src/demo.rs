//! `thane demo`: a cluster of three real agents on this machine.
//!
//! Each agent is a separate process, which the demo watches over RPC like any other client.
//! [`story`] defines the steps, and [`world`] tracks what the agents have reported. [`show`]
//! displays that as a live view on a terminal, or as plain lines for a pipe. The demo uses only
//! 127.0.0.1 and no well-known ports, so it can run alongside a real cluster.

pub mod cells;
pub mod kv;
pub mod locks;
mod ports;
mod process;
mod relay;
pub mod services;
mod show;
mod stage;
mod story;
mod watch;
mod world;

use std::io::{self, IsTerminal as _};

use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_term::terminal::is_dumb;

use self::process::Scratch;
use self::show::Show;
use self::story::{Problem, Story};

thane_term::flags! {
    PLAIN: bool = "plain",
    UI: bool = "ui",
    KEEP: bool = "keep",
}

/// The number of trailing log lines printed for an agent when a step fails.
const LOG_TAIL_LINES: usize = 15;

pub fn flags() -> FlagSet {
    FlagSet::new(
        "demo [flags]",
        "Run a guided demo with three local agents",
        "Demonstrates a cluster: starts three agents on 127.0.0.1, joins them, kills one, shows \
         how the others detect\n\
         the failure, restarts it, sends an event, and shuts down. Takes about fifteen seconds and \
         cleans up afterward.\n\
         Exits with status 0 only if every step succeeds.",
    )
    .flag(
        PLAIN,
        "Print plain lines instead of a live table. This is the default if standard output is not \
         a terminal.",
    )
    .flag(
        UI,
        "Also show the demo in the web UI, with longer pauses between steps.",
    )
    .flag(
        KEEP,
        "Leave the cluster running at the end, and print commands to try on it.",
    )
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let mut show = if parsed[PLAIN] || is_dumb() || !io::stdout().is_terminal() {
        Show::plain()
    } else {
        Show::live()
    };
    let mut scratch = Scratch::new()
        .map_err(|error| Failure::new(format!("Cannot create a log directory: {error}")))?;
    let outcome = Story::perform(&mut show, &scratch, parsed[KEEP], parsed[UI]);
    show.end()?;
    match outcome {
        Ok(None) => Ok(()),
        Ok(Some(running)) => {
            scratch.keep();
            output.line(&running.instructions(&scratch))?;
            running.release();
            Ok(())
        }
        Err(Problem::Output(error)) => Err(error.into()),
        Err(Problem::Interrupted) => {
            Err(Failure::new("Interrupted; all three agents are stopped."))
        }
        Err(problem) => {
            for (name, lines) in scratch.log_tails(LOG_TAIL_LINES) {
                output.line(&format!("Last log lines of {name}:"))?;
                for line in lines {
                    output.line(&format!("    {line}"))?;
                }
            }
            scratch.keep();
            let message = format!(
                "The demonstration failed: {problem}.\nAll logs: {}",
                scratch.path().display()
            );
            Err(Failure::new(message))
        }
    }
}
