//! Topics in simulated clusters. Their delivery guarantees must hold under any network faults.

mod aging;
mod cluster;
mod cursors;
mod definitions;
mod flood;
mod memory;
mod pressure;
mod rebuild;

use std::time::Duration;

use thane_core::Node;
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::settings::{Order, Words};
use thane_core::topics::{self, Delivery};
use thane_sim::check::{Published, topic_kept_its_promises};
use thane_sim::{Crash, DiskFault, HostId, Quality, SimRng, World};

use self::cluster::{Cluster, Reader, TOPIC, ids, lossy, payloads, read_all, rest_of};

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn every_order_holds_where_packets_are_lost_and_members_crash() {
    for seed in 0..12 {
        for (order, token) in [
            (Order::None, "hash"),
            (Order::Sender, "ed25519"),
            (Order::Causal, "hmac"),
        ] {
            let mut cluster = Cluster::new(seed, lossy(), 7);
            let mut rng = SimRng::new(seed, "topics", 0);
            cluster.create(&[("order", &order.to_string()), ("token", token)]);
            cluster.world.run_for(Duration::from_secs(2));
            for number in 0..60 {
                let at = rng.below(cluster.hosts.len());
                let long = if number % 20 == 9 { 5000 } else { 1 };
                cluster.publish(at, &[format!("{number}"), "x".repeat(long)]);
                cluster
                    .world
                    .run_for(Duration::from_millis(rng.below(60) as u64));
                if number == 30 {
                    // Let its latest messages spread before it crashes.
                    cluster.world.run_for(Duration::from_secs(1));
                    cluster.world.crash(cluster.hosts[3], Crash::Process);
                    cluster.start(3);
                    if token == "ed25519" {
                        cluster.wait_until(|cluster: &mut Cluster| cluster.trusts_all_keys(3, 2));
                    }
                }
            }
            assert_eq!(cluster.wrong(order, false), [""; 0], "seed {seed}, {order}");
            cluster.world.run_for(Duration::from_secs(20));
            assert_eq!(cluster.wrong(order, true), [""; 0], "seed {seed}, {order}");
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn topics_keep_working_on_a_full_disk_and_are_persisted_afterwards() {
    for seed in 0..10 {
        let equip = |world: &mut World, host: HostId| world.add_disk(host, false);
        let mut cluster = Cluster::with(seed, Quality::good(), 3, equip);
        cluster.create(&[]);
        cluster.world.run_for(Duration::from_secs(2));
        let mut readers = vec![Reader::default(); 3];
        let publish = |cluster: &mut Cluster, readers: &mut [Reader]| {
            for _ in 0..20 {
                let number = cluster.published.len();
                cluster.publish(number % 3, &[format!("{number}")]);
                cluster.world.run_for(Duration::from_millis(100));
                readers[1].read_on(cluster, 1);
            }
        };
        publish(&mut cluster, &mut readers);
        cluster
            .world
            .break_disk(cluster.hosts[1], DiskFault::Full, Duration::from_secs(15));
        publish(&mut cluster, &mut readers);
        assert!(
            readers[1].told.len() >= 38,
            "seed {seed}: {} messages delivered",
            readers[1].told.len()
        );
        let topic = "new".to_owned();
        let payloads = vec!["here".into()];
        cluster
            .ask(
                1,
                TopicCommand::Create {
                    name: topic.clone(),
                    settings: Words::new(),
                },
            )
            .unwrap();
        cluster
            .ask(
                1,
                TopicCommand::Publish {
                    topic: topic.clone(),
                    time: 1,
                    payloads,
                },
            )
            .unwrap();
        let read = TopicCommand::Read {
            topic,
            from: StartAt::Oldest,
            count: 9,
            bytes: 999,
        };
        let Ok(TopicAnswer::Read { items, .. }) = cluster.ask(1, read) else {
            panic!("seed {seed}")
        };
        assert_eq!(
            items.len(),
            1,
            "seed {seed}: a topic created in the meantime is readable immediately"
        );
        cluster.world.run_for(Duration::from_secs(30));
        publish(&mut cluster, &mut readers);
        cluster.world.crash(cluster.hosts[1], Crash::Machine);
        cluster.restart(1);
        publish(&mut cluster, &mut readers);
        cluster.world.run_for(Duration::from_secs(10));
        let told = rest_of(&mut cluster, readers);
        let wrong = topic_kept_its_promises(Order::Sender, &cluster.published, &told, true);
        assert_eq!(wrong, [""; 0], "seed {seed}");
        let errors = cluster
            .world
            .node(cluster.hosts[1])
            .unwrap()
            .counters()
            .topic_writes_failed;
        assert_eq!(errors, 0, "seed {seed}: the last process had write errors");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_late_joiner_gets_the_history_and_fetches_large_messages_once() {
    let mut cluster = Cluster::new(3, Quality::good(), 8);
    cluster.world.crash(cluster.hosts[7], Crash::Process);
    cluster.create(&[("keep", "30")]);
    cluster.world.run_for(Duration::from_secs(1));
    for number in 0..40 {
        cluster.publish(number % 3, &[format!("{number}")]);
        cluster.world.run_for(Duration::from_millis(100));
    }
    let before = stream_bytes(&cluster);
    // An incompressible payload.
    let mut rng = SimRng::new(3, "long", 0);
    let long = (0..1 << 20)
        .map(|_| char::from(rng.below(94) as u8 + 33))
        .collect();
    cluster.publish(1, std::slice::from_ref(&long));
    cluster.world.run_for(Duration::from_secs(5));
    let copies = (stream_bytes(&cluster) - before) as f64 / long.len() as f64;
    assert!((6.0..7.5).contains(&copies), "{copies} copies to 6 members");
    cluster.start(7);
    cluster.world.run_for(Duration::from_secs(30));
    let told = cluster.told(7);
    let before = cluster.told(0);
    assert_eq!(ids(&told).len(), 30);
    assert!(
        told.iter().all(|item: &Delivery| before.contains(item)),
        "history begins without a gap"
    );
}

/// In an unordered topic, the only sign of a missing message is that other members have it.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_partitioned_member_catches_up_while_others_keep_publishing() {
    for seed in 0..5 {
        let mut cluster = Cluster::new(seed, Quality::good(), 6);
        cluster.create(&[("order", "none")]);
        cluster.world.run_for(Duration::from_secs(1));
        let publish = |cluster: &mut Cluster, count: usize| {
            for _ in 0..count {
                let number = cluster.published.len();
                cluster.publish(number % 3, &[format!("{number}")]);
                cluster.world.run_for(Duration::from_millis(100));
            }
        };
        let away = vec![cluster.hosts[5]];
        cluster.world.partition(&away);
        publish(&mut cluster, 20);
        cluster.world.network_mut().heal();
        assert_eq!(cluster.told(5), [], "seed {seed}");
        publish(&mut cluster, 150);
        let told = ids(&cluster.told(5));
        let missing = cluster.published[..20]
            .iter()
            .filter(|message: &&Published| !told.contains(&message.id))
            .count();
        assert_eq!(
            missing, 0,
            "seed {seed}: messages sent in the meantime are missing"
        );
    }
}

fn stream_bytes(cluster: &Cluster) -> u64 {
    let of_host = |host: &HostId| {
        cluster
            .world
            .node(*host)
            .map_or(0, |node: &Node| node.counters().stream_bytes_sent)
    };
    cluster.hosts.iter().map(of_host).sum()
}

/// Feeds the checker the deliveries that a buggy member would make.
#[test]
fn the_checker_catches_each_broken_promise() {
    let mut cluster = Cluster::new(5, Quality::good(), 3);
    cluster.create(&[("order", "causal")]);
    cluster.world.run_for(Duration::from_secs(1));
    for number in 0..9 {
        cluster.publish(number % 3, &[format!("{number}")]);
        cluster.world.run_for(Duration::from_millis(300));
    }
    assert_eq!(cluster.wrong(Order::Causal, true), [""; 0]);
    let told = cluster.all_told();
    let planted = |plant: fn(&mut Vec<Delivery>)| {
        let mut told = told.clone();
        plant(told.get_mut("n1").unwrap());
        topic_kept_its_promises(Order::Causal, &cluster.published, &told, true).join("; ")
    };
    for (plant, complaint) in [
        (
            (|told: &mut Vec<Delivery>| told.push(told[4].clone())) as fn(&mut Vec<Delivery>),
            "twice",
        ),
        (|told: &mut Vec<Delivery>| told.swap(4, 5), "before message"),
        (
            |told: &mut Vec<Delivery>| drop(told.pop()),
            "never received",
        ),
        (
            |told: &mut Vec<Delivery>| {
                if let Delivery::Message { payload, .. } = &mut told[2] {
                    *payload = "forged".into();
                }
            },
            "with a different payload",
        ),
        (
            |told: &mut Vec<Delivery>| {
                if let Delivery::Message { number, .. } = &mut told[8] {
                    *number = 77;
                }
            },
            "which was never sent",
        ),
    ] {
        let found: String = planted(plant);
        assert!(found.contains(complaint), "{complaint}: {found:?}");
    }
}

/// A member without a disk has a new key after each start, but still gets its own earlier messages
/// from its peers.
#[test]
fn a_member_that_restarts_empty_gets_its_own_messages_back() {
    for seed in 0..5 {
        let mut cluster: Cluster = Cluster::new(seed, Quality::good(), 3);
        cluster.create(&[("token", "ed25519")]);
        for start in 0..8 {
            cluster.publish(1, &[format!("{start}")]);
            cluster.world.run_for(Duration::from_secs(2));
            cluster.world.crash(cluster.hosts[1], Crash::Process);
            cluster.start(1);
            cluster.wait_until(|cluster: &mut Cluster| cluster.trusts_all_keys(1, start + 2));
        }
        cluster.world.run_for(Duration::from_secs(10));
        assert_eq!(cluster.wrong(Order::Sender, true), [""; 0], "seed {seed}");
    }
}

#[test]
fn messages_expire_even_in_an_idle_topic() {
    let equip = |world: &mut World, host: HostId| world.add_disk(host, false);
    let mut cluster = Cluster::with(0, Quality::good(), 3, equip);
    cluster.create(&[("keep", "2"), ("keep-seconds", "60")]);
    cluster.world.run_for(Duration::from_secs(1));
    let lines: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    cluster.publish(0, &lines);
    cluster.world.run_for(Duration::from_secs(5));
    let mut from = StartAt::Oldest;
    assert_eq!(
        payloads(&read_all(&mut cluster, 1, &mut from, 99)),
        ["48", "49"]
    );
    cluster.world.run_for(Duration::from_secs(60));
    assert!(cluster.all_told().values().all(Vec::is_empty));
    let rows = cluster.world.rows(cluster.hosts[1]).of(topics::NUMBER);
    assert!(
        rows.keys().all(|key| key[0] != b'e'),
        "no messages remain on disk either"
    );
    // A reader at this cursor gets the messages that are published after a restart.
    cluster.world.crash(cluster.hosts[1], Crash::Machine);
    cluster.restart(1);
    cluster.publish(0, &["new".to_owned()]);
    cluster.world.run_for(Duration::from_secs(5));
    assert_eq!(payloads(&read_all(&mut cluster, 1, &mut from, 99)), ["new"]);
}

/// Each record costs an fsync.
#[test]
fn a_comparison_that_brings_nothing_writes_no_record() {
    let equip = |world: &mut World, host: HostId| world.add_disk(host, false);
    let mut cluster = Cluster::with(0, Quality::good(), 3, equip);
    cluster.world.crash(cluster.hosts[2], Crash::Process);
    cluster.create(&[]);
    cluster.world.run_for(Duration::from_secs(1));
    cluster.publish(0, &["old".to_owned()]);
    cluster.world.run_for(Duration::from_secs(10));
    // Every record includes the time, so any write would change the rows.
    let before = cluster
        .world
        .rows(cluster.hosts[0])
        .of(topics::NUMBER)
        .clone();
    cluster.start(2);
    cluster.world.run_for(Duration::from_secs(10));
    assert_eq!(
        payloads(&read_all(&mut cluster, 2, &mut StartAt::Oldest, 9)),
        ["old"]
    );
    assert_eq!(
        *cluster.world.rows(cluster.hosts[0]).of(topics::NUMBER),
        before
    );
}

/// A virtual machine is rolled back to a memory snapshot, and publishes before or after it has
/// synced with its peers.
#[test]
fn a_rolled_back_member_loses_nothing_that_it_publishes() {
    for (seed, hears_first) in [(0, false), (1, true), (2, false), (3, true)] {
        let mut cluster = Cluster::new(seed, Quality::good(), 4);
        cluster.create(&[]);
        cluster.world.run_for(Duration::from_secs(1));
        // The same seed and inputs reproduce the same state.
        let go_back = |cluster: &mut Cluster| {
            let host = cluster.hosts[1];
            cluster.world.command(host, |node, now| {
                let restored = node.to_restore();
                *node = Node::new(node.config().clone(), thane_core::Seed([9; 32]), now).unwrap();
                let settings = Words::new();
                for command in [
                    TopicCommand::Begin { epoch: 0 },
                    TopicCommand::Create {
                        name: TOPIC.to_owned(),
                        settings,
                    },
                    TopicCommand::Publish {
                        topic: TOPIC.to_owned(),
                        time: 1,
                        payloads: vec!["first".into()],
                    },
                ] {
                    node.command_topics(now, command).unwrap();
                }
                node.restore(now, restored);
            });
            cluster.join(1);
        };
        let publish = |cluster: &mut Cluster, name: &str| {
            for number in 0..5 {
                cluster.publish(1, &[format!("{name}{number}")]);
                cluster.world.run_for(Duration::from_millis(20));
            }
        };
        go_back(&mut cluster);
        publish(&mut cluster, "late");
        cluster.world.run_for(Duration::from_secs(3));
        go_back(&mut cluster);
        if hears_first {
            cluster.world.run_for(Duration::from_secs(5));
        }
        publish(&mut cluster, "after");
        cluster.world.run_for(Duration::from_secs(20));
        for at in 0..4 {
            let told = payloads(&cluster.told(at));
            for number in 0..5 {
                let wanted = format!("after{number}");
                assert!(
                    told.contains(&wanted),
                    "seed {seed}: n{at} is missing {wanted}: {told:?}"
                );
            }
        }
    }
}

#[test]
fn a_publisher_learns_that_its_key_is_not_trusted() {
    let mut cluster = Cluster::new(0, Quality::good(), 3);
    cluster.create(&[("token", "ed25519")]);
    cluster.world.run_for(Duration::from_secs(2));
    cluster.publish(1, &["before".to_owned()]);
    cluster.world.run_for(Duration::from_secs(2));
    cluster.world.crash(cluster.hosts[1], Crash::Process);
    cluster.start(1);
    cluster.wait_until(|cluster| !cluster.told(1).is_empty());
    let settings = Words::new();
    cluster
        .ask(
            0,
            TopicCommand::Create {
                name: "unsigned".to_owned(),
                settings,
            },
        )
        .unwrap();
    let doubters = |cluster: &mut Cluster, topic: &str| match cluster.ask(
        1,
        TopicCommand::Doubters {
            topic: Some(topic.to_owned()),
        },
    ) {
        Ok(TopicAnswer::Doubters {
            members, are_all, ..
        }) => (members.join(" "), are_all),
        other => panic!("{other:?}"),
    };
    cluster.wait_until(|cluster| doubters(cluster, TOPIC) == ("n0 n2".to_owned(), true));
    assert_eq!(
        doubters(&mut cluster, "unsigned"),
        (String::new(), false),
        "an unsigned topic does not depend on trust"
    );
    cluster
        .ask(
            2,
            TopicCommand::Trust {
                member: "n1".to_owned(),
                key: None,
            },
        )
        .unwrap();
    cluster.wait_until(|cluster| doubters(cluster, TOPIC) == ("n0".to_owned(), false));
    cluster.wait_until(|cluster| cluster.trusts_all_keys(1, 2));
    cluster.wait_until(|cluster| doubters(cluster, TOPIC).0.is_empty());
}

#[test]
fn the_first_publish_with_a_new_key_lists_the_members_that_drop_it() {
    let mut cluster = Cluster::new(0, Quality::good(), 3);
    cluster.create(&[("token", "ed25519")]);
    cluster.world.run_for(Duration::from_secs(2));
    cluster.publish(1, &["before".to_owned()]);
    cluster.world.run_for(Duration::from_secs(2));
    let ask = |cluster: &mut Cluster| match cluster.ask(
        1,
        TopicCommand::Doubters {
            topic: Some(TOPIC.to_owned()),
        },
    ) {
        Ok(TopicAnswer::Doubters {
            members,
            are_all,
            awaits_more,
        }) => (members.join(" "), are_all, awaits_more),
        other => panic!("{other:?}"),
    };
    let settled = |cluster: &mut Cluster| {
        let asked = cluster.world.now();
        loop {
            let (members, are_all, awaits_more) = ask(cluster);
            if !awaits_more {
                return (members, are_all, cluster.world.now().since(asked));
            }
            cluster.world.run_for(Duration::from_millis(10));
        }
    };
    let (members, _, took) = settled(&mut cluster);
    assert!(
        members.is_empty() && took < Duration::from_millis(500),
        "{members:?} after {took:?}"
    );

    cluster.world.crash(cluster.hosts[1], Crash::Process);
    cluster.start(1);
    cluster.wait_until(|cluster| !cluster.told(1).is_empty());
    let (members, are_all, _) = settled(&mut cluster);
    assert_eq!(
        (members.as_str(), are_all),
        ("n0 n2", true),
        "nothing was published since the restart"
    );
}
