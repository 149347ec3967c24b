//! Data directories from earlier versions can be opened.

#![allow(
    clippy::unwrap_used,
    reason = "tests should panic on unexpected results"
)]

use std::fs;

use bytes::Bytes;
use tempfile::{TempDir, tempdir};
use thane::Node;
use thane::kv::{Entry, Value};
use thane::services::external::Part;
use thane::services::{Check, Health, Record, RecordId, Service, Write};
use thane::storage::{Change, Changes, Storage as _};
use thane::topics::{Cursor, Delivery, MemberKey, Messages, PublicKey, StartAt};
use thane_storage::DataDir;
use thane_test_support::wait_until_async;

/// Written by the first version that supported `thane agent -node=first -data-dir=...`. One topic
/// was created with `-order=causal -token=ed25519 -keep-age=876000h`, another was deleted, and
/// "v1", "v2" and "v3" were published.
const FIRST: &[u8] = include_bytes!("data/first-version.redb");
/// The cursor after "v1".
const PLACE: &str = "v1.905644751.2.1797997668822";
const KEY: PublicKey = [
    62, 122, 201, 17, 166, 187, 4, 34, 203, 101, 136, 9, 46, 46, 142, 137, 149, 89, 16, 159, 62, 1,
    2, 227, 121, 148, 240, 103, 184, 236, 250, 132,
];

/// Written by `thane agent -data-dir=...` in the first version with a store. `thane kv` wrote the
/// expected keys, and also wrote and deleted `config/old`.
const FIRST_STORE: &[u8] = include_bytes!("data/first-store.redb");

/// Left by a killed `thane agent -data-dir=...` in the first version with a journal: the database,
/// and the start of the journal file, whose remainder is zeros. `thane kv` and `thane publish`
/// wrote the expected data.
const FIRST_JOURNAL: [&[u8]; 2] = [
    include_bytes!("data/first-journal.redb"),
    include_bytes!("data/first-journal.journal"),
];
const JOURNAL_BYTES: usize = 4096 + (4 << 20);

/// The same files from `thane agent -cell=eu -fleet=prod` in the first version with cells, with one
/// shared key.
const FIRST_CELLS: [&[u8]; 2] = [
    include_bytes!("data/first-cells.redb"),
    include_bytes!("data/first-cells.journal"),
];

/// The same files from the first version that records where a draft began. On
/// `thane agent -voters=first`, the totally ordered topic `batch` was created, deleted and created
/// again, and then "new" was published.
const FIRST_DRAFT: [&[u8]; 2] = [
    include_bytes!("data/first-draft.redb"),
    include_bytes!("data/first-draft.journal"),
];

/// Written by a release in which external services were records of the agent that had accepted
/// them. It has the node `hosted` with the services `db-1` and `mail`, and the agent's own service
/// `web`.
const OWN_EXTERNAL: [&[u8]; 2] = [
    include_bytes!("data/own-external.redb"),
    include_bytes!("data/own-external.journal"),
];

/// The rows of [`first_services`] when there first were some.
const FIRST_SERVICES: &[(&[u8], &[u8])] = &[
    (b"0", b"\x01"),
    (
        b"r\x00db\x00",
        b"\xcf\x00\x00\x01\xa0\xc4\x50\x6c\x7b\x01\xc4\x12\x9b\x01\xa2db\xa2db\xa0\x90\x80\xa0\x00\
          \x80\x92\x01\x01\xc2\xc4\x05state",
    ),
    (
        b"r\x00web-1\x00",
        b"\xcf\x00\x00\x01\xa0\xc4\x50\x6c\x7b\x03\xc4I\x9b\x01\xa5web-1\xa3web\xa0\x91\xa2v1\x81\
          \xa5owner\xa2us\xa810.0.0.1\xcd\x1f\x90\x80\x92\x01\x01\xc2\x97\x03\xadservice:web-1\xa5\
          alive\xa0\xa3ttl\x02\xa0\xc4\x05state",
    ),
    (
        b"r\x00web-1\x00service:web-1",
        b"\xcf\x00\x00\x01\xa0\xc4\x50\x6c\x7b\x02\xc5\x011\x92\x04\xda\x01,slow, slow, slow, slow\
          , slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, sl\
          ow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, \
          slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow, slow\
          , slow, slow, \xc4\x00",
    ),
];

