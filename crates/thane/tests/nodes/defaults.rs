//! With default settings, a node leaks nothing, and does not answer what it cannot know.

use std::time::Duration;

use thane::testing::Network;
use thane::topics::{Delivery, StartAt, limits};
use thane::{Builder, ErrorKind, Freshness, Key, Node, StartError};
use thane_core::presence::{Finding, Inquiry};
use thane_core::{kv, topics};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::external::Disk;

const MINUTE: Duration = Duration::from_secs(60);
const NO_SETTINGS: [(&str, &str); 0] = [];

fn member(net: &Network, name: &str) -> Builder {
    let builder = Node::builder().name(name).test_network(net);
    builder.kv(true).topics(true).services(true).seeds(["a"])
}

#[tokio::test]
async fn a_node_that_other_hosts_reach_replicates_only_with_protection() {
    let exposed = || super::builder("a").advertise("192.0.2.1:7946");
    let features: [fn(Builder) -> Builder; 5] = [
        |it| it.kv(true),
        |it| it.topics(true),
        |it| it.services(true),
        |it| it.locks(true),
        |it| it.cell("eu"),
    ];
    for enable in features {
        let refusal = enable(exposed()).start().await.unwrap_err();
        assert!(
            matches!(refusal.downcast_ref(), Some(StartError::Unprotected { .. })),
            "{refusal}"
        );
    }
    let key = Key::new(&[7; 16]).unwrap();
    for builder in [
        exposed(),
        exposed().kv(true).insecure(true),
        exposed().kv(true).key(key),
        super::builder("a").kv(true),
    ] {
        builder.start().await.unwrap().shutdown().await;
    }
}

#[tokio::test]
async fn a_disabled_store_says_so() {
    let node = super::start("a").await;
    assert_eq!(node.kv().freshness(), Freshness::Disabled);
    let refusal = node.kv().loaded().await.unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::Disabled);
}

#[tokio::test]
async fn an_inquiry_finds_keys_and_topics_but_not_deleted_ones() {
    let node = super::builder("a").kv(true).topics(true);
    let node = node.start().await.unwrap();
    let inquire = async |layer| {
        let mut config = node.config().await.unwrap();
        config.name = "plain".into();
        let mut inquiry = Inquiry::new(&config, layer).unwrap();
        let mut stream = TcpStream::connect(node.local_addr()).await.unwrap();
        stream.write_all(inquiry.request()).await.unwrap();
        let mut buffer = [0; 1024];
        loop {
            let length = stream.read(&mut buffer).await.unwrap();
            match inquiry.receive(&buffer[..length]) {
                Finding::Pending => {}
                finding => return finding,
            }
        }
    };
    let findings = async || [inquire(kv::NUMBER).await, inquire(topics::NUMBER).await];
    assert_eq!(findings().await, [Finding::Empty; 2]);
    node.kv().put("color", "blue").await.unwrap();
    node.create_topic("log", NO_SETTINGS).await.unwrap();
    assert_eq!(findings().await, [Finding::Data; 2]);
    node.kv().delete("color").await.unwrap();
    node.delete_topic("log").await.unwrap();
    assert_eq!(findings().await, [Finding::Empty; 2]);
}

fn freshness(node: &Node) -> [&'static str; 3] {
    let catalog = node.services().catalog().freshness();
    [node.kv().freshness(), node.topics_freshness(), catalog].map(Freshness::name)
}

#[tokio::test(start_paused = true)]
async fn only_a_storage_that_has_caught_up_is_served_without_its_cluster() {
    let net = Network::new(1);
    let a = member(&net, "a").start().await.unwrap();
    a.kv().put("color", "blue").await.unwrap();
    let disk = Disk::default();
    let start = async || {
        member(&net, "b")
            .storage(disk.clone())
            .start()
            .await
            .unwrap()
    };

    net.add("b");
    net.partition(["a"], ["b"]);
    for _run in 0..2 {
        let b = start().await;
        sleep(2 * MINUTE).await;
        assert_eq!(freshness(&b), ["loading"; 3]);
        b.kv().put_if_local("color", "red", 0).await.unwrap_err();
        b.shutdown().await;
    }

    net.heal();
    let b = start().await;
    sleep(MINUTE).await;
    assert_eq!(freshness(&b), ["current"; 3]);
    net.partition(["a"], ["b"]);
    b.abort().await;
    let b = start().await;
    sleep(MINUTE).await;
    assert_eq!(freshness(&b), ["stale"; 3]);
    assert_eq!(b.kv().get("color").unwrap().value.bytes().unwrap(), "blue");
}

