//! Tells a client on this machine from a proxy in front of it.
//!
//! Both connect from a local address. But a client knows the address of its own socket, and the server
//! sees the same address only if nothing is in between.

use std::net::SocketAddr;

use axum::http::HeaderMap;

/// The request header in which a client names its socket.
const HEADER: &str = "x-thane-client-addr";

/// An extension of each request that both writes and asks for an event stream, if the client is on
/// this machine and is not known to be behind a proxy. The end of such a connection is the end of the
/// client.
#[derive(Debug, Clone, Copy)]
pub struct Direct;

/// Returns the name of a TCP client's socket: `IP:PORT`, or `[IP]:PORT` for IPv6.
#[doc(hidden)]
pub fn tcp_client_name(address: SocketAddr) -> String {
    SocketAddr::new(address.ip().to_canonical(), address.port()).to_string()
}

/// Returns the name of a Unix client's socket: `@`, followed by its abstract name if it has one.
#[doc(hidden)]
pub fn unix_client_name(abstract_name: Option<&[u8]>) -> String {
    format!("@{}", abstract_name.unwrap_or_default().escape_ascii())
}

/// Whether the client names another socket than the one that the server sees.
pub(super) fn is_proxied(headers: &HeaderMap, seen: &str) -> bool {
    let Some(named) = headers.get(HEADER) else {
        return false;
    };
    // An IPv6 address has several spellings.
    let named = named.to_str().unwrap_or_default();
    named
        .parse()
        .map_or_else(|_| named.to_owned(), tcp_client_name)
        != seen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_names_another_socket_is_behind_a_proxy() {
        for (named, seen, expected) in [
            (None, "127.0.0.1:5", false),
            (Some("127.0.0.1:5"), "127.0.0.1:5", false),
            (Some("[::ffff:127.0.0.1]:5"), "127.0.0.1:5", false),
            (Some("[0::1]:5"), "[::1]:5", false),
            (Some("@0a1b2"), "@0a1b2", false),
            (Some("127.0.0.1:6"), "127.0.0.1:5", true),
            (Some("@0a1b2"), "@", true),
            (Some("127.0.0.1:5"), "@", true),
        ] {
            let mut headers = HeaderMap::new();
            headers.extend(named.map(|it| {
                (
                    HEADER.parse::<axum::http::HeaderName>().unwrap(),
                    it.parse().unwrap(),
                )
            }));
            assert_eq!(is_proxied(&headers, seen), expected, "{named:?} and {seen}");
        }
    }
}
