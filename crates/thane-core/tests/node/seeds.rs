//! Finding the cluster through seed names when no other member is left (SF-305, SF-605).

use thane_core::{Level, Network, Replay, Status};
use thane_wire::gossip::NodeStateKind;

use super::net::{Net, lan};
use super::support::{Bench, VERSIONS, addr_of, encode_record, ms, quiet};

/// Returns whether node `at` has requested a seed lookup, and clears the request.
fn asked(net: &mut Net, at: usize) -> bool {
    std::mem::take(&mut net.nodes[at].seed_lookups) > 0
}

/// Advances time until node `at` requests a seed lookup. Returns the time taken, if it is within
/// `limit_ms`.
fn next_lookup(net: &mut Net, at: usize, limit_ms: u64) -> Option<u64> {
    let start = net.now;
    net.run_until(ms(limit_ms), |net| net.nodes[at].seed_lookups > 0);
    asked(net, at).then(|| net.now.since(start).as_millis() as u64)
}

/// Advances time, and resolves the seeds to these nodes whenever node `at` asks. Returns the number
/// of lookups.
fn count_lookups(net: &mut Net, at: usize, with: &[usize], seconds: u64) -> usize {
    let mut lookups = 0;
    for _ in 0..seconds {
        net.run(ms(1_000));
        if asked(net, at) {
            answer(net, at, with);
            lookups += 1;
        }
    }
    lookups
}

fn answer(net: &mut Net, at: usize, with: &[usize]) {
    let addrs: Vec<_> = with.iter().map(|at| net.addr(*at)).collect();
    let now = net.now;
    net.nodes[at].node.handle_seeds_looked_up(now, &addrs);
    net.pump();
}

/// The other members died at their known addresses, and the names resolve to the cluster's new
/// addresses.
#[test]
fn sf_305_a_cluster_that_moved_is_found_by_its_names() {
    let mut net = Net::new((0..4).map(lan));
    for at in 1..3 {
        net.join(at, 0);
    }
    assert!(net.run_until(ms(20_000), |net| net.status(2, "n1") == Some(Status::Alive)));
    net.nodes[2].node.seeds_changed(net.now, 1);
    assert!(count_lookups(&mut net, 2, &[0], 60) <= 2, "a seed is alive");
    net.down.extend([0, 1]);
    assert!(net.run_until(ms(60_000), |net| net.nodes[2].node.stats().live == 1));
    next_lookup(&mut net, 2, 300_000).expect("the node is now alone");
    // The names still resolve to the departed members, or to nothing.
    let mut last = 0;
    for with in [&[0, 1][..], &[], &[0]] {
        answer(&mut net, 2, with);
        let pause = next_lookup(&mut net, 2, 200_000).expect("the lookups continue");
        assert!(pause > last, "the backoff grows: {last} ms, {pause} ms");
        last = pause;
    }
    answer(&mut net, 2, &[3]);
    assert!(net.run_until(ms(5_000), |net| {
        net.status(2, "n3") == Some(Status::Alive) && net.status(3, "n2") == Some(Status::Alive)
    }));
    assert!(
        count_lookups(&mut net, 2, &[3], 60) <= 2,
        "a seed is alive again"
    );
}

#[test]
fn a_name_that_resolves_only_to_this_node_finds_no_members() {
    let mut net = Net::new([lan(0)]);
    net.nodes[0].node.seeds_changed(net.now, 1);
    net.pump();
    assert!(asked(&mut net, 0), "the first wave is sent immediately");
    answer(&mut net, 0, &[0]);
    assert!(net.nodes[0].noticed("seeds_failed"));
    // On none of its networks.
    let mut config = lan(0);
    let at = "192.0.2.7:7946".parse().unwrap();
    config.networks = vec![Network {
        name: "site".to_owned(),
        addr: at,
    }];
    let mut multihomed = Net::new([config]);
    multihomed.nodes[0].node.seeds_changed(multihomed.now, 1);
    multihomed.pump();
    multihomed.nodes[0]
        .node
        .handle_seeds_looked_up(multihomed.now, &[at]);
    multihomed.pump();
    assert!(multihomed.nodes[0].noticed("seeds_failed"));
    assert_eq!(multihomed.nodes[0].node.counters().streams_dialed, 0);
    let longest = (0..12).map(|_| {
        let pause = next_lookup(&mut net, 0, 200_000).expect("the lookups never stop");
        answer(&mut net, 0, &[]);
        pause
    });
    let longest = longest.max().unwrap();
    assert!(
        (90_000..=150_000).contains(&longest),
        "the maximum backoff is about two minutes: {longest} ms"
    );
    assert!(
        net.nodes[0].done.is_empty(),
        "internal joins report no result to the application"
    );
}

