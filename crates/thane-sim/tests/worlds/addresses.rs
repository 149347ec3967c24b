//! Addresses that change while a member runs, or that pass to a member with the same name in
//! another cluster.

use std::net::SocketAddr;
use std::time::Duration;

use thane_core::{Capabilities, Config, Node, Output, Prune, Replay, Status, Tags, Time};
use thane_sim::check::Watch;
use thane_sim::{Crash, HostId, ProcessId, Quality, Saboteur, World};

const SECOND: Duration = Duration::from_secs(1);
const MERGED: &str = "clusters never merge without a join";
/// The capabilities of a member that checks only the name before it reconnects.
const UNGUARDED: Capabilities = Capabilities::SHORT_PINGS;

type Cluster = World<Watch>;

fn world(seed: u64) -> Cluster {
    World::observed(seed, Quality::good(), Watch::default())
}

fn add(world: &mut Cluster, cluster: &str, name: &str, abilities: Capabilities) -> HostId {
    let host = world.add_host(Config {
        tags: Tags::from([("cluster".to_owned(), cluster.to_owned())]),
        reconnect_interval: SECOND * 3,
        reconnect_timeout: SECOND * 120,
        abilities,
        ..Config::lan(name, world.next_addr())
    });
    world.add_disk(host, false);
    world.start(host);
    host
}

fn form(
    world: &mut Cluster,
    cluster: &str,
    names: &[&str],
    abilities: Capabilities,
) -> Vec<HostId> {
    let hosts: Vec<HostId> = names
        .iter()
        .map(|name| add(world, cluster, name, abilities))
        .collect();
    for host in &hosts[1..] {
        join(world, *host, hosts[0]);
    }
    assert!(world.run_until(SECOND * 60, |world| agree(world, &hosts)));
    // Let the snapshots reach the disks.
    world.run_for(SECOND * 2);
    hosts
}

fn join(world: &mut Cluster, host: HostId, seed: HostId) {
    let to = world.addr(seed);
    world
        .command(host, |node, now| {
            node.join(now, &[to], Replay::Ignore).unwrap()
        })
        .unwrap();
}

/// Whether these hosts list each other as alive at their current addresses, and list no other
/// member as alive.
fn agree(world: &Cluster, hosts: &[HostId]) -> bool {
    let mut expected: Vec<SocketAddr> = hosts.iter().map(|host| world.addr(*host)).collect();
    expected.sort_unstable();
    hosts.iter().all(|host| {
        let members = world.node(*host).into_iter().flat_map(Node::members);
        let mut alive: Vec<_> = members
            .filter(|it| it.status == Status::Alive)
            .map(|it| it.addr)
            .collect();
        alive.sort_unstable();
        alive == expected
    })
}

fn refusals(world: &Cluster, hosts: &[HostId]) -> u64 {
    hosts
        .iter()
        .map(|host| world.node(*host).unwrap().counters().reconnects_refused)
        .sum()
}

/// The way in which a member of `staging` comes to have an address of `prod`.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Reuse {
    Restart,
    RestartWithoutDisk,
    WhileRunning,
    /// The former owner has been reaped.
    AfterReaping,
    /// A member of `prod` restarts, and finds the address in its snapshot.
    InSnapshot,
    /// The addresses of two members are reused.
    Twice,
    /// The rest of `staging` is down, so the new owner is alone.
    Alone,
}

