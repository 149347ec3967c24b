//! The gate between a process and the network.

use std::time::Duration;

use thane_core::{Config, Detector, Replay, State};
use thane_sim::{HostId, Quality, World};

const MS: fn(u64) -> Duration = Duration::from_millis;

/// A formed cluster of ten members that use SWIM's rules.
fn cluster(seed: u64) -> (World, Vec<HostId>) {
    let mut world = World::new(seed, Quality::good());
    let hosts: Vec<HostId> = (0..10)
        .map(|number| {
            let config = Config::lan(format!("node-{number}"), world.next_addr());
            world.add_host(Config {
                detector: Detector::swim(),
                ..config
            })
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
    }
    let whole = world.run_until(MS(10_000), |world| {
        hosts.iter().all(|host| {
            world
                .node(*host)
                .is_some_and(|node| node.stats().live == 10)
        })
    });
    assert!(whole);
    world.run_for(MS(5_000));
    (world, hosts)
}

fn suspects_of(world: &World, host: HostId) -> usize {
    let members = world.node(host).unwrap().members();
    members
        .filter(|member| matches!(member.state, State::Suspect | State::Dead))
        .count()
}

#[test]
fn a_blocked_member_is_suspected_suspects_one_peer_and_recovers() {
    let (mut world, hosts) = cluster(3);
    let blocked = hosts[4];
    // Block it just after it sends a ping, while the ack is in flight. An ack that had already
    // arrived would be handled first when the block ends.
    let probes = |world: &World| world.node(blocked).unwrap().counters().probes;
    let before = probes(&world);
    while probes(&world) == before {
        assert!(world.step());
    }
    let probes = probes(&world);
    world.block(blocked, MS(7_000));
    world.run_for(MS(6_900));
    assert!(world.is_blocked(blocked));
    assert!(
        hosts
            .iter()
            .all(|host| *host == blocked || suspects_of(&world, *host) >= 1),
        "all other members suspect the blocked member"
    );
    assert_eq!(
        suspects_of(&world, blocked),
        0,
        "the blocked member suspects no one yet, because its only probe hangs"
    );
    assert!(world.node(blocked).unwrap().counters().probes <= probes + 2);
    world.run_for(MS(101));
    assert!(!world.is_blocked(blocked));
    let accuses = world.run_until(MS(50), |world| suspects_of(world, blocked) == 1);
    assert!(accuses, "the hanging probe fails as soon as the block ends");
    world.run_for(MS(5_000));
    assert!(
        hosts.iter().all(|host| suspects_of(&world, *host) == 0),
        "both suspects refute, and every member learns of it"
    );
    assert_eq!(world.tally().blocks, 1);
}

/// The `role` tag of `member`, as seen by the host `at`.
fn role_of(world: &World, member: HostId, at: HostId) -> Option<String> {
    let name = world.node(member).unwrap().local().name;
    let known = world.node(at).unwrap().member(&name)?;
    known.tags().get("role").map(ToString::to_string)
}

#[test]
fn a_state_exchange_overtakes_queued_packets() {
    for (block, arrives) in [
        (MS(4_000), "in time"),
        (MS(14_000), "after the initiator has given up"),
    ] {
        let (mut world, hosts) = cluster(5);
        let blocked = hosts[4];
        let other = hosts[1];
        // Only the packet already read is processed, and it arrived before the update.
        world.set_catch_up(blocked, MS(100_000));
        world.block(blocked, block);
        world.run_for(MS(2_000));
        let tags = [("role".to_owned(), "web".to_owned())].into();
        world
            .command(other, |node, now| node.set_tags(now, tags).unwrap())
            .unwrap();
        let to = world.addr(blocked);
        world
            .command(other, |node, now| {
                node.join(now, &[to], Replay::Ignore).unwrap()
            })
            .unwrap();
        world.run_for(block.saturating_sub(MS(2_001)));
        assert!(world.is_blocked(blocked));
        assert_eq!(
            role_of(&world, other, blocked),
            None,
            "the blocked member's outgoing exchanges wait too"
        );
        world.run_for(MS(51));
        assert_eq!(
            role_of(&world, other, blocked).as_deref(),
            Some("web"),
            "{arrives}"
        );
    }
}

#[test]
fn the_backlog_is_processed_in_order_until_the_next_block() {
    let (mut world, hosts) = cluster(4);
    let blocked = hosts[4];
    world.set_catch_up(blocked, MS(10));
    world.block(blocked, MS(4_000));
    world.run_for(MS(4_000));
    let received = |world: &World| world.node(blocked).unwrap().counters().packets_received;
    let before = received(&world);
    world.run_for(MS(35));
    let taken = received(&world) - before;
    assert!(
        (2..=3).contains(&taken),
        "{taken} packets were handled in 35 ms"
    );
    world.block(blocked, MS(1_000));
    let before = received(&world);
    world.run_for(MS(999));
    assert_eq!(received(&world), before);
    world.run_for(MS(3_000));
    assert!(received(&world) > before + 10, "the member has caught up");
}
