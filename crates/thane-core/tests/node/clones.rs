//! A virtual machine that is resumed twice from one memory image, giving two runs with a shared
//! history.

use std::collections::BTreeMap;

use thane_core::{
    Config, Entropy, Input, Key, Keyring, Node, Output, QueryParams, Replay, Seed, StreamId, Time,
};
use thane_wire::packet::Checksum;

use super::net::Net;
use super::support::{Bench, addr_of, alive, codec_of, ms, ping, quiet};

/// The number of steps before and after the image was taken.
const BEFORE: u32 = 40;
const AFTER: u32 = 200;
/// The nonce's offset in an encrypted packet and in a stream. It follows the version, which in a
/// stream follows the frame's type and length.
const PACKET_NONCE: usize = 1;
const STREAM_NONCE: usize = 6;

/// Everything that was encrypted with each nonce, across all runs of one node.
type Sealed = BTreeMap<Vec<u8>, Vec<Vec<u8>>>;

/// Runs the node once, and records what it encrypts. `life` varies the inputs after the image.
fn live(life: u32, entropy: impl Fn(u32) -> Option<Entropy>, sealed: &mut Sealed) -> usize {
    let config = Config {
        keyring: Keyring::new([Key::new(&[7; 32]).unwrap()]),
        ..Config::lan("a", addr_of(1))
    };
    let codec = codec_of(&config);
    let mut node = Node::new(config, Seed::from(7), Time::ZERO).unwrap();
    let mut now = Time::ZERO;
    let mut count = 0;
    let mut open = Vec::<StreamId>::new();
    for step in 0..BEFORE + AFTER {
        let told = if step < BEFORE { 0 } else { life };
        now += ms(50);
        let packet = |message: Vec<u8>| {
            let packet = codec.seal_packet(&[message], Checksum::Add, [9; 12]);
            Input::Packet {
                from: addr_of(2),
                packet: packet.into(),
            }
        };
        let input = match (step % 4, open.pop()) {
            (_, Some(stream)) => Input::StreamConnected { stream },
            (0, None) => packet(alive("b", step + told, addr_of(2))),
            (1, None) => packet(ping("a", step + 1000 * told)),
            (2, None) if step % 40 == 2 => Input::Join {
                addrs: vec![addr_of(2)],
                replay: Replay::Ignore,
            },
            _ => Input::Timeout,
        };
        if let Some(entropy) = entropy(step) {
            assert!(node.wants_entropy(&input));
            node.handle(now, Input::Entropy(entropy));
        }
        node.handle(now, input);
        while let Some(output) = node.poll_output() {
            let (bytes, at) = match output {
                Output::Send { packet, .. } => (packet, PACKET_NONCE),
                Output::Write { bytes, .. } => (bytes.to_vec(), STREAM_NONCE),
                Output::Dial { stream, .. } => {
                    open.push(stream);
                    continue;
                }
                _ => continue,
            };
            count += 1;
            let same = sealed.entry(bytes[at..at + 12].to_vec()).or_default();
            if !same.contains(&bytes) {
                same.push(bytes);
            }
        }
    }
    let used = node
        .key_uses()
        .iter()
        .map(|used| used.packets + used.streams)
        .sum::<u64>();
    assert_eq!(used, count as u64, "every encryption is counted");
    assert!(node.key_uses()[0].streams > 3, "streams are encrypted too");
    count
}

/// Counts the nonces that two runs used for different bytes.
fn repeated(
    first: impl Fn(u32) -> Option<Entropy>,
    second: impl Fn(u32) -> Option<Entropy>,
) -> usize {
    let mut sealed = Sealed::new();
    let count = live(1, first, &mut sealed) + live(2, second, &mut sealed);
    assert!(count > 200, "too few messages were encrypted: {count}");
    assert!(
        sealed.len() < count,
        "both runs are identical before the image was taken"
    );
    sealed.values().filter(|same| same.len() > 1).count()
}

