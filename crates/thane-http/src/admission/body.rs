//! The admission of HTTP requests.

use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use thane::Error;
use tokio::sync::Mutex;

use super::{Intake, Lane};
use crate::params::decode;
use crate::{ERROR_KIND, KeysFrom};

/// Returns the lane of a path, or `None` for a restore, which has limits of its own.
pub(crate) fn lane(path: &str, keys: KeysFrom) -> Option<Lane> {
    let mut segments = path.split('/').filter(|it| !it.is_empty()).skip(1);
    Some(
        match [(); 3].map(|()| segments.next().unwrap_or_default()) {
            ["snapshot", ..] | ["thane", "backup", _] => return None,
            ["kv", ..] if keys == KeysFrom::Order => Lane::Voters,
            ["txn", ..] | ["thane", "consistent" | "replace-keys", _] => Lane::Voters,
            ["kv", ..] | ["thane", "kv" | "shared", _] => Lane::Store,
            ["thane", "topics", name] => Lane::Topic(decode(name, false)),
            _ => Lane::Other,
        },
    )
}

/// Keeps the reservation of a request until its response.
pub(crate) struct Admitted(Arc<Mutex<Result<Intake, Error>>>);

impl Admitted {
    /// Makes `body` wait for space when a route reads it.
    pub(crate) fn new(intake: Intake, body: &mut Body) -> Self {
        let shared = Arc::new(Mutex::new(Ok::<_, Error>(intake)));
        let state = (
            std::mem::take(body).into_data_stream(),
            0,
            Arc::clone(&shared),
        );
        *body = Body::from_stream(stream::try_unfold(
            state,
            |(mut chunks, received, shared)| async move {
                let mut outcome = Arc::clone(&shared).lock_owned().await;
                let intake = outcome
                    .as_mut()
                    .map_err(|error| axum::Error::new(error.clone()))?;
                match intake.read(received, chunks.next()).await {
                    Ok(Some(chunk)) => chunk.map(|chunk| {
                        let received = received + chunk.len();
                        Some((chunk, (chunks, received, shared)))
                    }),
                    Ok(None) => {
                        intake.complete(received);
                        Ok(None)
                    }
                    Err(refusal) => {
                        *outcome = Err(refusal.clone());
                        Err(axum::Error::new(refusal))
                    }
                }
            },
        ));
        Self(shared)
    }

    /// Returns the response if the request was refused. The route has seen only an incomplete body.
    pub(crate) fn refusal(self) -> Option<Response> {
        self.0.try_lock().ok()?.as_ref().err().map(refusal)
    }
}

pub(crate) fn refusal(error: &Error) -> Response {
    let headers = [
        (ERROR_KIND, error.kind().name()),
        (header::RETRY_AFTER, "1"),
    ];
    (StatusCode::TOO_MANY_REQUESTS, headers, error.to_string()).into_response()
}

/// Whether a request is a write that may be refused for lack of memory. A release never is.
pub(crate) fn is_bulk_write(request: &Parts, lane: &Lane) -> bool {
    let mut params = request.uri.query().unwrap_or_default().split('&');
    *lane != Lane::Other
        && !request.method.is_safe()
        && !params.any(|it| it.starts_with("release="))
}
