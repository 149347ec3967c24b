//! A UDP socket that replies from the address that was queried.
//!
//! On a wildcard address, the kernel would choose the source of a reply by the route to the client.
//! Resolvers discard a reply from any address but the one that they queried, so a second or
//! floating address would not work.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};

use socket_pktinfo::PktInfoUdpSocket;
use socket2::{Domain, MsgHdr, SockAddr, SockRef};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// The level and type of the control messages that set the source address, on Linux. See ip(7) and
/// ipv6(7).
const IP_PKTINFO: [i32; 2] = [0, 8];
const IPV6_PKTINFO: [i32; 2] = [41, 50];

#[derive(Debug)]
pub(super) struct PacketSocket {
    socket: UdpSocket,
    /// A second handle to a wildcard socket, which also reports the destination of each packet.
    wildcard: Option<PktInfoUdpSocket>,
}

/// The addressing needed to reply to a packet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    pub(super) client: SocketAddr,
    /// The address that the client sent to, if the socket has several.
    local: Option<IpAddr>,
}

impl PacketSocket {
    pub(super) async fn bind(addr: SocketAddr) -> io::Result<Self> {
        if !(addr.ip().is_unspecified() && cfg!(target_os = "linux")) {
            return Ok(Self {
                socket: UdpSocket::bind(addr).await?,
                wildcard: None,
            });
        }
        let wildcard = PktInfoUdpSocket::new(Domain::for_address(addr))?;
        wildcard.set_nonblocking(true)?;
        wildcard.bind(&addr.into())?;
        Ok(Self {
            socket: UdpSocket::from_std(wildcard.try_clone_std()?)?,
            wildcard: Some(wildcard),
        })
    }

    /// Receives a packet, and returns its length. Cancel-safe.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Route)> {
        let Some(wildcard) = &self.wildcard else {
            let (length, client) = self.socket.recv_from(buffer).await?;
            return Ok((
                length,
                Route {
                    client,
                    local: None,
                },
            ));
        };
        let (length, packet) = self
            .socket
            .async_io(Interest::READABLE, || wildcard.recv(buffer))
            .await?;
        Ok((
            length,
            Route {
                client: packet.addr_src,
                local: Some(packet.addr_dst),
            },
        ))
    }

    pub(super) async fn send(
        &self,
        packet: &[u8],
        Route { client, local }: Route,
    ) -> io::Result<()> {
        if let Some(local) = local {
            let to = SockAddr::from(client);
            let control = source_message(local);
            let buffers = [IoSlice::new(packet)];
            let send = || {
                let message = MsgHdr::new()
                    .with_addr(&to)
                    .with_buffers(&buffers)
                    .with_control(&control);
                SockRef::from(&self.socket).sendmsg(&message, 0)
            };
            // This fails for a broadcast address, and for a floating address that has just moved
            // away.
            if self.socket.async_io(Interest::WRITABLE, send).await.is_ok() {
                return Ok(());
            }
        }
        self.socket.send_to(packet, client).await.map(drop)
    }
}

/// Encodes the control message that sets the source address of a packet, and leaves the interface
/// to the routing table. See cmsg(3).
#[expect(
    clippy::host_endian_bytes,
    reason = "the local kernel reads this in native byte order"
)]
fn source_message(source: IpAddr) -> Vec<u8> {
    const HEADER_BYTES: usize = size_of::<usize>() + size_of::<[i32; 2]>();
    let ([level, kind], data) = match source {
        // `in_pktinfo`: interface, source, unused.
        IpAddr::V4(ip) => (IP_PKTINFO, [&[0; 4][..], &ip.octets(), &[0; 4]].concat()),
        // `in6_pktinfo`: source, interface. A dual-stack socket also takes IPv4-mapped addresses in
        // this form.
        IpAddr::V6(ip) => (IPV6_PKTINFO, [&ip.octets()[..], &[0; 4]].concat()),
    };
    let length = HEADER_BYTES + data.len();
    [
        &length.to_ne_bytes()[..],
        &level.to_ne_bytes(),
        &kind.to_ne_bytes(),
        &data,
    ]
    .concat()
}
