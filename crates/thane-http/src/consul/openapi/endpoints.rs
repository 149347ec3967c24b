//! Consul's endpoints.

use crate::openapi::schema::{any, boolean, integer, list, map, named, object, one_of, string};
use crate::openapi::{Document, Operation};

const BYTES: &str = "application/octet-stream";
const TEXT: &str = "text/plain";

pub(super) fn describe(api: &mut Document) {
    api.group(
        "openapi.json",
        "This description of the API.",
        |operation| _ = operation.errors("forbidden"),
    );
    api.get("/openapi.json", "Get this document").returns(any());

    agent(api);
    agent_services(api);
    agent_checks(api);
    health(api);
    catalog(api);
    cluster(api);
    acl(api);
    keys(api);
    sessions(api);
    snapshots(api);
    integrations(api);
    service_mesh(api);
}

/// An endpoint that concerns only the agent that receives the request.
fn local(operation: &mut Operation) {
    operation
        .params("pretty")
        .errors("bad-request forbidden server-error");
}

/// An endpoint that can be forwarded to another datacenter.
pub(super) fn forwarded(operation: &mut Operation) {
    operation.with(local).params("dc ns partition");
}

/// A read that supports blocking queries.
pub(super) fn blocking(operation: &mut Operation) {
    operation
        .params("index wait stale consistent cached")
        .with(returns_index);
}

fn returns_index(operation: &mut Operation) {
    operation.returns_header(
        "X-Consul-Index",
        integer(),
        "Pass this value as `index` to wait for a change.",
    );
}

/// An endpoint that reads a request body.
fn body_limits(operation: &mut Operation) {
    operation.errors("body-timeout too-large");
}

pub(super) fn required_body(operation: &mut Operation) {
    operation.requires_body().with(body_limits);
}

fn maintenance(operation: &mut Operation) {
    operation
        .required_query(
            "enable",
            boolean(),
            "Whether to enter or leave maintenance mode.",
        )
        .query("reason", string(), "An explanation for operators.");
}

fn agent(api: &mut Document) {
    api.group(
        "agent",
        "The local agent, its services and its checks.",
        local,
    );
    api.get("/", "Identify the server")
        .returns_as(TEXT, string())
        .status(
            307,
            "A client that accepts `text/html` is redirected to the web UI.",
        );
    api.get(
        "/v1/agent/self",
        "Get the agent's configuration and statistics",
    )
    .returns(named("AgentSelf"));
    api.get(
        "/v1/agent/version",
        "Get the Consul version that the agent implements",
    )
    .returns(named("AgentVersion"));
    api.get("/v1/agent/members", "List cluster members")
        .params("wan")
        .returns(list(named("AgentMember")));
    api.get(
        "/v1/agent/metrics",
        "Get the metrics of the last completed interval",
    )
    .query(
        "format",
        one_of("prometheus"),
        "Redirect to the metrics in Prometheus format.",
    )
    .returns(named("Metrics").nullable())
    .status(307, "With `format=prometheus`, a redirect to `/metrics`.");
    api.put("/v1/agent/join/{address}", "Join a cluster");
    api.put(
        "/v1/agent/leave",
        "Leave the cluster and shut down the agent",
    );
    api.put(
        "/v1/agent/force-leave/{name}",
        "Mark a failed member as left",
    )
    .params("prune");
    api.put("/v1/agent/reload", "Reload the configuration");
    api.put(
        "/v1/agent/maintenance",
        "Toggle maintenance mode for the node",
    )
    .with(maintenance);
}

fn agent_services(api: &mut Document) {
    const NO_SERVICE: &str = "The service is not registered with this agent.";
    api.get("/v1/agent/services", "List local services, by ID")
        .params("filter")
        .returns(map(named("Service")));
    api.get("/v1/agent/service/{id}", "Get a local service")
        .query(
            "hash",
            string(),
            "Block until the service's content hash differs from this one.",
        )
        .params("wait")
        .returns(named("Service"))
        .returns_header(
            "X-Consul-ContentHash",
            string(),
            "Pass this value as `hash` to wait for a change.",
        )
        .fails(404, NO_SERVICE);
    api.put(
        "/v1/agent/service/register",
        "Register a service, replacing any with the same ID",
    )
    .query(
        "replace-existing-checks",
        boolean(),
        "Remove checks that are not in this definition.",
    )
    .takes(named("ServiceDefinition"))
    .with(required_body);
    api.put(
        "/v1/agent/service/deregister/{id}",
        "Deregister a service and its checks",
    )
    .fails(404, NO_SERVICE);
    api.put(
        "/v1/agent/service/maintenance/{id}",
        "Toggle maintenance mode for a service",
    )
    .with(maintenance)
    .fails(404, NO_SERVICE);

    for (path, summary, body) in [
        (
            "/v1/agent/health/service/id/{id}",
            "Get the health of a local service",
            named("ServiceHealth"),
        ),
        (
            "/v1/agent/health/service/name/{name}",
            "Get the worst health of all local instances of a service",
            list(named("ServiceHealth")),
        ),
    ] {
        let operation = api.get(path, summary);
        operation.query(
            "format",
            string(),
            "`text` returns only the status, as does `Accept: text/plain`.",
        );
        for (status, health) in [
            (200, "Passing."),
            (429, "Warning."),
            (503, "Critical."),
            (404, NO_SERVICE),
        ] {
            operation
                .status(status, health)
                .returns(body.clone())
                .returns_as(TEXT, string());
        }
    }
}

