//! A driver that cannot send packets: which activities wait, which continue, and which catch up
//! later.

use std::net::SocketAddr;

use thane_core::{Config, Detector, State};

use super::probing::{ack, asked, knowing, next_ping, prober, state};
use super::support::{Bench, VERSIONS, addr_of, ms, quiet, suspect};

/// Starts a probe whose ping the driver cannot send.
fn pinging_into_a_full_socket(detector: Detector) -> (Bench, SocketAddr, u32) {
    let mut bench = knowing(
        Config {
            detector,
            ..prober()
        },
        &[VERSIONS; 4],
    );
    let probes = bench.node.counters().probes;
    while bench.node.counters().probes == probes {
        bench.now = bench.node.poll_timeout();
        bench.node.handle_timeout(bench.now);
    }
    bench.node.handle_sends_held(bench.now);
    bench.collect();
    let (target, seq) = next_ping(&mut bench);
    (bench, target, seq)
}

fn resume(bench: &mut Bench) {
    bench.node.handle_sends_resumed(bench.now);
    bench.collect();
}

#[test]
fn the_timeout_of_a_delayed_ping_starts_when_it_is_sent() {
    let (mut bench, target, seq) = pinging_into_a_full_socket(Detector::thane());
    bench.run(ms(400));
    resume(&mut bench);
    bench.run(ms(300));
    assert_eq!(
        asked(&mut bench),
        [],
        "the ack is not yet late after 300 ms"
    );
    bench.tell(&ack(seq));
    bench.run(ms(100));
    assert_eq!(state(&bench, target), State::Alive);
    assert_eq!(bench.node.counters().probes_failed, 0);
}

#[test]
fn no_member_is_accused_while_sends_are_held_and_one_probe_runs_late() {
    let (mut bench, target, _) = pinging_into_a_full_socket(Detector::lifeguard());
    bench.run(ms(20_000));
    assert!(
        bench.sent.is_empty(),
        "one probe hangs, and no other begins"
    );
    assert_eq!(bench.node.stats().suspect, 0);
    resume(&mut bench);
    assert_eq!(
        state(&bench, target),
        State::Suspect,
        "the probe's deadline has long passed"
    );
    let pings = bench
        .take_messages()
        .into_iter()
        .filter(|(_, message)| message[0] == 0)
        .count();
    assert_eq!(pings, 1, "one overdue probe runs");
}

#[test]
fn the_second_stage_waits_too() {
    let mut bench = knowing(prober(), &[VERSIONS; 4]);
    let (target, seq) = next_ping(&mut bench);
    bench.run(ms(300));
    bench.node.handle_sends_held(bench.now);
    bench.run(ms(400));
    assert_eq!(asked(&mut bench), []);
    resume(&mut bench);
    assert_eq!(
        asked(&mut bench).len(),
        3,
        "the relays are asked as soon as they can be"
    );
    bench.tell(&ack(seq));
    bench.run(ms(500));
    assert_eq!(state(&bench, target), State::Alive);
}

#[test]
fn suspicions_keep_running_under_the_plain_rules() {
    let (mut bench, ..) = pinging_into_a_full_socket(Detector::lifeguard());
    bench.tell(&suspect("d", 1, "c"));
    bench.tell(&suspect("d", 1, "e"));
    // Probes an hour apart would make the suspicion last for hours; these are a second apart.
    bench.run(ms(60_000));
    assert_eq!(state(&bench, addr_of(4)), State::Dead);
}

#[test]
fn thanes_rules_draw_no_conclusions_while_sends_are_held() {
    let (mut bench, target, _) = pinging_into_a_full_socket(Detector::thane());
    bench.tell(&suspect("d", 1, "c"));
    bench.tell(&suspect("d", 1, "e"));
    bench.run(ms(60_000));
    assert_eq!(
        state(&bench, addr_of(4)),
        State::Suspect,
        "the suspicion does not expire while packets cannot be sent"
    );
    resume(&mut bench);
    assert_eq!(
        (state(&bench, target), bench.node.stats().health_score),
        (State::Alive, 1)
    );
    bench.run(ms(1000));
    assert_eq!(
        state(&bench, addr_of(4)),
        State::Suspect,
        "the suspicion is extended by the lost time"
    );
    bench.run(ms(30_000));
    assert_eq!(
        state(&bench, addr_of(4)),
        State::Dead,
        "the suspicion is extended by no more than the lost time"
    );
}

/// A stopped process often finds its socket full first. Both mechanisms then see the same lost
/// time, which must be credited only once.
#[test]
fn a_pause_while_sends_are_held_is_credited_once() {
    for held_first in [true, false] {
        let (mut bench, ..) = pinging_into_a_full_socket(Detector::thane());
        if !held_first {
            resume(&mut bench);
            bench.node.handle_timeout(bench.now);
        }
        bench.tell(&suspect("d", 1, "c"));
        let ends = bench.node.suspicion_ends("d").unwrap();
        let stopped = bench.now;
        bench.now = bench.node.poll_timeout().max(bench.now) + ms(60_000);
        if held_first {
            bench.node.handle_timeout(bench.now);
        }
        bench.node.handle_sends_held(bench.now);
        bench.collect();
        assert_eq!(bench.node.counters().pauses, 1);
        bench.run(ms(500));
        resume(&mut bench);
        let given = bench.node.suspicion_ends("d").unwrap().since(ends);
        assert_eq!(given, bench.now.since(stopped), "held first: {held_first}");
    }
}

/// memberlist opens the stream while its packets are stuck, and abandons it if it cannot be served.
/// Thane postpones the exchange.
#[test]
fn state_exchanges_continue_under_the_plain_rules_and_are_deferred_under_thanes() {
    for (detector, dials) in [(Detector::lifeguard(), [3, 0]), (Detector::thane(), [0, 1])] {
        let config = Config {
            detector,
            push_pull_interval: ms(10_000),
            ..quiet("a", addr_of(1))
        };
        let mut bench = knowing(config, &[VERSIONS; 4]);
        bench.node.handle_sends_held(bench.now);
        bench.collect();
        bench.dials.clear();
        bench.run(ms(30_000));
        assert_eq!(bench.dials.len(), dials[0], "while packets cannot be sent");
        bench.dials.clear();
        resume(&mut bench);
        assert_eq!(bench.dials.len(), dials[1], "after sending resumes");
    }
}
