//! `thane lock`: runs a command while it holds a cluster-wide lock.
//!
//! The main thread only waits for [`Event`]s and timers. Requests run on other threads, so an agent
//! that hangs delays neither a signal nor a deadline.

mod claim;
mod interval;
mod requests;

use std::process;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use thane::{ErrorCode, suspension};
use thane_api::documents::locks::{LEASE_DEFAULT, LEASE_MIN};
use thane_term::format::for_terminal;
use thane_term::goflags::{FlagSet, GoDuration, Parsed};
use thane_term::host;
use thane_term::output::{CommandResult, Failure, Output, complain};

use self::claim::{Claim, Outcome, RETRY, Request, Response};
use self::requests::Requests;
use super::connection::{failed, with_connection};
use super::fan_out::with_cell;
use super::job::exit::{self, Ending};
use super::job::signals::{self, Forwarded, Notification, Received};
use super::job::{Background, Job, Stop, command, earliest, lease_time, report, watchdog};

thane_term::flags! {
    WAIT: GoDuration = "wait",
    TRY: bool = "try",
    MIN_INTERVAL: GoDuration = "min-interval",
    LEASE: GoDuration = "lease",
    IGNORE_BACKGROUND: bool = "ignore-background",
}

/// The exit status if the lock was lost, and the command has succeeded anyway.
const LOST: i32 = 1;
/// The exit status if the lock was not free in time: `EX_TEMPFAIL` of `sysexits`.
const NOT_FREE: i32 = 75;
/// Maximum time for the check of the lock after its command. It allows for one election.
const LAST_CHECK_MAX: Duration = Duration::from_secs(3);
/// Maximum time to wait for the release of the lock. If that fails, the lease expires.
const RELEASE_MAX: Duration = Duration::from_secs(5);
/// Maximum time to wait when ending a session that does not hold the lock.
const WITHDRAW_MAX: Duration = Duration::from_secs(1);

pub fn flags() -> FlagSet {
    with_cell(with_connection(FlagSet::new(
        "lock [flags] NAME [--] COMMAND [ARGUMENT...]",
        "Run a command while holding a cluster-wide lock",
        "Runs a command while holding the named lock, so that only one such command runs in the \
         cluster at a time. Waiters\n\
         get the lock in order of arrival. Locks require a majority of the voters (-voters).\n\
         \n\
         The command receives the lock's name in THANE_LOCK, and a fencing token in THANE_FENCE \
         that is higher for each later\n\
         holder. Storage that rejects lower tokens is safe even from a holder that was paused \
         while its lock expired.\n\
         \n\
         Signals are forwarded to the command. The lock is released once the command and all \
         processes that it started have\n\
         exited. If the lock is lost, they get SIGTERM, and SIGKILL a quarter of the lease later.\n\
         \n\
         Exit code: the command's, or 128 plus the number of the signal that ended it. 75: the \
         lock was not free within\n\
         -wait. 126 and 127: the command cannot be run, or does not exist. 1: the voters could not \
         decide, or the lock was lost and the command still exited with 0.",
    )))
    .with_command()
    .flag(
        WAIT,
        "Maximum time to wait for the lock; 0 waits indefinitely.",
    )
    .flag(
        TRY,
        "Exit with status 75 instead of waiting if the lock is held.",
    )
    .flag(
        MIN_INTERVAL,
        "Exit with status 0 without running the command if another run with this flag has started \
         within this time, by the leader's clock.",
    )
    .flag(
        LEASE,
        "Time after the last renewal at which the lock passes to the next waiter; 15s by default.",
    )
    .flag(
        IGNORE_BACKGROUND,
        "Release the lock when the command exits, and leave its background processes running.",
    )
    .example("thane lock backup ./backup.sh")
    .example("thane lock -wait=30s deploy -- make deploy")
    .example("thane lock -min-interval=20h daily-report ./report.sh")
}

