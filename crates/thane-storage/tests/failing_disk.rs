//! A node whose disk accepts no writes keeps running, and reports the failure immediately. A slow
//! disk delays acknowledgments.

#![allow(
    clippy::unwrap_used,
    reason = "tests should panic on unexpected results"
)]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::Node;
use thane::kv::WriteError;
use thane::services::Service;
use thane::storage::{Changes, Row, Storage};
use thane::topics::{Delivery, StartAt};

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
    let builder = Node::builder()
        .name("full")
        .bind("127.0.0.1:0")
        .services(true)
        .storage(Full);
    let node = builder.start().await.unwrap();
    for id in ["a", "b"] {
        let service = Service {
            id: id.to_owned(),
            name: "web".to_owned(),
            ..Service::default()
        };
        let written = tokio::time::timeout(
            Duration::from_secs(5),
            node.services().register(service, b""),
        )
        .await;
        let expected = WriteError::NotKept {
            reason: "it is full".to_owned(),
        };
        assert_eq!(written.unwrap(), Err(expected));
    }
    assert_eq!(node.services().catalog().read().service("web").count(), 2);
    assert!(!node.services().status().await.unwrap().is_kept);
    node.shutdown().await;
}

#[tokio::test]
async fn callers_do_not_wait_for_the_retry_of_a_full_disk() {
    let node = Node::builder()
        .name("full")
        .bind("127.0.0.1:0")
        .kv(true)
        .storage(Full)
        .start()
        .await
        .unwrap();
    for number in 0..5 {
        let key = format!("key/{number}");
        // The disk is retried every ten seconds.
        let written =
            tokio::time::timeout(Duration::from_secs(5), node.kv().put(&key, "value")).await;
        let expected = WriteError::NotKept {
            reason: "it is full".to_owned(),
        };
        assert_eq!(written.unwrap(), Err(expected));
        assert!(node.kv().get(&key).is_some());
    }
    assert!(!node.kv().status().await.unwrap().is_kept);
    node.shutdown().await;
}

#[tokio::test]
async fn a_message_that_could_not_be_persisted_is_delivered_but_not_acknowledged() {
    let builder = Node::builder().name("full").bind("127.0.0.1:0");
    let node = builder.topics(true).storage(Full).start().await.unwrap();
    let created = node
        .create_topic("jobs", [("order", "sender")])
        .await
        .unwrap_err()
        .to_string();
    assert!(
        created.ends_with("not saved to this member's disk: it is full"),
        "{created}"
    );
    let topic = node.topic("jobs");
    let published = tokio::time::timeout(Duration::from_secs(5), topic.publish("one"))
        .await
        .unwrap();
    let error = thane::Error::from(published.unwrap_err());
    assert!(
        error
            .message()
            .contains("the message was published, but not saved"),
        "{error}"
    );
    assert_eq!(
        error.kind(),
        thane::ErrorKind::InDoubt,
        "a retry could publish it twice"
    );
    let delivered = topic.subscribe(StartAt::Oldest).next().await.unwrap();
    assert!(matches!(delivered, Delivery::Message { payload, .. } if payload == "one"));
    node.shutdown().await;
}

/// A slow disk that collects everything that has been written to it.
struct Slow(Arc<Mutex<Vec<String>>>);

impl Storage for Slow {
    fn rows(&mut self, _layer: u8) -> Result<Vec<Row>, String> {
        Ok(Vec::new())
    }

    fn write(&mut self, changes: &[Changes]) -> Result<(), String> {
        std::thread::sleep(Duration::from_millis(20));
        self.0.lock().unwrap().push(format!("{changes:?}"));
        Ok(())
    }
}

#[tokio::test]
async fn messages_are_acknowledged_after_the_write_and_share_it() {
    let writes = Arc::new(Mutex::new(Vec::new()));
    let builder = Node::builder()
        .name("slow")
        .bind("127.0.0.1:0")
        .topics(true)
        .storage(Slow(writes.clone()));
    let node = builder.start().await.unwrap();
    node.create_topic("jobs", [("order", "sender")])
        .await
        .unwrap();
    let mut publishers = tokio::task::JoinSet::new();
    for number in 0..50 {
        let topic = node.topic("jobs");
        let writes = writes.clone();
        publishers.spawn(async move {
            let payload = format!("job {number};");
            topic.publish(payload.clone()).await.unwrap();
            assert!(
                writes
                    .lock()
                    .unwrap()
                    .iter()
                    .any(|write| write.contains(&payload)),
                "{payload}"
            );
        });
    }
    publishers.join_all().await;
    assert!(writes.lock().unwrap().len() < 25);
    node.shutdown().await;
}
