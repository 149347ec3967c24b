//! Hosts that are re-created at a new address, and hosts that share a name, over many seeds.
//!
//! To repeat a run, set `THANE_SIM_BASE` to the number that it printed.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher as _, Hasher as _};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::{Config, Output, Replay, State, Status, Time};
use thane_sim::sweep::seeds;
use thane_sim::{Crash, HostId, ProcessId, Quality, Saboteur, World};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// Maximum time for all members to find a member that has moved.
const BACK_WITHIN: Duration = Duration::from_secs(5);
/// The limit for a member that has been reaped everywhere. It joins as a newcomer, so a peer that
/// misses the gossip learns of it only in the next state exchange.
const NEW_WITHIN: Duration = Duration::from_secs(40);

/// Fresh random seeds, unless `THANE_SIM_BASE` is set.
fn some_seeds(count: usize) -> Vec<u64> {
    let given = std::env::var("THANE_SIM_BASE")
        .ok()
        .map(|text| text.parse().unwrap());
    let base = given.unwrap_or_else(|| RandomState::new().build_hasher().finish() >> 24);
    println!("seeds from THANE_SIM_BASE={base}");
    seeds(base, count)
}

fn join(world: &mut World, host: HostId, seed: HostId) {
    let to = world.addr(seed);
    world
        .command(host, |node, now| {
            node.join(now, &[to], Replay::Ignore).unwrap()
        })
        .unwrap();
}

/// A cluster of 3 to 18 members that know each other.
fn cluster(seed: u64) -> (World, Vec<HostId>) {
    let mut world = World::new(seed, Quality::good());
    let hosts: Vec<HostId> = (0..3 + seed as usize % 16)
        .map(|number| {
            // The planted bug inspects outgoing packets.
            let config = Config::lan(format!("n{number}"), world.next_addr());
            world.add_host(Config {
                compression: false,
                ..config
            })
        })
        .collect();
    for host in &hosts {
        world.start(*host);
        if *host != hosts[0] {
            join(&mut world, *host, hosts[0]);
        }
    }
    let count = hosts.len();
    let formed = world.run_until(SECOND * 180, |world| {
        hosts
            .iter()
            .all(|host| world.node(*host).unwrap().stats().live == count)
    });
    assert!(formed, "seed {seed}: the cluster did not form");
    (world, hosts)
}

/// Whether all running members list the member as alive at its current address.
fn is_found(world: &World, moved: HostId) -> bool {
    let name = world.name(moved);
    let at = world.addr(moved);
    world
        .hosts()
        .filter_map(|host| world.node(host))
        .all(|node| {
            node.member(name)
                .is_some_and(|member| member.status == Status::Alive && member.addr == at)
        })
}

