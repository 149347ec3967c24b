//! A member that returns under the same name at another address, and two machines that share a
//! name.

use std::net::SocketAddr;

use thane_core::cluster_log::LogCommand;
use thane_core::snapshot::{Peer, Restored};
use thane_core::{Config, Event, Input, Status, StopReason};
use thane_wire::gossip::NodeStateKind;

use super::net::{Net, lan};
use super::support::{Bench, VERSIONS, addr_of, alive, dead, encode_record, ms, quiet, short};

/// Starts a node with the name of node `of` at a new address, and joins it to node 0. Returns its
/// index.
fn recreate(net: &mut Net, of: usize) -> usize {
    let at = net.nodes.len();
    let name = format!("n{of}");
    let mut newcomer = Bench::seeded(Config { name, ..lan(at) }, 900 + at as u64);
    newcomer.now = net.now;
    newcomer.node.handle_timeout(net.now);
    net.nodes.push(newcomer);
    net.join(at, 0);
    at
}

/// Whether all running nodes consider this name alive at this address.
fn all_find(net: &Net, name: &str, at: SocketAddr) -> bool {
    (0..net.nodes.len())
        .filter(|node| !net.down.contains(node))
        .all(|node| {
            net.nodes[node]
                .node
                .member(name)
                .is_some_and(|member| member.addr == at && member.status == Status::Alive)
        })
}

fn nobody_stopped(net: &Net) -> bool {
    net.nodes.iter().all(|bench| bench.stops.is_empty())
}

/// Uses the library's defaults, under which a dead member's name never expires.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_recreated_at_another_address_is_back_within_seconds() {
    for count in [2, 3, 5, 30] {
        for (what, dead_ms, is_silent) in [
            ("noticed", 15_000, false),
            ("unnoticed", 200, false),
            ("noticed", 15_000, true),
            ("unnoticed", 200, true),
        ] {
            let mut net = Net::joined(count);
            net.down.insert(1);
            if is_silent {
                net.silent.insert(net.addr(1));
            }
            net.run(ms(dead_ms));
            let new = recreate(&mut net, 1);
            let at = net.addr(new);
            assert!(
                net.run_until(ms(5_000), |net| all_find(net, "n1", at)),
                "{what}, silent: {is_silent}, {count} nodes: {:?}",
                net.nodes[0].node.member("n1")
            );
            for node in 0..net.nodes.len() {
                net.nodes[node].events.clear();
            }
            net.run(ms(120_000));
            assert!(
                all_find(&net, "n1", at) && nobody_stopped(&net),
                "{what}, {count} nodes: the new address is kept"
            );
            let events: Vec<String> = net
                .nodes
                .iter()
                .flat_map(|bench| bench.events.iter().map(short))
                .collect();
            let about_it: Vec<&String> = events
                .iter()
                .filter(|event| event.ends_with(":n1"))
                .collect();
            assert!(about_it.is_empty(), "{what}, {count} nodes: {about_it:?}");
        }
    }
}

/// No event reports the member as back at its old address.
#[test]
fn no_event_names_the_address_that_was_left() {
    for dead_ms in [200, 15_000] {
        let mut net = Net::joined(5);
        net.down.insert(1);
        net.run(ms(dead_ms));
        for node in &mut net.nodes {
            node.events.clear();
        }
        let new = recreate(&mut net, 1);
        net.run(ms(10_000));
        let old = net.addr(1);
        let at = net.addr(new);
        for node in [0, 2, 3, 4] {
            let joined = net.nodes[node]
                .events
                .iter()
                .filter_map(|event| match event {
                    Event::Joined(change) if *change.member.name == *"n1" => {
                        Some(change.member.addr)
                    }
                    _ => None,
                });
            let joined: Vec<SocketAddr> = joined.collect();
            assert_eq!(joined, [at], "{node}, after {dead_ms} ms; it was at {old}");
        }
    }
}

#[test]
fn the_original_holder_keeps_a_name_that_two_live_machines_claim() {
    for count in [3, 5, 12] {
        let mut net = Net::joined(count);
        let new = recreate(&mut net, 1);
        net.run(ms(30_000));
        assert!(
            matches!(
                net.nodes[new].stops[..],
                [StopReason::NameConflict { .. }, ..]
            ),
            "{count} nodes"
        );
        assert!(net.nodes[1].stops.is_empty(), "{count} nodes");
        for at in (0..count).filter(|at| *at != 1) {
            assert_eq!(net.nodes[at].node.member("n1").unwrap().addr, net.addr(1));
            assert_eq!(
                net.nodes[at]
                    .take_events()
                    .iter()
                    .filter(|event| *event == "failed:n1")
                    .count(),
                0
            );
        }
    }
}

/// A machine that was paused while its name was taken over stops cleanly, without disturbing the
/// new holder.
#[test]
fn a_paused_holder_learns_that_its_name_is_taken() {
    for count in [3, 5, 12] {
        let mut net = Net::joined(count);
        net.down.insert(1);
        net.silent.insert(net.addr(1));
        net.run(ms(200));
        let new = recreate(&mut net, 1);
        let at = net.addr(new);
        assert!(
            net.run_until(ms(5_000), |net| all_find(net, "n1", at)),
            "{count} nodes"
        );
        net.run(ms(20_000));
        net.down.clear();
        net.silent.clear();
        let stopped = |net: &Net| !net.nodes[1].stops.is_empty();
        assert!(
            net.run_until(ms(30_000), stopped),
            "{count} nodes: the old holder is stopped"
        );
        net.down.insert(1);
        net.run(ms(30_000));
        assert!(
            all_find(&net, "n1", at) && net.nodes[new].stops.is_empty(),
            "{count} nodes"
        );
    }
}

