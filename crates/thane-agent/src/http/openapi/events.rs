//! User events, queries and the event stream.

use thane_http::openapi::schema::{boolean, duration, integer, list, map, named, object, one_of, string};
use thane_http::openapi::{Document, Operation};

use super::{can_stream, common, no_content, takes_payload};

pub(super) fn describe(api: &mut Document) {
    api.group("thane-events", "User events, queries and the event stream.", common);
    api.get("/v1/thane/events", "Stream events and log lines")
        .query(
            "filter",
            string(),
            "Comma-separated event filters, such as `member-join,user:deploy`. Defaults to all events.",
        )
        .query("immediate", boolean(), "Deliver each event immediately instead of coalescing events.")
        .query(
            "log-level",
            string(),
            "Also stream the log at this level: `trace`, `debug`, `info`, `warn` or `err`.",
        )
        .streams(named("EventRecord").or(named("LogRecord")).or(named("MissedRecord")))
        .errors("overloaded");
    api.post("/v1/thane/events/{name}", "Send a user event")
        .with(user_event)
        .returns(object().field("event", string(), "").field("coalesce", boolean(), ""));
    api.post("/v1/thane/queries/{name}", "Send a query and collect the responses")
        .query("node", list(string()), "Query only these members.")
        .query("tag", list(string()), "Query only members with this tag, as `KEY=REGEXP`.")
        .query(
            "timeout",
            duration(),
            "How long to wait for responses. The default depends on the cluster's size.",
        )
        .query("no-ack", boolean(), "Do not ask members to acknowledge the query.")
        .query(
            "relay-factor",
            integer(),
            "The number of other members that also relay each response, from 0 to 255.",
        )
        .query("first", integer(), "Finish after this many responses.")
        .query("until-timeout", boolean(), "Wait for the timeout even if all members have responded.")
        .with(takes_payload)
        .with(can_stream)
        .returns(named("QueryResult"))
        .streams(named("QueryRecord"));
    api.post("/v1/thane/responses/{id}", "Respond to a query")
        .path("id", integer(), "The `id` of the query in the event stream.")
        .with(takes_payload)
        .with(no_content)
        .errors("not-found conflict");

    schemas(api);
}

pub(super) fn user_event(operation: &mut Operation) {
    operation
        .query(
            "coalesce",
            boolean(),
            "Whether a newer event with the same name may replace this one. Defaults to true.",
        )
        .with(takes_payload)
        .errors("overloaded");
}

fn schemas(api: &mut Document) {
    let record = |kinds: &str| object().field("record", one_of(kinds), "");
    api.schema(
        "EventRecord",
        record("event")
            .field("event", string(), "`user`, `query`, or a member event such as `member-join`.")
            .optional("members", list(named("Member")), "Present for member events.")
            .optional("id", integer(), "Present for queries. Use it to respond.")
            .optional("ltime", integer(), "The Lamport time of a user event or query.")
            .optional("name", string(), "The name of a user event or query.")
            .optional("payload", named("Payload"), "")
            .optional("coalesce", boolean(), "Present for user events."),
    );
    api.schema("LogRecord", record("log").field("line", string(), ""));
    api.schema(
        "MissedRecord",
        record("missed").field(
            "missed",
            integer(),
            "The number of records dropped because the client read too slowly.",
        ),
    );
    api.schema(
        "QueryResult",
        object()
            .field(
                "Acks",
                list(string()).nullable(),
                "The members that acknowledged the query, or `null` if none did.",
            )
            .field("Responses", map(string()), "The responses as text, by member."),
    );
    api.schema(
        "QueryRecord",
        record("ack response done")
            .optional("from", string(), "Absent from `done`, which ends the stream.")
            .optional("payload", named("Payload"), "Present in a `response`."),
    );
}
