//! Events from a sender that was cut off, whose Lamport times lie in the history that a newer member
//! has skipped.

use thane_core::snapshot::{Record, Restored, SnapshotLog};
use thane_core::{Config, Event, Replay};

use crate::net::{Net, lan};
use crate::snapshot_restore::start_with;
use crate::support::ms;

const SEED: usize = 0;
const SENDER: usize = 1;
const NEWCOMER: usize = 2;
/// Payload sizes for a history that comes with the join, and for one that is fetched afterward.
const PAYLOAD_BYTES: [usize; 2] = [1, 400];

fn send(net: &mut Net, at: usize, name: &str, payload_bytes: usize) {
    let payload = vec![7; payload_bytes];
    let sender = &mut net.nodes[at].node;
    sender.user_event(net.now, name, &payload, false).unwrap();
}

fn send_history(net: &mut Net, at: usize, payload_bytes: usize) {
    for number in 0..20 {
        send(net, at, &format!("old-{at}-{number}"), payload_bytes);
        net.run(ms(500));
    }
    net.run(ms(10_000));
}

fn join(net: &mut Net, seeds: &[usize]) {
    let seeds: Vec<_> = seeds.iter().map(|at| net.addr(*at)).collect();
    let newcomer = &mut net.nodes[NEWCOMER].node;
    newcomer.join(net.now, &seeds, Replay::Ignore).unwrap();
    net.run(ms(2_000));
}

fn delivered(net: &Net) -> Vec<&str> {
    let events = net.nodes[NEWCOMER].events.iter();
    let names = events.filter_map(|event| match event {
        Event::User(event) => Some(&*event.name),
        _ => None,
    });
    names.collect()
}

/// Stops a node, and returns what its next run reads from the snapshot.
fn stop(net: &mut Net, at: usize) -> Restored {
    net.down.insert(at);
    let mut log = SnapshotLog::default();
    log.record(Record::Everything(net.nodes[at].node.to_restore()));
    let found = SnapshotLog::replay(log.to_append(), true);
    found.log.restored("")
}

/// A seed with a history that the stopped sender has missed. Returns the sender's snapshot too.
fn cluster(payload_bytes: usize) -> (Net, Restored) {
    let mut net = Net::new((0..3).map(lan));
    net.join(SENDER, SEED);
    net.run(ms(2_000));
    let snapshot = stop(&mut net, SENDER);
    net.run(ms(60_000));
    send_history(&mut net, SEED, payload_bytes);
    (net, snapshot)
}

/// Starts the sender, which sends two events before it reaches the cluster. No gossip carries them to
/// the newcomer.
fn send_while_cut_off(net: &mut Net, snapshot: Restored) {
    net.cut_off = vec![net.addr(SENDER)];
    start_with(net, SENDER, snapshot);
    send(net, SENDER, "first", 0);
    send(net, SENDER, "second", 0);
    let was_down = !net.down.insert(NEWCOMER);
    net.cut_off.clear();
    net.run(ms(20_000));
    if !was_down {
        net.down.remove(&NEWCOMER);
    }
}

fn assert_delivers_only_new_events(net: &mut Net) {
    net.run(ms(120_000));
    assert_eq!(delivered(net), ["first", "second"]);
}

#[test]
fn a_state_exchange_delivers_the_events_of_a_sender_whose_clock_is_behind() {
    for payload_bytes in PAYLOAD_BYTES {
        let (mut net, sender) = cluster(payload_bytes);
        join(&mut net, &[SEED]);
        send_while_cut_off(&mut net, sender);
        assert_delivers_only_new_events(&mut net);
    }
}

#[test]
fn a_member_that_was_down_handles_them_once_across_restarts() {
    for payload_bytes in PAYLOAD_BYTES {
        let (mut net, sender) = cluster(payload_bytes);
        join(&mut net, &[SEED]);
        let snapshot = stop(&mut net, NEWCOMER);
        send_while_cut_off(&mut net, sender);
        start_with(&mut net, NEWCOMER, snapshot);
        assert_delivers_only_new_events(&mut net);

        let snapshot = stop(&mut net, NEWCOMER);
        start_with(&mut net, NEWCOMER, snapshot);
        net.run(ms(120_000));
        assert!(delivered(&net).is_empty());
    }
}

