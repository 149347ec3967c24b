//! `thane agent`: the process that hosts a node. (Serf: `cmd/serf/command/agent`.)
//!
//! [`run`] reads the flags, starts the node and the RPC server, and waits for a reason to exit: a
//! signal, a leave requested over RPC, a lost name conflict, or a failure to join. All messages go
//! to standard output, as in Serf's agent.
//!
//! The node runs on a dedicated thread, so that nothing here delays gossip. RPC, events, handlers
//! and metrics share the main thread. Other threads do the blocking work: file I/O, name resolution
//! and writes to standard output ([`crate::logging::Console`]).

mod access;
mod address;
mod banner;
mod config;
mod dev;
mod dns_thread;
mod file_limit;
pub mod home;
mod identity;
mod joining;
mod keyring_file;
mod listeners;
mod operator_keys;
mod own_files;
mod preflight;
pub mod seeds;
mod serving;
mod settings;
mod signals;
#[cfg(feature = "testing")]
pub mod simulated;
mod start;
mod supervise;
mod tags_file;
pub mod validation;

/// The agent's parsers, for the fuzzer.
pub mod readers {
    pub use super::tags_file::{decode as tags, encode as tags_text};

    pub fn configuration(name: &str, text: &[u8]) -> anyhow::Result<()> {
        Ok(super::config::understand(name, text).map(drop)?)
    }
}

use std::time::Duration;

pub use config::consul::is_off;
pub use settings::flags;
use thane_term::exit::Exit;
use thane_term::goflags::{FlagError, Width};
use thane_term::output::complain;

use crate::logging::Console;

/// Maximum time to wait for standard output to drain on exit.
const FLUSH_LIMIT: Duration = Duration::from_secs(2);

/// Maximum number of threads that write files such as the keyring and the tags. Name lookups use
/// separate threads.
const FILE_THREADS_MAX: usize = 4;

/// Width of the `==> ` or the indentation that the console puts before each line.
const CONSOLE_PREFIX_COLUMNS: usize = 4;

/// Runs an agent until it exits. `arguments` excludes the command name.
pub fn run(arguments: &[String]) -> Exit {
    let console = match Console::stdout() {
        Ok(console) => console,
        Err(reason) => {
            complain(&format!("cannot start a thread: {reason}\n"));
            return Exit::Failure;
        }
    };
    let exit = run_on(&console, arguments);
    console.flush(FLUSH_LIMIT);
    exit
}

fn run_on(console: &Console, arguments: &[String]) -> Exit {
    let flags = flags();
    let parsed = match flags.parse(arguments) {
        Ok(parsed) => parsed,
        Err(FlagError::Help) => {
            complain(&flags.help(Width::of_stderr()));
            return Exit::Success;
        }
        Err(mistake) => {
            complain(&format!("{mistake}\n"));
            console.output(
                flags
                    .help(Width::of_stdout().less(CONSOLE_PREFIX_COLUMNS))
                    .trim_end(),
            );
            let meant = match &mistake {
                FlagError::Undefined(name) => config::flag_remedy(name),
                _ => None,
            };
            // Standard output must drain first, so that this line is the last on the screen.
            console.flush(FLUSH_LIMIT);
            complain(&flags.last_line(&mistake, meant));
            return Exit::Failure;
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(FILE_THREADS_MAX)
        .build();
    match runtime {
        Ok(runtime) => {
            // Unboxed, the future would be copied several times into stack frames that last as long
            // as the process.
            let exit = runtime.block_on(Box::pin(supervise::run(console, &parsed)));
            // A hung disk must not delay the exit.
            runtime.shutdown_background();
            exit
        }
        Err(reason) => {
            console.output(&format!("Error starting the runtime: {reason}"));
            Exit::Failure
        }
    }
}