/// Creates a data directory from a database and the start of its journal.
fn directory_with([database, journal]: [&[u8]; 2]) -> TempDir {
    let folder = tempdir().unwrap();
    let mut journal = journal.to_vec();
    journal.resize(JOURNAL_BYTES, 0);
    fs::write(folder.path().join("thane.redb"), database).unwrap();
    fs::write(folder.path().join("thane.journal"), journal).unwrap();
    folder
}

/// The text of the next message, and the number that identifies its sender's run.
async fn next(messages: &mut Messages) -> (String, u32) {
    match messages.next().await.unwrap() {
        Delivery::Message {
            sender, payload, ..
        } => (String::from_utf8(payload.to_vec()).unwrap(), sender.life),
        gap @ Delivery::Gap { .. } => panic!("{gap:?}"),
    }
}

#[tokio::test]
async fn the_first_versions_directory_opens_with_all_its_data() {
    let folder = tempdir().unwrap();
    fs::write(folder.path().join("thane.redb"), FIRST).unwrap();
    let builder = Node::builder()
        .name("first")
        .bind("127.0.0.1:0")
        .topics(true);
    let node = builder
        .storage(DataDir::open(folder.path()).unwrap())
        .start()
        .await
        .unwrap();
    let topics: Vec<String> = node
        .topics()
        .await
        .unwrap()
        .into_iter()
        .map(|topic| topic.name)
        .collect();
    assert_eq!(topics, ["deploys"]);
    let mut messages = node.topic("deploys").subscribe(StartAt::Oldest);
    for text in ["v1", "v2", "v3"] {
        assert_eq!(next(&mut messages).await, (text.to_owned(), 2_898_297_293));
    }
    let mut messages = node
        .topic("deploys")
        .subscribe(StartAt::Cursor(PLACE.parse().unwrap()));
    assert_eq!(next(&mut messages).await.0, "v2");
    let keys: Vec<PublicKey> = node
        .member_keys()
        .await
        .unwrap()
        .iter()
        .map(|key: &MemberKey| key.key)
        .collect();
    assert_eq!(keys, [KEY]);
    node.shutdown().await;
}

#[tokio::test]
async fn the_first_journal_opens_with_all_that_is_in_it() {
    let folder = directory_with(FIRST_JOURNAL);
    let builder = Node::builder()
        .name("first")
        .bind("127.0.0.1:0")
        .kv(true)
        .topics(true);
    let node = builder
        .storage(DataDir::open(folder.path()).unwrap())
        .start()
        .await
        .unwrap();
    let values: Vec<(String, Value)> = node
        .kv()
        .list("")
        .map(|entry: Entry| (entry.key.to_string(), entry.value))
        .collect();
    assert_eq!(
        values,
        [("config/color".to_owned(), Value::Register("blue".into()))]
    );
    let mut messages = node.topic("deploys").subscribe(StartAt::Oldest);
    for text in ["v1", "v2"] {
        assert_eq!(next(&mut messages).await.0, text);
    }
    node.shutdown().await;
}

#[tokio::test]
async fn the_first_recreated_draft_opens_and_gives_way_to_the_topic_of_a_cluster() {
    let folder = directory_with(FIRST_DRAFT);
    let builder = |name: &str| Node::builder().name(name).bind("127.0.0.1:0").topics(true);
    let [other, witness] = [
        builder("b").start().await.unwrap(),
        builder("c").start().await.unwrap(),
    ];
    witness.join(other.local_addr()).await.unwrap();
    other
        .create_topic("batch", [("order", "none")])
        .await
        .unwrap();
    other.topic("batch").publish("kept").await.unwrap();

    let node = builder("first")
        .storage(DataDir::open(folder.path()).unwrap())
        .start()
        .await
        .unwrap();
    assert_eq!(
        next(&mut node.topic("batch").subscribe(StartAt::Oldest))
            .await
            .0,
        "new"
    );
    node.join(other.local_addr()).await.unwrap();
    wait_until_async("a topic from b", async || {
        let topics = node.topics().await.unwrap();
        topics.iter().any(|topic| topic.by == "b")
    })
    .await;
    assert_eq!(
        next(&mut node.topic("batch").subscribe(StartAt::Oldest))
            .await
            .0,
        "kept"
    );
    node.shutdown().await;
}