pub fn run(parsed: &Parsed, _output: &mut Output) -> CommandResult {
    if watchdog::run_if_requested() {
        return Ok(());
    }
    let [name, program, ..] = parsed.args() else {
        return Err(Failure::Usage("Expected a lock name and a command."));
    };
    let lease = match parsed[LEASE].to_std() {
        Some(Duration::ZERO) => LEASE_DEFAULT,
        Some(lease) if lease >= LEASE_MIN => lease,
        _ => {
            return Err(Failure::with_hint(
                format!("-lease={} is too short.", parsed[LEASE]),
                "The minimum lease is 2s, so that it survives a short outage.",
            ));
        }
    };
    let wait = parsed[WAIT]
        .to_std()
        .ok_or(Failure::Usage("-wait must not be negative."))?;
    if parsed[TRY] && !wait.is_zero() {
        return Err(Failure::Usage("Specify either -try or -wait, not both."));
    }
    let interval = parsed[MIN_INTERVAL]
        .to_std()
        .ok_or(Failure::Usage("-min-interval must not be negative."))?;
    let claim = Claim::new(
        lease,
        Some(wait).filter(|wait| parsed[TRY] || !wait.is_zero()),
        lease_time(),
    );
    let holder = format!("{program} (process {} on {})", process::id(), host::name());
    let (sender, events) = mpsc::channel();
    signals::listen(Forwarded::Usual, sender.clone())?;
    let requests = Requests::new(parsed, name, holder, sender.clone());
    let mut lock = Lock {
        name,
        claim,
        requests,
        events,
    };

    let fence = lock.acquire(parsed)?;
    if !interval.is_zero() {
        let is_due = lock.is_due(parsed, interval, sender);
        if !matches!(is_due, Ok(true)) {
            lock.end_session(RELEASE_MAX);
            return is_due.map(drop);
        }
    }

    let variables = [
        ("THANE_LOCK", name.clone()),
        ("THANE_FENCE", fence.to_string()),
    ];
    let background = if parsed[IGNORE_BACKGROUND] {
        Background::Ignored
    } else {
        Background::Awaited
    };
    let limit = lock.claim.last_safe_moment().unwrap_or_else(lease_time);
    let ending = match Job::start(
        command(parsed, 1),
        &variables,
        background,
        lock.claim.kill_grace(),
        limit,
    ) {
        Ok(job) => lock.supervise(job),
        Err(error) => exit::not_started(program, &error),
    };
    if lock.claim.is_lost(lease_time()) {
        lock.end_session(WITHDRAW_MAX);
    } else if !lock.end_session(RELEASE_MAX) {
        report(
            "The lock could not be released in time, so it may stay held until its lease expires.\n",
        );
    }
    ending.exit();
}

/// A notification from another thread to the main thread.
enum Event {
    Response(Response),
    /// No connection to the agent could be opened for the first request.
    Unreachable(Failure),
    /// Whether `-min-interval` allows this run.
    Due(Result<bool, Failure>),
    Signal(Received),
    ChildExited,
}

impl Event {
    fn into_signal(self) -> Option<Received> {
        match self {
            Self::Signal(received) => Some(received),
            _ => None,
        }
    }
}

impl From<Notification> for Event {
    fn from(notification: Notification) -> Self {
        match notification {
            Notification::Signal(received) => Self::Signal(received),
            Notification::ChildExited => Self::ChildExited,
        }
    }
}

/// Performs the I/O for a [`Claim`].
struct Lock<'a> {
    name: &'a str,
    claim: Claim,
    requests: Requests,
    events: Receiver<Event>,
}

