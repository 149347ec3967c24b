//! The two sockets of a node: UDP and TCP, on one port.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
#[cfg(not(feature = "testing"))]
pub(crate) use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::error::StartError;
#[cfg(feature = "testing")]
pub(crate) use crate::testing::sockets::{TcpListener, TcpStream, UdpSocket};

/// Maximum number of attempts to find a port that is free for both UDP and TCP. (memberlist:
/// `memberlist.go`, newMemberlist.)
const PORT_ATTEMPTS_MAX: usize = 10;
/// The requested receive buffer of the UDP socket, in bytes: a burst of gossip must survive while
/// the node is busy. (memberlist: `net_transport.go`, udpRecvBufSize.)
const RECEIVE_BUFFER_BYTES: usize = 2 * 1024 * 1024;
/// Maximum number of connections waiting to be accepted.
const BACKLOG: i32 = 1024;

/// Open sockets. Dropping them frees the port.
#[derive(Debug)]
pub(crate) struct Sockets {
    pub(crate) udp: UdpSocket,
    pub(crate) tcp: TcpListener,
    /// The bound address, with the actual port.
    pub(crate) addr: SocketAddr,
}

/// Listens on this address. Port 0 picks a port that is free for both UDP and TCP.
pub(crate) fn listen(addr: SocketAddr) -> Result<Sockets, StartError> {
    let mut attempts = if addr.port() == 0 {
        PORT_ATTEMPTS_MAX
    } else {
        1
    };
    loop {
        attempts -= 1;
        match listen_once(addr) {
            Err(StartError::Listen { error, .. })
                if attempts > 0 && error.kind() == io::ErrorKind::AddrInUse => {}
            done => return done,
        }
    }
}

fn listen_once(wanted: SocketAddr) -> Result<Sockets, StartError> {
    let failed = |addr, protocol| {
        move |error| StartError::Listen {
            addr,
            protocol,
            error,
        }
    };
    let (tcp, addr) = listen_tcp(wanted).map_err(failed(wanted, "TCP"))?;
    let udp = listen_udp(addr).map_err(failed(addr, "UDP"))?;
    Ok(Sockets { udp, tcp, addr })
}

fn listen_tcp(addr: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    // Except on Windows, this only lets a restarted node bind the port while old connections are
    // still closing.
    #[cfg(not(windows))]
    socket.set_reuse_address(true)?;
    bind(&socket, addr)?;
    socket.listen(BACKLOG)?;
    let listener = std::net::TcpListener::from(socket);
    let bound = listener.local_addr()?;
    Ok((TcpListener::from_std(listener)?, bound))
}

fn listen_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    bind(&socket, addr)?;
    enlarge_receive_buffer(&socket);
    UdpSocket::from_std(socket.into())
}

fn bind(socket: &Socket, addr: SocketAddr) -> io::Result<()> {
    if addr.ip().is_unspecified() && addr.is_ipv6() {
        // The wildcard should include IPv4 addresses, regardless of the system's default.
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())
}

/// Requests a large buffer, halving the size until the kernel accepts it. A small buffer does not
/// prevent startup.
fn enlarge_receive_buffer(socket: &Socket) {
    let mut bytes = RECEIVE_BUFFER_BYTES;
    while let Err(error) = socket.set_recv_buffer_size(bytes) {
        bytes /= 2;
        if bytes == 0 {
            tracing::debug!(target: "thane::driver", kind = "receive_buffer", %error, "cannot enlarge the UDP receive buffer");
            return;
        }
    }
}

/// Converts a destination for a socket bound to `local`. An IPv6 socket needs IPv4 destinations in
/// mapped form.
pub(crate) fn as_seen_by(local: SocketAddr, to: SocketAddr) -> SocketAddr {
    match (local, to.ip()) {
        (SocketAddr::V6(_), IpAddr::V4(ip)) => {
            SocketAddr::new(ip.to_ipv6_mapped().into(), to.port())
        }
        _ => to,
    }
}

/// Converts an IPv4-mapped address to plain IPv4.
pub(crate) fn canonical(addr: SocketAddr) -> SocketAddr {
    match addr.ip().to_canonical() {
        IpAddr::V4(ip) => SocketAddr::new(ip.into(), addr.port()),
        // Keep the scope, without which a link-local address is meaningless.
        IpAddr::V6(_) => addr,
    }
}

/// Opens a connection on the real network, from this source address.
pub(crate) async fn connect_from(source: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = match source {
        IpAddr::V4(_) => tokio::net::TcpSocket::new_v4()?,
        IpAddr::V6(_) => tokio::net::TcpSocket::new_v6()?,
    };
    socket.bind((source, 0).into())?;
    let socket = socket.connect(to).await?;
    #[cfg(feature = "testing")]
    let socket = TcpStream::Real(socket);
    keep_alive(&socket, crate::keepalive::DIALER_IDLE);
    Ok(socket)
}

pub(crate) fn keep_alive(socket: &TcpStream, idle: Duration) {
    #[cfg(feature = "testing")]
    let TcpStream::Real(socket) = socket else {
        return;
    };
    crate::keepalive::enable(socket, idle);
}

/// Keeps the kernel from holding data back. If it queued megabytes for a slow line, a write would
/// seem finished long before the peer could respond.
pub(crate) fn send_promptly(socket: &TcpStream) {
    if let Err(error) = socket.set_nodelay(true) {
        tracing::debug!(target: "thane::driver", kind = "nodelay", %error, "cannot disable Nagle's algorithm on a stream");
    }
    #[cfg(target_os = "linux")]
    {
        const UNSENT_BYTES_MAX: u32 = 64 << 10;
        #[cfg(feature = "testing")]
        let TcpStream::Real(socket) = socket else {
            return;
        };
        // Without it, only the timeouts are less accurate.
        _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn port_zero_gives_one_port_for_both() {
        let sockets = listen(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        assert_ne!(sockets.addr.port(), 0);
        assert!(listen_udp(sockets.addr).is_err() && listen_tcp(sockets.addr).is_err());
    }

    #[tokio::test]
    async fn a_port_that_only_udp_has_taken_is_taken() {
        let mut others = Vec::new();
        // A port that is free for UDP may be in use for TCP.
        let error = loop {
            let other = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let error = listen(other.local_addr().unwrap()).unwrap_err();
            if matches!(
                error,
                StartError::Listen {
                    protocol: "UDP",
                    ..
                }
            ) || others.len() == 20
            {
                break error;
            }
            others.push(other);
        };
        assert!(
            matches!(
                error,
                StartError::Listen {
                    protocol: "UDP",
                    ..
                }
            ),
            "{error}"
        );
    }

    #[test]
    fn mapped_addresses_are_a_matter_of_the_socket() {
        let wildcard = "[::]:1".parse().unwrap();
        let v4 = "10.0.0.1:2".parse().unwrap();
        let v6 = "[fe80::1%3]:2".parse().unwrap();
        assert_eq!(
            as_seen_by(wildcard, v4),
            "[::ffff:10.0.0.1]:2".parse().unwrap()
        );
        assert_eq!(canonical(as_seen_by(wildcard, v4)), v4);
        assert_eq!(as_seen_by("0.0.0.0:1".parse().unwrap(), v4), v4);
        assert_eq!(canonical(as_seen_by(wildcard, v6)), v6);
    }
}