fn agent_checks(api: &mut Document) {
    const NO_CHECK: &str = "The check is not registered with this agent.";
    api.get("/v1/agent/checks", "List local checks, by ID")
        .params("filter")
        .returns(map(named("Check")));
    api.put("/v1/agent/check/register", "Register a check")
        .takes(named("CheckDefinition"))
        .with(required_body);
    api.put("/v1/agent/check/deregister/{id}", "Deregister a check")
        .fails(404, NO_CHECK);
    api.put("/v1/agent/check/pass/{id}", "Set a TTL check to passing")
        .params("note")
        .fails(404, NO_CHECK);
    api.put("/v1/agent/check/warn/{id}", "Set a TTL check to warning")
        .params("note")
        .fails(404, NO_CHECK);
    api.put("/v1/agent/check/fail/{id}", "Set a TTL check to critical")
        .params("note")
        .fails(404, NO_CHECK);
    api.put(
        "/v1/agent/check/update/{id}",
        "Set the status and output of a TTL check",
    )
    .takes(named("CheckUpdate"))
    .with(required_body)
    .fails(404, NO_CHECK);
}

fn health(api: &mut Document) {
    api.group("health", "Health checks across the cluster.", |operation| {
        operation.with(forwarded).with(blocking);
    });
    api.get(
        "/v1/health/service/{name}",
        "List the instances of a service with their checks",
    )
    .params("passing tag near node-meta filter")
    .returns(list(named("Instance")));
    api.get("/v1/health/checks/{name}", "List the checks of a service")
        .params("near node-meta filter")
        .returns(list(named("Check")));
    api.get("/v1/health/node/{name}", "List the checks of a node")
        .params("filter")
        .returns(list(named("Check")));
    api.get(
        "/v1/health/state/{name}",
        "List the checks with a given status",
    )
    .path(
        "name",
        string(),
        "`passing`, `warning`, `critical` or `any`.",
    )
    .params("near node-meta filter")
    .returns(list(named("Check")));
}

fn catalog(api: &mut Document) {
    api.group(
        "catalog",
        "Nodes and services across the cluster.",
        forwarded,
    );
    api.get("/v1/catalog/services", "List service names with their tags")
        .params("node-meta filter")
        .with(blocking)
        .returns(named("Tags"));
    api.get(
        "/v1/catalog/service/{name}",
        "List the instances of a service, regardless of health",
    )
    .params("tag near node-meta filter")
    .with(blocking)
    .returns(list(named("CatalogService")));
    api.get("/v1/catalog/nodes", "List nodes")
        .params("near node-meta filter")
        .with(blocking)
        .returns(list(named("Node")));
    api.get("/v1/catalog/node/{name}", "Get a node with its services")
        .details("Returns `null` if the node does not exist.")
        .params("filter")
        .with(blocking)
        .returns(named("NodeServices").nullable());
    api.get(
        "/v1/catalog/node-services/{name}",
        "Get a node with a list of its services",
    )
    .details("Both fields are `null` if the node does not exist.")
    .params("filter")
    .with(blocking)
    .returns(named("NodeServiceList"));
    api.get(
        "/v1/catalog/datacenters",
        "List datacenters, one for each cell",
    )
    .returns(list(string()));
    api.put(
        "/v1/catalog/register",
        "Register an external node, service or check",
    )
    .details(
        "Use this for machines that run no agent, or to change the tags of a service with \
                  `EnableTagOverride`.",
    )
    .takes(named("Registration"))
    .with(required_body)
    .returns(boolean());
    api.put(
        "/v1/catalog/deregister",
        "Deregister an external node, service or check",
    )
    .details(
        "This also removes a failed member or its services and checks, until that member returns.",
    )
    .takes(named("Deregistration"))
    .with(required_body)
    .returns(boolean());
}

