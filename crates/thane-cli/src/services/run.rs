//! `thane services run`: keeps a command registered while it runs. It supervises the command like
//! `thane lock`, but an agent that is down neither delays nor stops it.

use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;
use thane_services::definition::{Definitions, Located, request};
use thane_services::{Owner, Registry};
use thane_term::goflags::{FlagSet, GoDuration, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_term::{hostport, unix_socket};

use super::registration::{Problem, Progress, Registration, TTL};
use super::survival::Survival;
use super::{ADDRESS, ID, NAME, PORT, described, with_definition};
use crate::connection::{RPC_ADDR, with_connection};
use crate::job::exit::{self, Ending};
use crate::job::signals::{self, Forwarded, Notification, Received};
use crate::job::{Background, Job, Stop, command, earliest, lease_time, report};

thane_term::flags! {
    IGNORE_BACKGROUND: bool = "ignore-background",
    SHUTDOWN_DELAY: GoDuration = "shutdown-delay",
}

/// Maximum time that the command's start waits for the agent. A working agent refuses a registration
/// within milliseconds, and one that is starting usually has its tokens within a second.
const FIRST_RESPONSE_MAX: Duration = Duration::from_secs(3);
/// How long a deregistration waits for an agent that is restarting.
const RELEASE_MAX: Duration = Duration::from_secs(5);
/// Maximum time for reporting a crash. The exit of this process usually reports it too, and a
/// supervisor cannot restart the command before that.
const CRASH_REPORT_MAX: Duration = Duration::from_millis(250);
/// The time between SIGTERM and SIGKILL if this process is killed.
const KILL_GRACE: Duration = Duration::from_secs(10);
/// A service has no lease, so its watchdog gets a deadline that is decades away.
const NO_DEADLINE: Duration = Duration::from_secs(1 << 30);

pub fn flags() -> FlagSet {
    with_definition(with_connection(FlagSet::new(
        "services run [flags] [--] COMMAND [ARGUMENT...]",
        "Run a command, and register it while it runs",
        "Registers a service, and runs a command. If the agent is down or not ready, the command \
         starts anyway, and is\n\
         registered later. Add a check to keep traffic away until the command is ready.\n\
         \n\
         All signals are forwarded. On SIGTERM, SIGINT or SIGQUIT, the service is deregistered \
         first. A server that keeps serving after SIGQUIT is registered again. If the command exits with\n\
         status 0 and leaves processes running, they take its place. If it fails, the instance \
         becomes critical immediately.\n\
         The exit code is the command's, as for 'thane lock'.",
    )))
    .flag(ID, "ID of the service on this agent. Defaults to NAME:PORT.")
    .flag(
        SHUTDOWN_DELAY,
        "Time between deregistering and forwarding a signal to stop, so that clients that poll \
         notice first. A second signal ends it.",
    )
    .flag(
        IGNORE_BACKGROUND,
        "Deregister the service when the command exits, and leave its background processes running.",
    )
    .example("thane services run -name=web -port=8080 -- python3 -m http.server 8080")
}

pub fn run(parsed: &Parsed, _output: &mut Output) -> CommandResult {
    let id = parsed.non_empty(ID).map_or_else(
        || format!("{}:{}", &parsed[NAME], parsed[PORT]),
        str::to_owned,
    );
    let alive = json!({ "CheckID": format!("service:{id}"), "TTL": format!("{TTL:?}"), "Status": "passing", "DeregisterCriticalServiceAfter": "10m" });
    let (Some(mut service), [program, ..]) = (described(parsed, Some(alive))?, parsed.args())
    else {
        return Err(Failure::Usage("Specify -name and a command."));
    };
    service["id"] = id.clone().into();
    let definition = service.to_string().into_bytes();
    let shutdown_delay = parsed[SHUTDOWN_DELAY]
        .to_std()
        .ok_or(Failure::Usage("-shutdown-delay must not be negative."))?;
    let background = if parsed[IGNORE_BACKGROUND] {
        Background::Ignored
    } else {
        Background::Successors
    };

    let (sender, events) = mpsc::channel();
    let ignored_signals = signals::listen(Forwarded::All, sender.clone())?;
    let mut supervisor = Supervisor {
        registration: Registration::start(parsed, definition.clone(), sender)?,
        events,
        phase: Phase::Listed,
        stop: None,
        held_signal: None,
        shutdown_delay,
        survival: Survival::new(&parsed[ADDRESS], parsed[PORT].try_into().unwrap_or(0)),
    };
    let (owner, early_signals) = supervisor.await_agent(parsed, &definition)?;

    let variables = [
        ("THANE_SERVICE_ID", id),
        ("THANE_SERVICE_OWNER", owner.0.to_string()),
    ];
    let limit = lease_time() + NO_DEADLINE;
    let ending = match Job::start(
        command(parsed, 0),
        &variables,
        background,
        KILL_GRACE,
        limit,
    ) {
        Ok(mut job) => {
            ignored_signals.listen();
            for received in early_signals {
                job.forward(received, Stop::CommandFirst);
            }
            supervisor.supervise(job)
        }
        Err(error) => exit::not_started(program, &error),
    };
    supervisor.finish(ending)
}

/// Finds the mistakes that would keep the service unlisted forever, while no agent can report them.
fn validate(definition: &[u8]) -> Result<(), Failure> {
    let invalid = |reason| Failure::new(format!("Error registering the service: {reason}"));
    let definition = request::service(definition).map_err(|error| invalid(error.to_string()))?;
    let place = String::new();
    let specs = Definitions {
        services: vec![Located { definition, place }],
        ..Definitions::default()
    };
    let problem = Registry::validate(specs).into_iter().next();
    problem.map_or(Ok(()), |problem| Err(invalid(problem.text)))
}

fn is_well_formed(address: &str) -> bool {
    unix_socket::path(address).is_some() || hostport::split_target(address).is_ok()
}

enum Event {
    Process(Notification),
    Registration(Progress),
}

impl Event {
    fn into_signal(self) -> Option<Received> {
        match self {
            Self::Process(Notification::Signal(received)) => Some(received),
            _ => None,
        }
    }
}

impl From<Notification> for Event {
    fn from(notification: Notification) -> Self {
        Self::Process(notification)
    }
}

impl From<Progress> for Event {
    fn from(progress: Progress) -> Self {
        Self::Registration(progress)
    }
}

/// The steps from a listed service to one that clients no longer use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Listed,
    /// The agent has until then to confirm the end of the registration.
    Ending(Instant),
    /// Clients have until then to notice.
    Draining(Instant),
    Unlisted,
}

