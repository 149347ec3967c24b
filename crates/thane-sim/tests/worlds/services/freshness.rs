//! The catalog is loading until it has every record, and stale while it is cut off.

use std::time::Duration;

use thane_core::{Config, Freshness, Replay};
use thane_sim::{HostId, Quality, World};

use super::{Cluster, own};

const MINUTE: Duration = Duration::from_secs(60);

fn freshness(world: &World, host: HostId) -> Freshness {
    world
        .services(host)
        .view()
        .freshness(world.node(host).unwrap().now())
}

fn all_current(world: &World, hosts: &[HostId]) -> bool {
    hosts
        .iter()
        .all(|host| freshness(world, *host) == Freshness::Current)
}

/// Returns how many records of the members `n0` to `n{owners - 1}` a host has.
fn records(world: &World, host: HostId, owners: usize) -> usize {
    let view = world.services(host).view();
    (0..owners)
        .map(|owner| view.of(&format!("n{owner}")).len())
        .sum()
}

fn register(world: &mut World, host: HostId, count: usize, bytes: usize) {
    let records = (0..count).map(|id| own(&format!("web-{id}"), Some(vec![b'r'; bytes].into())));
    world
        .write_services(host, records.collect())
        .unwrap()
        .unwrap();
}

/// Starts a member with one service, as the agent does with `-join`, without joining yet.
fn newcomer(world: &mut World, name: &str) -> HostId {
    let config = Config::lan(name, world.next_addr());
    let host = world.add_host(Config {
        services: true,
        ..config
    });
    world.start(host);
    world.command(host, |node, now| {
        node.handle(now, thane_core::Input::ExpectJoin { timeout_ms: 15_000 })
    });
    register(world, host, 1, 10);
    host
}

