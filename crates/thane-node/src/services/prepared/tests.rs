use std::time::Duration;

use bytes::Bytes;
use thane_test_support::wait_until_async;

use super::record::Stored;
use super::table::Table;
use super::*;
use crate::ErrorKind;
use crate::services::external::ExternalNode;
use crate::services::{Check, Health, Index, NodeRecord, Service};

fn strings(words: &str) -> Vec<String> {
    words.split_whitespace().map(str::to_owned).collect()
}

fn template(prefix: &str, regexp: &str, service: &str) -> Definition {
    let template = Template {
        regexp: regexp.to_owned(),
        remove_empty_tags: false,
    };
    Definition {
        template: Some(template),
        ..Definition::new(prefix, service)
    }
}

fn stored(modified: u64, definition: Definition) -> Stored {
    Stored {
        created: 1,
        modified,
        definition,
    }
}

fn service_of(table: &Table, name: &str) -> Result<String, ErrorKind> {
    let query = table.resolve(name).and_then(|found| found.expand(name));
    query
        .map(|query| query.definition.service.name)
        .map_err(|error| error.kind())
}

#[test]
fn an_exact_name_comes_before_the_longest_template() {
    let mut table = Table::default();
    table.set("1", Some(stored(1, template("", "", "any:${name.full}"))));
    table.set(
        "2",
        Some(stored(
            1,
            template(
                "Geo-",
                r"(?i)^geo-(\w+)(?:-(?P<tag>\w+))?$",
                "${match(1)}/${match(2)}",
            ),
        )),
    );
    table.set("3", Some(stored(1, Definition::new("geo-db", "exact"))));
    table.set(
        "4",
        Some(stored(
            1,
            template("geo-db-", "", "${name.prefix}|${name.suffix}|$${x}|$5"),
        )),
    );
    for (name, expected) in [
        ("GEO-DB", Ok("exact")),
        ("3", Ok("exact")),
        ("geo-dbx", Ok("dbx/")),
        ("geo-web-v1", Ok("web/v1")),
        ("GEO-db-é", Ok("geo-db-|é|${x}|$5")),
        ("é", Ok("any:é")),
        ("2", Err(ErrorKind::Invalid)),
        ("", Err(ErrorKind::NotFound)),
        (&"x".repeat(NAME_BYTES_MAX + 1), Err(ErrorKind::NotFound)),
    ] {
        assert_eq!(
            service_of(&table, name),
            expected.map(str::to_owned),
            "{name}"
        );
    }
}

#[test]
fn a_contested_name_resolves_alike_in_any_order_of_arrival() {
    let rivals = [("a", 7, "late"), ("b", 5, "early")];
    for order in [[0, 1], [1, 0]] {
        let mut table = Table::default();
        for (id, modified, service) in order.map(|position| rivals[position]) {
            table.set(id, Some(stored(modified, Definition::new("web", service))));
        }
        assert_eq!(service_of(&table, "web").unwrap(), "late");
        assert_eq!(
            table
                .all()
                .map(|query| query.is_shadowed)
                .collect::<Vec<_>>(),
            [false, true]
        );
        assert_eq!(service_of(&table, "b").unwrap(), "early");
        table.set("a", None);
        assert_eq!(service_of(&table, "web").unwrap(), "early");
    }
}

#[tokio::test]
async fn partitions_that_created_the_same_name_keep_both_queries() {
    let start = async |name: &str| {
        Node::builder()
            .name(name)
            .bind("127.0.0.1:0")
            .services(true)
            .start()
            .await
            .unwrap()
    };
    let nodes = [start("a").await, start("b").await];
    let [a, b] = nodes
        .each_ref()
        .map(|node| node.services().prepared_queries());
    a.create(Definition::new("web", "from-a")).await.unwrap();
    b.create(Definition::new("WEB", "from-b")).await.unwrap();
    assert_eq!(
        a.create(Definition::new("Web", "x"))
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Conflict
    );

    nodes[0].join(nodes[1].advertise_addr()).await.unwrap();
    wait_until_async("both queries on both members", async || {
        a.list().await.unwrap().len() + b.list().await.unwrap().len() >= 4
    })
    .await;
    assert_eq!(a.resolve("web").await, b.resolve("web").await);

    let shadowed = a
        .list()
        .await
        .unwrap()
        .into_iter()
        .find(|query| query.is_shadowed)
        .unwrap();
    a.update(&shadowed.id, shadowed.definition).await.unwrap();
    assert_eq!(a.resolve("web").await.unwrap().id, shadowed.id);
}

#[test]
fn invalid_definitions_are_rejected() {
    let mut both = Definition::new("a", "web");
    both.service.failover = Failover {
        nearest: 1,
        cells: Vec::new(),
        targets: strings("us"),
    };
    for (definition, reason) in [
        (both, "Targets cannot"),
        (Definition::new("", "web"), "bound to a session"),
        (Definition::new(&"x".repeat(256), "web"), "256 bytes"),
        (
            Definition {
                dns_ttl: Some(Duration::MAX),
                ..Definition::new("a", "web")
            },
            "TTL",
        ),
        (template("a", "(", "web"), "Bad Regexp"),
        (template("a", "", "${name.full"), "closing brace"),
        (template("a", "", "${match(-1)}"), "unknown variable"),
    ] {
        let error = definition.validate().unwrap_err();
        assert!(error.message().contains(reason), "{error}");
    }
    assert!(
        stored(1, Definition::new("a", &"x".repeat(QUERY_BYTES_MAX)))
            .encode()
            .is_err()
    );
}

