//! The `thane` binary: the agent and the commands that control it, with Serf's names, flags, output
//! and exit codes.
//!
//! This crate is not meant to be used as a library; use the `thane` crate for that. Its public
//! items exist for `main` and for fuzzing the decoders.

mod cli;
pub mod decoders;

use std::process::ExitCode;

/// Runs the command given by the process's arguments.
pub fn run() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    cli::run(&arguments).into()
}