fn acl(api: &mut Document) {
    api.group("acl", "Tokens. Use `thane acl` to manage them.", local);
    let policy = object()
        .field("ID", string(), "")
        .field("Name", string(), "");
    api.get("/v1/acl/token/self", "Describe the caller's token")
        .fails(401, "ACLs are not enforced.")
        .returns(
            object()
                .field("AccessorID", string(), "")
                .field("SecretID", string(), "")
                .field("Description", string(), "The token's name.")
                .field("Policies", list(policy), "")
                .field("Local", boolean(), "Always false."),
        );
}

fn cluster(api: &mut Document) {
    api.group(
        "status",
        "Any agent can serve requests, so each reports itself as the leader.",
        forwarded,
    );
    api.get("/v1/status/leader", "Get the address of the leading voter")
        .returns(string());
    api.get("/v1/status/peers", "List the addresses of the voters")
        .returns(list(string()));

    api.group(
        "operator",
        "The voters, which Consul clients see as servers.",
        |operation| {
            operation
                .with(forwarded)
                .fails(501, "The cluster has no voters.");
        },
    );
    api.get("/v1/operator/raft/configuration", "List the voters")
        .params("stale")
        .returns(named("RaftConfiguration"));
    api.get(
        "/v1/operator/autopilot/health",
        "Get the health of the voters",
    )
    .returns(named("RaftHealth"))
    .status(429, "A voter is unhealthy.")
    .returns(named("RaftHealth"));

    api.group(
        "coordinate",
        "Network coordinates, whose distances estimate round-trip times.",
        local,
    );
    api.get(
        "/v1/coordinate/datacenters",
        "List the coordinates of the local datacenter",
    )
    .returns(list(named("DatacenterCoordinates")));
    api.get("/v1/coordinate/nodes", "List the coordinates of all nodes")
        .params("dc")
        .with(blocking)
        .returns(list(named("NodeCoordinate")));
    api.get("/v1/coordinate/node/{name}", "Get the coordinate of a node")
        .params("dc")
        .with(blocking)
        .returns(list(named("NodeCoordinate")))
        .fails(404, "The agent has no coordinate for this node.");

    api.group("event", "User events.", local);
    api.put("/v1/event/fire/{name}", "Fire a user event")
        .query(
            "node",
            string(),
            "Deliver only to nodes whose name matches this regular expression.",
        )
        .query(
            "service",
            string(),
            "Deliver only to nodes with a service that matches this regular expression.",
        )
        .query(
            "tag",
            string(),
            "With `service`, a regular expression that one of its tags must match.",
        )
        .params("dc")
        .takes_as(BYTES, any())
        .with(body_limits)
        .returns(named("Event"));
    api.get("/v1/event/list", "List the most recent events")
        .query("name", string(), "Return only events with this name.")
        .with(blocking)
        .returns(list(named("Event")));
}

fn keys(api: &mut Document) {
    const CAS: &str =
        "Proceed only if the key's `ModifyIndex` has this value. Requires `-http-kv=order`.";
    const NO_STORE: &str =
        "The request requires `-http-kv=order`, or the agent runs with `disable_kv`.";
    api.group(
        "kv",
        "The key-value store. With `-http-kv=store` (the default), keys are eventually consistent \
         and always writable. With `-http-kv=order`, they are replicated with Raft and support \
         check-and-set and locks.",
        |operation| {
            operation.with(forwarded).path(
                "key",
                string(),
                "May be empty when it is used as a prefix.",
            );
            operation.fails(501, NO_STORE);
        },
    );
    api.get("/v1/kv/{key}", "Read a key, or all keys with a prefix")
        .params("max_stale")
        .query(
            "separator",
            string(),
            "With `keys`, truncate each name after the next occurrence of this string.",
        )
        .params("recurse keys raw")
        .with(blocking)
        .returns(list(named("Pair")).or(list(string())))
        .returns_as(TEXT, string())
        .fails(413, "The matching keys and values exceed 64 MiB.")
        .status(404, "No key matches.")
        .with(returns_index);
    api.put("/v1/kv/{key}", "Write a key, or acquire or release a lock")
        .details(
            "Returns `false` if the condition is not met. `cas=0` requires that the key does \
                  not exist.",
        )
        .query(
            "flags",
            integer(),
            "An opaque number to store with the value.",
        )
        .query("cas", integer(), CAS)
        .query(
            "acquire",
            string(),
            "Lock the key with this session. Requires `-http-kv=order`.",
        )
        .query(
            "release",
            string(),
            "Unlock the key if this session holds it. Requires `-http-kv=order`.",
        )
        .takes_as(BYTES, any())
        .with(body_limits)
        .returns(boolean())
        .fails(
            409,
            "With `-http-kv=store`, the key holds a counter, set or map.",
        )
        .errors("store-full");
    api.delete("/v1/kv/{key}", "Delete a key, or all keys with a prefix")
        .details("Returns `false` if the condition is not met.")
        .query("cas", integer(), CAS)
        .params("recurse")
        .returns(boolean());

    api.group(
        "txn",
        "Transactions on keys. Requires `-http-kv=order`.",
        forwarded,
    );
    api.put("/v1/txn", "Apply up to 128 key operations atomically")
        .takes(list(named("TxnOperation")))
        .with(required_body)
        .returns(named("TxnResult"))
        .status(
            409,
            "The transaction was rolled back. `Errors` gives the reasons.",
        )
        .returns(named("TxnResult"))
        .errors("no-locks");
}

