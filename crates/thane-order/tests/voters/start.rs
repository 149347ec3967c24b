//! Starting a node with its storage and its voter.

use tempfile::tempdir;
use thane::consistent::Lock;
use thane::{Builder, ErrorKind, Node};
use thane_order::Raft;

fn builder(name: &str) -> Builder {
    Node::builder().name(name).bind("127.0.0.1:0").kv(true)
}

#[tokio::test]
async fn one_directory_persists_the_node_and_its_voter_and_errors_are_typed() {
    let dir = tempdir().unwrap();
    let start = async |voters: &[&str]| {
        let raft = Raft::voters(voters.to_vec()).data_dir(dir.path());
        builder("a").consensus(raft).start().await
    };
    assert_eq!(
        start(&["a", "a"]).await.unwrap_err().kind(),
        ErrorKind::Invalid
    );

    let node = start(&["a"]).await.unwrap();
    assert_eq!(
        start(&["a"]).await.unwrap_err().kind(),
        ErrorKind::Conflict,
        "the directory is in use"
    );
    assert_eq!(
        node.topic("nowhere").publish("x").await.unwrap_err().kind(),
        ErrorKind::NotFound
    );
    node.kv().put("color", "blue").await.unwrap();
    node.consistent_kv()
        .await
        .unwrap()
        .put("limit", "100")
        .await
        .unwrap();

    let client = builder("b").locks(true).start().await.unwrap();
    client.join(node.local_addr()).await.unwrap();
    Lock::acquire(&client, "backup")
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    client.shutdown().await;
    node.shutdown().await;

    let node = start(&["a"]).await.unwrap();
    assert!(node.kv().get("color").is_some());
    assert_eq!(
        node.consistent_kv()
            .await
            .unwrap()
            .get_stale("limit")
            .unwrap()
            .value,
        "100"
    );
    node.shutdown().await;
}

#[test]
fn the_tutorial_shows_the_tested_example() {
    let tutorial = include_str!("../../../../docs/tutorials/embedding.md");
    let unindent = |code: &str| {
        code.lines()
            .map(str::trim_start)
            .collect::<Vec<_>>()
            .join("\n")
    };
    let example = unindent(concat!(
        include_str!("../../examples/cache/main.rs"),
        include_str!("../../examples/cache/tests.rs")
    ));
    let blocks = tutorial
        .split("```rust,ignore\n")
        .skip(1)
        .map(|rest| rest.split_once("```").unwrap().0);
    let is_in_example: Vec<_> = blocks
        .map(|block| example.contains(&unindent(block)))
        .collect();
    assert_eq!(
        is_in_example, [true; 4],
        "the tutorial's code must be copied from examples/cache"
    );
}