struct Supervisor {
    registration: Registration,
    events: Receiver<Event>,
    phase: Phase,
    /// The signal with which this process was told to stop.
    stop: Option<Signal>,
    /// That signal, until the command gets it.
    held_signal: Option<Received>,
    shutdown_delay: Duration,
    survival: Survival,
}

impl Supervisor {
    /// Waits briefly for the first registration. Returns the owner, and the signals that have arrived
    /// for the command. On a request to stop, the process exits.
    fn await_agent(
        &mut self,
        parsed: &Parsed,
        definition: &[u8],
    ) -> Result<(Owner, Vec<Received>), Failure> {
        let deadline = lease_time() + FIRST_RESPONSE_MAX;
        let mut signals = Vec::new();
        let reason = loop {
            match self.receive(Some(deadline)) {
                Some(Event::Registration(Progress::Started(Ok(owner)))) => {
                    return Ok((owner, signals));
                }
                Some(Event::Registration(Progress::Started(Err(problem)))) => {
                    let Problem {
                        failure,
                        reason,
                        is_refusal,
                    } = problem;
                    if is_refusal || !is_well_formed(&parsed[RPC_ADDR]) {
                        return Err(failure);
                    }
                    break reason;
                }
                Some(Event::Process(Notification::Signal(received))) => match received.as_stop() {
                    Some(signal) => self.finish(Ending::Stopped(signal)),
                    None => signals.push(received),
                },
                Some(_) => {}
                None => break "the agent has not responded".to_owned(),
            }
        };
        validate(definition)?;
        report(&format!(
            "Warning: cannot register the service yet: {reason}. Starting the command anyway; it \
             will be registered once the agent is ready.\n"
        ));
        Ok((Owner::from_clock(), signals))
    }