#[test]
fn clones_never_encrypt_different_bytes_with_the_same_nonce() {
    let fresh = |life: u32| {
        move |step: u32| {
            let given = if step < BEFORE {
                step
            } else {
                step + 1_000_000 * life
            };
            Some(Entropy(
                u128::from(given)
                    .wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
                    .to_le_bytes(),
            ))
        }
    };
    assert_eq!(repeated(fresh(1), fresh(2)), 0);
    // A system that does not know that it was resumed gives both runs the same entropy for a while.
    assert_eq!(repeated(fresh(1), fresh(1)), 0);
    // This is the failure that fresh entropy prevents.
    assert!(repeated(|_| None, |_| None) > 50);
}

#[test]
fn clones_send_queries_with_different_ids() {
    let ask = |entropy: Option<u8>| {
        let config = Config {
            compression: false,
            ..Config::lan("a", addr_of(1))
        };
        let mut node = Node::new(config, Seed::from(7), Time::ZERO).unwrap();
        let input = Input::Query {
            name: "q".into(),
            payload: "".into(),
            params: QueryParams::default(),
        };
        assert!(node.wants_entropy(&input) && !node.wants_entropy(&Input::Timeout));
        node.handle(
            Time::ZERO,
            Input::Packet {
                from: addr_of(2),
                packet: alive("b", 1, addr_of(2)).into(),
            },
        );
        if let Some(entropy) = entropy {
            node.handle_entropy(Entropy([entropy; 16]));
        }
        node.handle(Time::ZERO, input);
        // Gossip delivers it to b.
        let mut packets = Vec::new();
        for _ in 0..20 {
            node.handle_timeout(node.poll_timeout());
            while let Some(output) = node.poll_output() {
                if let Output::Send { packet, .. } = output {
                    packets.push(packet);
                }
            }
        }
        assert!(
            packets
                .iter()
                .any(|packet| packet.windows(2).any(|some| some == b"ID")),
            "the query is sent"
        );
        packets
    };
    assert_eq!(ask(None), ask(None));
    assert_eq!(ask(Some(1)), ask(Some(1)));
    assert_ne!(ask(Some(1)), ask(Some(2)));
}

/// A node sends `events` events, is rolled back to before the first, and sends `name`. Returns the
/// events that each of the three nodes then delivers.
fn send_after_going_back(events: u64, name: &str) -> [Vec<String>; 3] {
    let config = |at: u8| Config {
        gossip_interval: ms(200),
        ..quiet(&format!("n{at}"), addr_of(at + 1))
    };
    let started = |at: u8| {
        let mut bench = Bench::new(config(at));
        for other in (0..3).filter(|other| *other != at) {
            bench.tell(&alive(&format!("n{other}"), 1, addr_of(other + 1)));
        }
        bench
    };
    let mut net = Net::of((0..3).map(started).collect());
    let send = |net: &mut Net, name: &str, life: u8| {
        let now = net.now;
        net.nodes[0].node.handle_entropy(Entropy([life; 16]));
        net.nodes[0]
            .node
            .user_event(now, name, b"v42", false)
            .unwrap();
        net.run(ms(5_000));
    };
    send(&mut net, "deploy", 1);
    for number in 1..events {
        send(&mut net, &format!("event-{number}"), 1);
    }
    net.nodes[0] = started(0);
    net.nodes[0].node.handle_timeout(net.now);
    net.nodes.iter_mut().for_each(Bench::clear);
    send(&mut net, name, 2);
    [0, 1, 2].map(|at| net.nodes[at].take_events())
}

#[test]
fn an_event_of_a_node_that_went_back_in_time_is_delivered_once_everywhere() {
    let told = |time: u64| vec![format!("user:deploy@{time}")];
    // A duplicate of the first event.
    assert_eq!(
        send_after_going_back(1, "deploy"),
        [told(1), told(2), told(2)]
    );
    assert_eq!(
        send_after_going_back(3, "deploy"),
        [told(1), told(4), told(4)]
    );
    // Too old to be distinguished from a duplicate.
    assert_eq!(
        send_after_going_back(600, "deploy"),
        [told(1), told(601), told(601)]
    );
    // Another event has the same time.
    assert_eq!(
        send_after_going_back(3, "other"),
        [1, 1, 1].map(|time| vec![format!("user:other@{time}")])
    );
}