/// Old events are only for members that were in the cluster before.
#[test]
fn the_first_join_through_seeds_brings_no_history() {
    let mut net = Net::new([lan(0), lan(1)]);
    let now = net.now;
    net.nodes[0]
        .node
        .user_event(now, "history", b"", false)
        .unwrap();
    net.nodes[1].node.seeds_changed(now, 1);
    net.pump();
    answer(&mut net, 1, &[0]);
    assert!(net.run_until(ms(5_000), |net| net.all_see(2)));
    net.run(ms(60_000));
    let user = |event: &&thane_core::Event| matches!(event, thane_core::Event::User(_));
    assert_eq!(net.nodes[1].events.iter().find(user), None);
}

/// If one address does not respond, the join lasts until the timeout, while the cluster keeps
/// running.
#[test]
fn events_during_a_slow_join_are_not_history() {
    let mut net = Net::new((0..4).map(lan));
    net.join(1, 0);
    let now = net.now;
    net.nodes[0]
        .node
        .user_event(now, "history", b"", false)
        .unwrap();
    net.run(ms(2_000));
    net.silent.insert(net.addr(3));
    let now = net.now;
    let seeds = [net.addr(0), net.addr(3)];
    net.nodes[2].node.join(now, &seeds, Replay::Ignore).unwrap();
    net.run(ms(1_000));
    assert_eq!(net.status(2, "n1"), Some(Status::Alive));
    // The event arrives not by gossip, but in an exchange that a member starts.
    net.no_udp.insert(net.addr(2));
    let now = net.now;
    net.nodes[0]
        .node
        .user_event(now, "news", b"", false)
        .unwrap();
    net.join(0, 2);
    assert_eq!(net.nodes[2].done, [], "the join is still in progress");
    let user = |event: &thane_core::Event| match event {
        thane_core::Event::User(event) => Some(event.name.to_string()),
        _ => None,
    };
    let heard: Vec<String> = net.nodes[2].events.iter().filter_map(user).collect();
    assert_eq!(heard, ["news"]);
}

#[test]
fn without_names_and_after_a_leave_nothing_is_looked_up() {
    let mut net = Net::new([lan(0), lan(1)]);
    let now = net.now;
    net.nodes[0].node.seeds_changed(now, 2);
    net.pump();
    assert!(asked(&mut net, 0));
    // The attempt in progress finishes, and no other follows.
    net.nodes[0].node.seeds_changed(now, 0);
    answer(&mut net, 0, &[]);
    assert_eq!(next_lookup(&mut net, 0, 300_000), None);

    net.nodes[1].node.seeds_changed(net.now, 1);
    net.pump();
    assert!(asked(&mut net, 1));
    let now = net.now;
    net.nodes[1].node.leave(now).unwrap();
    answer(&mut net, 1, &[0]);
    assert!(net.nodes[1].node.join(net.now, &[], Replay::Old).is_err());
    assert_eq!(next_lookup(&mut net, 1, 300_000), None);
}

/// Clients that can see each other lose all seeds simultaneously. The names resolve to a seed that
/// has returned at a new address.
#[test]
fn connected_members_look_for_their_lost_seeds() {
    let mut net = Net::new((0..4).map(lan));
    for at in 1..3 {
        net.join(at, 0);
    }
    assert!(net.run_until(ms(20_000), |net| net.status(2, "n1") == Some(Status::Alive)));
    for at in 1..3 {
        net.nodes[at].node.seeds_changed(net.now, 1);
    }
    assert!(
        count_lookups(&mut net, 1, &[0], 60) <= 2,
        "the seed is there"
    );
    net.down.insert(0);
    next_lookup(&mut net, 1, 20_000).expect("no seed is there");
    // The name still resolves to an unused address.
    let mut last = 0;
    for _ in 0..3 {
        answer(&mut net, 1, &[0]);
        let pause = next_lookup(&mut net, 1, 200_000).expect("the lookups continue");
        assert!(pause > last, "the backoff grows: {last} ms, {pause} ms");
        last = pause;
    }
    let told = |net: &Net| {
        net.nodes[1]
            .notices
            .iter()
            .filter(|notice| notice.kind.starts_with("seeds") && notice.level > Level::Debug)
            .count()
    };
    let before = told(&net);
    assert!(before <= 2, "logged once per outage, not once per attempt");
    answer(&mut net, 1, &[3]);
    assert!(net.run_until(ms(5_000), |net| {
        net.status(3, "n2") == Some(Status::Alive) && net.status(2, "n3") == Some(Status::Alive)
    }));
    // The other client learns the seed's new address, and does not need to join it.
    if asked(&mut net, 2) || next_lookup(&mut net, 2, 20_000).is_some() {
        answer(&mut net, 2, &[3]);
        assert!(!net.nodes[2].noticed("seeds_joined"));
    }
    assert!(count_lookups(&mut net, 1, &[3], 300) <= 7);
}

