//! Ends blocking queries and streams when the client's principal (its identity and permissions)
//! changes.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use hyper::body::Frame;
use thane::access::Principal;

/// Waits for a response, unless the principal changes first.
pub(super) async fn unless_changed(
    principal: &Principal,
    response: impl Future<Output = Response>,
) -> Option<Response> {
    tokio::select! {
        // No response may be built from the old rules once they have changed.
        biased;
        () = principal.changed() => None,
        response = pin!(response) => Some(response),
    }
}

/// Ends a body of unknown length when the principal changes. A client that still has access can
/// reconnect.
pub(super) fn limit_stream(principal: &Principal, response: Response) -> Response {
    if response.body().size_hint().exact().is_some() {
        return response;
    }
    let is_event_stream = super::exchange::is_event_stream(response.headers());
    let principal = principal.clone();
    let changed = Box::pin(async move { principal.changed().await });
    response.map(|body| {
        Body::new(LimitedBody {
            live: Some((body, changed)),
            is_event_stream,
        })
    })
}

struct LimitedBody {
    /// The body, and the future that waits for the principal to change. `None` after the change.
    live: Option<(Body, crate::BoxFuture<'static, ()>)>,
    is_event_stream: bool,
}

impl HttpBody for LimitedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some((body, changed)) = &mut self.live else {
            return Poll::Ready(None);
        };
        if changed.as_mut().poll(context).is_pending() {
            return Pin::new(body).poll_frame(context);
        }
        self.live = None;
        // An error aborts the connection, so that the client cannot mistake a partial document for
        // a complete one.
        Poll::Ready(
            (!self.is_event_stream)
                .then(|| Err(axum::Error::new("the client's access has changed"))),
        )
    }
}
