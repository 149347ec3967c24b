//! Responses: a JSON document, or an error whose kind determines the status.

use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, StreamExt as _};
use serde::Serialize;
use thane::{Error, ErrorKind};
use thane_http::ERROR_KIND;
use thane_term::format::json_line;

const CODE: HeaderName = HeaderName::from_static("x-thane-error-code");
const STALE: HeaderName = HeaderName::from_static("x-thane-stale-ms");

/// The result of a handler.
pub(crate) type Reply = Result<Response, HttpError>;

/// Adds the age of a stale replica to a response. An error gets it too, because a missing key may
/// exist elsewhere.
pub(super) fn with_stale_age(reply: Reply, age: Option<Duration>) -> Response {
    let mut response = reply.into_response();
    if let Some(age) = age {
        response
            .headers_mut()
            .insert(STALE, (age.as_millis() as u64).into());
    }
    response
}

/// Responds with a document on one line. The server indents it for a client that sends `?pretty`.
pub(super) fn document(value: &impl Serialize) -> Reply {
    let text = json_line(value)
        .map_err(|error| Error::internal(format!("Cannot encode the response: {error}.")))?;
    Ok(([(CONTENT_TYPE, "application/json")], text + "\n").into_response())
}

/// Responds with a raw value.
pub(super) fn raw(value: Vec<u8>) -> Response {
    let kind = if str::from_utf8(&value).is_ok() {
        "text/plain; charset=utf-8"
    } else {
        "application/octet-stream"
    };
    ([(CONTENT_TYPE, kind)], value).into_response()
}

