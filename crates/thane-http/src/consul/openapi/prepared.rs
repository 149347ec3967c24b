//! The endpoints and bodies of prepared queries.

use super::endpoints::{blocking, forwarded, required_body};
use crate::openapi::Document;
use crate::openapi::schema::{boolean, integer, list, map, named, object, string};

const NOT_FOUND: &str = "There is no such query.";

pub(super) fn describe(api: &mut Document) {
    api.group(
        "query",
        "Prepared queries: named service lookups that can fail over to other datacenters.",
        forwarded,
    );
    api.get("/v1/query", "List prepared queries")
        .with(blocking)
        .returns(list(named("PreparedQuery")));
    api.post("/v1/query", "Create a prepared query")
        .takes(named("PreparedQuery"))
        .with(required_body)
        .returns(object().field("ID", string(), ""));
    api.get("/v1/query/{name}", "Get a prepared query by its ID")
        .with(blocking)
        .returns(list(named("PreparedQuery")))
        .fails(404, NOT_FOUND);
    api.put("/v1/query/{name}", "Replace a prepared query by its ID")
        .takes(named("PreparedQuery"))
        .with(required_body);
    api.delete("/v1/query/{name}", "Delete a prepared query by its ID");
    api.get(
        "/v1/query/{name}/explain",
        "Get the query for a name, with its template expanded",
    )
    .returns(object().field("Query", named("PreparedQuery"), ""))
    .fails(404, NOT_FOUND);
    api.get(
        "/v1/query/{name}/execute",
        "Execute a prepared query by its name or ID",
    )
    .details(
        "If no instance is found and a failover datacenter is unreachable or loading, the \
             status is 500.",
    )
    .query(
        "near",
        string(),
        "Sort by round-trip time from this node, from `_agent`, or from the client's node with \
             `_ip`.",
    )
    .query("limit", integer(), "Maximum number of instances.")
    .query(
        "connect",
        boolean(),
        "Return only instances in a service mesh, of which there are none.",
    )
    .returns(
        object()
            .field("Service", string(), "")
            .field("Nodes", list(named("Instance")), "")
            .field("DNS", object().field("TTL", string(), ""), "")
            .field("Datacenter", string(), "The datacenter of the instances.")
            .field(
                "Failovers",
                integer(),
                "The position of that datacenter in the failover order, or 0 for the local \
                     one.",
            ),
    )
    .fails(404, NOT_FOUND);
    define(api);
}

fn define(api: &mut Document) {
    let strings = || list(string()).nullable();
    let target =
        object()
            .optional("Datacenter", string(), "")
            .optional("Peer", string(), "Must be empty.");
    let failover = object()
        .optional(
            "NearestN",
            integer(),
            "The number of datacenters to try in the order of their round-trip time.",
        )
        .optional(
            "Datacenters",
            strings(),
            "The datacenters to try after those.",
        )
        .optional(
            "Targets",
            list(target).nullable(),
            "An alternative to `NearestN` and `Datacenters`.",
        );
    let service = object()
        .field("Service", string(), "")
        .optional(
            "Failover",
            failover,
            "Where to look if the local datacenter has no matching instance.",
        )
        .optional(
            "OnlyPassing",
            boolean(),
            "Also omit instances with a warning.",
        )
        .optional(
            "IgnoreCheckIDs",
            strings(),
            "Checks whose state does not matter.",
        )
        .optional("Near", string(), "The default of the `near` parameter.")
        .optional(
            "Tags",
            strings(),
            "Required tags, and with the prefix `!` forbidden ones.",
        )
        .optional("NodeMeta", map(string()).nullable(), "")
        .optional("ServiceMeta", map(string()).nullable(), "")
        .optional("Connect", boolean(), "");
    let template = object()
        .optional(
            "Type",
            string(),
            "`name_prefix_match` makes the query a template.",
        )
        .optional(
            "Regexp",
            string(),
            "The expression whose groups are `${match(N)}`.",
        )
        .optional("RemoveEmptyTags", boolean(), "");
    let query = object()
        .optional("ID", string(), "")
        .optional("Name", string(), "")
        .optional(
            "Session",
            string(),
            "The query is deleted when this session ends.",
        )
        .optional(
            "Token",
            string(),
            "Only its hash is stored. Responses have `<hidden>`.",
        )
        .optional("Template", template, "")
        .field("Service", service, "")
        .optional(
            "DNS",
            object().optional("TTL", string(), "A duration, such as `10s`."),
            "",
        )
        .optional("CreateIndex", integer(), "")
        .optional("ModifyIndex", integer(), "")
        .optional(
            "Shadowed",
            boolean(),
            "Present if a query that was written later in another partition has the same name.",
        );
    api.schema("PreparedQuery", query);
}
