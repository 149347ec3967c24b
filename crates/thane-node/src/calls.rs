//! Calls: requests and responses between applications on different members, using the node's port
//! and encryption.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), thane::Error> {
//! use std::time::Duration;
//! use thane::calls::CallError;
//! use thane::{Error, Node};
//!
//! let builder = |name: &str| Node::builder().name(name).bind("127.0.0.1:0").calls(true);
//! let (web, db) = (builder("web").start().await?, builder("db").start().await?);
//! db.serve("user.get", async |request| match &request.body[..] {
//!     b"1" => Ok("ada"),
//!     _ => Err(Error::not_found("no such user")),
//! })
//! .await?;
//!
//! web.join(db.local_addr()).await?;
//! let get = |id| web.call("db", "user.get", id, Duration::from_secs(5));
//! assert_eq!(get("1").await?, "ada");
//! assert_eq!(get("2").await, Err(CallError::Failed(Error::not_found("no such user"))));
//! # Ok(())
//! # }
//! ```
//!
//! Both members must enable [`Builder::calls`](crate::Builder::calls). [`Node::call_service`] and
//! [`Node::answer_calls`] are the lower-level interface: services have numbers, and receive their
//! requests in order.

mod named;
mod pending;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use bytes::Bytes;
#[doc(hidden)]
pub use thane_core::calls::Patience;
pub use thane_core::calls::{BODY_BYTES_MAX, WAITING_MAX};
use thane_core::calls::{Command, Notification, Status};
use thane_core::identity::Role;
use thane_core::topics::authority::GROUPS_MAX;
use thane_core::{Answer, CommandError, Input};
use thane_wire::wire;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

pub use self::named::Request;
use self::named::{Envelope, Handler};
pub(crate) use self::pending::Pending;
use crate::driver::{self, LayerHandle, Registry, Response};
use crate::node::{Inner, Node};
use crate::stop_gate::{Activity, StopGate};
use crate::sync::lock;
use crate::task::boxed;

/// Maximum number of calls queued for one service. Further callers receive a busy error.
pub const QUEUE_MAX: usize = 256;
/// The same for a voter's services, which every member may call at once after a power cut.
const VOTER_QUEUE_MAX: usize = 1 << 14;

/// The service of all named calls. The core's keep-alive pings also use it, with an empty body.
const NAMED_SERVICE: u8 = 0;
/// The call service for catalog changes that one agent forwards to another.
#[doc(hidden)]
pub const CATALOG_SERVICE: u8 = 9;
/// The first of the services that only voters provide, one for each Raft group: to members, and to
/// the other voters.
pub(crate) const AUTHORITY_SERVICE: u8 = 1;
pub(crate) const RAFT_SERVICE: u8 = 16;
/// Added to a service's number, this selects a third connection.
pub(crate) const BULK_LINES: u8 = 128;
/// The agent's call service that reports whether a cluster has external services or prepared queries.
#[doc(hidden)]
pub const CATALOG_RECORDS_SERVICE: u8 = 26;
/// The agent's call service that tells a member about a new session that is bound to its checks.
#[doc(hidden)]
pub const BOUND_SESSION_SERVICE: u8 = 27;
/// The agent's call service for `thane history -member`.
#[doc(hidden)]
pub const HISTORY_SERVICE: u8 = 28;
/// The agent's call service for `thane doctor -member`.
#[doc(hidden)]
pub const DIAGNOSIS_SERVICE: u8 = 29;
/// The agent's call service for the roster of admitted members.
#[doc(hidden)]
pub const ROSTER_SERVICE: u8 = 30;
/// The agent's call service for surveys. The request is empty or a join token's ID, and the
/// response is JSON.
#[doc(hidden)]
pub const SURVEY_SERVICE: u8 = 31;

