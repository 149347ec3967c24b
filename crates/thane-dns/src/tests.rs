//! Tests with encoded queries and responses.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use domain::base::iana::{Class, Opcode, Rcode, Rtype};
use domain::base::name::ParsedName;
use domain::base::{Message, MessageBuilder};
use domain::rdata::{A, AllRecordData, Srv};
use proptest::prelude::*;
use thane::services::{Check, Health, Index, NodeRecord, Service, ServiceAddress, Weights};

use super::*;

/// Maximum size of a response to a query without EDNS.
const PACKET_BYTES: usize = 512;

fn zone(settings: Settings) -> Zone {
    Zone::new(Settings {
        node: "a".to_owned(),
        ..settings
    })
    .unwrap()
}

fn question(name: &str, rtype: Rtype, edns: Option<u16>) -> Vec<u8> {
    let mut message = MessageBuilder::new_vec();
    message.header_mut().set_id(7);
    let mut message = message.question();
    message
        .push((name.parse::<Name>().unwrap(), rtype))
        .unwrap();
    let mut message = message.additional();
    if let Some(size) = edns {
        message
            .opt(|opt| {
                opt.set_udp_payload_size(size);
                Ok(())
            })
            .unwrap();
    }
    message.finish()
}

fn service(id: &str, name: &str, address: &str, port: i64) -> Service {
    let id = id.to_owned();
    let name = name.to_owned();
    let address = address.to_owned();
    Service {
        id,
        name,
        address,
        port,
        ..Service::default()
    }
}

fn node(name: &str, address: &str, services: Vec<Service>) -> (String, NodeRecord, Vec<Service>) {
    let record = NodeRecord {
        address: address.to_owned(),
        ..NodeRecord::default()
    };
    (name.to_owned(), record, services)
}

/// Formats the records of a response as text, with the additional host records last.
fn records(index: &Index, zone: &Zone, name: &str, rtype: Rtype) -> Vec<String> {
    let answer = answer(&question(name, rtype, None), index, zone, Transport::Tcp, 0).unwrap();
    let message = Message::from_octets(answer).unwrap();
    let (_, answers, authority, additional) = message.sections().unwrap();
    let all = answers.chain(authority).chain(additional).map(|record| {
        let record = record.unwrap();
        let record = record
            .to_any_record::<AllRecordData<_, ParsedName<_>>>()
            .unwrap();
        format!("{} {} {}", record.owner(), record.rtype(), record.data())
    });
    all.collect()
}

#[test]
fn weights_depend_on_health_and_fit_into_a_record() {
    let with = |id: &str, health, passing, warning| Service {
        weights: Weights { passing, warning },
        checks: vec![Check {
            health,
            ..Check::default()
        }],
        ..service(id, "web", &format!("10.0.0.{id}"), 1)
    };
    let services = vec![
        with("1", Health::Passing, 70_000, 5),
        with("2", Health::Warning, 10, 0),
        with("3", Health::Critical, 10, 10),
    ];
    let index = Index::of([node("a", "10.0.0.9", services)]);
    let weights = |only_passing| -> Vec<u16> {
        let zone = zone(Settings {
            only_passing,
            ..Settings::default()
        });
        let question = question("web.service.consul", Rtype::SRV, None);
        let answer = answer(&question, &index, &zone, Transport::Udp, 0).unwrap();
        let message = Message::from_octets(answer).unwrap();
        message
            .answer()
            .unwrap()
            .limit_to::<Srv<_>>()
            .map(|record| record.unwrap().data().weight())
            .collect()
    };
    assert_eq!(weights(false), [u16::MAX, 0]);
    assert_eq!(weights(true), [u16::MAX]);
}

#[test]
fn tagged_addresses_replace_the_main_address_in_their_family() {
    for (main, tagged, expected) in [
        (
            "10.0.0.1",
            &[("lan_ipv4", "10.0.0.2"), ("lan_ipv6", "fd00::2")][..],
            ["A 10.0.0.2", "AAAA fd00::2"],
        ),
        (
            "",
            &[("lan_ipv6", "fd00::2"), ("wan_ipv4", "192.0.2.1")],
            ["A 10.0.0.9", "AAAA fd00::2"],
        ),
        (
            "fd00::1",
            &[("lan_ipv4", "10.0.0.2")],
            ["A 10.0.0.2", "AAAA fd00::1"],
        ),
        (
            "web.example",
            &[("lan_ipv6", "fd00::2")],
            ["CNAME web.example.", "AAAA fd00::2"],
        ),
    ] {
        let mut web = service("web", "web", main, 80);
        for (name, address) in tagged {
            web.tagged_addresses.insert(
                name.to_string(),
                ServiceAddress {
                    address: address.to_string(),
                    port: 80,
                },
            );
        }
        let index = Index::of([node("a", "10.0.0.9", vec![web])]);
        for (rtype, record) in [Rtype::A, Rtype::AAAA].into_iter().zip(expected) {
            let found = records(
                &index,
                &zone(Settings::default()),
                "web.service.consul",
                rtype,
            );
            assert!(
                matches!(&found[..], [only] if only.ends_with(record)),
                "{main}: {found:?}"
            );
        }
    }
}

