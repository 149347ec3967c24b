//! Coalescing of concurrent user events: when several members send the same name simultaneously, no
//! event is lost.

use std::time::Duration;

use thane_core::{CoalesceConfig, CoalescedEvent, Coalescer, Periods};

use super::net::Net;
use super::support::ms;

/// Returns the payloads that a handler on the first member receives after the members send events
/// at the given times.
fn handled(sent: &[(u64, usize, &str)]) -> Vec<String> {
    let mut net = Net::joined(7);
    net.run(ms(5_000));
    net.nodes[0].events.clear();
    let begun = net.now;
    for (at_ms, from, payload) in sent {
        let pause = (begun + ms(*at_ms)).since(net.now);
        net.run(pause);
        let now = net.now;
        net.nodes[*from]
            .node
            .user_event(now, "add-me", payload.as_bytes(), true)
            .unwrap();
        net.pump();
    }
    net.run(ms(100));
    let mut coalescer: Coalescer = Coalescer::new(CoalesceConfig {
        members: None,
        user: Some(Periods::AGENT),
    });
    for event in net.nodes[0].events.drain(..) {
        coalescer.push(net.now, event);
    }
    let after = net.now + Duration::from_secs(3);
    let told = std::iter::from_fn(|| coalescer.poll(after));
    let payload = |event| match event {
        CoalescedEvent::User(event) => String::from_utf8(event.payload.to_vec()).unwrap(),
        other => panic!("{other:?}"),
    };
    told.map(payload).collect()
}

/// Matches Serf, where gossip is slower than the senders.
#[test]
fn events_that_several_members_send_at_the_same_moment_are_all_handled() {
    for apart in [0, 1, 10, 30, 150] {
        let names = ["b", "c", "d", "e", "f", "g"];
        let sent: Vec<_> = names
            .iter()
            .zip(1..)
            .map(|(name, at)| (apart * at as u64, at, *name))
            .collect();
        let mut told = handled(&sent);
        told.sort();
        assert_eq!(told, names, "{apart} ms apart");
    }
}

#[test]
fn the_newest_event_replaces_earlier_ones_of_its_sender_and_those_that_its_sender_knew() {
    assert_eq!(handled(&[(0, 1, "v1"), (1, 1, "v2"), (2, 1, "v3")]), ["v3"]);
    assert_eq!(handled(&[(0, 1, "v1"), (1000, 2, "v2")]), ["v2"]);
    assert_eq!(
        handled(&[(0, 1, "v1"), (10, 2, "w1"), (20, 1, "v2")]),
        ["v2"]
    );
    // The last event is always delivered.
    assert_eq!(
        handled(&[(0, 1, "v1"), (10, 1, "v2"), (20, 2, "w")]),
        ["v2", "w"]
    );
    assert_eq!(
        handled(&[(0, 1, "same"), (10, 2, "other"), (20, 3, "same")]),
        ["same", "other"]
    );
}
