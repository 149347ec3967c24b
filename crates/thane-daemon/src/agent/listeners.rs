//! The addresses of the HTTP and DNS servers, and the sockets of the HTTP server.

use std::fmt::Display;
use std::net::SocketAddr;

use anyhow::{anyhow, bail};
use thane_api::exposure::is_loopback;
use thane_http::AnyListener;
use thane_term::{hostport, unix_socket};

use crate::machine::Machine;
use crate::unix_listener::{self, SocketFile};

/// Maximum number of addresses in `http_addr` or `dns_addr`.
const ADDRESSES_MAX: usize = 16;

/// One entry of `http_addr`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HttpAddress {
    /// `HOST:PORT` or `unix:///PATH`.
    pub(super) address: String,
    pub(super) uses_tls: bool,
}

/// A socket of the HTTP server.
#[derive(Debug)]
pub(super) struct HttpListener {
    pub(super) listener: AnyListener,
    pub(super) uses_tls: bool,
    pub(super) socket_file: Option<SocketFile>,
}

/// Whether HTTP may be served beyond loopback, because it requires a token or the network is
/// trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Loopback,
    Anywhere,
}

/// Splits the value of `key` at commas.
///
/// # Errors
/// If there are too many addresses.
pub(super) fn split(key: &str, value: &str) -> anyhow::Result<Vec<String>> {
    let mut addresses: Vec<String> = Vec::new();
    for part in value.split(',') {
        match addresses.last_mut() {
            // Every address has a colon, so this comma belongs to the socket's path.
            Some(last)
                if unix_socket::path(last).is_some() && !part.contains(':') && !part.is_empty() =>
            {
                last.extend([",", part]);
            }
            _ if part.trim().is_empty() => {}
            _ => addresses.push(part.trim().to_owned()),
        }
    }
    if addresses.len() > ADDRESSES_MAX {
        let count = addresses.len();
        bail!("Invalid {key}: {count} addresses are listed, but the maximum is {ADDRESSES_MAX}");
    }
    Ok(addresses)
}

impl HttpAddress {
    /// Parses `http_addr`. A certificate applies to the addresses that start with `https://`. If no
    /// address starts that way, the certificate applies to every address that does not start with
    /// `http://`.
    ///
    /// # Errors
    /// If there are too many addresses, or one needs a certificate that is missing.
    pub(super) fn parse_all(value: &str, has_certificate: bool) -> anyhow::Result<Vec<Self>> {
        let addresses = split("http_addr", value)?;
        let secure = addresses
            .iter()
            .find(|address| address.starts_with("https://"));
        if let (Some(address), false) = (secure, has_certificate) {
            bail!("Invalid http_addr: {address} needs http_cert_file and http_key_file");
        }
        let parse = |address: &String| {
            let (address, uses_tls) = match address.split_once("://") {
                Some(("https", address)) => (address, true),
                Some(("http", address)) => (address, false),
                _ => (address.as_str(), has_certificate && secure.is_none()),
            };
            Self {
                address: address.to_owned(),
                uses_tls,
            }
        };
        Ok(addresses.iter().map(parse).collect())
    }

    /// Whether other hosts can reach this address. Host names are not resolved, and count as
    /// unreachable.
    pub(super) fn is_exposed(&self) -> bool {
        let parts = hostport::split(&self.address)
            .ok()
            .filter(|_| unix_socket::path(&self.address).is_none());
        parts.is_some_and(|(host, _port)| {
            let ip = host.parse().ok().or_else(|| thane::machine_ip(host).ok()?);
            host.is_empty() || ip.is_some_and(|ip| !is_loopback(ip))
        })
    }

    /// Starts listening.
    ///
    /// # Errors
    /// A message for the user.
    pub(super) async fn bind(
        &self,
        machine: &Machine,
        reach: Reach,
    ) -> anyhow::Result<HttpListener> {
        self.listen(machine, reach).await.map_err(|reason| {
            anyhow!(
                "Error starting the -http-addr listener on {}: {reason}",
                self.address
            )
        })
    }