#[test]
fn each_address_has_one_target() {
    let services = vec![
        service("own", "web", "10.0.0.1", 1),
        service("port", "web", "10.0.0.1", 2),
        service("node", "web", "", 3),
        service("same", "web", "10.0.0.9", 4),
        service("twin", "web", "10.0.0.9", 4),
    ];
    // This name is not valid in DNS.
    let other = node("a..b", "10.0.0.8", vec![service("other", "web", "", 5)]);
    let index = Index::of([node("db-1.internal", "10.0.0.9", services), other]);
    assert_eq!(
        records(
            &index,
            &zone(Settings::default()),
            "web.service.consul",
            Rtype::SRV
        ),
        [
            "web.service.consul SRV 1 1 5 0a000008.addr.dc1.consul",
            "web.service.consul SRV 1 1 3 db-1.internal.node.dc1.consul",
            "web.service.consul SRV 1 1 1 0a000001.addr.dc1.consul",
            "web.service.consul SRV 1 1 2 0a000001.addr.dc1.consul",
            "web.service.consul SRV 1 1 4 db-1.internal.node.dc1.consul",
            "0a000008.addr.dc1.consul A 10.0.0.8",
            "db-1.internal.node.dc1.consul A 10.0.0.9",
            "0a000001.addr.dc1.consul A 10.0.0.1",
        ]
    );
    let found = records(
        &index,
        &zone(Settings::default()),
        "DB-1.internal.node.consul",
        Rtype::A,
    );
    assert_eq!(found, ["DB-1.internal.node.consul A 10.0.0.9"]);
}

#[test]
fn host_names_of_this_domain_are_followed_and_circles_end() {
    let services = vec![
        service("1", "web", "db.service.consul", 1),
        service("2", "db", "", 2),
        service("3", "loop", "loop.service.consul", 3),
    ];
    let index = Index::of([node("a", "10.0.0.9", services)]);
    let zone = zone(Settings::default());
    let found = records(&index, &zone, "web.service.consul", Rtype::A);
    assert_eq!(
        found,
        [
            "web.service.consul CNAME db.service.consul.",
            "db.service.consul A 10.0.0.9"
        ]
    );
    let found = records(&index, &zone, "web.service.consul", Rtype::SRV);
    assert_eq!(
        found,
        [
            "web.service.consul SRV 1 1 1 db.service.consul",
            "db.service.consul A 10.0.0.9"
        ]
    );
    for rtype in [Rtype::A, Rtype::SRV, Rtype::ANY] {
        assert_eq!(
            records(&index, &zone, "loop.service.consul", rtype).len(),
            1
        );
    }
}

#[test]
fn only_a_name_with_nothing_below_it_is_denied() {
    let tagged = |name: &str, tag: &str, health| Service {
        tags: vec![tag.to_owned()],
        checks: vec![Check {
            health,
            ..Check::default()
        }],
        ..service(name, name, "", 1)
    };
    let services = vec![
        tagged("web", "v1.2", Health::Passing),
        tagged("api", "blue", Health::Passing),
        tagged("down", "red.x", Health::Critical),
    ];
    let index = Index::of([node("db.rack.example", "10.0.0.9", services)]);
    let zone = zone(Settings::default());
    let outcome = |name: &str, rtype| {
        let question = question(&format!("{name}.consul"), rtype, None);
        let message =
            Message::from_octets(answer(&question, &index, &zone, Transport::Udp, 0).unwrap())
                .unwrap();
        let counts = message.header_counts();
        (message.header().rcode(), counts.ancount(), counts.nscount())
    };
    let branches = "service node addr DC1 service.dc1 node.dc1 addr.dc1 _tcp.service \
                    _tcp.service.dc1 _tcp _tcp.dc1 _blue.service _blue 2.web.service example.node \
                    RACK.example.node.dc1";
    let missing = "web none.service _green.service 1.web.service x.down.service ample.node \
                   rack.node _none._tcp x.addr";
    for rtype in [Rtype::A, Rtype::NS, Rtype::SRV] {
        for name in branches.split_whitespace() {
            assert_eq!(
                outcome(name, rtype),
                (Rcode::NOERROR, 0, 1),
                "{name} {rtype}"
            );
        }
        for name in missing.split_whitespace() {
            assert_eq!(
                outcome(name, rtype),
                (Rcode::NXDOMAIN, 0, 1),
                "{name} {rtype}"
            );
        }
    }
    assert_eq!(
        outcome("_web._tcp", Rtype::A),
        (Rcode::NOERROR, 0, 1),
        "the name has SRV records"
    );
}

