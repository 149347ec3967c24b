//! User-facing name resolution errors.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use thiserror::Error;

#[cfg(feature = "dns")]
use super::dns::Kind;

/// Why a name could not be resolved. Each message starts like Go's resolver error, which Serf users
/// recognize.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum Problem {
    /// The string is not a valid DNS name.
    #[cfg(feature = "dns")]
    #[error("lookup {name}: invalid DNS name: {reason}")]
    NoName { name: String, reason: String },
    /// A numeric form that different software interprets as different addresses.
    #[error("lookup {text}: no such host; an IPv4 address has four numbers from 0 to 255 without \
             leading zeros{}", is_meant(.meant.as_ref()))]
    NoIpv4 {
        text: String,
        meant: Option<Ipv4Addr>,
    },
    /// The string contains colons but is not an IPv6 address.
    #[error(
        "lookup {text}: no such host; this is not a valid IPv6 address: use the form fd00::7, or \
         [fd00::7]:7946 with a port"
    )]
    NoIpv6 { text: String },
    /// The name does not exist.
    #[error("lookup {name}{}: no such host; check the spelling, or use a DNS server that knows \
             this name", on(.server.as_ref()))]
    NoHost {
        name: String,
        server: Option<SocketAddr>,
    },
    /// The name exists, but has no record of the requested type.
    #[cfg(feature = "dns")]
    #[error("lookup {name} on {server}: the name has no {kind} record; {}", kind.remedy())]
    NoRecord {
        name: String,
        server: SocketAddr,
        kind: Kind,
    },
    /// The name's owner has marked the service as not offered.
    #[cfg(feature = "dns")]
    #[error("lookup {name} on {server}: its SRV record says that the service is not available")]
    NotOffered { name: String, server: SocketAddr },
    /// The name has SRV records, but none of their hosts has an address.
    #[cfg(feature = "dns")]
    #[error(
        "lookup {name} on {server}: none of the hosts in its SRV records has an address: \
         {first_reason}"
    )]
    NoTarget {
        name: String,
        server: SocketAddr,
        first_reason: String,
    },
    /// The server refused the query or failed.
    #[cfg(feature = "dns")]
    #[error(
        "lookup {name} on {server}: the DNS server returned {answer} for {kind} records; it may \
         not serve this name, so try a different server"
    )]
    Refused {
        name: String,
        server: SocketAddr,
        kind: Kind,
        answer: String,
    },
    /// The server did not respond, or its response was malformed.
    #[cfg(feature = "dns")]
    #[error(
        "lookup {name} on {server}: no usable response for {kind} records: {reason}; check that \
         the DNS server is running and reachable over UDP and TCP"
    )]
    Unanswered {
        name: String,
        server: SocketAddr,
        kind: Kind,
        reason: String,
    },
    /// The name can only be resolved by the DNS client, which was not compiled in.
    #[cfg(not(feature = "dns"))]
    #[error(
        "lookup {name}: this requires Thane's Cargo feature `dns`; enable it, or use a \
         host name"
    )]
    NoDnsClient { name: String },
    /// None of this machine's DNS servers responded.
    #[error("lookup {name}: this machine's DNS servers are not responding (see /etc/resolv.conf)")]
    SystemSilent { name: String },
    /// Any other operating system error.
    #[error("lookup {name}: {reason}")]
    System { name: String, reason: String },
    /// The lookup timed out.
    #[error(
        "lookup {name}: timed out after {limit:?}; check that the DNS servers are reachable. If \
         the response arrives late, the next attempt will use it"
    )]
    TooLong { name: String, limit: Duration },
}

fn on(server: Option<&SocketAddr>) -> String {
    server.map_or_default(|server| format!(" on {server}"))
}

fn is_meant(meant: Option<&Ipv4Addr>) -> String {
    meant.map_or_else(
        || ", such as 10.0.0.1".to_owned(),
        |meant| format!(": did you mean {meant}?"),
    )
}

impl Problem {
    pub(super) fn no_host(name: &str, server: Option<SocketAddr>) -> Self {
        Self::NoHost {
            name: name.to_owned(),
            server,
        }
    }

    /// Classifies a C library error, which can only be distinguished by its message.
    pub(super) fn of_the_system(name: &str, error: &io::Error) -> Self {
        let name = name.to_owned();
        let text = error.to_string();
        let says = |words: &[&str]| words.iter().any(|words| text.contains(words));
        if says(&[
            "Name or service not known",
            "Name does not resolve",
            "No address associated",
            "nodename nor",
        ]) {
            Self::NoHost { name, server: None }
        } else if says(&["Temporary failure in name resolution", "Try again"]) {
            Self::SystemSilent { name }
        } else {
            Self::System { name, reason: text }
        }
    }

    /// Whether the error is specific to one server, so that another may succeed.
    #[cfg(feature = "dns")]
    pub(super) fn is_the_servers(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Unanswered { .. })
    }
}
