//! The server's settings, and the names derived from them.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::time::Duration;

use domain::base::Ttl;
use domain::base::name::NameBuilder;

use crate::Name;

/// Maximum number of recursors.
const RECURSORS_MAX: usize = 8;
/// Maximum combined size of the domain and the datacenter. It leaves enough space in a name for an
/// IPv6 address and for most node names.
const SUFFIX_BYTES_MAX: usize = 160;
/// Maximum TTL in seconds. (RFC 2181, section 8.)
const TTL_SECONDS_MAX: u64 = i32::MAX as u64;

/// The settings of a DNS server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The name of this member, which is the domain's name server.
    pub node: String,
    /// The domain of all names.
    pub domain: String,
    /// The datacenter, an optional label before the domain.
    pub datacenter: String,
    /// How long resolvers may cache a response, including a negative response.
    pub ttl: Duration,
    /// Whether to omit instances with a warning.
    pub only_passing: bool,
    /// The DNS servers for all other domains, in the order in which they are tried. Without any,
    /// other domains are refused.
    pub recursors: Vec<SocketAddr>,
    /// Maximum time that a query waits while the catalog is
    /// [loading](thane::services::Catalog::freshness). It then gets SERVFAIL. The default is zero.
    pub loading_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            node: String::new(),
            domain: "consul".to_owned(),
            datacenter: "dc1".to_owned(),
            ttl: Duration::ZERO,
            only_passing: false,
            recursors: Vec::new(),
            loading_timeout: Duration::ZERO,
        }
    }
}

/// How to respond when a service has many instances. By default, clients get all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ResponseLimits {
    /// Whether a response in which only some records fit omits the truncation flag.
    pub omits_truncation: bool,
    /// Maximum number of addresses in a response.
    pub addresses: Option<NonZeroUsize>,
    /// Maximum number of addresses for a UDP client that accepts only 512 bytes.
    pub small_udp_addresses: Option<NonZeroUsize>,
}

/// Why settings cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SettingsError {
    /// The domain is not a valid domain name.
    #[error(
        "the domain \"{0}\" is not a valid domain name; use labels of 1 to 63 bytes, such as consul"
    )]
    Domain(String),
    /// The datacenter is not a valid DNS label.
    #[error(
        "the datacenter \"{0}\" is not a valid DNS label; use one label of 1 to 63 bytes, such as \
         dc1"
    )]
    Datacenter(String),
    /// The domain and the datacenter are too long to leave space for names under them.
    #[error(
        "the domain and the datacenter total {bytes} bytes, but the maximum is {SUFFIX_BYTES_MAX}"
    )]
    TooLong {
        /// Their combined encoded size.
        bytes: usize,
    },
    /// The TTL exceeds the maximum that DNS allows.
    #[error("a TTL of {0:?} is too long; the maximum is {TTL_SECONDS_MAX} seconds")]
    Ttl(Duration),
    /// There are too many recursors. A query that gets no response is sent to each of them.
    #[error("there are {0} recursors, but the maximum is {RECURSORS_MAX}")]
    Recursors(usize),
}

/// The domain that the server is authoritative for, built from validated [`Settings`].
#[derive(Debug, Clone)]
pub struct Zone {
    pub(crate) settings: Settings,
    pub(crate) ttl: Ttl,
    pub(crate) limits: ResponseLimits,
    /// `consul.`
    pub(crate) origin: Name,
    /// `node.dc1.consul.`
    pub(crate) nodes: Name,
    /// `service.dc1.consul.`
    pub(crate) services: Name,
    /// `addr.dc1.consul.`
    pub(crate) addresses: Name,
}

impl Zone {
    /// Checks the settings.
    ///
    /// # Errors
    /// If a name is not valid in DNS, or a limit is exceeded.
    pub fn new(settings: Settings) -> Result<Self, SettingsError> {
        let domain = settings.domain.trim_end_matches('.');
        let origin = under(domain, &Name::root_vec());
        let origin = origin.ok_or_else(|| SettingsError::Domain(settings.domain.clone()))?;
        let datacenter = Some(&settings.datacenter).filter(|label| !label.contains('.'));
        let datacenter = datacenter
            .and_then(|label| under(label, &origin))
            .ok_or_else(|| SettingsError::Datacenter(settings.datacenter.clone()))?;
        if datacenter.len() > SUFFIX_BYTES_MAX {
            return Err(SettingsError::TooLong {
                bytes: datacenter.len(),
            });
        }
        if settings.ttl.as_secs() > TTL_SECONDS_MAX {
            return Err(SettingsError::Ttl(settings.ttl));
        }
        if settings.recursors.len() > RECURSORS_MAX {
            return Err(SettingsError::Recursors(settings.recursors.len()));
        }
        let kind = |kind: &str| under(kind, &datacenter).unwrap_or_else(|| datacenter.clone());
        Ok(Self {
            ttl: Ttl::from_secs(settings.ttl.as_secs() as u32),
            limits: ResponseLimits::default(),
            nodes: kind("node"),
            services: kind("service"),
            addresses: kind("addr"),
            origin,
            settings,
        })
    }

    /// Sets the limits of responses.
    #[must_use]
    pub const fn with_limits(mut self, limits: ResponseLimits) -> Self {
        self.limits = limits;
        self
    }
}

/// Prepends these labels to `origin`. Returns `None` if the result is not a valid DNS name.
pub(crate) fn under(labels: &str, origin: &Name) -> Option<Name> {
    let mut name = NameBuilder::new_vec();
    for label in labels.split('.') {
        if label.is_empty() {
            return None;
        }
        name.append_label(label.as_bytes()).ok()?;
    }
    name.append_origin(origin).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_do_not_fit_into_dns_are_refused() {
        let good = Settings::default();
        let long = "x".repeat(64);
        let many = vec!["abcdefghi"; 17].join(".");
        let servers = vec![SocketAddr::from(([127, 0, 0, 1], 53)); 9];
        for (settings, reason) in [
            (
                Settings {
                    domain: String::new(),
                    ..good.clone()
                },
                "is not a valid domain name",
            ),
            (
                Settings {
                    domain: "a..b".to_owned(),
                    ..good.clone()
                },
                "is not a valid domain name",
            ),
            (
                Settings {
                    domain: long,
                    ..good.clone()
                },
                "is not a valid domain name",
            ),
            (
                Settings {
                    datacenter: "a.b".to_owned(),
                    ..good.clone()
                },
                "is not a valid DNS label",
            ),
            (
                Settings {
                    domain: many,
                    ..good.clone()
                },
                "total 175 bytes",
            ),
            (
                Settings {
                    ttl: Duration::MAX,
                    ..good.clone()
                },
                "is too long",
            ),
            (
                Settings {
                    recursors: servers,
                    ..good.clone()
                },
                "there are 9 recursors",
            ),
        ] {
            let error = Zone::new(settings.clone()).unwrap_err().to_string();
            assert!(error.contains(reason), "{settings:?}: {error}");
        }
        let zone = Zone::new(Settings {
            domain: "example.com.".to_owned(),
            ..good
        })
        .unwrap();
        assert_eq!(zone.nodes.to_string(), "node.dc1.example.com");
    }
}