impl Lock<'_> {
    /// Waits for the lock, and returns its fencing token. On a timeout or a signal, the process
    /// exits.
    fn acquire(&mut self, parsed: &Parsed) -> Result<u64, Failure> {
        let name = for_terminal(self.name);
        let mut is_outage_reported = false;
        let outcome = loop {
            if let Some(outcome) = self.claim.poll_outcome(lease_time()) {
                break outcome;
            }
            if let Some(error) = self.claim.problem().filter(|_| !is_outage_reported) {
                report(&format!(
                    "Still waiting for the lock '{name}' after an error: {error}\n"
                ));
                is_outage_reported = true;
            }
            match self.next_event(self.claim.give_up_at()) {
                Some(Event::Unreachable(failure)) => return Err(failure),
                Some(Event::Signal(received)) => {
                    self.end_session(WITHDRAW_MAX);
                    exit::die_of(received.signal);
                }
                _ => {}
            }
        };
        let wait = parsed[WAIT];
        let failure = match outcome {
            Outcome::Acquired(fence) => return Ok(fence),
            Outcome::NotFree(holder) => {
                let holder = String::from_utf8_lossy(&holder).into_owned();
                let holder = if holder.is_empty() {
                    "another session".into()
                } else {
                    for_terminal(&holder)
                };
                let within = if parsed[TRY] {
                    String::new()
                } else {
                    format!(" within {wait}")
                };
                complain(&format!(
                    "The lock '{name}' was not free{within}: {holder} holds it.\n"
                ));
                self.end_session(WITHDRAW_MAX);
                process::exit(NOT_FREE);
            }
            Outcome::Failed(error) => failed("taking the lock", &error),
            Outcome::Undecided => Failure::with_hint(
                format!("Error taking the lock: the request was not decided within {wait}."),
                "Run 'thane voters status' to check that the agent responds and the voters have a \
                 quorum.",
            ),
        };
        self.end_session(WITHDRAW_MAX);
        Err(failure)
    }

    /// Keeps the lock until the job has ended, and stops the job if the lock is lost.
    fn supervise(&mut self, mut job: Job) -> Ending {
        let mut is_lost = false;
        let mut limit = None;
        let mut stop = None;
        loop {
            let now = lease_time();
            if let Some(until) = self
                .claim
                .last_safe_moment()
                .filter(|until| limit.replace(*until) != Some(*until))
            {
                job.limit(until);
            }
            if !is_lost && self.claim.is_lost(now) {
                job.terminate(self.claim.kill_at(now));
                report(&format!(
                    "The lock '{}' is lost; stopping the command. {}\n",
                    for_terminal(self.name),
                    self.claim.reason_for_loss()
                ));
                is_lost = true;
            }
            if let Some(status) = job.poll(now) {
                if !is_lost && status.success() && self.is_revoked() {
                    report(&format!(
                        "The lock '{}' was lost while the command was running. {}\n",
                        for_terminal(self.name),
                        self.claim.reason_for_loss()
                    ));
                    is_lost = true;
                }
                // A supervisor must see a failure, so that it starts the job again.
                if is_lost {
                    let failure = Some(status).filter(|status| !status.success());
                    return failure.map_or(Ending::Code(LOST), |status| Ending::of(status, None));
                }
                let late_stop = || exit::late_stop(status, &self.events, Event::into_signal);
                return Ending::of(status, stop.or_else(late_stop));
            }
            let lost_at = self.claim.lost_at().filter(|_| !is_lost);
            if let Some(Event::Signal(received)) =
                self.next_event(earliest([lost_at, job.poll_timeout(now)]))
            {
                stop = stop.or(received.as_stop());
                // A hangup usually means that the terminal is gone.
                if received.as_stop().is_some() || received.signal == Signal::HUP {
                    job.interrupt();
                }
                job.forward(received, Stop::All);
            }
        }
    }

    /// Checks with the voters whether the lock has been taken away. Without a response, the lease is the only
    /// evidence, and it has not run out.
    fn is_revoked(&mut self) -> bool {
        let Some(session) = self.claim.session() else {
            return false;
        };
        let asked = lease_time();
        self.requests.send(Request::Renew(session.to_owned()));
        while let Some(event) = self.receive(Some(asked + LAST_CHECK_MAX)) {
            if let Event::Response(response) = event {
                let is_answer =
                    matches!(response.request, Request::Renew(_)) && response.sent >= asked;
                self.claim.handle(response, lease_time());
                if is_answer {
                    break;
                }
            }
        }
        self.claim.is_revoked()
    }

    /// Sends the requests that are due, and waits for an event until `until`. Responses go to the
    /// claim.
    fn next_event(&mut self, until: Option<Instant>) -> Option<Event> {
        while let Some(request) = self.claim.poll_request(lease_time()) {
            self.requests.send(request);
        }
        match self.receive(earliest([until, self.claim.poll_timeout()]))? {
            Event::Response(response) => {
                self.claim.handle(response, lease_time());
                None
            }
            event => Some(event),
        }
    }

    fn receive(&self, until: Option<Instant>) -> Option<Event> {
        loop {
            let left = until.map_or(Duration::MAX, |until| {
                until.saturating_duration_since(lease_time())
            });
            match self
                .events
                .recv_timeout(left.min(suspension::CHECK_INTERVAL))
            {
                Err(RecvTimeoutError::Timeout) if left > suspension::CHECK_INTERVAL => {}
                received => return received.ok(),
            }
        }
    }

    /// Ends the session, which releases the lock or leaves its queue. Retries while the agent
    /// restarts, and returns whether it succeeded in time.
    fn end_session(&mut self, timeout: Duration) -> bool {
        let Some(session) = self.claim.session() else {
            return true;
        };
        self.requests.send(Request::End(session.to_owned()));
        let until = lease_time() + timeout;
        while let Some(event) = self.receive(Some(until)) {
            let Event::Response(Response {
                request: request @ Request::End(_),
                result,
                ..
            }) = event
            else {
                continue;
            };
            match result {
                Ok(_) => return true,
                Err(error) if error.code() == Some(ErrorCode::UnknownSession) => return true,
                Err(_) if lease_time() + RETRY >= until => break,
                Err(_) => thread::sleep(RETRY),
            }
            self.requests.send(request);
        }
        false
    }
}
