//! Members on slow and metered lines, in virtual time. `cargo xtask simulate` has whole agents.

use std::time::Duration;

use thane::access::{Grant, Kind, OperatorKey, Rules, Scope};
use thane::testing::{Line, Network};
use thane::topics::{Delivery, StartAt};
use thane::{Builder, Coalesce, Event, Node, Profile, Status};
use thane_test_support::poll_async;
use tokio::io::{self, AsyncReadExt as _};
use tokio::time::{Instant, sleep, timeout};

use super::external::Disk;
use super::status;

const SECOND: Duration = Duration::from_secs(1);
const SLOWEST: Line = Line::kilobits(64).queue(Duration::from_secs(3));

fn builder(net: &Network, name: &str) -> Builder {
    Node::builder()
        .name(name)
        .test_network(net)
        .kv(true)
        .seeds(["n0"])
}

/// Starts `n0`, `n1` and so on, and waits until they are idle.
async fn cluster(size: usize, builder: impl Fn(&str) -> Builder) -> Vec<Node> {
    let mut nodes = Vec::new();
    for number in 0..size {
        nodes.push(builder(&format!("n{number}")).start().await.unwrap());
    }
    sleep(90 * SECOND).await;
    nodes
}

/// Returns how long it took until the condition held.
async fn time_until(what: &str, mut condition: impl AsyncFnMut() -> bool) -> Duration {
    let began = Instant::now();
    let outcome = poll_async(600 * SECOND, async || {
        condition().await.then_some(()).ok_or(())
    })
    .await;
    assert!(outcome.is_ok(), "timed out waiting until {what}");
    began.elapsed()
}

/// Bytes that do not compress.
fn noise(seed: u32, length: usize) -> Vec<u8> {
    let step = |state: &u64| {
        Some(
            state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1),
        )
    };
    let states = std::iter::successors(Some(u64::from(seed)), step).skip(2);
    states
        .map(|state| (state >> 56) as u8)
        .take(length)
        .collect()
}

async fn refutations(node: &Node) -> u64 {
    node.counters().await.refutations
}

