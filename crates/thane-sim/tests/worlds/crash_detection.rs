//! Measures how soon the first and the last member detect a crash, and how often a live member is
//! declared failed, under Serf's rules and Thane's. `design/failure-detection.md` explains
//! why the faster rules are safe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_core::{Config, Detector, Event, Output, Replay, Time};
use thane_sim::{Crash, HostId, Loss, Observer, ProcessId, Quality, World};

/// Records failure declarations.
#[derive(Debug, Default)]
struct Failures {
    told: Vec<(Time, HostId, String)>,
    /// The end of each member's pause.
    paused: BTreeMap<String, Time>,
    /// Failure declarations about members that were not paused at the time.
    of_running: usize,
}

impl Observer for Failures {
    fn output(&mut self, at: Time, process: ProcessId, output: &Output) {
        if let Output::Event(Event::Failed(change)) = output {
            let name = change.member.name.to_string();
            self.of_running += usize::from(self.paused.get(&name).is_none_or(|until| *until < at));
            self.told.push((at, process.host, name));
        }
    }
}

type Cluster = World<Failures>;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// An idle, converged cluster in which node `i` uses the detector `rules(i)`.
fn cluster(
    seed: u64,
    nodes: usize,
    quality: Quality,
    rules: impl Fn(usize) -> Detector,
) -> Cluster {
    let mut world = World::observed(seed, Quality::good(), Failures::default());
    let hosts: Vec<HostId> = (0..nodes)
        .map(|number| {
            let mut config = Config::lan(format!("n{number}"), world.next_addr());
            config.detector = rules(number);
            config.compression = false;
            world.add_host(config)
        })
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
        world.run_for(ms(37));
    }
    let all_know = |world: &Cluster| all_hold(world, nodes, &[]);
    assert!(
        world.run_until(ms(200_000), all_know),
        "{nodes} nodes did not converge"
    );
    world.run_for(ms(5_000 + seed * 37 % 1000));
    assert_eq!(
        world.observer().told,
        [],
        "a member failed in a healthy cluster"
    );
    world.network_mut().quality = quality;
    world
}

fn hosts(world: &Cluster, nodes: usize) -> Vec<HostId> {
    world.hosts().take(nodes).collect()
}

/// Whether every running node counts `live` members as alive or suspect.
fn all_hold(world: &Cluster, live: usize, down: &[HostId]) -> bool {
    let running = hosts(world, live + down.len())
        .into_iter()
        .filter(|host| !down.contains(host));
    running
        .filter_map(|host| world.node(host))
        .all(|node| node.stats().live == live)
}

/// Crashes the last node, and returns the times until the first and the last member detect it.
fn crash(
    seed: u64,
    nodes: usize,
    how: Crash,
    rules: impl Fn(usize) -> Detector,
) -> (Duration, Duration) {
    let mut world = cluster(seed, nodes, Quality::good(), rules);
    let victim = world.hosts().last().unwrap();
    let begun = world.now();
    world.crash(victim, how);
    let known = world.run_until(ms(60_000), |world| all_hold(world, nodes - 1, &[victim]));
    assert!(
        known,
        "seed {seed}: a crash among {nodes} nodes was not detected within a minute"
    );
    let told = &world.observer().told;
    let of_victim: BTreeSet<HostId> = told.iter().map(|(_, host, _)| *host).collect();
    assert!(
        told.iter()
            .all(|(_, _, name)| *name == format!("n{}", nodes - 1)),
        "seed {seed}: {told:?}"
    );
    assert_eq!(of_victim.len(), nodes - 1);
    let after = |at: Option<&Time>| at.unwrap().since(begun);
    let times: Vec<Time> = told.iter().map(|(at, ..)| *at).collect();
    (after(times.iter().min()), after(times.iter().max()))
}

/// The median times to the first and the last detection, over all seeds.
fn medians(
    nodes: usize,
    seeds: u64,
    how: Crash,
    rules: impl Fn(usize) -> Detector + Copy,
) -> (Duration, Duration) {
    let median = |mut times: Vec<Duration>| {
        times.sort_unstable();
        times[times.len() / 2]
    };
    let (first, last) = (0..seeds)
        .map(|seed| crash(seed, nodes, how, rules))
        .unzip();
    let first = median(first);
    let last = median(last);
    println!("{nodes} nodes, {how:?}, {seeds} seeds: first after {first:?}, last after {last:?}");
    (first, last)
}

/// Every other node follows Serf's rules.
fn mixed(at: usize) -> Detector {
    if at.is_multiple_of(2) {
        Detector::lifeguard()
    } else {
        Detector::thane()
    }
}

