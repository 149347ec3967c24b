//! Discovery of other agents by multicast DNS, as with Serf's `-discover`.
//!
//! Every agent answers queries for the service `_serf_CLUSTER._tcp.local.` with its own address, and sends such a
//! query at its start and once a minute. It joins the agents that answer. (Serf: `mdns.go`; its packets come from
//! hashicorp/mdns.)
//!
//! Differs from Serf, in ways that a Serf agent on the same network does not notice. Names with spaces, backslashes
//! and the like work, since labels are compared as bytes. An address that could not be joined is tried again, at
//! growing intervals. The agent does not join itself. Every interface is used, not only the one of the default route,
//! and also those that come up later. Addresses that only make sense on the sender's machine are not accepted from
//! another one.
//!
//! Everything that a stranger can make grow is bounded: the bytes of a packet, the entries of one round, the
//! remembered addresses, and those that are joined at once.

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

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::{info, warn};

use names::Names;
use watcher::Watcher;

use crate::interface;

/// Where multicast DNS takes place. (RFC 6762, section 3.)
const PORT: u16 = 5353;

/// Time between two rounds of questions. (Serf: `mdns.go`, `mdnsPollInterval`.)
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// How long answers are gathered after a question. (hashicorp/mdns: `client.go`, `DefaultParams`.)
const POLL_WINDOW: Duration = Duration::from_secs(1);

/// Time between two looks at the machine's interfaces.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// Addresses that wait to be joined. Those beyond are found again in the next round.
const OFFERS_MAX: usize = 64;

/// The settings of discovery by multicast DNS.
#[derive(Debug, Clone)]
pub(crate) struct MdnsConfig {
    /// The name behind `-discover`: who names the same cluster finds each other.
    pub(crate) cluster: String,
    /// The node's name.
    pub(crate) node: String,
    /// The machine's host name.
    pub(crate) host: String,
    /// Where others are to join: the address that the node advertises.
    pub(crate) advertise: SocketAddr,
    /// The only interface to use; otherwise all that are up, and loopback only if there is no other.
    pub(crate) interface: Option<String>,
    /// Not to ask over IPv4. As with Serf, questions that come over IPv4 are answered all the same.
    pub(crate) disable_ipv4: bool,
    /// Not to ask over IPv6. As with Serf, questions that come over IPv6 are answered all the same.
    pub(crate) disable_ipv6: bool,
}

/// Why discovery cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MdnsError {
    /// The name does not fit into DNS.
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
    /// Neither IPv4 nor IPv6 is to be used.
    #[error("mDNS over IPv4 and over IPv6 are both turned off; turn one of them on, or leave out discover")]
    NothingToAsk,
    /// The operating system does not list its interfaces.
    #[error("the network interfaces cannot be listed: {0}")]
    Interfaces(io::Error),
    /// Nothing can listen for questions.
    #[error("cannot listen for mDNS questions on port {port}: {error}")]
    Listen {
        /// The port.
        port: u16,
        /// The first failure.
        error: io::Error,
    },
}

/// Discovery under way. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct MdnsHandle {
    _tasks: JoinSet<()>,
}

/// Parameters that tests change.
#[derive(Debug, Clone, Copy)]
struct Pace {
    port: u16,
    poll_interval: Duration,
    poll_window: Duration,
    look_interval: Duration,
}

/// Starts answering and sending queries. `join` gets addresses with ports, and returns how many of them could be
/// joined, or an error. It must be called within a tokio runtime.
///
/// A node or host name that does not fit into DNS does not prevent the start: the node can then find others, but not
/// be found, and the log says so.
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
        look_interval: LOOK_INTERVAL,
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
    let service = names::service(&config.cluster)
        .map_err(|reason| MdnsError::Cluster { name: config.cluster.clone(), reason })?;
    if let Some(name) = config.interface.as_deref().filter(|name| !interface::exists(name)) {
        return Err(MdnsError::Interface(name.to_owned()));
    }
    let interfaces = sockets::interfaces(config.interface.as_deref()).map_err(MdnsError::Interfaces)?;
    let identity = match Names::new(&config.cluster, &config.node, &config.host) {
        Ok(names) => Some(records::Identity::new(names, &config.cluster, config.advertise)),
        Err(reason) => {
            warn!(target: "agent.mdns", "Others cannot find this node by mDNS: {reason}; give it a shorter name");
            None
        }
    };
    let listeners = match &identity {
        Some(_identity) => sockets::listen(&interfaces, pace.port)
            .map_err(|error| MdnsError::Listen { port: pace.port, error })?,
        None => Vec::new(),
    };
    if interfaces.is_empty() {
        info!(target: "agent.mdns", "No interface has an address yet: mDNS begins when one has");
    }
    let watcher = Watcher::new(pace, config.interface.clone(), identity, interfaces, listeners);
    let mut tasks = JoinSet::new();
    let (offers_in, offers) = mpsc::channel(OFFERS_MAX);
    tasks.spawn(joiner::run(config.advertise, offers, join));
    tasks.spawn(querier::run(pace, config, watcher.interfaces(), service, offers_in));
    tasks.spawn(watcher.run());
    Ok(MdnsHandle { _tasks: tasks })
}

/// The parsers of multicast DNS, for the fuzzer.
pub(crate) mod readers {
    use std::net::SocketAddr;

    use super::collect::Collector;
    use super::names::{self, Names};
    use super::records::Identity;

    /// The addresses that these packets of one host offer.
    pub(crate) fn offers(packets: &[&[u8]]) -> Vec<SocketAddr> {
        let Ok(service) = names::service("c") else { return Vec::new() };
        let from = SocketAddr::from(([10, 0, 0, 2], 5353));
        let mut collector = Collector::new(service, |_addr| false);
        let mut offers = Vec::new();
        for packet in packets {
            offers.extend(collector.take(from, packet));
            // Whatever is still to be asked must be a question that can be written.
            for (name, types) in collector.next_questions() {
                drop(super::records::question(7, &name, types));
            }
        }
        offers
    }

    /// The packets that answer this one.
    pub(crate) fn answers(packet: &[u8]) -> Vec<Vec<u8>> {
        let Ok(names) = Names::new("c", "n", "h") else { return Vec::new() };
        Identity::new(names, "c", SocketAddr::from(([10, 0, 0, 1], 7946))).answers(packet)
    }
}

#[cfg(test)]
mod tests;
