//! The description of `/v1/thane/` and `/metrics` in `/openapi.json`.
//!
//! Each module describes one feature: its endpoints, then the schemas of their bodies. These functions run only when the document is first
//! requested. The tests in `tests/agent/openapi.rs` fail if a route, a parameter or a response field is missing here.

mod backup;
mod cells;
mod consistent;
mod events;
mod identity;
mod keyring;
mod members;
mod operator;
mod order;
mod store;
mod topics;
mod ui;

use thane::ErrorKind;
use thane_http::openapi::schema::{any, base64, named, object, one_of, string};
use thane_http::openapi::{Document, Operation};

use super::response::status;

const BYTES: &str = "application/octet-stream";
const TEXT: &str = "text/plain";

/// Adds the agent's own routes to the document.
pub(crate) fn describe(api: &mut Document) {
    api.introduce(
        "Thane's own API is under `/v1/thane/`. It has the same features and JSON as the `thane` command. It rejects unknown query \
         parameters, and names the kind of an error in the `X-Thane-Error` header. Some errors also name a specific cause in \
         `X-Thane-Error-Code`.",
    );
    errors(api);
    payloads(api);
    members::describe(api);
    events::describe(api);
    topics::describe(api);
    store::describe(api);
    order::describe(api);
    consistent::describe(api);
    backup::describe(api);
    operator::describe(api);
    identity::describe(api);
    cells::describe(api);
    keyring::describe(api);
    ui::describe(api);

    api.group("metrics", "Monitoring.", |operation| _ = operation.errors("forbidden"));
    api.get("/metrics", "Get the agent's metrics in Prometheus format").returns_as(TEXT, string());
}

/// Defines the kinds of errors, which operations refer to by name.
fn errors(api: &mut Document) {
    for kind in ErrorKind::ALL {
        let description = match kind {
            ErrorKind::Invalid => "A parameter or the body is invalid.",
            ErrorKind::NotFound => "The requested item does not exist.",
            ErrorKind::Conflict => "The request conflicts with the current state.",
            // The server's guard rejects these requests, and documents its response as `forbidden`.
            ErrorKind::Denied => continue,
            ErrorKind::Overloaded => "A rate or capacity limit was reached. Retry later.",
            ErrorKind::Internal => "The agent failed to carry out the request.",
            ErrorKind::Disabled => "The feature is not enabled on this agent.",
            ErrorKind::Unreachable => "Another member or cell could not be reached.",
            ErrorKind::Unavailable => {
                "The agent is shutting down, or the voters have no quorum. Retry later."
            }
            ErrorKind::InDoubt => "The outcome is unknown: the request may or may not have taken effect.",
        };
        api.error(
            kind.name(),
            status(*kind).as_u16(),
            description,
            Some(("X-Thane-Error", one_of(kind.name()))),
        );
    }
}

fn payloads(api: &mut Document) {
    api.schema(
        "Payload",
        object()
            .field("text", string(), "The payload as text. Invalid UTF-8 is replaced with U+FFFD.")
            .field("base64", base64(), "The exact bytes."),
    );
    api.schema(
        "PayloadInput",
        object()
            .describe("A payload wrapped in JSON. To send JSON as the payload itself, use `Content-Type: text/plain`.")
            .optional("text", string(), "")
            .optional("base64", base64(), "Takes precedence over `text`."),
    );
}

/// Adds the parameters and errors that every operation under `/v1/thane/` has.
fn common(operation: &mut Operation) {
    operation.params("pretty").errors("invalid forbidden internal unavailable");
}

/// Declares that the request body is a payload: raw bytes, or JSON that wraps them.
fn takes_payload(operation: &mut Operation) {
    operation.takes_as(BYTES, any()).takes(named("PayloadInput")).errors("too-large");
}

/// Declares that the request body is required.
fn required_body(operation: &mut Operation) {
    operation.requires_body().errors("too-large");
}

/// Declares that the response has no body.
fn no_content(operation: &mut Operation) {
    operation.status(204, "Success.");
}

/// Declares that the operation can respond with server-sent events, which count toward the agent's limit on streams.
fn can_stream(operation: &mut Operation) {
    operation
        .details("With `Accept: text/event-stream`, the response is a stream of server-sent events.")
        .errors("overloaded");
}
