//! Discovery of other agents by multicast DNS, compatible with Serf's `-discover`.
//!
//! Every agent responds to queries for the service `_serf_CLUSTER._tcp.local.` with its own
//! address. It sends such a query at startup and once a minute, and joins the agents that respond.
//! (Serf: `mdns.go`; its packets come from hashicorp/mdns.)
//!
//! Differs from Serf, in ways that a Serf agent on the same network does not notice. Names may
//! contain spaces, backslashes and the like, since labels are compared as bytes. A failed join is
//! retried with backoff. The agent joins itself only if it finds no other. It uses every interface,
//! including those that come up later, rather than only the one with the default route. It ignores
//! addresses from other machines that are only meaningful on the sender's machine.
//!
//! Everything that an untrusted peer can grow is bounded: the packet size, the entries in one
//! round, the remembered addresses, and the addresses joined in one batch.

mod candidates;
mod collect;
mod joiner;
mod names;
mod querier;
mod records;
mod responder;
mod sockets;
mod watcher;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use thane::task::boxed;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use names::Names;
use watcher::Watcher;

use crate::interface;

/// The multicast DNS port. (RFC 6762, section 3.)
const PORT: u16 = 5353;

/// The interval between rounds of queries. (Serf: `mdns.go`, `mdnsPollInterval`.)
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// How long responses are collected after a query. (hashicorp/mdns: `client.go`, `DefaultParams`.)
const POLL_WINDOW: Duration = Duration::from_secs(1);

/// How often to check the machine's interfaces for changes.
const INTERFACES_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of addresses waiting to be joined. Any others are found again in the next round.
const OFFERS_MAX: usize = 64;

/// The settings of discovery by multicast DNS.
#[derive(Debug, Clone)]
pub(crate) struct MdnsConfig {
    /// The value of `-discover`. Agents with the same cluster name find each other.
    pub(crate) cluster: String,
    /// The node's name.
    pub(crate) node: String,
    /// The machine's host name.
    pub(crate) host: String,
    /// The node's advertised address, which other agents join.
    pub(crate) advertise: SocketAddr,
    /// The only interface to use. By default, all that are up are used, except loopback unless
    /// there is no other.
    pub(crate) interface: Option<String>,
    /// Whether to skip sending queries over IPv4. As in Serf, queries received over IPv4 still get
    /// a response.
    pub(crate) disable_ipv4: bool,
    /// Whether to skip sending queries over IPv6. As in Serf, queries received over IPv6 still get
    /// a response.
    pub(crate) disable_ipv6: bool,
    /// Whether the agent begins a new cluster if no agent responds to its first query.
    pub(crate) may_begin_cluster: bool,
}

/// Why discovery cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MdnsError {
    /// The cluster name is not valid in DNS.
    #[error("cluster name \"{name}\" cannot be used with mDNS: {reason}; choose a shorter one")]
    Cluster {
        /// The cluster's name.
        name: String,
        /// The problem.
        reason: names::NameProblem,
    },
    /// The interface does not exist.
    #[error("interface '{0}' does not exist; check mdns.interface and interface")]
    Interface(String),
    /// Both IPv4 and IPv6 are disabled.
    #[error(
        "mDNS is disabled for both IPv4 and IPv6; enable one of them, or remove the discover \
         setting"
    )]
    NothingToAsk,
    /// The network interfaces cannot be listed.
    #[error("cannot list the network interfaces: {0}")]
    Interfaces(io::Error),
    /// No socket could be opened to listen for queries.
    #[error("cannot listen for mDNS queries on port {port}: {error}")]
    Listen {
        /// The port.
        port: u16,
        /// The first failure.
        error: io::Error,
    },
}

/// A handle to running discovery, which stops when this is dropped.
#[derive(Debug)]
pub(crate) struct MdnsHandle {
    _tasks: JoinSet<()>,
}

/// Parameters that tests override.
#[derive(Debug, Clone, Copy)]
struct Pace {
    port: u16,
    poll_interval: Duration,
    poll_window: Duration,
    look_interval: Duration,
}

