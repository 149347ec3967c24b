//! TCP and UDP checks, which only test whether a port is open.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

use super::connect::{Problem, open, resolve, target};
use super::tls;

/// Maximum time to wait for a response to a datagram. A closed port is reported within one round
/// trip, and most UDP services never respond.
const UDP_WAIT_MAX: Duration = Duration::from_secs(1);

/// Succeeds if the connection is accepted and, with `tls`, the handshake completes.
pub(super) async fn tcp(
    address: &str,
    tls: Option<tls::Client<'_>>,
    deadline: Instant,
) -> Result<String, Problem> {
    let mut stream = open(address, tls, &[], deadline).await?;
    // Servers log an error if a TLS connection ends without a closing alert. A failure to send it
    // does not affect the result.
    _ = timeout_at(deadline, stream.shutdown()).await;
    Ok(format!(
        "{} connect {address}: Success",
        if tls.is_some() { "TCP+TLS" } else { "TCP" }
    ))
}

/// Sends an empty datagram. As in Consul, both a response and silence are a success: only an ICMP
/// error fails the check.
pub(super) async fn udp(address: &str, deadline: Instant) -> Result<String, Problem> {
    let (host, port) = target("udp", address).await?;
    let mut problems = Vec::new();
    for peer in resolve("udp", host, port, deadline).await? {
        // Once one address has failed, silence from the next counts as success only if there is
        // enough time left to receive an ICMP error.
        if !problems.is_empty() && Instant::now() >= deadline {
            break;
        }
        match timeout_at(deadline.min(Instant::now() + UDP_WAIT_MAX), exchange(peer)).await {
            Ok(Err(error)) => problems.push(Problem::of_io(&format!("read udp {peer}"), &error)),
            Ok(Ok(())) | Err(_) => return Ok(format!("UDP connect {address}: Success")),
        }
    }
    Err(Problem::most_relevant(problems))
}

async fn exchange(peer: SocketAddr) -> io::Result<()> {
    let any = if peer.is_ipv4() {
        IpAddr::from(Ipv4Addr::UNSPECIFIED)
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(peer).await?;
    socket.send(&[]).await?;
    socket.recv(&mut [0]).await.map(drop)
}
