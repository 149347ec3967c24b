//! The bodies of Consul's requests and responses.

use crate::consul::filter::fields::{CATALOG_SERVICE, CHECK, INSTANCE, Kind, NODE, SERVICE};
use crate::openapi::Document;
use crate::openapi::schema::{
    Schema, any, base64, boolean, duration, integer, list, map, named, number, object, one_of,
    string,
};

pub(super) fn define(api: &mut Document) {
    catalog(api);
    definitions(api);
    agent(api);
    keys(api);
    sessions(api);
    integrations(api);
}

/// Returns the schema of the fields that a filter expression can select.
fn filterable(kind: &Kind) -> Schema {
    let nested = |kind: &Kind| {
        let mut names = [("Node", NODE), ("Service", SERVICE), ("Check", CHECK)].into_iter();
        names
            .find(|(_, known)| known == kind)
            .map_or_else(|| filterable(kind), |(name, _)| named(name))
    };
    match kind {
        Kind::Text => string().nullable(),
        Kind::Number => integer(),
        Kind::Flag => boolean(),
        Kind::Texts => list(string()).nullable(),
        Kind::Entries(entry) => map(nested(entry)).nullable(),
        Kind::List(element) => list(nested(element)).nullable(),
        Kind::Object(fields) => fields.iter().fold(object(), |schema, (name, kind)| {
            schema.optional(name, nested(kind), "")
        }),
    }
}

fn with_indexes(schema: Schema) -> Schema {
    schema
        .optional("CreateIndex", integer(), "")
        .optional("ModifyIndex", integer(), "")
}

fn catalog(api: &mut Document) {
    const NO_MESH: &str = "A placeholder: Thane has no service mesh.";
    api.schema("Node", with_indexes(filterable(&NODE)));
    api.schema(
        "Service",
        with_indexes(filterable(&SERVICE))
            .optional("Proxy", object(), NO_MESH)
            .optional(
                "ContentHash",
                string(),
                "Returned only by `/v1/agent/service/{id}`.",
            ),
    );
    // Generators name an inline object after its place, which here would collide with
    // `CheckDefinition`.
    api.schema(
        "ExternalCheckDefinition",
        object().describe("How to run an external check. Thane only stores it."),
    );
    api.schema(
        "Check",
        with_indexes(filterable(&CHECK)).optional(
            "Definition",
            named("ExternalCheckDefinition"),
            "",
        ),
    );
    api.schema("Instance", filterable(&INSTANCE));
    api.schema(
        "CatalogService",
        with_indexes(filterable(&CATALOG_SERVICE)).optional("ServiceProxy", object(), NO_MESH),
    );
    api.schema(
        "NodeServices",
        object().field("Node", named("Node"), "").field(
            "Services",
            map(named("Service")),
            "Keyed by service ID.",
        ),
    );
    api.schema(
        "NodeServiceList",
        object().field("Node", named("Node").nullable(), "").field(
            "Services",
            list(named("Service")).nullable(),
            "",
        ),
    );
    api.schema(
        "Tags",
        map(list(string())).describe("The tags of each service, by service name."),
    );
    api.schema(
        "ServiceHealth",
        object()
            .field(
                "AggregatedStatus",
                health(),
                "The worst status of the service's and the node's checks.",
            )
            .field("Service", named("Service").nullable(), "")
            .field("Checks", list(named("Check")).nullable(), ""),
    );
}

fn health() -> Schema {
    one_of("passing warning critical")
}