fn sessions(api: &mut Document) {
    api.group(
        "session",
        "Sessions, which hold locks. Requires `-http-kv=order`.",
        |operation| {
            operation.with(forwarded).errors("no-locks");
        },
    );
    api.put("/v1/session/create", "Create a session")
        .takes(named("SessionDefinition"))
        .with(body_limits)
        .returns(object().field("ID", string(), ""))
        .errors("store-full");
    api.put(
        "/v1/session/destroy/{id}",
        "Destroy a session and release its locks",
    )
    .returns(boolean());
    api.put("/v1/session/renew/{id}", "Renew a session")
        .returns(list(named("Session")))
        .fails(404, "The session does not exist or has expired.");
    api.get("/v1/session/info/{id}", "Get a session")
        .details("Returns an empty list if the session does not exist.")
        .with(blocking)
        .returns(list(named("Session")));
    api.get("/v1/session/list", "List all sessions")
        .with(blocking)
        .returns(list(named("Session")));
    api.get("/v1/session/node/{name}", "List the sessions of a node")
        .with(blocking)
        .returns(list(named("Session")));
}

fn snapshots(api: &mut Document) {
    api.group(
        "snapshot",
        "Backups of the consistent keys, the store and the topics.",
        local,
    );
    api.get("/v1/snapshot", "Take a backup")
        .params("stale")
        .returns_as("application/x-gzip", any())
        // Client generators know only this type for binary responses.
        .returns_as("application/octet-stream", any())
        .returns_header(
            "X-Consul-Index",
            integer(),
            "The revision of the consistent keys.",
        );
    api.put("/v1/snapshot", "Restore a backup")
        .details("The file must be a Thane backup. Snapshots of Consul servers are rejected.")
        .takes_as("application/octet-stream", any())
        .requires_body();
}

fn integrations(api: &mut Document) {
    api.group("sd", "Service discovery for Prometheus.", forwarded);
    api.get(
        "/v1/sd/prometheus",
        "List service instances as targets for `http_sd_configs`",
    )
    .query("service", list(string()), "Return only these services.")
    .params("tag node-meta passing filter")
    .returns(list(named("PrometheusTarget")));

    api.group(
        "discovery:endpoints",
        "Service discovery for Envoy.",
        |operation| {
            operation.errors("bad-request forbidden server-error");
        },
    );
    api.post(
        "/v3/discovery:endpoints",
        "Get the endpoints of Envoy clusters (EDS over REST)",
    )
    .takes(named("DiscoveryRequest"))
    .with(required_body)
    .returns(named("DiscoveryResponse"));
}

fn service_mesh(api: &mut Document) {
    api.group(
        "unsupported",
        "Thane has no service mesh or configuration entries. These lists exist for compatibility \
         and are always empty.",
        |operation| _ = operation.with(local).returns(list(any())),
    );
    for (path, summary) in [
        (
            "/v1/health/connect/{name}",
            "List the mesh-capable instances of a service with their checks",
        ),
        (
            "/v1/health/ingress/{name}",
            "List the ingress gateways of a service",
        ),
        (
            "/v1/catalog/connect/{name}",
            "List the mesh-capable instances of a service",
        ),
        (
            "/v1/catalog/gateway-services/{name}",
            "List the services behind a gateway",
        ),
    ] {
        api.get(path, summary).params("dc").with(blocking);
    }
    api.get("/v1/connect/intentions", "List intentions");
    api.get(
        "/v1/config/{name}",
        "List the configuration entries of a kind",
    );
}
