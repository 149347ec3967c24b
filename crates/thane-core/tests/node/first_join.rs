//! User events that reach a node without a snapshot around its first join.

use bytes::Bytes;
use thane_core::{Event, Input, Node, Replay, Seed};
use thane_wire::gossip;
use thane_wire::serf::{SerfMessage, UserEvent};

use crate::net::{Net, lan};
use crate::snapshot_restore::start_with;
use crate::support::{Bench, ms};

const PEER: usize = 0;
const RETURNER: usize = 2;

/// Three members that have all handled the event `handled`, which has Lamport time 1.
fn cluster() -> Net {
    let mut net = Net::joined(3);
    send(&mut net, "handled");
    net.run(ms(5_000));
    net
}

fn send(net: &mut Net, name: &str) {
    let sender = &mut net.nodes[PEER].node;
    sender.user_event(net.now, name, b"", false).unwrap();
}

/// Starts the returner like an agent whose seeds have not resolved yet.
fn restart(net: &mut Net) {
    let mut bench = Bench::seeded(lan(RETURNER), 900);
    bench.node = Node::new(lan(RETURNER), Seed::from(901), net.now).unwrap();
    bench.now = net.now;
    bench.clear();
    let input = Input::SkipEarlierEvents;
    bench.node.handle(net.now, input);
    net.nodes[RETURNER] = bench;
    net.down.remove(&RETURNER);
}

fn join(net: &mut Net, replay: Replay) {
    let seed = net.addr(PEER);
    let returner = &mut net.nodes[RETURNER].node;
    returner.join(net.now, &[seed], replay).unwrap();
    net.pump();
}

/// Hands the returner an event, as gossip would.
fn gossip_to_returner(net: &mut Net, ltime: u64, name: &str) {
    let event = UserEvent {
        ltime,
        name,
        payload: None,
        coalesce: false,
    };
    let mut message = Vec::new();
    SerfMessage::UserEvent(event).encode(&mut message);
    let mut packet = Vec::new();
    gossip::encode_user(&message, &mut packet);
    let from = net.addr(PEER);
    let returner = &mut net.nodes[RETURNER].node;
    returner.handle_packet(net.now, from, Bytes::from(packet));
    net.pump();
}

fn delivered(net: &Net, at: usize) -> Vec<&str> {
    let events = net.nodes[at].events.iter();
    let names = events.filter_map(|event| match event {
        Event::User(event) => Some(&*event.name),
        _ => None,
    });
    names.collect()
}

/// Begins a join whose seed responds only once `net.late` is cleared.
fn begin_slow_join(net: &mut Net) {
    net.late.insert(net.addr(PEER));
    join(net, Replay::Ignore);
}

#[test]
fn a_copy_that_overtakes_the_response_to_the_join_is_not_handled_again() {
    let mut net = cluster();
    restart(&mut net);
    begin_slow_join(&mut net);
    gossip_to_returner(&mut net, 1, "handled");
    net.late.clear();
    net.pump();
    send(&mut net, "new");
    net.run(ms(60_000));
    assert_eq!(delivered(&net, RETURNER), ["new"]);
}

#[test]
fn a_member_that_is_still_listed_as_alive_loses_no_event_to_a_slow_seed() {
    for has_join_begun in [false, true] {
        let mut net = cluster();
        restart(&mut net);
        net.silent.insert(net.addr(RETURNER));
        if has_join_begun {
            begin_slow_join(&mut net);
        }
        send(&mut net, "first");
        net.run(ms(2_000));
        send(&mut net, "second");
        net.run(ms(300));
        net.late.clear();
        join(&mut net, Replay::Ignore);
        net.run(ms(60_000));
        assert_eq!(delivered(&net, RETURNER), ["first", "second"]);
    }
}

#[test]
fn a_sender_whose_clock_is_behind_reaches_a_member_that_has_joined_since() {
    let mut net = cluster();
    restart(&mut net);
    join(&mut net, Replay::Ignore);
    for name in ["handled", "lagging", "lagging"] {
        gossip_to_returner(&mut net, 1, name);
    }
    assert_eq!(delivered(&net, RETURNER), ["lagging"]);

    let snapshot = net.nodes[RETURNER].node.to_restore();
    start_with(&mut net, RETURNER, snapshot);
    net.run(ms(2_000));
    gossip_to_returner(&mut net, 1, "lagging");
    assert!(delivered(&net, RETURNER).is_empty());
}

#[test]
fn an_event_counts_as_queued_until_it_has_a_receipt() {
    let mut net = cluster();
    net.cut_off = vec![net.addr(PEER)];
    send(&mut net, "unconfirmed");
    let queued = |net: &Net| net.nodes[PEER].node.stats().event_queue;
    assert!(!net.run_until(ms(2_000), |net| queued(net) == 0));
    net.cut_off.clear();
    assert!(net.run_until(ms(10_000), |net| queued(net) == 0));
}

#[test]
fn a_peer_that_finds_the_node_first_does_not_replay_the_history() {
    // After a short absence the peers start an ordinary exchange, and after a long one they reconnect.
    for absence in [ms(0), ms(60_000)] {
        let mut net = cluster();
        net.down.insert(RETURNER);
        net.run(absence);
        restart(&mut net);
        assert!(net.run_until(ms(300_000), |net| net.all_see(3)));
        send(&mut net, "new");
        net.run(ms(60_000));
        assert_eq!(delivered(&net, RETURNER), ["new"], "after {absence:?}");
    }
}

#[test]
fn a_join_after_the_first_exchange_skips_nothing_more() {
    let mut net = cluster();
    restart(&mut net);
    net.join(PEER, RETURNER);
    net.no_udp.insert(net.addr(RETURNER));
    send(&mut net, "new");
    join(&mut net, Replay::Ignore);
    assert_eq!(delivered(&net, RETURNER), ["new"]);
}

#[test]
fn the_only_copy_of_an_event_survives_the_join_of_its_confirmer() {
    let mut net = cluster();
    restart(&mut net);
    begin_slow_join(&mut net);
    gossip_to_returner(&mut net, 2, "new");
    net.late.clear();
    net.run(ms(2_000));
    assert_eq!(delivered(&net, RETURNER), ["new"]);
    assert_eq!(delivered(&net, 1), ["handled", "new"]);
}

#[test]
fn a_join_with_replay_still_brings_the_history() {
    let mut net = cluster();
    restart(&mut net);
    join(&mut net, Replay::Old);
    assert_eq!(delivered(&net, RETURNER), ["handled"]);
}

#[test]
fn a_flood_during_a_join_is_delivered_instead_of_piling_up() {
    let mut net = cluster();
    restart(&mut net);
    begin_slow_join(&mut net);
    net.down.extend([0, 1]);
    for ltime in 1..=600 {
        gossip_to_returner(&mut net, ltime, "flood");
        gossip_to_returner(&mut net, ltime, "flood");
        let expected = if ltime < 512 { 0 } else { ltime as usize };
        assert_eq!(delivered(&net, RETURNER).len(), expected);
    }
}
