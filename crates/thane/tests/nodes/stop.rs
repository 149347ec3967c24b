//! The stop sequence, in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thane::access::{Grant, Kind, OperatorKey, Rules, Scope};
use thane::calls::CallError;
use thane::storage::{Change, Changes, Row, Storage};
use thane::testing::{Line, Network};
use thane::{Builder, Coalesce, Error, ErrorCode, ErrorKind, LeaveError, Node, Unshared};
use tokio::time::{Instant, sleep};

use super::external::Disk;

const SECOND: Duration = Duration::from_secs(1);
const MOMENT: Duration = Duration::from_millis(100);
const NO_SETTINGS: [(&str, &str); 0] = [];

fn builder(net: &Network, name: &str) -> Builder {
    let builder = Node::builder().name(name).test_network(net);
    builder.kv(true).topics(true).seeds(["a", "b", "c"])
}

/// Starts `a`, `b` and `c`, creates the topic `log`, and waits until they are idle.
async fn cluster_of(builder: impl Fn(&str) -> Builder) -> [Node; 3] {
    let nodes = [
        builder("a").start().await.unwrap(),
        builder("b").start().await.unwrap(),
        builder("c").start().await.unwrap(),
    ];
    sleep(10 * SECOND).await;
    nodes[0].create_topic("log", NO_SETTINGS).await.unwrap();
    sleep(10 * SECOND).await;
    nodes
}

async fn cluster(net: &Network) -> [Node; 3] {
    cluster_of(|name| builder(net, name)).await
}

/// Bytes that do not compress.
fn noise(seed: usize, length: usize) -> Vec<u8> {
    let step = |state: &u64| {
        Some(
            state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1),
        )
    };
    let states = std::iter::successors(Some(seed as u64), step).skip(2);
    states.map(|it| (it >> 56) as u8).take(length).collect()
}

async fn write(node: &Node, count: usize, size: usize) {
    for number in 0..count {
        let key = format!("results/{}/{number}", node.name());
        node.kv().put(&key, noise(number, size)).await.unwrap();
    }
}

async fn publish(node: &Node, count: usize, size: usize) {
    for number in 0..count {
        node.topic("log")
            .publish(noise(number, size))
            .await
            .unwrap();
    }
}

fn keys(node: &Node) -> usize {
    node.kv().list("results/").count()
}

async fn messages(node: &Node) -> u64 {
    node.topics().await.unwrap()[0].messages
}

async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let began = Instant::now();
    (future.await, began.elapsed())
}