fn definitions(api: &mut Document) {
    let address = object()
        .optional("Address", string(), "")
        .optional("Port", integer(), "");
    api.schema(
        "ServiceDefinition",
        object()
            .field("Name", string(), "")
            .optional(
                "ID",
                string(),
                "Must be unique on the agent. Defaults to the name.",
            )
            .optional("Tags", list(string()), "")
            .optional("Meta", map(string()), "")
            .optional("Address", string(), "Defaults to the node's address.")
            .optional("Port", integer(), "")
            .optional(
                "SocketPath",
                string(),
                "The path of the service's Unix socket.",
            )
            .optional(
                "Locality",
                object()
                    .optional("Region", string(), "")
                    .optional("Zone", string(), ""),
                "",
            )
            .optional("TaggedAddresses", map(address), "")
            .optional(
                "Weights",
                object()
                    .optional("Passing", integer(), "")
                    .optional("Warning", integer(), ""),
                "",
            )
            .optional(
                "EnableTagOverride",
                boolean(),
                "Allow `/v1/catalog/register` to change the tags.",
            )
            .optional("Check", named("CheckDefinition"), "")
            .optional("Checks", list(named("CheckDefinition")), ""),
    );
    api.schema(
        "CheckDefinition",
        object()
            .describe(
                "A health check. Set one of `HTTP`, `TCP`, `UDP`, `GRPC`, `H2PING`, `TTL` \
                       and `AliasService`.",
            )
            .optional("ID", string(), "")
            .optional("CheckID", string(), "An alternative to `ID`.")
            .optional("Name", string(), "")
            .optional("Notes", string(), "")
            .optional(
                "ServiceID",
                string(),
                "The service to check. Omit it for a node check.",
            )
            .optional("Status", health(), "The initial status.")
            .optional(
                "Interval",
                duration(),
                "Required except for TTL and alias checks.",
            )
            .optional("Timeout", duration(), "")
            .optional(
                "TTL",
                duration(),
                "The check becomes critical unless it is updated within this time.",
            )
            .optional("HTTP", string(), "The URL to request.")
            .optional("Method", string(), "")
            .optional("Header", map(list(string())), "")
            .optional("Body", string(), "")
            .optional(
                "DisableRedirects",
                boolean(),
                "Treat a redirect as the final response.",
            )
            .optional(
                "TLSServerName",
                string(),
                "The name to send and to verify instead of the host.",
            )
            .optional("TLSSkipVerify", boolean(), "")
            .optional("TCP", string(), "The address to connect to.")
            .optional("TCPUseTLS", boolean(), "")
            .optional("UDP", string(), "The address to send a datagram to.")
            .optional(
                "H2PING",
                string(),
                "The address to send an HTTP/2 PING frame to.",
            )
            .optional("H2PingUseTLS", boolean(), "Defaults to true.")
            .optional("GRPC", string(), "The address of a gRPC health service.")
            .optional("GRPCUseTLS", boolean(), "")
            .optional(
                "AliasService",
                string(),
                "The ID of a service whose health this check mirrors.",
            )
            .optional("SuccessBeforePassing", integer(), "")
            .optional("FailuresBeforeWarning", integer(), "")
            .optional("FailuresBeforeCritical", integer(), "")
            .optional("DeregisterCriticalServiceAfter", duration(), ""),
    );
    api.schema(
        "CheckUpdate",
        object()
            .field("Status", health(), "")
            .optional("Output", string(), ""),
    );
    api.schema(
        "Registration",
        object()
            .field("Node", string(), "")
            .optional("Datacenter", string(), "")
            .optional("Address", string(), "")
            .optional(
                "ID",
                string(),
                "The node's UUID. Registering a known ID under a new name replaces the old node.",
            )
            .optional("TaggedAddresses", map(string()), "")
            .optional("NodeMeta", map(string()), "")
            .optional("Locality", map(string()), "The node's `Region` and `Zone`.")
            .optional(
                "SkipNodeUpdate",
                boolean(),
                "Leave an existing node's address and metadata unchanged.",
            )
            .optional("Service", named("Service"), "")
            .optional("Check", named("Check"), "")
            .optional("Checks", list(named("Check")), ""),
    );
    api.schema(
        "Deregistration",
        object()
            .field(
                "Node",
                string(),
                "Without `ServiceID` or `CheckID`, the whole node is removed.",
            )
            .optional("Datacenter", string(), "")
            .optional("ServiceID", string(), "")
            .optional("CheckID", string(), ""),
    );
}