const DISABLED: &str = "calls are disabled on this node; enable them with Builder::calls";

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CallError {
    /// The request was not sent: no reachable member with this name accepts calls, or too many
    /// calls are pending.
    #[error("{0}")]
    NotSent(String),
    /// The other member is not accepting more calls right now.
    #[error("{0} is overloaded at the moment")]
    Busy(String),
    /// The other member does not provide this service, or has not started it yet.
    #[error("{0} is still starting, or does not handle this kind of call")]
    NoService(String),
    /// The connection closed or the call timed out. The request may have been delivered.
    #[error("{0} did not respond")]
    NoAnswer(String),
    /// The other member does not [serve](Node::serve) this name, or has not started to yet.
    #[error("{member} has no handler named {name:?}")]
    UnknownName {
        /// The member that was called.
        member: String,
        /// The name of the call.
        name: String,
    },
    /// The handler returned this error. If the handler panicked, the kind is
    /// [`InDoubt`](crate::ErrorKind::InDoubt).
    #[error(transparent)]
    Failed(crate::Error),
    /// A named call was not sent, and a retry would not help: the request is too large, calls are
    /// disabled, or the node has stopped.
    #[error(transparent)]
    Rejected(crate::Error),
}

impl CallError {
    /// Whether it is certain that the other member's service did not receive the request and never
    /// will.
    pub fn is_certain(&self) -> bool {
        !matches!(self, Self::NoAnswer(_) | Self::Failed(_))
    }
}

impl From<CallError> for crate::Error {
    fn from(error: CallError) -> Self {
        let message = error.to_string();
        match error {
            CallError::NotSent(_) => Self::unreachable(message),
            CallError::Busy(_) => Self::overloaded(message),
            CallError::NoService(_) | CallError::UnknownName { .. } => Self::unavailable(message),
            CallError::NoAnswer(_) => Self::in_doubt(message),
            CallError::Failed(error) | CallError::Rejected(error) => error,
        }
    }
}

/// A request from another member.
#[derive(Debug)]
pub struct Call {
    /// The name that the caller claims. For Thane's own services (numbers up to 31), the name is
    /// authenticated, unless the caller's release does not support authentication. If this node
    /// requires [identities](crate::identity), the name is always authenticated.
    pub by: String,
    /// The request body.
    pub body: Bytes,
    role: Option<Role>,
    back: Option<Back>,
    /// Set once the application has the call, so that a stop waits for its response.
    running: Option<Activity>,
}

/// The return path for a response.
enum Back {
    Member {
        node: Weak<Inner>,
        stream: u64,
        id: u64,
    },
    /// A member can call itself.
    Own(oneshot::Sender<(Status, Bytes)>),
}

impl fmt::Debug for Back {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Back")
    }
}

impl Call {
    /// The caller's role, if this node requires [identities](crate::identity). Otherwise roles are
    /// not enforced.
    pub fn role(&self) -> Option<Role> {
        self.role
    }

    /// Sends the response. Dropping a call without responding sends the caller a busy error.
    pub fn answer(mut self, body: impl Into<Bytes>) {
        self.end(Status::Answered, body.into());
    }

    fn end(&mut self, status: Status, body: Bytes) {
        match self.back.take() {
            Some(Back::Own(reply)) => drop(reply.send((status, body))),
            Some(Back::Member { node, stream, id }) => {
                let Some(node) = node.upgrade() else { return };
                let input = Input::Call(Command::Answer {
                    stream,
                    id,
                    status,
                    body,
                });
                let (reply, _unused) = oneshot::channel();
                let command = driver::Command::Submit { input, reply };
                if let Err(mpsc::error::TrySendError::Full(command)) =
                    node.commands.try_send(command)
                {
                    let commands = node.commands.clone();
                    node.runtime
                        .spawn(boxed(async move { drop(commands.send(command).await) }));
                }
            }
            None => {}
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end(Status::Busy, Bytes::new());
    }
}

/// The incoming requests for one of this member's services.
#[derive(Debug)]
pub struct IncomingCalls {
    calls: mpsc::Receiver<Call>,
    /// `None` for Thane's own services, which work until the node has stopped.
    gate: Option<Arc<StopGate>>,
}

impl IncomingCalls {
    /// Waits for the next request. Returns `None` once the node has stopped or another handler has
    /// taken over the service. A stopping node responds to new requests with [`CallError::Busy`].
    /// Cancel-safe.
    pub async fn next(&mut self) -> Option<Call> {
        loop {
            let mut call = self.calls.recv().await?;
            call.running = self.gate.as_deref().and_then(StopGate::admit_call);
            // Dropping the call reports that this member is busy.
            if self.gate.is_none() || call.running.is_some() {
                return Some(call);
            }
        }
    }
}

/// Tracks pending calls and registered services.
#[derive(Debug, Default)]
struct PendingCalls(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    next: u64,
    waiting: BTreeMap<u64, oneshot::Sender<(Status, Bytes)>>,
    services: BTreeMap<u8, mpsc::Sender<Call>>,
    handlers: BTreeMap<String, Handler>,
    is_closed: bool,
}

pub(crate) fn register(registry: &mut Registry) {
    registry.layer_state(thane_core::calls::NUMBER, PendingCalls::default());
}

impl PendingCalls {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    fn handler(&self, name: &str) -> Option<Handler> {
        self.state().handlers.get(name).cloned()
    }

