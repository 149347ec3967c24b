//! Backward compatibility: every later version opens the files of the first one.

use std::fs;
use std::path::Path;

use tempfile::tempdir;
use thane::Node;
use thane::topics::{Delivery, PublicKey, StartAt};
use thane_order::Raft;
use thane_order::internal::{RunningVoter, StartError, recover, start_voter};

/// Written by the first version, with `thane agent -node=first -order-voters=first -data-dir=...`.
/// "v1", "v2" and "v3" were published to the topic `ledger`.
const FIRST: &[u8] = include_bytes!("../data/first-version.redb");
/// The public half of its signing key.
const KEY: PublicKey = [
    125, 172, 26, 139, 57, 98, 194, 189, 207, 90, 157, 163, 223, 42, 24, 82, 197, 21, 160, 158,
    233, 206, 50, 244, 189, 190, 172, 81, 33, 102, 106, 168,
];

fn start(folder: &Path, node: &Node) -> Result<RunningVoter, StartError> {
    start_voter(Raft::voters(["first"]).data_dir(folder), node)
}

#[tokio::test]
async fn the_first_versions_file_opens_and_numbering_continues() {
    let folder = tempdir().unwrap();
    fs::write(folder.path().join("order.redb"), FIRST).unwrap();
    let node = Node::builder()
        .name("first")
        .bind("127.0.0.1:0")
        .topics(true)
        .start()
        .await
        .unwrap();
    let order = start(folder.path(), &node).unwrap();
    node.create_topic(
        "ledger",
        [("order", "total"), ("keep-seconds", "3000000000")],
    )
    .await
    .unwrap();
    assert_eq!(node.topic("ledger").publish("v4").await.unwrap().first, 4);
    let mut messages = node.topic("ledger").subscribe(StartAt::Oldest);
    for expected in 1..=4 {
        let Delivery::Message {
            number, payload, ..
        } = messages.next().await.unwrap()
        else {
            panic!("a gap")
        };
        assert_eq!(
            (number, &payload[..]),
            (expected, format!("v{expected}").as_bytes())
        );
    }
    let keys = node.member_keys().await.unwrap();
    assert!(keys.iter().any(|key| key.key == KEY), "{keys:?}");
    order.stop().await;
    assert!(recover(folder.path(), "first", true).unwrap().last[0] >= 6);
}

#[tokio::test]
async fn an_invalid_file_is_left_unchanged() {
    let folder = tempdir().unwrap();
    let node = Node::builder()
        .name("first")
        .bind("127.0.0.1:0")
        .topics(true)
        .start()
        .await
        .unwrap();
    fs::write(folder.path().join("order.redb"), "something else").unwrap();
    let refused = start(folder.path(), &node).unwrap_err().to_string();
    assert!(refused.contains("order.redb cannot be read"), "{refused}");
    assert_eq!(
        fs::read(folder.path().join("order.redb")).unwrap(),
        b"something else"
    );
    assert!(recover(folder.path(), "first", true).is_err());
}