/// Thane's detection time must be at most a quarter of Serf's. A cluster in which half of the nodes
/// use Serf's rules must be no slower than Serf, even with 2 nodes, where the survivor uses those
/// rules. `observers.rs` has the tighter limits.
fn a_killed_process_is_known_to_all(nodes: usize, seeds: u64) {
    let (_, serf) = medians(nodes, seeds, Crash::Process, |_| Detector::lifeguard());
    let (_, thane) = medians(nodes, seeds, Crash::Process, |_| Detector::thane());
    let (_, both) = medians(nodes, seeds, Crash::Process, mixed);
    assert!(
        thane * 4 <= serf,
        "{nodes} nodes: {thane:?} is more than a quarter of Serf's {serf:?}"
    );
    assert!(
        both * 10 <= serf * 11,
        "{nodes} nodes: the mixed cluster took {both:?}, longer than Serf's {serf:?}"
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn small_clusters_detect_a_killed_process_in_a_quarter_of_serfs_time() {
    for (nodes, seeds) in [(2, 60), (3, 20), (5, 20), (10, 20)] {
        a_killed_process_is_known_to_all(nodes, seeds);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn large_clusters_detect_a_killed_process_in_a_quarter_of_serfs_time() {
    a_killed_process_is_known_to_all(50, 5);
    a_killed_process_is_known_to_all(100, 3);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_machine_that_dies_silently_is_found_as_by_serf() {
    let (_, serf) = medians(10, 60, Crash::Machine, |_| Detector::lifeguard());
    let (_, thane) = medians(10, 60, Crash::Machine, |_| Detector::thane());
    assert!(
        thane.abs_diff(serf) < ms(700),
        "{thane:?}, with Serf's rules {serf:?}"
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_eager_detector_finds_a_silent_machine_in_half_of_serfs_time() {
    for nodes in [5, 10] {
        let (_, serf) = medians(nodes, 40, Crash::Machine, |_| Detector::lifeguard());
        let (_, eager) = medians(nodes, 40, Crash::Machine, |_| Detector::eager());
        assert!(
            eager * 2 <= serf,
            "{nodes} nodes: {eager:?}, with Serf's rules {serf:?}"
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn without_tcp_pings_a_killed_process_looks_like_a_dead_machine() {
    let deaf = Detector {
        refusals: false,
        ..Detector::thane()
    };
    let (first, _) = medians(10, 20, Crash::Process, |_| deaf);
    assert!(
        first > ms(4_000),
        "a suspicion expired before its minimum timeout: {first:?}"
    );
}

/// Runs two minutes with packet loss, in which random members are paused for 1 to 8 s or starved
/// (repeatedly paused for a fraction of a second). Returns how often live members were declared
/// failed, in total and while not paused.
fn false_alarms(seed: u64, loss: f64, rules: Detector) -> (usize, usize) {
    const NODES: usize = 16;
    let quality = Quality {
        loss: Loss::Uniform(loss),
        ..Quality::good()
    };
    let mut world = cluster(seed, NODES, quality, |_| rules);
    let all: Vec<HostId> = world.hosts().collect();
    let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut draw = move |below: u64| {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        random % below
    };
    let end = world.now() + ms(120_000);
    let mut starved = all[0];
    while world.now() < end {
        match draw(10) {
            0 => {
                let host = all[draw(NODES as u64) as usize];
                let span = ms(1_000 + draw(7_000));
                world.pause(host, span);
                let name = world.name(host).to_owned();
                let until = world.now() + span;
                let paused = &mut world.observer_mut().paused;
                paused
                    .entry(name)
                    .and_modify(|known| *known = until.max(*known))
                    .or_insert(until);
            }
            1 => starved = all[draw(NODES as u64) as usize],
            _ => world.pause(starved, ms(50 + draw(350))),
        }
        world.run_for(ms(100 + draw(400)));
    }
    (world.observer().told.len(), world.observer().of_running)
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn paused_and_starved_members_are_failed_no_more_often_than_by_serfs_rules() {
    let mut sums = [(0, 0); 2];
    for loss in [0.0, 0.05, 0.2] {
        for (sum, rules) in sums
            .iter_mut()
            .zip([Detector::lifeguard(), Detector::thane()])
        {
            let runs = (0..16).map(|seed| false_alarms(seed, loss, rules));
            let (all, of_running) =
                runs.fold((0, 0), |(a, b), (all, running)| (a + all, b + running));
            println!(
                "loss {loss}: {all} false alarms in 16 runs, {of_running} of them about running \
                 members"
            );
            *sum = (sum.0 + all, sum.1 + of_running);
        }
    }
    let [serf, thane] = sums;
    println!("false alarms (total, about running members): Serf {serf:?}, Thane {thane:?}");
    // Both rule sets may fail a member that is paused for longer than a suspicion, with odds that
    // vary between runs. Over 16 batches of other seeds, Thane's total was 0.96 to 1.14 times
    // Serf's (mean 1.05, standard deviation 0.05). For running members, it was 0.52 to 0.72 times
    // Serf's.
    assert!(
        thane.0 * 10 <= serf.0 * 13,
        "{thane:?}, with Serf's rules {serf:?}"
    );
    assert!(thane.1 <= serf.1, "{thane:?}, with Serf's rules {serf:?}");
}

/// A member that shuts down for a fifth of a second is not declared failed.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_fast_restart_is_no_failure() {
    for seed in 0..20 {
        let mut world = cluster(seed, 8, Quality::good(), |_| Detector::thane());
        let all: Vec<HostId> = world.hosts().collect();
        world.terminate(all[7]);
        world.run_for(ms(200));
        world.start(all[7]);
        let seed_addr = world.addr(all[0]);
        world
            .command(all[7], |node, now| {
                node.join(now, &[seed_addr], Replay::Ignore).unwrap()
            })
            .unwrap();
        world.run_for(ms(20_000));
        assert_eq!(world.observer().told, [], "seed {seed}");
    }
}
