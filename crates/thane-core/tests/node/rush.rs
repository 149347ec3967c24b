//! More user events and queries than the gossip rounds can carry.

use thane_core::{CommandError, Config, KeyCommand, QueryParams};
use thane_wire::gossip::Message;
use thane_wire::serf::{SerfMessage, UserEvent};

use super::support::{Bench, addr_of, alive, ms, quiet, user, without_receipts};

fn gossiping() -> Config {
    Config {
        gossip_interval: ms(200),
        ..quiet("a", addr_of(1))
    }
}

fn gossiper() -> Bench {
    let mut bench = Bench::new(gossiping());
    bench.run(ms(2000));
    bench
}

/// Sends until the node asks the caller to wait. Returns the number accepted and the time to wait.
fn fill(bench: &mut Bench, first: usize) -> (usize, std::time::Duration) {
    for number in first.. {
        match bench
            .node
            .user_event(bench.now, &format!("e{number}"), b"", false)
        {
            Ok(_ltime) => {}
            Err(CommandError::NotYet {
                what: "user events",
                retry_after,
            }) => {
                return (number - first, retry_after);
            }
            Err(other) => panic!("{other}"),
        }
    }
    unreachable!("the loop ends when the node applies backpressure")
}

#[test]
fn excess_user_events_are_deferred_and_the_oldest_are_sent_first() {
    let mut bench = Bench::new(without_receipts(gossiping()));
    bench.run(ms(2000));
    bench.tell(&alive("b", 1, addr_of(2)));
    bench.run(ms(2000));
    bench.clear();
    let (taken, retry_after) = fill(&mut bench, 0);
    assert_eq!(
        (taken, retry_after),
        (64, ms(20)),
        "at most an eighth of the event buffer is queued"
    );
    assert_eq!(
        bench.node.stats().event_time,
        65,
        "a rejected event uses no Lamport time"
    );
    bench.run(retry_after);
    let mut names: Vec<String> = bench
        .take_messages()
        .iter()
        .filter_map(|(_, message)| match Message::decode(message) {
            Ok(Message::User(payload)) => match SerfMessage::decode(payload) {
                Ok(SerfMessage::UserEvent(event)) => Some(event.name.to_owned()),
                _ => None,
            },
            _ => None,
        })
        .collect();
    // The first event was sent immediately.
    names.dedup();
    assert_eq!(
        names,
        (0..64)
            .map(|number| format!("e{number}"))
            .collect::<Vec<_>>()
    );
    assert_eq!(bench.node.stats().event_queue, 0);
    // The clock may advance by half of the members' event buffer, and after that only at a limited
    // rate.
    let mut taken = 64;
    for _ in 0..50 {
        let (more, retry_after) = fill(&mut bench, taken);
        taken += more;
        bench.run(retry_after.max(ms(20)));
    }
    let a_second = 256 + 1280;
    assert!(
        (a_second - 100..a_second + 100).contains(&taken),
        "{taken} were accepted in a second"
    );
    assert!(bench.node.counters().messages_put_off >= 50);
}

#[test]
fn a_lone_node_is_not_rate_limited() {
    let mut bench = gossiper();
    for number in 0..3000 {
        bench
            .node
            .user_event(bench.now, &format!("e{number}"), b"", false)
            .unwrap();
    }
}

#[test]
fn excess_queries_are_deferred_except_for_key_queries() {
    let mut bench = gossiper();
    bench.tell(&alive("b", 1, addr_of(2)));
    let ask = |bench: &mut Bench| {
        bench
            .node
            .query(bench.now, "q", b"", &QueryParams::default())
    };
    let refused = (0..100).find_map(|_| ask(&mut bench).err());
    assert_eq!(
        refused,
        Some(CommandError::NotYet {
            what: "queries",
            retry_after: ms(20)
        })
    );
    bench.node.keys(bench.now, &KeyCommand::List, 0).unwrap();
    bench.run(ms(20));
    ask(&mut bench).unwrap();
}

#[test]
fn an_event_that_is_missed_during_a_burst_is_requested() {
    let mut bench = gossiper();
    bench.tell(&alive("b", 1, addr_of(2)));
    let tell = |bench: &mut Bench, ltimes: std::ops::Range<u64>| {
        for ltime in ltimes {
            let mut event = Vec::new();
            SerfMessage::UserEvent(UserEvent {
                ltime,
                name: "e",
                payload: None,
                coalesce: false,
            })
            .encode(&mut event);
            bench.tell(&user(&event));
        }
    };
    tell(&mut bench, 1..40);
    bench.run(ms(1000));
    assert_eq!(bench.dials.len(), 0, "none is missing");
    tell(&mut bench, 41..80);
    bench.run(ms(90));
    assert_eq!(bench.dials.len(), 0, "the event may still be in flight");
    bench.run(ms(2000));
    assert_eq!(
        bench.dials.len(),
        3,
        "three members are queried, and none has the event"
    );
}
