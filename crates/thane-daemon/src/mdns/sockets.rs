//! Interfaces and sockets for multicast.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::UdpSocket;
use tracing::debug;

use crate::interface;

/// The multicast DNS groups. (RFC 6762, section 3.)
const GROUP_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb);

/// Maximum number of interfaces used. A container host can have hundreds, and each needs its own
/// query.
const INTERFACES_MAX: usize = 16;

/// The hop limit, which keeps queries on the local link.
const HOPS: u32 = 1;

/// An interface that is up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) name: String,
    index: Option<u32>,
    v4: Option<Ipv4Addr>,
    v6: bool,
    loopback: bool,
}

/// Returns the named interface, or else all that are up. Loopback is included only if there is no
/// other. Interfaces without an address are omitted.
pub(super) fn interfaces(wanted: Option<&str>) -> io::Result<Vec<Interface>> {
    let mut all: Vec<Interface> = Vec::new();
    for address in interface::addresses()? {
        // The addresses of one interface may have different labels.
        let name = interface::device(&address.name);
        if wanted.is_some_and(|wanted| interface::device(wanted) != name) {
            continue;
        }
        let position = all
            .iter()
            .position(|known| known.name == name)
            .unwrap_or_else(|| {
                all.push(Interface {
                    name: name.to_owned(),
                    index: address.index,
                    v4: None,
                    v6: false,
                    loopback: address.is_loopback(),
                });
                all.len() - 1
            });
        match address.ip() {
            IpAddr::V4(ip) => all[position].v4 = all[position].v4.or(Some(ip)),
            IpAddr::V6(_) => all[position].v6 = true,
        }
    }
    if wanted.is_none() && all.iter().any(|interface| !interface.loopback) {
        all.retain(|interface| !interface.loopback);
    }
    all.truncate(INTERFACES_MAX);
    Ok(all)
}

/// Whether an address belongs to this machine, which we test by binding to it. (The interface list
/// omits link-local addresses, which is where IPv6 responses come from.)
pub(super) fn is_ours(address: SocketAddr) -> bool {
    let mut any_port = address;
    any_port.set_port(0);
    std::net::UdpSocket::bind(any_port).is_ok()
}

/// Listens for queries on all interfaces. Succeeds if at least one socket can be opened.
///
/// The sockets are bound to the multicast groups rather than the wildcard address, so that an
/// off-link host can neither send a query nor direct the response at another host.
pub(super) fn listen(interfaces: &[Interface], port: u16) -> io::Result<Vec<UdpSocket>> {
    let mut sockets = Vec::new();
    let mut failure = None;
    let mut add = |result: io::Result<UdpSocket>, what: &str| match result {
        Ok(socket) => sockets.push(socket),
        Err(error) => {
            debug!(target: "agent.mdns", "Cannot listen for mDNS queries over {what}: {error}");
            failure.get_or_insert(error);
        }
    };
    if interfaces.iter().any(|interface| interface.v4.is_some()) {
        add(listen_v4(interfaces, port), "IPv4");
    }
    for interface in interfaces.iter().filter(|interface| interface.v6) {
        if let Some(index) = interface.index {
            add(
                listen_v6(index, port),
                &format!("IPv6 on {}", interface.name),
            );
        }
    }
    if sockets.is_empty() {
        return failure.map_or(Ok(sockets), Err);
    }
    Ok(sockets)
}

/// Opens one socket for all interfaces. The system delivers a group's packets to every socket bound
/// to it, whichever interface that socket joined on, so several sockets would each respond to every
/// query.
fn listen_v4(interfaces: &[Interface], port: u16) -> io::Result<UdpSocket> {
    let socket = shared_socket(Domain::IPV4)?;
    socket.bind(&SocketAddr::from((GROUP_V4, port)).into())?;
    let mut joined = Err(io::Error::other("no interface has an IPv4 address"));
    for ip in interfaces.iter().filter_map(|interface| interface.v4) {
        let result = socket.join_multicast_v4(&GROUP_V4, &ip);
        if joined.is_err() {
            joined = result;
        }
    }
    joined?;
    UdpSocket::from_std(socket.into())
}