/// The newcomer cannot reach the old holder, but all other members can. The name changes hands
/// once, and then one of the two stops.
#[test]
fn a_name_does_not_move_back_and_forth() {
    for count in [4, 8] {
        let mut net = Net::joined(count);
        let new = net.nodes.len();
        net.lost_between = Some((net.addr(1), addr_of(new as u8 + 1)));
        net.silent.insert(net.addr(1));
        recreate(&mut net, 1);
        net.run(ms(120_000));
        let stopped: Vec<usize> = [1, new]
            .into_iter()
            .filter(|at| !net.nodes[*at].stops.is_empty())
            .collect();
        assert_eq!(
            stopped.len(),
            1,
            "exactly one of the two must stop: {stopped:?}"
        );
        for at in (0..count).filter(|at| *at != 1) {
            let joined = net.nodes[at]
                .events
                .iter()
                .map(short)
                .filter(|event| event == "join:n1")
                .count();
            assert!(joined <= 3, "{joined} times at {at}");
        }
    }
}

/// A node that advertises a different address than in its previous run, and is reachable at both,
/// does not mistake itself for a rival.
#[test]
fn an_old_address_of_our_own_is_no_rival() {
    let mut bench = Bench::new(quiet("self", addr_of(1)));
    bench.tell(&alive("self", 4, addr_of(9)));
    for _ in 0..2 {
        for (to, message) in bench.take_messages() {
            if to == addr_of(9) {
                bench.tell_from(addr_of(1), &message);
            }
        }
        bench.run(ms(600));
    }
    bench.run(ms(60_000));
    assert!(bench.stops.is_empty());
    assert_eq!(bench.node.counters().names_taken_over, 1);
    assert!(bench.node.local().incarnation > 4);
}

/// A leave message and a new address in the same packet or list free the name, even if the member
/// is dead. Sent separately, they do not.
#[test]
fn a_leave_message_and_a_new_address_must_arrive_together() {
    let old = addr_of(2);
    let new = addr_of(22);
    let held = || {
        let mut bench = Bench::new(quiet("a", addr_of(1)));
        bench.tell(&alive("b", 5, old));
        bench.tell(&dead("b", 5, "c"));
        bench.take_events();
        bench
    };
    let mut bench = held();
    bench.tell(&dead("b", 5, "b"));
    bench.tell(&alive("b", 7, new));
    assert_eq!(
        bench.node.member("b").unwrap().addr,
        old,
        "as with memberlist"
    );

    let mut bench = held();
    bench.take_gossip();
    let goodbye = dead("b", 5, "b");
    let back = alive("b", 7, new);
    let packet = bench.codec.seal_packet(
        &[&goodbye, &back, &goodbye],
        thane_wire::packet::Checksum::Omit,
        [7; 12],
    );
    bench.packet(addr_of(200), &packet);
    assert_eq!(bench.take_events(), ["join:b"]);
    let passed_on = bench.take_gossip();
    assert_eq!(
        passed_on[..3],
        [goodbye.clone(), back, goodbye],
        "both messages are gossiped"
    );

    let mut bench = held();
    let record = |at, incarnation, state| encode_record("b", incarnation, at, state, &VERSIONS);
    let list = [
        record(old, 6, NodeStateKind::Alive),
        record(old, 6, NodeStateKind::Left),
        record(new, 7, NodeStateKind::Alive),
    ];
    bench.push(false, &list);
    assert_eq!(
        (bench.take_events(), bench.node.member("b").unwrap().addr),
        (vec!["join:b".to_owned()], new)
    );
    bench.push(false, &list);
    assert_eq!(bench.take_events(), [""; 0], "a duplicate emits no event");
}

/// A copy that keeps restarting reaches each member of a rolling restart before its peers do.
#[test]
fn a_restarted_node_does_not_take_a_copy_for_the_original() {
    for original_runs in [true, false] {
        let log = LogCommand::Confirm {
            raft: 7,
            is_used: true,
        };
        let mut bench = Bench::new(Config {
            topics: true,
            ..lan(0)
        });
        bench.node.handle(bench.now, Input::Log(log));
        let former = vec![Peer {
            name: "db".into(),
            addr: addr_of(50),
        }];
        bench.node.restore(
            bench.now,
            Restored {
                alive: former,
                ..Restored::default()
            },
        );

        bench.tell_from(addr_of(51), &alive("db", 9, addr_of(51)));
        assert!(bench.node.member("db").is_none());
        if original_runs {
            bench.tell_from(addr_of(50), &alive("db", 2, addr_of(50)));
        }
        bench.run(ms(1100));
        let has_dialed_copy = bench.dials.iter().any(|(_, to)| *to == addr_of(51));
        assert_eq!(has_dialed_copy, !original_runs);
    }
}
