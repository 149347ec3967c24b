//! Definitions of services and checks, from files and from requests.
//!
//! Files and requests share one table of keys for services and one for checks. Only the spelling of
//! the keys differs.

mod address;
pub(crate) mod check;
mod consul;
mod decoder;
pub mod files;
mod options;
pub mod request;
mod service;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thane::services::{Health, Service};
pub use thane_config::duration;

pub(crate) use self::address::validate_tagged_address;
pub use self::address::{InvalidAddress, validate_address};
pub use self::consul::SETTINGS as CONSUL_SETTINGS;
pub use self::files::{Definitions, Located, Problem, validate};
pub use self::options::{CheckOptions, Protocol};

/// A service to register.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ServiceDefinition {
    /// The service. Its list of checks is empty, because they are derived from `checks`.
    pub service: Service,
    /// Its checks, whose IDs may be missing.
    pub checks: Vec<CheckDefinition>,
}

impl ServiceDefinition {
    /// The ID under which the service is registered. It defaults to the name.
    pub fn id(&self) -> &str {
        if self.service.id.is_empty() {
            &self.service.name
        } else {
            &self.service.id
        }
    }

    /// The IDs under which its checks are registered.
    pub(crate) fn check_ids(&self) -> Vec<String> {
        let ids = self
            .checks
            .iter()
            .zip(1..)
            .map(|(check, number)| match &check.id {
                Some(id) if !id.is_empty() => id.clone(),
                _ if self.checks.len() > 1 => format!("service:{}:{number}", self.id()),
                _ => format!("service:{}", self.id()),
            });
        ids.collect()
    }
}

/// A check to register.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckDefinition {
    /// The ID, unique on the node. If `None`, it is derived from the service or from the name.
    pub id: Option<String>,
    /// The name. If empty, it is derived from the service.
    pub name: String,
    /// Human-readable notes.
    pub notes: String,
    /// The service that the check belongs to, or `None` for a node check.
    pub service_id: Option<String>,
    /// The status until the first result. It is serialized as a string, so that later releases can
    /// add values.
    #[serde(with = "health")]
    pub initial: Health,
    /// The probe that determines its state.
    pub probe: Probe,
    /// The time between two probes, at least a second. Ignored for checks without a probe.
    pub interval: Duration,
    /// Maximum duration of a probe.
    pub timeout: Duration,
    /// The number of consecutive successes before it passes again; at least 1.
    pub success_before_passing: u32,
    /// The number of consecutive failures before it becomes critical; at least 1.
    pub failures_before_critical: u32,
    /// Its service is deregistered once it has been critical for this long.
    pub deregister_after: Option<Duration>,
    /// The less common settings. They are stored separately.
    #[serde(skip)]
    pub options: CheckOptions,
}

impl CheckDefinition {
    /// The ID under which the check is registered on its own. It defaults to the name.
    pub(crate) fn id(&self) -> &str {
        let id = self.id.as_deref().filter(|id| !id.is_empty());
        id.unwrap_or(&self.name)
    }

    /// The type of the check, as Consul's API names it.
    pub const fn kind(&self) -> &'static str {
        match (&self.probe, self.options.protocol) {
            (Probe::Tcp { .. }, Protocol::Udp) => "udp",
            (Probe::Tcp { .. }, Protocol::H2Ping { .. }) => "h2ping",
            (probe, _) => probe.kind(),
        }
    }
}

/// The way a check determines its state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Probe {
    /// Run a command. Its exit status is the result.
    Script {
        /// The command and its arguments.
        args: Vec<String>,
    },
    /// Make an HTTP request.
    Http {
        /// The URL.
        url: String,
        /// The method. Empty means GET.
        method: String,
        /// Headers, each with its values.
        header: BTreeMap<String, Vec<String>>,
        /// The body.
        body: String,
        /// Whether to accept any certificate.
        tls_skip_verify: bool,
    },
    /// Open a TCP connection, or use the [`Protocol`] that the options of the check select.
    Tcp {
        /// A host and a port.
        address: String,
    },
    /// Call gRPC's standard health service.
    Grpc {
        /// A host and a port, and the name of a service after a slash.
        target: String,
        /// Whether to use TLS.
        use_tls: bool,
        /// Whether to accept any certificate.
        tls_skip_verify: bool,
    },
    /// Wait for reports from an application, which must arrive at least this often.
    Ttl(Duration),
    /// Mirror the health of another service of this member.
    Alias {
        /// The ID of that service.
        service_id: String,
    },
}

impl Probe {
    /// Returns the name of the check type, as clients know it.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Script { .. } => "script",
            Self::Http { .. } => "http",
            Self::Tcp { .. } => "tcp",
            Self::Grpc { .. } => "grpc",
            Self::Ttl(_) => "ttl",
            Self::Alias { .. } => "alias",
        }
    }
}

/// Serializes a health status as a string.
mod health {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};
    use thane::services::Health;

    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde requires this signature"
    )]
    pub(super) fn serialize<S: Serializer>(health: &Health, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(health.as_str())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Health, D::Error> {
        let name = String::deserialize(from)?;
        Health::parse(&name)
            .ok_or_else(|| D::Error::custom("the status must be passing, warning or critical"))
    }
}
