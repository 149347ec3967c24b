//! User events that are sent while their sender is cut off, and those that a member misses meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use thane_core::snapshot::{Record, SeenEvent, SnapshotLog};
use thane_core::{
    Capabilities, CommandError, Config, Event, Input, Prune, Replay, Status, UserEvent,
};

use crate::net::{Net, lan};
use crate::snapshot_restore::start_with;
use crate::support::ms;

/// The documented limit.
const HELD_MAX: usize = 512;
/// More events than members remember.
const MANY: usize = 1100;
/// Members reconnect within 30 s, and report missed events 30 s later.
const SETTLED: Duration = Duration::from_secs(100);

fn try_send(net: &mut Net, at: usize, name: &str) -> Result<u64, CommandError> {
    let sender = &mut net.nodes[at].node;
    sender.user_event(net.now, name, &[7; 100], false)
}

/// Sends events named `PREFIX-0` and so on, as fast as they are accepted. Returns the time spent waiting.
fn send_series(net: &mut Net, at: usize, prefix: &str, count: usize) -> Duration {
    let began = net.now;
    for number in 0..count {
        while let Err(error) = try_send(net, at, &format!("{prefix}-{number}")) {
            assert!(matches!(error, CommandError::NotYet { .. }), "{error}");
            assert!(net.now.since(began) < ms(20_000), "blocked at {number}");
            net.run(ms(20));
            net.packets.clear();
        }
    }
    net.now.since(began)
}

fn deploy(net: &mut Net, at: usize, version: &str) -> u64 {
    let sender = &mut net.nodes[at].node;
    let sent = sender.user_event(net.now, "deploy", version.as_bytes(), true);
    sent.unwrap()
}

fn handled<'a>(net: &'a Net, at: usize, prefix: &str) -> Vec<&'a UserEvent> {
    let events = net.nodes[at].events.iter();
    let events = events.filter_map(|event| match event {
        Event::User(event) if event.name.starts_with(prefix) => Some(event),
        _ => None,
    });
    events.collect()
}

/// The number of events with this prefix that a member has handled, none of them twice.
fn count(net: &Net, at: usize, prefix: &str) -> usize {
    let events = handled(net, at, prefix);
    let names: BTreeSet<_> = events.iter().map(|event| &event.name).collect();
    assert_eq!(names.len(), events.len(), "n{at} has repeated an event");
    events.len()
}

fn versions(net: &Net, at: usize) -> Vec<&str> {
    let events = handled(net, at, "deploy").into_iter();
    events
        .map(|it| str::from_utf8(&it.payload).unwrap())
        .collect()
}

/// The number of events that a member has counted as missed, which it must have logged too.
fn missed(net: &Net, at: usize) -> usize {
    let missed = net.nodes[at].node.counters().user_events_missed as usize;
    assert_eq!(net.nodes[at].noticed("user_events_missed"), missed > 0);
    missed
}

fn cut(net: &mut Net, side: &[usize]) {
    net.cut_off = side.iter().map(|at| net.addr(*at)).collect();
}

/// Cuts off some members, and waits until both sides have declared the other failed.
fn split(net: &mut Net, side: &[usize]) {
    cut(net, side);
    let is_noticed = |net: &Net| {
        let all = 0..net.nodes.len();
        let mut pairs = all.clone().flat_map(|a| all.clone().map(move |b| (a, b)));
        pairs.all(|(a, b)| {
            let is_alive = net.status(a, &format!("n{b}")) == Some(Status::Alive);
            side.contains(&a) == side.contains(&b) || !is_alive
        })
    };
    assert!(net.run_until(ms(180_000), is_noticed));
}

fn heal(net: &mut Net) {
    net.cut_off.clear();
    net.run(SETTLED);
    assert!(net.all_see(net.nodes.len()));
}

/// Restarts a node from its snapshot. Its list of handled events continues.
fn restart(net: &mut Net, at: usize) {
    let node = &net.nodes[at].node;
    let mut log = SnapshotLog::default();
    log.record(Record::Everything(node.to_restore()));
    log.record_ledger(node.event_ledger_since(0).0);
    let log = SnapshotLog::replay(log.to_append(), true).log;

    let earlier = std::mem::take(&mut net.nodes[at].events);
    start_with(net, at, log.restored(""));
    if let Some(text) = log.ledger_text() {
        let input = Input::RestoreEventLedger { text };
        net.nodes[at].node.handle(net.now, input);
    }
    net.nodes[at].events = earlier;
    net.run(ms(3_000));
}

