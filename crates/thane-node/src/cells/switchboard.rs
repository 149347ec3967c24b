//! Routes responses from other cells to their callers, and requests from other cells to services.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use bytes::Bytes;
use thane_core::cells::{
    CallError, Command, NUMBER, Notification, RESPONSE_BYTES_MAX, Request, Transfer,
};
use thane_core::identity::Role;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::{AbortHandle, JoinSet};

use super::{Cells, FleetError, events, keys, members, service};
use crate::driver::{LayerHandle, Registry};
use crate::node::{Inner, Node};
use crate::sync::lock;
use crate::task::boxed;

/// Maximum number of response bytes passed to the core at a time. The core copies them between two
/// probes.
const PART_BYTES: usize = 32 << 10;
/// The end of the error with which a contact declines a request in [`Cells::confirm_absence`].
pub(crate) const CUT_OFF: &str =
    "has recently lost most of its cell, and cannot tell whether the service has instances there";

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// A response in consecutive pieces.
type Parts = Vec<Bytes>;
/// A request handler. If roles are enforced, it also receives the lowest role among the caller and
/// the relaying gateways.
pub(super) type Execute =
    Arc<dyn Fn(Bytes, Option<Role>) -> BoxFuture<'static, Result<Parts, CallError>> + Send + Sync>;
/// A response and its round-trip time.
type Timed<T = Bytes> = Result<(T, Duration), CallError>;

/// How often and where a request may be executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Execution {
    pub(crate) is_repeatable: bool,
    /// Whether only members with the role `locks` or `voter` may see the request.
    pub(crate) needs_locks_role: bool,
}

impl Execution {
    pub(crate) const AT_MOST_ONCE: Self = Self {
        is_repeatable: false,
        needs_locks_role: false,
    };
    pub(super) const REPEATABLE: Self = Self {
        is_repeatable: true,
        ..Self::AT_MOST_ONCE
    };
}

/// The core bounds the number of calls in both directions.
#[derive(Clone, Default)]
pub(super) struct Switchboard(Arc<Mutex<State>>);

pub(crate) fn register(registry: &mut Registry) {
    registry.layer_state(NUMBER, Switchboard::default());
}

/// The handler of [`service::INSTANCES`], which the services feature registers.
pub(crate) struct InstanceLookup(
    pub(crate) for<'a> fn(&'a Node, &'a Bytes) -> BoxFuture<'a, Result<Bytes, CallError>>,
);

#[derive(Default)]
struct State {
    last_id: u64,
    waiting: BTreeMap<u64, Outgoing>,
    services: BTreeMap<u8, (Handle, Execute)>,
    /// Keyed by the request's stream.
    executing: BTreeMap<u64, Incoming>,
}

struct Outgoing {
    parts: Parts,
    reply: oneshot::Sender<Timed<Parts>>,
}

struct Incoming {
    task: AbortHandle,
    drained: Arc<Notify>,
}

impl State {
    fn transfer(&mut self, transfer: Transfer) {
        match transfer {
            Transfer::Part { id, bytes } => {
                self.waiting
                    .entry(id)
                    .and_modify(|call| call.parts.push(bytes));
            }
            Transfer::Drained { stream } => {
                self.executing
                    .entry(stream)
                    .and_modify(|call| call.drained.notify_one());
            }
            _ => {}
        }
    }
}

/// A service that other cells can call: see [`Cells::serve`].
#[must_use = "the service stops when this is dropped"]
pub struct Serving {
    switchboard: Switchboard,
    service: u8,
    execute: Execute,
}

impl fmt::Debug for Serving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Serving")
            .field("service", &self.service)
            .finish_non_exhaustive()
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        // Keep any handler that has since replaced this one.
        self.switchboard
            .state()
            .services
            .retain(|_, (_, it)| !Arc::ptr_eq(it, &self.execute));
    }
}

impl Switchboard {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    pub(super) fn register(&self, service: u8, execute: Execute) -> Serving {
        self.state()
            .services
            .insert(service, (Handle::current(), Arc::clone(&execute)));
        Serving {
            switchboard: self.clone(),
            service,
            execute,
        }
    }
}

impl LayerHandle for Switchboard {
    fn notify(&self, what: &Bytes, node: &Weak<Inner>) {
        let mut state = self.state();
        if let Ok(transfer) = Transfer::decode(what) {
            return state.transfer(transfer);
        }
        match (Notification::decode_with_role(what), Node::upgrade(node)) {
            (Ok((Notification::Ended { id, answer, took }, _)), _) => {
                if let Some(Outgoing { mut parts, reply }) = state.waiting.remove(&id) {
                    _ = reply.send(answer.map(|last| {
                        parts.push(last);
                        (parts, took)
                    }));
                }
            }
            (Ok((Notification::Abandoned { stream }, _)), _) => {
                state
                    .executing
                    .remove(&stream)
                    .iter()
                    .for_each(|call| call.task.abort());
            }
            (
                Ok((
                    Notification::Called {
                        stream,
                        service,
                        body,
                    },
                    role,
                )),
                Some(node),
            ) => {
                let drained = Arc::new(Notify::new());
                let signal = Arc::clone(&drained);
                let task = tokio::spawn(boxed(async move {
                    let answer = match execute(&node, service, body, role).await {
                        Ok(parts) => send_parts(&node, stream, parts, &signal).await,
                        Err(error) => Err(error),
                    };
                    node.feature::<Switchboard>()
                        .state()
                        .executing
                        .remove(&stream);
                    // If the node has stopped, the caller sees the stream break.
                    _ = node
                        .command_layer(NUMBER, Command::Answer { stream, answer }.encode())
                        .await;
                }));
                state.executing.insert(
                    stream,
                    Incoming {
                        task: task.abort_handle(),
                        drained,
                    },
                );
            }
            (Ok((Notification::Called { .. }, _)), None) => {}
            (Err(error), _) => {
                tracing::error!(target: "thane::driver", kind = "call_unread", %error, "cannot decode a call; this is a bug in thane, please report it");
            }
        }
    }

