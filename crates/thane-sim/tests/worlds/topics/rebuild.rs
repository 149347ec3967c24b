//! Members that return with their old topics to a cluster that was rebuilt from a backup.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use thane_core::Replay;
use thane_core::topics::PortableCursor;
use thane_core::topics::authority::{Batch, Card, Reply, Request, Route};
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_sim::{Crash, Quality};

use super::cluster::{Cluster, payloads, topics_at};

const REBUILT: Range<usize> = 0..2;
const ABSENT: Range<usize> = 2..4;
const DAY_MS: u64 = 86_400_000;

/// Runs steps such as `create jobs total; publish jobs first`, and lets each of them spread.
fn run(cluster: &mut Cluster, at: usize, steps: &str) {
    for step in steps.split_terminator(';') {
        match step.split_whitespace().collect::<Vec<_>>()[..] {
            ["create", name, order] => create(cluster, at, name, order),
            ["publish", name, text] => publish(cluster, at, name, text, 1),
            ["publish", name, text, day] => publish(cluster, at, name, text, time_of(day)),
            ["delete", name] => {
                let name = name.to_owned();
                cluster.ask(at, TopicCommand::Delete { name }).unwrap();
            }
            ["vote"] => {
                let voters = vec![format!("n{at}")];
                let keys = vec![([99; 32], 1)];
                for request in [
                    Request::Announce(Card { voters, groups: 1 }),
                    Request::Keys { group: 0, keys },
                ] {
                    cluster.ask(at, TopicCommand::Authority(request)).unwrap();
                }
            }
            ["log", id] => {
                let request = Request::Identify(id.parse().unwrap());
                cluster.ask(at, TopicCommand::Authority(request)).unwrap();
            }
            ["restore", day, ref names @ ..] => {
                let command = TopicCommand::Rebuild {
                    backup_time: time_of(day),
                    names: names.iter().map(ToString::to_string).collect(),
                };
                cluster.ask(at, command).unwrap();
            }
            _ => panic!("unknown step {step:?}"),
        }
        cluster.world.run_for(Duration::from_secs(3));
    }
}

fn time_of(day: &str) -> u64 {
    (20_000 + day.parse::<u64>().unwrap()) * DAY_MS
}

fn create(cluster: &mut Cluster, at: usize, name: &str, order: &str) {
    let settings = [("order", order), ("token", "hash")];
    let create = TopicCommand::Create {
        name: name.to_owned(),
        settings: settings.map(|(key, it)| (key.into(), it.into())).into(),
    };
    cluster.ask(at, create).unwrap();
}

/// In a totally ordered topic, the message gets number 1, as it would from new voters.
fn publish(cluster: &mut Cluster, at: usize, name: &str, text: &str, time: u64) {
    let payloads = vec![Bytes::from(text.to_owned())];
    let routes = TopicCommand::Authority(Request::Routes(vec![name.to_owned()]));
    let Ok(TopicAnswer::Authority(Reply::Routes { routes, .. })) = cluster.ask(at, routes) else {
        panic!("no route to {name}")
    };
    let command = match routes[0] {
        Route::Ordered { topic, .. } => TopicCommand::Authority(Request::Release {
            batches: vec![Batch {
                group: 0,
                topic,
                first: 1,
                time,
                origins: Vec::new(),
                payloads,
            }],
            spreads: true,
        }),
        _ => TopicCommand::Publish {
            topic: name.to_owned(),
            time,
            payloads,
        },
    };
    cluster.ask(at, command).unwrap();
}

/// A member's topics, each with its messages in alphabetical order.
fn contents(cluster: &mut Cluster, at: usize) -> BTreeMap<String, String> {
    let names = topics_at(cluster, at).into_keys();
    let with_messages = |name: String| {
        let read = TopicCommand::Read {
            topic: name.clone(),
            from: StartAt::Oldest,
            count: u32::MAX,
            bytes: u32::MAX,
        };
        let Ok(TopicAnswer::Read { items, .. }) = cluster.ask(at, read) else {
            panic!("n{at} cannot read {name}")
        };
        let mut messages = payloads(&items);
        messages.sort();
        (name, messages.join(" "))
    };
    names.map(with_messages).collect()
}

