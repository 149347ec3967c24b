//! Bursts of user events and queries. Every member must receive everything that a node accepts from
//! its application.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_core::{CommandError, Event, Node, Output, QueryEnd, QueryParams, Replay, Status, Time};
use thane_sim::{HostId, Loss, Observer, ProcessId, Quality, World};

const SECOND: Duration = Duration::from_secs(1);

/// How often each host delivered each event or query.
#[derive(Debug, Default)]
struct Heard(BTreeMap<HostId, BTreeMap<String, u32>>);

impl Observer for Heard {
    fn output(&mut self, _: Time, process: ProcessId, output: &Output) {
        let name = match output {
            Output::Event(Event::User(event)) => &event.name,
            Output::Event(Event::Query(query)) => &query.name,
            _ => return,
        };
        *self
            .0
            .entry(process.host)
            .or_default()
            .entry(name.to_string())
            .or_default() += 1;
    }

    fn settled(&mut self, _: Time, _: ProcessId, node: &Node) {
        node.check_invariants();
    }
}

fn cluster(seed: u64, size: usize, quality: Quality) -> (World<Heard>, Vec<HostId>) {
    let mut world = World::observed(seed, quality, Heard::default());
    let hosts: Vec<HostId> = (0..size)
        .map(|number| world.add_lan_host(&format!("n{number}")))
        .collect();
    let first = world.addr(hosts[0]);
    for &host in &hosts {
        world.start(host);
        if host != hosts[0] {
            world
                .command(host, |node, now| {
                    node.join(now, &[first], Replay::Ignore).unwrap()
                })
                .unwrap();
        }
    }
    let all_there = |world: &World<Heard>| {
        hosts.iter().all(|host| {
            let members = world
                .node(*host)
                .map(|node| node.members().filter(|m| m.status == Status::Alive).count());
            members == Some(hosts.len())
        })
    };
    assert!(
        world.run_until(60 * SECOND, all_there),
        "the cluster did not form"
    );
    (world, hosts)
}

/// Has several hosts send as fast as they are allowed to, and returns how long that took.
fn send_all(
    world: &mut World<Heard>,
    senders: &[HostId],
    count: usize,
    send: impl Fn(&mut Node, Time, &str) -> Result<(), CommandError>,
) -> Duration {
    let start = world.now();
    let mut sent = vec![0; senders.len()];
    let mut next_try = vec![start; senders.len()];
    while sent.iter().any(|sent| *sent < count) {
        for (at, sender) in senders.iter().enumerate() {
            while sent[at] < count && next_try[at] <= world.now() {
                let name = format!("{at}-{}", sent[at]);
                match world
                    .command(*sender, |node, now| send(node, now, &name))
                    .unwrap()
                {
                    Ok(()) => sent[at] += 1,
                    Err(CommandError::NotYet { retry_after, .. }) => {
                        next_try[at] = world.now() + retry_after;
                    }
                    Err(other) => panic!("{other}"),
                }
            }
        }
        world.run_for(Duration::from_millis(1));
        assert!(
            world.now().since(start) < 120 * SECOND,
            "{sent:?} of {count} were accepted"
        );
    }
    world.now().since(start)
}

fn check(world: &World<Heard>, hosts: &[HostId], senders: usize, count: usize, what: &str) {
    let all: BTreeSet<String> = (0..senders)
        .flat_map(|sender| (0..count).map(move |number| format!("{sender}-{number}")))
        .collect();
    for host in hosts {
        let heard = &world.observer().0[host];
        let missing: Vec<&String> = all
            .iter()
            .filter(|name| !heard.contains_key(*name))
            .collect();
        assert!(
            missing.is_empty(),
            "{what}: {host:?} is missing {} of {}: {missing:?}",
            missing.len(),
            all.len()
        );
        assert!(
            heard.values().all(|times| *times == 1),
            "{what}: {host:?} delivered a message twice"
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn every_accepted_user_event_reaches_all_members() {
    let lossy = Quality {
        loss: Loss::Uniform(0.02),
        ..Quality::good()
    };
    let good = vec![
        (7, 3, 1, 900, 10, Quality::good()),
        (7, 3, 3, 1000, 10, Quality::good()),
        (7, 3, 1, 600, 440, Quality::good()),
        (7, 45, 4, 300, 10, Quality::good()),
    ];
    // With packet loss, one run in three has a member that misses an event and must request it.
    let bad = (10..20).flat_map(|seed| {
        [
            (seed, 8, 2, 900, 10, lossy.clone()),
            (seed, 8, 3, 300, 440, lossy.clone()),
        ]
    });
    for (seed, size, senders, count, bytes, quality) in good.into_iter().chain(bad) {
        let what = format!("seed {seed}, {senders} of {size} send {count} of {bytes} bytes");
        let (mut world, hosts) = cluster(seed, size, quality);
        let payload = vec![b'x'; bytes];
        let took = send_all(&mut world, &hosts[..senders], count, |node, now, name| {
            node.user_event(now, name, &payload, false).map(drop)
        });
        let rate = (senders * count) as f64 / took.as_secs_f64();
        eprintln!("{what}: {rate:.0} a second");
        world.run_for(3 * SECOND);
        check(&world, &hosts, senders, count, &what);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn every_accepted_query_reaches_all_members() {
    let (mut world, hosts) = cluster(8, 5, Quality::good());
    let params = QueryParams {
        timeout: Some(Duration::from_millis(500)),
        end: QueryEnd::AtDeadline,
        ..QueryParams::default()
    };
    let took = send_all(&mut world, &hosts[..2], 700, |node, now, name| {
        match node.query(now, name, b"", &params) {
            // Queries in progress will finish by themselves.
            Err(CommandError::TooManyQueries { .. }) => Err(CommandError::NotYet {
                what: "queries",
                retry_after: Duration::from_millis(50),
            }),
            other => other.map(drop),
        }
    });
    eprintln!("queries: {:.0} per second", 1400.0 / took.as_secs_f64());
    world.run_for(3 * SECOND);
    check(&world, &hosts, 2, 700, "queries");
}