#[tokio::test]
async fn the_first_store_opens_with_all_that_is_in_it() {
    let folder = tempdir().unwrap();
    fs::write(folder.path().join("thane.redb"), FIRST_STORE).unwrap();
    let builder = Node::builder().name("first").bind("127.0.0.1:0").kv(true);
    let node = builder
        .storage(DataDir::open(folder.path()).unwrap())
        .start()
        .await
        .unwrap();
    let values: Vec<(String, Value)> = node
        .kv()
        .list("")
        .map(|entry: Entry| (entry.key.to_string(), entry.value))
        .collect();
    let expected = [
        ("config/color", Value::Register("blue".into())),
        ("hosts", Value::Set(["web-1".into(), "web-2".into()].into())),
        ("lease", Value::Register("me".into())),
        ("limits", Value::Map([("size".into(), "9".into())].into())),
        ("visits", Value::Counter(-3)),
    ];
    assert_eq!(values, expected.map(|(key, value)| (key.to_owned(), value)));
    let ends = node.kv().get("lease").unwrap().ends;
    assert_eq!(ends, Some(4_951_633_264_358));
    node.shutdown().await;
}

/// The services stored in `FIRST_SERVICES`.
fn first_services() -> Vec<Write> {
    let check = Check {
        id: "service:web-1".to_owned(),
        name: "alive".to_owned(),
        kind: "ttl".to_owned(),
        health: Health::Warning,
        output: "slow, ".repeat(50),
        ..Check::default()
    };
    let service = Service {
        id: "web-1".to_owned(),
        name: "web".to_owned(),
        tags: vec!["v1".to_owned()],
        meta: [("owner".to_owned(), "us".to_owned())].into(),
        address: "10.0.0.1".to_owned(),
        port: 8080,
        checks: vec![check],
        ..Service::default()
    };
    let write = |id: &str, record| Write {
        id: RecordId::service(id),
        record: Some(record),
        private: "state".into(),
    };
    let db = Service {
        id: "db".to_owned(),
        name: "db".to_owned(),
        ..Service::default()
    };
    vec![
        write("db", Record::Service(db)),
        write("web-1", Record::Service(service)),
    ]
}

#[tokio::test]
async fn the_first_services_are_restored_before_the_node_receives_anything() {
    let folder = tempdir().unwrap();
    let mut kept = DataDir::open(folder.path()).unwrap();
    let put = |(key, value): (&[u8], &[u8])| Change::Put {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
    };
    kept.write(&[Changes::new(
        19,
        FIRST_SERVICES.iter().copied().map(put).collect(),
    )])
    .unwrap();
    let builder = Node::builder()
        .name("first")
        .bind("127.0.0.1:0")
        .services(true);
    let node = builder.storage(kept).start().await.unwrap();
    assert_eq!(node.services().own(), first_services());
    node.services().deregister("db").await.unwrap();
    node.shutdown().await;
    let builder = Node::builder()
        .name("first")
        .bind("127.0.0.1:0")
        .services(true);
    let node = builder
        .storage(DataDir::open(folder.path()).unwrap())
        .start()
        .await
        .unwrap();
    assert_eq!(node.services().own(), first_services()[1..]);
    node.shutdown().await;
}

#[tokio::test]
async fn data_from_a_later_version_is_left_unchanged() {
    for layer in [16, 18, 19] {
        let folder = tempdir().unwrap();
        let mut later = DataDir::open(folder.path()).unwrap();
        let version = Change::Put {
            key: "0".into(),
            value: "\u{3}".into(),
        };
        later.write(&[Changes::new(layer, vec![version])]).unwrap();
        let builder = Node::builder()
            .name("first")
            .bind("127.0.0.1:0")
            .topics(true)
            .kv(true)
            .services(true);
        let builder = builder.storage(later);
        let refused = builder.start().await.unwrap_err().to_string();
        assert!(
            refused.contains("a later version of thane wrote"),
            "{refused}"
        );
        let rows = DataDir::open(folder.path()).unwrap().rows(layer).unwrap();
        assert_eq!(rows, [("0".into(), "\u{3}".into())]);
    }
}