/// Starts sending and responding to queries. `join` receives addresses with ports, and returns how
/// many of them it joined, or an error. Must be called within a tokio runtime.
///
/// A node or host name that is not valid in DNS only causes a log message: the node can find
/// others, but cannot be found.
///
/// # Errors
/// If discovery cannot work: see [`MdnsError`].
pub(crate) fn start<J, F>(config: MdnsConfig, join: J) -> Result<MdnsHandle, MdnsError>
where
    J: Fn(Vec<String>) -> F + Send + Sync + 'static,
    F: Future<Output = Result<usize, thane::Error>> + Send + 'static,
{
    let pace = Pace {
        port: PORT,
        poll_interval: POLL_INTERVAL,
        poll_window: POLL_WINDOW,
        look_interval: INTERFACES_INTERVAL,
    };
    start_at(pace, config, join)
}

fn start_at<J, F>(pace: Pace, config: MdnsConfig, join: J) -> Result<MdnsHandle, MdnsError>
where
    J: Fn(Vec<String>) -> F + Send + Sync + 'static,
    F: Future<Output = Result<usize, thane::Error>> + Send + 'static,
{
    if config.disable_ipv4 && config.disable_ipv6 {
        return Err(MdnsError::NothingToAsk);
    }
    let service = names::service(&config.cluster).map_err(|reason| MdnsError::Cluster {
        name: config.cluster.clone(),
        reason,
    })?;
    if let Some(name) = config
        .interface
        .as_deref()
        .filter(|name| !interface::exists(name))
    {
        return Err(MdnsError::Interface(name.to_owned()));
    }
    let interfaces =
        sockets::interfaces(config.interface.as_deref()).map_err(MdnsError::Interfaces)?;
    let identity = match Names::new(&config.cluster, &config.node, &config.host) {
        Ok(names) => Some(records::Identity::new(
            names,
            &config.cluster,
            config.advertise,
        )),
        Err(reason) => {
            warn!(target: "agent.mdns", "Peers cannot find this node by mDNS: {reason}; give it a shorter name");
            None
        }
    };
    let listeners = match &identity {
        Some(_identity) => {
            sockets::listen(&interfaces, pace.port).map_err(|error| MdnsError::Listen {
                port: pace.port,
                error,
            })?
        }
        None => Vec::new(),
    };
    if interfaces.is_empty() {
        info!(target: "agent.mdns", "No interface has an address yet; mDNS will start when one does");
    }
    let watcher = Watcher::new(
        pace,
        config.interface.clone(),
        identity,
        interfaces,
        listeners,
    );
    let mut tasks = JoinSet::new();
    let (offers_in, offers) = mpsc::channel(OFFERS_MAX);
    let alone_at = config
        .may_begin_cluster
        .then(|| Instant::now() + pace.poll_window);
    tasks.spawn(boxed(joiner::run(config.advertise, alone_at, offers, join)));
    tasks.spawn(boxed(querier::run(
        pace,
        config,
        watcher.interfaces(),
        service,
        offers_in,
    )));
    tasks.spawn(boxed(watcher.run()));
    Ok(MdnsHandle { _tasks: tasks })
}

/// The multicast DNS parsers, for the fuzzer.
pub mod readers {
    use std::net::SocketAddr;

    use super::collect::Collector;
    use super::names::{self, Names};
    use super::records::Identity;

    /// Returns the addresses offered by these packets, which all come from one host.
    pub fn offers(packets: &[&[u8]]) -> Vec<SocketAddr> {
        let Ok(service) = names::service("c") else {
            return Vec::new();
        };
        let from = SocketAddr::from(([10, 0, 0, 2], 5353));
        let mut collector = Collector::new(service, |_addr| false);
        let mut offers = Vec::new();
        for packet in packets {
            offers.extend(collector.take(from, packet));
            // Every follow-up query must be encodable.
            for (name, types) in collector.next_questions() {
                drop(super::records::question(7, &name, types));
            }
        }
        offers
    }

    /// Returns the responses to a packet.
    pub fn answers(packet: &[u8]) -> Vec<Vec<u8>> {
        let Ok(names) = Names::new("c", "n", "h") else {
            return Vec::new();
        };
        Identity::new(names, "c", SocketAddr::from(([10, 0, 0, 1], 7946))).answers(packet)
    }
}

#[cfg(test)]
mod tests;