#[test]
fn the_nearest_cells_come_before_named_ones_and_unmeasured_cells_are_kept() {
    let known = strings("ap eu sa us");
    let measured = strings("us gone eu");
    for (nearest, named, expected) in [
        (0, "sa nowhere EU sa", "sa eu"),
        (1, "eu us", "us eu"),
        (3, "", "us eu ap"),
        (9, "eu", "us eu ap sa"),
    ] {
        let failover = Failover {
            nearest,
            cells: strings(named),
            targets: Vec::new(),
        };
        assert_eq!(
            remote::order(&failover, &known, &measured),
            strings(expected),
            "{failover:?}"
        );
    }
}

/// The bytes that the first release with prepared queries stored.
const FIRST_VALUE: &[u8] = b"\x01\x88\xa7Created\x01\xa8Modified\x02\xa4Name\xa4geo-\xa7Service\x89\xa7Connect\xc3\
    \xa8Failover\x83\xabDatacenters\x91\xa2us\xa8NearestN\x03\xa7Targets\x91\xa2eu\xaeIgnoreCheckIDs\x91\xa2up\xa4Near\xa3_ip\
    \xa8NodeMeta\x81\xa1a\xa1b\xabOnlyPassing\xc3\xa7Service\xa3web\xabServiceMeta\x81\xa1c\xa1d\xa4Tags\x91\xa3!v1\
    \xa7Session\xc4\x10ssssssssssssssss\xa3TTL\x05\xa8Template\x82\xa6Regexp\xa1.\xafRemoveEmptyTags\xc3\
    \xa9TokenHash\xc4\x20tttttttttttttttttttttttttttttttt";

#[test]
fn the_first_stored_format_is_read_and_written() {
    let pair = |key: &str, value: &str| [(key.to_owned(), value.to_owned())].into();
    let service = ServiceQuery {
        name: "web".into(),
        tags: strings("!v1"),
        only_passing: true,
        ignored_checks: strings("up"),
        node_meta: pair("a", "b"),
        service_meta: pair("c", "d"),
        near: "_ip".into(),
        connect: true,
        failover: Failover {
            nearest: 3,
            cells: strings("us"),
            targets: strings("eu"),
        },
    };
    let definition = Definition {
        name: "geo-".into(),
        session: Some(SessionId::from_bytes([b's'; 16])),
        token_hash: Some([b't'; 32]),
        template: Some(Template {
            regexp: ".".into(),
            remove_empty_tags: true,
        }),
        service,
        dns_ttl: Some(Duration::from_nanos(5)),
    };
    assert_eq!(
        Stored::decode(&FIRST_VALUE.into()),
        Some(stored(2, definition.clone()))
    );
    assert_eq!(stored(2, definition).encode().unwrap(), FIRST_VALUE);
    assert_eq!(
        Stored::decode(&[&[2], &FIRST_VALUE[1..]].concat().into()),
        None,
        "a later version"
    );
}

#[test]
fn a_response_between_cells_keeps_its_instances_and_no_damage_causes_a_panic() {
    let check = Check {
        id: "up".into(),
        health: Health::Warning,
        ..Check::default()
    };
    let node = NodeRecord {
        address: "192.0.2.1".into(),
        checks: vec![check.clone()],
        ..NodeRecord::default()
    };
    let service = Service {
        id: "web-1".into(),
        name: "web".into(),
        checks: vec![check],
        ..Service::default()
    };
    let index = Index::of([("a".to_owned(), node, vec![service])]);
    let (mut matches, _) = execute::select(&index, &Definition::new("", "web").service, |_| true);
    matches[0].external = Some(ExternalNode::new("a", "192.0.2.1"));

    let response = remote::encode(&matches);
    let [Match { instance, external }] = &remote::decode(&response).unwrap()[..] else {
        panic!("one match")
    };
    assert_eq!(
        (&instance.service, external),
        (&matches[0].instance.service, &matches[0].external)
    );
    assert_eq!(
        (instance.address(), &instance.node.checks),
        ("192.0.2.1", &matches[0].instance.node.checks)
    );

    for original in [response, FIRST_VALUE.into()] {
        for position in 0..original.len() {
            assert!(
                remote::decode(&original.slice(..position)).is_none(),
                "truncated at {position}"
            );
            for byte in [0, 0x7f, 0x9f, 0xc0, 0xdb, 0xdd, 0xdf, 0xff] {
                let mut damaged = original.to_vec();
                damaged[position] = byte;
                let damaged = Bytes::from(damaged);
                _ = (remote::decode(&damaged), Stored::decode(&damaged));
            }
        }
    }
}
