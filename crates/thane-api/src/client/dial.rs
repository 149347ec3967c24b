//! Opens connections to agents. Errors use the messages of Go's dialer, which people search for and
//! scripts match.

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::{anyhow, bail};
use socket2::Socket;
use thane::keepalive;
use thane_term::{hostport, unix_socket};

/// Connects to `address`, which is `host:port` or `unix:///path`. If the host has several
/// addresses, each is tried in turn.
///
/// # Errors
///
/// Go's message for the failure at the first address.
pub(super) fn dial(address: &str, timeout: Duration) -> anyhow::Result<Socket> {
    if let Some(path) = unix_socket::path(address) {
        return unix_socket::dial(path, timeout);
    }
    if address.is_empty() {
        bail!("dial tcp: missing address");
    }
    let candidates = hostport::split_target(address)
        .and_then(|(host, port)| resolve(host, port).map(|candidates| (host, candidates)));
    let (host, candidates) = candidates.map_err(|problem| anyhow!("dial tcp: {problem}"))?;
    let mut first_error = None;
    for candidate in candidates {
        match TcpStream::connect_timeout(&candidate, timeout) {
            Ok(stream) => {
                // Requests are small, and the client waits for each response.
                _ = stream.set_nodelay(true);
                keepalive::enable(&stream, keepalive::CLIENT_IDLE);
                return Ok(stream.into());
            }
            Err(error) => {
                let failure = match error.kind() {
                    io::ErrorKind::TimedOut => anyhow!("dial tcp {candidate}: i/o timeout"),
                    _ => anyhow!(
                        "dial tcp {candidate}: connect: {}",
                        hostport::error_text(&error)
                    ),
                };
                first_error.get_or_insert(failure);
            }
        }
    }
    Err(first_error.unwrap_or_else(|| anyhow!("dial tcp: lookup {host}: no such host")))
}

/// Returns the address of our end of a connection, in the form in which an agent reports it.
pub(super) fn own_address(socket: &Socket) -> String {
    let Ok(address) = socket.local_addr() else {
        return String::new();
    };
    match address.as_socket() {
        Some(address) => thane_http::tcp_client_name(address),
        None => thane_http::unix_client_name(address.as_abstract_namespace()),
    }
}

/// Resolves a host name or IP address.
fn resolve(host: &str, port: u16) -> anyhow::Result<Vec<SocketAddr>> {
    if let Some(ip) = thane::parse_ip(host).map_err(anyhow::Error::msg)? {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    match (host, port).to_socket_addrs() {
        Ok(addresses) => Ok(addresses.collect()),
        Err(error) => bail!(hostport::lookup_failure(host, &error)),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use socket2::{Domain, Type};

    use super::*;

    #[test]
    fn bad_addresses_get_the_same_errors_as_in_go() {
        for (address, message) in [
            ("", "dial tcp: missing address"),
            (
                "127.0.0.1",
                "dial tcp: address 127.0.0.1: missing port in address",
            ),
            ("[::1]", "dial tcp: address [::1]: missing port in address"),
            ("[::1", "dial tcp: address [::1: missing ']' in address"),
            ("::1", "dial tcp: address ::1: too many colons in address"),
            (
                "a:b:1",
                "dial tcp: address a:b:1: too many colons in address",
            ),
            ("127.0.0.1:x", "dial tcp: lookup tcp/x: unknown port"),
            (
                "127.070.0.1:7373",
                "dial tcp: lookup 127.070.0.1: no such host; an IPv4 address has four numbers from \
                 0 to 255 without leading zeros: did you mean 127.70.0.1?",
            ),
            ("127.0.0.1:70000", "dial tcp: address 70000: invalid port"),
        ] {
            assert_eq!(
                dial(address, Duration::from_secs(1))
                    .unwrap_err()
                    .to_string(),
                message,
                "dialling {address:?}"
            );
        }
    }

    #[test]
    fn a_closed_port_refuses_in_gos_words() {
        // The port stays bound without a listener, so that no other process takes it.
        let held = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        held.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
            .unwrap();
        let address = held.local_addr().unwrap().as_socket().unwrap();
        let error = dial(&address.to_string(), Duration::from_secs(1))
            .unwrap_err()
            .to_string();
        assert_eq!(
            error,
            format!("dial tcp {address}: connect: connection refused")
        );
    }

    #[test]
    fn an_open_port_connects_with_and_without_a_host() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        for address in [address.to_string(), format!(":{}", address.port())] {
            let stream = dial(&address, Duration::from_secs(1)).unwrap();
            assert_eq!(
                stream.peer_addr().unwrap().as_socket(),
                listener.local_addr().ok()
            );
        }
    }
}
