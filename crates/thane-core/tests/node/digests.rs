//! State exchanges that begin with a digest: their messages, their results, and which peers get the
//! full state instead.

use std::sync::Arc;

use thane_core::{Capabilities, Config, Counters, Delegate, Key, Keyring, Replay, State, Status};
use thane_wire::exchange::{Body, Digest, Turn};
use thane_wire::stream::encode_talk;

use super::net::{Net, lan};
use super::support::{Bench, addr_of, ms, suspect};

/// Nodes that, once joined, learn about each other only through state exchanges.
fn silent(at: usize) -> Config {
    Config {
        gossip_interval: ms(0),
        probe_interval: ms(0),
        push_pull_interval: ms(1000),
        ..lan(at)
    }
}

fn counters(net: &Net, at: usize) -> Counters {
    net.nodes[at].node.counters()
}

/// Totals for all nodes: exchanges, exchanges that found no difference, and bytes.
fn exchanges(net: &Net) -> (u64, u64, u64) {
    let all = (0..net.nodes.len()).map(|at| counters(net, at));
    all.fold((0, 0, 0), |(made, same, bytes), one| {
        (
            made + one.push_pulls,
            same + one.push_pulls_same,
            bytes + one.stream_bytes_sent,
        )
    })
}

#[test]
fn equal_states_are_confirmed_in_a_few_bytes() {
    for keyring in [
        Keyring::default(),
        Keyring::new([Key::new(&[7; 16]).unwrap()]),
    ] {
        let mut net = Net::joined_with((0..5).map(|at| Config {
            keyring: keyring.clone(),
            ..silent(at)
        }));
        net.nodes[0]
            .node
            .user_event(net.now, "deploy", &[1; 400], false)
            .unwrap();
        net.run(ms(20_000));
        let before = exchanges(&net);
        net.run(ms(60_000));
        let after = exchanges(&net);
        let made = after.0 - before.0;
        let same = after.1 - before.1;
        let bytes = after.2 - before.2;
        assert!(same > 200, "{same} exchanges");
        assert_eq!(
            made,
            2 * same,
            "each exchange counts at both ends, and none found a difference"
        );
        assert!(bytes / same < 250, "{} bytes per exchange", bytes / same);
        let last = net.nodes[0].node.last_comparison().unwrap();
        assert!(
            last.differing == 0 && net.now.since(last.at) < ms(2000),
            "{last:?}"
        );
    }
}

#[test]
fn only_the_differences_are_sent() {
    let mut net = Net::joined_with((0..12).map(silent));
    net.run(ms(20_000));
    // The last node receives nothing for a while.
    net.cut_off = vec![addr_of(12)];
    net.nodes[0]
        .node
        .user_event(net.now, "deploy", b"v2", false)
        .unwrap();
    net.nodes[1]
        .node
        .set_tags(net.now, [("role".to_owned(), "web".to_owned())].into())
        .unwrap();
    net.run(ms(20_000));
    let knows = |net: &Net, at: usize| {
        let member = net.nodes[at].node.member("n1").unwrap();
        (
            member.meta.ends_with(b"web"),
            counters(net, at).user_events_delivered,
        )
    };
    assert_eq!((knows(&net, 5), knows(&net, 11)), ((true, 1), (false, 0)));
    net.cut_off.clear();
    let before = exchanges(&net);
    assert!(
        net.run_until(ms(20_000), |net| knows(net, 11) == (true, 1)),
        "it catches up"
    );
    let after = exchanges(&net);
    let differing = (after.0 - before.0) / 2 - (after.1 - before.1);
    assert!(
        differing <= 2,
        "{differing} exchanges in which something differed"
    );
}

/// A node that joins without replay declines earlier events, but contributes the events that it
/// sent while alone. Those are new to every member that has joined before it.
#[test]
fn old_events_are_relayed_by_members_that_declined_them() {
    let mut net = Net::new((0..3).map(silent));
    let tell = |net: &mut Net, at: usize, name: &str| {
        net.nodes[at]
            .node
            .user_event(net.now, name, b"", false)
            .unwrap();
    };
    let join = |net: &mut Net, at: usize, peer: usize| {
        let peer = net.addr(peer);
        net.nodes[at]
            .node
            .join(net.now, &[peer], Replay::Ignore)
            .unwrap();
        net.pump();
    };
    tell(&mut net, 0, "first");
    join(&mut net, 1, 0);
    tell(&mut net, 2, "alone");
    join(&mut net, 2, 1);
    let delivered = |net: &Net| [0, 1, 2].map(|at| counters(net, at).user_events_delivered);
    assert!(
        net.run_until(ms(20_000), |net| delivered(net) == [2, 1, 1]),
        "{:?}",
        delivered(&net)
    );
    net.run(ms(20_000));
    let before = exchanges(&net);
    net.run(ms(20_000));
    let after = exchanges(&net);
    assert_eq!(
        after.0 - before.0,
        2 * (after.1 - before.1),
        "all members remember the same events"
    );
    assert_eq!(delivered(&net), [2, 1, 1]);
}

#[test]
fn an_exchange_carries_an_accusation_to_the_accused() {
    let mut net = Net::joined_with((0..3).map(silent));
    net.nodes[0].tell(&suspect("n1", 1, "n2"));
    assert_eq!(
        net.nodes[0].node.member("n1").unwrap().state,
        State::Suspect
    );
    let refuted = |net: &Net| {
        net.nodes[0]
            .node
            .member("n1")
            .is_some_and(|n1| n1.state == State::Alive)
    };
    assert!(
        net.run_until(ms(5000), refuted),
        "an exchange lets the suspect refute"
    );
    assert!(net.nodes[0].node.member("n1").unwrap().incarnation > 1);
}

/// As after a pause, the response arrives when the initiator is no longer waiting.
#[test]
fn an_abandoned_exchange_does_not_affect_the_peer() {
    let mut bench = Bench::new(silent(1));
    let stream = bench
        .node
        .handle_stream_accepted(bench.now, addr_of(1))
        .unwrap();
    let ask = Turn {
        body: Body::Ask(Digest::default()),
        sections: Vec::new(),
    };
    let mut turn = Vec::new();
    let mut message = Vec::new();
    ask.encode(&mut turn);
    encode_talk(0, &turn, &mut message);
    bench.node.handle_stream_data(bench.now, stream, &message);
    bench.collect();
    assert!(
        !bench.written[&stream].is_empty(),
        "the node responds with a digest of each member"
    );
    bench.node.handle_stream_ended(bench.now, stream);
    bench.collect();
    assert!(!bench.noticed("stream_failed"));
    assert_eq!(bench.node.counters().streams_failed, 0);
}

#[derive(Debug)]
struct Guard;

impl Delegate for Guard {}

#[test]
fn peers_without_digests_or_with_a_delegate_get_the_full_state() {
    let plain = Config {
        abilities: Capabilities::NONE,
        ..silent(1)
    };
    let guarded = Config {
        delegate: Some(Arc::new(Guard)),
        ..silent(1)
    };
    for other in [plain, guarded] {
        let mut net = Net::joined_with([silent(0), other]);
        net.run(ms(10_000));
        let (made, same, _) = exchanges(&net);
        assert!(made > 10, "{made} exchanges");
        assert_eq!(same, 0);
        assert_eq!(net.status(0, "n1"), Some(Status::Alive));
        assert_eq!(
            (
                counters(&net, 0).streams_failed,
                counters(&net, 1).streams_failed
            ),
            (0, 0)
        );
    }
}
