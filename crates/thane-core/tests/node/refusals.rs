//! Refused connections and unscheduled checks: the evidence for and against a member.

use std::net::SocketAddr;

use bytes::Bytes;
use thane_core::{AnswerWay, Cause, Config, Detector, State, StreamFailure, TcpProbe};
use thane_wire::gossip::{Ack, Message};

use super::net::{Net, lan};
use super::probing::{ack, asked, knowing, next_ping, prober};
use super::support::{Bench, VERSIONS, addr_of, alive, dead, encode, ms, ping, quiet, suspect};

/// A node that starts no probes of its own during these tests.
fn listener() -> Config {
    quiet("a", addr_of(1))
}

/// Pings `b`, refuses the connection that follows, and waits until the refusal counts. Returns the
/// ping's sequence number.
fn refused_once(bench: &mut Bench) -> u32 {
    let seq = loop {
        let (target, seq) = next_ping(bench);
        if target == addr_of(2) {
            break seq;
        }
        bench.tell(&ack(seq));
    };
    assert!(bench.dials.is_empty(), "the ack still has time to arrive");
    bench.run(ms(125));
    refuse(bench);
    seq
}

/// Refuses the pending connections to `b`.
fn refuse(bench: &mut Bench) {
    let dials = std::mem::take(&mut bench.dials);
    assert!(
        !dials.is_empty() && dials.iter().all(|(_, to)| *to == addr_of(2)),
        "{dials:?}"
    );
    for (stream, _) in dials {
        let refused = StreamFailure::Refused("connection refused".into());
        bench.node.handle_stream_failed(bench.now, stream, refused);
    }
    bench.collect();
}

/// Refuses connections to `b` until it is declared failed, for at most `span_ms`. Returns the
/// number of refusals, including the first.
fn refusals_until_failed(bench: &mut Bench, span_ms: u64) -> Option<u32> {
    for _ in 0..span_ms {
        bench.run(ms(1));
        // All other members are healthy.
        for (to, message) in bench.take_messages() {
            if let Ok(Message::Ping(ping)) = Message::decode(&message)
                && to != addr_of(2)
            {
                bench.tell_from(to, &ack(ping.seq));
            }
        }
        if bench.node.member("b").unwrap().state == State::Dead {
            let evidence = bench.node.evidence("b");
            let Cause::Refused { refusals, .. } = evidence.last().unwrap().cause else {
                return None;
            };
            return Some(refusals);
        }
        if bench.dials.iter().any(|(_, to)| *to == addr_of(2)) {
            bench.dials.retain(|(_, to)| *to == addr_of(2));
            refuse(bench);
        }
    }
    None
}

fn state(bench: &Bench) -> State {
    bench.node.member("b").unwrap().state
}

fn accusations(bench: &mut Bench) -> Vec<(SocketAddr, Bytes)> {
    bench
        .take_messages()
        .into_iter()
        .filter(|(_, message)| message[0] == 3)
        .collect()
}

#[test]
fn a_refusal_asks_others_then_accuses_and_tells_witnesses_directly() {
    let mut bench = knowing(prober(), &[VERSIONS; 9]);
    let seq = refused_once(&mut bench);
    let relays = asked(&mut bench);
    assert_eq!(relays.len(), 3);
    assert!(
        relays
            .iter()
            .all(|(to, number, nack)| *to != addr_of(2) && *number != seq && !nack)
    );
    bench.run(ms(120));
    assert_eq!(
        state(&bench),
        State::Alive,
        "the relays have time to respond"
    );
    bench.run(ms(10));
    assert_eq!(state(&bench), State::Suspect);
    let evidence = bench.node.evidence("b");
    let Cause::ProbeFailed(failure) = &evidence.last().unwrap().cause else {
        panic!("{evidence:?}")
    };
    assert_eq!((failure.tcp, failure.relays.len()), (TcpProbe::Refused, 3));
    assert!(
        failure.relays.iter().all(|relay| !relay.asked_to_nack),
        "silence from relays is not evidence"
    );
    let told = accusations(&mut bench);
    assert_eq!(told.len(), 6, "{told:?}");
    assert!(
        told.iter()
            .all(|(to, message)| *to != addr_of(2) && *message == suspect("b", 1, "a"))
    );
}

