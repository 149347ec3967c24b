//! Calls by name. They share one numbered service, and carry the name and the handler's result in
//! their bodies.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_core::identity::Role;
use thane_core::{Capabilities, Error, ErrorCode, ErrorKind, milliseconds};
use thane_wire::wire::{self, wire};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::{BODY_BYTES_MAX, Call, CallError, DISABLED, NAMED_SERVICE, PendingCalls, QUEUE_MAX};
use crate::member_watch::NOT_JOINED;
use crate::node::Node;
use crate::stop_gate::{StopGate, handle_call};
use crate::task::boxed;

/// A handler is canceled this long after its caller has timed out, so that the caller always sees a
/// timeout.
const CANCEL_DELAY_MS: u64 = 100;

/// A request to a handler: see [`Node::serve`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Request {
    /// The name that the caller claims. It is authenticated only if this node requires
    /// [identities](crate::identity).
    pub caller: String,
    /// The caller's role, if this node requires identities.
    pub role: Option<Role>,
    /// The request body.
    pub body: Bytes,
    /// The node that serves the call, as a [weak](Node::downgrade) handle.
    pub node: Node,
}

/// The body of a named call.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) name: String,
    pub(super) body: Bytes,
    /// When to cancel the handler.
    pub(super) timeout_ms: u64,
}

/// The body of its response. Kinds and codes are sent by name, so that later releases can add more.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Done {
        body: Bytes,
    },
    Failed {
        kind: String,
        code: String,
        message: String,
    },
}

wire! {
    struct Envelope[3] { name, body, timeout_ms }
    enum Outcome { 0 Done { body }, 1 Failed { kind, code, message } }
}

fn encode(result: Result<Bytes, Error>) -> Vec<u8> {
    wire::encode(&match result {
        Ok(body) => Outcome::Done { body },
        Err(error) => Outcome::Failed {
            kind: error.kind().name().to_owned(),
            code: error.code().map_or("", ErrorCode::name).to_owned(),
            message: error.message().to_owned(),
        },
    })
}

fn decode(response: &Bytes) -> Result<Bytes, Error> {
    match wire::decode(response) {
        Ok(Outcome::Done { body }) => Ok(body),
        Ok(Outcome::Failed {
            kind,
            code,
            message,
        }) => {
            let error = match ErrorCode::from_name(&code) {
                Some(code) => Error::coded(code, message),
                None => Error::internal(message),
            };
            Err(error.with_kind(ErrorKind::from_name(&kind).unwrap_or(ErrorKind::Internal)))
        }
        Err(error) => Err(Error::in_doubt(format!(
            "cannot decode the handler's response: {error}"
        ))),
    }
}

/// Starts the task that handles one call. It runs on the driver's task, so it must not run the
/// application's code.
#[derive(Clone)]
pub(super) struct Handler(pub(super) Arc<dyn Fn(Call, Duration) + Send + Sync>);

impl fmt::Debug for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Handler")
    }
}

/// A call that a handler has received. If the handler panics, the caller must not get the busy
/// error of a dropped [`Call`], which promises that the request had no effect.
struct Running(Option<Call>);

impl Running {
    fn finish(&mut self, result: Result<Bytes, Error>) {
        let Some(call) = self.0.take() else { return };
        let response = encode(result);
        call.answer(match response.len() {
            ..=BODY_BYTES_MAX => response,
            size => encode(Err(Error::internal(format!(
                "the response has {size} bytes, and the maximum is {BODY_BYTES_MAX}"
            )))),
        });
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.0.is_some() {
            self.finish(Err(Error::in_doubt("the handler panicked or was canceled")));
        }
    }
}

