//! The progress of the current request on a connection, which hyper does not expose.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, Method, Request, Response, header};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use thane::sync::lock;

use crate::Params;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Phase {
    /// Every response has been written to the socket.
    #[default]
    Idle,
    /// A handler is running.
    Handling,
    /// A handler is waiting to make a change, such as acquiring a lock. The handler must be
    /// canceled if the client disconnects.
    WaitingToWrite,
    /// hyper is reading a response body.
    Sending,
    /// hyper is reading an event stream, which may never end.
    Streaming,
    /// Like `Streaming`, for a response that is [`Attached`].
    Attached,
    /// The rest of the response is in hyper's buffer.
    Flushing,
}

/// The phase of one connection. The request service advances the phase, and the
/// [`Connection`](super::connection::Connection) acts on it.
#[derive(Debug, Clone, Default)]
pub(super) struct Exchange(Arc<Mutex<Phase>>);

impl Exchange {
    pub(super) fn phase(&self) -> Phase {
        *lock(&self.0)
    }

    pub(super) fn begin<B>(&self, request: &Request<B>) {
        let waits_to_write = request.method() != Method::GET
            && request
                .uri()
                .query()
                .is_some_and(|query| Params::parse(query).has("wait"));
        *lock(&self.0) = if waits_to_write {
            Phase::WaitingToWrite
        } else {
            Phase::Handling
        };
    }

    pub(super) fn respond(&self, response: Response<Body>) -> Response<Outgoing> {
        let is_stream =
            response.body().size_hint().exact().is_none() && is_event_stream(response.headers());
        *lock(&self.0) = if is_stream && response.extensions().get::<Attached>().is_some() {
            Phase::Attached
        } else if is_stream {
            Phase::Streaming
        } else {
            Phase::Sending
        };
        response.map(|body| Outgoing {
            body,
            exchange: self.clone(),
        })
    }

    /// Records that hyper's buffer is empty, and returns whether that completed a response.
    pub(super) fn flushed(&self) -> bool {
        let mut phase = lock(&self.0);
        let is_complete = *phase == Phase::Flushing;
        if is_complete {
            *phase = Phase::Idle;
        }
        is_complete
    }
}

/// A response extension for an event stream that ends as soon as the client closes its sending side.
#[derive(Debug, Clone, Copy)]
pub struct Attached;

/// Whether a client stopped responding, rather than closing its connection. It is an extension of
/// each request from another machine that both writes and asks for an event stream.
#[derive(Debug, Clone, Default)]
pub struct Silence(Arc<AtomicBool>);

impl Silence {
    /// Whether the connection has timed out or was reset. The client may not know that yet.
    pub fn has_ended_connection(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn observe(&self, error: &io::Error) {
        // A broken pipe follows the client's own close. A reset may come from a firewall.
        if error.kind() != io::ErrorKind::BrokenPipe {
            self.0.store(true, Ordering::Relaxed);
        }
    }
}

/// A response body that reports when hyper is done with it.
#[derive(Debug)]
pub(super) struct Outgoing {
    body: Body,
    exchange: Exchange,
}

impl HttpBody for Outgoing {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        *lock(&self.exchange.0) = Phase::Flushing;
    }
}

/// The content type of server-sent events. Without the charset, some clients decode them as
/// Latin-1.
pub const EVENT_STREAM: &str = "text/event-stream; charset=utf-8";

pub(super) fn is_event_stream(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
}