/// Responds with success and no body.
#[allow(
    clippy::unnecessary_wraps,
    reason = "it is the last expression of handlers that return a Result"
)]
pub(super) fn done() -> Reply {
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Responds to a deletion, with whether the key existed.
pub(super) fn deleted(existed: bool) -> Response {
    (
        StatusCode::NO_CONTENT,
        [("x-thane-deleted", existed.to_string())],
    )
        .into_response()
}

/// An error as a response: the status of its kind, the kind and the code in headers, and the
/// message as plain text.
#[derive(Debug)]
pub(crate) struct HttpError {
    status: StatusCode,
    error: Error,
}

impl HttpError {
    /// Creates the error for an oversized body, the only invalid request with a separate HTTP
    /// status.
    pub(super) fn body_too_large(message: String) -> Self {
        Self {
            status: StatusCode::PAYLOAD_TOO_LARGE,
            error: Error::invalid(message),
        }
    }
}

impl From<Error> for HttpError {
    fn from(error: Error) -> Self {
        Self {
            status: status(error.kind()),
            error,
        }
    }
}

pub(super) fn status(kind: ErrorKind) -> StatusCode {
    match kind {
        ErrorKind::Invalid => StatusCode::BAD_REQUEST,
        ErrorKind::Denied => StatusCode::FORBIDDEN,
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        ErrorKind::Conflict => StatusCode::CONFLICT,
        ErrorKind::Overloaded => StatusCode::TOO_MANY_REQUESTS,
        ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        ErrorKind::Disabled => StatusCode::NOT_IMPLEMENTED,
        ErrorKind::Unreachable => StatusCode::BAD_GATEWAY,
        ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        ErrorKind::InDoubt => StatusCode::GATEWAY_TIMEOUT,
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let mut response = (self.status, on_one_line(self.error.message()) + "\n").into_response();
        let headers = response.headers_mut();
        headers.insert(
            ERROR_KIND,
            HeaderValue::from_static(self.error.kind().name()),
        );
        if let Some(code) = self.error.code() {
            headers.insert(CODE, HeaderValue::from_static(code.name()));
        }
        response
    }
}

/// Adds the error kind to axum's own rejections, such as for a path that is not UTF-8.
pub(super) async fn classify_rejection(mut response: Response) -> Response {
    if response.status() == StatusCode::BAD_REQUEST {
        response.headers_mut().insert(
            ERROR_KIND,
            HeaderValue::from_static(ErrorKind::Invalid.name()),
        );
    }
    response
}

/// Flattens a Go-style list of errors, such as a failed join returns, onto one line.
fn on_one_line(message: &str) -> String {
    let lines = message
        .lines()
        .map(|line| line.trim().trim_start_matches("* "));
    let lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
    match lines.split_first() {
        Some((first, rest)) if !rest.is_empty() => format!("{first} {}", rest.join("; ")),
        _ => lines.concat(),
    }
}

/// Sends a JSON document in parts. A client that reads fast would otherwise keep the agent's main
/// thread busy until the end, and delay other clients' requests, including the renewals of their
/// locks.
pub(super) fn streamed<E: Into<BoxError> + Send + 'static>(
    parts: impl Stream<Item = Result<String, E>> + Send + 'static,
) -> Response {
    const TURN_BYTES: usize = 64 << 10;
    let mut sent = 0;
    let parts = parts.then(move |part| {
        sent += part.as_ref().map_or(0, String::len);
        let ends_turn = sent >= TURN_BYTES;
        sent %= TURN_BYTES;
        async move {
            if ends_turn {
                tokio::task::yield_now().await;
            }
            part
        }
    });
    (
        [(CONTENT_TYPE, "application/json")],
        Body::from_stream(parts),
    )
        .into_response()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use thane::kv::WriteError;
    use thane::{CommandError, JoinError, RespondError};

    use super::*;

    async fn sent(error: impl Into<Error>) -> (StatusCode, String) {
        let response = HttpError::from(error.into()).into_response();
        let status = response.status();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX)
            .await
            .unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn a_list_of_errors_becomes_a_sentence() {
        let failed = |host: &str| (host.to_owned(), format!("Failed to join {host}: no"));
        let (status, text) = sent(JoinError::NoneContacted(vec![failed("a"), failed("b")])).await;
        assert_eq!(
            text,
            "2 errors occurred: Failed to join a: no; Failed to join b: no\n"
        );
        assert_eq!(status, StatusCode::BAD_GATEWAY);
    }

    #[tokio::test]
    async fn refusals_of_the_library_have_a_status() {
        let rows: [(Error, u16); _] = [
            (CommandError::Stopped.into(), 503),
            (CommandError::LeaveInProgress.into(), 409),
            (CommandError::TooManyQueries { limit: 1 }.into(), 429),
            (
                CommandError::NotYet {
                    what: "messages",
                    retry_after: Duration::ZERO,
                }
                .into(),
                429,
            ),
            (
                WriteError::Differs {
                    key: "there is no topic".to_owned(),
                }
                .into(),
                409,
            ),
            (
                WriteError::NotKept {
                    reason: "full".to_owned(),
                }
                .into(),
                500,
            ),
            (RespondError::Unknown.into(), 404),
            (CommandError::QueryTooLarge { limit: 9 }.into(), 400),
        ];
        for (error, expected) in rows {
            let (status, text) = sent(error.clone()).await;
            assert_eq!((status.as_u16(), text), (expected, format!("{error}\n")));
        }
    }

    #[tokio::test]
    async fn other_tasks_run_while_a_long_response_is_read() {
        let other = tokio::spawn(async {});
        let parts = (0..1000).map(move |index| {
            assert!(index < 100 || other.is_finished());
            Ok::<_, Error>("x".repeat(1000))
        });
        let body = streamed(futures_util::stream::iter(parts)).into_body();
        assert_eq!(
            axum::body::to_bytes(body, usize::MAX).await.unwrap().len(),
            1_000_000
        );
    }

    #[test]
    fn a_client_can_tell_every_kind_by_its_status() {
        let statuses: BTreeSet<_> = ErrorKind::ALL.iter().map(|kind| status(*kind)).collect();
        assert_eq!(statuses.len(), ErrorKind::ALL.len());
    }
}