impl Node {
    /// Handles the [calls](Node::call) with this name until the node stops, replacing any
    /// previous handler. See [`calls`](crate::calls) for an example.
    ///
    /// Each call runs as a task on the current Tokio runtime, or on the node's if there is none. Up
    /// to [`QUEUE_MAX`] calls to one name run concurrently, and further callers get
    /// [`CallError::Busy`]. A task is canceled when its caller's timeout has passed. A stopping node
    /// lets running calls finish, including their writes, and responds to new ones with
    /// [`CallError::Busy`].
    ///
    /// The handler reaches its node through [`Request::node`], which does not keep the node running.
    /// Neither does a handle from [`Node::downgrade`].
    ///
    /// # Errors
    /// [`Disabled`](ErrorKind::Disabled) on a node without
    /// [`Builder::calls`](crate::Builder::calls), or an error if the node has stopped.
    pub async fn serve<Response, Body>(
        &self,
        name: &str,
        handler: impl Fn(Request) -> Response + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        Response: Future<Output = Result<Body, Error>> + Send + 'static,
        Body: Into<Bytes> + Send,
    {
        self.ensure_running()?;
        let layer = Capabilities::layer(thane_core::calls::NUMBER);
        if self
            .read(move |core| core.config().abilities.has(layer))
            .await
            == Some(false)
        {
            return Err(Error::disabled(DISABLED));
        }
        let runtime = Handle::try_current().unwrap_or_else(|_none| self.inner.runtime.clone());
        let handler = Arc::new(handler);
        let permits = Arc::new(Semaphore::new(QUEUE_MAX));
        let stopped = self.inner.stopped.clone();
        let timers = self.inner.runtime.clone();
        let gate = self.optional_feature::<StopGate>();
        let node = self.downgrade();
        let start = move |call: Call, timeout| {
            // Dropping the call reports that this member is busy.
            let permit = Arc::clone(&permits).try_acquire_owned().ok();
            let admitted = gate.as_deref().and_then(StopGate::admit_call);
            let Some((permit, admitted)) = permit.zip(admitted) else {
                return;
            };
            let request = Request {
                caller: call.by.clone(),
                role: call.role,
                body: call.body.clone(),
                node: node.clone(),
            };
            let handler = Arc::clone(&handler);
            let mut stopped = stopped.clone();
            // The application's runtime may have no timers.
            let abandoned = {
                let _context = timers.enter();
                tokio::time::sleep(timeout)
            };
            runtime.spawn(boxed(handle_call(admitted, async move {
                let _permit = permit;
                let mut running = Running(Some(call));
                tokio::select! {
                    biased;
                    _ = stopped.wait_for(Option::is_some) => {}
                    result = handler(request) => running.finish(result.map(Into::into)),
                    () = abandoned => {}
                }
            })));
        };
        let mut state = self.feature::<PendingCalls>().state();
        if !state.is_closed {
            state
                .handlers
                .insert(name.to_owned(), Handler(Arc::new(start)));
        }
        Ok(())
    }

    /// Calls the [handler](Node::serve) with this name on a member, which may be this node, and
    /// waits for the response.
    ///
    /// # Errors
    /// [`CallError::Failed`] with the handler's error, or [`CallError::UnknownName`] if the member
    /// has no such handler. The other variants mean that there was no response.
    pub async fn call(
        &self,
        member: &str,
        name: &str,
        body: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.ensure_running()
            .map_err(|stopped| CallError::Rejected(stopped.into()))?;
        let timeout_ms = milliseconds(timeout).saturating_add(CANCEL_DELAY_MS);
        let request = wire::encode(&Envelope {
            name: name.to_owned(),
            body: body.into(),
            timeout_ms,
        });
        if request.len() > BODY_BYTES_MAX {
            let message = format!(
                "the request has {} bytes, and the maximum is {BODY_BYTES_MAX}",
                request.len()
            );
            return Err(CallError::Rejected(Error::invalid(message)));
        }
        match self
            .call_service(member, NAMED_SERVICE, request, timeout)
            .await
        {
            Ok(response) => decode(&response).map_err(CallError::Failed),
            Err(CallError::NoService(member)) => Err(CallError::UnknownName {
                member,
                name: name.to_owned(),
            }),
            Err(CallError::NotSent(reason)) if reason == DISABLED => {
                Err(CallError::Rejected(Error::disabled(reason)))
            }
            Err(CallError::NotSent(_))
                if member != self.name() && self.awaits_first_join().await =>
            {
                Err(CallError::NotSent(NOT_JOINED.to_owned()))
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let request = Envelope {
            name: "get".into(),
            body: "k".into(),
            timeout_ms: 5,
        };
        assert_eq!(wire::encode(&request), b"\x93\xa3get\xc4\x01k\x05");
        assert_eq!(encode(Ok("v".into())), b"\x00\xc4\x01v");
        assert_eq!(
            encode(Err(Error::denied("no"))),
            b"\x01\xa6denied\xa0\xa2no"
        );
    }

    #[test]
    fn errors_keep_their_kind_and_code() {
        let held = Error::coded(ErrorCode::LockHeld, "held");
        for error in [
            Error::not_found("gone"),
            held.clone(),
            held.with_kind(ErrorKind::InDoubt),
        ] {
            assert_eq!(decode(&encode(Err(error.clone())).into()), Err(error));
        }
    }

    #[test]
    fn unknown_kinds_are_internal_and_malformed_responses_are_in_doubt() {
        let later = Outcome::Failed {
            kind: "new".into(),
            code: "new".into(),
            message: "why".into(),
        };
        assert_eq!(
            decode(&wire::encode(&later).into()),
            Err(Error::internal("why"))
        );
        assert_eq!(
            decode(&Bytes::new()).unwrap_err().kind(),
            ErrorKind::InDoubt
        );
    }
}
