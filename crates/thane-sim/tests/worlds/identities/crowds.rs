//! Many members with identities join at once.

use std::ops::Range;
use std::time::Duration;

use thane_core::Status;
use thane_core::identity::{JoinToken, Mode, Role};
use thane_sim::{Crash, Quality};

use super::cluster::{Cluster, SECOND, host, name};
use super::lifecycle::{expect_datagrams, has_failures};

const APART: Duration = Duration::from_millis(10);

fn empty(seed: u64) -> (Cluster, JoinToken) {
    let mut cluster = Cluster::empty(seed, Quality::good(), |_| ());
    let token = cluster.token("m*", Role::Member);
    (cluster, token)
}

/// Starts members in quick succession, and joins them through the member `seed`.
fn rush_in(cluster: &mut Cluster, token: &JoinToken, members: Range<usize>, seed: usize) {
    for at in members {
        cluster.add_with(&name(at), token.clone());
        cluster.start(at, Mode::Required);
        cluster.join(at, seed);
        cluster.world.run_for(APART);
    }
}

fn mean(members: usize, of: impl Fn(usize) -> u64) -> u64 {
    (0..members).map(of).sum::<u64>() / members as u64
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn members_complete_their_lists_with_few_handshakes_and_packets() {
    const MEMBERS: usize = 200;
    let (mut cluster, token) = empty(1);
    rush_in(&mut cluster, &token, 0..MEMBERS, 0);
    cluster.expect_whole(2 * SECOND);
    // Both ends count a handshake.
    let handshakes = |cluster: &Cluster| mean(MEMBERS, |at| cluster.counters(at).handshakes);
    let packets = mean(MEMBERS, |at| cluster.node(at).counters().packets_sent);
    assert!(
        handshakes(&cluster) < 55 && packets < 60,
        "{} and {packets}",
        handshakes(&cluster)
    );

    cluster.world.run_for(15 * SECOND);
    let settled = handshakes(&cluster);
    expect_datagrams(&mut cluster);
    assert!(
        handshakes(&cluster) <= settled + 1,
        "every pair has keys by now"
    );
    assert!(!has_failures(&cluster));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn no_member_is_left_with_an_incomplete_list() {
    for seed in 0..20 {
        let (mut cluster, token) = empty(seed);
        rush_in(&mut cluster, &token, 0..20 + 2 * seed as usize, 0);
        cluster.expect_whole(3 * SECOND);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn events_and_failures_spread_while_a_crowd_joins() {
    const CRASHED: usize = 19;
    let (mut cluster, token) = empty(1);
    rush_in(&mut cluster, &token, 0..20, 0);
    cluster.world.run_for(SECOND / 5);
    cluster.world.crash(host(CRASHED), Crash::Process);
    rush_in(&mut cluster, &token, 20..40, 0);
    cluster.send_event(1, "deploy");
    cluster.world.run_for(5 * SECOND);
    for at in (0..40).filter(|at| *at != CRASHED) {
        assert!(cluster.has_event(at, "deploy"), "m{at} missed the event");
        assert!(
            matches!(
                cluster.status(at, &name(CRASHED)),
                None | Some(Status::Failed)
            ),
            "m{at}"
        );
    }
}

#[test]
fn two_clusters_merge_although_gossip_forwards_few_announcements() {
    let (mut cluster, token) = empty(1);
    rush_in(&mut cluster, &token, 0..20, 0);
    rush_in(&mut cluster, &token, 20..40, 20);
    cluster.world.run_for(8 * SECOND);
    cluster.join(25, 5);
    cluster.expect_whole(3 * SECOND);
}

#[test]
fn a_single_new_member_is_announced_by_gossip_and_stops_exchanging_state() {
    const MEMBERS: usize = 20;
    let (mut cluster, token) = empty(1);
    rush_in(&mut cluster, &token, 0..MEMBERS, 0);
    cluster.world.run_for(10 * SECOND);
    rush_in(&mut cluster, &token, MEMBERS..MEMBERS + 1, 0);
    cluster.expect_whole(SECOND / 10);
    cluster.world.run_for(2 * SECOND);
    assert!(
        cluster.counters(MEMBERS).handshakes >= MEMBERS as u64,
        "it has keys for every member"
    );
    cluster.world.run_for(10 * SECOND);
    assert!(cluster.node(MEMBERS).counters().extra_push_pulls <= 3);
}