#[test]
fn resolving_the_targets_of_a_large_service_takes_bounded_work() {
    const COUNT: usize = 1000;
    let front = (0..COUNT).map(|id| {
        service(
            &format!("f{id}"),
            "front",
            &format!("t{id}.back.service.consul"),
            1,
        )
    });
    let back = (0..COUNT).map(|id| Service {
        tags: vec![format!("t{id}")],
        ..service(&format!("b{id}"), "back", "", 1)
    });
    let index = Index::of([node("a", "10.0.0.9", front.chain(back).collect())]);
    let found = records(
        &index,
        &zone(Settings::default()),
        "front.service.consul",
        Rtype::SRV,
    );
    let resolved = found
        .iter()
        .filter(|record| record.ends_with(" A 10.0.0.9"))
        .count();
    assert_eq!((found.len() - resolved, resolved), (COUNT, 20));
}

#[test]
fn metadata_is_served_as_parsable_txt_records() {
    let meta = [
        (" a=b", "c`d"),
        ("rfc1035-spf", "v=spf1"),
        ("long", &"x".repeat(300)),
    ];
    let meta = meta
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into();
    let record = NodeRecord {
        address: "fd00::1".to_owned(),
        meta,
        ..NodeRecord::default()
    };
    let index = Index::of([("a".to_owned(), record, Vec::new())]);
    let found = records(
        &index,
        &zone(Settings::default()),
        "a.node.consul",
        Rtype::ANY,
    );
    let long = format!(
        "a.node.consul TXT \"long={}\" \"{}\"",
        "x".repeat(250),
        "x".repeat(50)
    );
    let expected = [
        "a.node.consul AAAA fd00::1",
        "a.node.consul TXT \"` a`=b=c``d\"",
        &long,
        "a.node.consul TXT \"v=spf1\"",
    ];
    assert_eq!(found, expected);
}

#[test]
fn the_ttl_applies_to_all_records() {
    let index = Index::of([node("a", "10.0.0.9", vec![service("1", "web", "", 1)])]);
    let zone = zone(Settings {
        ttl: Duration::from_secs(30),
        ..Settings::default()
    });
    for name in ["web.service.consul", "none.service.consul"] {
        let answer = answer(
            &question(name, Rtype::SRV, None),
            &index,
            &zone,
            Transport::Udp,
            0,
        )
        .unwrap();
        let message = Message::from_octets(answer).unwrap();
        let ttls: Vec<_> = message
            .iter()
            .map(|record| record.unwrap().0.ttl().as_secs())
            .collect();
        assert!(
            !ttls.is_empty() && ttls.iter().all(|ttl| *ttl == 30),
            "{name}: {ttls:?}"
        );
    }
}

#[test]
fn messages_other_than_plain_queries_get_a_short_error() {
    let index = Index::of([]);
    let zone = zone(Settings::default());
    let good = question("consul", Rtype::SOA, None);
    let rcode = |change: fn(&mut Vec<u8>)| {
        let mut bytes = good.clone();
        change(&mut bytes);
        let answer = answer(&bytes, &index, &zone, Transport::Udp, 0)?;
        assert!(answer.len() <= bytes.len().max(12));
        Some(Message::from_octets(answer).unwrap().header().rcode())
    };
    assert_eq!(rcode(|bytes| bytes[2] |= 0x80), None, "an answer");
    assert_eq!(rcode(|bytes| bytes.truncate(11)), None, "no header");
    assert_eq!(
        rcode(|bytes| bytes[2] |= Opcode::UPDATE.to_int() << 3),
        Some(Rcode::NOTIMP)
    );
    assert_eq!(
        rcode(|bytes| bytes[5] = 0),
        Some(Rcode::FORMERR),
        "no question"
    );
    assert_eq!(
        rcode(|bytes| bytes[5] = 2),
        Some(Rcode::FORMERR),
        "two questions"
    );
    assert_eq!(
        rcode(|bytes| bytes.truncate(20)),
        Some(Rcode::FORMERR),
        "cut"
    );
    assert_eq!(
        rcode(|bytes| bytes[12..14].copy_from_slice(&[0xc0, 12])),
        Some(Rcode::FORMERR),
        "a loop"
    );
    assert_eq!(
        rcode(|bytes| bytes[12] = 0x80),
        Some(Rcode::FORMERR),
        "an unknown kind of label"
    );
    let class = Class::CH.to_int() as u8;
    assert_eq!(class, 3);
    assert_eq!(
        rcode(|bytes| *bytes.last_mut().unwrap() = 3),
        Some(Rcode::REFUSED),
        "another class"
    );
}

