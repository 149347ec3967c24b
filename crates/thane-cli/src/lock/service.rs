//! `thane services run`: keeps a command registered while it runs. It supervises the command like
//! `thane lock`, but an agent that is down never stops it.

use std::net::ToSocketAddrs as _;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use std::{process, thread};

use rustix::process::Signal;
use serde_json::json;
use thane_api::client::Client;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::HoldService;

use super::claim::RETRY;
use super::job::{Background, Job, Stop};
use super::{Event, command, exit_code, lease_time, not_started, report, signals};
use crate::connection::{RPC_ADDR, connect, failed, try_connect, with_connection};
use crate::services::{ID, NAME, PORT, described, with_definition};

/// The TTL, and the time between SIGTERM and SIGKILL if this process is killed.
const TTL: Duration = Duration::from_secs(10);
/// How long a deregistration waits for an agent that is restarting.
const RELEASE_MAX: Duration = Duration::from_secs(5);
const NO_DEADLINE: Duration = Duration::from_secs(1 << 30);

pub fn flags() -> FlagSet {
    with_definition(with_connection(FlagSet::new(
        "services run [flags] [--] COMMAND [ARGUMENT...]",
        "Run a command, and register it while it runs",
        "Registers a service, and runs a command. If the command fails, the instance becomes critical \
         immediately. On\n\
         SIGTERM, it is deregistered before the command gets the signal. Add a check to keep \
         traffic away until the\n\
         command is ready. The exit code is the command's, as for 'thane lock'.",
    )))
    .flag(ID, "ID of the service on this agent. Defaults to NAME:PORT.")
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

    let (sender, events) = mpsc::channel();
    signals::listen(sender)
        .map_err(|error| Failure::new(format!("Cannot handle signals: {error}.")))?;
    let mut registration = Registration::start(parsed, service.to_string().into())?;
    let variables = [
        ("THANE_SERVICE_ID", id),
        ("THANE_SERVICE_OWNER", registration.owner.to_string()),
    ];
    let code = match Job::start(
        command(parsed, 0),
        &variables,
        Background::Ignored,
        TTL,
        lease_time() + NO_DEADLINE,
    ) {
        Ok(job) => supervise(job, &mut registration, &events),
        Err(error) => not_started(program, &error),
    };
    registration.release();
    process::exit(code);
}

fn supervise(mut job: Job, registration: &mut Registration, events: &Receiver<Event>) -> i32 {
    loop {
        let now = lease_time();
        let ended = job.poll(now);
        if registration.is_local && job.status().is_some_and(|status| !status.success()) {
            // Closing the connection leaves a critical instance, which alerts and the history show.
            registration.heartbeats = None;
        }
        if let Some(status) = ended {
            return exit_code(status);
        }

        let timeout = job
            .poll_timeout(now)
            .map_or(Duration::MAX, |at| at.saturating_duration_since(now));
        if let Ok(Event::Signal(received)) = events.recv_timeout(timeout) {
            if matches!(received.signal, Signal::TERM | Signal::INT | Signal::QUIT) {
                registration.release();
            }
            job.forward(received, Stop::CommandFirst);
        }
    }
}

struct Registration {
    owner: u64,
    is_local: bool,
    /// The thread that sends heartbeats. A message makes it deregister, and then drop that message.
    heartbeats: Option<Sender<Sender<()>>>,
}

impl Registration {
    fn start(parsed: &Parsed, definition: Vec<u8>) -> Result<Self, Failure> {
        // A Unix socket has no addresses.
        let is_local = parsed[RPC_ADDR]
            .to_socket_addrs()
            .into_iter()
            .flatten()
            .all(|addr| crate::connection::is_local(addr.ip()));
        let mut request = HoldService {
            definition,
            attaches: is_local,
            ..HoldService::default()
        };
        let mut client = connect(parsed)?;
        let owner = client
            .call(&request)
            .map_err(|error| failed("registering the service", &error))?
            .owner;
        request.owner = Some(owner);

        let (heartbeats, stop) = mpsc::channel();
        let parsed = parsed.clone();
        thread::spawn(move || send_heartbeats(&parsed, client, request, &stop));
        Ok(Self {
            owner,
            is_local,
            heartbeats: Some(heartbeats),
        })
    }

    fn release(&mut self) {
        let (done, finished) = mpsc::channel();
        if self
            .heartbeats
            .take()
            .is_some_and(|thread| thread.send(done).is_ok())
        {
            _ = finished.recv_timeout(RELEASE_MAX);
        }
    }
}

fn send_heartbeats(
    parsed: &Parsed,
    mut client: Client,
    mut request: HoldService,
    stop: &Receiver<Sender<()>>,
) {
    let mut renewed = Some(Instant::now());
    let mut done = None;
    while done.is_none() || renewed.is_none() {
        if done.is_some() {
            thread::sleep(RETRY);
        } else {
            match stop.recv_timeout(RETRY) {
                Err(RecvTimeoutError::Disconnected) => return,
                received => done = received.ok(),
            }
        }
        request.releases = done.is_some();
        if client.is_open() && !request.releases && renewed.is_some_and(|at| at.elapsed() < TTL / 3)
        {
            continue;
        }

        // The old connection stays open until a new one holds the instance.
        let former = (renewed.is_none() || !client.is_open())
            .then(|| try_connect(parsed).map(|new| std::mem::replace(&mut client, new)));
        let result = client.call(&request);
        drop(former);
        if let Err(error) = &result
            && renewed.is_some()
        {
            report(&format!(
                "Cannot update the registration: {error}; the command keeps running.\n"
            ));
        }
        renewed = result.is_ok().then(Instant::now);
    }
}