fn listen_v6(interface: u32, port: u16) -> io::Result<UdpSocket> {
    let socket = shared_socket(Domain::IPV6)?;
    socket.set_only_v6(true)?;
    socket.bind(&SocketAddrV6::new(GROUP_V6, port, 0, interface).into())?;
    socket.join_multicast_v6(&GROUP_V6, interface)?;
    UdpSocket::from_std(socket.into())
}

/// Creates a socket that shares its port with other multicast DNS programs.
fn shared_socket(domain: Domain) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_address(true)?;
    // The BSDs share a port only if both sockets set `SO_REUSEPORT`. On Linux, `SO_REUSEADDR` is
    // enough.
    #[cfg(all(
        unix,
        not(any(target_os = "linux", target_os = "solaris", target_os = "illumos"))
    ))]
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// The sockets for one round of queries, each on an ephemeral port.
#[derive(Debug)]
pub(super) struct Asker {
    pub(super) v4: Option<UdpSocket>,
    pub(super) v6: Option<UdpSocket>,
    v4_interfaces: Vec<Ipv4Addr>,
    v6_interfaces: Vec<u32>,
    port: u16,
}

impl Asker {
    /// # Errors
    /// If no socket can be opened at all.
    pub(super) fn open(
        interfaces: &[Interface],
        v4: bool,
        v6: bool,
        port: u16,
    ) -> io::Result<Self> {
        let v4_interfaces: Vec<_> = interfaces
            .iter()
            .filter_map(|interface| interface.v4)
            .filter(|_ip| v4)
            .collect();
        let v6_interfaces: Vec<_> = interfaces
            .iter()
            .filter(|interface| v6 && interface.v6)
            .filter_map(|interface| interface.index)
            .collect();
        let v4 = (!v4_interfaces.is_empty()).then(|| {
            let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
            socket.set_multicast_ttl_v4(HOPS)?;
            socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)).into())?;
            socket.set_nonblocking(true)?;
            UdpSocket::from_std(socket.into())
        });
        let v6 = (!v6_interfaces.is_empty()).then(|| {
            let socket = Socket::new(Domain::IPV6, Type::DGRAM, Some(Protocol::UDP))?;
            socket.set_only_v6(true)?;
            socket.set_multicast_hops_v6(HOPS)?;
            socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into())?;
            socket.set_nonblocking(true)?;
            UdpSocket::from_std(socket.into())
        });
        let (v4, v6) = match (v4, v6) {
            (None, None) => return Err(io::Error::other("no interface has a usable address")),
            (Some(Err(error)), None | Some(Err(_))) | (None, Some(Err(error))) => {
                return Err(error);
            }
            (v4, v6) => (v4.and_then(Result::ok), v6.and_then(Result::ok)),
        };
        Ok(Self {
            v4,
            v6,
            v4_interfaces,
            v6_interfaces,
            port,
        })
    }

    /// Sends a query on every interface.
    ///
    /// # Errors
    /// The first failure, if sending failed on every interface.
    pub(super) async fn ask(&self, question: &[u8]) -> io::Result<()> {
        let mut outcome = Err(io::Error::other(
            "there is no interface to send the query on",
        ));
        let mut failure = None;
        let mut note = |result: io::Result<usize>| match result {
            Ok(_bytes) => outcome = Ok(()),
            Err(error) => _ = failure.get_or_insert(error),
        };
        if let Some(socket) = &self.v4 {
            for interface in &self.v4_interfaces {
                let chosen = SockRef::from(socket).set_multicast_if_v4(interface);
                note(match chosen {
                    Ok(()) => socket.send_to(question, (GROUP_V4, self.port)).await,
                    Err(error) => Err(error),
                });
            }
        }
        if let Some(socket) = &self.v6 {
            for interface in &self.v6_interfaces {
                let group = SocketAddrV6::new(GROUP_V6, self.port, 0, *interface);
                note(socket.send_to(question, group).await);
            }
        }
        outcome.map_err(|nowhere| failure.unwrap_or(nowhere))
    }
}
