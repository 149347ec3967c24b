//! A node whose disk accepts no writes keeps running, and reports the failure immediately.

#![allow(clippy::unwrap_used, reason = "tests should panic on unexpected results")]

use std::time::Duration;

use thane::Node;
use thane::kv::WriteError;
use thane::services::Service;
use thane::storage::{Changes, Row, Storage};

struct Full;

impl Storage for Full {
    fn rows(&mut self, _layer: u8) -> Result<Vec<Row>, String> {
        Ok(Vec::new())
    }

    fn write(&mut self, _changes: &[Changes]) -> Result<(), String> {
        Err("it is full".to_owned())
    }
}

#[tokio::test]
async fn a_service_that_could_not_be_persisted_gets_an_error() {
    let builder = Node::builder().name("full").bind("127.0.0.1:0").services(true).storage(Full);
    let node = builder.start().await.unwrap();
    for id in ["a", "b"] {
        let service = Service { id: id.to_owned(), name: "web".to_owned(), ..Service::default() };
        let written =
            tokio::time::timeout(Duration::from_secs(5), node.services().register(service, b"")).await;
        let expected = WriteError::NotKept { reason: "it is full".to_owned() };
        assert_eq!(written.unwrap(), Err(expected));
    }
    assert_eq!(node.services().catalog().read().service("web").count(), 2);
    assert!(!node.services().status().await.unwrap().is_kept);
    node.shutdown().await;
}

#[tokio::test]
async fn callers_do_not_wait_for_the_retry_of_a_full_disk() {
    let node = Node::builder().name("full").bind("127.0.0.1:0").kv(true).storage(Full).start().await.unwrap();
    for number in 0..5 {
        let key = format!("key/{number}");
        // The disk is retried every ten seconds.
        let written = tokio::time::timeout(Duration::from_secs(5), node.kv().put(&key, "value")).await;
        let expected = WriteError::NotKept { reason: "it is full".to_owned() };
        assert_eq!(written.unwrap(), Err(expected));
        assert!(node.kv().get(&key).is_some());
    }
    assert!(!node.kv().status().await.unwrap().is_kept);
    node.shutdown().await;
}
