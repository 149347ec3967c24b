//! Parsing and resolution of user-supplied addresses.

use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use thane_core::JoinFailure;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::error::StartError;
use crate::resolve::{self, Place, Resolver};
use crate::sockets;
use crate::{Error, advertise};

/// Serf's default port. (Serf: `agent/config.go`, `DefaultBindPort`.)
pub const DEFAULT_PORT: u16 = 7946;

/// The name of the listen address setting.
pub(crate) const BIND: &str = "bind";

/// Maximum number of concurrent lookups. Each may occupy a thread.
const LOOKUPS_MAX: usize = 16;

/// How long to wait for the remaining lookups once some names have resolved.
const TIME_FOR_OTHERS: Duration = Duration::from_secs(10);

/// The host name, which is the default name of a node. It comes from a system call, since not every
/// machine has `/proc`.
pub(crate) fn host_name() -> Result<String, StartError> {
    #[cfg(unix)]
    let system = Some(
        rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned(),
    );
    #[cfg(not(unix))]
    let system = None;
    let names = [
        system,
        std::env::var("HOSTNAME").ok(),
        std::env::var("COMPUTERNAME").ok(),
    ];
    names
        .into_iter()
        .flatten()
        .map(|name| name.trim().to_owned())
        // The kernel reports `(none)` if no host name is set.
        .find(|name| !name.is_empty() && name != "(none)")
        .ok_or_else(|| StartError::NoName {
            problem: "the system reports no host name, and HOSTNAME is not set".to_owned(),
        })
}

/// Parses a bind or advertise address (`host`, `host:port`, `v6`, `[v6]` or `[v6]:port`) and
/// resolves its host. An advertise address may also select one of the machine's addresses
/// ([`advertise::machine_ip`]). An empty host means `0.0.0.0`. As in Go, IPv4 is preferred if the
/// host has several addresses.
pub(crate) async fn resolve_listen(
    field: &'static str,
    text: &str,
    default_port: u16,
) -> Result<SocketAddr, StartError> {
    let wrong = |problem: String| StartError::Address {
        field,
        value: text.to_owned(),
        problem,
    };
    let (host, port) =
        split_listen(text.trim(), default_port).map_err(|error| wrong(error.to_string()))?;
    // Binding to port 0 picks a free port, so advertising port 0 means the port that was picked.
    let port = if port == 0 && field != BIND {
        default_port
    } else {
        port
    };
    if let Some(ip) = advertise::machine_ip(&host).map_err(wrong)? {
        return Ok(SocketAddr::new(ip, port));
    }
    if host.is_empty() {
        return Ok(SocketAddr::from(([0, 0, 0, 0], port)));
    }
    let found = resolve::system(&host, port)
        .await
        .map_err(|problem| wrong(problem.to_string()))?;
    let addrs: Vec<_> = found.into_iter().map(sockets::canonical).collect();
    let ipv4 = addrs.iter().find(|addr| addr.is_ipv4());
    ipv4.or(addrs.first())
        .copied()
        .ok_or_else(|| wrong(format!("the name {host} has no address")))
}

/// Returns the interface or network that an address of this machine names, if it names one.
pub(crate) fn selector_in(text: &str) -> Option<String> {
    let (host, _port) = split_listen(text.trim(), DEFAULT_PORT).ok()?;
    matches!(advertise::machine_ip(&host), Ok(Some(_))).then_some(host)
}

fn split_listen(text: &str, default_port: u16) -> Result<(String, u16), Error> {
    if !text.starts_with('[') && text.matches(':').count() > 1 && text.parse::<Ipv6Addr>().is_err()
    {
        return Err(Error::invalid(format!(
            "address {text}: too many colons in address; write IPv6 addresses in brackets: [{text}]"
        )));
    }
    let (host, port) = split_port(text)?;
    Ok((host, port.unwrap_or(default_port)))
}

/// Splits `host[:port]`. A string that starts with a bracket has a port if a colon follows the last
/// closing bracket. Any other string has a port if it contains exactly one colon. (memberlist:
/// `util.go`, hasPort and ensurePort.)
fn split_port(text: &str) -> Result<(String, Option<u16>), Error> {
    let colon = match text.strip_prefix('[') {
        Some(_) => text
            .rfind(']')
            .and_then(|end| text[end..].find(':').map(|colon| end + colon)),
        None if text.matches(':').count() == 1 => text.find(':'),
        None => None,
    };
    let (host, port) = match colon {
        None => (text, None),
        Some(colon) => {
            let port = &text[colon + 1..];
            let invalid =
                |_no_port| Error::invalid(format!("invalid port {port:?}; it must be 0 to 65535"));
            (&text[..colon], Some(port.parse().map_err(invalid)?))
        }
    };
    let host = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    if host.contains(['[', ']']) {
        return Err(Error::invalid(format!(
            "address {text}: brackets are only allowed around an IPv6 address"
        )));
    }
    Ok((host.to_owned(), port))
}