/// Reuses the address of the last member of `prod`. Returns the violated rule, if any.
fn reuse(
    seed: u64,
    how: Reuse,
    names: [&[&str]; 2],
    abilities: [Capabilities; 2],
) -> Option<&'static str> {
    let mut world = world(seed);
    let mut prod = form(&mut world, "prod", names[0], abilities[0]);
    let mut staging = form(&mut world, "staging", names[1], abilities[1]);
    let gone = prod.split_off(prod.len() - if how == Reuse::Twice { 2 } else { 1 });
    let heirs = staging[staging.len() - gone.len()..].to_vec();
    for host in &gone {
        world.crash(*host, Crash::Machine);
    }
    assert!(world.run_until(SECOND * 60, |world| agree(world, &prod)));
    world.run_for(SECOND * if how == Reuse::AfterReaping { 150 } else { 2 });
    if how == Reuse::Alone {
        for host in staging.drain(..staging.len() - 1) {
            world.crash(host, Crash::Machine);
        }
    }
    for (owner, heir) in gone.into_iter().zip(heirs) {
        if how == Reuse::WhileRunning {
            world.reuse_address(owner, heir);
            continue;
        }
        world.crash(heir, Crash::Process);
        world.reuse_address(owner, heir);
        if how == Reuse::RestartWithoutDisk {
            world.start(heir);
            join(&mut world, heir, staging[0]);
        } else {
            world.restart(heir);
        }
    }
    if how == Reuse::InSnapshot {
        world.crash(prod[0], Crash::Process);
        world.restart(prod[0]);
    }
    world.run_for(SECOND * 60);
    if let Some(violation) = world.observer().violation() {
        return Some(violation.rule);
    }
    assert!(
        agree(&world, &prod) && agree(&world, &staging),
        "seed {seed}, {how:?}, {names:?}"
    );
    assert!(
        how == Reuse::Alone || refusals(&world, &prod) > 0,
        "seed {seed}, {how:?}, {names:?}"
    );
    None
}

const SAME: &[&str] = &["db-0", "db-1", "db-2"];

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn clusters_with_the_same_names_stay_apart_when_an_address_is_reused() {
    use Reuse::{
        AfterReaping, Alone, InSnapshot, Restart, RestartWithoutDisk, Twice, WhileRunning,
    };
    for (how, seed) in [
        Restart,
        RestartWithoutDisk,
        WhileRunning,
        AfterReaping,
        InSnapshot,
        Twice,
        Alone,
    ]
    .into_iter()
    .zip(0..)
    {
        assert_eq!(
            reuse(seed, how, [SAME; 2], [Capabilities::CORE; 2]),
            None,
            "{how:?}"
        );
    }
}

#[test]
fn one_common_name_or_an_older_peer_does_not_merge_clusters() {
    let guarded = [Capabilities::CORE; 2];
    assert_eq!(
        reuse(
            1,
            Reuse::Restart,
            [&["a", "b", "db"], &["x", "y", "db"]],
            guarded
        ),
        None
    );
    assert_eq!(reuse(2, Reuse::Restart, [&SAME[..2]; 2], guarded), None);
    assert_eq!(
        reuse(
            3,
            Reuse::Restart,
            [SAME; 2],
            [Capabilities::CORE, UNGUARDED]
        ),
        None
    );
}

#[test]
fn a_reconnection_that_checks_only_the_name_is_caught() {
    for (how, seed) in [Reuse::Restart, Reuse::AfterReaping, Reuse::Alone]
        .into_iter()
        .zip(0..)
    {
        assert_eq!(
            reuse(seed, how, [SAME; 2], [UNGUARDED; 2]),
            Some(MERGED),
            "{how:?}"
        );
    }
}

#[test]
fn a_restarted_member_that_knows_no_one_is_found_again() {
    let mut world = world(1);
    let mut hosts = form(&mut world, "prod", SAME, Capabilities::CORE);
    world.crash(hosts[2], Crash::Machine);
    world.run_for(SECOND * 45);
    world.start(hosts[2]);
    assert!(world.run_until(SECOND * 60, |world| agree(world, &hosts)));

    // The seed is found even if a new member reaches it first.
    world.crash(hosts[0], Crash::Machine);
    world.run_for(SECOND * 45);
    world.start(hosts[0]);
    let newcomer = add(&mut world, "prod", "web", Capabilities::CORE);
    join(&mut world, newcomer, hosts[0]);
    hosts.push(newcomer);
    assert!(world.run_until(SECOND * 120, |world| agree(world, &hosts)));
}

