//! A leave message and its leave intent travel together, and either is sufficient on its own.

use std::time::Duration;

use thane_core::{Config, Detector, Member, Status};
use thane_wire::gossip::NodeStateKind;
use thane_wire::serf::{Leave, PushPullState, SerfMessage};

use super::support::{
    Bench, VERSIONS, addr_of, alive, dead, encode_record, ms, ping, quiet, suspect, user,
};

/// Node `a` in a cluster with `b` and `c`, with no pending gossip.
fn bench() -> Bench {
    // Gossip waits for the rounds, so that the test can inspect it.
    let detector = Detector {
        spread_at_once: false,
        ..Detector::default()
    };
    let config = Config {
        gossip_interval: ms(100),
        retransmit_mult: 2,
        detector,
        ..quiet("a", addr_of(1))
    };
    with_names(config, "b")
}

fn with_names(config: Config, b: &str) -> Bench {
    let mut bench = Bench::new(config);
    bench.tell(&alive(b, 1, addr_of(2)));
    bench.tell(&alive("c", 1, addr_of(3)));
    bench.take_gossip();
    bench.clear();
    bench
}

fn leave(node: &str, ltime: u64) -> Vec<u8> {
    let mut message = Vec::new();
    SerfMessage::Leave(Leave {
        ltime,
        node,
        prune: false,
    })
    .encode(&mut message);
    user(&message)
}

fn of(bench: &Bench, name: &str) -> Member {
    bench.node.member(name).unwrap()
}

/// The messages of each packet sent since the last call or within `span`.
fn packets(bench: &mut Bench, span: Duration) -> Vec<Vec<Vec<u8>>> {
    bench.run(span);
    let packets = std::mem::take(&mut bench.sent).into_iter();
    let open = |packet: Vec<u8>| bench.codec.open_packet(packet.into()).unwrap().messages;
    packets
        .map(|(_, packet)| {
            open(packet)
                .iter()
                .map(|message| message.to_vec())
                .collect()
        })
        .collect()
}

/// Keeps the packets that announce a death or a leave to other members. The dead `b` itself only
/// learns that this node considers it dead.
fn telling(packets: Vec<Vec<Vec<u8>>>) -> Vec<Vec<Vec<u8>>> {
    let tells = |messages: &Vec<Vec<u8>>| messages.iter().any(|message| message[0] == 5);
    packets
        .into_iter()
        .filter(|messages| tells(messages) && *messages != [dead("b", 1, "a")])
        .collect()
}

#[test]
fn the_local_leave_message_is_sent_between_two_copies_of_its_intent() {
    let mut bench = bench();
    let ltime = bench.node.stats().member_time;
    bench.node.leave(bench.now).unwrap();
    bench.collect();
    let sent = packets(&mut bench, ms(5000));
    assert_eq!(sent[0], [leave("a", ltime)], "the intent is sent first");
    let goodbyes = telling(sent);
    let expected = vec![leave("a", ltime), dead("a", 1, "a"), leave("a", ltime)];
    assert_eq!(goodbyes, vec![expected; 2], "as often as any other message");
}

#[test]
fn a_forwarded_leave_message_carries_the_known_intent() {
    for from in ["b", "c"] {
        let mut bench = bench();
        bench.tell(&leave("b", 9));
        packets(&mut bench, ms(1000));
        bench.tell(&dead("b", 1, from));
        let told = telling(packets(&mut bench, ms(1000)));
        let expected = vec![leave("b", 9), dead("b", 1, from), leave("b", 9)];
        assert_eq!(
            told,
            vec![expected; 2],
            "by {from}: a death notice carries the intent too"
        );
        assert_eq!(bench.take_events(), ["left:b"]);
    }
}

#[test]
fn a_late_intent_is_attached_to_the_queued_leave_message() {
    let mut bench = bench();
    bench.tell(&dead("b", 1, "b"));
    let alone = |bench: &mut Bench| {
        bench.sent.clear();
        bench.tell(&ping("", 1));
        bench
            .take_messages()
            .into_iter()
            .map(|(_, message)| message.to_vec())
            .skip(1)
            .collect::<Vec<_>>()
    };
    assert_eq!(alone(&mut bench), [dead("b", 1, "b")]);
    bench.tell(&leave("b", 9));
    let told = telling(packets(&mut bench, ms(1000)));
    assert_eq!(told.len(), 1);
    let expected = [leave("b", 9), dead("b", 1, "b"), leave("b", 9)];
    assert!(
        told[0].windows(3).any(|window| window == expected),
        "{told:?}"
    );
}

