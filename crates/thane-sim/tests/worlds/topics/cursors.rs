//! Readers that stop, move to other members, or fall behind.

use std::collections::BTreeMap;
use std::time::Duration;

use thane_core::topics::command::{Moved, StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::settings::Order;
use thane_core::topics::{Delivery, GapReason, PortableCursor};
use thane_sim::check::topic_kept_its_promises;
use thane_sim::{Crash, HostId, Quality, SimRng, World};

use super::cluster::{Cluster, Reader, TOPIC, ids, lossy, payloads, read_all, rest_of};

/// Readers resume across crashes of their member, and get each message exactly once, however slow
/// the disk is.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_cursor_outlives_the_process_that_issued_it() {
    for seed in 0..20 {
        for (order, token) in [
            (Order::None, "hash"),
            (Order::Sender, "ed25519"),
            (Order::Causal, "hash"),
        ] {
            let mut cluster: Cluster =
                Cluster::with(seed, lossy(), 5, |world: &mut World, host| {
                    world.add_disk(host, false);
                });
            let mut rng: SimRng = SimRng::new(seed, "places", 0);
            cluster.create(&[("order", &order.to_string()), ("token", token)]);
            cluster.world.run_for(Duration::from_secs(2));
            let mut readers: Vec<Reader> = vec![Reader::default(); 5];
            for number in 0..80 {
                cluster.publish(rng.below(5), &[format!("{number}")]);
                let reader: usize = rng.below(5);
                readers[reader].read_on(&mut cluster, reader);
                cluster
                    .world
                    .run_for(Duration::from_millis(rng.below(80) as u64));
                if number % 20 == 19 {
                    let at: usize = rng.below(5);
                    // Only some of these messages reach the disk before the crash.
                    for last in 0..3 {
                        cluster.publish(at, &[format!("{number} {last}")]);
                        cluster.world.run_for(Duration::from_millis(5));
                        readers[at].read_on(&mut cluster, at);
                    }
                    cluster.world.crash(cluster.hosts[at], Crash::Machine);
                    cluster
                        .world
                        .run_for(Duration::from_millis(rng.below(3000) as u64));
                    cluster.restart(at);
                }
            }
            cluster.world.run_for(Duration::from_secs(60));
            let told: BTreeMap<String, Vec<Delivery>> = rest_of(&mut cluster, readers);
            // Messages that a member had published but not persisted when it crashed may be lost.
            let wrong: Vec<String> =
                topic_kept_its_promises(order, &cluster.published, &told, false);
            assert_eq!(wrong, [""; 0], "seed {seed}, {order}");
            let counts: Vec<usize> = told
                .values()
                .map(|told: &Vec<Delivery>| ids(told).len())
                .collect();
            assert!(
                counts
                    .iter()
                    .all(|count: &usize| *count == counts[0] && *count >= 76),
                "seed {seed}, {order}: {counts:?}"
            );
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_reader_gets_all_of_a_burst_or_is_told_how_much_it_missed() {
    for (seed, count, is_slow) in [(0, 20_000, false), (1, 20_000, false), (2, 20_000, true)] {
        let mut cluster = Cluster::new(seed, Quality::good(), 3);
        cluster.create(&[("keep", "1000")]);
        cluster.world.run_for(Duration::from_secs(1));
        let mut from = StartAt::Now;
        read_all(&mut cluster, 1, &mut from, 999);
        let lines: Vec<String> = (0..count).map(|number| number.to_string()).collect();
        // The publisher has to wait at times, and the loop is bounded in case it never resumes.
        for _ in 0..400 {
            let Some(lines) = lines[cluster.published.len()..].chunks(500).next() else {
                break;
            };
            cluster.publish(0, lines);
            cluster.world.run_for(Duration::from_millis(10));
        }
        let mut told = Vec::new();
        for _ in 0..if is_slow { 1 } else { 50 } {
            cluster
                .world
                .run_for(Duration::from_millis(if is_slow { 30_000 } else { 200 }));
            told.extend(read_all(&mut cluster, 1, &mut from, 999));
        }
        let missed: u64 = told
            .iter()
            .map(|item| {
                if let Delivery::Gap { count, .. } = item {
                    *count
                } else {
                    0
                }
            })
            .sum();
        assert_eq!(payloads(&told).len() as u64 + missed, count, "seed {seed}");
        assert_eq!(missed > 0, is_slow, "seed {seed}");
    }
}

#[test]
fn a_cursor_skips_nothing_after_a_topic_is_recreated_or_a_backup_is_restored() {
    let equip = |world: &mut World, host: HostId| world.add_disk(host, false);
    let mut cluster = Cluster::with(0, Quality::good(), 3, equip);
    let publish = |cluster: &mut Cluster, name: &str| {
        for number in 0..5 {
            cluster.publish(0, &[format!("{name}{number}")]);
        }
        cluster.world.run_for(Duration::from_secs(3));
    };
    let all = |name: &str| {
        (0..5)
            .map(|number| format!("{name}{number}"))
            .collect::<Vec<String>>()
    };
    cluster.create(&[]);
    cluster.world.run_for(Duration::from_secs(1));
    publish(&mut cluster, "a");
    let backup = cluster.world.rows(cluster.hosts[1]).clone();
    publish(&mut cluster, "b");
    let mut from = StartAt::Oldest;
    assert_eq!(read_all(&mut cluster, 1, &mut from, 99).len(), 10);
    // Restore its disk from the backup. It gets the lost messages from its peers, and then the new
    // messages.
    cluster.world.crash(cluster.hosts[1], Crash::Machine);
    *cluster.world.rows(cluster.hosts[1]) = backup;
    cluster.restart(1);
    publish(&mut cluster, "c");
    let read = payloads(&read_all(&mut cluster, 1, &mut from, 99));
    assert!(
        read.ends_with(&all("c")) && !read.contains(&"a0".to_owned()),
        "{read:?}"
    );
    // The same holds for a consumer that moves to another member.
    publish(&mut cluster, "d");
    assert!(payloads(&read_all(&mut cluster, 2, &mut from.clone(), 99)).ends_with(&all("d")));
    cluster
        .ask(
            0,
            TopicCommand::Delete {
                name: TOPIC.to_owned(),
            },
        )
        .unwrap();
    cluster.create(&[]);
    cluster.world.run_for(Duration::from_secs(2));
    publish(&mut cluster, "e");
    publish(&mut cluster, "f");
    publish(&mut cluster, "g");
    publish(&mut cluster, "h");
    assert_eq!(
        payloads(&read_all(&mut cluster, 1, &mut from, 99)),
        [all("e"), all("f"), all("g"), all("h")].concat()
    );
}

/// Reads all available messages on one member, using any member's cursor. Also returns whether some
/// may be repeats.
pub(super) fn resume(
    cluster: &mut Cluster,
    at: usize,
    from: &mut PortableCursor,
) -> (Vec<Delivery>, Option<Moved>) {
    let mut all = Vec::new();
    let mut first = None;
    loop {
        // Subscribers keep cursors as text.
        let from_text = from.to_string().parse().unwrap();
        let command = TopicCommand::Resume {
            topic: TOPIC.to_owned(),
            from: from_text,
            count: 3,
            bytes: u32::MAX,
        };
        let Ok(TopicAnswer::Resumed {
            start,
            moved,
            items,
            next,
        }) = cluster.ask(at, command)
        else {
            panic!("the topic does not exist");
        };
        first.get_or_insert(moved);
        let is_end = items.is_empty() && next == start.cursor;
        *from = start;
        for (item, behind) in items {
            from.advance(&item, behind);
            all.push(item);
        }
        from.cursor = next;
        if is_end {
            return (all, first.flatten());
        }
    }
}

/// A subscriber moves between members, across a partition and back. The messages that it is missing
/// may have reached the next member much earlier, or may arrive late.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_subscriber_that_changes_members_reads_each_message_once() {
    for seed in 0..5 {
        for order in [Order::None, Order::Sender, Order::Causal] {
            let mut cluster = Cluster::new(seed, Quality::good(), 6);
            let mut rng = SimRng::new(seed, "moves", 0);
            cluster.create(&[("order", &order.to_string())]);
            cluster.world.run_for(Duration::from_secs(3));
            let oldest = TopicCommand::Read {
                topic: TOPIC.to_owned(),
                from: StartAt::Oldest,
                count: 0,
                bytes: 0,
            };
            let Ok(TopicAnswer::Read { next, .. }) = cluster.ask(0, oldest) else {
                panic!("cannot get a starting cursor")
            };
            let mut from = next.into();
            let mut read = resume(&mut cluster, 0, &mut from).0;
            let half = cluster.hosts[3..].to_vec();
            for step in 0..60 {
                match step {
                    15 => cluster.world.partition(&half),
                    40 => cluster.world.network_mut().heal(),
                    _ => {}
                }
                for _ in 0..rng.below(3) {
                    cluster.publish(rng.below(6), &[format!("{step}"), format!("{step} too")]);
                }
                let (items, moved) = resume(&mut cluster, rng.below(6), &mut from);
                assert_eq!(moved, None, "seed {seed}, {order}");
                read.extend(items);
                // During the partition, wait for longer than the time-based overlap.
                cluster
                    .world
                    .run_for(Duration::from_millis(rng.below(1500) as u64));
            }
            cluster.world.run_for(Duration::from_secs(60));
            read.extend(resume(&mut cluster, rng.below(6), &mut from).0);
            let mut ids = ids(&read);
            ids.sort();
            let mut published = cluster
                .published
                .iter()
                .map(|it| it.id.clone())
                .collect::<Vec<_>>();
            published.sort();
            assert_eq!(ids, published, "seed {seed}, {order}");
            assert_eq!(
                read.len(),
                ids.len(),
                "seed {seed}, {order}: nothing is missing, so there is no gap"
            );
        }
    }
}

#[test]
fn a_subscriber_that_changes_members_is_told_what_was_trimmed_meanwhile() {
    let mut cluster = Cluster::new(0, Quality::good(), 3);
    cluster.create(&[("keep", "3")]);
    cluster.world.run_for(Duration::from_secs(3));
    let publish = |cluster: &mut Cluster, count: usize| {
        for number in 0..count {
            cluster.publish(0, &[number.to_string()]);
        }
        // Messages linger for a while.
        cluster.world.run_for(Duration::from_secs(30));
    };
    publish(&mut cluster, 2);
    let mut from = PortableCursor::default();
    resume(&mut cluster, 0, &mut from);
    publish(&mut cluster, 10);
    for _ in 0..2 {
        let (read, moved) = resume(&mut cluster, 1, &mut from);
        assert!(
            matches!(
                read[0],
                Delivery::Gap {
                    count: 7,
                    why: GapReason::Trimmed,
                    ..
                }
            ),
            "{read:?}"
        );
        assert_eq!(
            (payloads(&read[1..]), moved),
            (vec!["7".to_owned(), "8".to_owned(), "9".to_owned()], None)
        );
        assert_eq!(resume(&mut cluster, 1, &mut from).0, [], "once");
        // The subscriber stays on that member, and falls behind.
        publish(&mut cluster, 10);
    }
}
