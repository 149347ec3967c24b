//! `thane lock`: runs a command while it holds a lock in the whole cluster.

mod process_tree;

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{self, Child, Command, ExitStatus};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use thane::ErrorCode;
use tokio::signal::unix::{SignalKind, signal};

use self::process_tree::ProcessTree;
use super::across::with_cell;
use super::connection::{connect, failed, with_connection};
use super::{Failure, Output};
use crate::agent::host;
use crate::api::locks::{LEASE_DEFAULT, LEASE_MIN};
use crate::client::{ChangeSession, Client, LockTaken, RpcCommand, RpcError, TakeLock};
use crate::format::for_terminal;
use crate::goflags::{FlagSet, Parsed};
use crate::output::complain;

/// The exit code if the lock was not free in time: that of `sysexits` for what may work later.
const NOT_FREE: i32 = 75;
/// The exit codes of shells for a command that cannot be run, or is not there.
const NOT_RUN: i32 = 126;
const NOT_FOUND: i32 = 127;
/// A session is renewed after this part of its lease.
const RENEWALS: u32 = 3;
/// How long the end may take after that of the command.
const FREED_MAX: Duration = Duration::from_secs(5);
/// How often to look whether the descendants of a terminated command have ended.
const ENDED_CHECK: Duration = Duration::from_millis(20);
/// The pause after an agent could not be asked.
const RETRY: Duration = Duration::from_millis(500);

pub(super) fn flags() -> FlagSet {
    with_cell(with_connection(FlagSet::new(
        "lock",
        "lock [flags] NAME COMMAND [ARGUMENT...]",
        "Runs a command while it holds the lock of this name: in the whole cluster, one at a time does. It waits until the\n\
         lock is free. The voters of the cluster (-order-voters) decide who has it, so it takes a majority of them.\n\n\
         The command has the lock's name in THANE_LOCK, and in THANE_FENCE a number that is higher for each later holder. A\n\
         storage that refuses lower numbers is safe even from a holder that has slept through the end of its lock.\n\n\
         If the lock is lost, since no voter can be reached, the command gets a TERM signal after two thirds of the lease,\n\
         and a KILL before others can have the lock.\n\n\
         Exit code: that of the command, and 128 and the signal's number if a signal has ended it. 75: the lock was not\n\
         free within -wait. 126 and 127: the command cannot be run, or is not there. 1: the voters could not decide.",
    )))
    .with_command()
    .duration("wait", "Give up after so long; 0: wait until the lock is free.")
    .duration("lease", "Others can have the lock so long after this command was last heard of; 15s unless given.")
    .example("thane lock backup ./backup.sh")
    .example("thane lock -wait=30s deploy make deploy")
}

pub(super) fn run(parsed: &Parsed, _output: &mut Output) -> Result<(), Failure> {
    let [name, program, ..] = parsed.args() else {
        return Err(Failure::Usage("It takes the name of a lock and a command."));
    };
    let lease = match parsed.duration("lease").to_std() {
        Some(Duration::ZERO) => LEASE_DEFAULT,
        Some(lease) if lease >= LEASE_MIN => lease,
        _ => {
            return Err(Failure::mendable(
                format!("-lease={} is too short.", parsed.duration("lease")),
                "A lease has 2s at least, so that a short outage does not end it.",
            ));
        }
    };
    let wait = parsed.duration("wait").to_std().ok_or(Failure::Usage("-wait is a time from now on."))?;
    let until = (!wait.is_zero()).then(|| Instant::now() + wait);
    let client = connect(parsed)?;
    let holder = format!("{program} (process {} on {})", process::id(), host::name());
    let mut held = Held::open(parsed, client, name, lease)?;
    let fence = match held.take(name, &holder, until)? {
        Taken::Lock(fence) => fence,
        Taken::NotFree(holder) => {
            let holder = String::from_utf8_lossy(&holder).into_owned();
            complain(&format!(
                "The lock '{}' was not free within {}: {} has it.\n",
                for_terminal(name),
                parsed.duration("wait"),
                if holder.is_empty() { "somebody else".into() } else { for_terminal(&holder) }
            ));
            held.end();
            process::exit(NOT_FREE);
        }
    };
    let mut command = Command::new(OsStr::from_bytes(parsed.arg_bytes(1)));
    command.args((2..parsed.args().len()).map(|at| OsStr::from_bytes(parsed.arg_bytes(at))));
    command.env("THANE_LOCK", name).env("THANE_FENCE", fence.to_string());
    let child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            complain(&format!("Cannot run '{}': {error}.\n", for_terminal(program)));
            held.end();
            process::exit(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_RUN });
        }
    };
    let status = held.guard(child, name);
    process::exit(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default()));
}

