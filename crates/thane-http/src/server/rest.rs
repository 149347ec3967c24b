//! The part of a request's body that no route has read, as when it is refused. Only after it can a client use the connection again, and Python's
//! clients send a body in a packet of its own, which may come after the answer.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::Request;
use hyper::body::{Frame, Incoming, SizeHint};

/// A longer rest is not read, and the connection is closed: more than any route takes.
const REST_BYTES_MAX: usize = 1 << 20;
/// Nor one that takes longer.
const REST_TIME_MAX: Duration = Duration::from_secs(1);

/// A body of which each clone reads what the others have left.
#[derive(Debug, Clone)]
struct Shared(Arc<Mutex<Incoming>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Incoming> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the rest; whether that came to the end.
    async fn finish(mut self) -> bool {
        let mut read = 0;
        while let Some(frame) = self.frame().await {
            let Ok(frame) = frame else { return false };
            read += frame.into_data().map_or(0, |it| it.len());
            if read > REST_BYTES_MAX {
                return false;
            }
        }
        true
    }
}

impl HttpBody for Shared {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        Pin::new(&mut *self.lock()).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.lock().size_hint()
    }
}

/// Answers a request, and reads what is left of it.
pub(crate) async fn answer<F: Future<Output = Response>>(
    request: Request<Incoming>,
    answer: impl FnOnce(Request<Body>) -> F,
) -> Response {
    if request.body().is_end_stream() {
        return answer(request.map(Body::new)).await;
    }
    let (parts, body) = request.into_parts();
    let body = Shared(Arc::new(Mutex::new(body)));
    let mut response = answer(Request::from_parts(parts, Body::new(body.clone()))).await;
    if !tokio::time::timeout(REST_TIME_MAX, body.finish()).await.unwrap_or_default() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
