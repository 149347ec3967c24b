//! Definitions together with the options that [`CheckDefinition`] has no field for.
//!
//! Applications construct [`CheckDefinition`] with struct literals and match on [`Probe`]
//! exhaustively, so neither can be extended. New settings belong in [`CheckOptions`].

use serde::{Deserialize, Serialize};
use thane::services::Service;

use super::{CheckDefinition, Probe, ServiceDefinition};

/// The error of functions that return plain definitions. They reject options rather than drop them.
pub(super) const HAS_OPTIONS: &str = "a check has options that only a CheckSpec can represent";

/// A service with the full specification of its checks.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ServiceSpec {
    /// The service. Its list of checks is empty: the registry derives it from `checks`.
    pub service: Service,
    /// Its checks, whose IDs may be missing.
    pub checks: Vec<CheckSpec>,
}

impl ServiceSpec {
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
            .map(|(check, number)| match &check.definition.id {
                Some(id) if !id.is_empty() => id.clone(),
                _ if self.checks.len() > 1 => format!("service:{}:{number}", self.id()),
                _ => format!("service:{}", self.id()),
            });
        ids.collect()
    }
}

/// A check with all its settings.
#[derive(Debug, Clone, PartialEq)]
pub struct CheckSpec {
    /// The basic settings.
    pub definition: CheckDefinition,
    /// The additional settings.
    pub options: CheckOptions,
}

impl CheckSpec {
    /// The ID under which the check is registered on its own. It defaults to the name.
    pub(crate) fn id(&self) -> &str {
        self.definition
            .id
            .as_deref()
            .filter(|id| !id.is_empty())
            .unwrap_or(&self.definition.name)
    }
}

/// Additional settings of a check. The default changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CheckOptions {
    /// How the address of a [`Probe::Tcp`] is probed.
    pub protocol: Protocol,
    /// The name to send in the TLS handshake and to expect in the certificate, instead of the host
    /// of the address.
    pub tls_server_name: Option<String>,
    /// Whether an HTTP check treats a redirect as the final response.
    pub disable_redirects: bool,
    /// The number of consecutive failures that cause a warning, before `failures_before_critical`
    /// is reached.
    pub failures_before_warning: Option<u32>,
}

/// The ways to probe a host and a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Protocol {
    /// Open a TCP connection.
    #[default]
    Tcp,
    /// Open a TCP connection and complete a TLS handshake.
    Tls {
        /// Whether to accept any certificate.
        skip_verify: bool,
    },
    /// Send an empty UDP datagram.
    Udp,
    /// Send an HTTP/2 PING frame.
    H2Ping {
        /// Whether to use TLS.
        use_tls: bool,
        /// Whether to accept any certificate.
        skip_verify: bool,
    },
}

impl ServiceSpec {
    pub(super) fn has_options(&self) -> bool {
        self.checks.iter().any(CheckSpec::has_options)
    }

    pub(super) fn without_options(self) -> ServiceDefinition {
        let checks = self
            .checks
            .into_iter()
            .map(|check| check.definition)
            .collect();
        ServiceDefinition {
            service: self.service,
            checks,
        }
    }
}

impl CheckSpec {
    pub(super) fn has_options(&self) -> bool {
        !self.options.is_default()
    }

    /// The type of the check, as Consul's API names it.
    pub const fn kind(&self) -> &'static str {
        match (&self.definition.probe, self.options.protocol) {
            (Probe::Tcp { .. }, Protocol::Udp) => "udp",
            (Probe::Tcp { .. }, Protocol::H2Ping { .. }) => "h2ping",
            (probe, _) => probe.kind(),
        }
    }
}

impl CheckOptions {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl From<CheckDefinition> for CheckSpec {
    fn from(definition: CheckDefinition) -> Self {
        Self {
            definition,
            options: CheckOptions::default(),
        }
    }
}

impl From<ServiceDefinition> for ServiceSpec {
    fn from(ServiceDefinition { service, checks }: ServiceDefinition) -> Self {
        Self {
            service,
            checks: checks.into_iter().map(CheckSpec::from).collect(),
        }
    }
}
