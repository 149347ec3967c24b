//! Support for members on several networks, although the wire format carries only one address.
//!
//! A member announces one address, but a machine often has more: a private address for its own
//! datacenter, a public address for the others, and one that only containers can reach. A member
//! can therefore list its networks, with its address on each, in a tag ([`NETWORKS_TAG`]). Members
//! on a network with the same name use the listed address. All other members, including Serf
//! agents, use the announced address. Networks are identified by name rather than by address range,
//! because the same private ranges are reused in many places.
//!
//! A node on several networks omits its address from pings, so that acks return along the path the
//! ping took. (memberlist: `net.go`, handlePing.)

use std::net::{IpAddr, SocketAddr};

use thane_wire::tags::{self, Tags};

/// The tag in which a member lists its networks: `lan=10.0.0.5:7946,wan=203.0.113.5:7946`.
///
/// You can set it on a Serf agent as an ordinary tag, but Serf ignores it on other members.
pub const NETWORKS_TAG: &str = "thane_networks";

/// Maximum number of networks per member. More would not fit in its tags.
pub const NETWORKS_MAX: usize = 16;

/// Maximum length of a network name, in bytes.
pub const NETWORK_NAME_BYTES_MAX: usize = 32;

/// A network that this node is on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// The network's name, which must be the same on all of its members: 1 to
    /// [`NETWORK_NAME_BYTES_MAX`] letters, digits, dots, dashes and underscores.
    pub name: String,
    /// This node's address on the network. The IP must not be unspecified, and the port must not be 0.
    pub addr: SocketAddr,
}

impl Network {
    /// Returns whether a string is a valid network name.
    pub fn is_name(text: &str) -> bool {
        (1..=NETWORK_NAME_BYTES_MAX).contains(&text.len())
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    }
}

/// Returns the tags that a node announces: `tags`, plus the networks tag if it has any networks.
/// The generated tag overrides one that was set by hand.
pub fn announced_tags(tags: &Tags, networks: &[Network]) -> Tags {
    let mut tags = tags.clone();
    if !networks.is_empty() {
        let entries: Vec<_> = networks
            .iter()
            .map(|network| format!("{}={}", network.name, network.addr))
            .collect();
        tags.insert(NETWORKS_TAG.to_owned(), entries.join(","));
    }
    tags
}

/// Returns the first of this node's networks on which a member with these tags has a usable
/// address, along with that address.
pub(crate) fn route<'a>(own: &'a [Network], meta: &[u8]) -> Option<(&'a str, SocketAddr)> {
    if own.is_empty() {
        return None;
    }
    let theirs = str::from_utf8(tags::raw_value(meta, NETWORKS_TAG)?).ok()?;
    let theirs = || {
        theirs
            .split(',')
            .take(NETWORKS_MAX)
            .filter_map(|entry| entry.split_once('='))
    };
    own.iter().find_map(|network| {
        let (_name, addr) = theirs().find(|(name, _addr)| *name == network.name)?;
        let addr: SocketAddr = addr.parse().ok()?;
        let addr = SocketAddr::new(addr.ip().to_canonical(), addr.port());
        is_reachable(addr).then_some((&*network.name, addr))
    })
}

/// Returns the network and address that the member with the encoded tags `from` uses to reach the
/// member with the tags `to`. The network is the first one in the sender's list that both members
/// are on, if any.
pub fn shared_network(from: &[u8], to: &[u8]) -> Option<(String, SocketAddr)> {
    let own = str::from_utf8(tags::raw_value(from, NETWORKS_TAG)?).ok()?;
    let own = own.split(',').take(NETWORKS_MAX).filter_map(|entry| {
        let (name, addr) = entry.split_once('=')?;
        Some(Network {
            name: name.to_owned(),
            addr: addr.parse().ok()?,
        })
    });
    let own: Vec<_> = own.collect();
    route(&own, to).map(|(name, addr)| (name.to_owned(), addr))
}

/// Returns whether an address identifies a single host. Accepts both forms of an IPv4 address.
pub(crate) fn is_reachable(addr: SocketAddr) -> bool {
    let ip = addr.ip().to_canonical();
    let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    addr.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && !is_broadcast
}

#[cfg(test)]
mod tests {
    use super::*;