/// The backoff grows while other members remain. Once they are gone too, the names are the only way
/// back.
#[test]
fn a_node_that_is_left_alone_skips_the_backoff() {
    let mut net = Net::new((0..3).map(lan));
    for at in 1..3 {
        net.join(at, 0);
    }
    assert!(net.run_until(ms(20_000), |net| net.status(2, "n1") == Some(Status::Alive)));
    net.nodes[1].node.seeds_changed(net.now, 1);
    net.down.insert(0);
    while next_lookup(&mut net, 1, 300_000).expect("no seed is there") < 35_000 {
        answer(&mut net, 1, &[0]);
    }
    answer(&mut net, 1, &[0]);
    net.run(ms(1_000));
    net.down.insert(2);
    let pause = next_lookup(&mut net, 1, 300_000).expect("there are no peers");
    assert!(pause < 25_000, "{pause} ms");
}

/// All members share one configuration, so the seed itself has no other seed to look for.
#[test]
fn the_only_seed_does_not_look_for_itself() {
    let mut net = Net::new((0..2).map(lan));
    net.join(0, 0);
    net.nodes[0].node.seeds_changed(net.now, 1);
    net.pump();
    asked(&mut net, 0);
    answer(&mut net, 0, &[0]);
    net.join(1, 0);
    assert!(net.run_until(ms(5_000), |net| net.all_see(2)));
    let dialed = net.nodes[0].node.counters().streams_seed_unreachable;
    assert!(count_lookups(&mut net, 0, &[0], 600) <= 21);
    assert_eq!(
        net.nodes[0].node.counters().streams_seed_unreachable,
        dialed
    );
    assert!(!net.nodes[0].noticed("seeds_joined") && net.nodes[0].node.foreign_seeds().is_empty());
}

/// A thousand members that lose their seeds do not all query the name servers simultaneously.
#[test]
fn members_of_a_large_cluster_take_turns() {
    let mut first_lookups = Vec::new();
    for seed in 0..40 {
        let mut bench = Bench::seeded(quiet("self", addr_of(1)), seed);
        bench.node.seeds_changed(bench.now, 1);
        bench.collect();
        let members: Vec<Vec<u8>> = (0..1000u32)
            .map(|n| {
                let at =
                    std::net::SocketAddr::from(([10, 0, (n / 250) as u8, (n % 250) as u8], 7946));
                encode_record(&format!("m{n}"), 1, at, NodeStateKind::Alive, &VERSIONS)
            })
            .collect();
        bench.push(false, &members);
        // It was alone at first, and did a lookup then.
        bench.seed_lookups = 0;
        bench.node.handle_seeds_looked_up(bench.now, &[]);
        bench.collect();
        let mut seconds = 0;
        while bench.seed_lookups == 0 {
            bench.run(ms(1_000));
            seconds += 1;
        }
        first_lookups.push(seconds);
    }
    let at_once = first_lookups
        .iter()
        .filter(|seconds| **seconds <= 10)
        .count();
    assert!(at_once <= 10, "{first_lookups:?}");
    assert!(
        first_lookups.iter().all(|seconds| *seconds <= 1_300),
        "{first_lookups:?}"
    );
}

/// An application that waits for [`thane_core::Node::has_joined`] must neither wait forever nor
/// continue too early.
#[test]
fn a_node_with_new_seeds_has_not_joined_yet() {
    let mut net = Net::new([lan(0)]);
    net.nodes[0].node.seeds_changed(net.now, 1);
    answer(&mut net, 0, &[0]);
    assert!(
        net.nodes[0].node.has_joined(),
        "the only seed bootstraps the cluster"
    );
    net.nodes[0].node.seeds_changed(net.now, 1);
    assert!(
        !net.nodes[0].node.has_joined(),
        "the new names have not been resolved yet"
    );
}

#[test]
fn a_seed_address_that_leads_to_namesakes_is_not_joined_again() {
    let namesake = |at: usize| thane_core::Config {
        name: format!("n{}", at - 3),
        ..lan(at)
    };
    let mut net = Net::new((0..3).map(lan).chain((3..6).map(namesake)));
    for (at, seed) in [(1, 0), (2, 0), (4, 3), (5, 3)] {
        net.join(at, seed);
    }
    net.run(ms(5_000));
    net.nodes[2].node.seeds_changed(net.now, 1);
    net.down.insert(0);
    next_lookup(&mut net, 2, 60_000).expect("the seed has failed");
    answer(&mut net, 2, &[3]);
    net.run(ms(30_000));
    assert_eq!(net.nodes[2].node.counters().reconnects_refused, 1);
    assert!(
        net.nodes
            .iter()
            .all(|bench| bench.node.counters().name_conflicts == 0)
    );
    assert_eq!(net.status(2, "n0"), Some(Status::Failed));
}
