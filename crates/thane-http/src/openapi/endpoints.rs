//! The table of all endpoints. A test compares it with the routes.

use serde_json::{Value, json};

use Said::{Any, ById, Bytes, List, Nothing, One, Text, Texts, True};

/// What a body has.
#[derive(Debug, Clone, Copy)]
pub(super) enum Said {
    Nothing,
    Text,
    Bytes,
    True,
    Any,
    Texts,
    /// A schema by its name.
    One(&'static str),
    List(&'static str),
    ById(&'static str),
}

#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    /// Names from [`PARAMETERS`].
    pub(super) params: &'static str,
    pub(super) body: Said,
    pub(super) answer: Said,
    /// Whether clients can wait for another answer.
    pub(super) blocks: bool,
}

/// A parameter behind the question mark.
#[derive(Debug)]
pub(super) struct Parameter {
    pub(super) name: &'static str,
    kind: &'static str,
    about: &'static str,
}

impl Parameter {
    pub(super) fn document(&self) -> Value {
        let schema = match self.kind {
            "texts" => json!({ "type": "array", "items": { "type": "string" } }),
            // Clients send most of them without a value.
            "there" => json!({ "type": "string" }),
            kind => json!({ "type": kind }),
        };
        json!({
            "name": self.name, "in": "query", "description": self.about, "schema": schema,
            "allowEmptyValue": self.kind == "there",
        })
    }
}

const fn parameter(name: &'static str, kind: &'static str, about: &'static str) -> Parameter {
    Parameter { name, kind, about }
}

pub(super) const PARAMETERS: [Parameter; 24] = [
    parameter("enable", "boolean", "Whether maintenance begins or ends."),
    parameter(
        "filter",
        "string",
        "A condition for the elements: Service.Meta.v == 1 and \"old\" not in Service.Tags",
    ),
    parameter("flags", "integer", "A number that is kept beside the value."),
    parameter("format", "string", "text: only the state."),
    parameter("hash", "string", "Wait until the content has another hash."),
    parameter("index", "integer", "Wait until the answer is another one than that with this X-Consul-Index."),
    parameter("keys", "there", "Only the names of all keys that begin so."),
    parameter("name", "string", "Only events with this name."),
    parameter("near", "string", "Sort by round trip from this node; _agent: from this agent."),
    parameter("node", "string", "A pattern for the names of nodes."),
    parameter("node-meta", "texts", "Only nodes with this metadata, as name:value."),
    parameter("note", "string", "The output of the check."),
    parameter("passing", "boolean", "Only what is passing."),
    parameter("prune", "there", "Forget the member at once."),
    parameter("raw", "there", "Only the value, as it is."),
    parameter("reason", "string", "Why, for people."),
    parameter("recurse", "there", "All keys that begin so."),
    parameter("replace-existing-checks", "there", "Remove the checks of an earlier registration."),
    parameter("separator", "string", "List names only up to this text."),
    parameter("service", "string", "The name of a service, or a pattern for events."),
    parameter("tag", "texts", "Only services with this tag. Several: with all of them."),
    parameter("wait", "string", "How long to wait at most: 30s, 5m."),
    parameter("dc", "string", "The datacenter: the own one, or another cell."),
    parameter("stale", "there", "Has no effect: all answers are what this agent knows."),
];

const fn get(path: &'static str, params: &'static str, answer: Said, summary: &'static str) -> Endpoint {
    Endpoint { method: "get", path, summary, params, body: Nothing, answer, blocks: false }
}

/// As [`get`], and clients can wait.
const fn watch(path: &'static str, params: &'static str, answer: Said, summary: &'static str) -> Endpoint {
    Endpoint { blocks: true, ..get(path, params, answer, summary) }
}

const fn put(
    path: &'static str,
    params: &'static str,
    body: Said,
    answer: Said,
    summary: &'static str,
) -> Endpoint {
    Endpoint { method: "put", path, summary, params, body, answer, blocks: false }
}

pub(super) const ENDPOINTS: &[Endpoint] = &[
    get("/", "", Text, "Says who answers"),
    get("/openapi.json", "", Any, "This document"),
    // This agent.
    get("/v1/agent/self", "", Any, "This agent and its settings"),
    get("/v1/agent/members", "", Any, "The members of the cluster"),
    get("/v1/agent/metrics", "", Any, "The metrics of this agent"),
    put("/v1/agent/join/{address}", "", Nothing, Nothing, "Joins a cluster"),
    put("/v1/agent/leave", "", Nothing, Nothing, "Leaves the cluster, and ends the agent"),
    put("/v1/agent/force-leave/{name}", "prune", Nothing, Nothing, "Declares a failed member gone"),
    put("/v1/agent/reload", "", Nothing, Nothing, "Reads the configuration again"),
    put(
        "/v1/agent/maintenance",
        "enable reason",
        Nothing,
        Nothing,
        "Takes this node out of service, or back",
    ),
    // Its services.
    get("/v1/agent/services", "filter", ById("Service"), "The services of this agent"),
    get("/v1/agent/service/{id}", "hash wait", One("Service"), "A service of this agent"),
    put(
        "/v1/agent/service/register",
        "replace-existing-checks",
        One("ServiceDefinition"),
        Nothing,
        "Registers a service, or replaces the one with the same ID",
    ),
    put("/v1/agent/service/deregister/{id}", "", Nothing, Nothing, "Removes a service with its checks"),
    put(
        "/v1/agent/service/maintenance/{id}",
        "enable reason",
        Nothing,
        Nothing,
        "Takes a service out of the answers, or back",
    ),
    get(
        "/v1/agent/health/service/id/{id}",
        "format",
        Any,
        "The health of a service of this agent, as status",
    ),
    get(
        "/v1/agent/health/service/name/{name}",
        "format",
        Any,
        "The health of all its instances here, as status",
    ),
    // Its checks.
    get("/v1/agent/checks", "filter", ById("Check"), "The checks of this agent"),
    put("/v1/agent/check/register", "", One("CheckDefinition"), Nothing, "Registers a check"),
    put("/v1/agent/check/deregister/{id}", "", Nothing, Nothing, "Removes a check"),
    put("/v1/agent/check/pass/{id}", "note", Nothing, Nothing, "Says that a TTL check passes"),
    put("/v1/agent/check/warn/{id}", "note", Nothing, Nothing, "Says that a TTL check has a warning"),
    put("/v1/agent/check/fail/{id}", "note", Nothing, Nothing, "Says that a TTL check is critical"),
    put(
        "/v1/agent/check/update/{id}",
        "",
        One("CheckUpdate"),
        Nothing,
        "Sets the state and the output of a TTL check",
    ),
    // The cluster.
    watch(
        "/v1/health/service/{name}",
        "passing tag near node-meta filter",
        List("Instance"),
        "The instances of a service with their checks",
    ),
    watch("/v1/health/checks/{name}", "near node-meta filter", List("Check"), "The checks of a service"),
    watch("/v1/health/node/{name}", "filter", List("Check"), "The checks of a node"),
    watch(
        "/v1/health/state/{name}",
        "near node-meta filter",
        List("Check"),
        "The checks in a state; any: all",
    ),
    watch(
        "/v1/catalog/services",
        "node-meta filter",
        One("Tags"),
        "The names of all services, with their tags",
    ),
    watch(
        "/v1/catalog/service/{name}",
        "tag near node-meta filter",
        List("CatalogService"),
        "The instances of a service, healthy or not",
    ),
    watch("/v1/catalog/nodes", "near node-meta filter", List("Node"), "The nodes"),
    watch("/v1/catalog/node/{name}", "filter", One("NodeServices"), "A node with its services"),
    get("/v1/catalog/datacenters", "", Texts, "The datacenters, one for each cell"),
    put(
        "/v1/catalog/register",
        "",
        One("Registration"),
        True,
        "Registers a service on a machine without an agent",
    ),
    put(
        "/v1/catalog/deregister",
        "",
        One("Deregistration"),
        True,
        "Removes such a machine, or a service on it",
    ),
    get("/v1/status/leader", "", Any, "The address of this agent"),
    get("/v1/status/peers", "", Texts, "The address of this agent"),
    get("/v1/coordinate/datacenters", "", Any, "The coordinates of all members, by datacenter"),
    get("/v1/coordinate/nodes", "", Any, "The coordinates of all members: their distance is the round trip"),
    get("/v1/coordinate/node/{name}", "", Any, "The coordinate of a member"),
    // Events and keys.
    put(
        "/v1/event/fire/{name}",
        "node service tag",
        Bytes,
        One("Event"),
        "Sends an event to all members, or to some",
    ),
    watch("/v1/event/list", "name", List("Event"), "The last events"),
    watch("/v1/kv/{key}", "recurse keys separator raw", List("Pair"), "A key, or all that begin so"),
    put("/v1/kv/{key}", "flags", Bytes, True, "Writes a key"),
    Endpoint {
        method: "delete",
        ..put("/v1/kv/{key}", "recurse", Nothing, True, "Deletes a key, or all that begin so")
    },
    // Other programs.
    get(
        "/v1/sd/prometheus",
        "service tag node-meta passing filter",
        List("PrometheusTarget"),
        "The instances of all services, for http_sd_configs of Prometheus",
    ),
    Endpoint {
        method: "post",
        ..put(
            "/v3/discovery:endpoints",
            "",
            Any,
            Any,
            "The endpoints of clusters, for Envoy's discovery over REST",
        )
    },
];
