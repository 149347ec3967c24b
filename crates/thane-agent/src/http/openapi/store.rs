//! The eventually consistent key-value store, and the store that all cells share.

use thane_http::openapi::schema::{
    Schema, any, base64, boolean, duration, integer, list, map, named, object, one_of, string, timestamp,
};
use thane_http::openapi::{Document, Operation};

use super::{BYTES, TEXT, can_stream, common, no_content, required_body};

const CAS: &str = "Proceed only if the key has this `version`. 0 requires that the key does not exist.";
const TTL: &str = "Delete the key after this time.";

pub(super) fn describe(api: &mut Document) {
    let defaults = |operation: &mut Operation| _ = operation.with(common).errors("disabled");
    api.group("thane-kv", "The eventually consistent key-value store of the cluster or cell.", defaults);
    endpoints(api, "/v1/thane/kv");
    api.group("thane-shared", "The key-value store that all cells of a fleet share.", defaults);
    endpoints(api, "/v1/thane/shared");

    schemas(api);
}

fn endpoints(api: &mut Document, store: &str) {
    let key = format!("{store}/{{key}}");
    api.get(store, "List or watch keys")
        .query("prefix", string(), "Return only keys with this prefix.")
        .returns(list(named("Key")))
        .with(watch);
    api.post(store, "Apply several edits atomically")
        .takes(list(named("KeyEdit")))
        .with(required_body)
        .with(no_content)
        .with(write_errors);
    api.get(&key, "Read or watch a key")
        .query("raw", boolean(), "Return the value itself instead of JSON. Not allowed for a stream.")
        .query("field", string(), "Return the value of this field of a map. Not allowed for a stream.")
        .returns(named("Key"))
        .returns_as(TEXT, string())
        .returns_as(BYTES, any())
        .with(watch)
        .errors("not-found");
    api.put(&key, "Write a value, set a field of a map, or add an element to a set")
        .details("A JSON body is a `KeyInput`, or a `PayloadInput` with `field`. To store JSON itself, use `Content-Type: text/plain`.")
        .query("ttl", duration(), TTL)
        .with(target)
        .takes_as(BYTES, any())
        .takes(named("KeyInput").or(named("PayloadInput")))
        .with(no_content)
        .with(write_errors);
    api.post(&key, "Add to a counter")
        .query("by", integer(), "The amount to add, which may be negative. Defaults to 1.")
        .returns(named("Key"))
        .with(write_errors);
    api.delete(&key, "Delete a key, a field of a map, or an element of a set")
        .with(target)
        .with(no_content)
        .with(write_errors);
    api.get(&format!("{store}-status"), "Get the store's size and replication status")
        .returns(named("StoreStatus"));
}

fn watch(operation: &mut Operation) {
    operation
        .with(can_stream)
        .details("The stream sends the current keys, then `{\"complete\": true}`, then each change.")
        .query("only-changes", boolean(), "Omit the current keys. Allowed only for a stream.")
        .header(
            "Last-Event-ID",
            "Marks a reconnection, which receives the current keys even with `only-changes`.",
        )
        .streams(named("Key").or(named("WatchMarker")));
}

/// Adds the parameters that select what a write changes, and under which condition.
fn target(operation: &mut Operation) {
    operation.query("cas", integer(), CAS).query("field", string(), "The field, if the key is a map.").query(
        "element",
        string(),
        "The element, if the key is a set.",
    );
}

fn write_errors(operation: &mut Operation) {
    operation.errors("conflict too-large overloaded in-doubt");
}

/// An object with exactly one of the fields that hold a value.
fn value() -> Schema {
    object()
        .optional("value", string(), "A value that is valid UTF-8.")
        .optional("base64", base64(), "A value that is not valid UTF-8.")
        .optional("counter", integer(), "")
        .optional("set", list(string()), "")
        .optional("map", map(string().or(object().field("base64", base64(), ""))), "")
        .optional("ends", timestamp(), "When the key expires.")
}

fn schemas(api: &mut Document) {
    api.schema(
        "Key",
        value()
            .describe("A key with exactly one of `value`, `base64`, `counter`, `set`, `map` and `gone`.")
            .field("key", string(), "Empty in `others`.")
            .optional("time", timestamp(), "When the key was last written.")
            .optional("version", string(), "Pass this as `cas`.")
            .optional("others", list(named("Key")), "Values that were written concurrently.")
            .optional("gone", boolean(), "In a stream, the key was deleted."),
    );
    api.schema(
        "KeyInput",
        value().describe(
            "Exactly one of `value`, `base64`, `counter`, `set` and `map`. A `Key` is accepted too.",
        ),
    );
    api.schema(
        "KeyEdit",
        object()
            .field("key", string(), "")
            .field("action", one_of("put delete count insert remove put-field remove-field"), "")
            .optional("name", string(), "The element of a set, or the field of a map.")
            .optional("value", string(), "For `put` and `put-field`.")
            .optional("base64", base64(), "A binary value. Takes precedence over `value`.")
            .optional("by", integer(), "For `count`.")
            .optional("cas", string(), CAS)
            .optional("ttl", duration(), TTL),
    );
    api.schema(
        "WatchMarker",
        object().optional("complete", boolean(), "All current keys have been sent.").optional(
            "again",
            boolean(),
            "The client fell behind, so all current keys are sent again.",
        ),
    );
    api.schema(
        "StoreStatus",
        object()
            .field("keys", integer(), "")
            .field("bytes", integer(), "")
            .field("conflicts", integer(), "The number of keys with concurrent values.")
            .field("complete", boolean(), "Whether this replica has finished its first copy.")
            .optional("stale_seconds", integer(), "The age of this replica, while it is stale.")
            .field("to_come", integer(), "The number of keys that are still being transferred.")
            .field(
                "differs",
                integer(),
                "How long this replica has been out of sync with other members, in seconds.",
            )
            .field("kept", boolean(), "Whether the store is persisted to disk.")
            .field("spreading", integer(), "The number of changes that are still being gossiped.")
            .field("watches", integer(), "")
            .field("writers", integer(), ""),
    );
}