#[tokio::test]
async fn a_damaged_message_is_left_out_and_hinders_nothing() {
    let folder = tempdir().unwrap();
    fs::write(folder.path().join("thane.redb"), FIRST).unwrap();
    let mut kept = DataDir::open(folder.path()).unwrap();
    let messages = kept
        .rows(16)
        .unwrap()
        .into_iter()
        .filter(|(key, _)| key.starts_with(b"e"));
    let second = messages.map(|(key, _)| key).nth(1).unwrap();
    let damage = Change::Put {
        key: second,
        value: "?".into(),
    };
    kept.write(&[Changes::new(16, vec![damage])]).unwrap();
    drop(kept);
    for expected in [["v1", "new"].as_slice(), &["v1", "new", "new"]] {
        let builder = Node::builder()
            .name("first")
            .bind("127.0.0.1:0")
            .topics(true);
        let node = builder
            .storage(DataDir::open(folder.path()).unwrap())
            .start()
            .await
            .unwrap();
        node.topic("deploys").publish("new").await.unwrap();
        let mut messages = node.topic("deploys").subscribe(StartAt::Oldest);
        for text in expected {
            assert_eq!(next(&mut messages).await.0, *text);
        }
        // A different message is now at the second message's position.
        let place = messages.cursor().await.unwrap();
        assert_ne!(place.log, PLACE.parse::<Cursor>().unwrap().log);
        node.shutdown().await;
    }
}

#[tokio::test]
async fn the_first_shared_store_opens_for_its_own_fleet_alone() {
    for (fleet, color) in [
        ("prod", Some(Value::Register("blue".into()))),
        ("test", None),
    ] {
        let folder = directory_with(FIRST_CELLS);
        let builder = Node::builder()
            .name("first")
            .bind("127.0.0.1:0")
            .cell("eu")
            .fleet(fleet);
        let node = builder
            .storage(DataDir::open(folder.path()).unwrap())
            .start()
            .await
            .ok();
        assert_eq!(
            node.as_ref()
                .map(|node| node.shared().get("config/color").unwrap().value),
            color
        );
        if let Some(node) = node {
            node.shutdown().await;
        }
    }
}

#[tokio::test]
async fn a_directory_that_does_not_record_its_cell_is_set_aside_only_for_another_cell() {
    for (cell, is_set_aside) in [("eu", false), ("us", true)] {
        let folder = directory_with(FIRST_CELLS);
        let builder = Node::builder()
            .name("first")
            .bind("127.0.0.1:0")
            .cell(cell)
            .fleet("prod");
        let node = builder
            .storage(DataDir::open(folder.path()).unwrap())
            .start()
            .await
            .unwrap();
        assert!(node.shared().get("config/color").is_some());
        assert_eq!(
            folder
                .path()
                .join("set-aside/unknown.1/thane.redb")
                .exists(),
            is_set_aside,
            "{cell}"
        );
        node.shutdown().await;
    }
}

#[tokio::test]
async fn external_services_of_an_earlier_release_are_imported_once() {
    let folder = directory_with(OWN_EXTERNAL);
    for expected in [&["web", "db-1", "mail"][..], &["web", "db-1"]] {
        let builder = Node::builder()
            .name("first")
            .bind("127.0.0.1:0")
            .services(true);
        let node = builder
            .storage(DataDir::open(folder.path()).unwrap())
            .start()
            .await
            .unwrap();
        let services = node.services();
        services.external().import().await.unwrap();
        {
            let index = services.catalog().read();
            assert_eq!(
                index
                    .instances()
                    .map(|found| &*found.service.id)
                    .collect::<Vec<_>>(),
                expected
            );
            let db = index.service("db").next().unwrap();
            assert!(
                db.node.is_external()
                    && db.node.meta["rack"] == "r1"
                    && db.node.checks[0].id == "ping"
            );
            assert_eq!(
                (db.address(), db.service.port, db.health()),
                ("192.0.2.7", 5432, Health::Warning)
            );
            assert_eq!(db.service.checks[0].output, "slow,".repeat(60));
        }
        services
            .external()
            .deregister("hosted", &Part::Service("mail".to_owned()))
            .await
            .unwrap();
        node.shutdown().await;
    }
}