#[test]
fn a_cut_off_member_delivers_its_events_however_many_the_others_have_sent() {
    for others in [0, 100, MANY] {
        let mut net = Net::joined(4);
        split(&mut net, &[3]);
        assert_eq!(send_series(&mut net, 3, "shop", HELD_MAX), Duration::ZERO);
        net.pump();
        assert_eq!(count(&net, 3, "shop"), HELD_MAX);
        let refused = try_send(&mut net, 3, "shop-excess");
        assert_eq!(refused, Err(CommandError::CutOff { limit: HELD_MAX }));
        assert_eq!(net.nodes[3].node.user_events_being_sent(), HELD_MAX);
        send_series(&mut net, 0, "center", others);
        net.run(ms(70_000));

        heal(&mut net);
        for at in 0..3 {
            let mut events = handled(&net, at, "shop");
            events.sort_by_key(|event| event.ltime);
            assert!(events == handled(&net, 3, "shop"), "n{at} after {others}");
            assert_eq!(missed(&net, at), 0);
        }
        assert_eq!(missed(&net, 3), others - count(&net, 3, "center"));
        assert_eq!(net.nodes[3].node.user_events_being_sent(), 0);
        assert!(try_send(&mut net, 3, "shop-again").is_ok());
    }
}

#[test]
fn a_burst_at_the_start_of_an_outage_waits_only_until_the_silence_is_noticed() {
    let mut net = Net::joined(4);
    cut(&mut net, &[3]);
    let waited = send_series(&mut net, 3, "shop", HELD_MAX);
    assert!(waited < ms(2_500), "{waited:?}");
    assert!(try_send(&mut net, 3, "shop-excess").is_err());
    send_series(&mut net, 0, "center", MANY);

    net.cut_off.clear();
    assert!(net.all_see(4), "the outage must be too short for a failure");
    let may_stop = |net: &Net| net.nodes[3].node.user_events_being_sent() == 0;
    assert!(net.run_until(ms(20_000), may_stop));
    net.down.insert(3);
    net.run(SETTLED);
    for at in 0..3 {
        assert_eq!((count(&net, at, "shop"), missed(&net, at)), (HELD_MAX, 0));
    }
}