#[tokio::test(start_paused = true)]
async fn a_large_value_takes_as_long_as_the_line_needs_and_delays_no_probe() {
    let net = Network::new(1);
    let nodes = cluster(5, |name| builder(&net, name)).await;
    net.set_line("n4", SLOWEST);
    // The line carries this in 40 s.
    nodes[0]
        .kv()
        .put("prices", noise(1, 300_000))
        .await
        .unwrap();

    let has_value = async || nodes[4].kv().get("prices").is_some();
    let time = time_until("the value has arrived", has_value).await;
    assert!(time < 70 * SECOND, "{time:?}");
    assert_eq!(refutations(&nodes[4]).await, 0);
    assert_eq!(net.usage("n4").packets_dropped, 0);
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_line_is_full_gets_each_write_once_and_is_still_found_dead() {
    let net = Network::new(1);
    let nodes = cluster(6, |name| builder(&net, name)).await;
    net.set_line("n5", SLOWEST);
    let write = async |numbers: std::ops::Range<u32>| {
        for number in numbers {
            let key = format!("key/{number}");
            nodes[0].kv().put(&key, noise(number, 100)).await.unwrap();
            assert_eq!(status(&nodes[0], "n5").await, Some(Status::Alive));
            sleep(SECOND / 10).await;
        }
    };
    write(0..200).await;
    assert!(nodes[5].line_report().await.is_slow);
    let before = net.usage("n5");
    write(200..500).await;
    let bytes_per_write = (net.usage("n5") - before).bytes_received / 300;
    assert!(bytes_per_write < 450, "{bytes_per_write}");

    let has_all = async || nodes[5].kv().list("key/").count() == 500;
    assert!(time_until("all keys have arrived", has_all).await < 10 * SECOND);
    nodes[5].kv().put("own", "value").await.unwrap();
    let has_spread = async || nodes.iter().all(|node| node.kv().get("own").is_some());
    assert!(time_until("its own write has spread", has_spread).await < 2 * SECOND);

    net.partition(["n5"], ["n0", "n1", "n2", "n3", "n4"]);
    let has_failed = async || status(&nodes[0], "n5").await == Some(Status::Failed);
    assert!(time_until("the silent member has failed", has_failed).await < 30 * SECOND);
}

/// The ways in which an application can offer a slow line ten times what it carries.
#[derive(Debug, Clone, Copy)]
enum Burst {
    /// Gossip carries these values.
    SmallValues,
    /// Gossip announces these values, and members fetch them.
    LargeValues,
    Events,
}

impl Burst {
    async fn run(self, node: &Node, time: Duration) {
        const GAP: Duration = Duration::from_millis(12);
        for number in 0..time.div_duration_f32(GAP) as u32 {
            let key = format!("key/{}", number % 50);
            match self {
                Self::SmallValues => node.kv().put(&key, noise(number, 900)).await.unwrap(),
                Self::LargeValues => node.kv().put(&key, noise(number, 1500)).await.unwrap(),
                Self::Events => {
                    let event = node.user_event("burst", noise(number, 300), Coalesce::No);
                    event.await.unwrap();
                }
            }
            sleep(GAP).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_writes_overflows_a_slow_line_only_for_a_moment() {
    for burst in [Burst::SmallValues, Burst::LargeValues] {
        for writer in [0, 5] {
            let net = Network::new(1);
            let nodes = cluster(6, |name| builder(&net, name).profile(Profile::Wan)).await;
            net.set_line("n5", SLOWEST);
            let case = format!("{burst:?} from n{writer}");

            burst.run(&nodes[writer], 4 * SECOND).await;
            let before = net.usage("n5");
            burst.run(&nodes[writer], 10 * SECOND).await;
            let usage = net.usage("n5") - before;
            assert_eq!(usage.packets_dropped, 0, "{case}");
            assert!(usage.connections < 60, "{case}: {usage:?}");

            let values = |node: &Node| -> Vec<_> {
                let keys = (0..50).map(|number| format!("key/{number}"));
                keys.map(|key| node.kv().get(&key).map(|it| it.value))
                    .collect()
            };
            let is_same = async || values(&nodes[0]) == values(&nodes[5]);
            let time = time_until("the stores are the same", is_same).await;
            assert!(time < 60 * SECOND, "{case}: {time:?}");

            // The version vectors converge too, which ends the comparisons.
            sleep(40 * SECOND).await;
            let before = net.usage("n5");
            sleep(30 * SECOND).await;
            let connections = (net.usage("n5") - before).connections;
            assert!(connections <= 4, "{case}: {connections}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_member_gets_only_as_many_events_as_its_line_carries() {
    let net = Network::new(1);
    let nodes = cluster(6, |name| builder(&net, name).profile(Profile::Wan)).await;
    net.set_line("n5", SLOWEST);
    Burst::Events.run(&nodes[0], 4 * SECOND).await;
    assert!(nodes[5].line_report().await.is_slow);

    let before = net.usage("n5");
    Burst::Events.run(&nodes[0], 10 * SECOND).await;
    // The queue may still be nearly full from the first seconds. A flood would drop hundreds.
    let dropped = (net.usage("n5") - before).packets_dropped;
    assert!(dropped < 30, "{dropped}");
}

#[tokio::test(start_paused = true)]
async fn a_members_own_burst_of_events_waits_for_its_line() {
    for profile in [Profile::Lan, Profile::Wan] {
        let net = Network::new(1);
        let nodes = cluster(6, |name| builder(&net, name).profile(profile)).await;
        net.set_line("n5", SLOWEST);
        Burst::Events.run(&nodes[5], SECOND).await;
        assert_eq!(net.usage("n5").packets_dropped, 0, "{profile:?}");
        // These are more than a comparison could repair, because members remember only 512.
        Burst::Events.run(&nodes[5], 10 * SECOND).await;

        let sent = nodes[5].counters().await.user_events_delivered;
        let has_all = async || nodes[0].counters().await.user_events_delivered == sent;
        time_until("all events have arrived", has_all).await;
        assert_eq!(status(&nodes[0], "n5").await, Some(Status::Alive));
    }
}

/// Sends full-size events from a member on this line, stops that member as an agent would, and checks
/// that the others have every event. Returns the number of packets that overflowed the line.
async fn send_events_and_stop(line: Line, profile: Profile, events: u32) -> u64 {
    let case = format!("{events} events, {profile:?}, {line:?}");
    let net = Network::new(1);
    let nodes = cluster(4, |name| builder(&net, name).profile(profile)).await;
    let (sender, others) = nodes.split_last().unwrap();
    net.set_line("n3", line);
    for number in 0..events {
        let event = sender.user_event("burst", noise(number, 440), Coalesce::No);
        event.await.expect(&case);
    }
    assert_eq!(sender.finish_user_events(5 * SECOND).await, 0, "{case}");
    sender.shutdown().await;

    // Members do not gossip an event that a state exchange has brought, so it can take another one.
    for node in others {
        let has_all = async || node.counters().await.user_events_delivered == u64::from(events);
        time_until(&format!("all have arrived: {case}"), has_all).await;
    }
    net.usage("n3").packets_dropped
}

#[tokio::test(start_paused = true)]
async fn a_member_that_stops_after_a_burst_has_sent_every_event() {
    let lossy = SLOWEST.loss(0.05).delay(SECOND / 10);
    for line in [lossy, Line::kilobits(256), Line::kilobits(1000)] {
        // The shorter burst ends before the member knows its line.
        for (profile, events) in [(Profile::Lan, 20), (Profile::Lan, 100), (Profile::Wan, 100)] {
            send_events_and_stop(line, profile, events).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_member_hands_over_the_events_of_an_outage_at_the_pace_of_its_line() {
    const HELD: u32 = 512;
    const SIZE: usize = 440;
    for others in [0, 600] {
        let net = Network::new(1);
        let nodes = cluster(4, |name| builder(&net, name).profile(Profile::Wan)).await;
        let (shop, center) = nodes.split_last().unwrap();
        net.set_line("n3", SLOWEST);
        net.partition(["n3"], ["n0", "n1", "n2"]);
        sleep(15 * SECOND).await;
        let began = Instant::now();
        for number in 0..HELD {
            let event = shop.user_event("reading", noise(number, SIZE), Coalesce::No);
            event.await.unwrap();
        }
        assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
        for _ in 0..others {
            nodes[0].user_event("tick", "", Coalesce::No).await.unwrap();
        }
        sleep(300 * SECOND).await;

        let before = net.usage("n3");
        net.heal();
        let expected = u64::from(HELD) + others;
        for node in center {
            let has_all = async || node.counters().await.user_events_delivered == expected;
            time_until(&format!("all have arrived after {others}"), has_all).await;
        }
        assert_eq!(shop.finish_user_events(60 * SECOND).await, 0);
        sleep(60 * SECOND).await;
        let usage = net.usage("n3") - before;
        let payloads = u64::from(HELD) * SIZE as u64;
        assert!(usage.bytes_sent < 3 * payloads, "after {others}: {usage:?}");
        assert_eq!(usage.packets_dropped, 0, "after {others}: {usage:?}");
        for node in center {
            let counters = node.counters().await;
            assert_eq!(counters.user_events_delivered, expected);
            assert_eq!(counters.user_events_missed, 0, "after {others}: {usage:?}");
            assert_eq!(status(node, "n3").await, Some(Status::Alive));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_queue_loses_none_of_the_first_events_of_a_burst() {
    for kilobits in [64, 256] {
        let line = Line::kilobits(kilobits).queue(SECOND / 5);
        for events in [3, 10, 40] {
            send_events_and_stop(line, Profile::Lan, events).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_sender_still_gets_the_events_of_others_promptly() {
    let net = Network::new(1);
    let nodes = cluster(6, |name| builder(&net, name)).await;
    let (slow, others) = nodes.split_last().unwrap();
    net.set_line("n5", SLOWEST);
    let series = async {
        for number in 0.. {
            let event = slow.user_event("own", noise(number, 440), Coalesce::No);
            event.await.unwrap();
        }
    };
    let receive = async {
        sleep(20 * SECOND).await;
        assert!(slow.line_report().await.is_slow);
        let mut events = slow.events();
        for sender in others.iter().cycle().take(40) {
            sender.user_event("other", "", Coalesce::No).await.unwrap();
            let is_other = |event: &Event| matches!(event, Event::User(it) if &*it.name == "other");
            let arrives = async { while !is_other(&events.next().await.unwrap()) {} };
            timeout(3 * SECOND, arrives).await.unwrap();
            sleep(SECOND).await;
        }
    };
    tokio::select! {
        () = series => {}
        () = receive => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_series_of_events_reaches_all_members_if_every_line_is_slow() {
    for size in [440, 20] {
        let net = Network::new(1);
        let nodes = cluster(5, |name| builder(&net, name).profile(Profile::Wan)).await;
        for node in &nodes {
            net.set_line(node.name(), Line::kilobits(64).queue(SECOND));
        }
        let began = Instant::now();
        let mut sent = 0;
        while began.elapsed() < 200 * SECOND {
            let event = nodes[4].user_event("series", noise(sent, size), Coalesce::No);
            event.await.unwrap();
            sent += 1;
        }
        assert!(sent >= 200, "{sent}");
        for node in &nodes {
            let has_all = async || node.counters().await.user_events_delivered == u64::from(sent);
            time_until("all events have arrived", has_all).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_fast_sender_waits_if_all_other_members_are_slow() {
    let net = Network::new(1);
    let nodes = cluster(4, |name| builder(&net, name).profile(Profile::Wan)).await;
    let (sender, others) = nodes.split_first().unwrap();
    for node in others {
        net.set_line(node.name(), SLOWEST);
    }
    let began = Instant::now();
    let mut sent = 0;
    while began.elapsed() < 120 * SECOND {
        let event = sender.user_event("series", noise(sent, 440), Coalesce::No);
        sent += u32::from(event.await.is_ok());
    }
    assert!((120..512).contains(&sent), "{sent}");
    for node in others {
        let has_all = async || node.counters().await.user_events_delivered == u64::from(sent);
        time_until(&format!("all {sent} events have arrived"), has_all).await;
    }
}

#[tokio::test(start_paused = true)]
async fn state_exchanges_during_a_long_burst_do_not_fill_the_senders_line() {
    for profile in [Profile::Lan, Profile::Wan] {
        assert_eq!(send_events_and_stop(SLOWEST, profile, 400).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_on_a_slow_line_sends_each_message_about_once() {
    const MESSAGES: u32 = 300;
    const SIZE: usize = 500;
    let net = Network::new(1);
    let nodes = cluster(8, |name| builder(&net, name).topics(true)).await;
    nodes[7]
        .create_topic("t", [("order", "causal")])
        .await
        .unwrap();
    sleep(10 * SECOND).await;
    net.set_line("n7", SLOWEST);
    let before = net.usage("n7");
    for number in 0..MESSAGES {
        nodes[7]
            .topic("t")
            .publish(noise(number, SIZE))
            .await
            .unwrap();
        sleep(SECOND / 50).await;
    }

    for node in &nodes {
        let mut messages = node.topic("t").subscribe(StartAt::Oldest);
        for _ in 0..MESSAGES {
            let next = timeout(60 * SECOND, messages.next()).await.unwrap();
            assert!(matches!(next, Ok(Delivery::Message { .. })), "{next:?}");
        }
    }
    let sent = (net.usage("n7") - before).bytes_sent;
    let payloads = u64::from(MESSAGES) * SIZE as u64;
    assert!(sent < 5 * payloads / 2, "{sent}");
}

#[tokio::test(start_paused = true)]
async fn a_backlog_that_is_published_at_once_crosses_a_slow_line_about_once() {
    const MESSAGES: u32 = 300;
    const SIZE: usize = 1000;
    let net = Network::new(1);
    let with_topics = |name: &str| builder(&net, name).profile(Profile::Wan).topics(true);
    let nodes = cluster(5, with_topics).await;
    let created = nodes[4].create_topic("t", [("order", "sender")]);
    created.await.unwrap();
    sleep(30 * SECOND).await;
    net.set_line("n4", SLOWEST);
    let payloads = (0..MESSAGES).map(|number| noise(number, SIZE).into());
    nodes[4].topic("t").publish_all(payloads).await.unwrap();

    let began = Instant::now();
    let mut messages = nodes[0].topic("t").subscribe(StartAt::Oldest);
    for _ in 0..MESSAGES {
        let next = messages.next().await;
        assert!(matches!(next, Ok(Delivery::Message { .. })), "{next:?}");
    }
    // The line carries one copy in 40 s.
    assert!(began.elapsed() < 70 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_partition_during_a_burst_is_not_mistaken_for_an_overflow() {
    for seed in 1..=5 {
        let net = Network::new(seed);
        let nodes = cluster(8, |name| builder(&net, name)).await;
        let cut = async {
            sleep(SECOND).await;
            net.partition(["n0", "n1"], ["n2", "n3", "n4", "n5", "n6", "n7"]);
        };
        tokio::join!(Burst::SmallValues.run(&nodes[0], 5 * SECOND), cut);
        for node in &nodes {
            assert!(!node.line_report().await.is_slow, "{seed}: {}", node.name());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_values_that_are_announced_together_share_a_connection() {
    let net = Network::new(1);
    let nodes = cluster(2, |name| builder(&net, name)).await;
    net.delay(SECOND / 50);
    let before = net.usage("n1");
    for number in 0..30 {
        let key = format!("key/{number}");
        nodes[0].kv().put(&key, noise(number, 2000)).await.unwrap();
    }

    let has_all = async || nodes[1].kv().list("key/").count() == 30;
    assert!(time_until("all values have arrived", has_all).await < SECOND);
    let connections = (net.usage("n1") - before).connections;
    assert!(connections <= 3, "{connections}");
}

#[tokio::test(start_paused = true)]
async fn the_queue_of_another_program_is_reported_as_such() {
    let net = Network::new(1);
    let nodes = cluster(4, |name| builder(&net, name).profile(Profile::Wan)).await;
    net.set_line("n3", Line::kilobits(256).queue(3 * SECOND));
    assert_eq!(nodes[3].line_report().await.foreign_queue, None);

    let listener = net.listen("n3", 9000).unwrap();
    let mut source = net.connect("n0", "n3", 9000).await.unwrap();
    let (mut sink, _) = listener.accept().await;
    tokio::spawn(async move { io::copy(&mut sink, &mut io::sink()).await });
    tokio::spawn(async move { io::copy(&mut io::repeat(0).take(u64::MAX), &mut source).await });
    sleep(60 * SECOND).await;

    let report = nodes[3].line_report().await;
    assert!(
        report.foreign_queue > Some(SECOND) && !report.is_slow,
        "{report:?}"
    );
    assert_eq!(nodes[0].line_report().await.foreign_queue, None);
    assert_eq!(status(&nodes[0], "n3").await, Some(Status::Alive));
}

#[tokio::test(start_paused = true)]
async fn with_wan_only_the_writes_of_other_members_wait_for_the_disk() {
    let net = Network::new(1);
    let with_disk = |name: &str| {
        builder(&net, name)
            .profile(Profile::Wan)
            .storage(Disk::default())
    };
    let nodes = cluster(2, with_disk).await;
    let commits_during = async |writer: &Node| {
        let before = net.usage("n1");
        for number in 0..30 {
            writer.kv().put("key", noise(number, 100)).await.unwrap();
            sleep(SECOND).await;
        }
        sleep(10 * SECOND).await;
        (net.usage("n1") - before).commits
    };
    let commits = commits_during(&nodes[0]).await;
    assert!((3..=4).contains(&commits), "{commits}");
    assert!(commits_during(&nodes[1]).await >= 30);
    let _watch = nodes[1].kv().watch("key").unwrap();
    assert!(commits_during(&nodes[0]).await >= 30);
}

/// `n0` is the data center, and every other node is a site.
fn site(net: &Network, name: &str) -> Builder {
    builder(net, name).profile(Profile::Wan).cell(name)
}

async fn time_to_share(writer: &Node, key: &str, readers: &[Node]) -> Duration {
    writer.shared().put(key, "value").await.unwrap();
    let has_spread = async || readers.iter().all(|node| node.shared().get(key).is_some());
    time_until("every site has the key", has_spread).await
}

#[tokio::test(start_paused = true)]
async fn sites_with_wan_share_keys_and_deletions_over_lasting_connections() {
    let net = Network::new(1);
    let nodes = cluster(6, |name| site(&net, name)).await;
    let before = net.usage("n3");
    assert!(time_to_share(&nodes[0], "down", &nodes).await < 2 * SECOND);
    assert!(time_to_share(&nodes[3], "up", &nodes).await < 2 * SECOND);
    for (writer, key) in [(0, "up"), (3, "down")] {
        nodes[writer].shared().delete(key).await.unwrap();
        let is_gone = async || nodes.iter().all(|node| node.shared().get(key).is_none());
        let time = time_until("the key is gone", is_gone).await;
        assert!(time < 5 * SECOND, "{key}: {time:?}");
    }
    sleep(600 * SECOND).await;
    // The data center still compares with one random cell per minute.
    assert!((net.usage("n3") - before).connections <= 5);
}

#[tokio::test(start_paused = true)]
async fn sites_with_wan_share_keys_while_the_data_center_is_gone_and_after_its_rebuild() {
    let net = Network::new(1);
    let nodes = cluster(6, |name| site(&net, name)).await;
    let sites = &nodes[1..];
    net.partition(["n0"], ["n1", "n2", "n3", "n4", "n5"]);
    assert!(time_to_share(&nodes[3], "outage", sites).await < 10 * SECOND);

    net.heal();
    let rebuilt = net
        .restart("n0", async || site(&net, "n0").start().await.unwrap())
        .await;
    let has_key = async || rebuilt.shared().get("outage").is_some();
    assert!(time_until("the data center has the key", has_key).await < 10 * SECOND);
    assert!(time_to_share(&rebuilt, "back", sites).await < 10 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_site_that_started_without_its_seed_is_left_alone_once_it_has_found_it() {
    let net = Network::new(1);
    let data_center = site(&net, "n0").start().await.unwrap();
    net.add("n1");
    net.partition(["n0"], ["n1"]);
    let shop = site(&net, "n1").start().await.unwrap();
    sleep(60 * SECOND).await;
    net.heal();
    time_to_share(&data_center, "key", &[shop]).await;
    sleep(90 * SECOND).await;

    let before = net.usage("n1");
    sleep(600 * SECOND).await;
    let connections = (net.usage("n1") - before).connections;
    assert!(connections <= 15, "{connections}");
}

#[tokio::test(start_paused = true)]
async fn a_site_catches_up_on_shared_keys_after_an_outage() {
    let net = Network::new(1);
    let nodes = cluster(2, |name| site(&net, name)).await;
    net.set_line("n1", SLOWEST);
    net.partition(["n0"], ["n1"]);
    // The line carries these in 40 s.
    for number in 0..30 {
        let key = format!("key/{number}");
        nodes[0]
            .shared()
            .put(&key, noise(number, 10_000))
            .await
            .unwrap();
    }
    sleep(30 * SECOND).await;
    net.heal();

    let has_all = async || nodes[1].shared().list("key/").count() == 30;
    let time = time_until("all keys have arrived", has_all).await;
    assert!(time < 120 * SECOND, "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn policies_cross_a_slow_line_about_once() {
    const POLICIES: u32 = 20;
    const RULES: u32 = 200;
    for cell in [None, Some("shop")] {
        let net = Network::new(1);
        let key = OperatorKey::generate().unwrap();
        let member = |name: &str, own_cell: &str| {
            let builder = builder(&net, name)
                .profile(Profile::Wan)
                .operator_keys([key.public_key()]);
            if cell.is_some() {
                builder.cell(own_cell)
            } else {
                builder
            }
        };
        let nodes = cluster(5, |name| member(name, "dc")).await;
        let access = nodes[0].access().unwrap();
        for policy in 0..POLICIES {
            let rules = (0..RULES).fold(Rules::default(), |rules, rule| {
                let prefix = format!("{:02x?}", noise(policy * RULES + rule, 8));
                rules.with(Kind::Key, Scope::Prefix, &prefix, Grant::Read)
            });
            let record = key.set_policy(
                &access.snapshot(),
                &format!("p{policy}"),
                &rules,
                access.now(),
            );
            access.submit(&[record.unwrap()]).await.unwrap();
        }
        sleep(30 * SECOND).await;

        let late = member("late", cell.unwrap_or_default())
            .start()
            .await
            .unwrap();
        net.set_line("late", SLOWEST);
        let policies = |node: &Node| node.access().unwrap().snapshot().policies().count();
        let has_all = async || policies(&late) == policies(&nodes[0]);
        let time = time_until("all policies have arrived", has_all).await;
        assert!(time < 60 * SECOND, "{cell:?}: {time:?}");
        sleep(60 * SECOND).await;
        // The policies have 150 kB.
        let bytes = net.usage("late").bytes_received;
        assert!(bytes < 400_000, "{cell:?}: {bytes}");
    }
}