#[tokio::test(start_paused = true)]
async fn a_minority_stays_stale_however_often_it_restarts() {
    const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
    let net = Network::new(1);
    let disks = NAMES.map(|_| Disk::default());
    let start = async |at: usize| {
        let snapshot = net.data_dir(NAMES[at]).join("snapshot");
        let builder = member(&net, NAMES[at]).seeds(NAMES).snapshot_path(snapshot);
        let builder = builder.storage(disks[at].clone());
        builder.start().await.unwrap()
    };
    let mut majority = Vec::new();
    for at in 0..NAMES.len() {
        majority.push(start(at).await);
    }
    sleep(MINUTE).await;
    let mut minority = majority.split_off(3);

    for _run in 0..3 {
        for node in minority.drain(..) {
            node.shutdown().await;
        }
        net.partition(["a", "b", "c"], ["d", "e"]);
        majority[0].kv().put("color", "blue").await.unwrap();
        minority = vec![start(3).await, start(4).await];
        sleep(2 * MINUTE).await;
        for node in &minority {
            assert_eq!(freshness(node), ["stale"; 3]);
        }
    }

    net.heal();
    sleep(3 * MINUTE).await;
    for node in &minority {
        assert_eq!(freshness(node), ["current"; 3]);
        assert!(node.kv().get("color").is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_has_left_is_stale_until_it_meets_its_cluster_again() {
    let net = Network::new(1);
    let disk = Disk::default();
    let start = async || {
        let builder = member(&net, "a").storage(disk.clone());
        builder.start().await.unwrap()
    };
    let a = start().await;
    let b = member(&net, "b").storage(Disk::default());
    let b = b.start().await.unwrap();
    sleep(MINUTE).await;
    a.leave().await.unwrap();
    a.shutdown().await;
    net.partition(["a"], ["b"]);
    for _run in 0..2 {
        let a = start().await;
        sleep(MINUTE).await;
        assert_eq!(freshness(&a), ["stale"; 3]);
        a.shutdown().await;
    }

    net.heal();
    let a = start().await;
    a.join(["b"]).await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(freshness(&a), ["current"; 3]);
    b.leave().await.unwrap();
    sleep(MINUTE).await;
    a.abort().await;
    let a = start().await;
    sleep(MINUTE).await;
    assert_eq!(freshness(&a), ["current"; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_subscription_from_now_starts_at_the_call() {
    let net = Network::new(1);
    let a = member(&net, "a").start().await.unwrap();
    a.joined(MINUTE).await.unwrap();
    let mut before_creation = a.topic("log").subscribe(StartAt::Now);
    a.create_topic("log", NO_SETTINGS).await.unwrap();
    a.topic("log").publish("old").await.unwrap();
    let mut messages = a.topic("log").subscribe(StartAt::Now);
    a.topic("log").publish("new").await.unwrap();
    for (messages, first) in [(&mut before_creation, "old"), (&mut messages, "new")] {
        match timeout(MINUTE, messages.next()).await {
            Ok(Ok(Delivery::Message { payload, .. })) => assert_eq!(payload, first),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "long")]
async fn a_deleted_topic_stays_deleted_after_its_tombstone_is_evicted() {
    let net = Network::new(1);
    let disks = [Disk::default(), Disk::default()];
    let start = async |name, disk: &Disk| {
        let node = member(&net, name).storage(disk.clone());
        node.start().await.unwrap()
    };
    let (a, b) = (start("a", &disks[0]).await, start("b", &disks[1]).await);
    sleep(MINUTE).await;
    a.create_topic("secrets", NO_SETTINGS).await.unwrap();
    a.topic("secrets").publish("old").await.unwrap();
    sleep(MINUTE).await;
    b.shutdown().await;

    a.delete_topic("secrets").await.unwrap();
    for number in 0..=limits::TOPICS_MAX {
        sleep(Duration::from_millis(1)).await;
        let name = format!("job-{number}");
        a.create_topic(&name, NO_SETTINGS).await.unwrap();
        a.delete_topic(&name).await.unwrap();
    }
    // Its first definition has been forgotten too, and must not be mistaken for the new one.
    a.create_topic("job-0", NO_SETTINGS).await.unwrap();
    a.shutdown().await;
    let (a, b) = (start("a", &disks[0]).await, start("b", &disks[1]).await);
    sleep(MINUTE).await;
    for node in [a, b] {
        let topics = node.topics().await.unwrap();
        let names: Vec<_> = topics.iter().map(|topic| &topic.name).collect();
        assert_eq!(names, ["job-0"], "{}", node.name());
    }
}