#[test]
fn a_steady_sender_never_waits_during_an_outage() {
    let mut net = Net::joined(4);
    cut(&mut net, &[3]);
    for number in 0..200 {
        try_send(&mut net, 3, &format!("shop-{number}")).unwrap();
        net.run(ms(250));
    }
    heal(&mut net);
    assert_eq!([0, 1, 2].map(|at| count(&net, at, "shop")), [200; 3]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn every_member_of_a_cut_off_side_delivers_its_events() {
    for is_noticed in [false, true] {
        let mut net = Net::joined(12);
        // These have arrived, although their senders cannot be sure of that.
        send_series(&mut net, 10, "early", 20);
        net.run(ms(1_000));
        if is_noticed {
            split(&mut net, &[9, 10, 11]);
        } else {
            cut(&mut net, &[9, 10, 11]);
        }
        send_series(&mut net, 10, "till", 400);
        send_series(&mut net, 11, "door", 400);
        send_series(&mut net, 0, "center", MANY);
        net.run(ms(70_000));

        heal(&mut net);
        for at in 0..12 {
            let counts = ["early", "till", "door"].map(|prefix| count(&net, at, prefix));
            assert_eq!(counts, [20, 400, 400], "n{at}");
            assert_eq!(missed(&net, at), MANY - count(&net, at, "center"), "n{at}");
        }
    }
}

#[test]
fn the_larger_side_delivers_its_events_if_the_other_has_sent_more() {
    let mut net = Net::joined(5);
    split(&mut net, &[3, 4]);
    send_series(&mut net, 0, "alarm", 3);
    send_series(&mut net, 4, "flood", MANY);
    net.run(ms(70_000));
    heal(&mut net);
    assert_eq!([3, 4].map(|at| count(&net, at, "alarm")), [3; 2]);
}

#[test]
fn a_member_holds_the_events_of_a_sender_that_is_gone_before_the_return() {
    let mut net = Net::joined(5);
    split(&mut net, &[3, 4]);
    send_series(&mut net, 4, "till", 10);
    net.run(ms(10_000));
    assert_eq!(net.nodes[4].node.user_events_being_sent(), 0);
    net.down.insert(4);
    send_series(&mut net, 0, "center", MANY);
    net.run(ms(70_000));
    assert_eq!(net.nodes[3].node.user_events_being_sent(), 10);

    net.cut_off.clear();
    net.run(2 * SETTLED);
    assert_eq!([0, 1, 2].map(|at| count(&net, at, "till")), [10; 3]);
    assert_eq!(net.nodes[3].node.user_events_being_sent(), 0);
}

#[test]
fn restarts_neither_lose_nor_repeat_a_late_event() {
    let mut net = Net::joined(4);
    send_series(&mut net, 3, "shop-early", 5);
    net.run(ms(1_000));
    split(&mut net, &[3]);
    send_series(&mut net, 3, "shop", 50);
    send_series(&mut net, 0, "center", MANY);
    net.run(ms(70_000));
    restart(&mut net, 0);
    net.down.insert(2);

    net.cut_off.clear();
    net.run(SETTLED);
    // This member was down when the events arrived, and the other is offered them a second time.
    restart(&mut net, 2);
    restart(&mut net, 1);
    split(&mut net, &[3]);
    heal(&mut net);
    for at in 0..3 {
        assert_eq!(
            (count(&net, at, "shop"), missed(&net, at)),
            (55, 0),
            "n{at}"
        );
        assert_eq!(count(&net, at, "center"), MANY);
    }
}

/// Serf and Thane 0.1.4 write such snapshots.
#[test]
fn a_restart_without_a_ledger_repeats_no_event() {
    let mut net = Net::joined(3);
    send_series(&mut net, 2, "shop", 20);
    net.run(ms(1_000));
    split(&mut net, &[2]);
    send_series(&mut net, 0, "center", 600);
    net.run(ms(70_000));
    net.down.insert(0);
    let snapshot = net.nodes[1].node.to_restore();
    start_with(&mut net, 1, snapshot);

    net.cut_off.clear();
    net.run(SETTLED);
    assert!(net.all_see(2));
    assert_eq!(count(&net, 1, ""), 0);
}

#[test]
fn a_member_that_joins_during_the_outage_handles_only_the_late_events() {
    let mut net = Net::new((0..4).map(lan));
    net.join(1, 0);
    net.join(2, 0);
    net.run(ms(2_000));
    send_series(&mut net, 2, "early", 5);
    net.run(ms(1_000));
    split(&mut net, &[2]);
    send_series(&mut net, 2, "shop", 50);
    send_series(&mut net, 0, "center", MANY);
    net.run(ms(70_000));
    let seed = net.addr(0);
    let newcomer = &mut net.nodes[3].node;
    newcomer.join(net.now, &[seed], Replay::Ignore).unwrap();
    net.run(ms(2_000));

    heal(&mut net);
    assert_eq!((count(&net, 3, "shop"), count(&net, 3, "")), (50, 50));
    assert_eq!(missed(&net, 3), 0);
}

#[test]
fn a_late_event_that_coalesces_never_replaces_a_newer_one() {
    for (others, is_restarted) in [(5, false), (MANY, false), (MANY, true)] {
        let mut net = Net::joined(3);
        split(&mut net, &[2]);
        let older = deploy(&mut net, 2, "v1");
        send_series(&mut net, 0, "center", others);
        net.run(ms(1_000));
        assert!(deploy(&mut net, 0, "v2") > older);
        net.run(ms(70_000));
        if is_restarted {
            restart(&mut net, 1);
        }
        heal(&mut net);
        assert_eq!([0, 1].map(|at| versions(&net, at)), [["v2"]; 2]);
        assert_eq!(versions(&net, 2), ["v1", "v2"]);
        assert_eq!([0, 1].map(|at| missed(&net, at)), [0; 2]);
    }
}

#[test]
fn a_late_event_that_coalesces_is_handled_if_it_is_the_newest() {
    let mut net = Net::joined(3);
    deploy(&mut net, 0, "v1");
    net.run(ms(1_000));
    split(&mut net, &[2]);
    deploy(&mut net, 2, "v2");
    send_series(&mut net, 0, "center", MANY);
    heal(&mut net);
    assert_eq!(versions(&net, 1), ["v1", "v2"]);
    assert!(handled(&net, 1, "deploy")[1].coalesce);
}

#[test]
fn both_sides_log_what_they_have_missed_even_if_they_have_used_the_same_times() {
    let mut net = Net::joined(5);
    split(&mut net, &[3, 4]);
    send_series(&mut net, 4, "shop", MANY);
    send_series(&mut net, 0, "center", MANY);
    net.run(ms(70_000));
    heal(&mut net);
    for at in 0..5 {
        let lost = 2 * MANY - count(&net, at, "");
        assert_eq!([lost, missed(&net, at)], [MANY - HELD_MAX; 2], "n{at}");
    }
}

#[test]
fn a_member_that_has_never_had_an_event_logs_the_missed_events_of_a_serf_agent() {
    let config = |at| match at {
        0 => Config {
            abilities: Capabilities::NONE,
            ..lan(at)
        },
        _ => lan(at),
    };
    let mut net = Net::joined_with((0..3).map(config));
    split(&mut net, &[2]);
    send_series(&mut net, 0, "center", MANY);
    net.run(ms(70_000));
    heal(&mut net);
    assert_eq!(missed(&net, 2), MANY - count(&net, 2, "center"));
    assert!(missed(&net, 2) > 0);
}

#[test]
fn an_event_that_has_come_through_a_serf_agent_is_not_handled_again() {
    let config = |at| match at {
        0 => Config {
            abilities: Capabilities::NONE,
            ..lan(at)
        },
        _ => lan(at),
    };
    let mut net = Net::joined_with((0..3).map(config));
    split(&mut net, &[1]);
    send_series(&mut net, 2, "shop", 20);
    net.run(ms(20_000));
    split(&mut net, &[2]);
    net.run(SETTLED);
    assert_eq!(count(&net, 1, "shop"), 20);
    send_series(&mut net, 0, "center", MANY);
    net.run(ms(20_000));
    heal(&mut net);
    assert_eq!((count(&net, 1, "shop"), missed(&net, 1)), (20, 0));
}

#[test]
fn identical_events_of_two_members_are_one_event_and_no_loss() {
    let mut net = Net::joined(8);
    for round in 0..2 {
        for at in [0, 1] {
            try_send(&mut net, at, &format!("same-{round}")).unwrap();
        }
        net.run(ms(1_000));
    }
    net.run(SETTLED);
    for at in 0..8 {
        assert_eq!((count(&net, at, "same"), missed(&net, at)), (2, 0));
    }
}

#[test]
fn a_member_whose_peers_are_gone_for_good_accepts_any_number_of_events() {
    for has_crashed in [false, true] {
        let mut net = Net::joined(2);
        if has_crashed {
            net.down.insert(1);
            net.run(ms(60_000));
        } else {
            split(&mut net, &[1]);
            let survivor = &mut net.nodes[0].node;
            survivor.force_leave(net.now, "n1", Prune::Keep).unwrap();
        }
        assert_eq!(send_series(&mut net, 0, "alone", MANY), Duration::ZERO);
        let awaited = if has_crashed { HELD_MAX } else { 0 };
        assert_eq!(net.nodes[0].node.user_events_being_sent(), awaited);
    }
}

#[test]
fn a_crash_before_the_first_ledger_entry_does_not_turn_earlier_events_into_history() {
    let mut log = SnapshotLog::default();
    log.record(Record::Seen(SeenEvent::of(40, "deploy", b"")));
    let found = SnapshotLog::replay(log.to_append(), false);
    assert_eq!(found.log.ledger_text().unwrap(), "horizon 0\n");
}

#[test]
fn the_first_format_of_the_ledger_is_read_and_kept() {
    let ledger = "horizon 3\norigin 4 77 9 2 1 3 6 8\nname 12345 20 1\nname 678 21 0\n";
    let file = ledger.lines().map(|line| format!("# seen: v1 {line}\n"));
    let found = SnapshotLog::replay(file.collect::<Vec<_>>().concat().as_bytes(), false);
    assert_eq!(found.log.ledger_text().unwrap(), ledger);
    let compacted = SnapshotLog::replay(&found.log.compacted(), false);
    assert_eq!(compacted.log.ledger_text().unwrap(), ledger);
}