#[test]
fn it_takes_more_refusals_the_fewer_others_accuse() {
    // The number of other members, the accusers among them, and the refusals after which `b` is
    // declared failed.
    let cases = [
        (0, 0, 3),
        (1, 0, 6),
        (1, 1, 2),
        (8, 0, 6),
        (8, 1, 4),
        (8, 2, 2),
        (8, 4, 2),
    ];
    for (others, accusers, wanted) in cases {
        let case = format!("{others} others, of whom {accusers} accuse");
        let mut bench = knowing(prober(), &vec![VERSIONS; others + 1]);
        refused_once(&mut bench);
        for accuser in 0..accusers {
            bench.tell(&suspect("b", 1, &char::from(b'c' + accuser).to_string()));
        }
        assert_eq!(
            refusals_until_failed(&mut bench, 3900),
            Some(wanted),
            "{case}"
        );
        let evidence = bench.node.evidence("b");
        let Cause::Refused {
            since,
            accusers: named,
            ..
        } = &evidence.last().unwrap().cause
        else {
            panic!()
        };
        assert!(
            bench.now.since(*since) >= ms(275) * (wanted - 1),
            "{case}: the refusals are spaced out"
        );
        assert_eq!(
            named.len(),
            (usize::from(accusers) + 1).min(4),
            "{case}: {named:?}"
        );
        assert_eq!(bench.node.counters().verdicts_by_refusal, 1, "{case}");
    }
}

#[test]
fn an_unhealthy_node_needs_more_refusals() {
    let mut bench = knowing(prober(), &[VERSIONS; 9]);
    bench.tell(&suspect("a", 1, "x"));
    bench.tell(&suspect("a", 2, "x"));
    // Worsen the health score enough that acks received before `b` is checked do not restore it.
    while bench.node.stats().health_score < 7 {
        let incarnation = bench.node.local().incarnation;
        bench.tell(&suspect("a", incarnation, "x"));
    }
    refused_once(&mut bench);
    assert!(bench.node.stats().health_score > 0);
    bench.tell(&suspect("b", 1, "c"));
    bench.tell(&suspect("b", 1, "d"));
    assert_eq!(refusals_until_failed(&mut bench, 3000), Some(4));
}

/// Any sign of life ends a check, regardless of earlier refusals.
#[test]
fn a_sign_of_life_cancels_earlier_refusals() {
    type Sign = fn(&mut Bench, u32);
    let signs: [(&str, Sign); 6] = [
        ("nothing", |_, _| {}),
        ("the probe's ping is answered", |bench, seq| {
            bench.tell_from(addr_of(77), &ack(seq));
        }),
        ("a packet comes from its address", |bench, _| {
            bench.tell_from(addr_of(2), &ping("a", 5));
        }),
        ("it announces itself", |bench, _| {
            bench.tell(&alive("b", 2, addr_of(2)));
        }),
        ("a relay reaches it", |bench, _| {
            let relayed = asked(bench).first().expect("relays are asked").1;
            bench.tell_from(addr_of(77), &ack(relayed));
        }),
        ("we were paused meanwhile", |bench, _| {
            bench.now += ms(5000);
            bench.node.handle_timeout(bench.now);
            bench.collect();
        }),
    ];
    for (case, sign) in signs {
        let mut bench = knowing(prober(), &[VERSIONS; 9]);
        let seq = refused_once(&mut bench);
        sign(&mut bench, seq);
        bench.tell(&suspect("b", 2, "c"));
        bench.tell(&suspect("b", 2, "d"));
        // Discard further dials, so that the first refusal is the only evidence.
        bench.dials.clear();
        bench.run(ms(126));
        let accused = accusations(&mut bench)
            .iter()
            .any(|(_, message)| *message == suspect("b", 2, "a"));
        assert_eq!(accused, case == "nothing", "{case}");
        assert_eq!(bench.node.counters().verdicts_by_refusal, 0, "{case}");
    }
}

#[test]
fn a_direct_accusation_triggers_a_check_that_notifies_the_accused() {
    let mut bench = knowing(listener(), &[VERSIONS; 30]);
    bench.tell_from(addr_of(3), &suspect("b", 1, "c"));
    bench.run(ms(26));
    let [(stream, to)] = bench.dials[..] else {
        panic!("one dial: {:?}", bench.dials)
    };
    assert_eq!(to, addr_of(2));
    let told: Vec<Bytes> = bench
        .take_messages()
        .into_iter()
        .map(|(_, message)| message)
        .collect();
    assert_eq!(
        told[0],
        suspect("b", 1, "c"),
        "the accusation comes first: the answer can refute it"
    );
    let Ok(Message::Ping(asked)) = Message::decode(&told[1]) else {
        panic!("{told:?}")
    };
    // It responds over TCP, so this node does not join the accusers.
    let seq = asked.seq;
    bench.node.handle_stream_connected(bench.now, stream);
    bench.node.handle_stream_data(bench.now, stream, &ack(seq));
    bench.run(ms(2000));
    let counters = bench.node.counters();
    assert_eq!((counters.looks, counters.looks_answered), (1, 1));
    assert!(
        bench
            .node
            .evidence("b")
            .iter()
            .all(|piece| !matches!(piece.cause, Cause::ProbeFailed(_)))
    );
}