/// The result of waiting for a lock.
enum Taken {
    /// With its fencing number.
    Lock(u64),
    /// The holder's value.
    NotFree(Vec<u8>),
}

/// A session of this process at an agent. The agent may be restarted meanwhile.
struct Held {
    parsed: Parsed,
    client: Option<Client>,
    session: String,
    lease: Duration,
    /// The beginning of the last renewal that has succeeded.
    renewed: Instant,
}

/// Something that happens while the command runs.
enum Event {
    Ended(io::Result<ExitStatus>),
    Renewed(Instant),
    /// The voters have ended the session.
    Lost,
    Signal(Signal),
}

impl Held {
    fn open(parsed: &Parsed, mut client: Client, name: &str, lease: Duration) -> Result<Self, Failure> {
        let renewed = Instant::now();
        let (change, name) = ("open".to_owned(), format!("thane lock {name}"));
        let open = ChangeSession { change, name, lease_ms: lease.as_millis() as u64, ..Default::default() };
        let session = client.call(&open).map_err(|error| failed("taking the lock", &error))?;
        Ok(Self { parsed: parsed.clone(), client: Some(client), session, lease, renewed })
    }

    /// Asks the agent, over a new connection if the last one is over.
    fn ask<C: RpcCommand>(&mut self, request: &C) -> Result<C::Answer, RpcError> {
        if self.client.is_none() {
            self.client = connect(&self.parsed).ok();
        }
        let Some(client) = &mut self.client else { return Err(RpcError::Closed) };
        let answer = client.call(request);
        if !matches!(answer, Ok(_) | Err(RpcError::Agent(_))) {
            self.client = None;
        }
        answer
    }

    fn change(&mut self, change: &str) -> Result<(), RpcError> {
        let id = self.session.clone();
        self.ask(&ChangeSession { change: change.to_owned(), id, ..Default::default() }).map(drop)
    }

    /// Waits for the lock, and renews the session meanwhile.
    fn take(&mut self, name: &str, holder: &str, until: Option<Instant>) -> Result<Taken, Failure> {
        loop {
            let now = Instant::now();
            let left = until.map_or(Duration::MAX, |until| until.saturating_duration_since(now));
            let wait = left.min(self.lease / RENEWALS);
            let take = TakeLock {
                name: name.to_owned(),
                session: self.session.clone(),
                value: holder.into(),
                wait_ns: wait.as_nanos() as u64,
            };
            match self.ask(&take) {
                Ok(LockTaken { fence: 0, holder }) if left <= wait => return Ok(Taken::NotFree(holder)),
                Ok(LockTaken { fence: 0, .. }) => {}
                Ok(LockTaken { fence, .. }) => return Ok(Taken::Lock(fence)),
                // The agent was restarted, or the voters elect a leader.
                Err(_) if self.renewed.elapsed() < self.lease => thread::sleep(RETRY),
                Err(error) => return Err(failed("taking the lock", &error)),
            }
            let begun = Instant::now();
            match self.change("renew") {
                Ok(()) => self.renewed = begun,
                Err(error) if self.renewed.elapsed() > self.lease => {
                    return Err(failed("waiting for the lock", &error));
                }
                Err(_) => {}
            }
        }
    }

