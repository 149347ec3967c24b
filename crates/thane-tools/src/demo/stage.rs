//! The agents for a demo that prints plain lines.

use std::fmt::Display;
use std::sync::mpsc::{Receiver, channel};
use std::thread::sleep;
use std::time::{Duration, Instant};

use thane_api::client::Client;
use thane_term::output::{CommandResult, Failure, Output};

use super::LOG_TAIL_LINES;
use super::ports::{self, Ports};
use super::process::{AgentProcess, Scratch};
use super::watch::{News, watch_for_interrupts};
use super::world::Plan;

pub(super) const NAMES: [&str; 3] = ["ash", "birch", "cedar"];
pub(super) const ASH: usize = 0;
pub(super) const BIRCH: usize = 1;
pub(super) const CEDAR: usize = 2;

/// Maximum time for a step, allowing for a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(40);
/// The interval at which to poll the agents.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The agents and the story so far.
pub(super) struct Stage<'a> {
    output: &'a mut Output,
    begun: Instant,
    pub(super) clients: Vec<Client>,
    pub(super) processes: Vec<AgentProcess>,
    interrupts: Receiver<News>,
}

pub(super) fn failed(what: &str, error: impl Display) -> Failure {
    Failure::new(format!("The demonstration failed: cannot {what}: {error}."))
}

/// Applies [`failed`] to an error.
pub(super) trait OrFailed<T> {
    fn or_failed(self, what: &str) -> Result<T, Failure>;
}

impl<T, E: Display> OrFailed<T> for Result<T, E> {
    fn or_failed(self, what: &str) -> Result<T, Failure> {
        self.map_err(|error| failed(what, error))
    }
}

pub(super) fn free_ports(count: usize) -> Result<Vec<Ports>, Failure> {
    ports::find(count).or_failed("find free ports on 127.0.0.1")
}

/// Runs a story, and prints the agents' last log lines if it fails.
pub(super) fn perform(
    output: &mut Output,
    story: impl FnOnce(&Scratch, &mut Output) -> CommandResult,
) -> CommandResult {
    let mut scratch = Scratch::new()
        .map_err(|error| Failure::new(format!("Cannot create a log directory: {error}")))?;
    let outcome = story(&scratch, output);
    if outcome.is_err() {
        for (name, lines) in scratch.log_tails(LOG_TAIL_LINES) {
            output.line(&format!(
                "Last log lines of {name}:\n    {}",
                lines.join("\n    ")
            ))?;
        }
        scratch.keep();
        output.line(&format!("All logs: {}", scratch.path().display()))?;
    }
    outcome
}

impl<'a> Stage<'a> {
    /// Starts the agents with these ports and flags.
    pub(super) fn begin(
        scratch: &Scratch,
        output: &'a mut Output,
        ports: &[Ports],
        flags: impl Fn(usize) -> Vec<String>,
    ) -> Result<Self, Failure> {
        Self::begin_named(scratch, output, &NAMES, ports, flags)
    }

    /// Like `begin`, but with custom agent names. Watches for interrupts, which do not reach the
    /// agents and would otherwise leave them running.
    pub(super) fn begin_named(
        scratch: &Scratch,
        output: &'a mut Output,
        names: &[&'static str],
        ports: &[Ports],
        flags: impl Fn(usize) -> Vec<String>,
    ) -> Result<Self, Failure> {
        let (sender, interrupts) = channel();
        watch_for_interrupts(sender);
        let clients = Vec::new();
        let processes = Vec::new();
        let mut stage = Self {
            output,
            begun: Instant::now(),
            clients,
            processes,
            interrupts,
        };
        for (agent, (name, ports)) in names.iter().zip(ports).enumerate() {
            let plan = Plan {
                name,
                tags: &[],
                ports: *ports,
            };
            let process = AgentProcess::start(&plan, scratch, &flags(agent));
            stage.processes.push(process.or_failed("start an agent")?);
            let client = stage.connect(&plan.rpc_address())?;
            stage.clients.push(client);
        }
        Ok(stage)
    }

    /// Connects to an agent, retrying until it listens.
    fn connect(&self, address: &str) -> Result<Client, Failure> {
        let until = Instant::now() + STEP_TIMEOUT;
        loop {
            self.go_on()?;
            match Client::connect(address, "") {
                Ok(client) => return Ok(client),
                Err(error) if Instant::now() > until => {
                    return Err(failed("reach an agent", error));
                }
                Err(_not_yet) => sleep(POLL_INTERVAL),
            }
        }
    }

    /// Fails if the demo was interrupted.
    fn go_on(&self) -> CommandResult {
        match self.interrupts.try_recv() {
            Ok(_interrupted) => Err(Failure::new("Interrupted; all agents are stopped.")),
            Err(_none) => Ok(()),
        }
    }

    /// Prints a sentence, prefixed with the elapsed time.
    pub(super) fn say(&mut self, text: &str) -> CommandResult {
        let at = self.begun.elapsed().as_secs_f64();
        self.line(&format!("{at:5.1} s  {text}"))
    }

    pub(super) fn line(&mut self, text: &str) -> CommandResult {
        Ok(self.output.line(text)?)
    }

    /// Whether each agent sees each member with the status that `wanted` returns for that pair.
    pub(super) fn all_see(
        &mut self,
        wanted: impl Fn(usize, usize) -> Option<&'static str>,
    ) -> Result<bool, Failure> {
        for (at, client) in self.clients.iter_mut().enumerate() {
            let members = client.members().or_failed("list the members")?;
            let sees = |of: usize| {
                wanted(at, of).is_none_or(|status| {
                    members
                        .iter()
                        .any(|member| member.name == NAMES[of] && member.status == status)
                })
            };
            if !(0..NAMES.len()).all(sees) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Waits until `holds` returns true.
    pub(super) fn wait(
        &mut self,
        what: &str,
        mut holds: impl FnMut(&mut Self) -> Result<bool, Failure>,
    ) -> CommandResult {
        let until = Instant::now() + STEP_TIMEOUT;
        while !holds(self)? {
            self.go_on()?;
            if Instant::now() > until {
                return Err(Failure::new(format!(
                    "The demonstration failed: the agents did not {what} within {STEP_TIMEOUT:?}."
                )));
            }
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

pub(super) fn expect(holds: bool, otherwise: &str) -> CommandResult {
    if holds {
        Ok(())
    } else {
        Err(Failure::new(format!(
            "The demonstration failed: {otherwise}."
        )))
    }
}