#[test]
fn an_unknown_version_of_edns_is_named() {
    let mut bytes = question("consul", Rtype::SOA, Some(1232));
    let version = bytes.len() - 5;
    bytes[version] = 1;
    let answer = answer(
        &bytes,
        &Index::of([]),
        &zone(Settings::default()),
        Transport::Udp,
        0,
    )
    .unwrap();
    let message = Message::from_octets(answer).unwrap();
    assert_eq!(
        (
            message.opt_rcode().to_int(),
            message.header_counts().ancount()
        ),
        (16, 0)
    );
}

/// A service with instances of all kinds, some of which use their node's address.
fn crowd(count: usize) -> Index {
    let instance = |i: usize| {
        let address = match i % 4 {
            0 => String::new(),
            1 => format!("fd00::{i:x}"),
            2 => format!("host-{i}.example.com"),
            _ => format!("10.{}.{}.1", i >> 8, i & 255),
        };
        node(
            &format!("n{i}"),
            &format!("10.9.{}.{}", i >> 8, i & 255),
            vec![service("1", "many", &address, 1)],
        )
    };
    Index::of((0..count).map(instance))
}

#[test]
fn oversized_responses_are_truncated_and_flagged() {
    let zone = zone(Settings::default());
    for count in [0, 1, 7, 200, 3000] {
        let index = crowd(count);
        for rtype in [Rtype::A, Rtype::AAAA, Rtype::SRV, Rtype::ANY] {
            let mut before = 0;
            for size in [
                None,
                Some(0),
                Some(700),
                Some(4096),
                Some(16_500),
                Some(u16::MAX),
            ] {
                let bytes = question("many.service.consul", rtype, size);
                let answer = answer(&bytes, &index, &zone, Transport::Udp, 0).unwrap();
                let size = size.map_or(PACKET_BYTES, |size| usize::from(size).max(PACKET_BYTES));
                assert!(
                    answer.len() <= size,
                    "{count} {rtype}: {} of {size} bytes",
                    answer.len()
                );
                let message = Message::from_octets(answer).unwrap();
                let counts = message.header_counts();
                assert!(counts.ancount() >= before);
                before = counts.ancount();
                assert_eq!(
                    message.header().tc(),
                    is_cut(&index, rtype, counts.ancount()),
                    "{count} {rtype} {size}"
                );
                assert!(message.iter().all(|record| record.is_ok()));
                // Each target that is an IP address has a matching address record.
                let targets = message
                    .answer()
                    .unwrap()
                    .limit_to::<Srv<_>>()
                    .map(|record| record.unwrap().data().target().to_string());
                let targets: BTreeSet<_> = targets
                    .filter(|target| target.ends_with("consul"))
                    .collect();
                let hosts = message
                    .additional()
                    .unwrap()
                    .filter(|record| record.as_ref().unwrap().rtype() != Rtype::OPT);
                let hosts: BTreeSet<_> = hosts
                    .map(|record| record.unwrap().owner().to_string())
                    .collect();
                assert_eq!(targets, hosts);
            }
        }
    }
}

/// Whether the response omits some records of this type.
fn is_cut(index: &Index, rtype: Rtype, count: u16) -> bool {
    let fits = |address: &str| match rtype {
        Rtype::A => address.parse::<std::net::Ipv4Addr>().is_ok(),
        Rtype::AAAA => address.parse::<std::net::Ipv6Addr>().is_ok(),
        Rtype::ANY => address.parse::<std::net::IpAddr>().is_ok(),
        _ => true,
    };
    usize::from(count)
        < index
            .service("many")
            .filter(|instance| fits(instance.address()))
            .count()
}

