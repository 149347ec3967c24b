//! One list of seeds makes one cluster, and a reused address does not.

use std::collections::BTreeMap;
use std::time::Duration;

use thane_core::{Config, Output, Replay, Status, Time};
use thane_sim::{Crash, HostId, Observer, ProcessId, Quality, World};

const SECOND: Duration = Duration::from_secs(1);
const RUNS: u64 = 8;

#[derive(Debug, Default)]
struct Lookups {
    waiting: Vec<HostId>,
    total: usize,
}

impl Observer for Lookups {
    fn output(&mut self, _: Time, process: ProcessId, output: &Output) {
        if matches!(output, Output::LookUpSeeds) {
            self.waiting.push(process.host);
            self.total += 1;
        }
    }
}

/// A world in which the test plays the name server.
struct Site {
    world: World<Lookups>,
    lists: BTreeMap<HostId, Vec<HostId>>,
}

impl Site {
    fn new(seed: u64) -> Self {
        Self {
            world: World::observed(seed, Quality::good(), Lookups::default()),
            lists: BTreeMap::new(),
        }
    }

    fn add(&mut self, name: &str, count: usize) -> Vec<HostId> {
        let world = &mut self.world;
        (0..count)
            .map(|number| {
                world.add_host(Config::lan(format!("{name}-{number}"), world.next_addr()))
            })
            .collect()
    }

    fn set_seeds(&mut self, hosts: &[HostId], seeds: &[HostId]) {
        self.lists
            .extend(hosts.iter().map(|host| (*host, seeds.to_vec())));
    }

    fn start(&mut self, hosts: &[HostId], seeds: &[HostId]) {
        self.set_seeds(hosts, seeds);
        for host in hosts {
            self.world.start(*host);
        }
        for host in hosts {
            self.world
                .command(*host, |node, now| node.seeds_changed(now, seeds.len()));
        }
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 10 {
            for host in std::mem::take(&mut self.world.observer_mut().waiting) {
                let addrs: Vec<_> = self.lists[&host]
                    .iter()
                    .map(|seed| self.world.addr(*seed))
                    .collect();
                self.world
                    .command(host, |node, now| node.handle_seeds_looked_up(now, &addrs));
            }
            self.world.run_for(SECOND / 10);
        }
    }

    #[track_caller]
    fn assert_cluster(&self, hosts: &[HostId]) {
        for host in hosts {
            let live = self.world.node(*host).unwrap().stats().live;
            assert_eq!(
                live,
                hosts.len(),
                "seed {}: at {}",
                self.world.seed(),
                self.world.name(*host)
            );
        }
    }

