//! The data behind the web UI.

use thane_http::openapi::Document;
use thane_http::openapi::schema::{
    Schema, any, boolean, integer, list, map, named, object, string,
};

pub(super) fn describe(api: &mut Document) {
    api.group(
        "thane-ui",
        "Data for the web UI. Times are Unix milliseconds, and unknown query parameters are \
         ignored.",
        |operation| _ = operation.params("pretty").errors("forbidden disabled"),
    );
    api.get("/v1/thane/ui/events", "Stream the state of the cluster")
        .details(
            "The stream has three event types: `all` is a complete snapshot, `change` is one \
             change, and `pulse` has the parts of the snapshot's summary that have changed. Event \
             IDs are cursors.",
        )
        .query(
            "since",
            string(),
            "Resume after this cursor instead of starting with a snapshot, if possible.",
        )
        .query(
            "wait",
            string(),
            "`0` ends the stream once the client is up to date.",
        )
        .streams(named("UiState").or(named("UiChange")))
        .errors("overloaded unavailable");
    api.get(
        "/v1/thane/ui/explain/{member}",
        "Explain why a member is in its current state",
    )
    .returns(named("Explanation"))
    .errors("not-found");
    api.get(
        "/v1/thane/ui/history",
        "Like `/v1/thane/history`, but also for simulations",
    )
    .query("since", string(), "")
    .query("about", string(), "")
    .query("all", boolean(), "")
    .returns(named("History"));
    api.get(
        "/v1/thane/ui/keys",
        "List the keys and directories under a prefix",
    )
    .query("prefix", string(), "")
    .returns(named("UiKeyList"));
    api.get("/v1/thane/ui/key/{key}", "Get a key with its value as text")
        .returns(named("UiKey"))
        .errors("not-found");
    api.get(
        "/v1/thane/ui/consistent",
        "List the locks, and the consistent keys and directories under a prefix",
    )
    .details(
        "The result comes from the agent's replica, and is returned even if the replica is loading \
         or stale.",
    )
    .query("prefix", string(), "")
    .returns(named("UiConsistent"))
    .errors("unavailable");
    api.get(
        "/v1/thane/ui/consistent/{key}",
        "Get a consistent key with its value as text",
    )
    .returns(named("UiConsistentKey"))
    .errors("not-found unavailable");
    let own = object().field("id", string(), "").optional(
        "maintenance",
        string(),
        "The reason, if it is in maintenance.",
    );
    api.get(
        "/v1/thane/ui/service/{name}",
        "List this agent's instances of a service",
    )
    .returns(
        object()
            .field(
                "may_write",
                boolean(),
                "Whether the caller may change them.",
            )
            .field("instances", list(own), ""),
    );

    stream(api);
    keys(api);
    consistent(api);
}

fn stream(api: &mut Document) {
    api.schema(
        "UiState",
        object()
            .describe(
                "The data of an `all` or `pulse` event. The nested objects are specific to \
                       the web UI.",
            )
            .field("now", integer(), "")
            .optional("agent", object(), "The agent whose view this is.")
            .optional(
                "consistent_keys",
                integer().nullable(),
                "The number of consistent keys, if it is known.",
            )
            .optional(
                "places",
                list(object()),
                "Groups of members that are close to each other.",
            )
            .optional(
                "tags",
                list(map(string())),
                "The distinct sets of tags, which members refer to by position.",
            )
            .optional("members", list(object()), "")
            .optional("services", list(object()), "")
            .optional("history", list(named("UiChange")), "")
            .optional("known_since", integer(), "When the history starts.")
            .optional("findings", list(named("Finding")), "")
            .optional("order", object().nullable(), "The voters.")
            .optional(
                "store",
                object().nullable(),
                "The size of the key-value store.",
            )
            .optional(
                "catalog",
                object().nullable(),
                "The freshness of `services`, which is incomplete while loading.",
            )
            .optional("topics", list(object()), "")
            .optional(
                "compared",
                object().nullable(),
                "The last comparison with another member's view.",
            )
            .optional(
                "until",
                integer().nullable(),
                "When a simulation or recording ended.",
            ),
    );
    api.schema(
        "UiChange",
        map(any())
            .describe("One change. The remaining fields depend on its kind.")
            .field("number", integer(), "The sequence number.")
            .field("at", integer(), "")
            .field(
                "kind",
                string(),
                "For example `joined`, `failed`, `registered`, `leader`, `event` or `key`.",
            ),
    );
}

fn key_with_value() -> Schema {
    object()
        .field("key", string(), "")
        .field("value", string(), "Truncated to 64 KiB.")
        .field("version", string(), "The version for a compare-and-set.")
        .field(
            "flags",
            string(),
            "The number that Consul clients store alongside the value.",
        )
        .field(
            "may_write",
            boolean(),
            "Whether the caller may change the key.",
        )
        .optional("fixed", string(), "Why the value cannot be edited as text.")
}

fn keys(api: &mut Document) {
    let directory = object()
        .field(
            "name",
            string(),
            "The prefix, up to and including the next slash.",
        )
        .optional(
            "keys",
            integer(),
            "The number of keys, unless there are too many to count.",
        );
    let key = object()
        .field("key", string(), "")
        .field("bytes", integer(), "")
        .optional("at", integer(), "When a key in the store was last written.");
    api.schema(
        "UiKeyList",
        object()
            .field("folders", list(directory), "")
            .field("keys", list(key), "")
            .field("more", boolean(), "Whether the list was truncated.")
            .field(
                "may_write",
                boolean(),
                "Whether the caller may write at least one key.",
            ),
    );
    api.schema(
        "UiKey",
        key_with_value()
            .field(
                "others",
                list(string()),
                "Values that were written concurrently.",
            )
            .field("at", integer(), "When the key was last written.")
            .optional("ends", integer(), "When the key expires."),
    );
}

fn consistent(api: &mut Document) {
    let contents = object()
        .field(
            "usage",
            map(integer()),
            "The numbers of keys, bytes, sessions, locks and waiters.",
        )
        .field("bytes_max", integer(), "")
        .field(
            "locks",
            list(object()),
            "Each lock with its holder and its waiters.",
        )
        .field(
            "more_locks",
            integer(),
            "The number of locks that are not listed.",
        )
        .field("list", named("UiKeyList"), "");
    api.schema(
        "UiConsistent",
        object()
            .field("freshness", string(), "`loading`, `current` or `stale`.")
            .field(
                "age_ms",
                integer(),
                "The time since a stale replica was last current.",
            )
            .optional("contents", contents, "Absent while the replica is loading."),
    );
    api.schema(
        "UiConsistentKey",
        key_with_value().optional(
            "session",
            string(),
            "The session that holds the key as a lock.",
        ),
    );
}
