//! Name resolution and TCP connections. Errors use Go's wording, which operators know from Consul.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::tls;

/// Maximum number of concurrent name lookups. Each one occupies a thread.
const LOOKUPS_MAX: usize = 32;
static LOOKUPS: Semaphore = Semaphore::const_new(LOOKUPS_MAX);

/// Errors that indicate a local problem: the agent or its host has run out of a resource, or does
/// not support an address family.
const AGENT_ERRORS: [Errno; 7] = [
    Errno::MFILE,
    Errno::NFILE,
    Errno::NOBUFS,
    Errno::NOMEM,
    Errno::AGAIN,
    Errno::ADDRNOTAVAIL,
    Errno::AFNOSUPPORT,
];

/// Why a probe failed, classified by whether the service or the agent is at fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Problem {
    /// The service did not respond correctly.
    Service(String),
    /// The agent could not contact the service.
    Agent(String),
}

impl From<h2::Error> for Problem {
    fn from(error: h2::Error) -> Self {
        Self::service(error.to_string())
    }
}

impl Problem {
    pub(super) fn service(reason: impl Into<String>) -> Self {
        Self::Service(reason.into())
    }

    /// Classifies an error of the operating system that occurred during `action`.
    pub(super) fn of_io(action: &str, error: &io::Error) -> Self {
        let text = format!("{action}: {}", reason(error));
        if is_agent_error(error) {
            Self::Agent(text)
        } else {
            Self::Service(text)
        }
    }

    pub(super) fn map(self, change: impl FnOnce(String) -> String) -> Self {
        match self {
            Self::Service(reason) => Self::Service(change(reason)),
            Self::Agent(reason) => Self::Agent(change(reason)),
        }
    }

    /// Picks the problem to report for a host with several addresses: the first one that concerns
    /// the service rather than the agent.
    pub(super) fn most_relevant(problems: Vec<Self>) -> Self {
        let first = problems
            .into_iter()
            .min_by_key(|problem| matches!(problem, Self::Agent(_)));
        first.unwrap_or_else(|| Self::Service("no such host".to_owned()))
    }
}

/// A connection with or without TLS.
pub(super) type Stream = Box<dyn Io>;

pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Connects to `host:port`. With `tls`, it also completes a handshake that offers these ALPN
/// `protocols`.
pub(super) async fn open(
    address: &str,
    tls: Option<tls::Client<'_>>,
    protocols: &[&[u8]],
    deadline: Instant,
) -> Result<Stream, Problem> {
    let (host, port) = target("tcp", address).await?;
    let stream = connect(host, port, deadline).await?;
    Ok(match tls {
        Some(tls) => Box::new(tls.connect(host, stream, protocols, deadline).await?),
        None => Box::new(stream),
    })
}

/// Splits an address that must have a port. The port may be a name from `/etc/services`, as in
/// `localhost:ssh`.
pub(super) async fn target<'a>(network: &str, address: &'a str) -> Result<(&'a str, u16), Problem> {
    if let Some(target) = host_and_port(address, None) {
        return Ok(target);
    }
    let invalid =
        |reason: &str| Problem::Service(format!("dial {network}: address {address}: {reason}"));
    let (host, name) = address
        .rsplit_once(':')
        .ok_or_else(|| invalid("missing port in address"))?;
    let services = tokio::task::spawn_blocking(|| std::fs::read_to_string("/etc/services")).await;
    let services = services.map_err(io::Error::other).flatten();
    let services = services.map_err(|error| Problem::of_io("open /etc/services", &error))?;
    let port = named_port(&services, name, network).ok_or_else(|| invalid("unknown port"))?;
    Ok((bare_host(host), port))
}

/// Looks up a name in lines of the form `http 80/tcp www`.
fn named_port(services: &str, name: &str, network: &str) -> Option<u16> {
    services.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let official = words.next()?;
        let (port, protocol) = words.next()?.split_once('/')?;
        let matches = protocol == network
            && words
                .chain([official])
                .any(|word| word.eq_ignore_ascii_case(name));
        port.parse().ok().filter(|_| matches)
    })
}

/// Splits `host:port`. IPv6 addresses must be in brackets, and some clients write IPv4 addresses
/// that way too. As in Go, an empty host is the local machine.
pub(super) fn host_and_port(address: &str, default: Option<u16>) -> Option<(&str, u16)> {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port))
            if !port.ends_with(']') && (!host.contains(':') || host.ends_with(']')) =>
        {
            (
                host,
                if port.is_empty() {
                    default?
                } else {
                    port.parse().ok()?
                },
            )
        }
        _ => (address, default?),
    };
    Some((bare_host(host), port))
}

fn bare_host(host: &str) -> &str {
    let host = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    if host.is_empty() { "localhost" } else { host }
}

/// Connects to the first address of a host that accepts the connection.
pub(super) async fn connect(
    host: &str,
    port: u16,
    deadline: Instant,
) -> Result<TcpStream, Problem> {
    let addresses = resolve("tcp", host, port, deadline).await?;
    let mut problems = Vec::new();
    for (tried, address) in addresses.iter().enumerate() {
        // Limit each attempt, so that an unresponsive address leaves time for the others.
        let share = (deadline - Instant::now()) / (addresses.len() - tried) as u32;
        problems.push(
            match timeout_at(Instant::now() + share, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => Problem::of_io(&format!("dial tcp {address}: connect"), &error),
                Err(_elapsed) => Problem::Service(format!("dial tcp {address}: i/o timeout")),
            },
        );
    }
    Err(Problem::most_relevant(problems))
}

/// Returns the addresses of a host. A failed lookup fails the check, as in Consul: clients could
/// not resolve the name either.
pub(super) async fn resolve(
    network: &str,
    host: &str,
    port: u16,
    deadline: Instant,
) -> Result<Vec<SocketAddr>, Problem> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    if host.eq_ignore_ascii_case("localhost") {
        // This name is common in checks, and RFC 6761 fixes its addresses, so it does not need a
        // resolver thread.
        let loopback = [
            IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(Ipv6Addr::LOCALHOST),
        ];
        return Ok(loopback.map(|ip| SocketAddr::new(ip, port)).to_vec());
    }
    let lookup = async {
        let _slot = LOOKUPS.acquire().await;
        thane::look_up(host, port).await
    };
    let found = timeout_at(deadline, lookup)
        .await
        .unwrap_or_else(|_elapsed| Err("i/o timeout".to_owned()));
    found.map_err(|reason| Problem::Service(format!("dial {network}: lookup {host}: {reason}")))
}

pub(super) fn is_agent_error(error: &io::Error) -> bool {
    Errno::from_io_error(error).is_some_and(|errno| AGENT_ERRORS.contains(&errno))
}

/// Formats an error of the operating system as Go does.
pub(super) fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let Some((text, _code)) = text.split_once(" (os error") else {
        return text;
    };
    let mut characters = text.chars();
    characters
        .next()
        .map_or_default(|first| first.to_lowercase().chain(characters).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_may_have_a_name_or_an_alias() {
        let services = "# ntp 1/tcp\nhttp\t80/tcp\twww # web\nntp 123/udp\n";
        let ports = ["HTTP", "www", "web", "ntp"].map(|name| named_port(services, name, "tcp"));
        assert_eq!(ports, [Some(80), Some(80), None, None]);
    }
}
