//! Topics and their messages.

use thane_http::openapi::schema::{
    boolean, duration, integer, list, map, named, object, one_of, string, timestamp,
};
use thane_http::openapi::{Document, Operation};

use super::{can_stream, common, no_content, takes_payload};

pub(super) fn describe(api: &mut Document) {
    api.group("thane-topics", "Publish and subscribe.", |operation| {
        operation.with(common).errors("disabled");
    });
    api.get("/v1/thane/topics", "List topics").returns(list(named("Topic")));
    api.get("/v1/thane/topics/{name}", "Get a topic").returns(named("Topic")).errors("not-found");
    api.put("/v1/thane/topics/{name}", "Create a topic")
        .details("Succeeds if the topic already exists with the same settings.")
        .with(settings)
        .takes(object().field(
            "settings",
            map(string()),
            "Settings, with the same names as in a topic's `settings`. They override the query parameters.",
        ))
        .returns(named("Topic"))
        .errors("conflict too-large overloaded");
    api.delete("/v1/thane/topics/{name}", "Delete a topic and its messages")
        .with(no_content)
        .errors("not-found");
    api.post("/v1/thane/topics/{name}/messages", "Publish one or more messages")
        .details("If the request has topic settings, the topic is created first.")
        .query("key", string(), "With `shard=key`, the key that selects the Raft group.")
        .with(settings)
        .with(takes_payload)
        .takes(named("PayloadInput").or(list(named("PayloadInput"))))
        .returns(named("Published"))
        .errors("not-found conflict overloaded in-doubt");
    api.get("/v1/thane/topics/{name}/messages", "Read or subscribe to messages")
        .query(
            "from",
            string(),
            "`oldest`, `now` or a cursor. Defaults to `oldest`, or to `now` for a stream.",
        )
        .query(
            "portable",
            boolean(),
            "Return cursors that resume at exactly the same position on other agents.",
        )
        .query("count", integer(), "Maximum number of messages. Not allowed for a stream.")
        .query("wait", duration(), "How long to wait if there are no messages yet. Not allowed for a stream.")
        .header("Last-Event-ID", "The cursor at which to resume a stream. Takes precedence over `from`.")
        .with(can_stream)
        .returns(named("MessageBatch"))
        .streams(named("Message").or(object().field("error", string(), "The reason why the stream ended.")))
        .errors("not-found");

    schemas(api);
}

fn settings(operation: &mut Operation) {
    operation
        .query("order", one_of("none sender causal total"), "The delivery order. Defaults to `sender`.")
        .query("token", one_of("none hash hmac ed25519"), "How members verify messages. Defaults to `hash`.")
        .query(
            "authority",
            one_of("required preferred"),
            "With `order=total`, whether publishing requires a quorum.",
        )
        .query(
            "start",
            one_of("committed optimistic"),
            "With `order=total`, whether gossip waits for the commit.",
        )
        .query(
            "shard",
            one_of("topic sender key"),
            "With several Raft groups, the scope within which messages are totally ordered.",
        )
        .query("stop", string(), "The rule for when members stop forwarding a message. Defaults to `auto`.")
        .query("keep", integer(), "Maximum number of messages to retain. Defaults to 10,000.")
        .query("keep-bytes", integer(), "Maximum number of bytes to retain. Defaults to 16 MiB.")
        .query("keep-age", duration(), "How long to retain messages. Defaults to 24h.");
}

fn schemas(api: &mut Document) {
    const ORDERED_BY: &str = "The authority that assigned the sequence number, in a totally ordered topic.";
    api.schema(
        "Topic",
        object()
            .field("name", string(), "")
            .field("by", string(), "The member that created the topic.")
            .field("settings", map(string()), "")
            .field("messages", integer(), "The number of messages that this agent retains.")
            .field("bytes", integer(), "The size of the retained messages in memory, in bytes.")
            .field(
                "waiting",
                integer(),
                "The number of messages that are held back until earlier messages arrive.",
            )
            .field(
                "differs",
                integer(),
                "How long this copy has been out of sync without making progress, in seconds.",
            ),
    );
    api.schema(
        "Published",
        object()
            .field("topic", string(), "")
            .field("member", string(), "The publisher.")
            .field("life", integer(), "Identifies the publisher's current run.")
            .field("number", integer(), "The sequence number of the first message.")
            .optional("ordered_by", string(), ORDERED_BY)
            .field("count", integer(), "The number of messages published.")
            .optional(
                "doubted_by",
                list(string()),
                "Members that drop the messages because they do not trust the signing key.",
            ),
    );
    api.schema(
        "Message",
        object()
            .describe(
                "A message, or a gap where messages are missing. A gap has `missing` instead of `payload`.",
            )
            .field("topic", string(), "")
            .optional("id", string(), "Identifies the message across the cluster.")
            .field("member", string(), "The publisher. Empty if a gap spans several publishers.")
            .optional("number", integer(), "The sequence number.")
            .optional("ordered_by", string(), ORDERED_BY)
            .optional("time", timestamp(), "")
            .optional("payload", named("Payload"), "")
            .optional("missing", integer(), "The number of missing messages.")
            .optional(
                "why",
                string(),
                "`trimmed` or `lost` for a gap; `unordered` for a message outside the total order.",
            )
            .field("cursor", string(), "Pass this as `from` to continue after this entry."),
    );
    api.schema(
        "MessageBatch",
        object()
            .field("messages", list(named("Message")), "")
            .field("cursor", string(), "Pass this as `from` to continue after this batch.")
            .optional("note", string(), "Explains why reading did not resume exactly at the given cursor."),
    );
}