#[test]
fn no_leave_intent_is_sent_for_a_member_that_did_not_leave() {
    let mut bench = bench();
    bench.tell(&suspect("b", 1, "c"));
    bench.tell(&dead("b", 1, "c"));
    let told = telling(packets(&mut bench, ms(1000)));
    assert_eq!(told, vec![vec![dead("b", 1, "c")]; 2]);
    assert_eq!(bench.take_events(), ["suspect:b", "failed:b"]);
}

#[test]
fn a_very_long_name_travels_alone() {
    let name = "n".repeat(200);
    let config = Config {
        gossip_interval: ms(100),
        retransmit_mult: 2,
        ..quiet("a", addr_of(1))
    };
    let mut bench = with_names(config, &name);
    bench.tell(&leave(&name, 9));
    packets(&mut bench, ms(1000));
    bench.tell(&dead(&name, 1, &name));
    let told = telling(packets(&mut bench, ms(1000)));
    assert_eq!(told, vec![vec![dead(&name, 1, &name)]; 2]);
}

/// Differs from Serf: it reports a failure, and a leave as soon as the intent arrives.
#[test]
fn a_leave_message_without_its_intent_is_still_a_leave() {
    let mut bench = bench();
    bench.tell(&dead("b", 1, "b"));
    assert_eq!(bench.take_events(), ["left:b"]);
    assert_eq!(
        (of(&bench, "b").status, of(&bench, "b").status_ltime),
        (Status::Left, 0)
    );
    bench.tell(&leave("b", 9));
    assert_eq!(bench.take_events(), [""; 0], "no event is emitted");
    assert_eq!(
        (of(&bench, "b").status, of(&bench, "b").status_ltime),
        (Status::Left, 9)
    );
    assert!(
        bench.take_gossip().contains(&leave("b", 9).into()),
        "the intent is still gossiped"
    );
    bench.tell(&alive("b", 2, addr_of(2)));
    assert_eq!(bench.take_events(), ["join:b"]);
}

/// The memberlist half of an exchange is read before the half with the intents.
#[test]
fn a_leave_learned_in_an_exchange_is_a_leave_and_passed_on_as_one() {
    let mut bench = bench();
    let state = PushPullState {
        ltime: 12,
        status_ltimes: vec![("a", 0), ("b", 9), ("c", 0)],
        left_members: Some(vec!["b"]),
        event_ltime: 1,
        events: Some(vec![]),
        query_ltime: 1,
    };
    let mut user_state = Vec::new();
    SerfMessage::PushPull(state).encode(&mut user_state);
    let left = encode_record("b", 1, addr_of(2), NodeStateKind::Left, &VERSIONS);
    bench.push_with(false, &[left], &user_state);
    assert_eq!(bench.take_events(), ["left:b"]);
    assert_eq!(of(&bench, "b").status_ltime, 9);
    let told = telling(packets(&mut bench, ms(1000)));
    assert_eq!(
        told,
        vec![vec![leave("b", 9), dead("b", 1, "b"), leave("b", 9)]; 2]
    );
}

/// An intent with the same Lamport time but without the prune flag would keep other members from
/// erasing the member.
#[test]
fn an_order_to_erase_a_member_is_not_overtaken_by_an_intent_without_it() {
    let erase = |name, ltime| {
        let mut message = Vec::new();
        SerfMessage::Leave(Leave {
            ltime,
            node: name,
            prune: true,
        })
        .encode(&mut message);
        user(&message)
    };
    for order in [
        [dead("b", 1, "c"), erase("b", 9)],
        [erase("b", 9), dead("b", 1, "c")],
    ] {
        let mut bench = bench();
        for message in &order {
            bench.tell(message);
        }
        let told = telling(packets(&mut bench, ms(1000)));
        assert!(!told.concat().contains(&leave("b", 9)), "{told:?}");
    }
}
