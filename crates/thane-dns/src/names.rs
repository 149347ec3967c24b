//! The names that the DNS interface supports, and their meanings.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use domain::base::ToName;
use domain::base::iana::Rtype;
use domain::base::name::Label;

use crate::Name;
use crate::zone::Zone;

/// The meaning of a queried name. Strings keep their original case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum QueryName {
    /// The domain itself.
    Origin,
    /// The instances of a service, filtered by the tag unless it is empty.
    Service { name: String, tag: String },
    /// The result of a prepared query. The name is lowercase.
    Prepared(String),
    /// A node.
    Node(String),
    /// The address in the name.
    Address(IpAddr),
    /// A reverse lookup of this address.
    Reverse(IpAddr),
    /// A fixed part of the other names, such as `service.consul`. It exists, but has no records.
    Branch,
    /// A name that cannot exist.
    Nothing,
    /// A name in a different datacenter.
    OtherDatacenter(String),
    /// A name in a different domain.
    Elsewhere,
}

impl QueryName {
    /// Interprets a queried name. SRV queries may omit the `service` label. (Consul: `dns.go`,
    /// dispatch.)
    pub(crate) fn read(name: &Name, rtype: Rtype, zone: &Zone) -> Self {
        if !name.ends_with(&zone.origin) {
            return reverse(name).map_or(Self::Elsewhere, Self::Reverse);
        }
        let labels: Vec<_> = name.iter().map(text).collect();
        let labels = &labels[..labels.len() - zone.origin.label_count()];
        if labels.is_empty() {
            return Self::Origin;
        }
        let is_service = |label: &String| label.eq_ignore_ascii_case("service");
        let is_kind = |label: &String| {
            is_service(label)
                || ["node", "addr", "query"]
                    .iter()
                    .any(|kind| label.eq_ignore_ascii_case(kind))
        };
        let is_short = |label: &String| rtype == Rtype::SRV && label.starts_with('_');
        let Some(at) = labels
            .iter()
            .rposition(|label| is_kind(label) || is_short(label))
        else {
            let is_datacenter =
                matches!(labels, [label] if label.eq_ignore_ascii_case(&zone.settings.datacenter));
            return if is_datacenter {
                Self::Branch
            } else {
                Self::Nothing
            };
        };
        let (kind, before) = if is_kind(&labels[at]) {
            (labels[at].to_ascii_lowercase(), &labels[..at])
        } else {
            ("service".to_owned(), &labels[..=at])
        };
        match &labels[at + 1..] {
            [] => {}
            [datacenter] if datacenter.eq_ignore_ascii_case(&zone.settings.datacenter) => {}
            [other] => return Self::OtherDatacenter(other.to_ascii_lowercase()),
            _ => return Self::Nothing,
        }
        match (&*kind, before) {
            (_, []) => Self::Branch,
            ("node", labels) => Self::Node(labels.join(".")),
            ("query", [protocol]) if protocol.eq_ignore_ascii_case("_tcp") => Self::Branch,
            ("query", [name @ .., protocol])
                if protocol.starts_with('_')
                    && name.first().is_some_and(|label| label.starts_with('_')) =>
            {
                Self::Prepared(name.join(".")[1..].to_ascii_lowercase())
            }
            ("query", labels) => Self::Prepared(labels.join(".").to_ascii_lowercase()),
            ("addr", [digits]) => address(digits).map_or(Self::Nothing, Self::Address),
            ("addr", _) => Self::Nothing,
            (_, [name, tag]) if name.starts_with('_') && tag.starts_with('_') => {
                let tag = if tag.eq_ignore_ascii_case("_tcp") {
                    ""
                } else {
                    &tag[1..]
                };
                Self::Service {
                    name: name[1..].to_owned(),
                    tag: tag.to_owned(),
                }
            }
            (_, [tags @ .., name]) => Self::Service {
                name: name.clone(),
                tag: tags.join("."),
            },
        }
    }
}

/// Returns the label that could name a different datacenter, such as `dc2` for
/// `web.service.dc2.consul` or `dc2.consul`.
pub(crate) fn other_datacenter(name: &Name, zone: &Zone) -> Option<String> {
    match QueryName::read(name, Rtype::SRV, zone) {
        QueryName::OtherDatacenter(datacenter) => Some(datacenter),
        QueryName::Nothing if name.label_count() == zone.origin.label_count() + 1 => {
            Some(text(name.first()).to_ascii_lowercase())
        }
        _ => None,
    }
}

fn text(label: &Label) -> String {
    String::from_utf8_lossy(label.as_slice()).into_owned()
}

/// Encodes an address as the first label of an `addr` name.
pub(crate) fn digits(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    }
}

fn address(digits: &str) -> Option<IpAddr> {
    if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    match digits.len() {
        8 => u32::from_str_radix(digits, 16)
            .ok()
            .map(|bits| Ipv4Addr::from_bits(bits).into()),
        32 => u128::from_str_radix(digits, 16)
            .ok()
            .map(|bits| Ipv6Addr::from_bits(bits).into()),
        _ => None,
    }
}

