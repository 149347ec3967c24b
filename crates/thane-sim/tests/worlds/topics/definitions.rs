//! Conflicting definitions of a topic: which one wins, and what happens to the losers' messages.

use std::time::Duration;

use bytes::Bytes;
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::settings::{Order, Words};
use thane_core::{Node, Time, topics};
use thane_sim::check::topic_outlives_others_of_its_name;
use thane_sim::{Crash, DiskFault, HostId, ProcessId, Quality, Saboteur, World};

use super::cluster::{Cluster, TOPIC, ids, payloads, topics_at};

/// Two concurrent definitions have different orders. Data persisted under the losing definition
/// must not break a restart.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_restarts_with_data_persisted_under_a_different_order() {
    for seed in 0..10 {
        let equip = |world: &mut World, host: HostId| world.add_disk(host, false);
        let mut cluster = Cluster::with(seed, Quality::good(), 4, equip);
        let half = cluster.hosts[2..].to_vec();
        cluster.world.partition(&half);
        cluster.create(&[("order", "none")]);
        let settings = [("order".to_owned(), "causal".to_owned())].into();
        cluster
            .ask(
                3,
                TopicCommand::Create {
                    name: TOPIC.to_owned(),
                    settings,
                },
            )
            .unwrap();
        for number in 0..9 {
            cluster.publish(0, &[format!("first {number}")]);
            cluster.publish(3, &[format!("other {number}")]);
            cluster.world.run_for(Duration::from_millis(200));
        }
        cluster.world.network_mut().heal();
        cluster.wait_until(|cluster: &mut Cluster| {
            (0..4).all(|at: usize| {
                cluster
                    .world
                    .node(cluster.hosts[at])
                    .is_some_and(|node| node.stats().live == 4)
            })
        });
        cluster.world.run_for(Duration::from_secs(10));
        cluster.publish(1, &["after".to_owned()]);
        cluster.world.run_for(Duration::from_secs(2));
        for at in 0..4 {
            let before = ids(&cluster.told(at));
            cluster.world.crash(cluster.hosts[at], Crash::Machine);
            cluster.restart(at);
            assert_eq!(
                ids(&cluster.told(at))[..before.len()],
                before,
                "seed {seed}"
            );
        }
    }
}

/// Two halves of a cluster create the same topic with different settings, and publish to it.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn halves_that_were_apart_agree_on_one_definition_and_all_its_messages() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(seed, Quality::good(), 6);
        let half = cluster.hosts[3..].to_vec();
        cluster.world.partition(&half);
        cluster.create(&[("keep", "1000")]);
        let settings: Words = [("keep".to_owned(), "2000".to_owned())].into();
        cluster
            .ask(
                5,
                TopicCommand::Create {
                    name: TOPIC.to_owned(),
                    settings,
                },
            )
            .unwrap();
        // Some members contact the other half first.
        cluster.wait_until(|cluster: &mut Cluster| {
            (0..6).all(|at: usize| {
                cluster.ask(at, TopicCommand::List) != Ok(TopicAnswer::Topics(Vec::new()))
            })
        });
        for at in 0..6 {
            cluster.publish(at, &[format!("from {at}")]);
        }
        cluster.wait_until(|cluster: &mut Cluster| {
            (0..6).all(|at: usize| cluster.told(at).len() == 3)
        });
        cluster.world.network_mut().heal();
        cluster.world.run_for(Duration::from_secs(60));
        assert_eq!(cluster.wrong(Order::Sender, true), [""; 0], "seed {seed}");
        let lists: Vec<TopicAnswer> = (0..6)
            .map(|at: usize| cluster.ask(at, TopicCommand::List).unwrap())
            .collect();
        let settings = |list: &TopicAnswer| match list {
            TopicAnswer::Topics(topics) => topics[0].settings.clone(),
            other => panic!("{other:?}"),
        };
        assert!(
            lists
                .iter()
                .all(|list: &TopicAnswer| settings(list) == settings(&lists[0])),
            "seed {seed}"
        );
        cluster
            .ask(
                2,
                TopicCommand::Delete {
                    name: TOPIC.to_owned(),
                },
            )
            .unwrap();
        cluster.world.run_for(Duration::from_secs(5));
        for at in 0..6 {
            assert_eq!(
                cluster.ask(at, TopicCommand::List),
                Ok(TopicAnswer::Topics(Vec::new())),
                "seed {seed}"
            );
        }
    }
}

/// Builds a cluster with messages in its topic, and an outside machine that creates a topic of the
/// same name and may publish to it.
fn with_newcomer(seed: u64, own: &[String]) -> Cluster {
    let mut cluster = Cluster::new(seed, Quality::good(), 5);
    cluster.world.crash(cluster.hosts[4], Crash::Process);
    cluster.create(&[("order", "causal"), ("token", "ed25519")]);
    cluster.world.run_for(Duration::from_secs(2));
    for number in 0..20 {
        cluster.publish(number % 4, &[format!("{number}")]);
        cluster.world.run_for(Duration::from_millis(50));
    }
    cluster.world.run_for(Duration::from_secs(3));
    cluster.world.start(cluster.hosts[4]);
    cluster
        .ask(
            4,
            TopicCommand::Create {
                name: TOPIC.to_owned(),
                settings: Words::new(),
            },
        )
        .unwrap();
    if !own.is_empty() {
        let payloads = own
            .iter()
            .map(|text| Bytes::copy_from_slice(text.as_bytes()))
            .collect();
        let publish = TopicCommand::Publish {
            topic: TOPIC.to_owned(),
            time: 1,
            payloads,
        };
        cluster.ask(4, publish).unwrap();
    }
    cluster.join(4);
    cluster
}

