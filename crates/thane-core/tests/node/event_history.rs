//! A long history of user events, which a joining member fetches once.

use thane_core::{Capabilities, Config, Event, Replay};

use crate::net::{Net, lan};
use crate::snapshot_restore::start_with;
use crate::support::ms;

const EVENTS: usize = 200;
const PAYLOAD_BYTES: usize = 400;
const HISTORY_BYTES: u64 = (EVENTS * PAYLOAD_BYTES) as u64;
const PEERS: [usize; 3] = [0, 1, 2];
const JOINER: usize = 3;

/// No periodic exchange can deliver the events instead, and no compression hides their size.
fn config(at: usize) -> Config {
    Config {
        push_pull_interval: ms(0),
        compression: false,
        ..lan(at)
    }
}

/// Three members, and a node that has not joined them.
fn cluster(joiner: Config) -> Net {
    let mut net = Net::new(PEERS.map(config).into_iter().chain([joiner]));
    net.join(1, 0);
    net.join(2, 0);
    net.run(ms(2_000));
    net
}

fn send_events(net: &mut Net) {
    for number in 0..EVENTS {
        let name = format!("event-{number}");
        let sender = &mut net.nodes[0].node;
        let sent = sender.user_event(net.now, &name, &[7; PAYLOAD_BYTES], false);
        sent.unwrap();
        net.run(ms(20));
    }
    net.run(ms(60_000));
}

fn join_all(net: &mut Net, replay: Replay) {
    let peers = PEERS.map(|at| net.addr(at));
    let joiner = &mut net.nodes[JOINER].node;
    joiner.join(net.now, &peers, replay).unwrap();
    net.pump();
}

fn delivered(net: &Net) -> usize {
    let events = net.nodes[JOINER].events.iter();
    events.filter(|it| matches!(it, Event::User(_))).count()
}

fn bytes_from_peers(net: &Net) -> u64 {
    let sent = PEERS.map(|at| net.nodes[at].node.counters().stream_bytes_sent);
    sent.iter().sum()
}

#[test]
fn a_join_through_three_peers_transfers_the_history_once() {
    for (replay, expected) in [(Replay::Old, EVENTS), (Replay::Ignore, 0)] {
        let mut net = cluster(config(JOINER));
        send_events(&mut net);
        let before = bytes_from_peers(&net);

        join_all(&mut net, replay);
        net.run(ms(1_000));
        assert_eq!(delivered(&net), expected, "{replay:?}");
        let bytes = bytes_from_peers(&net) - before;
        let once = HISTORY_BYTES..2 * HISTORY_BYTES;
        assert!(once.contains(&bytes), "{replay:?}: {bytes} bytes");
    }
}

/// After a restart, the join through the seeds follows the first response to the rejoin.
#[test]
fn a_joiner_that_already_knows_members_transfers_the_history_at_most_once() {
    let mut net = cluster(config(JOINER));
    join_all(&mut net, Replay::Ignore);
    send_events(&mut net);
    let before = bytes_from_peers(&net);

    join_all(&mut net, Replay::Ignore);
    net.run(ms(1_000));
    let bytes = bytes_from_peers(&net) - before;
    assert!(bytes < 2 * HISTORY_BYTES, "{bytes} bytes");
}

#[test]
fn an_earlier_release_receives_the_history_with_its_join() {
    let earlier = config(JOINER);
    let mut net = cluster(Config {
        abilities: earlier.abilities.without(Capabilities::SPONSORS),
        ..earlier
    });
    send_events(&mut net);
    join_all(&mut net, Replay::Old);
    assert_eq!(delivered(&net), EVENTS);
}

/// On a slow line, the join through the seeds can end long after the rejoin, and before the fetch.
#[test]
fn a_late_join_does_not_skip_the_events_that_a_restarted_member_has_yet_to_fetch() {
    let mut net = cluster(config(JOINER));
    join_all(&mut net, Replay::Ignore);
    net.run(ms(2_000));
    let snapshot = net.nodes[JOINER].node.to_restore();
    net.down.insert(JOINER);
    send_events(&mut net);

    start_with(&mut net, JOINER, snapshot);
    net.pump();
    assert_eq!(delivered(&net), 0);
    // The clock advances without running the timer that starts the fetch.
    net.now += 2 * config(JOINER).broadcast_timeout;
    join_all(&mut net, Replay::Ignore);
    net.run(ms(2_000));
    assert_eq!(delivered(&net), EVENTS);
}

/// Sends one event whose gossip does not reach the joiner, which no stream reaches either.
fn send_missed_event(net: &mut Net) {
    net.down.insert(JOINER);
    let sender = &mut net.nodes[0].node;
    sender.user_event(net.now, "new", &[], false).unwrap();
    net.run(ms(1_500));
    net.down.remove(&JOINER);
}

#[test]
fn a_late_seed_does_not_skip_the_events_since_the_first_response() {
    for has_history in [false, true] {
        let mut net = cluster(config(JOINER));
        if has_history {
            send_events(&mut net);
        }
        net.late.insert(net.addr(2));
        join_all(&mut net, Replay::Ignore);
        send_missed_event(&mut net);
        assert_eq!(delivered(&net), 0);

        net.late.clear();
        net.run(ms(2_000));
        assert_eq!(delivered(&net), 1, "with history: {has_history}");
    }
}

/// An agent repeats its first join while that is still waiting for its seeds.
#[test]
fn a_stalled_join_does_not_skip_the_events_since_a_later_one() {
    let mut net = cluster(config(JOINER));
    net.silent.extend(PEERS.map(|at| net.addr(at)));
    join_all(&mut net, Replay::Ignore);
    net.silent.clear();
    join_all(&mut net, Replay::Ignore);
    send_missed_event(&mut net);

    join_all(&mut net, Replay::Ignore);
    net.run(ms(2_000));
    assert_eq!(delivered(&net), 1);
}

#[test]
fn a_late_seed_in_another_cluster_brings_no_history() {
    let mut net = Net::new((0..=JOINER).map(config));
    net.join(1, 0);
    send_events(&mut net);
    net.late.extend([net.addr(0), net.addr(1)]);
    join_all(&mut net, Replay::Ignore);
    net.run(ms(1_000));

    net.late.clear();
    net.run(ms(2_000));
    assert!(net.status(JOINER, "n0").is_some());
    assert_eq!(delivered(&net), 0);
}

#[test]
fn a_silent_seed_only_delays_the_fetch_even_without_gossip() {
    let mut net = cluster(Config {
        gossip_interval: ms(0),
        ..config(JOINER)
    });
    send_events(&mut net);
    net.silent.insert(net.addr(2));
    join_all(&mut net, Replay::Old);
    assert!(net.run_until(ms(15_000), |net| delivered(net) == EVENTS));
}
