//! Members that the others cannot reach at their advertised address.

use std::time::Duration;

use thane_core::{Capabilities, Config, Detector, Event, Output, Replay, Time};
use thane_sim::{Crash, HostId, Observer, ProcessId, Quality, World};

/// Records every suspicion and failure that any member reports, with the member concerned.
#[derive(Debug, Default)]
struct Accusations(Vec<String>);

impl Observer for Accusations {
    fn output(&mut self, _at: Time, _process: ProcessId, output: &Output) {
        if let Output::Event(Event::Suspected(change) | Event::Failed(change)) = output {
            self.0.push(change.member.name.to_string());
        }
    }
}

type Cluster = World<Accusations>;

/// Whether a member checks that it is reachable before it suspects others.
#[derive(Clone, Copy, PartialEq)]
enum ReachCheck {
    On,
    Off,
}

fn add(world: &mut Cluster, name: &str, detector: Detector, check: ReachCheck) -> HostId {
    let mut config = Config::lan(name, world.next_addr());
    config.detector = detector;
    if check == ReachCheck::Off {
        config.abilities = Capabilities::SHORT_PINGS | Capabilities::DIGESTS;
    }
    if detector == Detector::lifeguard() {
        config.abilities = Capabilities::NONE;
    }
    world.add_host(config)
}

fn join(world: &mut Cluster, host: HostId, seed: HostId) {
    let seed = world.addr(seed);
    world.command(host, |node, now| {
        node.join(now, &[seed], Replay::Ignore).unwrap()
    });
    assert!(world.run_until(
        Duration::from_secs(5),
        |world| world.node(host).unwrap().stats().live > 1
    ));
}

fn is_unreached(world: &Cluster, host: HostId) -> bool {
    world.node(host).unwrap().is_unreached()
}

/// Joins a laptop behind NAT to three hubs, and interrupts its inbound traffic for a while. Returns
/// whether any hub was accused.
fn hubs_are_accused(seed: u64, of_hubs: Detector, of_laptop: Detector, check: ReachCheck) -> bool {
    let mut world = World::observed(seed, Quality::good(), Accusations::default());
    let hubs = ["hub1", "hub2", "hub3"].map(|name| add(&mut world, name, of_hubs, ReachCheck::On));
    world.start_as_cluster(&hubs);
    let laptop = add(&mut world, "laptop", of_laptop, check);
    world.start_behind_nat(laptop, ([192, 168, 1, 2], 7946).into());
    join(&mut world, laptop, hubs[0]);
    world.run_for(Duration::from_secs(40));
    for hub in hubs {
        world.cut_one_way(hub, laptop);
    }
    world.run_for(Duration::from_secs(30));
    world.network_mut().heal();
    world.run_for(Duration::from_secs(60));
    assert!(
        check == ReachCheck::Off || is_unreached(&world, laptop),
        "seed {seed}"
    );
    assert!(
        hubs.iter().all(|hub| !is_unreached(&world, *hub)),
        "seed {seed}"
    );
    world.observer().0.iter().any(|name| name != "laptop")
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_behind_nat_accuses_no_one() {
    for seed in 0..3 {
        for hubs in [Detector::thane(), Detector::lifeguard()] {
            for laptop in [Detector::thane(), Detector::eager(), Detector::steady()] {
                assert!(
                    !hubs_are_accused(seed, hubs, laptop, ReachCheck::On),
                    "seed {seed}, {hubs:?}, {laptop:?}"
                );
            }
            assert!(
                hubs_are_accused(seed, hubs, Detector::thane(), ReachCheck::Off),
                "seed {seed}"
            );
        }
    }
}

fn pair(seed: u64, of_seed: Detector, check: ReachCheck) -> (Cluster, [HostId; 2]) {
    let mut world = World::observed(seed, Quality::good(), Accusations::default());
    let hosts = [
        add(&mut world, "seed", of_seed, ReachCheck::On),
        add(&mut world, "newcomer", Detector::thane(), check),
    ];
    for host in hosts {
        world.start(host);
    }
    join(&mut world, hosts[1], hosts[0]);
    (world, hosts)
}

/// Crashes the seed, and returns the time until the newcomer declares it failed.
fn detection_time(world: &mut Cluster, [seed, newcomer]: [HostId; 2], crash: Crash) -> Duration {
    let crashed = world.now();
    world.crash(seed, crash);
    assert!(world.run_until(Duration::from_secs(120), |world| {
        world.node(newcomer).unwrap().stats().failed == 1
    }));
    world.now().since(crashed)
}

#[test]
fn an_ordinary_member_is_reached_promptly_and_detects_failures_as_fast_as_without_the_rule() {
    for seed in 0..20 {
        for of_seed in [Detector::thane(), Detector::lifeguard()] {
            let [with, without] = [ReachCheck::On, ReachCheck::Off].map(|check| {
                let (mut world, hosts) = pair(seed, of_seed, check);
                world.run_for(Duration::from_millis(300));
                assert!(
                    hosts.iter().all(|host| !is_unreached(&world, *host)),
                    "seed {seed}"
                );
                detection_time(&mut world, hosts, Crash::Machine)
            });
            assert!(
                with <= without,
                "seed {seed}: {with:?}, but {without:?} without the rule"
            );
        }
    }
}

#[test]
fn a_seed_that_dies_before_it_sends_a_packet_is_still_detected() {
    for (crash, limit) in [(Crash::Process, 5), (Crash::Machine, 90)] {
        let (mut world, hosts) = pair(1, Detector::thane(), ReachCheck::On);
        world.cut_one_way(hosts[0], hosts[1]);
        world.run_for(Duration::from_millis(50));
        world.network_mut().heal();
        let took = detection_time(&mut world, hosts, crash);
        assert!(took < Duration::from_secs(limit), "{crash:?}: {took:?}");
    }
}

#[test]
fn a_seed_remembers_where_an_unreachable_member_joined_from() {
    let (mut world, [seed, _]) = pair(1, Detector::thane(), ReachCheck::On);
    let container = add(&mut world, "container", Detector::thane(), ReachCheck::On);
    world.start_behind_nat(container, ([172, 17, 0, 2], 7946).into());
    join(&mut world, container, seed);
    world.run_for(Duration::from_secs(90));
    let source = |name| world.node(seed).unwrap().joined_from_elsewhere(name);
    assert_eq!(
        (source("container"), source("newcomer")),
        (Some(world.addr(container).ip()), None)
    );
}