#[track_caller]
fn expect(cluster: &mut Cluster, members: Range<usize>, topics: &[(&str, &str)]) {
    let expected = topics
        .iter()
        .map(|(name, messages)| ((*name).to_owned(), (*messages).to_owned()));
    let expected: BTreeMap<_, _> = expected.collect();
    for at in members {
        let seed = cluster.world.seed();
        assert_eq!(contents(cluster, at), expected, "seed {seed}, n{at}");
    }
}

/// Only the absent members have disks, so the others lose their data when they crash.
fn old_cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, Quality::good(), ABSENT.end);
    for at in ABSENT {
        cluster.world.crash(cluster.hosts[at], Crash::Process);
        cluster.world.add_disk(cluster.hosts[at], false);
        cluster.start(at);
    }
    cluster
}

fn rebuild(cluster: &mut Cluster) {
    for host in &cluster.hosts {
        cluster.world.crash(*host, Crash::Machine);
    }
    REBUILT.for_each(|at| cluster.start(at));
    run(cluster, 0, "vote");
}

/// The members restart once more afterward, to show what is on their disks.
fn bring_back(cluster: &mut Cluster) {
    ABSENT.for_each(|at| cluster.restart(at));
    cluster.world.run_for(Duration::from_secs(20));
    for at in ABSENT {
        cluster.world.crash(cluster.hosts[at], Crash::Machine);
        cluster.restart(at);
    }
    cluster.world.run_for(Duration::from_secs(5));
}

