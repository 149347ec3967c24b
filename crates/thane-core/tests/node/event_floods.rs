//! Full-size user events at the sustained limit, for several seconds.

use std::collections::BTreeSet;
use std::time::Duration;

use thane_core::{Capabilities, CommandError, Config, Event, Replay};

use crate::net::{Net, Uplink, lan};
use crate::snapshot_restore::start_with;
use crate::support::ms;

/// Close to the default limit, so that two events fill a packet.
const PAYLOAD: [u8; 440] = [7; 440];
/// The documented limits.
const BURST: usize = 256;
const RATE_UP_TO_9: usize = 1280;
const RATE_UP_TO_99: usize = 640;
const RECENT: usize = 512;
/// Events are retained for 10 s, and members check for missed ones every 30 s.
const REPORTED_AFTER: Duration = Duration::from_secs(45);

/// No periodic exchange can deliver the events instead, and no compression hides their size.
fn config(at: usize) -> Config {
    Config {
        push_pull_interval: ms(0),
        compression: false,
        ..lan(at)
    }
}

/// A cluster whose first member sends as many events as it may.
struct Flood {
    net: Net,
    accepted: usize,
}

impl Flood {
    fn new(members: usize) -> Self {
        Self::with(members, config)
    }

    fn with(members: usize, config: impl Fn(usize) -> Config) -> Self {
        let mut net = Net::new((0..members).map(config));
        // The second join takes the place of a periodic exchange.
        for at in (1..members).chain(1..members) {
            net.join(at, 0);
        }
        net.run(ms(10_000));
        assert!(net.all_see(members));
        Self { net, accepted: 0 }
    }

    fn run(&mut self, span: Duration) {
        let end = self.net.now + span;
        while self.net.now < end {
            let name = format!("e{}", self.accepted);
            let sender = &mut self.net.nodes[0].node;
            match sender.user_event(self.net.now, &name, &PAYLOAD, false) {
                Ok(_ltime) => self.accepted += 1,
                Err(CommandError::NotYet { retry_after, .. }) => {
                    self.net.run(retry_after.max(ms(5)));
                    self.net.packets.clear();
                }
                Err(other) => panic!("{other}"),
            }
        }
    }

    /// The number of events that a member has delivered, none of them twice.
    fn delivered(&self, at: usize) -> usize {
        let mut names = BTreeSet::new();
        for event in &self.net.nodes[at].events {
            if let Event::User(event) = event {
                assert!(names.insert(&event.name), "n{at} repeated {}", event.name);
            }
        }
        names.len()
    }

    fn assert_complete(&mut self) {
        self.net.run(ms(3_000));
        for at in 0..self.net.nodes.len() {
            assert_eq!(self.delivered(at), self.accepted, "events at n{at}");
        }
        self.net.run(REPORTED_AFTER);
        for at in 0..self.net.nodes.len() {
            assert_eq!(self.missed(at), 0, "reported by n{at}");
        }
    }

    /// The number of events that a member reports as missed.
    fn missed(&self, at: usize) -> usize {
        self.net.nodes[at].node.counters().user_events_missed as usize
    }

    /// The number of Lamport times that a member remembers.
    fn remembered(&self, at: usize) -> usize {
        let mut rows = self.net.nodes[at].node.occupancy();
        let row = rows.find(|row| row.what == "remembered times of user events");
        row.unwrap().held
    }
}

/// Checks that a cluster accepts `rate` events a second, and delivers them all.
fn assert_sustains(members: usize, rate: usize) {
    let mut flood = Flood::new(members);
    flood.run(ms(3_000));
    assert!(
        flood.accepted >= 3 * rate + BURST / 2,
        "{members} members accepted {}",
        flood.accepted
    );
    for bench in &flood.net.nodes {
        let queued = bench.node.stats().event_queue;
        assert!(queued < BURST, "{queued} events wait to be forwarded");
    }
    flood.assert_complete();
}

