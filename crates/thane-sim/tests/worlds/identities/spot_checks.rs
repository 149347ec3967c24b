//! Routine state exchanges use a stream only if they find a difference.

use std::time::Duration;

use thane_core::Status;
use thane_core::identity::Mode;
use thane_sim::{Effect, Hosts, LinkFault};

use super::cluster::{Cluster, SECOND, host, with_topics};

const MINUTE: Duration = Duration::from_secs(60);

/// Makes a change on the first member, and looks for it on the third.
type Change = (fn(&mut Cluster), fn(&mut Cluster) -> bool);

/// The handshakes of all members, and their exchanges that found no difference.
fn totals(cluster: &Cluster) -> (u64, u64) {
    let nodes = || {
        cluster
            .world
            .hosts()
            .filter_map(|host| cluster.world.node(host))
    };
    (
        nodes()
            .map(|node| node.identity_counters().handshakes)
            .sum(),
        nodes().map(|node| node.counters().push_pulls_same).sum(),
    )
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn an_idle_cluster_compares_its_state_without_handshakes() {
    for mode in [Mode::Optional, Mode::Required] {
        let mut cluster = Cluster::new(&[mode; 5], with_topics);
        cluster.create_topic("token", "ed25519");
        cluster.publish(1, "hello");
        cluster.world.run_for(2 * MINUTE);
        let (handshakes, comparisons) = totals(&cluster);
        cluster.world.run_for(10 * MINUTE);
        assert_eq!(totals(&cluster), (handshakes, comparisons + 5 * 20));
    }
}

#[test]
fn a_difference_in_members_layers_or_records_is_repaired_on_a_stream() {
    let mut cluster = Cluster::new(&[Mode::Required; 4], with_topics);
    cluster.create_topic("token", "ed25519");
    let changes: [Change; 3] = [
        (
            |cluster| cluster.send_event(0, "deploy"),
            |cluster| cluster.has_event(2, "deploy"),
        ),
        (
            |cluster| cluster.publish(0, "hello"),
            |cluster| cluster.has_message(2, "hello"),
        ),
        (
            |cluster| cluster.revoke(3),
            |cluster| cluster.status(2, "m3") == Some(Status::Left),
        ),
    ];
    for (change, has_arrived) in changes {
        cluster.world.run_for(MINUTE);
        // The member misses the gossip, but is back before it is declared failed.
        cluster.world.partition(&[host(2)]);
        change(&mut cluster);
        cluster.world.run_for(2 * SECOND);
        assert!(!has_arrived(&mut cluster));
        cluster.world.network_mut().heal();
        cluster.world.run_for(MINUTE);
        assert!(has_arrived(&mut cluster), "{}", cluster.describe());
    }
}

#[test]
fn a_stream_takes_over_if_the_packet_is_lost() {
    let mut cluster = Cluster::new(&[Mode::Required; 3], with_topics);
    cluster.world.run_for(2 * MINUTE);
    // Probes fit, but digests do not.
    cluster
        .world
        .begin_fault(LinkFault::between(Hosts::All, Hosts::All, Effect::Mtu(160)));
    let (handshakes, comparisons) = totals(&cluster);
    cluster.world.run_for(10 * MINUTE);
    let after = totals(&cluster);
    assert!(
        after.0 >= handshakes + 2 * 3 * 19 && after.1 >= comparisons + 3 * 19,
        "{after:?}"
    );
}