fn reunited(seed: u64, before: &str, after: &str) -> Cluster {
    let mut cluster = old_cluster(seed);
    run(&mut cluster, 0, before);
    rebuild(&mut cluster);
    run(&mut cluster, 0, after);
    bring_back(&mut cluster);
    cluster
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_returning_member_neither_changes_a_topic_nor_loses_its_copy() {
    let mut seed = 0;
    for order in ["sender", "total"] {
        for past in ["", "create t none; delete t;", "restore 1;"] {
            for start in [
                format!("restore 2; create t {order}"),
                format!("create t {order}; restore 2"),
                format!("restore 2; create t {order}; restore 3"),
            ] {
                seed += 1;
                let before = format!("{past} create t {order}; publish t old");
                let mut cluster = reunited(seed, &before, &format!("{start}; publish t new"));
                expect(&mut cluster, REBUILT, &[("t", "new")]);
                expect(&mut cluster, ABSENT, &[("t", "new"), ("t.old1", "old")]);
            }
        }
    }
}

#[test]
fn a_deletion_in_the_old_cluster_does_not_apply_to_the_new_one() {
    let after = "restore 1; create t none; publish t new";
    let mut cluster = reunited(0, "create t none; delete t", after);
    expect(&mut cluster, 0..4, &[("t", "new")]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_topic_that_the_backup_lacks_comes_back_unless_the_old_voters_numbered_it() {
    let before = "create plain none; publish plain old; create t total; publish t old";
    for seed in 0..10 {
        let mut cluster = reunited(seed, before, "restore 1");
        expect(&mut cluster, REBUILT, &[("plain", "old")]);
        run(
            &mut cluster,
            1,
            "delete plain; create t total; publish t new",
        );
        // If the rumor misses a member, a comparison brings the message.
        cluster.world.run_for(Duration::from_secs(30));
        expect(&mut cluster, REBUILT, &[("t", "new")]);
        expect(&mut cluster, ABSENT, &[("t", "new"), ("t.old1", "old")]);
    }
}

#[test]
fn messages_are_archived_if_the_old_cluster_wins() {
    // The topic was in use before the restore, or the clock of the earlier restore was ahead.
    for (past, after) in [
        ("", "create t none; publish t new; restore 1"),
        ("restore 365;", "restore 1; create t none; publish t new"),
    ] {
        let mut cluster = reunited(0, &format!("{past} create t none; delete t"), after);
        expect(&mut cluster, REBUILT, &[("t.old1", "new")]);
    }
}

#[test]
fn a_restore_leaves_the_topics_of_a_running_cluster_alone() {
    let mut cluster = old_cluster(0);
    run(
        &mut cluster,
        0,
        "create plain none; publish plain a; create t total; publish t b",
    );
    for at in ABSENT {
        cluster.world.crash(cluster.hosts[at], Crash::Machine);
    }
    run(&mut cluster, 1, "vote; restore 1; restore 2");
    bring_back(&mut cluster);
    expect(&mut cluster, 0..4, &[("plain", "a"), ("t", "b")]);
    run(&mut cluster, 2, "delete plain; delete t");
    expect(&mut cluster, 0..4, &[]);
}

#[test]
fn a_newcomer_contributes_what_it_published_before_it_joined() {
    let mut cluster = old_cluster(0);
    run(
        &mut cluster,
        0,
        "restore 1; create t causal; publish t restored",
    );
    cluster.world.crash(cluster.hosts[1], Crash::Machine);
    cluster.world.partition(&[cluster.hosts[1]]);
    cluster.world.start(cluster.hosts[1]);
    run(&mut cluster, 1, "create t causal; publish t early");
    cluster.world.network_mut().heal();
    cluster.join(1);
    cluster.world.run_for(Duration::from_secs(20));
    expect(&mut cluster, 0..4, &[("t", "early restored")]);
}

#[test]
fn a_returning_member_contributes_what_it_published_after_the_backup() {
    let fill = "create t sender; publish t saved";
    for (before_return, after_return) in [(fill, ""), ("", fill)] {
        let mut cluster = old_cluster(0);
        run(
            &mut cluster,
            2,
            "create t sender; publish t saved 2; publish t later 3",
        );
        rebuild(&mut cluster);
        run(&mut cluster, 0, &format!("restore 2 t;{before_return}"));
        ABSENT.for_each(|at| cluster.restart(at));
        cluster.world.run_for(Duration::from_secs(20));
        run(&mut cluster, 0, after_return);
        expect(&mut cluster, REBUILT, &[("t", "later saved")]);
    }
}

#[test]
fn a_returning_member_does_not_revive_deleted_messages() {
    for steps in ["restore 2 t; delete t", "delete t; restore 2 t"] {
        let mut cluster = old_cluster(0);
        run(&mut cluster, 2, "create t none; publish t old 3");
        for at in ABSENT {
            cluster.world.crash(cluster.hosts[at], Crash::Machine);
        }
        run(&mut cluster, 0, &format!("{steps}; create t none"));
        bring_back(&mut cluster);
        expect(&mut cluster, REBUILT, &[("t", "")]);
    }
}

#[test]
fn a_member_that_returns_during_the_restore_does_not_supply_its_topics() {
    let mut cluster = reunited(0, "create t none; publish t old", "restore 1 t");
    expect(&mut cluster, REBUILT, &[]);
    run(&mut cluster, 0, "create t none; publish t new");
    expect(&mut cluster, ABSENT, &[("t", "new"), ("t.old1", "old")]);
}

#[test]
fn a_cursor_skips_nothing_in_the_topic_that_replaces_its_own() {
    let resume = |cluster: &mut Cluster, from: &PortableCursor| {
        let command = TopicCommand::Resume {
            topic: "t".to_owned(),
            from: from.clone(),
            count: 1,
            bytes: u32::MAX,
        };
        let Ok(TopicAnswer::Resumed {
            start, mut items, ..
        }) = cluster.ask(0, command)
        else {
            panic!("cannot resume from {from}")
        };
        (start, items.pop().expect("a message was skipped"))
    };
    let mut cluster = old_cluster(0);
    run(&mut cluster, 0, "create t sender; publish t a; publish t b");
    let (mut cursor, _) = resume(&mut cluster, &PortableCursor::default());
    for (steps, expected) in [
        ("", "a"),
        ("", "b"),
        ("delete t; create t sender; publish t c", "c"),
        ("publish t d", "d"),
    ] {
        run(&mut cluster, 0, steps);
        let (_, (item, next)) = resume(&mut cluster, &cursor);
        cursor.advance(&item, next);
        assert_eq!(payloads(&[item]), [expected]);
    }
}

#[test]
fn the_floor_of_an_unrelated_cluster_retires_no_topic() {
    for (stranger, meanwhile) in [
        ("restore 1", ""),
        ("vote; restore 1", "create busy total; publish busy new 2"),
    ] {
        let mut cluster = old_cluster(0);
        run(&mut cluster, 0, "vote; create t total; publish t old");
        for at in [1, 3] {
            cluster.world.crash(cluster.hosts[at], Crash::Machine);
        }
        cluster.world.partition(&[cluster.hosts[1]]);
        cluster.world.start(cluster.hosts[1]);
        run(&mut cluster, 1, stranger);
        run(&mut cluster, 0, meanwhile);
        cluster.world.network_mut().heal();
        cluster.join(1);
        cluster.world.run_for(Duration::from_secs(20));
        cluster.restart(3);
        cluster.world.run_for(Duration::from_secs(20));
        for at in 0..4 {
            assert_eq!(contents(&mut cluster, at)["t"], "old", "{stranger}");
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn gossip_does_not_bring_in_a_refused_member() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(seed, Quality::good(), 4);
        run(
            &mut cluster,
            0,
            "vote; log 1; create t none; publish t current",
        );
        let drill = [cluster.hosts[2], cluster.hosts[3]];
        for host in drill {
            cluster.world.crash(host, Crash::Machine);
        }
        cluster.world.partition(&drill);
        cluster.world.run_for(Duration::from_secs(60));
        let join = |cluster: &mut Cluster, from: usize, to: usize| {
            let addr = cluster.world.addr(cluster.hosts[to]);
            cluster.world.command(cluster.hosts[from], |node, now| {
                node.join(now, &[addr], Replay::Ignore)
            });
            cluster.world.run_for(Duration::from_secs(1));
        };
        for host in drill {
            cluster.world.start(host);
        }
        join(&mut cluster, 2, 3);
        run(&mut cluster, 2, "restore 1; create t none; publish t drill");
        cluster.world.run_for(Duration::from_secs(20));
        cluster.world.network_mut().heal();
        join(&mut cluster, 2, 0);
        join(&mut cluster, 3, 0);

        // The other member from the drill still gossips to the one that is wiped.
        cluster.world.crash(drill[1], Crash::Machine);
        cluster.start(3);
        cluster.world.run_for(Duration::from_secs(90));
        for at in [0, 1, 3] {
            assert_eq!(contents(&mut cluster, at)["t"], "current", "seed {seed}");
        }
    }
}

#[test]
fn an_archive_makes_way_for_a_topic_with_its_name() {
    let mut cluster = reunited(0, "create t total; publish t old", "restore 1");
    run(&mut cluster, 0, "create t.old1 none");
    run(&mut cluster, 2, "publish t.old1 new");
    for at in ABSENT {
        cluster.world.crash(cluster.hosts[at], Crash::Machine);
    }
    bring_back(&mut cluster);
    expect(
        &mut cluster,
        ABSENT,
        &[("t.old1", "new"), ("t.old1.old1", "old")],
    );
}

#[test]
fn hundreds_of_topics_are_archived() {
    let mut cluster = old_cluster(0);
    for number in 0..200 {
        let name = format!("t{number}");
        create(&mut cluster, 0, &name, "total");
        publish(&mut cluster, 0, &name, "old", 1);
    }
    cluster.world.run_for(Duration::from_secs(20));
    rebuild(&mut cluster);
    run(&mut cluster, 0, "restore 1");
    bring_back(&mut cluster);
    expect(&mut cluster, REBUILT, &[]);
    let archived: Vec<_> = contents(&mut cluster, 2).into_values().collect();
    assert_eq!(archived, ["old"; 200]);
}
