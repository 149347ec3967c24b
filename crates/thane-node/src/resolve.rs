//! Name resolution, repeated for each join.
//!
//! A host name expands to all its A and AAAA records. A service name (one that starts with an
//! underscore, such as `_serf._tcp.example.com`, or is written `dnssrv+NAME`) expands to the hosts
//! and ports of its SRV records. The operating system resolves host names, which includes the hosts
//! file. It cannot resolve services, so those are looked up directly on its DNS servers. If the
//! node has its own DNS servers configured, they are used for both, except for names without a dot.
//!
//! Without the `dns` feature there is no DNS client: the operating system still resolves host
//! names, but service names and configured DNS servers are rejected.

#[cfg(feature = "dns")]
mod dns;
mod literal;
mod problem;
#[cfg(feature = "dns")]
mod servers;
mod system;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::timeout;

pub(crate) use self::problem::Problem;
#[cfg(feature = "dns")]
use self::servers::Servers;
use crate::error::StartError;
use crate::host::Host;

/// Marks a service name that has SRV records but no leading underscore, as Consul's names do.
/// Thanos and Loki, which also gossip, use the same prefix.
const SERVICE_PREFIX: &str = "dnssrv+";
/// Maximum number of addresses that one name expands to. The rest are ignored.
const ADDRESSES_MAX: usize = 64;
/// Maximum time to resolve one name, across all servers and all of a service's hosts. The system
/// waits 5 s for a dead server, once per search domain.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(30);
/// Shortly before the lookup times out, a service's unresolved hosts are skipped, provided that
/// some of its hosts have resolved.
#[cfg(feature = "dns")]
const TARGETS_TIME_MAX: Duration = Duration::from_millis(29_500);
/// Maximum number of configured DNS servers.
const SERVERS_MAX: usize = 8;
/// The default port of a DNS server.
const DNS_PORT: u16 = 53;

/// The location of a member, as the user wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Place {
    /// An address, or a host name.
    Host { host: String, port: u16 },
    /// A service name. The port comes from its SRV records, unless the user specified one.
    Service { name: String, port: Option<u16> },
}

impl Place {
    /// Classifies a name as a host or a service. A host without a port gets the default port.
    pub(crate) fn new(host: String, port: Option<u16>, default_port: u16) -> Self {
        match host.strip_prefix(SERVICE_PREFIX) {
            Some(name) => Self::Service {
                name: name.to_owned(),
                port,
            },
            None if host.starts_with('_') => Self::Service { name: host, port },
            None => Self::Host {
                host,
                port: port.unwrap_or(default_port),
            },
        }
    }
}

/// Resolves names. Results are not cached.
#[derive(Debug, Clone, Default)]
pub(crate) struct Resolver {
    /// DNS servers to use instead of the system's. May be empty.
    servers: Vec<SocketAddr>,
    #[cfg_attr(
        not(feature = "testing"),
        expect(dead_code, reason = "only a test network has its own names")
    )]
    host: Host,
}

impl Resolver {
    /// Creates a resolver that queries these servers in order, or the system's servers if the list
    /// is empty.
    pub(crate) fn new(host: Host, servers: &[String]) -> Result<Self, StartError> {
        if let Some(surplus) = servers.get(SERVERS_MAX) {
            let problem = format!(
                "{} were given, and the maximum is {SERVERS_MAX}",
                servers.len()
            );
            return Err(unusable_server(surplus, &problem));
        }
        let servers = servers
            .iter()
            .map(|server| parse_server(server))
            .collect::<Result<_, _>>()?;
        Ok(Self { servers, host })
    }

    /// Resolves a place to at least one address.
    pub(crate) async fn addresses(&self, place: &Place) -> Result<Vec<SocketAddr>, Problem> {
        #[cfg(feature = "testing")]
        if let Some(machine) = &self.host.machine {
            let (Place::Host { host: name, .. } | Place::Service { name, .. }) = place;
            return machine
                .resolve(name)
                .map(|addr| vec![addr])
                .ok_or_else(|| Problem::no_host(name, None));
        }
        let found = async {
            match place {
                Place::Host { host, port } => self.host(host, *port).await,
                Place::Service { name, port } => self.service(name, *port).await,
            }
        };
        let mut addrs = timeout(LOOKUP_TIME_MAX, found)
            .await
            .unwrap_or_else(|_elapsed| {
                let name = match place {
                    Place::Host { host, .. } => host,
                    Place::Service { name, .. } => name,
                };
                Err(Problem::TooLong {
                    name: name.clone(),
                    limit: LOOKUP_TIME_MAX,
                })
            })?;
        addrs.truncate(ADDRESSES_MAX);
        Ok(addrs)
    }

