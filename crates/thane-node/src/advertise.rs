//! Selects the local addresses to bind to and advertise.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use if_addrs::Interface;

use crate::Error;
use crate::error::StartError;

/// Returns the default advertise IP, which is the bound IP. For a wildcard, picks a private address
/// of this machine, preferably on the interface with the default route, or the address of a machine
/// that has only IPv6. (memberlist: `net_transport.go`, `FinalAdvertiseAddr`.)
pub(crate) fn ip_for(listening: IpAddr) -> Result<IpAddr, StartError> {
    if !listening.is_unspecified() {
        return Ok(listening);
    }
    let no_address = |problem| StartError::NoAdvertiseAddress {
        bind: listening,
        problem,
    };
    let interfaces = if_addrs::get_if_addrs()
        .map_err(|error| no_address(format!("the network interfaces cannot be read ({error})")))?;
    private_ip(&interfaces, default_route_ip())
        .map(IpAddr::V4)
        .or_else(|| ipv6_only_ip(&interfaces, default_ipv6_route_ip()))
        .ok_or_else(|| {
            no_address("No private IP address found, and explicit IP not provided".to_owned())
        })
}

/// Returns the wildcard address to listen on. `0.0.0.0` would not receive what is sent to an
/// advertised IPv6 address, while `::` receives both families.
pub(crate) fn wildcard_for(advertised: IpAddr) -> IpAddr {
    let has_ipv6 =
        || if_addrs::get_if_addrs().is_ok_and(|all| all.iter().any(|it| it.ip().is_ipv6()));
    if advertised.is_ipv6() && has_ipv6() {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

/// Selects an address of this machine: `10.0.0.0/8` selects the first address in that network, and
/// `eth1` the first usable address on that interface. Returns `None` if `text` is neither a network
/// nor an interface name.
///
/// # Errors
/// If the network is malformed, or the machine has no matching address. The error lists the
/// available addresses.
pub fn machine_ip(text: &str) -> Result<Option<IpAddr>, String> {
    if text.is_empty() || text.parse::<IpAddr>().is_ok() {
        return Ok(None);
    }
    let interfaces = match if_addrs::get_if_addrs() {
        Ok(interfaces) => interfaces,
        // The string may be a host name, which can be resolved without the interface list.
        Err(_unreadable) if !text.contains('/') => return Ok(None),
        Err(error) => return Err(format!("the network interfaces cannot be read: {error}")),
    };
    choose_of_machine(&interfaces, text).map_err(|error| error.to_string())
}

/// Returns the private address that a node advertises by default, if this machine has one.
pub fn machine_private_ip() -> Option<IpAddr> {
    ip_for(Ipv4Addr::UNSPECIFIED.into())
        .ok()
        .filter(|ip| !is_public(*ip))
}

/// Returns the first address of this machine that is reachable from the internet, if it has one.
pub fn machine_public_ip() -> Option<IpAddr> {
    if_addrs::get_if_addrs()
        .ok()?
        .iter()
        .map(Interface::ip)
        .find(|ip| is_public(*ip))
}

pub(crate) fn choose_of_machine(
    interfaces: &[Interface],
    text: &str,
) -> Result<Option<IpAddr>, Error> {
    if let Some((network, prefix)) = text.split_once('/') {
        let advice = "use CIDR notation, such as 10.0.0.0/8 or fd00::/8";
        let wrong = || Error::invalid(format!("{text} is not a valid network; {advice}"));
        let network: IpAddr = network.parse().map_err(|_no_ip| wrong())?;
        let bits = if network.is_ipv4() { 32 } else { 128 };
        let prefix: u32 = prefix
            .parse()
            .ok()
            .filter(|prefix| *prefix <= bits)
            .ok_or_else(wrong)?;
        let own = || interfaces.iter().map(Interface::ip);
        return own()
            .find(|ip| is_within(*ip, network, prefix))
            .map(Some)
            .ok_or_else(|| {
                let list = own()
                    .map(|ip| ip.to_string())
                    .collect::<Vec<_>>()
                    .join(", ");
                Error::not_found(format!(
                    "this machine has no address in {text}; its addresses are {list}"
                ))
            });
    }
    if !interfaces.iter().any(|interface| is_on(interface, text)) {
        return Ok(None);
    }
    choose_on_interface(interfaces, text, (Ipv4Addr::UNSPECIFIED, 0).into())
        .map(|addr| Some(addr.ip()))
}

/// The device name of an interface. The system may report an address label instead, such as
/// `eth0:1`.
pub(crate) fn device(interface: &Interface) -> &str {
    interface.name.split(':').next().unwrap_or_default()
}

/// Whether `name` matches the address's label or its device.
fn is_on(interface: &Interface, name: &str) -> bool {
    interface.name == name || device(interface) == name
}

/// Whether `ip` is in the network `network/prefix`.
fn is_within(ip: IpAddr, network: IpAddr, prefix: u32) -> bool {
    match (ip, network) {
        (IpAddr::V4(ip), IpAddr::V4(network)) => {
            let differing = ip.to_bits() ^ network.to_bits();
            differing.checked_shr(32 - prefix).unwrap_or(0) == 0
        }
        (IpAddr::V6(ip), IpAddr::V6(network)) => {
            let differing = ip.to_bits() ^ network.to_bits();
            differing.checked_shr(128 - prefix).unwrap_or(0) == 0
        }
        _ => false,
    }
}

pub(crate) fn private_ip(
    interfaces: &[Interface],
    default_route: Option<Ipv4Addr>,
) -> Option<Ipv4Addr> {
    let candidates = || {
        interfaces
            .iter()
            .filter(|interface| !interface.is_loopback())
            .filter_map(|interface| match interface.ip() {
                IpAddr::V4(ip) if is_private(ip) => Some((interface, ip)),
                _ => None,
            })
    };
    // Prefer the default route's source address. That may be public, so fall back to another
    // address on the same interface.
    let interface = default_route
        .and_then(|route| {
            interfaces
                .iter()
                .find(|interface| interface.ip() == IpAddr::V4(route))
        })
        .map(device);
    candidates()
        .find(|(_, ip)| Some(*ip) == default_route)
        .or_else(|| candidates().find(|(candidate, _)| Some(device(candidate)) == interface))
        .or_else(|| candidates().find(|(candidate, _)| !is_bridge(candidate)))
        .or_else(|| candidates().next())
        .map(|(_, ip)| ip)
}

/// Whether this interface is a bridge for local containers or virtual machines. It has the same
/// address on every host.
fn is_bridge(interface: &Interface) -> bool {
    const PREFIXES: [&str; 9] = [
        "docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr", "incusbr", "vboxnet",
    ];
    PREFIXES
        .iter()
        .any(|prefix| interface.name.starts_with(prefix))
}

/// Returns the name of the bridge that has this address, unless the machine's default route uses
/// it.
pub(crate) fn bridge_with(ip: IpAddr) -> Option<String> {
    let interfaces = if_addrs::get_if_addrs().ok()?;
    let bridge = interfaces
        .into_iter()
        .find(|interface| interface.ip() == ip && is_bridge(interface))?;
    (default_route_ip().map(IpAddr::V4) != Some(ip)).then_some(bridge.name)
}

/// Returns the address to advertise in place of a bridge's, given the source address for each seed
/// on another machine. Returns an error if the seeds are reached only from a public address.
pub(crate) fn instead_of_bridge(
    bridge: &str,
    ip: IpAddr,
    sources: &[IpAddr],
) -> Result<IpAddr, String> {
    let private = sources
        .iter()
        .find(|source| matches!(source, IpAddr::V4(source) if is_private(*source)));
    match (private, sources.first()) {
        (Some(source), _) => Ok(*source),
        (None, Some(source)) => Err(format!(
            "the only private address, {ip}, is on the local bridge {bridge}, and the seeds are \
             reached from {source}"
        )),
        (None, None) => {
            tracing::warn!(target: "thane::serf", kind = "bridge_advertised", "advertising {ip}, which is on the local bridge {bridge}; other machines cannot \
                 reach it, so set the address to advertise (-advertise)");
            Ok(ip)
        }
    }
}

/// The source address of the route to a destination. Nothing is sent: connecting a UDP socket only
/// consults the routing table.
pub(crate) fn source_for(destination: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if destination.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}

/// Selects the address of a machine that can be reached only over IPv6. It may be global, as it is
/// for most pods.
pub(crate) fn ipv6_only_ip(
    interfaces: &[Interface],
    default_route: Option<IpAddr>,
) -> Option<IpAddr> {
    let usable = || {
        interfaces
            .iter()
            .map(Interface::ip)
            .filter(|ip| !ip.is_loopback() && !is_link_local(*ip))
    };
    if usable().any(|ip| ip.is_ipv4()) {
        return None;
    }
    usable()
        .find(|ip| Some(*ip) == default_route)
        .or_else(|| usable().next())
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Whether `ip` is forwardable but not global according to RFC 6890: private use, shared (carrier
/// NAT) or benchmarking.
fn is_private(ip: Ipv4Addr) -> bool {
    let [a, b, ..] = ip.octets();
    ip.is_private() || (a == 100 && (64..128).contains(&b)) || (a == 198 && (b & !1) == 18)
}

/// Whether this address is reachable from the internet.
pub(crate) fn is_public(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            !(is_private(ip)
                || ip.is_loopback()
                || ip.is_link_local()
                || ip.is_documentation()
                || ip.is_unspecified())
        }
        IpAddr::V6(ip) => {
            !(ip.is_loopback()
                || ip.is_unicast_link_local()
                || ip.is_unique_local()
                || ip.is_unspecified())
        }
    }
}

/// The source address of the default route. The destination is a documentation address (RFC 5737),
/// which matches only a default route.
pub(crate) fn default_route_ip() -> Option<Ipv4Addr> {
    match source_for((Ipv4Addr::new(192, 0, 2, 1), 9).into())? {
        IpAddr::V4(ip) => Some(ip),
        IpAddr::V6(_) => None,
    }
}

/// Like [`default_route_ip`], but for IPv6 (RFC 3849).
pub(crate) fn default_ipv6_route_ip() -> Option<IpAddr> {
    source_for((Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1), 9).into())
}

/// Returns the address to bind to on the named interface. For `0.0.0.0` this is the interface's
/// first usable address. Otherwise it is `bind`, which must belong to the interface. (Serf:
/// `agent/command.go`, setupAgent.)
pub(crate) fn on_interface(name: &str, bind: SocketAddr) -> Result<SocketAddr, StartError> {
    let failed = |problem| StartError::Interface {
        interface: name.to_owned(),
        problem,
    };
    let interfaces = if_addrs::get_if_addrs()
        .map_err(|error| failed(format!("the network interfaces cannot be read: {error}")))?;
    choose_on_interface(&interfaces, name, bind).map_err(|error| failed(error.to_string()))
}

fn choose_on_interface(
    interfaces: &[Interface],
    name: &str,
    bind: SocketAddr,
) -> Result<SocketAddr, Error> {
    let own: Vec<_> = interfaces
        .iter()
        .filter(|interface| is_on(interface, name))
        .map(Interface::ip)
        .collect();
    if own.is_empty() {
        let mut names: Vec<_> = interfaces.iter().map(device).collect();
        names.sort_unstable();
        names.dedup();
        let names = names.join(", ");
        return Err(Error::invalid(format!(
            "Invalid network interface: no interface '{name}' with an address; available \
             interfaces: {names}"
        )));
    }
    if bind.ip() != IpAddr::V4(Ipv4Addr::UNSPECIFIED) {
        return if own.contains(&bind.ip()) {
            Ok(bind)
        } else {
            let list = own
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(", ");
            Err(Error::invalid(format!(
                "Interface '{name}' has no '{}' address; it has {list}",
                bind.ip()
            )))
        };
    }
    let usable = own.iter().find(|ip| !is_link_local(**ip));
    usable
        .map(|ip| SocketAddr::new(*ip, bind.port()))
        .ok_or_else(|| {
            Error::not_found(format!(
                "Failed to find usable address for interface '{name}': it has only link-local \
             addresses; choose one with Builder::bind"
            ))
        })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn interface(name: &str, ip: &str) -> Interface {
        let addr = match ip.parse().unwrap() {
            IpAddr::V4(ip) => if_addrs::IfAddr::V4(if_addrs::Ifv4Addr {
                ip,
                netmask: Ipv4Addr::new(255, 255, 255, 0),
                prefixlen: 24,
                broadcast: None,
            }),
            IpAddr::V6(ip) => if_addrs::IfAddr::V6(if_addrs::Ifv6Addr {
                ip,
                netmask: Ipv6Addr::UNSPECIFIED,
                prefixlen: 64,
                broadcast: None,
            }),
        };
        Interface {
            name: name.to_owned(),
            addr,
            index: None,
            oper_status: if_addrs::IfOperStatus::Up,
            is_p2p: false,
            mac_addr: None,
        }
    }

    #[test]
    fn a_private_address_is_chosen_near_the_default_route() {
        let lo = interface("lo", "127.0.0.1");
        let docker = interface("docker0", "172.17.0.1");
        let eth = interface("eth0", "10.1.2.3");
        let public = interface("eth0", "203.0.113.9");
        let v6 = interface("eth0", "2001:db8::1");
        let ip = |text: &str| Some(text.parse::<Ipv4Addr>().unwrap());
        for (case, interfaces, route, chosen) in [
            (
                "the default route takes precedence",
                vec![&lo, &docker, &eth],
                ip("10.1.2.3"),
                ip("10.1.2.3"),
            ),
            (
                "without a default route, a bridge comes last",
                vec![&lo, &docker, &eth],
                None,
                ip("10.1.2.3"),
            ),
            (
                "only a bridge",
                vec![&lo, &docker, &public],
                ip("203.0.113.9"),
                ip("172.17.0.1"),
            ),
            (
                "public route, private on the same interface",
                vec![&docker, &public, &eth],
                ip("203.0.113.9"),
                ip("10.1.2.3"),
            ),
            (
                "only public",
                vec![&lo, &public, &v6],
                ip("203.0.113.9"),
                None,
            ),
            ("only loopback", vec![&lo], None, None),
        ] {
            let interfaces: Vec<Interface> = interfaces.into_iter().cloned().collect();
            assert_eq!(private_ip(&interfaces, route), chosen, "{case}");
        }
    }

    #[test]
    fn a_bridge_is_advertised_only_if_it_leads_to_the_seeds_or_there_are_none() {
        let [bridge, other_bridge, public] =
            ["172.17.0.1", "172.18.0.1", "203.0.113.9"].map(|ip| ip.parse().unwrap());
        assert_eq!(instead_of_bridge("docker0", bridge, &[]), Ok(bridge));
        assert_eq!(
            instead_of_bridge("docker0", bridge, &[public, other_bridge]),
            Ok(other_bridge)
        );
        let problem = instead_of_bridge("docker0", bridge, &[public]).unwrap_err();
        assert!(
            problem.contains("docker0") && problem.contains("203.0.113.9"),
            "{problem}"
        );
    }

    #[test]
    fn private_is_what_rfc_6890_forwards_and_does_not_call_global() {
        for (ip, private) in [
            ("10.0.0.1", true),
            ("172.31.255.255", true),
            ("172.32.0.1", false),
            ("192.168.1.1", true),
            ("100.64.0.1", true),
            ("100.128.0.1", false),
            ("198.19.0.1", true),
            ("198.20.0.1", false),
            ("169.254.1.1", false),
            ("127.0.0.1", false),
            ("8.8.8.8", false),
        ] {
            assert_eq!(is_private(ip.parse().unwrap()), private, "{ip}");
        }
    }

    #[test]
    fn only_addresses_of_the_internet_are_public() {
        for (ip, public) in [
            ("8.8.8.8", true),
            ("2606:4700::1", true),
            ("10.0.0.1", false),
            ("127.0.0.1", false),
            ("169.254.0.1", false),
            ("::1", false),
            ("fe80::1", false),
            ("fd00::1", false),
        ] {
            assert_eq!(is_public(ip.parse().unwrap()), public, "{ip}");
        }
    }

    #[test]
    fn an_interface_gives_its_first_usable_address_or_checks_ours() {
        let interfaces = [
            interface("lo", "127.0.0.1"),
            interface("eth0", "fe80::1"),
            interface("eth0", "10.1.2.3"),
            interface("bad0", "169.254.3.4"),
            interface("eth2:1", "10.7.0.1"),
            interface("eth2:2", "10.7.0.2"),
        ];
        let choose =
            |name: &str, bind: &str| choose_on_interface(&interfaces, name, bind.parse().unwrap());
        assert_eq!(
            choose("eth0", "0.0.0.0:7"),
            Ok("10.1.2.3:7".parse().unwrap())
        );
        assert_eq!(
            choose("lo", "127.0.0.1:7"),
            Ok("127.0.0.1:7".parse().unwrap())
        );
        assert_eq!(
            choose("eth2", "0.0.0.0:7"),
            Ok("10.7.0.1:7".parse().unwrap()),
            "a label is not an interface name"
        );
        assert_eq!(
            choose("eth2:2", "0.0.0.0:7"),
            Ok("10.7.0.2:7".parse().unwrap())
        );
        for (name, bind, part) in [
            (
                "eth0",
                "127.0.0.1:7",
                "Interface 'eth0' has no '127.0.0.1' address",
            ),
            (
                "bad0",
                "0.0.0.0:7",
                "Failed to find usable address for interface 'bad0'",
            ),
            (
                "eth9",
                "0.0.0.0:7",
                "available interfaces: bad0, eth0, eth2, lo",
            ),
        ] {
            let problem = choose(name, bind);
            assert!(
                problem
                    .as_ref()
                    .is_err_and(|problem| problem.message().contains(part)),
                "{name}: {problem:?}"
            );
        }
    }

    #[test]
    fn a_network_or_an_interface_chooses_an_address_of_the_machine() {
        let interfaces = [
            interface("lo", "127.0.0.1"),
            interface("eth0", "fe80::1"),
            interface("eth0", "10.1.2.3"),
            interface("eth1", "192.168.7.9"),
            interface("eth1", "fd00::9"),
        ];
        let ip = |text: &str| Ok(Some(text.parse().unwrap()));
        for (text, expected) in [
            ("10.0.0.0/8", ip("10.1.2.3")),
            ("192.168.7.0/24", ip("192.168.7.9")),
            ("192.168.7.9/32", ip("192.168.7.9")),
            ("0.0.0.0/0", ip("127.0.0.1")),
            ("fd00::/8", ip("fd00::9")),
            ("::/0", ip("fe80::1")),
            ("eth1", ip("192.168.7.9")),
            ("eth0", ip("10.1.2.3")),
            ("web-1", Ok(None)),
            ("web-1.example", Ok(None)),
        ] {
            assert_eq!(choose_of_machine(&interfaces, text), expected, "{text}");
        }
        for (text, part) in [
            (
                "192.168.8.0/24",
                "this machine has no address in 192.168.8.0/24; its addresses are 127.0.0.1, \
                 fe80::1",
            ),
            (
                "10.0.0.0/33",
                "is not a valid network; use CIDR notation, such as 10.0.0.0/8",
            ),
            ("fd00::/129", "is not a valid network"),
            ("web/8", "is not a valid network"),
            ("10.0.0.0/", "is not a valid network"),
        ] {
            let problem = choose_of_machine(&interfaces, text);
            assert!(
                problem
                    .as_ref()
                    .is_err_and(|problem| problem.message().contains(part)),
                "{text}: {problem:?}"
            );
        }
        assert_eq!(
            machine_ip("10.0.0.1"),
            Ok(None),
            "an IP address does not select an interface"
        );
    }

    #[test]
    fn a_specific_address_is_announced_as_it_is() {
        let own: IpAddr = "127.0.0.1".parse().unwrap();
        assert_eq!(ip_for(own).unwrap(), own);
    }

    #[test]
    fn an_ipv6_address_is_chosen_only_on_a_machine_without_ipv4() {
        for (case, addresses, route, chosen) in [
            (
                "unique local",
                "127.0.0.1 ::1 fe80::1 fd00::5",
                None,
                Some("fd00::5"),
            ),
            (
                "global, with IPv4 for egress",
                "169.254.172.2 2001:db8::5",
                None,
                Some("2001:db8::5"),
            ),
            (
                "the default route",
                "fd00::1 2001:db8::5",
                Some("2001:db8::5"),
                Some("2001:db8::5"),
            ),
            ("public IPv4", "203.0.113.9 2001:db8::5", None, None),
            ("only link-local", "::1 fe80::1", Some("fe80::1"), None),
        ] {
            let interfaces: Vec<_> = addresses
                .split(' ')
                .map(|ip| interface("eth0", ip))
                .collect();
            let [route, chosen] = [route, chosen].map(|ip| ip.map(|ip| ip.parse().unwrap()));
            assert_eq!(ipv6_only_ip(&interfaces, route), chosen, "{case}");
        }
    }
}