    /// Does what `thane doctor` does, and returns the reasons.
    fn foreign_seeds(&mut self, host: HostId) -> Vec<String> {
        self.world.command(host, thane_core::Node::visit_seeds);
        self.run(2);
        self.world
            .node(host)
            .unwrap()
            .foreign_seeds()
            .into_iter()
            .map(|(_, reason)| reason)
            .collect()
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn racks_merge_when_their_link_comes_up_late() {
    for seed in 0..RUNS {
        let mut site = Site::new(seed);
        let left = site.add("left", 2 + seed as usize);
        let right = site.add("right", 2 + seed as usize % 3);
        let all = [&left[..], &right].concat();
        site.world.partition(&left);
        site.start(&all, &[left[0], left[1], right[0], right[1]]);
        site.run(60 + 100 * seed as u32);
        site.assert_cluster(&left);
        site.world.network_mut().heal();
        site.run(90);
        site.assert_cluster(&all);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn groups_merge_when_a_name_becomes_complete() {
    for seed in 0..RUNS {
        let mut site = Site::new(seed);
        let left = site.add("left", 3);
        let right = site.add("right", 3);
        site.start(&left, &left[..1]);
        site.start(&right, &right[..1]);
        site.run(100);
        site.assert_cluster(&left);
        let all = [&left[..], &right].concat();
        site.set_seeds(&all, &[left[0], right[0]]);
        site.run(90);
        site.assert_cluster(&all);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn workers_find_the_seeds_that_replace_theirs() {
    for seed in 0..RUNS {
        let mut site = Site::new(seed);
        let old = site.add("old", 2);
        let workers = site.add("worker", 2 + 3 * seed as usize);
        let new = site.add("new", 2);
        site.start(&[&old[..], &workers].concat(), &old);
        site.run(30);
        for host in old {
            site.world.crash(host, Crash::Machine);
        }
        site.run(200 * (seed as u32 % 2));
        site.set_seeds(&workers, &new);
        site.start(&new, &new);
        site.run(120);
        site.assert_cluster(&[workers, new].concat());
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_seed_address_that_another_cluster_has_taken_is_reported_and_not_merged() {
    for seed in 0..RUNS * 2 {
        let mut site = Site::new(seed);
        let production = site.add("production", 5);
        let staging = site.add("staging", 3);
        site.start(&production, &production[..2]);
        site.run(30);
        let gone = if seed & 1 == 0 { 1 } else { 2 };
        for host in &production[..gone] {
            site.world.crash(*host, Crash::Machine);
        }
        site.run(60);
        site.world.reuse_address(production[0], staging[0]);
        site.set_seeds(&production, &[staging[0], production[1]]);
        // The other cluster's seeds may include the reused address, and its first member may have
        // none.
        let theirs = if seed & 2 == 0 {
            &staging[..2]
        } else {
            &staging[1..]
        };
        site.start(&staging[1..], theirs);
        site.start(&staging[..1], theirs);
        site.run(600);
        site.assert_cluster(&production[gone..]);
        site.assert_cluster(&staging);
        let reasons = site.foreign_seeds(production[4]);
        assert!(
            matches!(&reasons[..], [reason] if reason.contains("other seeds")),
            "seed {seed}: {reasons:?}"
        );
        assert_eq!(site.foreign_seeds(staging[1]), [""; 0]);
    }
}

#[test]
fn the_only_seed_address_may_be_reused_too() {
    let mut site = Site::new(1);
    let production = site.add("production", 3);
    let staging = site.add("staging", 2);
    site.start(&production, &production[..1]);
    site.run(30);
    site.world.crash(production[0], Crash::Machine);
    site.run(60);
    site.world.reuse_address(production[0], staging[0]);
    site.set_seeds(&production, &staging[..1]);
    site.start(&staging, &staging);
    site.run(300);
    site.assert_cluster(&staging);
}

#[test]
fn a_seed_that_has_left_is_not_pulled_back() {
    let mut site = Site::new(1);
    let hosts = site.add("n", 4);
    site.start(&hosts, &hosts[..2]);
    site.run(30);
    site.world.leave(hosts[0]);
    site.run(30);
    site.start(&hosts[..1], &[]);
    site.run(600);
    site.assert_cluster(&hosts[..1]);
    assert_eq!(
        site.world
            .node(hosts[2])
            .unwrap()
            .member("n-0")
            .unwrap()
            .status,
        Status::Left
    );
    assert!(site.foreign_seeds(hosts[2])[0].contains("has left"));
}

#[test]
fn a_seed_that_is_about_to_join_does_not_count_as_another_cluster() {
    // Serf members and agents without layers do not announce their first join.
    for announces_join in [true, false] {
        let mut site = Site::new(1);
        let early = site.add("early", 2);
        let late = site.world.add_host(Config {
            kv: true,
            ..Config::lan("late", site.world.next_addr())
        });
        let all = [early[0], early[1], late];
        site.start(&early, &all);
        site.run(5);
        site.world.start(late);
        if announces_join {
            site.world.command(late, |node, now| {
                node.handle(
                    now,
                    thane_core::Input::ExpectJoin {
                        timeout_ms: 120_000,
                    },
                )
            });
        }
        site.run(60);
        let reasons = site.foreign_seeds(early[0]);
        assert_eq!(reasons.is_empty(), announces_join, "{reasons:?}");

        let seed = site.world.addr(early[1]);
        site.world.command(late, |node, now| {
            node.join(now, &[seed], Replay::Ignore).unwrap()
        });
        site.run(5);
        site.assert_cluster(&all);
        for host in early {
            assert_eq!(site.foreign_seeds(host), [""; 0]);
            let counters = site.world.node(host).unwrap().counters();
            assert_eq!(counters.reconnects_refused, 0);
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_rate_of_lookups_does_not_grow_with_the_cluster() {
    for size in [3, 60] {
        let mut site = Site::new(1);
        let hosts = site.add("n", size);
        site.start(&hosts, &hosts[..1]);
        site.run(60);
        let lookups_in_ten_minutes = |site: &mut Site| {
            site.world.observer_mut().total = 0;
            site.run(600);
            site.world.observer().total
        };
        let healthy = lookups_in_ten_minutes(&mut site);
        assert!((15..=45).contains(&healthy), "{size} members: {healthy}");
        site.world.crash(hosts[0], Crash::Machine);
        let without_seeds = lookups_in_ten_minutes(&mut site);
        assert!(without_seeds <= 300, "{size} members: {without_seeds}");
    }
}
