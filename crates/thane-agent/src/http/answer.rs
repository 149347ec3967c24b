//! Answers: JSON, or a status with one sentence.

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use thane_http::ApiError;

use crate::format::json_line;

/// What a handler returns.
pub(super) type Answer = Result<Response, ApiError>;

/// A document on one line. The server indents it for who asks for that.
pub(super) fn document(value: &impl Serialize) -> Answer {
    let text = json_line(value).map_err(|error| {
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, format!("The answer cannot be written: {error}.\n"))
    })?;
    Ok(([(CONTENT_TYPE, "application/json")], text + "\n").into_response())
}

/// It is done, and there is nothing to show.
#[allow(clippy::unnecessary_wraps, reason = "it ends handlers that may fail before")]
pub(super) fn done() -> Answer {
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Beginnings and parts of the agent's sentences, with the status that they mean. The RPC has no codes.
const STATUSES: &[(&str, StatusCode)] = &[
    ("there is no topic", StatusCode::NOT_FOUND),
    ("no member is named", StatusCode::NOT_FOUND),
    ("no cell is named", StatusCode::NOT_FOUND),
    ("has no cell", StatusCode::NOT_IMPLEMENTED),
    ("has not found its fleet", StatusCode::SERVICE_UNAVAILABLE),
    ("No pending queries", StatusCode::NOT_FOUND),
    ("has changed meanwhile", StatusCode::CONFLICT),
    ("Leave already in progress", StatusCode::CONFLICT),
    ("faster than the members take them in", StatusCode::TOO_MANY_REQUESTS),
    ("queries are under way already", StatusCode::TOO_MANY_REQUESTS),
    ("it runs with disable_", StatusCode::NOT_IMPLEMENTED),
    ("this cluster has no voters", StatusCode::NOT_IMPLEMENTED),
    ("the node has shut down", StatusCode::SERVICE_UNAVAILABLE),
    ("the node has stopped", StatusCode::SERVICE_UNAVAILABLE),
    ("nobody gives messages one order", StatusCode::SERVICE_UNAVAILABLE),
    ("but not on this member's disk", StatusCode::INTERNAL_SERVER_ERROR),
    ("timed out broadcasting", StatusCode::GATEWAY_TIMEOUT),
    ("timeout waiting for", StatusCode::GATEWAY_TIMEOUT),
    ("Failed to join", StatusCode::BAD_GATEWAY),
    ("Failed to resolve", StatusCode::BAD_GATEWAY),
];

/// The agent's refusal, with its own words. What has no status of its own is a mistake of the client.
pub(super) fn refused(reason: impl Into<String>) -> ApiError {
    let reason = on_one_line(&reason.into());
    let known = STATUSES.iter().find(|(part, _)| reason.contains(part));
    ApiError::new(known.map_or(StatusCode::BAD_REQUEST, |(_, status)| *status), reason + "\n")
}

/// Several errors come as a list, in the form of Go.
fn on_one_line(reason: &str) -> String {
    let lines = reason.lines().map(|line| line.trim().trim_start_matches("* "));
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    match lines.split_first() {
        Some((first, rest)) if !rest.is_empty() => format!("{first} {}", rest.join("; ")),
        _ => lines.concat(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use thane::CommandError;
    use thane::kv::WriteError;
    use thane_wire::rpc::error_text;

    use super::*;

    #[test]
    fn a_list_of_errors_becomes_a_sentence() {
        let listed = "2 errors occurred:\n\t* Failed to join a: no\n\t* Failed to join b: no\n\n";
        let error = refused(listed);
        assert_eq!(error.text, "2 errors occurred: Failed to join a: no; Failed to join b: no\n");
        assert_eq!(error.status, StatusCode::BAD_GATEWAY);
    }

    #[test]
    fn refusals_of_the_library_have_a_status() {
        for (sentence, status) in [
            (CommandError::Stopped.to_string(), StatusCode::SERVICE_UNAVAILABLE),
            (CommandError::LeaveInProgress.to_string(), StatusCode::CONFLICT),
            (CommandError::TooManyQueries { limit: 1 }.to_string(), StatusCode::TOO_MANY_REQUESTS),
            (
                CommandError::NotYet { what: "messages", retry_after: Duration::ZERO }.to_string(),
                StatusCode::TOO_MANY_REQUESTS,
            ),
            (WriteError::Differs { key: "a".to_owned() }.to_string(), StatusCode::CONFLICT),
            (
                WriteError::NotKept { reason: "full".to_owned() }.to_string(),
                StatusCode::INTERNAL_SERVER_ERROR,
            ),
            (error_text::INVALID_QUERY_ID.to_owned(), StatusCode::NOT_FOUND),
            (CommandError::QueryTooLarge { limit: 9 }.to_string(), StatusCode::BAD_REQUEST),
        ] {
            let error = refused(sentence.clone());
            assert_eq!((error.status, error.text), (status, sentence + "\n"));
        }
    }
}
