//! Thane-only RPC commands for services and their health checks.

use std::collections::BTreeMap;

use crate::wire::wire;

/// Lists service instances across all members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListServices {
    /// The name of the service, or empty for all services.
    pub name: String,
}

/// Lists the instances of a service that have a tag. Unlike a filter in the client, this keeps
/// unreachable instances if no others have the tag.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListTagged {
    /// The name of the service.
    pub name: String,
    /// The tag, which is case-sensitive.
    pub tag: String,
}

/// An instance of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceEntry {
    /// The service name that clients look up.
    pub name: String,
    /// Identifies the instance on its node.
    pub id: String,
    /// The node that it runs on.
    pub node: String,
    /// Where clients reach it: an IP address or a host name.
    pub address: String,
    /// The port, or 0 for none.
    pub port: i64,
    /// `passing`, `warning` or `critical`: the worst status among the instance's checks and its
    /// node's checks.
    pub health: String,
    /// Its tags.
    pub tags: Vec<String>,
    /// Its metadata.
    pub meta: BTreeMap<String, String>,
}

/// Lists health checks across all members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListChecks {
    /// The name of a service, or empty for all checks.
    pub service: String,
    /// The name of a node, or empty for all nodes.
    pub node: String,
}

/// A health check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CheckEntry {
    /// Identifies the check on its node.
    pub id: String,
    /// A human-readable name.
    pub name: String,
    /// Human-readable notes.
    pub notes: String,
    /// The type of check: `http`, `tcp`, `ttl` and so on.
    pub kind: String,
    /// The node.
    pub node: String,
    /// The name of the check's service, or empty for a node-level check.
    pub service: String,
    /// The ID of its service.
    pub service_id: String,
    /// `passing`, `warning` or `critical`.
    pub health: String,
    /// The check's output. Other members see the output as of the last status change.
    pub output: String,
}

/// Waits until a service, check or node has changed since a given time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WaitForServices {
    /// The time of the last change that the client has seen, or 0 for none.
    pub after: u64,
    /// Maximum time to wait, in nanoseconds. The agent caps it at one minute.
    pub wait_ns: u64,
}

/// The time of the last change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServicesChanged {
    /// In milliseconds since 1970. Never decreases.
    pub changed: u64,
}

/// Registers the services and checks from a definition file with the agent. The response lists the
/// service IDs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RegisterServices {
    /// The name of the file. Its extension determines the format.
    pub file: String,
    /// The contents of the file.
    pub text: Vec<u8>,
}

/// Removes one of the agent's services, along with its checks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeregisterService {
    /// The service ID.
    pub id: String,
}

/// Enables or disables maintenance mode, which excludes a service from results for healthy
/// instances.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MaintainService {
    /// The service ID, or empty for all services on the agent's node.
    pub id: String,
    /// Whether to enable maintenance mode.
    pub begins: bool,
    /// A human-readable reason.
    pub reason: String,
}

/// Registers a service that belongs to the calling process, renews it, or releases it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HoldService {
    /// The service in Consul's JSON, with at least one TTL check.
    pub definition: Vec<u8>,
    /// The number from the first response, or `None` for a new registration.
    pub owner: Option<u64>,
    /// Whether the instance becomes critical when this connection closes. A connection holds one
    /// service.
    pub attaches: bool,
    /// Whether to remove the service instead, unless a newer process owns it.
    pub releases: bool,
}

/// The response to [`HoldService`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HeldService {
    /// Identifies the process in later requests.
    pub owner: u64,
    /// False while a newer process has the ID.
    pub is_active: bool,
}

wire! {
    map HoldService { attaches: "Attach", definition: "Definition", owner: "Owner" if set, releases: "Release" }
    map HeldService { is_active: "Active", owner: "Owner" }
    map ListServices { name: "Name" }
    map ListTagged { name: "Name", tag: "Tag" }
    map ServiceEntry {
        address: "Address", health: "Health", id: "ID", meta: "Meta", name: "Name", node: "Node", port: "Port", tags: "Tags",
    }
    map ListChecks { node: "Node", service: "Service" }
    map CheckEntry {
        health: "Health", id: "ID", kind: "Kind", name: "Name", node: "Node", notes: "Notes", output: "Output", service: "Service",
        service_id: "ServiceID",
    }
    map WaitForServices { after: "After", wait_ns: "Wait" }
    map ServicesChanged { changed: "Changed" }
    map RegisterServices { file: "File", text: "Text" }
    map DeregisterService { id: "ID" }
    map MaintainService { begins: "Begins", id: "ID", reason: "Reason" }
}
