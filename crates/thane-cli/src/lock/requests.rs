//! Sends the requests of a [`Claim`](super::Claim) to the agent, each on its own thread. The agent
//! may restart at any time.

use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::thread;

use thane::consistent::lock_key;
use thane::sync::lock;
use thane_api::client::{Client, ConnectError, RpcError};
use thane_api::documents::locks::WAIT_MAX;
use thane_term::goflags::Parsed;
use thane_wire::rpc::{ChangeSession, ReadConsistentKeys, RenewSession, SessionChange, TakeLock};

use super::claim::{Reply, Request, Response};
use super::{Event, lease_time};
use crate::connection::{RPC_ADDR, cell, try_connect, unconnected};

pub(super) struct Requests {
    shared: Arc<Shared>,
    is_first: bool,
}

struct Shared {
    parsed: Parsed,
    name: String,
    /// Describes this process. The description is stored with the lock.
    holder: String,
    idle: Mutex<Vec<Client>>,
    events: Sender<Event>,
}

impl Requests {
    pub(super) fn new(parsed: &Parsed, name: &str, holder: String, events: Sender<Event>) -> Self {
        let shared = Shared {
            parsed: parsed.clone(),
            name: name.to_owned(),
            holder,
            idle: Mutex::default(),
            events,
        };
        Self {
            shared: Arc::new(shared),
            is_first: true,
        }
    }

    /// Starts a request. Its response arrives as an event.
    pub(super) fn send(&mut self, request: Request) {
        let shared = Arc::clone(&self.shared);
        let is_first = std::mem::take(&mut self.is_first);
        let unsent = request.clone();
        let sent = lease_time();
        let started = thread::Builder::new().spawn(move || {
            let idle = lock(&shared.idle).pop();
            let open = idle.filter(Client::is_open);
            let address = &shared.parsed[RPC_ADDR];
            let result = match open.map_or_else(|| try_connect(&shared.parsed), Ok) {
                Ok(client) => shared.execute(client, &request),
                // A wrong address or token should not look like an outage.
                Err(error) if is_first => {
                    return shared.report(Event::Unreachable(unconnected(address, &error)));
                }
                Err(error) => Err(connection_error(error)),
            };
            shared.report(Event::Response(Response {
                request,
                sent,
                result,
            }));
        });
        if let Err(error) = started {
            let result = Err(RpcError::Io(format!("cannot start a thread: {error}")));
            self.shared.report(Event::Response(Response {
                request: unsent,
                sent,
                result,
            }));
        }
    }
}

impl Shared {
    fn report(&self, event: Event) {
        // The receiver is gone only if the process is exiting.
        _ = self.events.send(event);
    }

    fn execute(&self, mut client: Client, request: &Request) -> Result<Reply, RpcError> {
        let result = match request {
            Request::Open { lease } => {
                // Session names have a lower length limit than keys.
                let name = format!("thane lock {:.120}", self.name);
                let lease_ms = lease.as_millis() as u64;
                client
                    .call(&ChangeSession {
                        name,
                        lease_ms,
                        ..ChangeSession::new(SessionChange::Open, "")
                    })
                    .map(Reply::Session)
            }
            Request::Renew(id) => self.renew(&mut client, id),
            Request::End(id) => client
                .call(&ChangeSession::new(SessionChange::End, id))
                .map(|_id| Reply::Done),
            Request::Take { session, wait } => {
                let name = self.name.clone();
                let session = session.clone();
                let value = self.holder.clone().into();
                let wait_ns = WAIT_MAX.min(*wait).as_nanos() as u64;
                client
                    .call(&TakeLock {
                        name,
                        session,
                        value,
                        wait_ns,
                    })
                    .map(Reply::Lock)
            }
            Request::Verify(id) => self.verify(&mut client, id),
        };
        if matches!(result, Ok(_) | Err(RpcError::Agent(_))) {
            lock(&self.idle).push(client);
        }
        result
    }

    fn renew(&self, client: &mut Client, session: &str) -> Result<Reply, RpcError> {
        let renewed = client.call(&RenewSession::new(session))?;
        Ok(Reply::Renewed {
            revision: renewed.revision,
            fence: renewed.locks.get(&*lock_key(&self.name)).copied(),
        })
    }

    /// Checks the agent's replica, which costs the voters nothing. The replica may be behind, so a
    /// loss is confirmed with the voters.
    fn verify(&self, client: &mut Client, session: &str) -> Result<Reply, RpcError> {
        // In another cell, these reads would cost a metered line many times as much as the renewals,
        // which report a loss too.
        if cell(&self.parsed).is_some() {
            return Ok(Reply::Done);
        }
        for is_stale in [true, false] {
            let prefix = lock_key(&self.name).to_string();
            let read = ReadConsistentKeys {
                prefix,
                is_whole: true,
                after: String::new(),
                is_stale,
            };
            if client.call(&read)?.iter().any(|key| key.session == session) {
                return Ok(Reply::Done);
            }
        }
        Ok(Reply::NotHeld)
    }
}

fn connection_error(error: ConnectError) -> RpcError {
    match error {
        ConnectError::Refused(error) => RpcError::Agent(error),
        _ => RpcError::Io("cannot connect to the agent".to_owned()),
    }
}