    fn close(&self) {
        let ended = std::mem::take(&mut *self.state());
        ended.executing.values().for_each(|call| call.task.abort());
    }
}

/// Passes a response to the core as fast as the link takes it, and returns its last part.
async fn send_parts(
    node: &Node,
    stream: u64,
    parts: Parts,
    drained: &Notify,
) -> Result<Bytes, CallError> {
    if parts.iter().map(Bytes::len).sum::<usize>() > RESPONSE_BYTES_MAX {
        return Err(CallError::too_large());
    }
    let mut buffer = Vec::new();
    for mut part in parts {
        while buffer.len() + part.len() > PART_BYTES {
            buffer.extend_from_slice(&part.split_to(PART_BYTES - buffer.len()));
            let command = Command::Part {
                stream,
                bytes: std::mem::take(&mut buffer).into(),
            }
            .encode();
            node.command_layer(NUMBER, command)
                .await
                .map_err(|_stopped| CallError::Uncertain)?;
            drained.notified().await;
        }
        buffer.extend_from_slice(&part);
    }
    Ok(buffer.into())
}

fn join(parts: Parts) -> Bytes {
    <[Bytes; 1]>::try_from(parts).map_or_else(|parts| parts.concat().into(), |[whole]| whole)
}

async fn execute(
    node: &Node,
    service: u8,
    body: Bytes,
    role: Option<Role>,
) -> Result<Parts, CallError> {
    let executed = match service {
        service::EVENTS => events::execute(node, &body).await,
        service::MEMBERS => members::execute(node, &body).await,
        service::KEYS => keys::execute(node, &body).await,
        service::INSTANCES => node.feature::<InstanceLookup>().0(node, &body).await,
        _ => {
            let found = node
                .feature::<Switchboard>()
                .state()
                .services
                .get(&service)
                .cloned();
            let (runtime, execute) = found.ok_or_else(|| {
                CallError::Unreached(format!(
                    "{} does not handle this kind of request",
                    node.name()
                ))
            })?;
            let mut task = JoinSet::new();
            task.spawn_on(async move { execute(body, role).await }, &runtime);
            return task
                .join_next()
                .await
                .and_then(Result::ok)
                .ok_or(CallError::Uncertain)?;
        }
    };
    executed.map(|body| vec![body])
}

/// Whether a contact declined a request because it has lost most of its cell.
pub(crate) fn is_cut_off(reason: &str) -> bool {
    reason.ends_with(CUT_OFF)
}

/// Converts a handler's error. A request that was declined may be sent to another contact.
pub(super) fn call_error(reason: String) -> CallError {
    if is_cut_off(&reason) {
        CallError::Unreached(reason)
    } else {
        CallError::Failed(reason)
    }
}

/// Cancels a call when its caller stops waiting.
struct Waiting<'a> {
    node: &'a Node,
    id: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self
            .node
            .feature::<Switchboard>()
            .state()
            .waiting
            .remove(&self.id)
            .is_some()
        {
            let node = self.node.clone();
            let cancel = Command::Cancel { id: self.id }.encode();
            self.node
                .inner
                .runtime
                .spawn(async move { node.command_layer(NUMBER, cancel).await });
        }
    }
}

impl Cells {
    pub(super) async fn send(&self, request: Request, timeout: Duration) -> Timed {
        self.send_as(Execution::AT_MOST_ONCE, request, timeout)
            .await
    }

    pub(super) async fn send_as(
        &self,
        execution: Execution,
        request: Request,
        timeout: Duration,
    ) -> Timed {
        let node = &self.node;
        self.own()
            .ok_or_else(|| CallError::Unreached(FleetError::NoCell.to_string()))?;
        let call = async {
            if self.is_own(&request.cell) {
                return Ok((
                    execute(node, request.service, request.body, node.enforced_role()).await?,
                    Duration::ZERO,
                ));
            }
            let (reply, answer) = oneshot::channel();
            let waiting = {
                let mut state = node.feature::<Switchboard>().state();
                state.last_id += 1;
                let id = state.last_id;
                state.waiting.insert(
                    id,
                    Outgoing {
                        parts: Vec::new(),
                        reply,
                    },
                );
                Waiting { node, id }
            };
            let id = waiting.id;
            let is_repeatable = execution.is_repeatable;
            let command = if execution.needs_locks_role && node.enforced_role().is_some() {
                Command::StreamForLocks {
                    id,
                    request,
                    is_repeatable,
                }
            } else {
                Command::Stream {
                    id,
                    request,
                    is_repeatable,
                }
            };
            let begun = node.command_layer(NUMBER, command.encode()).await;
            begun.map_err(|refused| CallError::Unreached(refused.to_string()))?;
            answer.await.unwrap_or(Err(CallError::Uncertain))
        };
        let (parts, took) = node
            .within(timeout, Box::pin(call))
            .await
            .ok_or(CallError::Uncertain)??;
        Ok((join(parts), took))
    }
}
