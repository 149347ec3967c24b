//! `thane agent`: the process around a node. (Serf: `cmd/serf/command/agent`.)
//!
//! [`run`] reads the flags, starts the node and the RPC server, and waits for an event that ends the agent: a signal,
//! a leave over RPC, the loss of its name, or a cluster that cannot be joined. All its messages go to standard
//! output, as in Serf's agent.
//!
//! The node has a thread of its own, so that nothing here delays gossip. RPC, events, handlers and metrics share the
//! main thread. Blocking work on files, names and standard output ([`crate::logging::Console`]) is done by other
//! threads.

mod address;
mod banner;
mod config;
mod dns_thread;
mod file_limit;
pub(crate) mod home;
pub(crate) mod host;
mod keyring_file;
mod own_files;
mod serving;
mod settings;
mod signals;
mod start;
mod supervise;
mod tags_file;
#[cfg(test)]
mod test_directory;
pub(crate) mod validation;

/// The agent's parsers, for the fuzzer.
pub(crate) mod readers {
    use std::collections::BTreeMap;

    use super::{config, tags_file};
    use crate::base64_key;

    pub(crate) fn configuration(name: &str, text: &[u8]) -> Result<(), String> {
        config::understand(name, text).map(drop).map_err(|rejected| rejected.to_string())
    }

    pub(crate) fn tags(text: &[u8]) -> Result<BTreeMap<String, String>, String> {
        tags_file::decode(text)
    }

    pub(crate) fn tags_text(tags: &BTreeMap<String, String>) -> String {
        tags_file::encode(tags)
    }

    pub(crate) fn key(text: &str) -> Result<Vec<u8>, String> {
        base64_key::decode(text)
    }
}

pub(crate) use settings::flags;

use std::time::Duration;

use crate::exit::Exit;
use crate::goflags::FlagError;
use crate::logging::Console;
use crate::output::complain;

/// How long the end of the process waits for standard output.
const FLUSH_LIMIT: Duration = Duration::from_secs(2);

/// Threads that write files: the key ring, the tags. Names are looked up by threads of their own.
const FILE_THREADS_MAX: usize = 4;

/// Runs an agent until it ends. `arguments` begin after the command's name.
pub(crate) fn run(arguments: &[String]) -> Exit {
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
            complain(&flags.help());
            return Exit::Success;
        }
        Err(mistake) => {
            complain(&format!("{mistake}\n"));
            console.output(flags.help().trim_end());
            let meant = match &mistake {
                FlagError::Undefined(name) => config::flag_remedy(name),
                _ => None,
            };
            if let Some(hint) = meant.or_else(|| flags.hint(&mistake)) {
                // Last, where it is seen.
                console.flush(FLUSH_LIMIT);
                complain(&format!("{hint}\n"));
            }
            return Exit::Failure;
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(FILE_THREADS_MAX)
        .build();
    match runtime {
        Ok(runtime) => {
            // Unboxed, the future would be copied several times into stack frames that last as long as the process.
            let exit = runtime.block_on(Box::pin(supervise::run(console, &parsed)));
            // A disk that does not answer must not delay the end.
            runtime.shutdown_background();
            exit
        }
        Err(reason) => {
            console.output(&format!("Error starting the runtime: {reason}"));
            Exit::Failure
        }
    }
}