#[test]
fn a_seed_that_has_restarted_still_tells_what_the_history_was() {
    let (mut net, sender) = cluster(1);
    let snapshot = stop(&mut net, SEED);
    start_with(&mut net, SEED, snapshot);
    join(&mut net, &[SEED]);
    assert_eq!(net.nodes[NEWCOMER].node.skipped_events().len(), 20);
    send_while_cut_off(&mut net, sender);
    assert_delivers_only_new_events(&mut net);
}

/// Serf and Thane 0.1.3 record only the time.
#[test]
fn a_member_whose_snapshot_lacks_the_history_learns_it_from_a_peer() {
    let (mut net, sender) = cluster(1);
    join(&mut net, &[SEED]);
    let mut snapshot = stop(&mut net, NEWCOMER);
    snapshot.seen.clear();
    start_with(&mut net, NEWCOMER, snapshot);
    net.run(ms(2_000));
    send_while_cut_off(&mut net, sender);
    assert_delivers_only_new_events(&mut net);
}

#[test]
fn a_seed_that_is_cut_off_after_a_restart_causes_no_replay() {
    for has_digests in [false, true] {
        let mut net = Net::new((0..3).map(lan));
        net.join(SENDER, SEED);
        send_history(&mut net, SENDER, 1);
        let mut snapshot = stop(&mut net, SEED);
        if !has_digests {
            snapshot.seen.clear();
            snapshot.marks.declined = snapshot.marks.event;
        }
        net.cut_off = vec![net.addr(SENDER)];
        start_with(&mut net, SEED, snapshot);
        join(&mut net, &[SEED]);

        net.cut_off.clear();
        net.run(ms(120_000));
        assert!(net.all_see(3));
        assert_eq!(delivered(&net), [""; 0], "with digests: {has_digests}");
        // Without digests, the events could have been new.
        let notices = &net.nodes[NEWCOMER].notices;
        let is_logged = notices.iter().any(|it| it.kind == "user_events_skipped");
        assert_eq!(is_logged, !has_digests);
    }
}

#[test]
fn a_join_of_two_clusters_skips_both_histories() {
    for payload_bytes in PAYLOAD_BYTES {
        // A member that is alone would otherwise keep its events for the first peer that it meets.
        let config = |at| Config {
            gossip_interval: ms(0),
            ..lan(at)
        };
        let mut net = Net::new((0..3).map(config));
        send_history(&mut net, SEED, payload_bytes);
        send_history(&mut net, SENDER, payload_bytes);
        join(&mut net, &[SEED, SENDER]);
        net.run(ms(120_000));
        assert_eq!(delivered(&net), [""; 0], "{payload_bytes} bytes");
    }
}

fn send_many(net: &mut Net, count: usize) {
    for number in 0..count {
        send(net, SEED, &format!("later-{number}"), 0);
        net.run(ms(20));
    }
}

fn has_logged_missed_events(net: &Net) -> bool {
    let notices = &net.nodes[SENDER].notices;
    notices.iter().any(|it| it.kind == "user_events_missed")
}

#[test]
fn a_sender_that_is_too_far_behind_logs_a_loss() {
    let (mut net, sender) = cluster(1);
    join(&mut net, &[SEED]);
    send_many(&mut net, 600);
    send_while_cut_off(&mut net, sender);
    assert!(net.run_until(ms(120_000), has_logged_missed_events));
}

#[test]
fn a_gap_that_a_restart_of_all_other_members_leaves_is_logged_once_it_is_old() {
    let mut net = Net::joined(2);
    send(&mut net, SEED, "handled", 0);
    net.run(ms(2_000));
    let absent = stop(&mut net, SENDER);
    net.run(ms(60_000));
    send_history(&mut net, SEED, 1);
    let snapshot = stop(&mut net, SEED);
    start_with(&mut net, SEED, snapshot);
    start_with(&mut net, SENDER, absent);
    net.run(ms(2_000));

    send_many(&mut net, 512);
    assert!(net.run_until(ms(60_000), has_logged_missed_events));
    assert_eq!(net.nodes[SENDER].node.counters().user_events_missed, 20);
}