    fn ask_service(&self, service: u8, mut call: Call) {
        if service == NAMED_SERVICE
            && let Ok(Envelope {
                name,
                body,
                timeout_ms,
            }) = wire::decode(&call.body)
            && let Some(Handler(start)) = self.handler(&name)
        {
            call.body = body;
            return start(call, Duration::from_millis(timeout_ms));
        }
        let service = self.state().services.get(&service).cloned();
        let refused: Result<(), (Status, Call)> = match service {
            None => Err((Status::NoService, call)),
            Some(service) => service.try_send(call).map_err(|refused| match refused {
                mpsc::error::TrySendError::Full(call) => (Status::Busy, call),
                mpsc::error::TrySendError::Closed(call) => (Status::NoService, call),
            }),
        };
        if let Err((status, mut call)) = refused {
            call.end(status, Bytes::new());
        }
    }
}

impl LayerHandle for PendingCalls {
    fn notify(&self, what: &Bytes, node: &Weak<Inner>) {
        match Notification::decode_with_role(what) {
            Ok((Notification::Ended { id, status, body }, _)) => {
                let waiting = self.state().waiting.remove(&id);
                // The send fails if the caller has given up.
                waiting.map(|reply| reply.send((status, body)));
            }
            Ok((
                Notification::Called {
                    stream,
                    id,
                    service,
                    by,
                    body,
                },
                role,
            )) => {
                let back = Back::Member {
                    node: Weak::clone(node),
                    stream,
                    id,
                };
                self.ask_service(
                    service,
                    Call {
                        by,
                        body,
                        role,
                        back: Some(back),
                        running: None,
                    },
                );
            }
            Err(error) => {
                tracing::error!(target: "thane::driver", kind = "call_unread", %error, "cannot decode a call; this is a bug in thane, please report it");
            }
        }
    }

    fn close(&self) {
        let mut state = self.state();
        state.waiting.clear();
        state.services.clear();
        // A handler may hold the node.
        state.handlers.clear();
        state.is_closed = true;
    }
}

/// The connection that [`Node::call_out_of_band`] uses for a service.
#[doc(hidden)]
pub const fn out_of_band_line(service: u8) -> u8 {
    !service
}

fn is_voter_service(service: u8) -> bool {
    [AUTHORITY_SERVICE, RAFT_SERVICE]
        .iter()
        .any(|first| (*first..first + GROUPS_MAX as u8).contains(&service))
}

impl Node {
    /// Calls the service with this number on a member, and waits for the response. Calls to the
    /// same service on the same member arrive in order.
    ///
    /// Service numbers 32 and above are for applications.
    ///
    /// # Errors
    /// If there is no response. The error indicates whether the request may have been delivered.
    pub async fn call_service(
        &self,
        member: &str,
        service: u8,
        request: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_on(service, member, service, request.into(), timeout)
            .await
    }

    /// Like [`Node::call_service`], but uses a second connection, so that large requests do not delay small
    /// ones. Requests sent with [`Node::call_service`] may overtake this one.
    ///
    /// # Errors
    /// See [`Node::call_service`].
    pub async fn call_out_of_band(
        &self,
        member: &str,
        service: u8,
        request: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let line = out_of_band_line(service);
        self.call_on(line, member, service, request.into(), timeout)
            .await
    }

    /// Like [`Node::call_service`], on the connection with this number.
    #[doc(hidden)]
    pub async fn call_on(
        &self,
        line: u8,
        member: &str,
        service: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let mut call = self.start_call(line, member, service, body).await?;
        let response = self.within(timeout, call.response()).await;
        response.unwrap_or_else(|| Err(call.timed_out()))
    }