#[test]
fn full_size_events_reach_every_member_at_the_documented_rates() {
    assert_sustains(9, RATE_UP_TO_9);
    assert_sustains(40, RATE_UP_TO_99);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_lower_rate_holds_for_as_many_members_as_documented() {
    assert_sustains(99, RATE_UP_TO_99);
}

#[test]
fn a_sender_settles_at_the_rate_that_its_line_carries() {
    const MEMBERS: usize = 5;
    const SECONDS: usize = 5;
    for bytes_per_second in [125_000, 1_250_000] {
        let mut flood = Flood::new(MEMBERS);
        // The line has proven fast before it degrades.
        flood.run(ms(500));
        let before = flood.accepted;
        flood.net.uplink = Some(Uplink::new(flood.net.addr(0), bytes_per_second));
        flood.run(Duration::from_secs(SECONDS as u64));

        // One copy of each event must pass, and the sender makes one for each member.
        let capacity = SECONDS * bytes_per_second as usize / PAYLOAD.len();
        let accepted = flood.accepted - before;
        assert!(
            (capacity / MEMBERS / 4..capacity + BURST).contains(&accepted),
            "accepted {accepted}, with room for {capacity}"
        );
        flood.assert_complete();
    }
}

#[test]
fn a_serf_agent_confirms_the_events_of_a_sender_on_a_slow_line() {
    let serf = |at| Config {
        abilities: Capabilities::NONE,
        ..config(at)
    };
    let mut flood = Flood::with(4, |at| if at == 0 { config(at) } else { serf(at) });
    flood.net.uplink = Some(Uplink::new(flood.net.addr(0), 32_000));
    flood.run(ms(10_000));
    assert!(flood.accepted >= 10 * 5, "{}", flood.accepted);
    flood.net.run(ms(5_000));
    flood.assert_complete();
}

#[test]
fn steady_losses_leave_a_useful_rate() {
    let mut flood = Flood::new(4);
    flood.net.loses_every = Some(7);
    flood.run(ms(5_000));
    assert!(flood.accepted >= 5 * 100, "{}", flood.accepted);
    flood.assert_complete();
}

#[test]
fn a_sender_without_udp_reaches_the_full_rate() {
    let mut flood = Flood::new(3);
    flood.net.no_udp.insert(flood.net.addr(0));
    flood.net.run(ms(15_000));
    // The window starts small.
    flood.run(ms(1_000));
    let before = flood.accepted;
    flood.run(ms(1_000));
    let accepted = flood.accepted - before;
    assert!(accepted >= RATE_UP_TO_9 * 9 / 10, "{accepted}");
    flood.assert_complete();
}

#[test]
fn a_sender_without_udp_waits_for_receipts_through_its_tunnels() {
    let mut flood = Flood::new(3);
    flood.net.no_udp.insert(flood.net.addr(0));
    flood.net.run(ms(15_000));
    flood.net.down.extend([1, 2]);
    flood.run(ms(1_000));
    assert!(flood.accepted <= 3, "{}", flood.accepted);
    flood.net.down.clear();
    flood.run(ms(2_000));
    flood.assert_complete();
}

#[test]
fn a_single_event_counts_as_being_sent_until_it_gets_past_newly_blocked_udp() {
    let mut flood = Flood::new(3);
    flood.net.no_udp.insert(flood.net.addr(0));
    let sender = &mut flood.net.nodes[0].node;
    let sent = sender.user_event(flood.net.now, "single", &PAYLOAD, false);
    sent.unwrap();
    flood.accepted = 1;

    let deadline = flood.net.now + ms(30_000);
    while flood.net.nodes[0].node.user_events_being_sent() > 0 {
        assert!(flood.net.now < deadline, "the event is never confirmed");
        flood.net.run(ms(10));
    }
    flood.net.down.extend([0]);
    flood.assert_complete();
}

#[test]
fn a_sender_can_stop_once_no_event_is_being_sent() {
    let mut flood = Flood::new(4);
    flood.run(ms(500));
    let being_sent = |net: &Net| net.nodes[0].node.user_events_being_sent();
    flood.net.cut_off = vec![flood.net.addr(0)];
    flood.run(ms(100));
    assert!(!flood.net.run_until(ms(500), |net| being_sent(net) == 0));

    flood.net.cut_off.clear();
    assert!(flood.net.run_until(ms(5_000), |net| being_sent(net) == 0));
    flood.net.down.insert(0);
    flood.assert_complete();
}

#[test]
fn a_sender_that_reaches_no_member_waits_and_loses_nothing() {
    let mut flood = Flood::new(4);
    flood.run(ms(500));
    let before = flood.accepted;
    flood.net.cut_off = vec![flood.net.addr(0)];
    flood.run(ms(1_500));
    assert!(flood.accepted - before <= BURST, "{}", flood.accepted);

    flood.net.cut_off.clear();
    flood.run(ms(4_000));
    assert!(flood.accepted - before > RATE_UP_TO_9, "{}", flood.accepted);
    flood.assert_complete();
}

#[test]
fn a_member_that_stalls_during_a_flood_catches_up() {
    // One of these members confirms the sender's events.
    for (stalled, flood_after) in [(1, ms(0)), (2, ms(100)), (3, ms(2_000))] {
        let mut flood = Flood::new(4);
        flood.run(ms(500));
        flood.net.down.insert(stalled);
        flood.run(ms(2_000));
        flood.net.run(ms(200));
        flood.net.down.clear();
        flood.run(flood_after);
        flood.assert_complete();
    }
}

#[test]
fn members_that_stall_together_catch_up_together() {
    let mut flood = Flood::new(6);
    flood.run(ms(500));
    flood.net.down.extend([1, 2, 3]);
    flood.run(ms(2_000));
    flood.net.down.clear();
    flood.run(ms(500));
    flood.assert_complete();
}

#[test]
fn a_member_that_was_away_for_too_long_reports_the_events_that_it_missed() {
    for is_restarted in [false, true] {
        let mut flood = Flood::new(3);
        flood.run(ms(100));
        flood.net.run(ms(1_000));
        let earlier = std::mem::take(&mut flood.net.nodes[2].events);
        flood.net.down.insert(2);
        flood.run(ms(2_000));
        flood.net.run(ms(90_000));
        flood.net.down.clear();
        if is_restarted {
            let snapshot = flood.net.nodes[2].node.to_restore();
            start_with(&mut flood.net, 2, snapshot);
        }
        flood.net.run(ms(60_000) + REPORTED_AFTER);
        flood.net.nodes[2].events.extend(earlier);

        let lost = flood.accepted - flood.delivered(2);
        assert!(lost > RECENT, "{lost}");
        assert_eq!([0, 1, 2].map(|at| flood.missed(at)), [0, 0, lost]);
    }
}

#[test]
fn a_restart_during_a_flood_repeats_no_event() {
    let mut flood = Flood::new(3);
    flood.run(ms(1_500));
    let earlier = std::mem::take(&mut flood.net.nodes[2].events);
    let snapshot = flood.net.nodes[2].node.to_restore();
    assert!(snapshot.seen.len() <= RECENT);
    start_with(&mut flood.net, 2, snapshot);
    flood.run(ms(1_000));
    flood.net.nodes[2].events.extend(earlier);
    flood.assert_complete();
}

#[test]
fn a_join_with_replay_brings_only_the_recent_events() {
    let mut net = Net::new((0..3).map(config));
    net.join(1, 0);
    let mut flood = Flood { net, accepted: 0 };
    flood.run(ms(2_000));
    flood.net.run(ms(1_000));
    let seed = flood.net.addr(0);
    let joiner = &mut flood.net.nodes[2].node;
    joiner.join(flood.net.now, &[seed], Replay::Old).unwrap();
    flood.net.run(ms(3_000));
    assert_eq!(flood.delivered(2), RECENT);
    flood.run(ms(1_000));
    flood.net.run(REPORTED_AFTER);
    assert_eq!(flood.missed(2), 0, "these events predate the member");
}

#[test]
fn retained_events_are_freed_after_the_flood() {
    let mut flood = Flood::new(3);
    flood.run(ms(2_000));
    assert!(flood.remembered(1) > 4 * RECENT);
    flood.net.run(ms(45_000));
    assert!(flood.remembered(1) <= RECENT + 1);
}
