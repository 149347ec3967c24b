//! Consistent keys, sessions and locks.

use thane_http::openapi::schema::{
    Schema, any, base64, boolean, duration, integer, list, named, number, object, one_of, string, timestamp,
};
use thane_http::openapi::{Document, Operation};

use super::{BYTES, TEXT, common, no_content, required_body, takes_payload};

const CAS: &str = "Proceed only if the key has this `version`. 0 requires that the key does not exist.";

pub(super) fn describe(api: &mut Document) {
    let defaults = |operation: &mut Operation| _ = operation.with(common).errors("disabled overloaded");
    api.group("thane-consistent", "Strongly consistent keys, which the Raft voters replicate.", defaults);
    keys(api);
    api.group("thane-locks", "Locks, and the sessions that hold them.", defaults);
    sessions(api);
    locks(api);
}

fn keys(api: &mut Document) {
    let key = "/v1/thane/consistent/{key}";
    api.get("/v1/thane/consistent", "List keys at a single revision")
        .query("prefix", string(), "Return only keys with this prefix.")
        .with(reads)
        .returns(list(named("ConsistentKey")));
    api.post("/v1/thane/consistent", "Apply up to 64 edits as one transaction")
        .takes(list(named("ConsistentEdit")))
        .with(required_body)
        .returns(list(named("WrittenKey")))
        .errors("not-found conflict in-doubt");
    let replaced = object()
        .field("key", string(), "")
        .field("cas", string(), CAS)
        .optional("value", string(), "The new value, as text.")
        .optional("base64", base64(), "The new value, if it is not text.")
        .optional("delete", boolean(), "Delete the key instead.")
        .optional("flags", string(), "The number that Consul clients store alongside the value.");
    api.post("/v1/thane/replace-keys", "Write or delete keys together with their Consul flags")
        .details("Either all keys change, or none does. The request also works on the store.")
        .takes(object().field("space", string(), "`consistent` or `store`.").field(
            "keys",
            list(replaced),
            "",
        ))
        .with(required_body)
        .with(no_content)
        .errors("conflict in-doubt");
    api.get(key, "Read a key")
        .query("raw", boolean(), "Return the value itself instead of JSON.")
        .with(reads)
        .returns(named("ConsistentKey"))
        .returns_as(TEXT, string())
        .returns_as(BYTES, any())
        .errors("not-found");
    api.put(key, "Write a key")
        .details("A JSON body is a `KeyInput`. To store JSON itself, use `Content-Type: text/plain`.")
        .query("cas", integer(), CAS)
        .takes_as(BYTES, any())
        .takes(named("KeyInput"))
        .returns(named("WrittenKey"))
        .errors("conflict too-large in-doubt");
    api.delete(key, "Delete a key")
        .details("Deleting a key that does not exist succeeds, even with `cas`.")
        .query("cas", integer(), "Proceed only if the key has this `version`.")
        .with(no_content)
        .errors("conflict in-doubt");

    api.schema("WrittenKey", versioned_key());
    api.schema(
        "ConsistentKey",
        versioned_key().optional("value", string(), "A value that is valid UTF-8.").optional(
            "base64",
            base64(),
            "A value that is not valid UTF-8.",
        ),
    );
    api.schema(
        "ConsistentEdit",
        object()
            .field("key", string(), "")
            .field("action", one_of("put delete acquire release"), "")
            .optional("value", string(), "")
            .optional("base64", base64(), "A binary value. Takes precedence over `value`.")
            .optional("session", string(), "For `acquire` and `release`.")
            .optional("cas", string(), "For `put` and `delete`: the `version` that the key must have."),
    );
}

fn versioned_key() -> Schema {
    object()
        .field("key", string(), "")
        .field("version", string(), "Pass this as `cas`.")
        .optional("session", string(), "The session that holds the key as a lock.")
        .optional("fence", integer(), "The holder's fencing token.")
}

fn sessions(api: &mut Document) {
    let session = "/v1/thane/sessions/{id}";
    api.get("/v1/thane/sessions", "List sessions").with(reads).returns(list(named("LockSession")));
    api.post("/v1/thane/sessions", "Open a session")
        .query("name", string(), "A label for operators.")
        .query(
            "lease",
            duration(),
            "The session ends unless it is renewed within this time: 2s to 48h. Defaults to 15s.",
        )
        .returns(object().field("id", string(), "").field("name", string(), "").field(
            "lease_seconds",
            number(),
            "",
        ))
        .errors("in-doubt");
    api.get(session, "Get a session").with(reads).returns(named("LockSession")).errors("not-found");
    api.put(session, "Renew a session's lease").with(no_content).errors("not-found in-doubt");
    api.delete(session, "End a session, and delete the keys that it holds")
        .with(no_content)
        .errors("not-found in-doubt");
}

fn locks(api: &mut Document) {
    let lock = "/v1/thane/locks/{name}";
    let holder = || {
        object().field("name", string(), "").field("session", string(), "").field(
            "fence",
            integer(),
            "The fencing token, which is higher for each later holder.",
        )
    };
    api.get("/v1/thane/locks", "List the locks that are held").with(reads).returns(list(named("Lock")));
    api.get(lock, "Get a lock's holder").with(reads).returns(named("Lock")).errors("not-found");
    api.put(lock, "Acquire a lock")
        .details(
            "The body is stored with the lock, to describe the holder. The holder may repeat the request. Waiters get the lock in \
             order of arrival, and keep their place if they repeat a request within 2s of its timeout.",
        )
        .required_query("session", string(), "The session that will hold the lock.")
        .query("wait", duration(), "How long to wait if the lock is held, up to 30s. Defaults to no wait.")
        .with(takes_payload)
        .returns(holder())
        .errors("not-found conflict in-doubt");
    api.delete(lock, "Release a lock")
        .required_query("session", string(), "The session that holds the lock.")
        .with(no_content)
        .errors("conflict in-doubt");

    api.schema(
        "Lock",
        holder().optional("since", timestamp(), "").field("value", named("Payload"), "").optional(
            "waiters",
            list(string()),
            "The sessions that wait for the lock, in order.",
        ),
    );
}

fn reads(operation: &mut Operation) {
    operation.query(
        "stale",
        boolean(),
        "Read this agent's replica, which needs no quorum but may be behind. By default, reads are linearizable.",
    );
}
