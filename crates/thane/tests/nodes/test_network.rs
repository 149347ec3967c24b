//! The faults, names, lines and disks of a test network.

use std::time::Duration;

use thane::layer::{Bytes, Layer, LayerContext};
use thane::testing::{Line, Network};
use thane::{Event, Node, StartError, Status};
use thane_test_support::wait_until_async;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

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
        timeout(MINUTE, watch.changed()).await.is_err(),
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
    let refusal = start().await.unwrap_err();
    let Some(StartError::Listen { error, .. }) = refusal.downcast_ref() else {
        panic!("{refusal}")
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

const PORT: u16 = 9000;

/// A network with the machines `a` and `b`, of which `b` has this line.
fn with_line(line: Line) -> Network {
    let net = Network::new(1);
    net.add("a");
    net.add("b");
    net.set_line("b", line);
    net
}

/// Sends this many bytes from `a` to `b`, checks them, and returns the time that they took.
async fn download(net: &Network, bytes: u32) -> Duration {
    let data: Vec<_> = (0..bytes / 4).flat_map(u32::to_be_bytes).collect();
    let listener = net.listen("b", PORT).unwrap();
    let began = Instant::now();
    let send = async {
        let mut stream = net.connect("a", "b", PORT).await.unwrap();
        stream.write_all(&data).await.unwrap();
    };
    let receive = async {
        let mut received = Vec::new();
        let (mut stream, _) = listener.accept().await;
        stream.read_to_end(&mut received).await.unwrap();
        received
    };
    let ((), received) = tokio::join!(send, receive);
    assert!(received == data, "the data has changed");
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_download_takes_as_long_as_its_line_needs_whatever_the_queue() {
    for (kilobits, queue_ms) in [(64, 300), (64, 3000), (1000, 50), (20_000, 300)] {
        let net = with_line(Line::kilobits(kilobits).queue(Duration::from_millis(queue_ms)));
        let bytes = 20 * kilobits * 1000 / 8;
        let seconds = download(&net, bytes.min(5_000_000) as u32)
            .await
            .as_secs_f64();
        let ideal = 20.0 * bytes.min(5_000_000) as f64 / bytes as f64;
        assert!(
            (ideal..1.25 * ideal).contains(&seconds),
            "{seconds} s at {kilobits} kbit/s with a queue of {queue_ms} ms"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_lossy_line_slows_a_connection_down_but_changes_no_byte() {
    let line = Line::kilobits(10_000).delay(Duration::from_millis(20));
    let clean = download(&with_line(line), 500_000).await;
    let lossy = download(&with_line(line.loss(0.1)), 500_000).await;
    assert!(lossy > 2 * clean, "{lossy:?} with loss, {clean:?} without");
}

#[tokio::test(start_paused = true)]
async fn usage_includes_headers_and_acknowledgments_but_no_local_traffic() {
    let net = with_line(Line::LAN);
    download(&net, 1_448_000).await;
    sleep(MINUTE).await;
    let [a, b] = ["a", "b"].map(|name| net.usage(name));
    assert_eq!((a.bytes_sent, a.connections), (b.bytes_received, 1));
    assert!((1_500_000..1_501_000).contains(&b.bytes_received), "{b:?}");
    assert!((20_000..30_000).contains(&b.bytes_sent), "{b:?}");

    let _listener = net.listen("b", PORT).unwrap();
    let mut local = net.connect("b", "b", PORT).await.unwrap();
    local.write_all(b"local").await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(net.usage("b"), b);
}

#[tokio::test(start_paused = true)]
async fn a_connection_over_a_line_opens_after_a_round_trip_and_has_bounded_buffers() {
    let net = with_line(Line::LAN.delay(Duration::from_millis(49)));
    let listener = net.listen("b", PORT).unwrap();
    let began = Instant::now();
    let mut stream = net.connect("a", "b", PORT).await.unwrap();
    assert_eq!(began.elapsed(), Duration::from_millis(100));

    let (unread, _) = listener.accept().await;
    let data = vec![0; 8 << 20];
    assert!(timeout(MINUTE, stream.write_all(&data)).await.is_err());
    drop(unread);
    let error = stream.write_all(&data).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::BrokenPipe);
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_delays_a_write_and_a_hung_one_holds_it_until_it_is_repaired() {
    let net = Network::new(1);
    let (records, written) = std::sync::mpsc::channel();
    let node = builder("a").test_network(&net).layer(Keeper);
    let node =
        node.keep_records(move |batch| records.send(batch.len()).map_err(|it| it.to_string()));
    let node = node.start().await.unwrap();

    net.set_commit_time("a", Duration::from_secs(2));
    node.command_layer(41, "record").await.unwrap();
    sleep(Duration::from_millis(1900)).await;
    assert_eq!(written.try_iter().count(), 0);
    sleep(Duration::from_millis(200)).await;
    assert_eq!(written.try_iter().count(), 1);

    net.set_commit_time("a", Duration::MAX);
    node.command_layer(41, "record").await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(written.try_iter().count(), 0);
    net.set_commit_time("a", Duration::ZERO);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(written.try_iter().count(), 1);
    assert_eq!(net.usage("a").commits, 2);
}

/// Persists each command.
#[derive(Debug)]
struct Keeper;

impl Layer for Keeper {
    fn number(&self) -> u8 {
        41
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        cx.keep(command).unwrap();
        Ok(Bytes::new())
    }
}
