//! Notices when the machine loses an address that the node uses, and selects its replacement.
//!
//! The node keeps an address for as long as the machine has it, so a VPN or a new default route
//! moves nothing.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use if_addrs::Interface;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::advertise::{self, device};
use crate::sockets::{self, Sockets};

/// Time between two checks of the machine's addresses.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The node's current addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Addresses {
    pub(crate) local: SocketAddr,
    pub(crate) advertised: SocketAddr,
    /// An address in use that is gone, and has no replacement.
    pub(crate) lost: Option<IpAddr>,
}

/// How an address was chosen.
#[derive(Debug, Clone)]
pub(crate) enum Choice {
    /// The application named the address.
    Fixed,
    /// The application named an interface or a network.
    Selector(String),
    /// The node picked a private address, or the address of a machine that has only IPv6.
    Private,
}

impl From<Option<String>> for Choice {
    fn from(selector: Option<String>) -> Self {
        selector.map_or(Self::Fixed, Self::Selector)
    }
}

/// What an address is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Usage {
    Bind,
    Advertise,
    Both,
}

/// An address of this machine that the node depends on.
#[derive(Debug)]
struct Watched {
    ip: IpAddr,
    /// The device that had the address.
    device: String,
    choice: Choice,
    usage: Usage,
}

#[derive(Debug)]
pub(crate) struct AddressWatch {
    watched: Vec<Watched>,
    next_check: Instant,
    addresses: watch::Sender<Addresses>,
}

