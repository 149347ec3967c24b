//! TCP listeners for configured addresses.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

use thane::SortExt;
use tokio::net::TcpListener;

/// The length of the queue of new connections. The kernel may reset those that do not fit.
const BACKLOG: i32 = 4096;

/// Listens on a host and port. An empty host means all of this machine's addresses. If the host has
/// several addresses, IPv4 is preferred, as in Go.
///
/// # Errors
/// If the host cannot be resolved, or the operating system reports an error.
pub(crate) async fn listen(host: &str, port: u16) -> io::Result<TcpListener> {
    let listener = bind(host, port).await?;
    // Tokio has already started to listen, with a short queue.
    _ = socket2::SockRef::from(&listener).listen(BACKLOG);
    Ok(listener)
}

async fn bind(host: &str, port: u16) -> io::Result<TcpListener> {
    if host.is_empty() {
        // Use one socket for both address families if the system supports IPv6.
        return match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
            Ok(listener) => Ok(listener),
            Err(_no_ipv6) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await,
        };
    }
    let mut addresses = thane::look_up(host, port).await.map_err(io::Error::other)?;
    addresses.sort_indirect_by_key(std::net::SocketAddr::is_ipv6);
    let mut failure = io::Error::other("no such host");
    for address in addresses {
        match TcpListener::bind(address).await {
            Ok(listener) => return Ok(listener),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}
