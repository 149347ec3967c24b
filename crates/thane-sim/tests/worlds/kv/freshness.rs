//! A replica is loading until it has every key, and stale while it is cut off.

use std::time::Duration;

use thane_core::cluster_log::LogCommand;
use thane_core::kv::command::{Action, Edit, KvCommand};
use thane_core::topics::authority::{Card, Request};
use thane_core::topics::command::TopicCommand;
use thane_core::{Capabilities, Config, Freshness, Input, Replay};
use thane_sim::check::contents;
use thane_sim::{Crash, HostId, Quality, World};

use super::{Cluster, edit, put};

const KEYS: usize = 400;
const MINUTE: Duration = Duration::from_secs(60);

fn freshness(world: &World, host: HostId) -> Freshness {
    world
        .store(host)
        .unwrap()
        .freshness(world.node(host).unwrap().now())
}

fn all_current(world: &World, hosts: &[HostId]) -> bool {
    hosts
        .iter()
        .all(|host| freshness(world, *host) == Freshness::Current)
}

/// Starts a member as the agent does with `-join`, without joining yet.
fn newcomer(world: &mut World, name: &str) -> HostId {
    let config = Config::lan(name, world.next_addr());
    let host = world.add_host(Config { kv: true, ..config });
    world.start(host);
    expect_join(world, host);
    host
}

fn expect_join(world: &mut World, host: HostId) {
    world.command(host, |node, now| {
        node.handle(now, Input::ExpectJoin { timeout_ms: 15_000 })
    });
}

fn join(world: &mut World, host: HostId, seeds: &[HostId]) {
    let seeds: Vec<_> = seeds.iter().map(|seed| world.addr(*seed)).collect();
    world.command(host, |node, now| {
        node.join(now, &seeds, Replay::Ignore).unwrap()
    });
}

/// One member with enough data that a copy takes several round trips.
fn founder(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, Quality::good(), &[false]);
    assert_eq!(
        freshness(&cluster.world, cluster.hosts[0]),
        Freshness::Current
    );
    for key in 0..KEYS {
        cluster
            .write(0, vec![put(&format!("key/{key}"), &"v".repeat(4000))])
            .unwrap();
    }
    cluster.world.run_for(MINUTE);
    cluster
}

#[test]
fn members_that_join_together_never_serve_a_partial_copy() {
    for seed in 0..4 {
        let Cluster {
            mut world, hosts, ..
        } = founder(seed);
        let newcomers: Vec<_> = (0..5)
            .map(|at| newcomer(&mut world, &format!("new{at}")))
            .collect();
        for host in &newcomers {
            // The newcomers learn of each other in the same join that finds the member with the
            // keys.
            join(&mut world, *host, &[&newcomers[..], &hosts[..]].concat());
        }
        let mut has_seen_partial_copy = false;
        let deadline = world.now() + Duration::from_secs(10);
        while !all_current(&world, &newcomers) {
            for host in &newcomers {
                let keys = world.store(*host).unwrap().len();
                let freshness = freshness(&world, *host);
                assert!(
                    keys == KEYS || freshness == Freshness::Loading,
                    "seed {seed}: {freshness}, {keys} keys"
                );
                has_seen_partial_copy |= (1..KEYS).contains(&keys);
            }
            assert!(world.now() < deadline, "seed {seed}: still loading");
            world.run_for(Duration::from_micros(200));
        }
        assert!(
            has_seen_partial_copy,
            "seed {seed}: the copy was too fast to observe"
        );
        assert!(
            newcomers
                .iter()
                .all(|host| world.store(*host).unwrap().len() == KEYS),
            "seed {seed}"
        );
    }
}