async fn refused_leave(node: &Node) -> Unshared {
    match node.leave().await {
        Err(LeaveError::NotHandedOver(unshared)) => unshared,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_survives_a_leave_and_a_shutdown() {
    for leaves in [true, false] {
        let net = Network::new(1);
        let [a, _b, c] = cluster(&net).await;
        net.set_line("c", Line::LAN);
        write(&c, 1000, 1000).await;
        publish(&c, 200, 1000).await;
        if leaves {
            c.leave().await.unwrap();
        }
        c.shutdown().await;
        sleep(30 * SECOND).await;
        assert_eq!((keys(&a), messages(&a).await), (1000, 200), "{leaves}");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "long")]
async fn a_writer_on_a_narrow_line_is_slowed_so_that_its_stop_is_short() {
    for publishes in [false, true] {
        let net = Network::new(1);
        let [a, _b, c] = cluster(&net).await;
        net.set_line("c", Line::LAN.upload_kilobits(2000));
        // The line carries this in 32 s.
        if publishes {
            publish(&c, 80, 100_000).await;
        } else {
            write(&c, 80, 100_000).await;
        }
        let (unshared, time) = timed(c.hand_over()).await;
        c.shutdown().await;
        assert!(unshared.is_empty(), "{unshared}");
        assert!(time < 15 * SECOND, "{time:?}, {publishes}");
        sleep(30 * SECOND).await;
        assert_eq!(keys(&a) as u64 + messages(&a).await, 80);
    }
}

/// The burst is too small to slow the writer, and all peers begin to fetch it.
#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "long")]
async fn a_leave_waits_for_a_line_that_a_burst_has_filled() {
    for (kilobits, pause) in [(500, 0), (500, 3), (128, 0), (128, 3)] {
        let net = Network::new(1);
        let _more = [
            builder(&net, "d").start().await.unwrap(),
            builder(&net, "e").start().await.unwrap(),
        ];
        let [a, _b, c] = cluster(&net).await;
        net.set_line("c", Line::LAN.upload_kilobits(kilobits));
        write(&c, 20, 50_000).await;
        sleep(pause * SECOND).await;
        assert_eq!(c.leave().await, Ok(()), "{kilobits} kbit/s, {pause} s");
        c.shutdown().await;
        sleep(10 * SECOND).await;
        assert_eq!(keys(&a), 20);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "long")]
async fn a_leave_waits_for_the_events_of_an_outage_to_cross_a_narrow_line() {
    const EVENTS: usize = 400;
    for (kilobits, pause) in [(128, 0), (128, 3), (64, 3)] {
        let net = Network::new(1);
        let [a, _b, c] = cluster(&net).await;
        let mut events = a.events();
        net.set_line("c", Line::LAN.upload_kilobits(kilobits));
        net.partition(["c"], ["a", "b"]);
        for number in 0..EVENTS {
            let sent = c.user_event("done", noise(number, 450), Coalesce::No);
            sent.await.unwrap();
        }
        net.heal();
        sleep(pause * SECOND).await;
        assert_eq!(c.leave().await, Ok(()), "{kilobits} kbit/s, {pause} s");
        c.shutdown().await;
        let is_done = |event: &thane::Event| matches!(event, thane::Event::User(_)).then_some(());
        for _ in 0..EVENTS {
            super::event(&mut events, "an event arrives", is_done).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn neither_a_narrow_peer_nor_a_partition_slows_a_writer() {
    let net = Network::new(1);
    let [a, _b, _c] = cluster(&net).await;
    net.set_line("b", Line::kilobits(1000));
    let ((), time) = timed(write(&a, 60, 100_000)).await;
    assert!(time < 3 * SECOND, "{time:?}");

    net.partition(["a"], ["b", "c"]);
    sleep(15 * SECOND).await;
    let ((), time) = timed(write(&a, 60, 100_000)).await;
    assert!(time < SECOND, "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_cut_off_cannot_leave_and_keeps_working() {
    let net = Network::new(1);
    let [a, _b, c] = cluster(&net).await;
    net.partition(["c"], ["a", "b"]);
    write(&c, 25, 10).await;
    publish(&c, 3, 10).await;
    for _ in 0..2 {
        let (unshared, time) = timed(refused_leave(&c)).await;
        assert_eq!(unshared.to_string(), "25 store writes and 3 messages");
        assert!(time < 6 * SECOND, "{time:?}");
        // By the second attempt, the others have been declared failed.
        sleep(60 * SECOND).await;
    }

    write(&c, 30, 10).await;
    net.heal();
    sleep(60 * SECOND).await;
    c.leave().await.unwrap();
    assert_eq!((keys(&a), messages(&a).await), (30, 3));
}

#[tokio::test(start_paused = true)]
async fn a_leave_outlasts_a_short_outage() {
    let net = Network::new(1);
    let [a, _b, c] = cluster(&net).await;
    let mut events = a.events();
    net.partition(["c"], ["a", "b"]);
    write(&c, 25, 10).await;
    c.user_event("done", "", Coalesce::No).await.unwrap();
    let healing = async {
        sleep(2 * SECOND).await;
        net.heal();
    };
    assert_eq!(tokio::join!(c.leave(), healing).0, Ok(()));
    c.shutdown().await;
    let is_done = |event: &thane::Event| matches!(event, thane::Event::User(_)).then_some(());
    super::event(&mut events, "the event arrives", is_done).await;
    sleep(10 * SECOND).await;
    assert_eq!(keys(&a), 25);
}

#[tokio::test(start_paused = true)]
async fn a_forced_leave_reports_what_it_discards() {
    let net = Network::new(1);
    let [_a, _b, c] = cluster(&net).await;
    net.partition(["c"], ["a", "b"]);
    write(&c, 2, 10).await;
    assert_eq!(c.leave_anyway().await.unwrap().writes, 2);
    let refused = Error::from(c.kv().put("late", "").await.unwrap_err());
    assert_eq!(refused.code(), Some(ErrorCode::Stopped));
    assert!(c.kv().get("results/c/0").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_member_with_nothing_to_hand_over_stops_quickly_even_if_it_is_cut_off() {
    let net = Network::new(1);
    let [a, b, c] = cluster(&net).await;
    write(&b, 5, 10).await;
    write(&c, 5, 10).await;
    sleep(10 * SECOND).await;
    // The author of these writes still has them.
    write(&a, 5, 10).await;
    sleep(2 * MOMENT).await;
    net.partition(["c"], ["a", "b"]);
    for (node, limit) in [(c, 5 * MOMENT), (b, MOMENT)] {
        let (unshared, time) = timed(node.hand_over()).await;
        assert!(unshared.is_empty(), "{unshared}");
        assert!(time < limit, "{}: {time:?}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_hands_over_what_it_took_from_others() {
    let net = Network::new(1);
    let [a, b, c] = cluster(&net).await;
    net.partition(["a"], ["b", "c"]);
    write(&c, 20, 10).await;
    publish(&c, 5, 10).await;
    c.leave().await.unwrap();
    c.shutdown().await;
    let unshared = refused_leave(&b).await;
    assert_eq!((unshared.writes, unshared.messages), (20, 5));

    net.heal();
    super::wait_for_status(&b, "a", thane::Status::Alive).await;
    b.leave().await.unwrap();
    assert_eq!((keys(&a), messages(&a).await), (20, 5));
}

#[tokio::test(start_paused = true)]
async fn two_stopping_members_do_not_rely_on_each_other() {
    let net = Network::new(1);
    let [_a, b, c] = cluster(&net).await;
    net.partition(["a"], ["b", "c"]);
    write(&c, 20, 10).await;
    sleep(60 * SECOND).await;
    let (one, other) = tokio::join!(b.leave(), c.leave());
    assert!(one.is_err() || other.is_err());
}

#[tokio::test(start_paused = true)]
async fn the_last_member_of_a_side_keeps_the_events_that_the_other_side_has_missed() {
    for is_simultaneous in [false, true] {
        let net = Network::new(1);
        let [a, b, c] = cluster(&net).await;
        let mut events = a.events();
        net.partition(["a"], ["b", "c"]);
        sleep(60 * SECOND).await;
        b.user_event("done", "", Coalesce::No).await.unwrap();
        sleep(3 * SECOND).await;
        if is_simultaneous {
            let (one, other) = tokio::join!(b.leave(), c.leave());
            assert!(one.is_err() || other.is_err());
        } else {
            b.leave().await.unwrap();
            assert_eq!(refused_leave(&c).await.events, 1);
        }

        net.heal();
        sleep(60 * SECOND).await;
        let is_done = |event: &thane::Event| matches!(event, thane::Event::User(_)).then_some(());
        super::event(&mut events, "the event arrives", is_done).await;
        assert_eq!((b.leave().await, c.leave().await), (Ok(()), Ok(())));
    }
}

/// The payloads of the user events that arrive within a minute.
async fn payloads(events: &mut thane::Events) -> Vec<String> {
    let mut payloads = Vec::new();
    while let Ok(Some(event)) = tokio::time::timeout(60 * SECOND, events.next()).await {
        if let thane::Event::User(event) = event {
            payloads.push(String::from_utf8_lossy(&event.payload).into_owned());
        }
    }
    payloads.sort();
    payloads
}

fn saved_events(disk: &Disk) -> usize {
    let rows = disk.clone().rows(thane_core::handover::NUMBER).unwrap();
    let keys = rows.iter().map(|(key, _)| key);
    keys.filter(|key| key.starts_with(b"event1")).count()
}

/// A copy of what a power cut would leave.
fn image_of(disk: &Disk) -> Disk {
    let mut image = Disk::default();
    for layer in 0..32 {
        let rows = disk.clone().rows(layer).unwrap().into_iter();
        let puts = rows.map(|(key, value)| Change::Put { key, value });
        image.write(&[Changes::new(layer, puts.collect())]).unwrap();
    }
    image
}

#[tokio::test(start_paused = true)]
async fn the_events_of_an_outage_survive_restarts_and_crashes() {
    let cases = [(0, false), (0, true), (60, false), (60, true)];
    for (seed, (outage, crashes)) in (1..).zip(cases) {
        let net = Network::new(seed);
        let member = |name: &str, disk: &Disk| {
            let builder = Node::builder().name(name).test_network(&net);
            builder.seeds(["a", "b", "c"]).storage(disk.clone())
        };
        let mut disk = Disk::default();
        let a = member("a", &Disk::default()).start().await.unwrap();
        let b = member("b", &Disk::default()).start().await.unwrap();
        let mut c = member("c", &disk).start().await.unwrap();
        sleep(10 * SECOND).await;
        c.user_event("reading", "", Coalesce::No).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(saved_events(&disk), 0);

        net.partition(["c"], ["a", "b"]);
        sleep(outage * SECOND).await;
        let sent: Vec<_> = (10..50).map(|number| number.to_string()).collect();
        for payload in &sent {
            let event = c.user_event("reading", payload.clone(), Coalesce::No);
            event.await.unwrap();
        }
        for _ in 0..2 {
            if crashes {
                sleep(5 * SECOND).await;
                disk = image_of(&disk);
                c.abort().await;
            } else {
                c.shutdown().await;
            }
            c = member("c", &disk).start().await.unwrap();
            sleep(20 * SECOND).await;
        }
        assert!(refused_leave(&c).await.events >= 40, "{outage} {crashes}");
        for _ in 0..600 {
            a.user_event("other", "", Coalesce::No).await.unwrap();
        }
        sleep(60 * SECOND).await;

        let (mut at_a, mut at_b) = (a.events(), b.events());
        net.heal();
        assert_eq!(payloads(&mut at_a).await, sent, "{outage} {crashes}");
        assert_eq!(payloads(&mut at_b).await, sent, "{outage} {crashes}");
        assert_eq!(saved_events(&disk), 0);
        c.leave().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn saved_events_of_the_first_format_are_delivered() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    let mut events = a.events();
    let put = Change::Put {
        key: b"event1\x93\x07\x09\x01"[..].into(),
        value: b"\x95\x93\x07\x09\x01\x07\xa4door\xc4\x04open\xc2"[..].into(),
    };
    let mut disk = Disk::default();
    let changes = Changes::new(thane_core::handover::NUMBER, vec![put]);
    disk.write(&[changes]).unwrap();
    let _b = builder(&net, "b").storage(disk).start().await.unwrap();
    assert_eq!(payloads(&mut events).await, ["open"]);
}

/// A disk that rejects all writes once it is full.
#[derive(Clone, Default)]
struct SmallDisk {
    disk: Disk,
    is_full: Arc<AtomicBool>,
}

impl Storage for SmallDisk {
    fn rows(&mut self, layer: u8) -> Result<Vec<Row>, String> {
        self.disk.rows(layer)
    }

    fn write(&mut self, changes: &[Changes]) -> Result<(), String> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err("no space left on device".to_owned());
        }
        self.disk.write(changes)
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_cut_off_acknowledges_only_the_events_on_its_disk() {
    let net = Network::new(1);
    let disks: [SmallDisk; 3] = Default::default();
    let disk = |name: &str| disks[usize::from(name.as_bytes()[0] - b'a')].clone();
    let [a, _b, c] = cluster_of(|name| builder(&net, name).storage(disk(name))).await;
    let send = |payload: &'static str| c.user_event("reading", payload, Coalesce::No);
    let set_full = |is_full| disk("c").is_full.store(is_full, Ordering::Relaxed);
    net.partition(["c"], ["a", "b"]);
    sleep(2 * SECOND + MOMENT).await;
    send("1").await.unwrap();
    assert_eq!(saved_events(&disk("c").disk), 1);
    sleep(60 * SECOND).await;

    set_full(true);
    assert_eq!(send("2").await.unwrap_err().kind(), ErrorKind::InDoubt);
    set_full(false);
    sleep(15 * SECOND).await;
    send("3").await.unwrap();
    assert_eq!(saved_events(&disk("c").disk), 3);

    set_full(true);
    send("4").await.unwrap_err();
    let mut events = a.events();
    net.heal();
    assert_eq!(payloads(&mut events).await, ["1", "2", "3", "4"]);
    send("5").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_event_that_was_saved_during_a_short_silence_is_removed_after_it() {
    let net = Network::new(1);
    let disks: [Disk; 3] = Default::default();
    let disk = |name: &str| disks[usize::from(name.as_bytes()[0] - b'a')].clone();
    let [a, _b, c] = cluster_of(|name| builder(&net, name).storage(disk(name))).await;
    let mut events = a.events();
    net.partition(["c"], ["a", "b"]);
    sleep(2 * SECOND + MOMENT).await;
    net.heal();
    c.user_event("reading", "1", Coalesce::No).await.unwrap();
    assert_eq!(payloads(&mut events).await, ["1"]);
    assert_eq!(saved_events(&disk("c")), 0);
}

#[tokio::test(start_paused = true)]
async fn a_member_with_a_full_disk_does_not_count_as_having_the_data() {
    let net = Network::new(1);
    let disks: [SmallDisk; 3] = Default::default();
    let disk = |name: &str| disks[usize::from(name.as_bytes()[0] - b'a')].clone();
    let [_a, _b, c] = cluster_of(|name| builder(&net, name).storage(disk(name))).await;
    for name in ["a", "b"] {
        disk(name).is_full.store(true, Ordering::Relaxed);
    }
    write(&c, 20, 10).await;
    // By then, comparisons have shown that the others have the keys in memory.
    sleep(60 * SECOND).await;
    assert!(refused_leave(&c).await.writes >= 20);
}

#[tokio::test(start_paused = true)]
async fn the_last_replica_stops_without_waiting() {
    for is_simultaneous in [true, false] {
        let net = Network::new(1);
        let [a, b, c] = cluster(&net).await;
        if !is_simultaneous {
            a.leave().await.unwrap();
            a.shutdown().await;
            b.shutdown().await;
            sleep(60 * SECOND).await;
        }
        write(&c, 20, 10).await;
        let stops = async { tokio::join!(c.hand_over(), a.shutdown(), b.shutdown()).0 };
        let (unshared, time) = timed(stops).await;
        assert!(unshared.is_empty(), "{unshared}");
        assert!(time < SECOND, "{time:?}, {is_simultaneous}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_never_reached_its_seeds_is_not_the_last_replica() {
    let net = Network::new(1);
    net.add("a");
    let c = builder(&net, "c").start().await.unwrap();
    write(&c, 1, 10).await;
    assert_eq!(refused_leave(&c).await.writes, 1);
}

#[tokio::test(start_paused = true)]
async fn the_receiver_has_a_disk_and_has_written_to_it() {
    let net = Network::new(1);
    let disk = Disk::default();
    let member = |name: &str| match name {
        "a" => builder(&net, name).storage(disk.clone()),
        _ => builder(&net, name),
    };
    let [_a, _b, c] = cluster_of(member).await;
    net.set_line("a", Line::LAN.delay(MOMENT / 2));
    net.set_commit_time("a", SECOND);
    write(&c, 20, 10).await;
    publish(&c, 5, 10).await;
    c.shutdown().await;

    net.crash("b").await;
    let a = net
        .restart("a", async || member("a").start().await)
        .await
        .unwrap();
    sleep(30 * SECOND).await;
    assert_eq!((keys(&a), messages(&a).await), (20, 5));
}

#[tokio::test(start_paused = true)]
async fn a_restart_does_not_change_what_a_member_owes() {
    let net = Network::new(1);
    let disk = Disk::default();
    let member = |name: &str| match name {
        "c" => builder(&net, name).storage(disk.clone()),
        _ => builder(&net, name),
    };
    let [_a, _b, c] = cluster_of(member).await;
    write(&c, 20, 10).await;
    sleep(10 * SECOND).await;
    net.partition(["c"], ["a", "b"]);
    write(&c, 3, 10).await;
    c.shutdown().await;

    let c = member("c").start().await.unwrap();
    assert_eq!(refused_leave(&c).await.to_string(), "3 store writes");
    // A power cut leaves the disk as it is now. Any of its keys may then be the only copy.
    let image = image_of(&disk);
    c.abort().await;
    let c = builder(&net, "c").storage(image).start().await.unwrap();
    assert_eq!(refused_leave(&c).await.writes, 20);
}

#[tokio::test(start_paused = true)]
async fn a_member_owes_nothing_that_was_on_other_disks_when_the_whole_cluster_stopped() {
    let net = Network::new(1);
    let disk = Disk::default();
    let member = |name: &str| match name {
        "c" => builder(&net, name).storage(disk.clone()),
        _ => builder(&net, name).storage(Disk::default()),
    };
    let [a, b, c] = cluster_of(member).await;
    write(&c, 20, 10).await;
    sleep(10 * SECOND).await;
    tokio::join!(a.shutdown(), b.shutdown(), c.shutdown());

    let c = member("c").start().await.unwrap();
    assert_eq!(c.leave().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_peer_without_the_handover_layer_takes_the_data_while_others_keep_writing() {
    let net = Network::new(1);
    let [a, b, c] = cluster_of(|name| match name {
        "c" => builder(&net, name),
        _ => builder(&net, name).configure(|config| {
            config.abilities = thane::Config::lan("", config.advertise).abilities;
        }),
    })
    .await;
    net.delay(MOMENT / 10);
    let writer = b.clone();
    let busy = tokio::spawn(async move {
        for number in 0_u32.. {
            writer.kv().put("busy", number.to_string()).await.unwrap();
            writer.topic("log").publish("busy").await.unwrap();
            sleep(MOMENT / 10).await;
        }
    });
    sleep(SECOND).await;
    write(&c, 300, 2000).await;
    publish(&c, 100, 2000).await;
    let (unshared, time) = timed(c.hand_over()).await;
    c.abort().await;
    busy.abort();
    assert!(
        unshared.is_empty() && time < 3 * SECOND,
        "{unshared}, {time:?}"
    );
    sleep(30 * SECOND).await;
    assert_eq!((keys(&a), keys(&b)), (300, 300));
    let mut log = a.topic("log").subscribe(thane::topics::StartAt::Oldest);
    let mut large = 0;
    while let Ok(delivery) = tokio::time::timeout(SECOND, log.next()).await {
        if let thane::topics::Delivery::Message { payload, .. } = delivery.unwrap() {
            large += usize::from(payload.len() == 2000);
        }
    }
    assert_eq!(large, 100);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_is_handed_over_to_a_member_that_never_had_the_key() {
    let net = Network::new(1);
    let [a, b, c] = cluster(&net).await;
    net.partition(["a"], ["b", "c"]);
    write(&b, 1, 10).await;
    sleep(5 * SECOND).await;
    net.partition(["b"], ["c"]);
    c.kv().delete("results/b/0").await.unwrap();
    sleep(20 * SECOND).await;

    net.heal();
    net.partition(["b"], ["a", "c"]);
    c.join("a").await.unwrap();
    c.shutdown().await;
    net.heal();
    sleep(120 * SECOND).await;
    assert_eq!((keys(&a), keys(&b)), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn operator_records_are_handed_over() {
    let net = Network::new(1);
    let key = OperatorKey::generate().unwrap();
    let member = |name: &str| builder(&net, name).operator_keys([key.public_key()]);
    let [a, b, c] = cluster_of(member).await;
    net.partition(["c"], ["a", "b"]);
    let access = c.access().unwrap();
    let rules = Rules::default().with(Kind::Key, Scope::Prefix, "", Grant::Read);
    let policy = key.set_policy(&access.snapshot(), "readers", &rules, access.now());
    access.submit(&[policy.unwrap()]).await.unwrap();
    assert_eq!(refused_leave(&c).await.to_string(), "1 operator record");

    net.heal();
    c.join("a").await.unwrap();
    c.shutdown().await;
    let records = |node: &Node| node.access().unwrap().status().all.records;
    assert_eq!(records(&a).max(records(&b)), 1);
}

#[tokio::test(start_paused = true)]
async fn a_running_call_finishes_with_its_writes_and_a_new_one_is_refused() {
    for leaves in [true, false] {
        let net = Network::new(1);
        let [a, b, c] = cluster(&net).await;
        let kv = c.kv();
        let job = move |_| {
            let kv = kv.clone();
            async move {
                sleep(3 * SECOND).await;
                kv.put("results/job", "").await?;
                Ok("done")
            }
        };
        c.serve("job", job).await.unwrap();
        let stop = async {
            sleep(MOMENT).await;
            if leaves {
                c.leave().await.unwrap();
            }
            c.shutdown().await;
        };
        let late = async {
            sleep(SECOND).await;
            assert!(c.kv().put("late", "").await.is_err());
            b.call("c", "job", "", 10 * SECOND).await
        };
        let (running, late, ()) = tokio::join!(a.call("c", "job", "", 10 * SECOND), late, stop);
        assert_eq!(running.unwrap(), "done");
        assert!(matches!(late, Err(CallError::Busy(_))), "{late:?}");
        sleep(5 * SECOND).await;
        assert_eq!(keys(&a), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leave_does_not_wait_for_the_call_that_asked_for_it() {
    let net = Network::new(1);
    let [a, _b, c] = cluster(&net).await;
    let node = c.clone();
    let retire = move |_| {
        let node = node.clone();
        async move { Ok(node.leave().await.map(|()| "left")?) }
    };
    c.serve("retire", retire).await.unwrap();
    let mut events = a.events();
    let call = a.call("c", "retire", "", 60 * SECOND);
    let has_left = |event: &thane::Event| matches!(event, thane::Event::Left(_)).then_some(());
    let (_, ((), time)) =
        tokio::join!(call, timed(super::event(&mut events, "c leaves", has_left)));
    assert!(time < 5 * SECOND, "{time:?}");
    c.shutdown().await;
}

/// Collects the messages that are logged on this thread.
#[derive(Clone, Default)]
struct Log(Arc<std::sync::Mutex<String>>);

impl tracing::Subscriber for Log {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }

    fn event(&self, event: &tracing::Event<'_>) {
        event.record(
            &mut |_: &tracing::field::Field, value: &dyn std::fmt::Debug| {
                std::fmt::write(&mut *self.0.lock().unwrap(), format_args!("{value:?} ")).unwrap();
            },
        );
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn a_dropped_node_logs_the_writes_that_no_member_has() {
    for is_cut_off in [false, true] {
        let log = Log::default();
        let _logging = tracing::subscriber::set_default(log.clone());
        let net = Network::new(1);
        let builder = |name| {
            Node::builder()
                .name(name)
                .test_network(&net)
                .seeds(["a"])
                .kv(true)
        };
        let _a = builder("a").start().await.unwrap();
        let b = builder("b").start().await.unwrap();
        sleep(10 * SECOND).await;
        if is_cut_off {
            net.partition(["a"], ["b"]);
        }
        b.kv().put("color", "blue").await.unwrap();
        sleep(120 * SECOND).await;
        let weak = b.downgrade();
        drop(b);
        weak.stopped().await;
        let logged = log.0.lock().unwrap().contains("handover_skipped");
        assert_eq!(logged, is_cut_off);
    }
}
