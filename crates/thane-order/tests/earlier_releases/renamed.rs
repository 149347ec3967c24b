//! Each renamed item, in each way that an application could use it.

use std::time::Duration;

use thane::Node;
use thane::calls::{Call, Questions};
use thane::consistent::ConsistentError::{self, Unheard};
use thane::kv::Update::{self, Again, Complete, Gone, Is};
use thane::services::prepared::Options;
use thane_order::{Order, Settings, StartError};
use thane_storage::OpenError;

trait Source {}
impl Source for Questions {}
impl Source for Update {}

async fn calls(node: &Node) -> Option<Call> {
    node.call_apart("db", 40, "ping", Duration::from_secs(1))
        .await
        .ok()?;
    let mut questions: Questions = node.answer_calls(40);
    Questions::next(&mut questions).await
}

async fn trust(node: &Node) -> Option<(Vec<String>, (Vec<String>, bool))> {
    Some((
        node.key_doubters().await.ok()?,
        node.topic("deploys").doubters().await.ok()?,
    ))
}

fn voter() -> Settings {
    Order::voters(["a"]).folder("data")
}

fn is_about_the_directory(order: &StartError, storage: &OpenError) -> bool {
    matches!(order, StartError::NoFolder { name: _ })
        || matches!(storage, OpenError::Folder { path: _, error: _ })
}

#[tokio::test]
async fn a_watch_still_yields_updates() {
    let node = Node::builder()
        .name("a")
        .bind("127.0.0.1:0")
        .kv(true)
        .start()
        .await
        .unwrap();
    node.kv().put("color", "blue").await.unwrap();
    let update = node.kv().watch("").unwrap().next().await.unwrap();
    match update.clone() {
        Is(entry) => assert_eq!(Is(entry), update),
        Gone(_) | Complete | Again => panic!("{update:?}"),
    }
}

#[test]
fn both_names_of_an_unknown_outcome_match() {
    assert!(matches!(&ConsistentError::OutcomeUnknown, Unheard));
    assert!(matches!(Unheard, ConsistentError::OutcomeUnknown));
}

#[test]
fn the_failover_timeout_is_still_a_field() {
    let mut options = Options::default().failover_timeout(Duration::from_secs(1));
    options.patience *= 2;
    let Options { patience, .. } = options;
    assert_eq!(patience, Duration::from_secs(2));
}
