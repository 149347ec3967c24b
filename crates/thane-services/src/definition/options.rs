//! The less common settings of a check.

use serde::{Deserialize, Serialize};

#[cfg(doc)]
use super::Probe;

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

impl CheckOptions {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