/// Crashes the second host and re-creates it at a new address, before or after the crash is
/// detected. Returns the time until it was found, or what went wrong.
fn recreate(seed: u64, bug: Option<fn() -> Box<dyn Saboteur>>) -> Result<Duration, String> {
    let (mut world, hosts) = cluster(seed);
    let moved = hosts[1];
    let crash = if seed & 32 == 0 {
        Crash::Process
    } else {
        Crash::Machine
    };
    world.crash(moved, crash);
    let pause = if seed & 64 == 0 {
        MS * (100 + seed as u32 % 800)
    } else {
        SECOND * (2 + seed as u32 % 40)
    };
    world.run_for(pause);
    let is_forgotten = world
        .hosts()
        .filter_map(|host| world.node(host)?.member(world.name(moved)))
        .all(|member| member.state == State::Forgotten);
    let within = if is_forgotten {
        NEW_WITHIN
    } else {
        BACK_WITHIN
    };
    world.move_host(moved);
    if let Some(bug) = bug {
        world.sabotage(moved, Boxed(bug()));
    }
    world.start(moved);
    join(&mut world, moved, hosts[0]);
    let from = world.now();
    let what = format!(
        "seed {seed}: {} hosts, {crash:?}, re-created after {pause:?}",
        hosts.len()
    );
    if !world.run_until(within, |world| is_found(world, moved)) {
        return Err(format!("{what}: the new address was not found in time"));
    }
    let took = world.now().since(from);
    world.run_for(SECOND * 60);
    if world.hosts().any(|host| world.node(host).is_none()) {
        return Err(format!("{what}: a member has stopped"));
    }
    if !hosts.iter().all(|host| is_found(&world, *host)) {
        return Err(format!("{what}: a member was lost later"));
    }
    Ok(took)
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_recreated_at_a_new_address_is_found_within_seconds() {
    let results: Vec<Result<Duration, String>> = some_seeds(200)
        .into_iter()
        .map(|seed| recreate(seed, None))
        .collect();
    let wrong: Vec<&String> = results
        .iter()
        .filter_map(|result| result.as_ref().err())
        .collect();
    assert!(
        wrong.is_empty(),
        "{} of {}: {wrong:#?}",
        wrong.len(),
        results.len()
    );
    let mut took: Vec<Duration> = results.into_iter().flatten().collect();
    took.sort_unstable();
    println!(
        "found after {:?} (median), {:?} (maximum)",
        took[took.len() / 2],
        took.last().unwrap()
    );
}

#[derive(Debug)]
struct Boxed(Box<dyn Saboteur>);

impl Saboteur for Boxed {
    fn puts_out(&mut self, at: Time, process: ProcessId, output: Output) -> Vec<Output> {
        self.0.puts_out(at, process, output)
    }
}

/// Announces itself without the leave message that frees its name.
#[derive(Debug)]
struct Rude;

impl Saboteur for Rude {
    fn puts_out(&mut self, _: Time, _: ProcessId, output: Output) -> Vec<Output> {
        // `From` is the first field of a leave message, and never of an announcement.
        let says_goodbye = |bytes: &[u8]| bytes.windows(6).any(|part| part == b"\x83\xa4From");
        match &output {
            Output::Send { packet, .. } if says_goodbye(packet) => Vec::new(),
            Output::Write { bytes, .. } if left_in(bytes) => Vec::new(),
            _ => vec![output],
        }
    }
}

/// Whether an encoded member list contains a member that has left.
fn left_in(bytes: &Bytes) -> bool {
    bytes.windows(7).any(|part| part == b"\xa5State\x03")
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_that_does_not_free_its_name_is_caught() {
    // With these seeds, it returns to a cluster of 18 before its crash is detected, so only the
    // leave message can help.
    let seeds = (0..20).map(|n| 128 * n + 15);
    let wrong = seeds
        .filter(|seed| recreate(*seed, Some(|| Box::new(Rude))).is_err())
        .count();
    assert!(wrong > 10, "only {wrong} of 20 runs caught the planted bug");
}

/// If two live hosts share a name, one stays and the other stops, without disturbing the rest of
/// the cluster.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn one_of_two_members_with_the_same_name_survives() {
    for seed in some_seeds(150) {
        let (mut world, hosts) = cluster(seed);
        let at: SocketAddr = world.next_addr();
        let twin = world.add_host(Config::lan("n1", at));
        world.start(twin);
        join(&mut world, twin, hosts[0]);
        if seed & 32 == 0 {
            // The original holder of the name is paused at that moment.
            world.pause(hosts[1], MS * (seed as u32 % 6_000));
        }
        let ended = world.run_until(SECOND * 60, |world| {
            [hosts[1], twin]
                .iter()
                .filter(|host| world.node(**host).is_some())
                .count()
                == 1
        });
        assert!(
            ended,
            "seed {seed}: exactly one of the two must keep running"
        );
        world.run_for(SECOND * 60);
        let stays = if world.node(twin).is_some() {
            twin
        } else {
            hosts[1]
        };
        assert!(
            world.node(stays).is_some(),
            "seed {seed}: both have stopped"
        );
        assert!(
            seed & 32 == 0 || stays == hosts[1],
            "seed {seed}: the original holder of the name was stopped"
        );
        for host in hosts
            .iter()
            .filter(|host| **host != hosts[1])
            .chain([&stays])
        {
            assert!(
                is_found(&world, *host),
                "seed {seed}: {} is not known to all",
                world.name(*host)
            );
        }
    }
}
