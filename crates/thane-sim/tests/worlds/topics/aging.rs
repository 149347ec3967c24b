//! Topics that outlive thousands of publishers: what members forget, and what they must never
//! deliver twice.

use std::time::Duration;

use thane_core::topics::authority::{Reply, Request};
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::limits::{ENDED_PUBLISHERS_MIN, ERA, ERAS_KEPT, SENDERS_MAX};
use thane_core::topics::{self, Delivery, GapReason, PortableCursor};
use thane_core::{Capabilities, Config, Counters};
use thane_sim::{Crash, HostId, Quality, World};

use super::cluster::{Cluster, TOPIC, payloads, read_all};
use super::cursors::resume;

/// Publishers per era.
const CHURN: usize = 40;
/// Enough eras for a topic to start forgetting, and then to forget its first publishers.
const LONG: usize = ENDED_PUBLISHERS_MIN / CHURN + 2 * ERAS_KEPT as usize + 8;
/// Long enough for every member to have started a state exchange.
const SETTLING: Duration = Duration::from_secs(45);

/// A cluster with disks whose first member keeps changing its publisher, as if it were restarted.
struct Aging {
    cluster: Cluster,
    published: Vec<String>,
}

impl Aging {
    fn new(seed: u64, members: usize, settings: &[(&str, &str)]) -> Self {
        let equip = |world: &mut World, host| world.add_disk(host, false);
        let mut cluster = Cluster::with(seed, Quality::good(), members, equip);
        cluster.create(settings);
        cluster.world.run_for(Duration::from_secs(5));
        Self {
            cluster,
            published: Vec::new(),
        }
    }

    fn publish(&mut self, at: usize, text: &str) {
        let time = self.cluster.world.now().since_start().as_millis() as u64;
        let publish = TopicCommand::Publish {
            topic: TOPIC.to_owned(),
            time,
            payloads: vec![text.to_owned().into()],
        };
        while self.cluster.ask(at, publish.clone()).unwrap() == TopicAnswer::Busy {
            self.cluster.world.run_for(Duration::from_millis(100));
        }
        self.published.push(text.to_owned());
    }

    /// Publishes one message each from `count` new publishers.
    fn churn(&mut self, count: usize) {
        for _ in 0..count {
            let routes = self
                .cluster
                .ask(0, TopicCommand::Authority(Request::Routes(Vec::new())));
            let Ok(TopicAnswer::Authority(Reply::Routes { sender, .. })) = routes else {
                panic!("{routes:?}")
            };
            let number = self.published.len();
            let renew = Request::Renew {
                before: sender.life,
                life: number as u32 + 1,
            };
            self.cluster.ask(0, TopicCommand::Authority(renew)).unwrap();
            self.publish(0, &format!("m{number}"));
            self.cluster.world.run_for(Duration::from_micros(100));
        }
        self.cluster.world.run_for(Duration::from_secs(8));
    }

    /// Lets eras pass, and returns what a subscriber on the second member reads meanwhile.
    fn age(&mut self, eras: usize, from: &mut StartAt) -> Vec<Delivery> {
        let mut read = Vec::new();
        for _ in 0..eras {
            self.churn(CHURN);
            read.extend(read_all(&mut self.cluster, 1, from, 999));
            self.cluster.world.skip(ERA);
        }
        read
    }

    fn add_member(&mut self, abilities: Capabilities) -> usize {
        let Cluster { world, hosts, .. } = &mut self.cluster;
        let keyring = world.node(hosts[0]).unwrap().config().keyring.clone();
        let config = Config::lan(format!("n{}", hosts.len()), world.next_addr());
        let host = world.add_host(Config {
            topics: true,
            keyring,
            abilities,
            ..config
        });
        world.add_disk(host, false);
        hosts.push(host);
        let at = hosts.len() - 1;
        self.cluster.start(at);
        self.cluster.world.run_for(SETTLING);
        at
    }

    fn host(&self, at: usize) -> HostId {
        self.cluster.hosts[at]
    }

    fn counters(&self, at: usize) -> Counters {
        self.cluster.world.node(self.host(at)).unwrap().counters()
    }

    /// The number of publishers on a member's disk.
    fn publishers(&mut self, at: usize) -> usize {
        let host = self.host(at);
        self.cluster
            .world
            .rows(host)
            .of(topics::NUMBER)
            .keys()
            .filter(|key| key[0] == b's')
            .count()
    }

    fn assert_converges(&mut self) {
        self.cluster.world.run_for(3 * SETTLING);
        for at in 0..self.cluster.hosts.len() {
            let Ok(TopicAnswer::Topics(topics)) = self.cluster.ask(at, TopicCommand::List) else {
                panic!()
            };
            assert_eq!((topics[0].differs, topics[0].waiting), (0, 0), "n{at}");
        }
    }
}

fn gaps(items: &[Delivery]) -> Vec<(u64, GapReason)> {
    let gap = |item: &Delivery| {
        if let Delivery::Gap { count, why, .. } = item {
            Some((*count, *why))
        } else {
            None
        }
    };
    items.iter().filter_map(gap).collect()
}