/// Changes every key while a member is down, and checks what the member has at the moment when it
/// stops loading.
fn returns_with_every_change(keys: usize, change: impl Fn(&str) -> Edit) {
    let keys: Vec<_> = (0..keys).map(|key| format!("key/{key}")).collect();
    let mut cluster = Cluster::new(0, Quality::good(), &[false, true]);
    let stayer = cluster.hosts[0];
    let returner = cluster.hosts[1];
    for batch in keys.chunks(100) {
        cluster
            .write(0, batch.iter().map(|key| put(key, "old")).collect())
            .unwrap();
    }
    cluster.settle(MINUTE);
    cluster.world.run_for(Duration::from_secs(5));
    cluster.world.crash(returner, Crash::Process);
    for batch in keys.chunks(100) {
        cluster
            .write(0, batch.iter().map(|key| change(key)).collect())
            .unwrap();
    }
    // Gossip about the changes ends, so only a comparison can deliver them.
    cluster.world.run_for(2 * MINUTE);

    cluster.world.restart(returner);
    expect_join(&mut cluster.world, returner);
    assert_eq!(cluster.view(1).len(), keys.len());
    join(&mut cluster.world, returner, &[stayer]);
    let deadline = cluster.world.now() + Duration::from_secs(10);
    while !freshness(&cluster.world, returner).is_loaded() && cluster.world.now() < deadline {
        cluster.world.run_for(Duration::from_micros(200));
    }
    assert_eq!(freshness(&cluster.world, returner), Freshness::Current);
    let expected = contents(cluster.view(0));
    let actual = contents(cluster.view(1));
    let outdated = keys
        .iter()
        .filter(|key| actual.get(*key) != expected.get(*key))
        .count();
    assert_eq!(outdated, 0);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_that_missed_many_deletions_loads_until_it_has_applied_them() {
    // More keys than a current replica would send to an empty peer in one comparison.
    returns_with_every_change(10_000, |key| edit(key, Action::Delete));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_that_missed_more_updates_than_fit_in_a_message_keeps_no_old_values() {
    returns_with_every_change(3000, |key| put(key, &"v".repeat(400)));
}

#[test]
fn a_seed_does_not_wait_for_the_copy_of_a_newcomer() {
    let Cluster {
        mut world, hosts, ..
    } = founder(0);
    let host = newcomer(&mut world, "new");
    join(&mut world, host, &hosts);
    while world.store(host).unwrap().is_empty() {
        world.run_for(Duration::from_micros(200));
    }
    assert_eq!(
        (freshness(&world, hosts[0]), freshness(&world, host)),
        (Freshness::Current, Freshness::Loading)
    );
}

#[test]
fn a_cluster_that_starts_from_nothing_is_current_within_a_second() {
    for seed in 0..10 {
        let mut world: World = World::new(seed, Quality::good());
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
fn a_newcomer_that_reaches_no_seed_stays_loading() {
    let Cluster {
        mut world, hosts, ..
    } = founder(0);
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
        (freshness(&world, host), world.store(host).unwrap().len()),
        (Freshness::Current, KEYS)
    );
}

#[test]
fn a_member_without_the_store_does_not_replace_the_seeds_of_a_newcomer() {
    let Cluster {
        mut world, hosts, ..
    } = founder(0);
    let host = newcomer(&mut world, "new");
    let bystander = world.add_lan_host("bystander");
    world.start(bystander);
    world.partition(&[host, bystander]);
    join(&mut world, host, &hosts);
    world.run_for(MINUTE);
    join(&mut world, bystander, &[host]);
    world.run_for(MINUTE);
    assert_eq!(freshness(&world, host), Freshness::Loading);

    world.network_mut().heal();
    join(&mut world, host, &hosts);
    world.run_until(MINUTE, |world: &World| all_current(world, &[host]));
    assert_eq!(world.store(host).unwrap().len(), KEYS);
}

#[test]
fn newcomers_that_are_configured_with_voters_wait_for_all_of_them() {
    let mut world: World = World::new(0, Quality::good());
    let voter = |world: &mut World, name: &str| {
        let host = newcomer(world, name);
        let voters = LogCommand::ExpectVoters(["a", "b", "c"].map(str::to_owned).into());
        world.command(host, |node, now| node.handle(now, Input::Log(voters)));
        host
    };
    let a = voter(&mut world, "a");
    // This member knows of no voters, and learns from `a` that something is missing.
    let member = newcomer(&mut world, "member");
    join(&mut world, member, &[a]);
    join(&mut world, a, &[member]);
    world.run_for(MINUTE);
    for host in [a, member] {
        assert_eq!(freshness(&world, host), Freshness::Loading);
    }

    let b = voter(&mut world, "b");
    join(&mut world, b, &[a]);
    assert!(is_never_current(&mut world, &[a, b, member]));

    let c = voter(&mut world, "c");
    join(&mut world, c, &[a]);
    world.run_for(Duration::from_secs(2));
    assert!(all_current(&world, &[a, b, c, member]));
}

#[test]
fn a_voter_without_other_seeds_waits_for_the_other_voters() {
    for is_own_seed in [false, true] {
        let mut world: World = World::new(0, Quality::good());
        let config = Config::lan("a", world.next_addr());
        let a = world.add_host(Config { kv: true, ..config });
        world.start(a);
        let voters = LogCommand::ExpectVoters(["a", "b"].map(str::to_owned).into());
        world.command(a, |node, now| node.handle(now, Input::Log(voters)));
        if is_own_seed {
            expect_join(&mut world, a);
            join(&mut world, a, &[a]);
        }
        world.run_for(MINUTE);
        assert_eq!(freshness(&world, a), Freshness::Loading, "{is_own_seed}");

        let b = newcomer(&mut world, "b");
        join(&mut world, b, &[a]);
        world.run_for(Duration::from_secs(2));
        assert!(all_current(&world, &[a, b]), "{is_own_seed}");
    }
}

/// Crashes these members of a settled cluster, and restarts them on their own side of a partition. The
/// other side writes a key.
fn restarted_while_cut_off(seed: u64, members: usize, minority: &[usize]) -> Cluster {
    let mut cluster = Cluster::new(seed, Quality::good(), &vec![true; members]);
    cluster.write(0, vec![put("known", "value")]).unwrap();
    cluster.world.run_for(Duration::from_secs(10));
    for at in minority {
        cluster.world.crash(cluster.hosts[*at], Crash::Process);
    }
    cluster.cut(minority);
    cluster.write(0, vec![put("missed", "value")]).unwrap();
    for at in minority {
        cluster.world.restart(cluster.hosts[*at]);
    }
    cluster
}

fn is_never_current(world: &mut World, hosts: &[HostId]) -> bool {
    let is_current = |world: &World| hosts.iter().any(|host| all_current(world, &[*host]));
    world.run_until(2 * MINUTE, is_current);
    !is_current(world)
}

#[test]
fn members_that_restart_while_cut_off_do_not_become_current_among_themselves() {
    for seed in 0..4 {
        let mut cluster = restarted_while_cut_off(seed, 5, &[3, 4]);
        let minority = cluster.hosts[3..].to_vec();
        assert!(is_never_current(&mut cluster.world, &minority), "{seed}");

        cluster.heal();
        let has_healed = |world: &World| all_current(world, &minority);
        cluster.world.run_until(5 * MINUTE, has_healed);
        assert!(has_healed(&cluster.world), "{seed}");
        assert!(cluster.view(4).get("missed").is_some(), "{seed}");
    }
}

#[test]
fn empty_members_do_not_make_a_restarted_minority_current() {
    let Cluster {
        mut world, hosts, ..
    } = restarted_while_cut_off(0, 3, &[2]);
    let mut side = vec![hosts[2]];
    side.extend(["x", "y", "z"].map(|name| newcomer(&mut world, name)));
    world.network_mut().heal();
    world.partition(&side);
    for host in &side[1..] {
        join(&mut world, *host, &hosts[2..]);
    }
    assert!(is_never_current(&mut world, &side));

    for name in ["n0", "n1"] {
        world.command(hosts[2], |node, now| {
            node.force_leave(now, name, thane_core::Prune::Keep)
        });
    }
    world.run_for(Duration::from_secs(10));
    assert!(all_current(&world, &side));
}

#[test]
fn a_majority_that_restarts_is_current_without_the_rest() {
    let mut cluster = Cluster::new(0, Quality::good(), &[true; 3]);
    cluster.world.run_for(Duration::from_secs(10));
    let hosts = cluster.hosts.clone();
    for host in &hosts {
        cluster.world.crash(*host, Crash::Process);
    }
    for host in &hosts[..2] {
        cluster.world.restart(*host);
    }
    cluster.world.run_for(Duration::from_secs(20));
    assert!(all_current(&cluster.world, &hosts[..2]));
}

#[test]
fn a_newcomer_does_not_become_current_in_a_minority() {
    let mut cluster = Cluster::new(0, Quality::good(), &[false; 5]);
    cluster.world.run_for(Duration::from_secs(10));
    let world = &mut cluster.world;
    let host = newcomer(world, "new");
    world.partition(&[cluster.hosts[0], host]);
    world.run_for(2 * MINUTE);
    join(world, host, &cluster.hosts[..1]);
    assert!(is_never_current(world, &[host]));
}

#[test]
fn an_empty_replica_does_not_replace_the_seeds_of_a_newcomer() {
    let Cluster {
        mut world, hosts, ..
    } = founder(0);
    let rebuilt = newcomer(&mut world, "rebuilt");
    let visitor = newcomer(&mut world, "visitor");
    world.partition(&[rebuilt, visitor]);
    join(&mut world, rebuilt, &hosts);
    world.run_for(MINUTE);
    join(&mut world, visitor, &[rebuilt]);
    world.run_for(MINUTE);
    for host in [rebuilt, visitor] {
        assert_eq!(freshness(&world, host), Freshness::Loading);
    }

    world.network_mut().heal();
    join(&mut world, rebuilt, &hosts);
    world.run_until(MINUTE, |world: &World| all_current(world, &[visitor]));
    assert_eq!(world.store(visitor).unwrap().len(), KEYS);
}

#[test]
fn the_age_of_a_replica_includes_the_time_to_notice_the_partition() {
    for minority in [&[0][..], &[0, 1]] {
        let mut cluster = Cluster::new(0, Quality::good(), &[false; 5]);
        cluster.world.run_for(MINUTE);
        cluster.cut(minority);
        cluster.world.run_for(MINUTE);
        let age = freshness(&cluster.world, cluster.hosts[0]).age();
        let error = age.abs_diff(MINUTE);
        assert!(error < Duration::from_secs(2), "{minority:?}: {age:?}");
    }
}

#[test]
fn a_member_that_was_paused_is_stale_until_it_has_caught_up() {
    const PAUSE: Duration = Duration::from_secs(45);
    for (seed, wakes_cut_off) in (0..4).zip([false, true].into_iter().cycle()) {
        let mut cluster = Cluster::new(seed, Quality::good(), &[false; 3]);
        let sleeper = cluster.hosts[0];
        cluster.world.run_for(Duration::from_secs(5));
        cluster.world.pause(sleeper, PAUSE);
        cluster.world.run_for(Duration::from_secs(30));
        if wakes_cut_off {
            cluster.cut(&[0]);
        }
        cluster.write(1, vec![put("missed", "value")]).unwrap();
        let world = &mut cluster.world;
        let expected = world.node(sleeper).unwrap().expected_at();
        let before_waking = freshness(world, sleeper).unless_absent(expected, expected + PAUSE);
        assert_eq!(before_waking, Freshness::Stale { age: PAUSE });

        while world.node(sleeper).unwrap().counters().pauses == 0 {
            world.step();
        }
        for _ in 0..2000 {
            let is_complete = world.store(sleeper).unwrap().get("missed").is_some();
            let age = freshness(world, sleeper).age();
            assert!(is_complete || age > PAUSE / 2, "seed {seed}: {age:?}");
            world.run_for(Duration::from_millis(5));
        }
        assert_eq!(
            all_current(world, &[sleeper]),
            !wakes_cut_off,
            "seed {seed}"
        );
    }
}

#[test]
fn members_that_were_all_paused_are_current_again_within_a_second() {
    for members in [1, 2, 5] {
        let Cluster {
            mut world, hosts, ..
        } = Cluster::new(0, Quality::good(), &vec![false; members]);
        world.run_for(Duration::from_secs(5));
        for host in &hosts {
            world.pause(*host, MINUTE);
        }
        world.run_for(MINUTE + Duration::from_secs(1));
        assert!(all_current(&world, &hosts), "{members} members");
    }
}

/// Starts a member that announces a release before 0.1.4, and has a key.
fn outdated(world: &mut World, name: &str) -> HostId {
    let host = world.add_host(Config {
        kv: true,
        abilities: Capabilities::CORE.without(Capabilities::SPONSORS),
        ..Config::lan(name, world.next_addr())
    });
    world.start(host);
    let edits = vec![put("outdated", "value")];
    let command = KvCommand::Write { now: 1, edits };
    world.command(host, |node, now| node.command_kv(now, command).unwrap());
    host
}

#[test]
fn an_outdated_member_stays_a_member_and_exchanges_no_keys() {
    let mut cluster = Cluster::new(0, Quality::good(), &[false; 2]);
    let hosts = cluster.hosts.clone();
    let old = outdated(&mut cluster.world, "old");
    join(&mut cluster.world, old, &hosts);
    cluster.write(0, vec![put("current", "value")]).unwrap();
    let world = &mut cluster.world;
    world.run_for(5 * MINUTE);
    for host in &hosts {
        let node = world.node(*host).unwrap();
        assert_eq!(Vec::from_iter(node.outdated_members()), ["old"]);
        assert_eq!(world.store(*host).unwrap().len(), 1);
    }
    assert!(all_current(world, &hosts));
    assert!(world.store(old).unwrap().get("current").is_none());
}

#[test]
fn newcomers_among_outdated_members_keep_loading() {
    let mut world: World = World::new(0, Quality::good());
    let old = ["a", "b", "c"].map(|name| outdated(&mut world, name));
    let new = ["x", "y"].map(|name| newcomer(&mut world, name));
    for host in new {
        join(&mut world, host, &old);
        world.run_for(2 * MINUTE);
    }
    for host in new {
        assert_eq!(freshness(&world, host), Freshness::Loading);
    }
}

#[test]
fn the_minority_of_a_partition_is_stale_until_it_has_caught_up() {
    for seed in 0..4 {
        let mut cluster = Cluster::new(seed, Quality::good(), &[false; 5]);
        let hosts = cluster.hosts.clone();
        cluster.world.run_for(Duration::from_secs(5));
        cluster.cut(&[0, 1]);
        cluster.world.run_for(2 * MINUTE);
        cluster.write(4, vec![put("missed", "value")]).unwrap();
        cluster.world.run_for(Duration::from_secs(10));
        assert!(all_current(&cluster.world, &hosts[2..]), "seed {seed}");
        for host in &hosts[..2] {
            let age = freshness(&cluster.world, *host).age();
            assert!((MINUTE..3 * MINUTE).contains(&age), "seed {seed}: {age:?}");
        }
        cluster.heal();
        let has_healed = |world: &World| {
            for host in hosts.iter().filter(|host| all_current(world, &[**host])) {
                assert!(
                    world.store(*host).unwrap().get("missed").is_some(),
                    "seed {seed}"
                );
            }
            all_current(world, &hosts)
        };
        cluster.world.run_until(5 * MINUTE, has_healed);
        assert!(has_healed(&cluster.world), "seed {seed}");
    }
}

#[test]
fn a_survivor_is_current_again_once_its_failed_peer_is_removed() {
    let Cluster {
        mut world, hosts, ..
    } = Cluster::new(0, Quality::good(), &[false; 2]);
    world.run_for(Duration::from_secs(5));
    world.crash(hosts[1], Crash::Machine);
    world.run_for(MINUTE);
    assert!(matches!(
        freshness(&world, hosts[0]),
        Freshness::Stale { .. }
    ));
    world.command(hosts[0], |node, now| {
        node.force_leave(now, "n1", thane_core::Prune::Keep)
            .unwrap()
    });
    assert_eq!(freshness(&world, hosts[0]), Freshness::Current);
}

/// Starts members of which the first are voters. Raft is not involved in the freshness of the
/// store.
fn with_voters(members: usize, voters: usize) -> (World, Vec<HostId>) {
    let mut world: World = World::new(0, Quality::good());
    let mut hosts = Vec::new();
    for at in 0..members {
        let config = Config::lan(format!("n{at}"), world.next_addr());
        let host = world.add_host(Config {
            kv: true,
            topics: true,
            ..config
        });
        world.start(host);
        if at > 0 {
            join(&mut world, host, &hosts);
        }
        hosts.push(host);
    }
    world.run_for(Duration::from_secs(5));
    announce_voters(&mut world, hosts[0], voters);
    (world, hosts)
}

fn announce_voters(world: &mut World, host: HostId, voters: usize) {
    let card = Card {
        voters: (0..voters).map(|at| format!("n{at}")).collect(),
        groups: 1,
    };
    let command = TopicCommand::Authority(Request::Announce(card));
    world.command(host, |node, now| node.command_topics(now, command).unwrap());
    world.run_for(Duration::from_secs(10));
}

#[test]
fn a_cluster_that_shrinks_is_current_while_it_has_a_quorum() {
    for (voters, survivors) in [(3, 3), (3, 2), (1, 1)] {
        let (mut world, hosts) = with_voters(7, voters);
        for host in &hosts[survivors..] {
            world.crash(*host, Crash::Process);
        }
        world.run_for(MINUTE);
        assert!(
            all_current(&world, &hosts[..survivors]),
            "{survivors} of {voters} voters"
        );
    }
}

#[test]
fn the_side_without_a_quorum_is_stale_however_large_it_is() {
    let (mut world, hosts) = with_voters(7, 3);
    let quorum = &hosts[1..3];
    let others = [&hosts[..1], &hosts[3..]].concat();
    world.partition(quorum);
    world.run_for(MINUTE);
    assert!(all_current(&world, quorum));
    assert!(
        others
            .iter()
            .all(|host| matches!(freshness(&world, *host), Freshness::Stale { .. }))
    );

    // Disaster recovery makes the remaining voter a quorum, without any change to the member list.
    announce_voters(&mut world, hosts[0], 1);
    assert!(all_current(&world, &others));
}
