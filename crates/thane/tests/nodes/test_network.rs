//! The faults and names of a test network.

use std::time::Duration;

use thane::layer::{Bytes, Layer, LayerContext};
use thane::testing::Network;
use thane::{Event, Node, StartError, Status};
use thane_test_support::wait_until_async;
use tokio::time::{Instant, sleep};

use super::{builder, cluster_of, cluster_on, status, wait_for_status};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn a_partition_separates_two_sides_until_it_heals() {
    let net = Network::new(1);
    let [a, b, c] = cluster_on(&net, ["a", "b", "c"]).await;
    net.partition(["a"], ["b", "c"]);
    wait_for_status(&a, "b", Status::Failed).await;
    wait_for_status(&b, "a", Status::Failed).await;
    assert_eq!(status(&c, "b").await, Some(Status::Alive));
    assert!(
        a.join(["b"])
            .await
            .unwrap_err()
            .to_string()
            .contains("timeout")
    );
    net.heal();
    wait_for_status(&a, "b", Status::Alive).await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_member_is_unreachable_but_stays_alive_and_watched() {
    let net = Network::new(1);
    let [a, _b, _c, d] = cluster_on(&net, ["a", "b", "c", "d"]).await;
    wait_until_async("three observers", async || d.observers().await.len() >= 3).await;
    let mut watch = a.watch_members(&[]);
    assert_eq!(watch.changed().await.unwrap().len(), 4);
    let mut events = a.events();

    net.partition(["d"], ["a", "b", "c"]);
    while !matches!(events.next().await.unwrap(), Event::Unreachable(_)) {}
    assert_eq!(a.unreachable_members().await, ["d".into()]);
    assert_eq!(status(&a, "d").await, Some(Status::Alive));

    net.heal();
    while !matches!(events.next().await.unwrap(), Event::Reachable(_)) {}
    assert!(!a.is_unreachable("d").await);
    assert!(
        tokio::time::timeout(MINUTE, watch.changed()).await.is_err(),
        "the list never changes"
    );
}

/// Chooses as many peers as its command has bytes.
#[derive(Debug)]
struct Chooser;

impl Layer for Chooser {
    fn number(&self) -> u8 {
        40
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        Ok(cx.choose(command.len()).concat().into())
    }
}

#[tokio::test(start_paused = true)]
async fn layers_choose_an_unreachable_peer_last() {
    let net = Network::new(1);
    let [a, _b, _c, d] = cluster_of(["a", "b", "c", "d"], |name| {
        builder(name).test_network(&net).layer(Chooser)
    })
    .await;
    wait_until_async("three observers", async || d.observers().await.len() >= 3).await;
    let mut events = a.events();
    net.partition(["d"], ["a", "b", "c"]);
    while !matches!(events.next().await.unwrap(), Event::Unreachable(_)) {}
    for _ in 0..20 {
        assert!(!a.command_layer(40, "..").await.unwrap().contains(&b'd'));
        assert!(a.command_layer(40, "...").await.unwrap().ends_with(b"d"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_third_node_bridges_a_one_way_cut() {
    let net = Network::new(1);
    let [a, b, _c] = cluster_on(&net, ["a", "b", "c"]).await;
    net.cut("a", "b");
    sleep(MINUTE).await;
    assert_eq!(
        [status(&a, "b").await, status(&b, "a").await],
        [Some(Status::Alive); 2]
    );
    b.join(["a"]).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn loss_affects_packets_but_not_connections() {
    let net = Network::new(1);
    let [a, b] = cluster_on(&net, ["a", "b"]).await;
    net.loss(1.0);
    sleep(Duration::from_secs(1)).await;
    let received = a.counters().await.packets_received;
    sleep(MINUTE).await;
    assert_eq!(a.counters().await.packets_received, received);
    assert_eq!(b.join(["a"]).await.unwrap().contacted, 1);
}

#[tokio::test(start_paused = true)]
async fn a_join_takes_a_few_delays() {
    let net = Network::new(1);
    let [_a, b] = cluster_on(&net, ["a", "b"]).await;
    net.delay(Duration::from_millis(30));
    let begun = Instant::now();
    b.join(["a"]).await.unwrap();
    assert_eq!(
        begun.elapsed(),
        Duration::from_millis(90),
        "the connection, the request and the response"
    );
}

#[tokio::test(start_paused = true)]
async fn a_crashed_node_fails_and_returns_at_the_same_address() {
    let net = Network::new(1);
    let [a, b] = cluster_on(&net, ["a", "b"]).await;
    let start = async || builder("b").test_network(&net).seeds(["a"]).start().await;
    let Err(StartError::Listen { error, .. }) = start().await else {
        panic!("b is still running")
    };
    assert!(error.to_string().contains("already running"), "{error}");

    net.crash("b").await;
    assert!(
        a.join(["b"])
            .await
            .unwrap_err()
            .to_string()
            .contains("refused")
    );
    wait_for_status(&a, "b", Status::Failed).await;
    assert_eq!(
        net.restart("b", start).await.unwrap().local_addr(),
        b.local_addr()
    );
    let _b = net.restart("b", start).await.unwrap();
    wait_for_status(&a, "b", Status::Alive).await;
}

#[tokio::test(start_paused = true)]
async fn a_production_builder_needs_no_changes() {
    let net = Network::new(1);
    let start = async |name| {
        let builder = Node::builder()
            .test_network(&net)
            .name(name)
            .bind("0.0.0.0:7000")
            .advertise("eth9");
        builder
            .own_thread()
            .seeds(["a:7000", "unknown.example"])
            .start()
            .await
            .unwrap()
    };
    let b = start("b").await;
    let _a = start("a").await;
    b.joined(MINUTE).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[should_panic = "no node named \"B\""]
async fn a_misspelled_name_is_not_silently_ignored() {
    let net = Network::new(1);
    let _nodes = cluster_on(&net, ["a", "b"]).await;
    net.partition(["a"], ["B"]);
}

#[tokio::test(start_paused = true)]
async fn data_directories_are_deleted_with_the_network() {
    let net = Network::new(1);
    let directory = net.data_dir("../a");
    assert!(
        directory.is_dir() && directory == net.data_dir("../a") && directory != net.data_dir("b")
    );
    drop(net);
    assert!(!directory.exists());
}