    async fn host(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, Problem> {
        if let Some(ip) = literal::ip(host)? {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        // A single label names this machine or a host on its network, most often `localhost`.
        // (memberlist does not query a DNS server for these either: `memberlist.go`, resolveAddr.)
        if self.servers.is_empty() || !host.contains('.') {
            return system(host, port).await;
        }
        let ips = self.query_host(host).await?;
        Ok(ips
            .into_iter()
            .map(|ip| SocketAddr::new(ip, port))
            .collect())
    }
}

#[cfg(feature = "dns")]
impl Resolver {
    /// Queries the configured servers for a host's addresses.
    async fn query_host(&self, host: &str) -> Result<Vec<IpAddr>, Problem> {
        dns::host(&Servers::named(self.servers.clone()), host).await
    }

    /// Queries the configured servers, or the system's, for a service's SRV records.
    async fn service(&self, name: &str, port: Option<u16>) -> Result<Vec<SocketAddr>, Problem> {
        let until = tokio::time::Instant::now() + TARGETS_TIME_MAX;
        let servers = if self.servers.is_empty() {
            Servers::of_the_system().await
        } else {
            Servers::named(self.servers.clone())
        };
        dns::service(&servers, name, port, until).await
    }
}

#[cfg(not(feature = "dns"))]
#[expect(
    clippy::unused_async,
    reason = "the signatures must be the same with and without the feature"
)]
impl Resolver {
    async fn query_host(&self, host: &str) -> Result<Vec<IpAddr>, Problem> {
        Err(Problem::NoDnsClient {
            name: host.to_owned(),
        })
    }

    async fn service(&self, name: &str, _port: Option<u16>) -> Result<Vec<SocketAddr>, Problem> {
        Err(Problem::NoDnsClient {
            name: name.to_owned(),
        })
    }
}

/// Parses `ADDR`, `ADDR:PORT`, `[v6]` or `[v6]:PORT`. `:PORT` means this machine.
fn parse_server(given: &str) -> Result<SocketAddr, StartError> {
    if !cfg!(feature = "dns") {
        let problem = "custom DNS servers require Thane's Cargo feature `dns`; enable it";
        return Err(unusable_server(given, problem));
    }
    let text = given.trim();
    if let Ok(addr) = text.parse::<SocketAddr>() {
        return Ok(addr);
    }
    if let Some(Ok(port)) = text.strip_prefix(':').map(str::parse) {
        return Ok(SocketAddr::from(([127, 0, 0, 1], port)));
    }
    let bare = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'))
        .unwrap_or(text);
    let problem =
        "it must be an IP address with an optional port (default 53), such as 127.0.0.1:8600";
    bare.parse()
        .map(|ip| SocketAddr::new(ip, DNS_PORT))
        .map_err(|_no_ip| unusable_server(given, problem))
}

fn unusable_server(given: &str, problem: &str) -> StartError {
    StartError::Address {
        field: "DNS server",
        value: given.to_owned(),
        problem: problem.to_owned(),
    }
}

/// Resolves a host through the operating system, which applies the hosts file, search domains and
/// more.
pub(crate) async fn system(host: &str, port: u16) -> Result<Vec<SocketAddr>, Problem> {
    if let Some(ip) = literal::ip(host)? {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let looked_up = timeout(LOOKUP_TIME_MAX, system::look_up(host)).await;
    let mut addrs = looked_up.unwrap_or_else(|_elapsed| {
        Err(Problem::TooLong {
            name: host.to_owned(),
            limit: LOOKUP_TIME_MAX,
        })
    })?;
    for addr in &mut addrs {
        addr.set_port(port);
    }
    Ok(addrs)
}

/// Resolves a host through the operating system, and returns its addresses with this port. The
/// lookup runs on a separate thread, so that an unresponsive DNS server delays neither the runtime
/// nor its blocking tasks. It times out after 30 s. If the result arrives later, the next call uses
/// it.
///
/// # Errors
/// If the host has no addresses, with the reason. Numeric forms that only some software accepts as
/// an address, such as `010.0.0.1` or `127.1`, are rejected.
pub async fn look_up(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    system(host, port)
        .await
        .map_err(|problem| problem.to_string())
}

/// Parses an IP address. Returns `None` if the string can only be a host name, which still has to
/// be resolved.
///
/// # Errors
/// If the string is numeric but not an unambiguous address, such as `010.0.0.1` or `127.1`.
pub fn parse_ip(text: &str) -> Result<Option<IpAddr>, String> {
    literal::ip(text).map_err(|problem| problem.to_string())
}

#[cfg(test)]
mod tests;