    async fn listen(&self, machine: &Machine, reach: Reach) -> anyhow::Result<HttpListener> {
        let address = &self.address;
        let uses_tls = self.uses_tls;
        if let Some(path) = unix_socket::path(address) {
            let (listener, file) = unix_listener::listen(path)?;
            return Ok(HttpListener {
                listener: AnyListener::Real(listener),
                uses_tls,
                socket_file: Some(file),
            });
        }
        let (host, port) = own_host_and_port("http-addr", address)?;
        let listener = machine.listen(&host, port).await?;
        let is_local = listener
            .tcp_addr()
            .is_some_and(|addr| is_loopback(addr.ip()));
        if reach == Reach::Loopback && !is_local {
            bail!(
                "this address is reachable from other hosts, so it requires a token; set rpc_auth, \
                 or listen on 127.0.0.1. If you trust every host that can reach it, set \
                 -http-trusted-network"
            );
        }
        Ok(HttpListener {
            listener,
            uses_tls,
            socket_file: None,
        })
    }
}

/// Resolves one entry of `dns_addr`.
///
/// # Errors
/// A message for the user.
pub(super) async fn resolve_dns(address: &str) -> anyhow::Result<SocketAddr> {
    let failed = |reason: &dyn Display| anyhow!("Error starting DNS on {address}: {reason}");
    let (host, port) = own_host_and_port("dns-addr", address).map_err(|reason| failed(&reason))?;
    let host = if host.is_empty() { "0.0.0.0" } else { &host };
    let found = thane::look_up(host, port)
        .await
        .map_err(|reason| failed(&reason))?;
    let ipv4 = found.iter().find(|addr| addr.is_ipv4());
    ipv4.or(found.first())
        .copied()
        .ok_or_else(|| failed(&format!("'{host}' has no address")))
}

/// Splits the value of a flag that takes `HOST:PORT`.
///
/// # Errors
/// Go's message, and a suggested fix.
pub(super) fn host_and_port<'a>(flag: &str, address: &'a str) -> anyhow::Result<(&'a str, u16)> {
    let parts = hostport::split_with_port(address);
    parts.map_err(|problem| anyhow!("{problem}; write -{flag}=HOST:PORT"))
}

/// Like [`host_and_port`], but replaces a network or an interface with this machine's address on
/// it.
fn own_host_and_port(flag: &str, address: &str) -> anyhow::Result<(String, u16)> {
    let (host, port) = host_and_port(flag, address)?;
    Ok((
        thane::machine_ip(host)
            .map_err(anyhow::Error::msg)?
            .map_or_else(|| host.to_owned(), |ip| ip.to_string()),
        port,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_separate_addresses_except_in_a_path() {
        for (value, expected) in [
            ("", &[][..]),
            ("127.0.0.1:1, [::1]:1,", &["127.0.0.1:1", "[::1]:1"]),
            ("unix:///run/a,b.sock,:1", &["unix:///run/a,b.sock", ":1"]),
        ] {
            assert_eq!(split("http_addr", value).unwrap(), expected, "{value}");
        }
        assert!(
            split("dns_addr", &":1,".repeat(17))
                .unwrap_err()
                .to_string()
                .contains("the maximum is 16")
        );
    }

    #[test]
    fn a_scheme_decides_which_addresses_use_the_certificate() {
        for (value, has_certificate, expected) in [
            ("a:1,b:1", false, [false, false]),
            ("a:1,unix:///b", true, [true, true]),
            ("http://a:1,b:1", true, [false, true]),
            ("unix:///a,https://b:1", true, [false, true]),
        ] {
            let addresses = HttpAddress::parse_all(value, has_certificate).unwrap();
            assert_eq!(
                addresses
                    .iter()
                    .map(|address| address.uses_tls)
                    .collect::<Vec<_>>(),
                expected,
                "{value}"
            );
        }
        assert!(
            HttpAddress::parse_all("https://a:1", false)
                .unwrap_err()
                .to_string()
                .contains("needs http_cert_file")
        );
    }
}
