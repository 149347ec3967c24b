//! Policies, tokens and operator records.

use thane_http::openapi::Document;
use thane_http::openapi::schema::{
    Schema, base64, boolean, integer, list, map, object, one_of, string, timestamp,
};

use super::common;

pub(super) fn describe(api: &mut Document) {
    api.group("thane-acl", "Policies and tokens, and the signed records that define them.", |operation| {
        operation.with(common).errors("disabled");
    });
    let rule = object()
        .field("kind", string(), "`key`, `service`, `operator` and so on.")
        .field("name", string(), "Empty for a kind without names.")
        .field("prefix", boolean(), "Whether the rule covers every name that starts with `name`.")
        .field("policy", one_of("read write deny"), "");
    let policy =
        object().field("name", string(), "").field("built_in", boolean(), "").field("rules", list(rule), "");
    let token = object()
        .field("name", string(), "")
        .field("accessor_id", string(), "")
        .field("status", one_of("valid expired revoked"), "")
        .field("policies", list(string()), "")
        .field("expires", timestamp().nullable(), "");
    api.get("/v1/thane/acl", "List policies and tokens")
        .details("The response contains no secrets.")
        .returns(object().field("policies", list(policy), "").field("tokens", list(token), ""));
    api.get("/v1/thane/operator/records", "Read a page of operator records")
        .query("from", integer(), "The `next` of the previous page.")
        .returns(page());
    api.post("/v1/thane/operator/records", "Submit signed operator records")
        .takes(object().field("records", list(base64()), ""))
        .requires_body()
        .returns(
            object()
                .field("new", integer(), "The number of records that this agent did not have yet.")
                .field("outdated", integer(), "The number of records that a later one has replaced.")
                .field("durable", boolean(), "Whether the records are on this agent's disk.")
                .field("failed_members", list(string()), "Members that receive the records when they return.")
                .field(
                    "missed_cells",
                    map(string()),
                    "The reason for each cell that did not accept the records.",
                ),
        )
        .errors("conflict too-large");
}

/// A page of signed records.
pub(super) fn page() -> Schema {
    object()
        .field("keys", list(base64()), "The operator keys that this agent trusts.")
        .field("records", list(base64()), "")
        .field("next", integer().nullable(), "Null on the last page.")
        .field("stale", boolean(), "Whether this agent is cut off from the other members.")
}