/// An address to join, and the string that it was resolved from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JoinTarget {
    pub(crate) addr: SocketAddr,
    pub(crate) given: String,
}

impl JoinTarget {
    /// Pairs each join failure with the string that the user supplied.
    pub(crate) fn blame(targets: &[Self], failures: &[JoinFailure]) -> Vec<(String, String)> {
        // Two strings may resolve to the same address, so each failure consumes the next unused
        // match.
        let mut left: Vec<_> = targets.iter().collect();
        let mut blamed = Vec::with_capacity(failures.len());
        for failure in failures {
            let at = left.iter().position(|target| target.addr == failure.addr);
            let given = at.map_or_else(
                || failure.addr.to_string(),
                |at| left.remove(at).given.clone(),
            );
            blamed.push((given, failure.to_string()));
        }
        blamed
    }
}

/// Resolves join addresses, in order. Returns the targets, and the unresolved strings with their
/// errors. Once there is an address to join, the remaining lookups get a shorter timeout.
pub(crate) async fn resolve_join(
    resolver: &Resolver,
    given: &[String],
    default_port: u16,
) -> (Vec<JoinTarget>, Vec<(String, String)>) {
    let mut targets = Vec::new();
    let mut failed = Vec::new();
    for some in given.chunks(LOOKUPS_MAX) {
        let enough = Instant::now() + TIME_FOR_OTHERS;
        let mut found_some = !targets.is_empty();
        let mut lookups = JoinSet::new();
        for (i, text) in some.iter().enumerate() {
            let place = split_join(text, default_port);
            let resolver = resolver.clone();
            lookups.spawn(async move {
                let found = match place {
                    Ok(place) => resolver
                        .addresses(&place)
                        .await
                        .map_err(|problem| problem.to_string()),
                    Err(problem) => Err(problem.to_string()),
                };
                (i, found)
            });
        }
        let late = || {
            Err(format!(
                "still unresolved {TIME_FOR_OTHERS:?} after other addresses were found; the next \
                 attempt may succeed"
            ))
        };
        let mut found: Vec<_> = some.iter().map(|_| late()).collect();
        loop {
            let ended = tokio::select! {
                biased;
                ended = lookups.join_next() => ended,
                () = sleep_until(enough), if found_some => None,
            };
            let Some(ended) = ended else { break };
            match ended {
                Ok((i, addrs)) => {
                    found_some |= addrs.is_ok();
                    found[i] = addrs;
                }
                Err(error) => {
                    tracing::error!(target: "thane::driver", kind = "lookup_failed", %error, "a lookup task failed; this is a bug in thane, please report it");
                }
            }
        }
        for (given, found) in some.iter().zip(found) {
            match found {
                Ok(addrs) => {
                    targets.extend(addrs.into_iter().map(|addr| JoinTarget {
                        addr,
                        given: given.clone(),
                    }));
                }
                Err(problem) => failed.push((
                    given.clone(),
                    format!("Failed to resolve {given}: {problem}"),
                )),
            }
        }
    }
    (targets, failed)
}

/// Parses `[name/]host[:port]`. The name is for transports that route by name, which TCP and UDP do
/// not. (memberlist: `memberlist.go`, resolveAddr.)
fn split_join(text: &str, default_port: u16) -> Result<Place, Error> {
    let text = text.trim();
    if text.contains("://") {
        return Err(Error::invalid(
            "a member's address must not include a scheme; use HOST or HOST:PORT",
        ));
    }
    if text.contains(|character: char| character == ',' || character.is_whitespace()) {
        return Err(Error::invalid(
            "this looks like several addresses; pass each one separately",
        ));
    }
    let host_port = match text.split_once('/') {
        Some(("", _)) => return Err(Error::invalid("the node name before the slash is empty")),
        Some((_name, host_port)) => host_port,
        None => text,
    };
    let (host, port) = split_port(host_port)?;
    if host.is_empty() {
        return Err(Error::invalid(
            "the host is empty; give an address or a name",
        ));
    }
    if port == Some(0) {
        return Err(Error::invalid(
            "port 0 is not valid here; give the port that the member listens on",
        ));
    }
    if host
        .parse::<Ipv6Addr>()
        .is_ok_and(|ip| ip.is_unicast_link_local())
    {
        return Err(Error::invalid(format!(
            "{host} is link-local; add its interface, as in [{host}%eth0]:7946"
        )));
    }
    Ok(Place::new(host, port, default_port))
}

/// Whether the only name to join is this member's own, and does not resolve. It then stands for the
/// member's address, so that a cluster of one needs no DNS.
pub(crate) fn is_only_own_name(
    targets: &[JoinTarget],
    unresolved: &[(String, String)],
    name: &str,
) -> bool {
    targets.is_empty() && matches!(unresolved, [(given, _reason)] if given == name)
}

#[cfg(test)]
mod tests;
