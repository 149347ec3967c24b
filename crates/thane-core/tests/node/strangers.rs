//! A departed member's address is reused by a member of another cluster. Neither cluster encrypts
//! its packets.

use thane_core::snapshot::{Peer, Restored};
use thane_core::{Config, Node, Seed, Status, Tags};

use super::net::{Net, lan};
use super::support::{Bench, ms};

/// `n0` to `n2` are one cluster and `n3`, `n4` another. `n2` dies, and after `gap_ms` a newcomer of
/// the other cluster has its address.
fn with_heir(gap_ms: u64) -> Net {
    let mut net = Net::new((0..5).map(lan));
    for (at, seed) in [(1, 0), (2, 0), (4, 3)] {
        net.join(at, seed);
    }
    net.run(ms(10_000));
    assert_eq!(
        (
            net.nodes[0].node.stats().live,
            net.nodes[3].node.stats().live
        ),
        (3, 2)
    );
    net.down.insert(2);
    net.run(ms(gap_ms));
    let heir = Config::lan("heir", net.addr(2));
    net.nodes[2] = Bench::seeded(heir.clone(), 77);
    net.nodes[2].node = Node::new(heir, Seed::from(78), net.now).unwrap();
    net.nodes[2].clear();
    net.down.remove(&2);
    net.join(2, 3);
    net
}

fn names(net: &Net, at: usize) -> Vec<String> {
    net.nodes[at]
        .node
        .members()
        .map(|member| member.name.to_string())
        .collect()
}

#[test]
fn a_failed_member_is_asked_for_its_name_before_state_is_exchanged() {
    for gap_ms in [5_000, 20_000, 60_000] {
        let mut net = with_heir(gap_ms);
        assert!(net.run_until(ms(2_000), |net| net.status(1, "n2") == Some(Status::Failed)));
        // A member has an update to gossip while the dead member still receives gossip.
        let now = net.now;
        net.nodes[1]
            .node
            .set_tags(now, Tags::from([("role".to_owned(), "db".to_owned())]))
            .unwrap();
        net.run(ms(1_200_000));
        assert_eq!(names(&net, 0), ["n0", "n1", "n2"], "after {gap_ms} ms");
        assert_eq!(names(&net, 2), ["heir", "n3", "n4"], "after {gap_ms} ms");
        assert_eq!(net.status(0, "n2"), Some(Status::Failed));
        assert!(
            net.nodes[2].noticed("ping_for_another"),
            "it was asked by name"
        );
    }
}

/// Its cluster has not noticed yet that the member is gone.
#[test]
fn the_new_owner_of_an_address_ignores_gossip_in_pings_for_the_previous_owner() {
    let mut net = with_heir(50);
    net.run(ms(1_200_000));
    assert_eq!(names(&net, 0), ["n0", "n1", "n2"]);
    assert_eq!(names(&net, 2), ["heir", "n3", "n4"]);
}

/// Updates are sent between pings, in packets that name no recipient.
#[test]
fn the_new_owner_of_an_address_ignores_updates_for_the_previous_owner() {
    for wait_ms in [1_500, 2_000, 2_500, 3_000] {
        let mut net = with_heir(50);
        net.run(ms(wait_ms));
        assert!(
            net.nodes[2].noticed("ping_for_another"),
            "somebody has pinged the former owner"
        );
        let now = net.now;
        net.nodes[1]
            .node
            .set_tags(now, Tags::from([("role".to_owned(), "db".to_owned())]))
            .unwrap();
        net.run(ms(1_200_000));
        assert_eq!(names(&net, 0), ["n0", "n1", "n2"], "after {wait_ms} ms");
        assert_eq!(names(&net, 2), ["heir", "n3", "n4"], "after {wait_ms} ms");
    }
}

#[test]
fn a_snapshot_leads_to_the_members_it_names_and_to_nobody_else_at_their_addresses() {
    let mut net = with_heir(20_000);
    let known = |at: usize| Peer {
        name: format!("n{at}").into(),
        addr: net.addr(at),
    };
    let restored = Restored {
        alive: vec![known(0), known(2)],
        ..Restored::default()
    };
    let fresh = lan(1);
    net.nodes[1].node = Node::new(fresh, Seed::from(79), net.now).unwrap();
    let now = net.now;
    net.nodes[1].node.restore(now, restored);
    net.run(ms(600_000));
    assert_eq!(names(&net, 1), ["n0", "n1"]);
    assert_eq!(net.status(1, "n0"), Some(Status::Alive));
    assert_eq!(names(&net, 2), ["heir", "n3", "n4"]);
}