/// Prints the time per response. It is below 30 µs in a release build; the limit here allows for a
/// debug build on a busy machine.
#[test]
fn an_answer_does_not_depend_on_the_number_of_services() {
    let services = (0..1000).map(|i| {
        let instances = (0..3).map(|j| {
            service(
                &format!("{i}-{j}"),
                &format!("s{i}"),
                &format!("10.0.{j}.1"),
                80,
            )
        });
        node(&format!("n{i}"), "10.1.1.1", instances.collect())
    });
    let index = Index::of(services);
    let zone = zone(Settings::default());
    for (name, rtype) in [
        ("s500.service.consul", Rtype::SRV),
        ("s500.service.consul", Rtype::A),
        ("n7.node.consul", Rtype::A),
    ] {
        let question = question(name, rtype, Some(8192));
        let begun = Instant::now();
        for turn in 0..1000 {
            assert!(
                answer(&question, &index, &zone, Transport::Udp, turn)
                    .unwrap()
                    .len()
                    > 50
            );
        }
        let each = begun.elapsed() / 1000;
        println!("{name} {rtype}: {each:?}");
        assert!(
            each < Duration::from_millis(2),
            "{name} {rtype} takes {each:?}"
        );
    }
}

fn any_name() -> impl Strategy<Value = Vec<u8>> {
    let label = prop_oneof![
        4 => prop::sample::select(vec!["many", "service", "node", "addr", "consul", "dc1", "_tcp", "_many", "0a000001", "arpa", "in-addr"])
            .prop_map(|label| label.as_bytes().to_vec()),
        1 => prop::collection::vec(any::<u8>(), 1..=63),
    ];
    prop::collection::vec(label, 0..12).prop_map(|labels| {
        labels
            .into_iter()
            .flat_map(|label| [vec![label.len() as u8], label].concat())
            .chain([0])
            .collect()
    })
}

proptest! {
    /// Queries with any name and type, and a few corrupted bytes.
    #[test]
    fn no_question_without_edns_brings_a_long_answer(
        name in any_name(),
        rtype in prop_oneof![Just(1u16), Just(2), Just(6), Just(12), Just(16), Just(28), Just(33), Just(255), any::<u16>()],
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in prop::option::of(any::<prop::sample::Index>()),
    ) {
        let index = crowd(40);
        let zone = zone(Settings::default());
        let mut bytes = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        bytes.extend(name);
        bytes.extend(rtype.to_be_bytes());
        bytes.extend([0, 1]);
        for (at, value) in damage {
            let at = at.index(bytes.len());
            bytes[at] = value;
        }
        if let Some(cut) = cut {
            bytes.truncate(cut.index(bytes.len()));
        }
        if let Some(answer) = answer(&bytes, &index, &zone, Transport::Udp, 3) {
            prop_assert!(answer.len() <= PACKET_BYTES);
            let message = Message::from_octets(&answer[..]).unwrap();
            prop_assert!(message.header().qr() && message.header().id() == 7 || bytes[..2] != [0, 7]);
            prop_assert!(message.iter().all(|record| record.is_ok()));
            prop_assert!(message.answer().unwrap().limit_to::<A>().all(|it| it.is_ok()));
        }
    }
}

#[test]
fn a_large_service_rotates_within_the_limits() {
    let services = (1..=40).map(|at| service(&at.to_string(), "web", &format!("10.0.0.{at}"), at));
    let index = Index::of([node("a", "10.0.1.1", services.collect())]);
    let respond = |limits, rtype, edns, turn| {
        let zone = zone(Settings::default()).with_limits(limits);
        let response = answer(
            &question("web.service.consul", rtype, edns),
            &index,
            &zone,
            Transport::Udp,
            turn,
        );
        Message::from_octets(response.unwrap()).unwrap()
    };

    let none = ResponseLimits::default();
    let three = std::num::NonZeroUsize::new(3);
    for (limits, edns, expected) in [
        (none, None, (29, true)),
        (
            ResponseLimits {
                omits_truncation: true,
                ..none
            },
            None,
            (29, false),
        ),
        (
            ResponseLimits {
                addresses: three,
                ..none
            },
            Some(4096),
            (3, false),
        ),
        (
            ResponseLimits {
                small_udp_addresses: three,
                ..none
            },
            None,
            (3, false),
        ),
        (
            ResponseLimits {
                small_udp_addresses: three,
                ..none
            },
            Some(4096),
            (40, false),
        ),
    ] {
        let response = respond(limits, Rtype::A, edns, 0);
        assert_eq!(
            (response.header_counts().ancount(), response.header().tc()),
            expected,
            "{limits:?}"
        );
    }

    let first_ports = (0..40).map(|turn| {
        let response = respond(none, Rtype::SRV, None, turn);
        response
            .answer()
            .unwrap()
            .limit_to::<Srv<_>>()
            .next()
            .unwrap()
            .unwrap()
            .data()
            .port()
    });
    assert_eq!(first_ports.collect::<BTreeSet<_>>().len(), 40);
}