/// An accusation against `b` starts a check, and the TCP ack arrives before the UDP ack.
#[test]
fn an_answer_over_tcp_that_was_only_faster_says_nothing_about_udp() {
    let mut bench = knowing(prober(), &[VERSIONS; 9]);
    let ping_b = |bench: &mut Bench| loop {
        let (target, seq) = next_ping(bench);
        if target == addr_of(2) {
            return seq;
        }
        bench.tell(&ack(seq));
    };
    let seq = ping_b(&mut bench);
    bench.run(ms(1));
    bench.tell(&ack(seq));
    assert_eq!(bench.node.last_answer("b").unwrap().way, AnswerWay::Direct);
    bench.clear();
    bench.tell_from(addr_of(3), &suspect("b", 1, "c"));
    bench.run(ms(26));
    let [(stream, _)] = bench.dials[..] else {
        panic!("one dial: {:?}", bench.dials)
    };
    let check = pinged(&mut bench, addr_of(2)).unwrap();
    bench.node.handle_stream_connected(bench.now, stream);
    bench
        .node
        .handle_stream_data(bench.now, stream, &ack(check));
    let answer = bench.node.last_answer("b").unwrap();
    assert_eq!(
        (answer.at, answer.way, answer.rtt),
        (bench.now, AnswerWay::Tcp, None)
    );
    bench.tell(&alive("b", 2, addr_of(2)));
    bench.clear();
    // Its round-trip time is still known, so the next lost ping is noticed just as quickly.
    ping_b(&mut bench);
    bench.dials.clear();
    bench.run(ms(26));
    assert_eq!(bench.dials.len(), 1);
}

/// The sequence number of a ping to this address, if a ping was sent.
fn pinged(bench: &mut Bench, at: SocketAddr) -> Option<u32> {
    bench
        .take_messages()
        .into_iter()
        .find_map(|(to, message)| match Message::decode(&message) {
            Ok(Message::Ping(ping)) if to == at => Some(ping.seq),
            _ => None,
        })
}

/// Any TCP response other than the matching ack is no evidence about the member, or about this
/// node's streams.
#[test]
fn a_wrong_answer_to_a_ping_over_tcp_is_counted_as_that() {
    for (answer, failed) in [(0_u32, 0), (1, 1)] {
        let mut bench = knowing(listener(), &[VERSIONS; 30]);
        bench.tell_from(addr_of(3), &suspect("b", 1, "c"));
        bench.run(ms(26));
        let [(stream, _)] = bench.dials[..] else {
            panic!("one dial: {:?}", bench.dials)
        };
        let check = pinged(&mut bench, addr_of(2)).unwrap();
        bench.node.handle_stream_connected(bench.now, stream);
        bench
            .node
            .handle_stream_data(bench.now, stream, &ack(check.wrapping_add(answer)));
        bench.collect();
        let counters = bench.node.counters();
        assert_eq!(
            (counters.tcp_pings_failed, counters.looks_answered),
            (failed, 1 - failed)
        );
        assert_eq!(
            (counters.streams_failed, counters.messages_dropped),
            (0, failed)
        );
        assert_eq!(bench.noticed("message_dropped"), failed > 0);
    }
}

fn check_connections(bench: &Bench) -> usize {
    bench
        .node
        .occupancy()
        .find(|size| size.what == "connections of looks")
        .unwrap()
        .held
}

