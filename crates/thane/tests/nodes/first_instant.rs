//! A node that has just started or stopped must not report missing knowledge as an empty result.

use std::time::Duration;

use thane::kv::KvEvent;
use thane::testing::Network;
use thane::{Builder, ErrorKind, Node};

fn builder(net: &Network, name: &str) -> Builder {
    Node::builder().name(name).test_network(net).topics(true).kv(true)
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_waits_for_the_clusters_topics() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    a.create_topic("jobs", [("order", "causal")]).await.unwrap();
    let newcomer = async |name| builder(&net, name).seeds(["a"]).start().await.unwrap();
    let b = newcomer("b").await;
    assert_eq!(b.topics().await.unwrap().len(), 1);
    let c = newcomer("c").await;
    c.topic("jobs").publish("work").await.unwrap();
    newcomer("d").await.create_topic("jobs", [("order", "total")]).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_watch_is_synced_only_after_the_store_has_loaded() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    a.kv().put("key", "value").await.unwrap();
    let b = builder(&net, "b").seeds(["a"]).start().await.unwrap();
    let mut watch = b.kv().watch("").unwrap();
    assert!(matches!(watch.next_event().await, Some(KvEvent::Put(_))));
    assert_eq!(watch.next_event().await, Some(KvEvent::Synced));
}

#[tokio::test(start_paused = true)]
async fn a_node_is_not_its_only_seed_while_other_seeds_do_not_resolve() {
    let a = builder(&Network::new(1), "a").seeds(["a", "b"]).start().await.unwrap();
    let members = a.watch_members(&[]);
    a.joined(Duration::from_secs(10)).await.unwrap_err();
    assert_eq!(members.current().unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_stopped_node_does_not_look_healthy() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    net.crash("a").await;
    a.stopped().await;
    a.kv().loaded().await.unwrap_err();
    a.serve("echo", async |request| Ok(request.body)).await.unwrap_err();
}