fn sorted(mut texts: Vec<String>) -> Vec<String> {
    texts.sort();
    texts
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn publishers_are_forgotten_and_no_subscriber_notices() {
    for (seed, order) in (0..).zip(["none", "sender", "causal"]) {
        let mut aging = Aging::new(seed, 3, &[("order", order)]);
        let mut from = StartAt::Oldest;
        aging.publish(2, "before a long silence");
        let mut read = aging.age(LONG, &mut from);
        let remembered = aging.publishers(1);
        // A member that joins now keeps the history for a day longer than the others.
        let late = aging.add_member(Capabilities::CORE);
        assert_eq!(gaps(&aging.cluster.told(late)), [], "{order}");
        read.extend(aging.age(LONG, &mut from));
        aging.publish(2, "after a long silence");
        aging.assert_converges();
        read.extend(read_all(&mut aging.cluster, 1, &mut from, 999));
        assert_eq!(
            (gaps(&read), sorted(payloads(&read))),
            (vec![], sorted(aging.published.clone())),
            "{order}"
        );
        for at in 0..4 {
            assert!(aging.publishers(at) <= remembered + CHURN, "{order}: n{at}");
            assert_eq!(
                aging.counters(at).topic_restarts + aging.counters(at).topic_gaps,
                0,
                "{order}: n{at}"
            );
        }
        assert!(remembered < LONG * CHURN * 2 / 3, "{order}: {remembered}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_that_returns_after_months_delivers_only_what_never_left_it() {
    for seed in 0..2 {
        let mut aging = Aging::new(seed, 3, &[]);
        let mut from = StartAt::Oldest;
        let mut read = aging.age(if seed % 2 == 0 { 1 } else { LONG }, &mut from);
        aging.publish(2, "shared");
        aging.churn(5);
        let away = aging.host(2);
        let mut from_there = StartAt::Oldest;
        read_all(&mut aging.cluster, 2, &mut from_there, 999);
        aging.cluster.world.partition(&[away]);
        aging.publish(2, "acknowledged");
        aging.cluster.world.run_for(Duration::from_secs(1));
        aging.cluster.world.crash(away, Crash::Machine);
        aging.cluster.world.network_mut().heal();
        read.extend(aging.age(LONG, &mut from));

        aging.cluster.restart(2);
        aging.assert_converges();
        aging.cluster.world.crash(away, Crash::Machine);
        aging.cluster.restart(2);
        aging.assert_converges();
        read.extend(read_all(&mut aging.cluster, 1, &mut from, 999));
        assert_eq!(
            sorted(payloads(&read)),
            sorted(aging.published.clone()),
            "seed {seed}"
        );
        let there = read_all(&mut aging.cluster, 2, &mut from_there, 999);
        assert!(
            gaps(&there).contains(&(1, GapReason::Trimmed)),
            "seed {seed}"
        );
        assert_eq!(
            payloads(&there).last(),
            aging.published.last(),
            "seed {seed}"
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_that_offers_the_messages_of_forgotten_publishers_causes_no_duplicates() {
    // The messages expire everywhere, except on the member that is cut off.
    let mut aging = Aging::new(0, 3, &[("keep", "50"), ("keep-seconds", "30000000")]);
    let mut from = StartAt::Oldest;
    let mut read = aging.age(2, &mut from);
    let away = aging.host(2);
    aging.cluster.world.partition(&[away]);
    read.extend(aging.age(LONG, &mut from));
    assert!(aging.counters(1).topic_publishers_forgotten >= 2 * CHURN as u64);
    aging.cluster.world.run_for(SETTLING);
    aging.cluster.world.crash(aging.host(1), Crash::Process);
    aging.cluster.restart(1);

    aging.cluster.world.network_mut().heal();
    let seed = aging.cluster.world.addr(aging.host(1));
    aging.cluster.world.command(away, |node, now| {
        node.join(now, &[seed], thane_core::Replay::Ignore)
    });
    aging.assert_converges();
    read.extend(read_all(&mut aging.cluster, 1, &mut from, 999));
    assert_eq!(sorted(payloads(&read)), sorted(aging.published.clone()));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_short_absence_is_reported_exactly_and_a_long_partition_loses_nothing() {
    let mut aging = Aging::new(0, 4, &[("keep-seconds", "30000")]);
    let mut from = StartAt::Oldest;
    let mut read = aging.age(LONG, &mut from);
    let mut from_there = StartAt::Oldest;
    read_all(&mut aging.cluster, 2, &mut from_there, 999);
    aging.cluster.world.crash(aging.host(2), Crash::Process);
    read.extend(aging.age(5, &mut from));
    aging.cluster.restart(2);
    aging.assert_converges();
    let there = read_all(&mut aging.cluster, 2, &mut from_there, 999);
    let missed: u64 = gaps(&there).iter().map(|(count, _)| count).sum();
    assert_eq!(
        (
            missed as usize + payloads(&there).len(),
            aging.counters(2).topic_restarts
        ),
        (5 * CHURN, 0)
    );

    let cut_off = [aging.host(2), aging.host(3)];
    aging.cluster.world.partition(&cut_off);
    read.extend(aging.age(LONG, &mut from));
    aging.publish(3, "from the other side");
    aging.cluster.world.run_for(SETTLING);
    aging.cluster.world.crash(cut_off[1], Crash::Process);
    aging.cluster.world.network_mut().heal();
    let seed = aging.cluster.world.addr(aging.host(0));
    aging.cluster.world.command(cut_off[0], |node, now| {
        node.join(now, &[seed], thane_core::Replay::Ignore)
    });
    aging.cluster.world.run_for(SETTLING);
    read.extend(read_all(&mut aging.cluster, 1, &mut from, 999));
    assert_eq!(sorted(payloads(&read)), sorted(aging.published.clone()));
    assert_eq!(aging.counters(2).topic_restarts, 1);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_topic_with_more_publishers_than_fit_in_a_message_converges_and_goes_quiet() {
    for keep in ["10000", "100"] {
        let mut aging = Aging::new(0, 3, &[("keep", keep)]);
        aging.churn(SENDERS_MAX + 500);
        let late = aging.add_member(Capabilities::CORE);
        aging.assert_converges();
        let told = aging.cluster.told(late);
        assert_eq!(
            (gaps(&told), told.len()),
            (vec![], aging.published.len().min(keep.parse().unwrap()))
        );
        let before = aging.counters(late).stream_bytes_sent;
        aging.cluster.world.run_for(Duration::from_secs(60));
        assert!(
            aging.counters(late).stream_bytes_sent - before < 20_000,
            "keep={keep}"
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_portable_cursor_stays_exact_and_follows_the_retained_publishers() {
    let mut aging = Aging::new(0, 3, &[]);
    let mut cursor = PortableCursor::default();
    let mut read = Vec::new();
    let mut lengths = Vec::new();
    let Ok(TopicAnswer::Read { next, .. }) = aging.cluster.ask(
        1,
        TopicCommand::Read {
            topic: TOPIC.to_owned(),
            from: StartAt::Oldest,
            count: 1,
            bytes: 1,
        },
    ) else {
        panic!("the topic does not exist")
    };
    cursor.cursor = next;
    for era in 0..2 * LONG {
        aging.churn(if era == 0 { 200 } else { CHURN });
        let (items, moved) = resume(&mut aging.cluster, 1 + era % 2, &mut cursor);
        assert_eq!((moved, gaps(&items)), (None, vec![]), "era {era}");
        read.extend(payloads(&items));
        lengths.push(cursor.to_string().len());
        aging.cluster.world.skip(ERA);
    }
    assert_eq!(sorted(read), sorted(aging.published.clone()));
    assert!(lengths[2 * LONG - 1] < 20 * 8 * CHURN, "{lengths:?}");
    // The subscriber stays away until even the publishers that it has missed are forgotten.
    aging.age(LONG, &mut StartAt::Oldest);
    assert_ne!(gaps(&resume(&mut aging.cluster, 0, &mut cursor).0), []);
}

#[test]
fn messages_with_a_distrusted_key_are_reported_twice_a_minute_at_most() {
    let mut aging = Aging::new(0, 2, &[("token", "ed25519")]);
    aging.publish(1, "accepted");
    aging.cluster.world.run_for(Duration::from_secs(2));
    let Ok(TopicAnswer::Keys(keys)) = aging.cluster.ask(0, TopicCommand::Keys) else {
        panic!("no keys")
    };
    let member = aging.cluster.world.name(aging.host(1)).to_owned();
    let key = keys.iter().find(|key| *key.member == *member).unwrap().key;
    aging
        .cluster
        .ask(0, TopicCommand::Distrust { member, key })
        .unwrap();
    aging.publish(1, "rejected");
    aging.cluster.world.run_for(Duration::from_secs(120));
    let reports = aging.counters(0).topic_posts_undelivered;
    assert!((1..=4).contains(&reports), "{reports}");
}

#[test]
fn messages_whose_key_no_member_supplies_are_reported() {
    let mut aging = Aging::new(0, 2, &[("token", "ed25519")]);
    aging.publish(1, "signed");
    aging.cluster.world.run_for(Duration::from_secs(2));
    for at in 0..2 {
        let host = aging.host(at);
        aging.cluster.world.crash(host, Crash::Process);
        aging
            .cluster
            .world
            .rows(host)
            .of(topics::NUMBER)
            .retain(|key, _| key[0] != b'm');
    }
    aging.cluster.restart(0);
    let late = aging.add_member(Capabilities::CORE);
    assert_eq!(aging.cluster.told(late), []);
    assert!(aging.counters(late).topic_posts_undelivered > 0);
    assert_eq!(aging.counters(0).topic_posts_undelivered, 0);
}