#[test]
fn a_partition_heals_after_each_side_has_replaced_members() {
    for (length, seed) in [(45, 1), (200, 2)] {
        let mut world = world(seed);
        let old = form(
            &mut world,
            "prod",
            &["a", "b", "x", "y"],
            Capabilities::CORE,
        );
        let new = ["c", "z"].map(|name| add(&mut world, "prod", name, Capabilities::CORE));
        world.partition(&[old[2], old[3], new[1]]);
        world.run_for(SECOND * 40);
        for (newcomer, stays, goes) in [(new[0], old[1], old[0]), (new[1], old[2], old[3])] {
            world.crash(goes, Crash::Machine);
            join(&mut world, newcomer, stays);
        }
        world.run_for(SECOND * length);
        world.network_mut().heal();
        let hosts = [old[1], old[2], new[0], new[1]];
        assert!(
            world.run_until(SECOND * 300, |world| agree(world, &hosts)),
            "after {length} s"
        );
        assert_eq!(refusals(&world, &hosts), 0);
    }
}

#[test]
fn removing_the_members_of_the_previous_run_ends_the_search() {
    let mut world = world(1);
    let hosts = form(&mut world, "prod", &["a", "b"], Capabilities::CORE);
    world.crash(hosts[0], Crash::Process);
    world.crash(hosts[1], Crash::Process);
    world.restart(hosts[0]);
    world.run_for(SECOND * 5);
    let sought = |world: &Cluster| world.node(hosts[0]).unwrap().to_restore().alive.len() - 1;
    assert_eq!(sought(&world), 1);
    world.command(hosts[0], |node, now| {
        node.force_leave(now, "b", Prune::Keep).unwrap()
    });
    assert_eq!(sought(&world), 0);
}

/// Changes the address of a running member after it was offline for `gap`. Returns whether all
/// members had the new address within five seconds.
fn is_followed(seed: u64, gap: Duration, of_others: Capabilities, bug: Option<KeepsQuiet>) -> bool {
    let mut world = world(seed);
    let mut hosts = form(&mut world, "prod", &SAME[..=seed as usize % 3], of_others);
    let device = add(&mut world, "prod", "device", Capabilities::CORE);
    join(&mut world, device, hosts[0]);
    hosts.push(device);
    world.run_for(SECOND * 5);
    world.partition(&[device]);
    world.run_for(gap);
    world.network_mut().heal();
    if let Some(bug) = bug {
        world.sabotage(device, bug);
    }
    world.change_address(device);
    let is_followed = world.run_until(SECOND * 5, |world| agree(world, &hosts));
    world.run_for(SECOND * 60);
    assert_eq!(
        world.observer().violation(),
        None,
        "seed {seed}, after {gap:?}"
    );
    is_followed && agree(&world, &hosts)
}

#[test]
fn two_members_that_move_before_and_during_a_partition_meet_again() {
    for seed in 0..8 {
        let mut world = world(seed);
        let hosts = form(&mut world, "prod", &SAME[..2], Capabilities::CORE);
        world.change_address(hosts[1]);
        world.run_for(SECOND);
        world.partition(&hosts[..1]);
        world.run_for(SECOND * 30);
        world.change_address(hosts[0]);
        world.network_mut().heal();
        assert!(
            world.run_until(SECOND * 60, |world| agree(world, &hosts)),
            "seed {seed}"
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_running_member_announces_its_new_address() {
    for (gap, seed) in [0, 0, 0, 2, 3, 5, 8, 20, 60, 200].into_iter().zip(0..) {
        for of_others in [Capabilities::CORE, Capabilities::NONE] {
            assert!(
                is_followed(seed, SECOND * gap, of_others, None),
                "seed {seed}, after {gap} s, {of_others:?}"
            );
        }
    }
}

/// Drops everything that would tell the other members about the new address.
#[derive(Debug)]
struct KeepsQuiet;

impl Saboteur for KeepsQuiet {
    fn puts_out(&mut self, _: Time, _: ProcessId, output: Output) -> Vec<Output> {
        if matches!(output, Output::Send { .. } | Output::Write { .. }) {
            Vec::new()
        } else {
            vec![output]
        }
    }
}

#[test]
fn a_member_that_does_not_announce_its_new_address_is_caught() {
    assert!(!is_followed(
        1,
        Duration::ZERO,
        Capabilities::CORE,
        Some(KeepsQuiet)
    ));
}