/// Returns the violations in the cluster's topic after a newcomer has created a topic of the same
/// name.
fn changed_by_newcomer(cluster: &mut Cluster) -> Vec<String> {
    let settings = [("order", "causal"), ("token", "ed25519")]
        .map(|(name, value)| (name.into(), value.into()));
    let have = (0..5)
        .map(|at| {
            let settings = topics_at(cluster, at).remove(TOPIC).unwrap_or_default();
            (format!("n{at}"), (settings, cluster.told(at)))
        })
        .collect();
    topic_outlives_others_of_its_name((&settings.into(), &cluster.published), &have)
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_topic_created_by_a_newcomer_does_not_replace_an_existing_topic() {
    for seed in 0..20 {
        let mut cluster = with_newcomer(seed, &[]);
        cluster.world.run_for(Duration::from_secs(10));
        assert_eq!(changed_by_newcomer(&mut cluster), [""; 0], "seed {seed}");
        assert_eq!(
            topics_at(&mut cluster, 4).len(),
            1,
            "seed {seed}: the newcomer's own topic must be gone"
        );
    }
}

/// A planted bug: a member announces its own definition of the topic as if it were newer.
#[derive(Debug, Clone, Default)]
struct Insists(bool);

impl Saboteur for Insists {
    fn meddles(&mut self, _: Time, _: ProcessId, node: &mut Node) {
        let now = node.now();
        if !self.0 && node.members().count() == 5 && now > Time::ZERO + Duration::from_secs(15) {
            self.0 = true;
            let name = TOPIC.to_owned();
            for command in [
                TopicCommand::Delete { name: name.clone() },
                TopicCommand::Create {
                    name,
                    settings: Words::new(),
                },
            ] {
                node.command_topics(now, command).unwrap();
            }
        }
    }
}

#[test]
fn a_newcomer_that_insists_on_its_own_topic_is_found() {
    let mut cluster = with_newcomer(0, &[]);
    let newcomer = cluster.hosts[4];
    cluster.world.sabotage(newcomer, Insists::default());
    cluster.world.run_for(Duration::from_secs(20));
    let wrong = changed_by_newcomer(&mut cluster).join("; ");
    assert!(
        wrong.contains("n0 has a different topic definition: order is no longer causal"),
        "{wrong}"
    );
    assert!(wrong.contains("n0 has lost 20 messages"), "{wrong}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn messages_of_a_losing_topic_are_archived_under_another_name() {
    for seed in 0..10 {
        let mut cluster = with_newcomer(seed, &["early".to_owned()]);
        cluster.world.run_for(Duration::from_secs(10));
        assert_eq!(cluster.wrong(Order::Causal, true), [""; 0], "seed {seed}");
        let topics = topics_at(&mut cluster, 4);
        let (aside, _) = topics
            .iter()
            .find(|(_, settings)| settings.get("was").is_some())
            .unwrap();
        let read = TopicCommand::Read {
            topic: aside.clone(),
            from: StartAt::Oldest,
            count: 9,
            bytes: 999,
        };
        let Ok(TopicAnswer::Read { items, .. }) = cluster.ask(4, read) else {
            panic!("seed {seed}")
        };
        assert_eq!(payloads(&items), ["early"], "seed {seed}");
        assert_eq!(
            cluster.ask(
                4,
                TopicCommand::Delete {
                    name: aside.clone()
                }
            ),
            Ok(TopicAnswer::Done)
        );
        assert_eq!(topics_at(&mut cluster, 4).len(), 1, "seed {seed}");
    }
}

#[test]
fn a_topic_deleted_during_a_disk_failure_stays_deleted() {
    let equip = |world: &mut World, host: HostId| world.add_disk(host, false);
    for seed in 0..5 {
        let mut cluster = Cluster::with(seed, Quality::good(), 2, equip);
        cluster.create(&[]);
        cluster.world.run_for(Duration::from_secs(1));
        cluster.publish(0, &["gone".to_owned()]);
        cluster.world.run_for(Duration::from_secs(2));
        cluster
            .world
            .break_disk(cluster.hosts[1], DiskFault::Full, Duration::from_secs(5));
        cluster
            .ask(
                1,
                TopicCommand::Delete {
                    name: TOPIC.to_owned(),
                },
            )
            .unwrap();
        cluster.world.run_for(Duration::from_secs(30));
        let rows = cluster.world.rows(cluster.hosts[1]).of(topics::NUMBER);
        assert!(
            rows.keys().all(|key| !matches!(key[0], b'e' | b's')),
            "seed {seed}"
        );
        cluster.world.crash(cluster.hosts[1], Crash::Machine);
        cluster.restart(1);
        assert_eq!(topics_at(&mut cluster, 1).len(), 0, "seed {seed}");
    }
}

#[test]
fn a_comparison_of_different_definitions_ends() {
    let mut cluster = Cluster::new(0, Quality::good(), 2);
    let create = |name: String| TopicCommand::Create {
        name,
        settings: Words::new(),
    };
    cluster.ask(0, create("shared".into())).unwrap();
    cluster.world.run_for(Duration::from_secs(10));
    // Gossip gives up during the cut, so each member receives the other's definition by
    // anti-entropy.
    cluster.world.partition(&[cluster.hosts[1]]);
    for at in 0..2 {
        cluster.ask(at, create(format!("of-{at}"))).unwrap();
    }
    cluster.world.run_for(Duration::from_secs(2));
    cluster.world.network_mut().heal();
    cluster.wait_until(|cluster| (0..2).all(|at| topics_at(cluster, at).len() == 3));
    cluster.world.run_for(Duration::from_secs(10));
    let sent = cluster
        .world
        .node(cluster.hosts[0])
        .unwrap()
        .counters()
        .stream_bytes_sent;
    assert!(sent < 10_000, "{sent}");
}
