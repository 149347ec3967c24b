//! Name resolution, repeated for each join.
//!
//! A host name stands for all its A and AAAA records. A service name (its first label begins with an underscore, as
//! in `_serf._tcp.example.com`, or it is written `dnssrv+NAME`) stands for the hosts and ports of its SRV records.
//! Host names are resolved by the operating system, which also knows the hosts file. Services, which it cannot
//! resolve, are queried at its DNS servers. If DNS servers are configured for the node, these are queried for both,
//! except for names without a dot.
//!
//! Without the `dns` feature there is no DNS client: the operating system still resolves host names, but service names
//! and configured DNS servers are rejected.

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

/// Marks a name as a service's: for those that have SRV records though none of their labels begins with an underscore, such
/// as Consul's. Other programs that gossip have the same word (Thanos, Loki).
const SERVICE_PREFIX: &str = "dnssrv+";
/// Most addresses that one name may stand for; the rest is not tried.
const ADDRESSES_MAX: usize = 64;
/// Longest time that one name may take, with all servers and all hosts of a service. The system waits 5 s for a server that is
/// dead, and that for each of its search domains.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(30);
/// A little before that, hosts of a service that have not been found are done without, if others have.
#[cfg(feature = "dns")]
const TARGETS_TIME_MAX: Duration = Duration::from_millis(29_500);
/// Maximum number of configured DNS servers.
pub(crate) const SERVERS_MAX: usize = 8;
/// The default port of a DNS server.
const DNS_PORT: u16 = 53;

/// The location of a member, as the user wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Place {
    /// An address, or a host name.
    Host { host: String, port: u16 },
    /// The name of a service. The port is that of its records unless one was written.
    Service { name: String, port: Option<u16> },
}

impl Place {
    /// A host and port, with the default port if there is none.
    pub(crate) fn new(host: String, port: Option<u16>, default_port: u16) -> Self {
        match host.strip_prefix(SERVICE_PREFIX) {
            Some(name) => Self::Service { name: name.to_owned(), port },
            None if host.starts_with('_') => Self::Service { name: host, port },
            None => Self::Host { host, port: port.unwrap_or(default_port) },
        }
    }
}

/// Looks names up. It keeps no answers: each question is asked anew.
#[derive(Debug, Clone, Default)]
pub(crate) struct Resolver {
    /// DNS servers to ask instead of the system; empty for none.
    servers: Vec<SocketAddr>,
}

impl Resolver {
    /// A resolver that queries these servers, in this order; without any, those of the system.
    pub(crate) fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers }
    }

    /// The addresses of a place, at least one.
    pub(crate) async fn addresses(&self, place: &Place) -> Result<Vec<SocketAddr>, Problem> {
        let found = async {
            match place {
                Place::Host { host, port } => self.host(host, *port).await,
                Place::Service { name, port } => self.service(name, *port).await,
            }
        };
        let mut addrs = timeout(LOOKUP_TIME_MAX, found).await.unwrap_or_else(|_elapsed| {
            let name = match place {
                Place::Host { host, .. } => host,
                Place::Service { name, .. } => name,
            };
            Err(Problem::TooLong { name: name.clone(), limit: LOOKUP_TIME_MAX })
        })?;
        addrs.truncate(ADDRESSES_MAX);
        Ok(addrs)
    }

    async fn host(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, Problem> {
        if let Some(ip) = literal::ip(host)? {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        // A single label is a name of this machine or of its network: `localhost` first of all. (memberlist does not ask a
        // DNS server for these either: `memberlist.go`, resolveAddr.)
        if self.servers.is_empty() || !host.contains('.') {
            return system(host, port).await;
        }
        let ips = self.query_host(host).await?;
        Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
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
#[expect(clippy::unused_async, reason = "the signatures must match those with the feature")]
impl Resolver {
    async fn query_host(&self, host: &str) -> Result<Vec<IpAddr>, Problem> {
        Err(Problem::NoDnsClient { name: host.to_owned() })
    }

    async fn service(&self, name: &str, _port: Option<u16>) -> Result<Vec<SocketAddr>, Problem> {
        Err(Problem::NoDnsClient { name: name.to_owned() })
    }
}

/// Reads `ADDR`, `ADDR:PORT`, `[v6]` or `[v6]:PORT`. `:PORT` is this machine.
pub(crate) fn parse_server(text: &str) -> Result<SocketAddr, String> {
    if !cfg!(feature = "dns") {
        return Err("custom DNS servers require the `dns` feature of the `thane` crate; enable it".to_owned());
    }
    let text = text.trim();
    if let Ok(addr) = text.parse::<SocketAddr>() {
        return Ok(addr);
    }
    if let Some(Ok(port)) = text.strip_prefix(':').map(str::parse) {
        return Ok(SocketAddr::from(([127, 0, 0, 1], port)));
    }
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    bare.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, DNS_PORT)).map_err(|_no_ip| {
        "it must be an IP address, with a port if that is not 53, such as 127.0.0.1:8600".to_owned()
    })
}

/// Asks the operating system, which has a hosts file, search domains and more.
pub(crate) async fn system(host: &str, port: u16) -> Result<Vec<SocketAddr>, Problem> {
    if let Some(ip) = literal::ip(host)? {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let looked_up = timeout(LOOKUP_TIME_MAX, system::look_up(host)).await;
    let mut addrs = looked_up
        .unwrap_or_else(|_elapsed| Err(Problem::TooLong { name: host.to_owned(), limit: LOOKUP_TIME_MAX }))?;
    for addr in &mut addrs {
        addr.set_port(port);
    }
    Ok(addrs)
}

/// The addresses of a host according to the operating system, each with this port. The call runs in a thread of its
/// own, so that a silent DNS server delays neither the runtime nor its blocking tasks. After 30 s that is an error.
/// If the answer still arrives, the next call gets it.
///
/// # Errors
/// If there are none, with the reason. Numbers that only some programs accept as an address are refused: `010.0.0.1`,
/// `127.1`.
pub async fn look_up(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    system(host, port).await.map_err(|problem| problem.to_string())
}

/// The address that a text is; `None` if it can only be the name of a host, which is still to be looked up.
///
/// # Errors
/// If it is made of numbers and is no address to everybody, such as `010.0.0.1` or `127.1`.
pub fn parse_ip(text: &str) -> Result<Option<IpAddr>, String> {
    literal::ip(text).map_err(|problem| problem.to_string())
}

#[cfg(test)]
mod tests;
