//! The registration of `thane services run`. A thread keeps it, so that an agent that hangs delays
//! neither the command nor its signals.

use std::net::ToSocketAddrs as _;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use thane::ErrorKind;
use thane_api::client::{Client, ConnectError, RpcError};
use thane_services::Owner;
use thane_term::goflags::Parsed;
use thane_term::output::Failure;
use thane_wire::rpc::HoldService;

use crate::connection::{RPC_ADDR, failed, is_local, try_connect, unconnected};
use crate::job::report;

/// How long an instance stays healthy without a heartbeat. It outlasts a restart of the agent, and
/// matters only if the agent cannot see the process end.
pub(super) const TTL: Duration = Duration::from_secs(10);
/// With three heartbeats per TTL, one can be lost.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(TTL.as_millis() as u64 / 3);
/// How often a lost connection is noticed and replaced. A restarted agent waits only a few seconds
/// for its clients.
const RETRY: Duration = Duration::from_millis(250);

/// What the thread reports.
pub(super) enum Progress {
    /// The result of the first attempt.
    Started(Result<Owner, Problem>),
    /// The thread has ended the registration.
    Released { was_registered: bool },
}

/// Why a request has failed.
pub(super) struct Problem {
    pub(super) failure: Failure,
    pub(super) reason: String,
    /// Whether the same request will fail again.
    pub(super) is_refusal: bool,
}

enum Order {
    Release,
    /// Report a crash.
    Abandon,
    /// Register again after a release.
    Resume,
}

pub(super) struct Registration(Sender<Order>);

impl Registration {
    pub(super) fn start<E: From<Progress> + Send + 'static>(
        parsed: &Parsed,
        definition: Vec<u8>,
        events: Sender<E>,
    ) -> Result<Self, Failure> {
        let (orders, received) = mpsc::channel();
        let holder = Holder {
            parsed: parsed.clone(),
            request: HoldService {
                definition,
                ..HoldService::default()
            },
            client: None,
            is_healthy: false,
            may_be_registered: false,
        };
        thread::Builder::new()
            // The receiver is gone only if the process is exiting.
            .spawn(move || holder.run(&received, |progress| _ = events.send(progress.into())))
            .map_err(|error| Failure::new(format!("Cannot start a thread: {error}.")))?;
        Ok(Self(orders))
    }

    /// Deregisters the service. [`Progress::Released`] follows once the agent has responded.
    pub(super) fn release(&self) {
        _ = self.0.send(Order::Release);
    }

    /// Registers the service again after [`Registration::release`].
    pub(super) fn resume(&self) {
        _ = self.0.send(Order::Resume);
    }

    /// Leaves a critical instance behind, which alerts and the history show. [`Progress::Released`]
    /// follows.
    pub(super) fn abandon(&self) {
        _ = self.0.send(Order::Abandon);
    }
}

struct Holder {
    parsed: Parsed,
    request: HoldService,
    client: Option<Client>,
    /// Whether the last request on that connection has succeeded.
    is_healthy: bool,
    may_be_registered: bool,
}

impl Holder {
    fn run(mut self, orders: &Receiver<Order>, tell: impl Fn(Progress)) {
        let first = self.send();
        let mut last_problem = first.as_ref().err().map(|problem| problem.reason.clone());
        self.request
            .owner
            .get_or_insert_with(|| Owner::from_clock().0);
        tell(Progress::Started(first));

        let mut due = Instant::now() + last_problem.as_ref().map_or(HEARTBEAT_INTERVAL, |_| RETRY);
        while let Some(order) = self.hold(orders, due, &mut last_problem) {
            self.end(&order);
            tell(Progress::Released {
                was_registered: self.may_be_registered,
            });
            if !matches!(orders.recv(), Ok(Order::Resume)) {
                return;
            }
            self.request.releases = false;
            due = Instant::now() + self.renew(&mut last_problem);
        }
    }