    fn networks(list: &[(&str, &str)]) -> Vec<Network> {
        let network = |(name, addr): &(&str, &str)| Network {
            name: (*name).to_owned(),
            addr: addr.parse().unwrap(),
        };
        list.iter().map(network).collect()
    }

    fn meta(text: &str) -> Vec<u8> {
        tags::encode(&Tags::from([(NETWORKS_TAG.to_owned(), text.to_owned())]))
    }

    #[test]
    fn a_member_is_reached_on_the_first_of_our_networks_that_it_is_on() {
        let own = networks(&[("lan", "10.0.0.1:1"), ("wan", "203.0.113.1:1")]);
        for (theirs, expected) in [
            (
                "wan=203.0.113.2:7,lan=10.0.0.2:7",
                Some(("lan", "10.0.0.2:7")),
            ),
            ("wan=203.0.113.2:7", Some(("wan", "203.0.113.2:7"))),
            ("lan=[fd00::2]:7", Some(("lan", "[fd00::2]:7"))),
            ("lan=[::ffff:10.0.0.2]:7", Some(("lan", "10.0.0.2:7"))),
            ("LAN=10.0.0.2:7", None),
            ("storage=10.9.0.2:7", None),
            // An unspecified address is unusable, so the next network is used.
            (
                "lan=0.0.0.0:7,wan=203.0.113.2:7",
                Some(("wan", "203.0.113.2:7")),
            ),
            ("lan=10.0.0.2:0", None),
            ("lan=224.0.0.1:7", None),
            ("lan=255.255.255.255:7", None),
            (
                "lan=[::ffff:0.0.0.0]:7,wan=203.0.113.2:7",
                Some(("wan", "203.0.113.2:7")),
            ),
            ("lan=[::ffff:224.0.0.1]:7", None),
            ("lan=[::ffff:255.255.255.255]:7", None),
            ("lan=web-1:7", None),
            ("lan", None),
            ("", None),
            (",,=,==", None),
        ] {
            let expected = expected.map(|(name, addr)| (name, addr.parse().unwrap()));
            assert_eq!(route(&own, &meta(theirs)), expected, "{theirs}");
            assert_eq!(route(&[], &meta(theirs)), None, "{theirs}");
        }
        assert_eq!(
            route(&own, b"web"),
            None,
            "protocol 2 metadata has only a role"
        );
        assert_eq!(route(&own, &[]), None);
        let many = "x=10.0.0.9:7,".repeat(NETWORKS_MAX) + "lan=10.0.0.2:7";
        assert_eq!(
            route(&own, &meta(&many)),
            None,
            "networks beyond the limit are ignored"
        );
    }

    #[test]
    fn the_networks_tag_lists_all_networks_and_round_trips() {
        let own = networks(&[("lan", "10.0.0.1:7946"), ("six", "[fd00::1]:7946")]);
        let tags = announced_tags(&Tags::from([("role".to_owned(), "web".to_owned())]), &own);
        assert_eq!(tags[NETWORKS_TAG], "lan=10.0.0.1:7946,six=[fd00::1]:7946");
        assert_eq!(tags["role"], "web");
        let encoded = tags::encode(&tags);
        for network in &own {
            let found = route(std::slice::from_ref(network), &encoded);
            assert_eq!(found, Some((&*network.name, network.addr)));
        }
        let other = meta("six=[fd00::2]:7,lan=10.0.0.2:7");
        let found = shared_network(&encoded, &other);
        assert_eq!(
            found,
            Some(("lan".to_owned(), "10.0.0.2:7".parse().unwrap()))
        );
        assert_eq!(shared_network(&[], &other), None);
        assert_eq!(shared_network(&encoded, &meta("dmz=10.0.0.2:7")), None);
        assert_eq!(
            announced_tags(&tags, &[]),
            tags,
            "a tag that was set manually is kept"
        );
    }

    #[test]
    fn names_are_short_and_plain() {
        for (name, good) in [
            ("lan", true),
            ("eu-west_1.b", true),
            ("", false),
            ("a b", false),
            ("a=b", false),
            ("ü", false),
        ] {
            assert_eq!(Network::is_name(name), good, "{name}");
        }
        assert!(!Network::is_name(&"x".repeat(NETWORK_NAME_BYTES_MAX + 1)));
    }
}