#[test]
fn a_pending_connection_ends_with_its_check() {
    let mut bench = knowing(listener(), &[VERSIONS; 30]);
    bench.tell_from(addr_of(3), &suspect("b", 1, "c"));
    bench.run(ms(26));
    assert_eq!((bench.dials.len(), check_connections(&bench)), (1, 1));
    bench.tell_from(addr_of(2), &ping("a", 5));
    assert_eq!(check_connections(&bench), 0);
    // An open connection waits for its response as long as other streams do, since a paused member
    // may still respond.
    bench.tell_from(addr_of(4), &suspect("c", 1, "d"));
    bench.dials.clear();
    bench.run(ms(26));
    let [(stream, _)] = bench.dials[..] else {
        panic!("one dial: {:?}", bench.dials)
    };
    bench.node.handle_stream_connected(bench.now, stream);
    bench.run(ms(5_000));
    assert_eq!(check_connections(&bench), 1);
    bench.run(ms(6_000));
    assert_eq!(check_connections(&bench), 0);
    // A silent member does not count as a stream failure.
    let counters = bench.node.counters();
    assert_eq!((counters.streams_failed, counters.tcp_pings_failed), (0, 1));
}

/// The accused is paused: its machine accepts connections, but nothing responds.
#[test]
fn however_often_a_member_is_accused_connections_to_it_are_few() {
    let mut bench = knowing(listener(), &[VERSIONS; 30]);
    let mut dials = 0;
    let mut most = 0;
    for incarnation in 1..350 {
        bench.tell_from(addr_of(3), &suspect("b", incarnation, "c"));
        bench.run(ms(26));
        for (stream, _) in std::mem::take(&mut bench.dials) {
            bench.node.handle_stream_connected(bench.now, stream);
            dials += 1;
        }
        bench.tell_from(addr_of(3), &alive("b", incarnation + 1, addr_of(2)));
        most = most.max(check_connections(&bench));
    }
    assert_eq!((dials, most), (128, 128));
    assert!(bench.node.occupancy().all(|size| size.held <= size.limit));
    let counters = bench.node.counters();
    assert_eq!(
        (counters.looks, counters.looks_over_limit),
        (349, 349 - 128)
    );
}

#[test]
fn silence_confirms_nothing() {
    let mut bench = knowing(listener(), &[VERSIONS; 30]);
    bench.tell_from(addr_of(3), &suspect("b", 1, "c"));
    let before = bench.node.suspicion_ends("b");
    bench.clear();
    bench.run(ms(700));
    assert_eq!(
        (bench.dials.len(), accusations(&mut bench).len()),
        (1, 1),
        "one check, and only `b` receives the accusation"
    );
    assert_eq!(bench.node.suspicion_ends("b"), before);
}

#[test]
fn few_members_check_after_a_secondhand_accusation() {
    let mut lookers = 0;
    for seed in 0..300 {
        let mut bench = Bench::seeded(listener(), seed);
        for n in 2..62 {
            bench.tell(&alive(&format!("m{n}"), 1, addr_of(n)));
        }
        bench.tell(&suspect("m9", 1, "m8"));
        bench.run(ms(26));
        lookers += bench.dials.len();
    }
    // Three of the 59 others on average: 15 of 300.
    assert!(
        (5..32).contains(&lookers),
        "{lookers} of 300 members checked"
    );
}

#[test]
fn an_accused_member_refutes_with_its_answer() {
    let mut bench = Bench::new(quiet("b", addr_of(2)));
    bench.take_gossip();
    bench.clear();
    let packet = bench.codec.seal_packet(
        &[suspect("b", 1, "c"), ping("b", 9)],
        thane_wire::packet::Checksum::Omit,
        [0; 12],
    );
    bench.packet(addr_of(1), &packet);
    let answer: Vec<Bytes> = bench
        .take_messages()
        .into_iter()
        .map(|(_, message)| message)
        .collect();
    assert_eq!(
        answer[0],
        encode(&Message::Ack(Ack {
            seq: 9,
            payload: None
        }))
    );
    let Ok(Message::Alive(refutation)) = Message::decode(&answer[1]) else {
        panic!("{answer:?}")
    };
    assert_eq!((refutation.node, refutation.incarnation), ("b", 2));
}

#[test]
fn many_simultaneous_refusals_are_blamed_on_the_network() {
    let names: Vec<String> = (2..11)
        .map(|n| char::from(b'b' + n - 2).to_string())
        .collect();
    // How many of nine members refuse, and whether they are declared failed before their suspicions
    // could expire.
    for (refusing, failed) in [(3, true), (6, false)] {
        let mut bench = knowing(prober(), &[VERSIONS; 9]);
        for name in &names[..refusing] {
            let from = |n: u8| char::from(b'b' + n).to_string();
            bench.tell_from(addr_of(9), &suspect(name, 1, &from(7)));
            bench.tell_from(addr_of(10), &suspect(name, 1, &from(8)));
        }
        for _ in 0..2500 {
            bench.run(ms(1));
            for (stream, to) in std::mem::take(&mut bench.dials) {
                if (2..2 + refusing as u8).any(|n| addr_of(n) == to) {
                    let refused = StreamFailure::Refused("connection refused".into());
                    bench.node.handle_stream_failed(bench.now, stream, refused);
                }
            }
        }
        let gone = names
            .iter()
            .filter(|name| bench.node.member(name).unwrap().state == State::Dead)
            .count();
        assert_eq!(gone, if failed { refusing } else { 0 }, "{refusing} refuse");
    }
}