fn agent(api: &mut Document) {
    let with_all = |schema: Schema, names: &str, kind: fn() -> Schema| {
        names
            .split_whitespace()
            .fold(schema, |schema, name| schema.field(name, kind(), ""))
    };
    let member = object()
        .field("Name", string(), "")
        .field("Addr", string(), "")
        .field("Port", integer(), "")
        .field("Tags", map(string()), "")
        .field(
            "Status",
            integer(),
            "1: alive, 2: leaving, 3: left, 4: failed.",
        );
    let versions = "ProtocolMin ProtocolMax ProtocolCur DelegateMin DelegateMax DelegateCur";
    api.schema("AgentMember", with_all(member, versions, integer));

    api.schema(
        "AgentVersion",
        with_all(object(), "SHA BuildDate HumanVersion FIPS", string),
    );
    let config = object().field("Server", boolean(), "Whether the agent is a voter.");
    let config = with_all(
        config,
        "Datacenter PrimaryDatacenter NodeName NodeID Revision Version",
        string,
    );
    api.schema(
        "AgentSelf",
        object()
            .field("Config", config, "")
            .field(
                "DebugConfig",
                object(),
                "The DNS settings, and placeholders that clients look for.",
            )
            .field("Coord", named("Coordinate").nullable(), "")
            .field("Member", named("AgentMember"), "")
            .field("Meta", map(string()), "The member's tags.")
            .field("Stats", map(map(string())), ""),
    );

    let server = || {
        with_all(
            with_all(object(), "ID Address", string),
            "Leader Voter",
            boolean,
        )
        .field("LastIndex", integer(), "")
    };
    let peers = list(with_all(server(), "Node ProtocolVersion", string));
    api.schema(
        "RaftConfiguration",
        object()
            .field("Servers", peers, "")
            .field("Index", integer(), "Always 0."),
    );
    let health = with_all(
        server(),
        "Name SerfStatus Version LastContact StableSince",
        string,
    );
    api.schema(
        "RaftHealth",
        object()
            .field("Healthy", boolean(), "")
            .field("FailureTolerance", integer(), "")
            .field(
                "Servers",
                list(
                    health
                        .field("Healthy", boolean(), "")
                        .field("LastTerm", integer(), ""),
                ),
                "`LastContact`, `LastTerm` and `StableSince` are placeholders.",
            ),
    );

    let metric = || {
        object()
            .field("Name", string(), "")
            .field("Labels", map(string()), "")
    };
    api.schema(
        "MetricSummary",
        with_all(
            metric().field("Count", integer(), ""),
            "Rate Sum Min Max Mean Stddev",
            number,
        ),
    );
    api.schema(
        "Metrics",
        object()
            .field("Timestamp", string(), "The start of the interval.")
            .field("Gauges", list(metric().field("Value", number(), "")), "")
            .field("Points", list(any()), "Always empty.")
            .field("Counters", list(named("MetricSummary")), "")
            .field("Samples", list(named("MetricSummary")), ""),
    );

    api.schema(
        "Coordinate",
        with_all(
            object().field("Vec", list(number()), ""),
            "Error Adjustment Height",
            number,
        ),
    );
    api.schema(
        "NodeCoordinate",
        with_all(
            object().field("Coord", named("Coordinate"), ""),
            "Node Segment",
            string,
        ),
    );
    let area = object().field("Coordinates", list(named("NodeCoordinate")), "");
    api.schema(
        "DatacenterCoordinates",
        with_all(area, "Datacenter AreaID", string),
    );

    let event = object()
        .field("Payload", base64().nullable(), "")
        .field("Version", integer(), "")
        .field("LTime", integer(), "The event's Lamport time.");
    api.schema(
        "Event",
        with_all(event, "ID Name NodeFilter ServiceFilter TagFilter", string),
    );
}