    /// Waits until the command has ended, and ends it if the lock is lost. Returns once the lock is free.
    fn guard(self, mut child: Child, name: &str) -> ExitStatus {
        let (tell, events) = mpsc::channel();
        let (pid, lease, mut renewed) = (Pid::from_child(&child), self.lease, self.renewed);
        let told = tell.clone();
        thread::spawn(move || told.send(Event::Ended(child.wait())));
        pass_signals(tell.clone());
        let (stop, stopping) = mpsc::channel();
        let (freed, is_free) = mpsc::channel::<()>();
        thread::spawn(move || {
            self.renew(&tell, &stopping);
            drop(freed);
        });
        let (mut is_told, mut is_killed) = (false, false);
        let (mut processes, step) = (ProcessTree::of(pid), lease / RENEWALS);
        let kill_after = lease.saturating_sub(step / 4);
        let status = loop {
            // The last third of the lease is for the command to end, and a part of that for the signal to arrive.
            let next = renewed + if is_told { kill_after } else { lease.saturating_sub(step) };
            match wait(&events, if is_killed { None } else { Some(next) }) {
                Some(Event::Ended(Ok(status))) => break status,
                // Nobody knows how it has ended.
                Some(Event::Ended(Err(_))) => break ExitStatus::from_raw(256),
                Some(Event::Renewed(at)) if !is_told => renewed = at,
                Some(Event::Signal(signal)) => _ = kill_process(pid, signal),
                Some(Event::Lost) | None if !is_told => {
                    complain(&format!(
                        "The lock '{}' is lost: the command is told to end.\n",
                        for_terminal(name)
                    ));
                    processes.signal(Signal::TERM);
                    is_told = true;
                }
                Some(Event::Lost | Event::Renewed(_)) => {}
                None => {
                    complain("It has not ended in time, and is killed.\n");
                    processes.signal(Signal::KILL);
                    is_killed = true;
                }
            }
        };
        while is_told && !processes.has_ended() {
            if renewed.elapsed() >= kill_after {
                processes.signal(Signal::KILL);
                break;
            }
            thread::sleep(ENDED_CHECK);
        }
        drop(stop);
        // An agent that does not answer must not hold up the script that waits for this command.
        _ = is_free.recv_timeout(if is_told { Duration::ZERO } else { FREED_MAX });
        status
    }

    /// Renews the session until the command has ended, and then ends it.
    fn renew(mut self, tell: &Sender<Event>, stopping: &Receiver<()>) {
        let mut pause = (self.renewed + self.lease / RENEWALS).saturating_duration_since(Instant::now());
        while stopping.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let begun = Instant::now();
            pause = match self.change("renew") {
                Ok(()) => {
                    _ = tell.send(Event::Renewed(begun));
                    self.lease / RENEWALS
                }
                Err(error) if error.code() == Some(ErrorCode::UnknownSession) => {
                    _ = tell.send(Event::Lost);
                    return;
                }
                Err(_) => RETRY,
            };
        }
        self.end();
    }

    /// Frees the lock. If that fails, its lease runs out.
    fn end(mut self) {
        _ = self.change("end");
    }
}

/// The next event, or `None` when it is time for the next step.
fn wait(events: &Receiver<Event>, until: Option<Instant>) -> Option<Event> {
    match until {
        Some(until) => events.recv_timeout(until.saturating_duration_since(Instant::now())).ok(),
        None => events.recv().ok(),
    }
}

/// Passes on the signals by which people and supervisors end a command. A terminal sends an interrupt to both by itself.
fn pass_signals(tell: Sender<Event>) {
    thread::spawn(move || {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_io().build() else { return };
        runtime.block_on(async {
            let listen = |kind| signal(kind).ok();
            let (Some(mut term), Some(mut interrupt), Some(mut hangup)) = (
                listen(SignalKind::terminate()),
                listen(SignalKind::interrupt()),
                listen(SignalKind::hangup()),
            ) else {
                return;
            };
            loop {
                let signal = tokio::select! {
                    _ = term.recv() => Signal::TERM,
                    _ = hangup.recv() => Signal::HUP,
                    _ = interrupt.recv() => continue,
                };
                if tell.send(Event::Signal(signal)).is_err() {
                    return;
                }
            }
        });
    });
}