impl AddressWatch {
    /// Takes the bound and the advertised address, each with how it was chosen. The second choice
    /// is `None` by default.
    pub(crate) fn new(
        (local, bind_choice): (SocketAddr, Choice),
        (advertised, advertise_choice): (SocketAddr, Option<Choice>),
    ) -> Self {
        let mut used = match advertise_choice {
            Some(choice) => {
                vec![
                    (local.ip(), bind_choice, Usage::Bind),
                    (advertised.ip(), choice, Usage::Advertise),
                ]
            }
            None if local.ip().is_unspecified() => {
                vec![(advertised.ip(), Choice::Private, Usage::Advertise)]
            }
            None => vec![(local.ip(), bind_choice, Usage::Both)],
        };
        used.retain(|(ip, ..)| !ip.is_loopback() && !ip.is_unspecified());
        let interfaces = if used.is_empty() {
            Vec::new()
        } else {
            if_addrs::get_if_addrs().unwrap_or_default()
        };
        // An address behind NAT is on no interface, and cannot be watched.
        let watched = used.into_iter().filter_map(|(ip, choice, usage)| {
            Some(Watched {
                ip,
                device: device_with(&interfaces, ip)?.to_owned(),
                choice,
                usage,
            })
        });
        Self {
            watched: watched.collect(),
            next_check: Instant::now() + CHECK_INTERVAL,
            addresses: watch::Sender::new(Addresses {
                local,
                advertised,
                lost: None,
            }),
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Addresses> {
        self.addresses.subscribe()
    }

    /// Waits until the next check is due. Never returns if there is nothing to watch.
    pub(crate) async fn due(&self) {
        if self.watched.is_empty() {
            return std::future::pending().await;
        }
        tokio::time::sleep_until(self.next_check).await;
    }

    /// Replaces the addresses that are gone, and reopens the sockets if they were bound to one.
    /// Returns the address to advertise, if it has changed.
    pub(crate) fn check(&mut self, sockets: &mut Sockets) -> Option<SocketAddr> {
        self.next_check = Instant::now() + CHECK_INTERVAL;
        // A failure to list the interfaces says nothing about the addresses.
        let interfaces = if_addrs::get_if_addrs().ok()?;
        let before = *self.addresses.borrow();
        let mut after = Addresses {
            lost: None,
            ..before
        };
        for watched in self
            .watched
            .iter_mut()
            .filter(|it| device_with(&interfaces, it.ip).is_none())
        {
            let replacement = watched.replacement(&interfaces, advertise::default_route_ip());
            let Some(ip) =
                replacement.filter(|ip| watched.usage == Usage::Advertise || rebind(sockets, *ip))
            else {
                after.lost = Some(watched.ip);
                continue;
            };
            tracing::warn!(target: "thane::serf", kind = "address_changed", "this machine's address changed from {} to {ip}", watched.ip);
            watched.ip = ip;
            device_with(&interfaces, ip)
                .unwrap_or_default()
                .clone_into(&mut watched.device);
            if watched.usage != Usage::Bind {
                after.advertised.set_ip(ip);
            }
        }
        after.local = sockets.addr;
        self.log_loss(before.lost, after.lost, &interfaces);
        self.addresses
            .send_if_modified(|addresses| std::mem::replace(addresses, after) != after);
        (after.advertised != before.advertised).then_some(after.advertised)
    }

    fn log_loss(&self, before: Option<IpAddr>, after: Option<IpAddr>, interfaces: &[Interface]) {
        match (before, after) {
            (_, Some(ip)) if before != after => {
                let is_fixed = self
                    .watched
                    .iter()
                    .any(|it| it.ip == ip && matches!(it.choice, Choice::Fixed));
                let remedy = if is_fixed {
                    "restore the address, or configure the new one and restart"
                } else {
                    "it will announce a new address as soon as there is one"
                };
                tracing::error!(target: "thane::serf", kind = "address_lost", "the address {ip} is gone from this machine, so other members cannot reach \
                     this node; {remedy}");
            }
            (Some(ip), None) if device_with(interfaces, ip).is_some() => {
                tracing::info!(target: "thane::serf", kind = "address_back", "this machine has the address {ip} again");
            }
            _ => {}
        }
    }
}

impl Watched {
    /// Selects the address to use instead, from the same address family.
    fn replacement(
        &self,
        interfaces: &[Interface],
        default_route: Option<Ipv4Addr>,
    ) -> Option<IpAddr> {
        let mut candidates: Vec<_> = interfaces
            .iter()
            .filter(|it| it.ip().is_ipv4() == self.ip.is_ipv4())
            .cloned()
            .collect();
        match &self.choice {
            Choice::Fixed => None,
            Choice::Selector(text) => advertise::choose_of_machine(&candidates, text)
                .ok()
                .flatten(),
            Choice::Private if self.ip.is_ipv6() => {
                let routed = advertise::default_ipv6_route_ip();
                candidates.retain(|it| device(it) == self.device || Some(it.ip()) == routed);
                advertise::ipv6_only_ip(&candidates, routed)
            }
            Choice::Private => {
                // Between two leases, the only private address may be that of a bridge such as
                // docker0.
                let routed = default_route.and_then(|ip| device_with(interfaces, ip.into()));
                candidates.retain(|it| device(it) == self.device || Some(device(it)) == routed);
                advertise::private_ip(&candidates, default_route).map(IpAddr::V4)
            }
        }
    }
}

fn device_with(interfaces: &[Interface], ip: IpAddr) -> Option<&str> {
    interfaces
        .iter()
        .find(|interface| interface.ip() == ip)
        .map(device)
}

/// Moves the sockets to another address, with the same port. Returns false if that fails, as it
/// does while an IPv6 address is still tentative.
fn rebind(sockets: &mut Sockets, ip: IpAddr) -> bool {
    let opened = sockets::listen(SocketAddr::new(ip, sockets.addr.port()));
    let opened = opened
        .inspect_err(|error| tracing::debug!(target: "thane::driver", kind = "rebind", "{error}"));
    opened.map(|opened| *sockets = opened).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::advertise::tests::interface;

    #[test]
    fn a_replacement_is_selected_like_the_lost_address() {
        let bridge = interface("docker0", "172.17.0.1");
        let v6 = interface("eth0", "2001:db8::1");
        let eth = interface("eth0", "10.0.0.6");
        let wifi = interface("wlan0", "192.168.1.9");
        let selector = |text: &str| Choice::Selector(text.to_owned());
        for (case, choice, interfaces, route, expected) in [
            (
                "a new lease",
                Choice::Private,
                vec![&bridge, &eth],
                None,
                Some("10.0.0.6"),
            ),
            (
                "between two leases",
                Choice::Private,
                vec![&bridge, &v6],
                None,
                None,
            ),
            (
                "another uplink",
                Choice::Private,
                vec![&bridge, &wifi],
                Some("192.168.1.9"),
                Some("192.168.1.9"),
            ),
            (
                "an interface",
                selector("eth0"),
                vec![&wifi, &v6, &eth],
                None,
                Some("10.0.0.6"),
            ),
            (
                "an interface with only IPv6",
                selector("eth0"),
                vec![&wifi, &v6],
                None,
                None,
            ),
            (
                "a network",
                selector("10.0.0.0/8"),
                vec![&wifi, &eth],
                Some("192.168.1.9"),
                Some("10.0.0.6"),
            ),
            (
                "a configured address",
                Choice::Fixed,
                vec![&eth],
                Some("10.0.0.6"),
                None,
            ),
        ] {
            let lost = Watched {
                ip: [10, 0, 0, 5].into(),
                device: "eth0".to_owned(),
                choice,
                usage: Usage::Both,
            };
            let interfaces: Vec<Interface> = interfaces.into_iter().cloned().collect();
            let found = lost.replacement(&interfaces, route.map(|ip| ip.parse().unwrap()));
            assert_eq!(found, expected.map(|ip| ip.parse().unwrap()), "{case}");
        }
    }
}