fn keys(api: &mut Document) {
    api.schema(
        "Pair",
        with_indexes(object())
            .field("Key", string(), "")
            .field("Value", base64().nullable(), "")
            .field("Flags", integer(), "")
            .field(
                "LockIndex",
                integer(),
                "The number of times the lock has been acquired.",
            )
            .optional("Session", string(), "The session that holds the lock."),
    );
    let verbs = "set cas lock unlock get get-or-empty get-tree check-index check-session \
                 check-not-exists delete delete-cas delete-tree";
    let operation = object()
        .field("Verb", one_of(verbs), "")
        .optional("Key", string(), "")
        .optional("Value", base64().nullable(), "")
        .optional("Flags", integer(), "")
        .optional(
            "Index",
            integer(),
            "The expected `ModifyIndex`, for `cas`, `delete-cas` and `check-index`.",
        )
        .optional(
            "Session",
            string().nullable(),
            "For `lock`, `unlock` and `check-session`.",
        );
    api.schema(
        "TxnOperation",
        object().field("KV", operation, "Only key operations are supported."),
    );
    let error = object()
        .field(
            "OpIndex",
            integer(),
            "The position of the failed operation, starting at 0.",
        )
        .field("What", string(), "");
    api.schema(
        "TxnResult",
        object()
            .describe(
                "The result of a transaction. The optional fields are present if it only reads.",
            )
            .field(
                "Results",
                list(object().field("KV", named("Pair"), "")).nullable(),
                "",
            )
            .field("Errors", list(error).nullable(), "")
            .optional("Index", integer(), "")
            .optional("LastContact", integer(), "")
            .optional("KnownLeader", boolean(), "")
            .optional("ConsistencyLevel", string(), ""),
    );
}

fn sessions(api: &mut Document) {
    let behavior =
        || one_of("release delete").describe("What happens to locked keys when the session ends.");
    api.schema(
        "SessionDefinition",
        object()
            .optional("Name", string(), "")
            .optional("Node", string(), "Defaults to this agent's node.")
            .optional(
                "TTL",
                duration(),
                "From 10s to 24h. The session expires after twice this time without a renewal.",
            )
            .optional(
                "LockDelay",
                duration().or(integer()),
                "How long locks stay unavailable after the session is invalidated. Defaults to \
                 15s. A number is in seconds if it is below 1000, and in nanoseconds otherwise.",
            )
            .optional("Behavior", behavior(), "")
            .optional(
                "NodeChecks",
                list(string()),
                "Checks that invalidate the session. Defaults to `serfHealth`.",
            )
            .optional("Checks", list(string()), "The older name of `NodeChecks`.")
            .optional(
                "ServiceChecks",
                list(object().field("ID", string(), "").or(string())),
                "",
            ),
    );
    api.schema(
        "Session",
        with_indexes(object())
            .field("ID", string(), "")
            .field("Name", string(), "")
            .field("Node", string(), "")
            .field("LockDelay", integer(), "In nanoseconds.")
            .field("Behavior", behavior(), "")
            .field("TTL", string(), "Empty if the session has no TTL.")
            .field(
                "NodeChecks",
                list(string()),
                "All checks, including service checks.",
            )
            .field("ServiceChecks", list(any()).nullable(), "Always `null`."),
    );
}

fn integrations(api: &mut Document) {
    api.schema(
        "PrometheusTarget",
        object()
            .field("targets", list(string()), "")
            .field("labels", map(string()), ""),
    );
    api.schema(
        "DiscoveryRequest",
        object()
            .describe("Envoy's `DiscoveryRequest`. Other fields are ignored.")
            .optional(
                "resource_names",
                list(string()),
                "Cluster names, which are service names.",
            )
            .optional(
                "type_url",
                string(),
                "Must be the type of `ClusterLoadAssignment`, if present.",
            ),
    );
    let socket = object()
        .field("address", string(), "")
        .field("port_value", integer(), "");
    let address = object().field("socket_address", socket, "");
    let endpoint = object()
        .field("endpoint", object().field("address", address, ""), "")
        .field("health_status", one_of("HEALTHY DEGRADED UNHEALTHY"), "")
        .field("load_balancing_weight", integer(), "");
    let locality = object()
        .optional("region", string(), "")
        .optional("zone", string(), "");
    let endpoints = object()
        .field(
            "locality",
            locality,
            "From the member tags `region` and `zone`.",
        )
        .field("lb_endpoints", list(endpoint), "");
    let assignment = object()
        .field("@type", string(), "")
        .field("cluster_name", string(), "")
        .field("endpoints", list(endpoints), "");
    api.schema(
        "DiscoveryResponse",
        object()
            .field("version_info", string(), "A hash of the resources.")
            .field("resources", list(assignment), "")
            .field("type_url", string(), ""),
    );
}
