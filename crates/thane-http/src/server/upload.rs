//! Request bodies: the read timeout for every route, and the draining of any bytes that a route has
//! left unread.
//!
//! A connection can only be reused once the body has been read, even if the request was rejected.
//! Python clients send the body in a separate packet, which may arrive after the response is ready.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::Request;
use hyper::body::{Frame, Incoming, SizeHint};
use thane::sync::lock;

use super::stall_budget::StallBudget;
use crate::ApiError;

/// Maximum time that a route waits for more of a body.
const READ_STALL_MAX: Duration = Duration::from_secs(30);
/// Maximum number of unread bytes to drain. If there are more, the connection is closed instead.
const DRAIN_BYTES_MAX: usize = 1 << 20;
/// Maximum time to spend on draining.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(1);

/// A request body. Each clone continues where the others have stopped reading.
#[derive(Debug, Clone)]
struct Upload(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    body: Incoming,
    budget: StallBudget,
    has_timed_out: bool,
}

impl Upload {
    fn new(body: Incoming) -> Self {
        let state = State {
            body,
            budget: StallBudget::new(READ_STALL_MAX),
            has_timed_out: false,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Discards the rest of the body, and returns whether its end was reached.
    async fn drain(mut self) -> bool {
        let mut read = 0;
        while let Some(frame) = self.frame().await {
            let Ok(frame) = frame else { return false };
            read += frame.data_ref().map_or(0, Bytes::len);
            if read > DRAIN_BYTES_MAX {
                return false;
            }
        }
        true
    }
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut state = lock(&self.0);
        let Poll::Ready(frame) = Pin::new(&mut state.body)
            .poll_frame(context)
            .map_err(io::Error::other)?
        else {
            ready!(state.budget.poll_exhausted(context));
            state.has_timed_out = true;
            return Poll::Ready(Some(Err(io::ErrorKind::TimedOut.into())));
        };
        state.budget.progress(
            frame
                .as_ref()
                .and_then(Frame::data_ref)
                .map_or(0, Bytes::len),
        );
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        lock(&self.0).body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        lock(&self.0).body.size_hint()
    }
}

/// Calls `route` with a body that can time out, and drains that body afterwards.
pub(super) async fn respond<F: Future<Output = Response>>(
    request: Request<Incoming>,
    route: impl FnOnce(Request<Body>) -> F,
) -> Response {
    if request.body().is_end_stream() {
        return route(request.map(|_| Body::empty())).await;
    }
    let (parts, body) = request.into_parts();
    let upload = Upload::new(body);
    let mut response = route(Request::from_parts(parts, Body::new(upload.clone()))).await;
    let has_timed_out = lock(&upload.0).has_timed_out;
    if has_timed_out {
        // The route can tell only that the body was incomplete, not that it timed out.
        response = ApiError::body_timeout().into_response();
    }
    if has_timed_out
        || !tokio::time::timeout(DRAIN_TIME_MAX, upload.drain())
            .await
            .unwrap_or_default()
    {
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