    /// Like [`Node::call_on`], but the timeout follows the line: it grows with the round trip, and does
    /// not end a transfer that is moving.
    #[doc(hidden)]
    pub async fn call_patiently(
        &self,
        line: u8,
        member: &str,
        service: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let mut call = self.start_call(line, member, service, body).await?;
        let response = call.patient_response(timeout, Duration::MAX).await;
        response.unwrap_or_else(|| Err(call.timed_out()))
    }

    /// Examines the connection that carries the calls on this line to this member.
    #[doc(hidden)]
    pub async fn patience(&self, member: &str, line: u8) -> Patience {
        let member = member.to_owned();
        let now = self.now();
        let patience = self.read(move |core| Patience::of(core, now, &member, line));
        patience.await.unwrap_or_default()
    }

    /// Sends a request, and returns without waiting for the response.
    pub(crate) async fn start_call(
        &self,
        line: u8,
        member: &str,
        service: u8,
        body: Bytes,
    ) -> Result<Pending<'_>, CallError> {
        let began = tokio::time::Instant::now();
        if body.len() > BODY_BYTES_MAX {
            return Err(CallError::NotSent(format!(
                "the request has {} bytes, and the maximum is {BODY_BYTES_MAX}",
                body.len()
            )));
        }
        // Any member can claim to be a voter or a leader, so this is checked here for every
        // request.
        if self.enforced_role().is_some() && is_voter_service(service) {
            Box::pin(self.ensure_may_vote(member))
                .await
                .map_err(|error| CallError::NotSent(error.to_string()))?;
        }
        let calls = self.feature::<PendingCalls>();
        let (reply, answer) = oneshot::channel();
        let waits = if member == self.name() {
            let by = member.to_owned();
            let role = self.enforced_role();
            calls.ask_service(
                service,
                Call {
                    by,
                    body,
                    role,
                    back: Some(Back::Own(reply)),
                    running: None,
                },
            );
            Waits { calls, id: 0 }
        } else {
            let waits = calls.wait(reply);
            let call = Command::Call {
                member: member.to_owned(),
                line,
                service,
                id: waits.id,
                body,
            };
            let sent = match self.submit(Input::Call(call)).await {
                Some(Response::Answer(Answer::Call(sent))) => sent,
                Some(other) => Err(other.unexpected()),
                None => Err(CommandError::Stopped),
            };
            match sent {
                Ok(()) => waits,
                Err(CommandError::NoLayer { .. }) => {
                    return Err(CallError::NotSent(DISABLED.to_owned()));
                }
                Err(error) => return Err(CallError::NotSent(error.to_string())),
            }
        };
        Ok(Pending {
            node: self,
            member: member.to_owned(),
            line,
            began,
            answer,
            _waits: waits,
        })
    }

    /// Starts to rejoin one of these members, at most once per second.
    pub(crate) async fn reconnect(&self, members: Vec<String>) {
        // This fails only if the node has stopped, which the caller's next call reports.
        _ = self
            .submit(Input::Call(Command::Reconnect { members }))
            .await;
    }

    /// Lets other members keep this many more connections open for their calls. See
    /// [`Input::AllowCallers`].
    #[doc(hidden)]
    pub async fn allow_callers(&self, connections: u32) {
        let input = Input::AllowCallers { connections };
        // This fails only if the node has stopped.
        _ = self.submit(input).await;
    }

    /// Starts handling calls to the service with this number, replacing any previous handler.
    pub fn answer_calls(&self, service: u8) -> IncomingCalls {
        let (calls, incoming) = mpsc::channel(if is_voter_service(service) {
            VOTER_QUEUE_MAX
        } else {
            QUEUE_MAX
        });
        self.feature::<PendingCalls>()
            .state()
            .services
            .insert(service, calls);
        IncomingCalls {
            calls: incoming,
            gate: self.optional_feature().filter(|_| service > SURVEY_SERVICE),
        }
    }
}

/// Guard that unregisters a pending call when dropped.
struct Waits<'a> {
    calls: &'a PendingCalls,
    id: u64,
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.calls.state().waiting.remove(&self.id);
    }
}

impl PendingCalls {
    fn wait(&self, reply: oneshot::Sender<(Status, Bytes)>) -> Waits<'_> {
        let mut state = self.state();
        state.next += 1;
        let id = state.next;
        state.waiting.insert(id, reply);
        Waits { calls: self, id }
    }
}
