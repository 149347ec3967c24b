//! The description of `/v1/thane/` and `/metrics` in `/openapi.json`.
//!
//! Most of it comes from the [declarations](super::routes) of the routes. These functions run only
//! when the document is first requested. The tests in `tests/agent/openapi.rs` of `thane-agent`
//! fail if a response field is missing.

mod derived;
mod ui;

use thane::ErrorKind;
use thane_http::openapi::schema::{one_of, string};
use thane_http::openapi::{Document, Operation};

pub(super) use self::derived::{input, output};
use super::declared;
use super::response::status;

pub(super) const BYTES: &str = "application/octet-stream";
pub(super) const TEXT: &str = "text/plain";

/// Adds the agent's own routes to the document.
pub(crate) fn describe(api: &mut Document) {
    api.introduce(
        "Thane's own API is under `/v1/thane/`. It has the same features and JSON as the `thane` \
         command. It rejects unknown query parameters, and names the kind of an error in the \
         `X-Thane-Error` header. Some errors also name a specific cause in `X-Thane-Error-Code`.",
    );
    errors(api);
    derived::define(api);
    declared().describe(api);
    ui::describe(api);

    api.group("metrics", "Monitoring.", |operation| {
        _ = operation.errors("forbidden");
    });
    api.get("/metrics", "Get the agent's metrics in Prometheus format")
        .returns_as(TEXT, string());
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
            ErrorKind::InDoubt => {
                "The outcome is unknown: the request may or may not have taken effect."
            }
        };
        api.error(
            kind.name(),
            status(*kind).as_u16(),
            description,
            Some(("X-Thane-Error", one_of(kind.name()))),
        );
    }
}

/// Adds the parameters and errors that every operation under `/v1/thane/` has.
pub(super) fn common(operation: &mut Operation) {
    operation
        .params("pretty")
        .errors("invalid forbidden internal unavailable");
}

/// Like [`common`], for a feature that an agent may run without.
pub(super) fn optional_feature(operation: &mut Operation) {
    operation.with(common).errors("disabled");
}