fn join(world: &mut World, host: HostId, seeds: &[HostId]) {
    let seeds: Vec<_> = seeds.iter().map(|seed| world.addr(*seed)).collect();
    world.command(host, |node, now| {
        node.join(now, &seeds, Replay::Ignore).unwrap()
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn members_that_join_together_never_serve_a_partial_copy() {
    const EACH: usize = 60;
    for seed in 0..4 {
        let Cluster {
            mut world, hosts, ..
        } = Cluster::new(seed, Quality::good(), &[false; 3]);
        for host in &hosts {
            register(&mut world, *host, EACH, 4000);
        }
        world.run_for(MINUTE);
        let newcomers: Vec<_> = (0..5)
            .map(|at| newcomer(&mut world, &format!("new{at}")))
            .collect();
        for host in &newcomers {
            // The newcomers learn of each other in the same join that finds the members with the
            // records.
            join(&mut world, *host, &[&newcomers[..], &hosts[..1]].concat());
        }
        let mut has_seen_partial_copy = false;
        let deadline = world.now() + Duration::from_secs(10);
        while !all_current(&world, &newcomers) {
            assert!(all_current(&world, &hosts), "seed {seed}");
            assert!(world.now() < deadline, "seed {seed}: still loading");
            world.run_for(Duration::from_micros(200));
            for host in &newcomers {
                let records = records(&world, *host, 3);
                let freshness = freshness(&world, *host);
                assert!(
                    records == 3 * EACH || freshness == Freshness::Loading,
                    "seed {seed}: {freshness}, {records} records"
                );
                has_seen_partial_copy |= (1..3 * EACH).contains(&records);
            }
        }
        assert!(
            has_seen_partial_copy,
            "seed {seed}: the copy was too fast to observe"
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_copy_is_not_complete_while_summaries_are_outstanding() {
    // The summaries of these owners do not fit into one reply.
    const EACH: usize = 12_000;
    let Cluster {
        mut world, hosts, ..
    } = Cluster::new(0, Quality::good(), &[false]);
    let mut owners = vec![hosts[0]];
    register(&mut world, hosts[0], EACH, 1);
    for at in 1..4 {
        let host = newcomer(&mut world, &format!("n{at}"));
        register(&mut world, host, EACH, 1);
        world.run_for(MINUTE);
        owners.push(host);
    }
    for host in &owners[1..] {
        join(&mut world, *host, &hosts);
    }
    world.run_until(MINUTE, |world: &World| {
        owners
            .iter()
            .all(|host| records(world, *host, 4) == 4 * EACH)
    });
    let host = newcomer(&mut world, "new");
    join(&mut world, host, &hosts);
    world.run_until(MINUTE, |world: &World| all_current(world, &[host]));
    assert_eq!(
        (freshness(&world, host), records(&world, host, 4)),
        (Freshness::Current, 4 * EACH)
    );
}

#[test]
fn a_cluster_that_starts_from_nothing_is_current_within_a_second() {
    for seed in 0..10 {
        let mut world = World::new(seed, Quality::good());
        let hosts: Vec<_> = (0..8)
            .map(|at| newcomer(&mut world, &format!("n{at}")))
            .collect();
        for host in &hosts {
            join(&mut world, *host, &hosts[..3]);
        }
        world.run_for(Duration::from_secs(1));
        assert!(all_current(&world, &hosts), "seed {seed}");
    }
}

#[test]
fn a_seed_without_services_and_its_newcomer_are_current_without_a_retry() {
    let Cluster {
        mut world, hosts, ..
    } = Cluster::new(0, Quality::good(), &[false]);
    assert_eq!(
        freshness(&world, hosts[0]),
        Freshness::Current,
        "a lone member"
    );
    let host = newcomer(&mut world, "new");
    join(&mut world, host, &hosts);
    world.run_for(Duration::from_millis(100));
    assert!(all_current(&world, &[hosts[0], host]));
    assert_eq!(world.services(hosts[0]).view().of("new").len(), 1);
}

#[test]
fn a_newcomer_that_reaches_no_seed_stays_loading() {
    let Cluster {
        mut world, hosts, ..
    } = Cluster::new(0, Quality::good(), &[false]);
    register(&mut world, hosts[0], 3, 10);
    let host = newcomer(&mut world, "new");
    world.partition(&[host]);
    join(&mut world, host, &hosts);
    assert_eq!(freshness(&world, host), Freshness::Loading);
    world.run_for(2 * MINUTE);
    assert_eq!(freshness(&world, host), Freshness::Loading);

    world.network_mut().heal();
    join(&mut world, host, &hosts);
    world.run_until(MINUTE, |world: &World| all_current(world, &[host]));
    assert_eq!(
        (freshness(&world, host), records(&world, host, 1)),
        (Freshness::Current, 3)
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_minority_of_a_partition_is_stale_until_it_has_caught_up() {
    for seed in 0..4 {
        let Cluster {
            mut world, hosts, ..
        } = Cluster::new(seed, Quality::good(), &[false; 5]);
        world.run_for(Duration::from_secs(5));
        world.partition(&hosts[3..]);
        world.run_for(2 * MINUTE);
        register(&mut world, hosts[0], 1, 10);
        world.run_for(Duration::from_secs(10));
        assert!(all_current(&world, &hosts[..3]), "seed {seed}");
        for host in &hosts[3..] {
            let age = freshness(&world, *host).age();
            assert!((MINUTE..3 * MINUTE).contains(&age), "seed {seed}: {age:?}");
        }
        world.network_mut().heal();
        let has_healed = |world: &World| {
            for host in hosts.iter().filter(|host| all_current(world, &[**host])) {
                assert_eq!(records(world, *host, 1), 1, "seed {seed}");
            }
            all_current(world, &hosts)
        };
        world.run_until(5 * MINUTE, has_healed);
        assert!(has_healed(&world), "seed {seed}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_small_side_is_stale_within_ten_seconds_at_any_size() {
    for (size, side) in [(30, 1), (30, 12), (300, 1), (300, 100)] {
        let mut world = World::new(1, Quality::good());
        for number in 0..size {
            let config = Config::lan(format!("n{number}"), world.next_addr());
            world.add_host(Config {
                services: true,
                compression: false,
                ..config
            });
        }
        let hosts: Vec<_> = world.hosts().collect();
        world.start_as_cluster(&hosts);
        world.run_for(MINUTE);
        assert!(all_current(&world, &hosts));

        world.partition(&hosts[..side]);
        world.run_for(Duration::from_secs(10));
        assert!(
            hosts[..side]
                .iter()
                .all(|host| freshness(&world, *host) != Freshness::Current),
            "{side} of {size}"
        );
        assert!(all_current(&world, &hosts[side..]), "{side} of {size}");
    }
}

#[test]
fn a_catalog_that_is_too_full_for_changes_is_stale_until_it_has_room() {
    let Cluster {
        mut world, hosts, ..
    } = Cluster::new(1, Quality::good(), &[false; 3]);
    world.run_for(MINUTE);
    world.services(hosts[0]).limit_bytes(5000);
    register(&mut world, hosts[1], 10, 1000);
    world.run_for(MINUTE);
    assert!(matches!(
        freshness(&world, hosts[0]),
        Freshness::Stale { .. }
    ));

    let removals = (0..10).map(|id| own(&format!("web-{id}"), None));
    let removed = world.write_services(hosts[1], removals.collect());
    removed.unwrap().unwrap();
    world.run_for(2 * MINUTE);
    assert!(all_current(&world, &hosts));
}