    /// Sends heartbeats until the next order. Returns `None` if the process is exiting.
    fn hold(
        &mut self,
        orders: &Receiver<Order>,
        mut due: Instant,
        last_problem: &mut Option<String>,
    ) -> Option<Order> {
        loop {
            match orders.recv_timeout(RETRY) {
                Ok(order) => return Some(order),
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) => {}
            }
            let is_disconnected = last_problem.is_none() && !self.is_connected();
            if is_disconnected || Instant::now() >= due {
                due = Instant::now() + self.renew(last_problem);
            }
        }
    }

    fn end(&mut self, order: &Order) {
        match order {
            Order::Release => self.release(),
            // Behind a proxy or on another machine, the agent would wait for the TTL. But it takes
            // the client's word that the close of a connection is a crash.
            Order::Abandon if self.is_healthy && !self.request.attaches => {
                self.request.attaches = true;
                _ = self.send();
            }
            Order::Abandon | Order::Resume => {}
        }
        self.client = None;
    }

    fn release(&mut self) {
        self.request.releases = true;
        while self.may_be_registered && self.send().is_err_and(|problem| !problem.is_refusal) {
            thread::sleep(RETRY);
        }
    }

    /// Sends a heartbeat, reports a change of the situation, and returns the time until the next one.
    fn renew(&mut self, last_problem: &mut Option<String>) -> Duration {
        let Err(problem) = self.send() else {
            if last_problem.take().is_some() {
                report("The service is registered.\n");
            }
            return HEARTBEAT_INTERVAL;
        };
        let reason = problem.reason;
        // An agent that restarts fails in several ways, which need no message each.
        let is_news = last_problem
            .as_ref()
            .is_none_or(|last| problem.is_refusal && *last != reason);
        if is_news {
            report(&format!(
                "Cannot update the registration: {reason}; the command keeps running.\n"
            ));
            *last_problem = Some(reason);
        }
        if problem.is_refusal {
            HEARTBEAT_INTERVAL
        } else {
            RETRY
        }
    }

    fn is_connected(&self) -> bool {
        self.client.as_ref().is_some_and(Client::is_open)
    }

    fn send(&mut self) -> Result<Owner, Problem> {
        // After a failure, the old connection stays open until a new one holds the instance, because
        // closing it would report a crash.
        let (mut client, _former) = match self.client.take() {
            Some(client) if self.is_healthy && client.is_open() => (client, None),
            former => match self.connect() {
                Ok(client) => (client, former),
                Err(problem) => {
                    self.client = former;
                    return Err(problem);
                }
            },
        };
        let result = client.call(&self.request);
        self.client = Some(client);
        self.is_healthy = result.is_ok();
        let had_no_effect = matches!(&result, Err(RpcError::Agent(error)) if is_refusal(error));
        self.may_be_registered |= !had_no_effect;

        let held = result.map_err(|error| Problem {
            failure: failed("registering the service", &error),
            reason: error.to_string(),
            is_refusal: had_no_effect,
        })?;
        Ok(Owner(*self.request.owner.get_or_insert(held.owner)))
    }

    fn connect(&mut self) -> Result<Client, Problem> {
        let address = &self.parsed[RPC_ADDR];
        let client = try_connect(&self.parsed).map_err(|error| Problem {
            failure: unconnected(address, &error),
            reason: error.to_string(),
            is_refusal: match &error {
                ConnectError::Refused(error) => is_refusal(error),
                // The server is not an agent.
                ConnectError::Lost(RpcError::Malformed(_) | RpcError::Unexpected) => true,
                ConnectError::Dial(_) | ConnectError::Lost(_) => false,
            },
        })?;
        // A Unix socket has no addresses.
        let mut addresses = address.to_socket_addrs().into_iter().flatten();
        self.request.attaches = !client.is_proxied() && addresses.all(|addr| is_local(addr.ip()));
        Ok(client)
    }
}

fn is_refusal(error: &thane::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Invalid
            | ErrorKind::Denied
            | ErrorKind::Disabled
            | ErrorKind::NotFound
            | ErrorKind::Conflict
    )
}