#[test]
fn no_checks_run_without_the_rule_or_without_tcp() {
    let off = |detector| Config {
        detector,
        ..prober()
    };
    let cases = [
        ("Serf's rules", off(Detector::lifeguard()), VERSIONS),
        (
            "both rules off",
            off(Detector {
                refusals: false,
                look_for_yourself: false,
                ..Detector::thane()
            }),
            VERSIONS,
        ),
        (
            "no pings over TCP",
            Config {
                tcp_pings: false,
                ..prober()
            },
            VERSIONS,
        ),
        ("a member without TCP pings", prober(), [1, 2, 2, 2, 5, 5]),
    ];
    for (case, config, versions) in cases {
        let mut bench = knowing(config, &[versions; 4]);
        bench.tell_from(addr_of(3), &suspect("b", 1, "c"));
        next_ping(&mut bench);
        bench.run(ms(450));
        assert_eq!(bench.dials, [], "{case}");
        assert_eq!(bench.node.counters().looks, 0, "{case}");
    }
}

#[test]
fn death_notices_are_sent_immediately_but_rate_limited() {
    for spread_at_once in [true, false] {
        let detector = Detector {
            spread_at_once,
            ..Detector::thane()
        };
        let config = Config {
            gossip_interval: ms(200),
            detector,
            ..quiet("a", addr_of(1))
        };
        let mut bench = knowing(config, &[VERSIONS; 30]);
        bench.run(ms(1));
        for n in 0..20 {
            let name = char::from(b'b' + n).to_string();
            bench.tell(&dead(&name, 1, "z"));
        }
        let rounds = bench.node.counters().extra_gossip_rounds;
        assert_eq!(rounds, u64::from(spread_at_once), "in one instant");
        bench.run(ms(2000));
        let rounds = bench.node.counters().extra_gossip_rounds;
        assert_eq!(
            rounds,
            3 * u64::from(spread_at_once),
            "the other nineteen updates shared two more rounds"
        );
    }
}

#[test]
fn a_restart_within_a_moment_fails_nobody() {
    for down in [50, 100, 200] {
        let mut net = Net::joined(5);
        for seed in 0..10 {
            net.down.insert(2);
            net.run(ms(down));
            net.down.remove(&2);
            net.nodes[2] = Bench::seeded(lan(2), 500 + seed);
            net.nodes[2].now = net.now;
            net.nodes[2].node.handle_timeout(net.now);
            net.join(2, 3);
            net.run(ms(7_000));
            for at in [0, 1, 3, 4] {
                let events = net.nodes[at].take_events();
                assert!(
                    !events.contains(&"failed:n2".to_owned()),
                    "down {down} ms, node {at}: {events:?}"
                );
            }
        }
    }
}

/// A death is gossiped only a limited number of times. A member that missed it and accuses the dead
/// member is informed, if the accusation comes directly from it.
#[test]
fn a_peer_that_accuses_a_dead_member_receives_the_death_notice() {
    let cases = [
        (Detector::thane(), 4, 1, true),
        (Detector::thane(), 5, 1, false),
        (Detector::thane(), 4, 0, false),
        // The accuser knows a later incarnation of the member than this node does.
        (Detector::thane(), 4, 2, false),
        (Detector::lifeguard(), 4, 1, false),
    ];
    for (detector, from, incarnation, told) in cases {
        let case = format!("{detector:?}, from {from}, incarnation {incarnation}");
        let mut bench = knowing(
            Config {
                detector,
                ..listener()
            },
            &[VERSIONS; 9],
        );
        bench.tell_from(addr_of(3), &dead("b", 1, "c"));
        bench.clear();
        bench.tell_from(addr_of(from), &suspect("b", incarnation, "d"));
        let sent = bench.take_messages();
        assert_eq!(
            sent == [(addr_of(4), dead("b", 1, "a").into())],
            told,
            "{case}: {sent:?}"
        );
        assert_eq!(sent.is_empty(), !told, "{case}: {sent:?}");
    }
}