    fn supervise(&mut self, mut job: Job) -> Ending {
        loop {
            let now = lease_time();
            if let Some(received) = self.held_signal.take_if(|_| self.phase == Phase::Unlisted) {
                self.forward_stop(&mut job, received);
            }
            let ended = job.poll(now);
            if job.status().is_some_and(|status| !status.success()) {
                self.survival.cancel();
            }
            if ended.is_none() && self.survival.has_survived(now) {
                job.resume();
                self.registration.resume();
                (self.phase, self.stop) = (Phase::Listed, None);
            }
            if let Some(status) = job.status().filter(|status| !status.success())
                && self.phase == Phase::Listed
            {
                self.stop = exit::late_stop(status, &self.events, Event::into_signal);
                if self.stop.is_some() {
                    self.release();
                } else {
                    self.registration.abandon();
                    self.phase = Phase::Ending(now + CRASH_REPORT_MAX);
                }
            }
            if let Some(status) = ended {
                return Ending::of(status, self.stop);
            }

            if let Some(received) = self.step(earliest([
                job.poll_timeout(now),
                self.survival.poll_timeout(),
            ])) {
                self.handle_signal(&mut job, received);
            }
        }
    }

    fn handle_signal(&mut self, job: &mut Job, received: Received) {
        let Some(signal) = received.as_stop() else {
            return job.forward(received, Stop::CommandFirst);
        };
        job.interrupt();
        if self.phase == Phase::Listed {
            self.stop = Some(signal);
            self.held_signal = Some(received);
            self.release();
        } else {
            // Whoever sends a second signal does not want to wait.
            self.held_signal = None;
            self.stop = self.stop.filter(|it| *it != Signal::QUIT).or(Some(signal));
            self.forward_stop(job, received);
        }
    }

    fn forward_stop(&mut self, job: &mut Job, received: Received) {
        if self.stop == Some(Signal::QUIT) {
            self.survival.watch(lease_time());
        } else {
            self.survival.cancel();
        }
        job.forward(received, Stop::CommandFirst);
    }

    fn release(&mut self) {
        self.registration.release();
        self.phase = Phase::Ending(lease_time() + RELEASE_MAX);
    }

    /// Waits for one event, or until `wake_at`, and advances the phase. Returns the event if it is a
    /// signal.
    fn step(&mut self, wake_at: Option<Instant>) -> Option<Received> {
        let phase_end = match self.phase {
            Phase::Ending(until) | Phase::Draining(until) => Some(until),
            Phase::Listed | Phase::Unlisted => None,
        };
        let event = self.receive(earliest([wake_at, phase_end]));
        let now = lease_time();
        match (&event, self.phase) {
            (
                Some(Event::Registration(Progress::Released { was_registered })),
                Phase::Ending(_),
            ) => {
                let delay = if *was_registered {
                    self.shutdown_delay
                } else {
                    Duration::ZERO
                };
                self.phase = Phase::Draining(now + delay);
            }
            (Some(Event::Registration(Progress::Started(Err(problem)))), _)
                if problem.is_refusal =>
            {
                report(&format!(
                    "Cannot register the service: {}; the command keeps running.\n",
                    problem.reason
                ));
            }
            (_, Phase::Ending(until)) if now >= until => {
                if self.stop.is_some() {
                    report(
                        "The agent has not confirmed the deregistration, so the instance may stay listed as critical.\n",
                    );
                }
                // Without heartbeats, or without its agent, the instance leaves discovery anyway.
                self.phase = Phase::Draining(now + self.shutdown_delay);
            }
            (_, Phase::Draining(until)) if now >= until => self.phase = Phase::Unlisted,
            _ => {}
        }
        event?.into_signal()
    }

    fn receive(&self, until: Option<Instant>) -> Option<Event> {
        let timeout = until.map_or(Duration::MAX, |at| {
            at.saturating_duration_since(lease_time())
        });
        self.events.recv_timeout(timeout).ok()
    }

    /// Ends the registration, unless that has happened, and exits.
    fn finish(&mut self, ending: Ending) -> ! {
        if self.phase == Phase::Listed {
            self.release();
        }
        while matches!(self.phase, Phase::Ending(_)) {
            self.step(None);
        }
        ending.exit()
    }
}
