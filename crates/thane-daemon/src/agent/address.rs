//! Parsing of the addresses in the agent's flags. (Serf: `config.go`, `AddrParts`, and
//! `command.go`, `setupAgent`.)

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{anyhow, bail};
use thane::CollectExt;
use thane_term::hostport;

use crate::interface as interfaces;

/// Serf's default port, for both `-bind` and `-advertise`.
pub(super) const DEFAULT_PORT: u16 = 7946;

/// Parses and resolves a bind or advertise address. The port defaults to Serf's, and the host to
/// all addresses.
///
/// # Errors
/// If the address is invalid or does not resolve. Uses Go's message where there is one.
async fn resolve(text: &str) -> anyhow::Result<SocketAddr> {
    let (host, port) = hostport::split(text)?;
    let port = port.map_or(Ok(DEFAULT_PORT), hostport::port)?;
    if host.is_empty() {
        return Ok(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port));
    }
    let found = thane::look_up(host, port)
        .await
        .map_err(anyhow::Error::msg)?;
    let ipv4 = found.iter().find(|addr| addr.is_ipv4());
    ipv4.or(found.first())
        .copied()
        .ok_or_else(|| anyhow!("lookup {host}: no such host"))
}

/// Like [`resolve`], but the host may also name a network or an interface on which this machine has
/// an address.
///
/// # Errors
/// Like [`resolve`], and also if the machine has no such address.
pub(super) async fn resolve_own(text: &str) -> anyhow::Result<SocketAddr> {
    let (host, port) = hostport::split(text)?;
    match thane::machine_ip(host).map_err(anyhow::Error::msg)? {
        Some(ip) => Ok(SocketAddr::new(
            ip,
            port.map_or(Ok(DEFAULT_PORT), hostport::port)?,
        )),
        None => resolve(text).await,
    }
}

/// Returns the form in which to pass an address to the node. A network or an interface is kept, so
/// that the node can select again when the machine's address changes.
pub(super) fn for_node(text: &str, resolved: SocketAddr) -> String {
    match hostport::split(text) {
        Ok((host, _port)) if matches!(thane::machine_ip(host), Ok(Some(_))) => {
            format!("[{host}]:{}", resolved.port())
        }
        _ => resolved.to_string(),
    }
}

/// Returns the bind address for the named interface, and whether the interface determined it. A
/// wildcard `bind` selects the interface's first address that is not link-local. Any other `bind`
/// must be one of the interface's addresses.
///
/// # Errors
/// Serf's message, if the interface has no suitable address.
pub(super) fn on_interface(
    interface: &str,
    bind: SocketAddr,
) -> anyhow::Result<(SocketAddr, bool)> {
    let own =
        addresses_of(interface).map_err(|reason| anyhow!("Invalid network interface: {reason}"))?;
    if own.is_empty() {
        bail!(
            "Interface '{interface}' has no addresses; assign one, or choose a different interface \
             with -iface"
        );
    }
    choose(interface, &own, bind)
}

/// Returns the addresses of an interface.
///
/// # Errors
/// Go's message for an unknown interface, followed by the names of the existing interfaces.
pub(super) fn addresses_of(interface: &str) -> anyhow::Result<Vec<IpAddr>> {
    let all = interfaces::addresses()?;
    let on_it = all
        .iter()
        .filter(|addr| interfaces::is_on(&addr.name, interface));
    let own: Vec<_> = on_it.map(if_addrs::Interface::ip).collect();
    // The system lists only interfaces with an address.
    if own.is_empty() && !interfaces::exists(interface) {
        let names = all
            .iter()
            .map(|addr| interfaces::device(&addr.name))
            .collect_set();
        let names = Vec::from_iter(names).join(", ");
        bail!("route ip+net: no such network interface; '{interface}' is not one of {names}");
    }
    Ok(own)
}

fn choose(interface: &str, own: &[IpAddr], bind: SocketAddr) -> anyhow::Result<(SocketAddr, bool)> {
    if !bind.ip().is_unspecified() {
        return if own.contains(&bind.ip()) {
            Ok((bind, false))
        } else {
            Err(anyhow!(
                "Interface '{interface}' has no '{}' address; -bind must be one of its addresses: \
                 {}",
                bind.ip(),
                listed(own)
            ))
        };
    }
    let is_link_local = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let usable = own.iter().find(|ip| !is_link_local(ip));
    let ip = usable.ok_or_else(|| {
        anyhow!(
            "Failed to find usable address for interface '{interface}'; it has only link-local \
             addresses: {}",
            listed(own)
        )
    })?;
    Ok((SocketAddr::new(*ip, bind.port()), true))
}

fn listed(addresses: &[IpAddr]) -> String {
    addresses
        .iter()
        .map(IpAddr::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn addresses_get_serfs_port_and_gos_errors() {
        for (text, expected) in [
            ("127.0.0.1", Ok("127.0.0.1:7946")),
            ("127.0.0.1:0", Ok("127.0.0.1:0")),
            (":7950", Ok("0.0.0.0:7950")),
            ("[::1]", Ok("[::1]:7946")),
            (" 127.0.0.1:7950 ", Ok("127.0.0.1:7950")),
            (
                "127.1",
                Err(
                    "lookup 127.1: no such host; an IPv4 address has four numbers from 0 to 255 \
                     without leading zeros, such as 10.0.0.1",
                ),
            ),
            ("127.0.0.1:x", Err("lookup tcp/x: unknown port")),
            ("127.0.0.1:99999", Err("address 99999: invalid port")),
            ("::1", Err("address ::1: too many colons in address")),
        ] {
            let expected = expected
                .map(|addr| addr.parse().unwrap())
                .map_err(str::to_owned);
            assert_eq!(
                resolve(text).await.map_err(|error| error.to_string()),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn an_interface_chooses_for_a_wildcard_and_checks_an_address() {
        let own: Vec<IpAddr> = ["169.254.0.9", "10.0.0.5", "fe80::1"]
            .map(|ip| ip.parse().unwrap())
            .to_vec();
        let chosen = |bind: &str| choose("v0", &own, bind.parse().unwrap());
        assert_eq!(
            chosen("0.0.0.0:7999").unwrap(),
            ("10.0.0.5:7999".parse().unwrap(), true)
        );
        assert_eq!(
            chosen("10.0.0.5:1").unwrap(),
            ("10.0.0.5:1".parse().unwrap(), false)
        );
        assert_eq!(
            chosen("127.0.0.1:1").unwrap_err().to_string(),
            "Interface 'v0' has no '127.0.0.1' address; -bind must be one of its addresses: \
             169.254.0.9, 10.0.0.5, fe80::1"
        );
        let none = choose("v0", &own[..1], "0.0.0.0:1".parse().unwrap());
        assert_eq!(
            none.unwrap_err().to_string(),
            "Failed to find usable address for interface 'v0'; it has only link-local addresses: \
             169.254.0.9"
        );
    }
}
