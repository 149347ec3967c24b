//! A quiet node: it neither wakes needlessly nor sends members what they already know.

use std::collections::BTreeSet;

use thane_core::{Capabilities, Config};
use thane_wire::gossip::NodeStateKind;

use super::net::{Net, lan};
use super::support::{Bench, VERSIONS, addr_of, alive, encode_record, ms, quiet};

#[test]
fn a_node_with_nothing_to_gossip_is_not_woken_for_it() {
    let mut net = Net::new([lan(0)]);
    net.run(ms(5000));
    let node = &mut net.nodes[0].node;
    let end = net.now + ms(10_000);
    let rounds = node.counters().gossip_rounds;
    let mut wakes = 0;
    while node.poll_timeout() <= end {
        let due = node.poll_timeout();
        node.handle_timeout(due);
        wakes += 1;
    }
    assert!(
        wakes <= 15,
        "{wakes} wake-ups in ten seconds; ten are expected, for probes"
    );
    // Rounds are still counted, for Serf's metric, up to the last input, which was at most a second
    // ago.
    let counted = node.counters().gossip_rounds - rounds;
    assert!(
        (45..=55).contains(&counted),
        "{counted} rounds in ten seconds"
    );
}

#[test]
fn gossip_rounds_keep_their_phase_while_idle() {
    let mut net = Net::joined(2);
    net.run(ms(20_000));
    let node = &mut net.nodes[0].node;
    let now = net.now;
    node.user_event(now, "deploy", b"", false).unwrap();
    let wait = node.poll_timeout().since(now);
    assert!(
        wait <= ms(200),
        "a round of gossip is due within its interval: {wait:?}"
    );
}

#[test]
fn a_lone_joiner_gossips_only_its_own_announcement() {
    let mut net = Net::new((0..6).map(lan));
    for at in 1..5 {
        net.join(at, 0);
    }
    net.run(ms(60_000));
    assert!(
        net.nodes[..5]
            .iter()
            .all(|bench| bench.node.stats().live == 5)
    );
    let queued = |bench: &Bench| bench.node.stats().membership_queue;
    assert!(
        net.nodes[..5].iter().all(|bench| queued(bench) == 0),
        "the gossip queues are empty"
    );
    net.join(5, 0);
    assert_eq!(
        net.nodes[5].node.stats().live,
        6,
        "the newcomer knows all members"
    );
    assert_eq!(
        queued(&net.nodes[5]),
        1,
        "the newcomer gossips only its own announcement"
    );
    assert!(net.run_until(ms(20_000), |net| net.all_see(6)));
}

#[test]
fn a_join_between_two_clusters_is_gossiped_to_both() {
    // 0 and 1 are one cluster, 2 and 3 another; 1 joins 2.
    let mut net = Net::new((0..4).map(lan));
    net.join(1, 0);
    net.join(3, 2);
    net.run(ms(20_000));
    net.join(1, 2);
    let told = net.run_until(ms(5_000), |net| net.all_see(4));
    assert!(
        told,
        "gossip informs both clusters long before their next state exchange"
    );
}

/// A node that only exchanges state: every 3,000 s, starting after more than 600 s, with an
/// unscheduled exchange after 100 to 200 s. It has learned of all these members in one batch.
fn one_that_knows(others: u8) -> Bench {
    let new = |seed| {
        let config = Config {
            push_pull_interval: ms(3_000_000),
            probe_interval: ms(0),
            ..quiet("a", addr_of(1))
        };
        let mut bench = Bench::seeded(config, seed);
        let records: Vec<Vec<u8>> = (2..2 + others).map(record).collect();
        bench.push(true, &records);
        bench
    };
    let is_late = |seed: &u64| {
        let mut bench = new(*seed);
        bench.run(ms(600_000));
        bench.dials.is_empty()
    };
    new((1..10).find(is_late).unwrap())
}

fn record(number: u8) -> Vec<u8> {
    encode_record(
        &format!("m{number}"),
        1,
        addr_of(number),
        NodeStateKind::Alive,
        &VERSIONS,
    )
}

/// Counts the exchanges that begin before the next exchange could be late.
fn exchanges(bench: &mut Bench) -> usize {
    bench.dials.clear();
    bench.run(ms(200_000));
    bench.dials.len()
}

#[test]
fn an_exchange_that_brings_a_new_member_triggers_another() {
    let mut bench = one_that_knows(40);
    assert_eq!(
        exchanges(&mut bench),
        0,
        "the first exchange triggers no extra exchange"
    );
    bench.push(false, &[record(50)]);
    assert_eq!(exchanges(&mut bench), 1);
    bench.push(false, &[record(50)]);
    assert_eq!(
        exchanges(&mut bench),
        0,
        "no new member, so no extra exchange"
    );
}

#[test]
fn a_failed_extra_exchange_is_retried() {
    let versions = Capabilities::DIGESTS.behind(VERSIONS);
    let record = |number: u8| {
        encode_record(
            &format!("m{number}"),
            1,
            addr_of(number),
            NodeStateKind::Alive,
            &versions,
        )
    };
    let config = Config {
        push_pull_interval: ms(3_000_000),
        probe_interval: ms(0),
        ..quiet("a", addr_of(1))
    };
    let mut bench = Bench::new(config);
    bench.push(true, &(2..5).map(record).collect::<Vec<_>>());
    // The scheduled exchange may come first.
    let out_of_turn = exchanges(&mut bench);
    assert!(
        (2..=9).contains(&out_of_turn),
        "failed exchanges are retried with other members: {out_of_turn}"
    );
    let asked = bench
        .dials
        .iter()
        .map(|(_, to)| *to)
        .collect::<BTreeSet<_>>();
    assert!(asked.len() > 1, "{asked:?}");
}

#[test]
fn gossip_about_many_new_members_triggers_an_exchange() {
    let mut bench = one_that_knows(60);
    let mut told = |numbers: std::ops::Range<u8>| {
        numbers.for_each(|number| bench.tell(&alive(&format!("m{number}"), 1, addr_of(number))));
        exchanges(&mut bench)
    };
    assert_eq!(
        told(70..73),
        0,
        "three new members among more than sixty trigger nothing"
    );
    assert_eq!(told(73..76), 1, "six new members trigger an exchange");
    assert_eq!(told(76..79), 0, "the count restarts after an exchange");
    assert_eq!(bench.node.counters().extra_push_pulls, 1);
}

#[test]
fn extra_exchanges_are_limited() {
    let mut bench = one_that_knows(40);
    let mut begun = 0;
    for number in 50..80 {
        bench.push(false, &[record(number)]);
        begun += exchanges(&mut bench);
    }
    // The 6,000 s include one scheduled exchange. It allows eight more, and so does the upcoming
    // exchange.
    assert!((9..=17).contains(&begun), "{begun}");
}
