//! The description of Consul's API in `/openapi.json`. Tests compare it with the routes and with
//! real responses.

mod endpoints;
mod prepared;
mod schemas;

use crate::openapi::Document;
use crate::openapi::schema::{boolean, duration, integer, list, one_of, string};

pub(crate) fn describe(api: &mut Document) {
    api.introduce(
        "The agent serves the parts of Consul's HTTP API that cover service discovery, health \
         checks, prepared queries, events, keys, sessions and locks, so Consul clients work \
         unmodified.",
    );
    api.introduce(
        "Errors are plain text. Names and keys at the end of a path may contain slashes. If the \
         agent has a token or enforces ACLs, requests must carry a token. For `text/event-stream` \
         responses, the schema describes the JSON in the `data` of each event.",
    );
    api.introduce(
        "`x-undescribed-paths` lists paths that are routed but are not part of the API: the web \
         UI's files, Consul's ACL routes, which respond with 401 unless ACLs are enforced, and \
         Consul features that Thane does not have, which respond with 501.",
    );
    parameters(api);
    errors(api);
    endpoints::describe(api);
    prepared::describe(api);
    schemas::define(api);
}

fn parameters(api: &mut Document) {
    api.presence_flag("pretty", "Indent a JSON response.");

    api.parameter(
        "dc",
        string(),
        "The datacenter (cell) to query. Defaults to the agent's own.",
    );
    api.parameter(
        "ns",
        one_of("default"),
        "The namespace. Only the default namespace exists.",
    );
    api.parameter(
        "partition",
        one_of("default"),
        "The admin partition. Only the default partition exists.",
    );
    api.presence_flag(
        "stale",
        "Read from this agent's local state. This is the default, except for keys and sessions \
         with `-http-kv=order`.",
    );
    api.parameter(
        "max_stale",
        string(),
        "Like `stale`, unless the local replica is older than this duration.",
    );
    api.presence_flag(
        "consistent",
        "Make a read of keys or sessions with `-http-kv=order` linearizable, which is their \
         default. Any other read fails while the agent's replica is stale.",
    );
    api.presence_flag(
        "cached",
        "Accepted for compatibility. The response has `X-Cache: MISS`.",
    );

    api.parameter(
        "index",
        integer(),
        "Block until the result differs from the result with this `X-Consul-Index`.",
    );
    api.parameter(
        "wait",
        duration(),
        "Maximum time to block. Defaults to 5 minutes, and is capped at 10.",
    );

    api.parameter(
        "filter",
        string(),
        "A filter expression, such as `\"v2\" in Service.Tags`.",
    );
    api.parameter(
        "near",
        string(),
        "Sort by round-trip time from this node. Use `_agent` for the local node.",
    );
    api.parameter(
        "node-meta",
        list(string()),
        "Return only nodes with this metadata, as `key:value`.",
    );
    api.parameter(
        "passing",
        boolean(),
        "Return only instances whose checks are all passing.",
    );
    api.parameter(
        "tag",
        list(string()),
        "Return only instances that have all of these tags.",
    );

    api.parameter("note", string(), "The output to record for the check.");
    api.presence_flag(
        "prune",
        "Also remove the member from the member list immediately.",
    );
    api.presence_flag(
        "wan",
        "List the contacts of every cell instead, as `NAME.CELL`.",
    );

    api.presence_flag(
        "keys",
        "Treat the key as a prefix, and return only the names of matching keys.",
    );
    api.presence_flag("raw", "Return the value itself instead of JSON.");
    api.presence_flag(
        "recurse",
        "Treat the key as a prefix, and apply the request to all matching keys.",
    );
}

fn errors(api: &mut Document) {
    api.error(
        "bad-request",
        400,
        "A parameter or the body is invalid.",
        None,
    );
    api.error(
        "forbidden",
        403,
        "The token is missing or wrong, or the `Host` or `Origin` is not allowed.",
        None,
    );
    api.error(
        "body-timeout",
        408,
        "The request body did not arrive within 30 seconds.",
        None,
    );
    api.error("too-large", 413, "The request exceeds a size limit.", None);
    api.error(
        "server-error",
        500,
        "The operation failed. As in Consul, this includes some invalid requests.",
        None,
    );
    api.error(
        "no-locks",
        501,
        "The agent does not run with `-http-kv=order`.",
        None,
    );
    api.error("store-full", 507, "The consistent store is full.", None);
}