/// Parses the address from a name in a reverse zone.
fn reverse(name: &Name) -> Option<IpAddr> {
    let labels: Vec<_> = name.iter().map(text).collect();
    let [digits @ .., zone, arpa, _root] = &labels[..] else {
        return None;
    };
    if !arpa.eq_ignore_ascii_case("arpa") {
        return None;
    }
    let ip: IpAddr = match &*zone.to_ascii_lowercase() {
        "in-addr" if digits.len() == 4 => {
            let digits: Vec<_> = digits.iter().rev().map(String::as_str).collect();
            digits.join(".").parse::<Ipv4Addr>().ok()?.into()
        }
        "ip6" if digits.len() == 32 => {
            let digits: String = digits.iter().rev().map(String::as_str).collect();
            address(&digits)?
        }
        _ => return None,
    };
    // Accept only the canonical reverse name of the address.
    (domain::base::Name::<Vec<u8>>::reverse_from_addr(ip)
        .ok()?
        .name_eq(name))
    .then_some(ip)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;

    #[test]
    fn each_form_of_a_name_is_understood() {
        let zone = Zone::new(Settings::default()).unwrap();
        let service = |name: &str, tag: &str| QueryName::Service {
            name: name.to_owned(),
            tag: tag.to_owned(),
        };
        let node = |name: &str| QueryName::Node(name.to_owned());
        for (name, expected) in [
            ("web.service.consul", service("web", "")),
            ("WEB.Service.DC1.Consul", service("WEB", "")),
            ("a.b.web.service.consul", service("web", "a.b")),
            ("node.web.service.consul", service("web", "node")),
            ("_web._tcp.service.consul", service("web", "")),
            ("_web._v1.service.consul", service("web", "v1")),
            ("_web._tcp.consul", service("web", "")),
            ("_web._tcp.dc1.consul", service("web", "")),
            ("_tcp.web.service.consul", service("web", "_tcp")),
            (
                "db-1.example.internal.node.consul",
                node("db-1.example.internal"),
            ),
            ("service.node.consul", node("service")),
            (
                "0A000001.addr.consul",
                QueryName::Address(IpAddr::from([10, 0, 0, 1])),
            ),
            ("+a000001.addr.consul", QueryName::Nothing),
            ("0a000001.x.addr.consul", QueryName::Nothing),
            (
                "web.service.dc2.consul",
                QueryName::OtherDatacenter("dc2".to_owned()),
            ),
            ("web.service.dc1.x.consul", QueryName::Nothing),
            (
                "A.Web.query.dc1.consul",
                QueryName::Prepared("a.web".to_owned()),
            ),
            (
                "_web._tcp.query.consul",
                QueryName::Prepared("web".to_owned()),
            ),
            ("query.service.consul", service("query", "")),
            ("_tcp.query.consul", QueryName::Branch),
            ("service.consul", QueryName::Branch),
            ("addr.dc1.consul", QueryName::Branch),
            ("DC1.consul", QueryName::Branch),
            ("web.consul", QueryName::Nothing),
            ("consul", QueryName::Origin),
            ("example.com", QueryName::Elsewhere),
            ("notconsul", QueryName::Elsewhere),
            (
                "1.0.0.10.in-addr.arpa",
                QueryName::Reverse(IpAddr::from([10, 0, 0, 1])),
            ),
            ("01.0.0.10.in-addr.arpa", QueryName::Elsewhere),
            ("0.0.10.in-addr.arpa", QueryName::Elsewhere),
        ] {
            assert_eq!(
                QueryName::read(&name.parse().unwrap(), Rtype::SRV, &zone),
                expected,
                "{name}"
            );
        }
        let plain = "_web._tcp.consul".parse().unwrap();
        assert_eq!(QueryName::read(&plain, Rtype::A, &zone), QueryName::Nothing);
    }

    #[test]
    fn every_name_on_the_way_to_another_datacenter_belongs_to_it() {
        let zone = Zone::new(Settings::default()).unwrap();
        let datacenter = |name: &str| other_datacenter(&name.parse().unwrap(), &zone);
        for name in [
            "DC2.consul",
            "service.dc2.consul",
            "_tcp.dc2.consul",
            "a.node.dc2.consul",
        ] {
            assert_eq!(datacenter(name).as_deref(), Some("dc2"), "{name}");
        }
        for name in [
            "dc1.consul",
            "service.consul",
            "web.service.consul",
            "consul",
            "dc2.example",
        ] {
            assert_eq!(datacenter(name), None, "{name}");
        }
    }

    #[test]
    fn addresses_are_read_as_they_are_written() {
        let zone = Zone::new(Settings::default()).unwrap();
        for ip in ["10.1.2.3", "fd00::1", "::"] {
            let ip: IpAddr = ip.parse().unwrap();
            let name = crate::zone::under(&digits(ip), &zone.addresses).unwrap();
            assert_eq!(
                QueryName::read(&name, Rtype::A, &zone),
                QueryName::Address(ip)
            );
            let reverse = domain::base::Name::reverse_from_addr(ip).unwrap();
            assert_eq!(
                QueryName::read(&reverse, Rtype::PTR, &zone),
                QueryName::Reverse(ip)
            );
        }
    }
}
