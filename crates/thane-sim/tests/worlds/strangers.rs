//! Two unencrypted clusters share a network, and the address of a dead host is reassigned to a host
//! of the other cluster.
//!
//! To repeat a run, set `THANE_SIM_BASE` to the number that it printed.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher as _, Hasher as _};
use std::time::Duration;

use thane_core::{Config, Node, Replay, Status, Tags, Time};
use thane_sim::check::Watch;
use thane_sim::sweep::seeds;
use thane_sim::{Crash, HostId, ProcessId, Quality, Saboteur, World};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Fresh random seeds, unless `THANE_SIM_BASE` is set.
fn some_seeds(count: usize) -> Vec<u64> {
    let given = std::env::var("THANE_SIM_BASE")
        .ok()
        .map(|text| text.parse().unwrap());
    let base = given.unwrap_or_else(|| RandomState::new().build_hasher().finish() >> 24);
    println!("seeds from THANE_SIM_BASE={base}");
    seeds(base, count)
}

/// Starts a formed cluster with this name.
fn cluster(world: &mut World<Watch>, name: &str, size: usize) -> Vec<HostId> {
    let hosts: Vec<HostId> = (0..size)
        .map(|number| {
            let host = world.add_host(Config::lan(format!("{name}/{number}"), world.next_addr()));
            world.add_disk(host, false);
            host
        })
        .collect();
    for host in &hosts {
        world.start(*host);
        join(world, *host, hosts[0]);
    }
    assert!(world.run_until(SECOND * 60, |world| {
        hosts.iter().all(|host| live(world, *host) == size)
    }));
    hosts
}

fn join(world: &mut World<Watch>, host: HostId, seed: HostId) {
    if host != seed {
        let to = world.addr(seed);
        world
            .command(host, |node, now| {
                node.join(now, &[to], Replay::Ignore).unwrap()
            })
            .unwrap();
    }
}

fn live(world: &World<Watch>, host: HostId) -> usize {
    world.node(host).map_or(0, |node| node.stats().live)
}

/// Reassigns an address from one cluster to the other, and returns the violated rule, if any.
fn reuse(seed: u64, bug: Option<JoinsWhoeverIsThere>) -> Option<String> {
    let mut world = World::observed(seed, Quality::good(), Watch::default());
    let shop = cluster(&mut world, "shop", 3 + seed as usize % 6);
    let blog = cluster(&mut world, "blog", 2 + seed as usize % 3);
    if let Some(bug) = bug {
        world.sabotage(shop[0], bug);
    }
    world.run_for(SECOND * 10);
    let gone = shop[1];
    let free = world.addr(gone);
    let crash = if seed & 8 == 0 {
        Crash::Process
    } else {
        Crash::Machine
    };
    world.crash(gone, crash);
    world.run_for(SECOND * 5 + SECOND * (seed as u32 % 120));
    // Gossip is sent to the address until the crash is detected. A new owner of the address could
    // not tell that gossip from its own cluster's.
    let is_noticed = |world: &World<Watch>| {
        shop.iter()
            .all(|host| *host == gone || live(world, *host) == shop.len() - 1)
    };
    assert!(
        world.run_until(SECOND * 60, is_noticed),
        "seed {seed}: the crash was not detected"
    );
    world.move_host(gone);
    let heir = world.add_host(Config::lan("blog/heir", free));
    world.start(heir);
    join(&mut world, heir, blog[0]);
    // The old cluster's updates must not reach the new owner.
    let tags = Tags::from([("release".to_owned(), "2".to_owned())]);
    for host in &shop[2..] {
        world.run_for(MS * 700);
        world.command(*host, |node, now| node.set_tags(now, tags.clone()).unwrap());
    }
    if seed & 16 == 0 {
        // Its snapshot still contains the old address.
        world.crash(shop[2], Crash::Process);
        world.run_for(SECOND);
        world.restart(shop[2]);
    }
    world.run_for(SECOND * 300);
    if let Some(violation) = world.observer().violation() {
        return Some(violation.rule.to_owned());
    }
    for (hosts, size) in [(&shop, shop.len() - 1), (&blog, blog.len() + 1)] {
        for host in hosts.iter().filter(|host| **host != gone) {
            assert_eq!(
                live(&world, *host),
                size,
                "seed {seed}: {} no longer lists all members of its cluster",
                world.name(*host)
            );
        }
    }
    None
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn clusters_stay_apart_when_an_address_passes_from_one_to_the_other() {
    for seed in some_seeds(60) {
        assert_eq!(reuse(seed, None), None, "seed {seed}");
    }
}

/// Exchanges state with any process at the address of a failed member.
#[derive(Debug, Clone, Copy, Default)]
struct JoinsWhoeverIsThere {
    next: Time,
}

impl Saboteur for JoinsWhoeverIsThere {
    fn meddles(&mut self, now: Time, _: ProcessId, node: &mut Node) {
        if now < self.next {
            return;
        }
        self.next = now + SECOND * 30;
        let failed = node
            .members()
            .find(|member| member.status == Status::Failed);
        if let Some(member) = failed {
            node.join(now, &[member.addr], Replay::Old).unwrap();
        }
    }
}

#[test]
fn skipping_the_name_check_is_caught() {
    for seed in 0..5 {
        let broken = reuse(seed, Some(JoinsWhoeverIsThere::default()));
        assert_eq!(
            broken.as_deref(),
            Some("clusters never merge without a join"),
            "seed {seed}"
        );
    }
}
