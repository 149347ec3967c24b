//! Large amounts of data: the first copy of a new member, and bursts that overflow gossip.

use std::time::Duration;

use thane_core::kv::NUMBER;
use thane_core::kv::command::Action;
use thane_core::{Node, Replay};
use thane_sim::check::values;
use thane_sim::{Crash, Quality};

use super::{Cluster, edit, put};

/// Enough for a bulk copy of many messages.
const KEYS: usize = 10_000;
const MINUTE: Duration = Duration::from_secs(60);

fn fill(cluster: &mut Cluster, keys: usize, value: &str) {
    for start in (0..keys).step_by(1000) {
        let edits = (start..start + 1000).map(|number| put(&format!("key/{number}"), value));
        cluster.write(0, edits.collect()).unwrap();
    }
}

/// A member with all keys, and a member with a disk that has begun to copy them.
fn copying() -> Cluster {
    let mut cluster = Cluster::new(1, Quality::good(), &[false, true]);
    cluster.world.crash(cluster.hosts[1], Crash::Process);
    fill(&mut cluster, KEYS, &"v".repeat(800));
    cluster.world.run_for(MINUTE);
    cluster.world.restart(cluster.hosts[1]);
    let seed = cluster.world.addr(cluster.hosts[0]);
    cluster.world.command(cluster.hosts[1], |node, now| {
        node.join(now, &[seed], Replay::Ignore).unwrap()
    });
    step_until(&mut cluster, |cluster| cluster.view(1).len() > KEYS / 3);
    cluster
}

fn step_until(cluster: &mut Cluster, is_done: impl Fn(&mut Cluster) -> bool) {
    let start = cluster.world.now();
    while !is_done(cluster) {
        assert!(cluster.world.now().since(start) < MINUTE);
        cluster.world.run_for(Duration::from_micros(200));
    }
}

fn rows(cluster: &mut Cluster) -> usize {
    cluster.world.rows(cluster.hosts[1]).of(NUMBER).len()
}

/// Restarts the copier without a peer, and returns the number of keys that it restores.
fn persisted_keys(cluster: &mut Cluster) -> usize {
    cluster.cut(&[1]);
    cluster.world.crash(cluster.hosts[1], Crash::Process);
    cluster.world.restart(cluster.hosts[1]);
    cluster.view(1).len()
}

#[test]
fn a_copy_arrives_in_the_order_of_names() {
    let cluster = copying();
    let copied = cluster.view(1).list("", None, KEYS);
    assert!(copied.len() < KEYS);
    assert_eq!(copied, cluster.view(0).list("", None, copied.len()));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_crash_during_a_copy_deletes_nothing() {
    let mut cluster = copying();
    step_until(&mut cluster, |cluster| rows(cluster) > 100);
    assert!((100..KEYS).contains(&persisted_keys(&mut cluster)));
    cluster.heal();
    cluster.join(1);
    cluster.world.run_for(MINUTE);
    assert_eq!(
        [cluster.view(0).len(), persisted_keys(&mut cluster)],
        [KEYS; 2]
    );
}

#[test]
fn a_copy_includes_large_values_and_concurrent_changes() {
    let mut cluster = copying();
    let changes = [
        put("key/9999", &"v".repeat(100_000)),
        put("a", "behind"),
        edit("key/0", Action::Delete),
    ];
    cluster.write(0, changes.into()).unwrap();
    cluster
        .write(
            1,
            vec![put("key/9998", "early"), edit("key/1", Action::Delete)],
        )
        .unwrap();
    cluster.settle(MINUTE);
    assert_eq!(cluster.view(0).len(), KEYS - 1);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn keys_that_were_deleted_during_a_partition_are_not_copied_back() {
    let mut cluster = copying();
    cluster.settle(MINUTE);
    cluster.cut(&[1]);
    for start in (0..KEYS).step_by(1000) {
        let edits =
            (start..start + 1000).map(|number| edit(&format!("key/{number}"), Action::Delete));
        cluster.write(0, edits.collect()).unwrap();
    }
    cluster.world.run_for(MINUTE);
    cluster.heal();
    cluster.join(1);
    cluster.settle(MINUTE);
    assert_eq!([cluster.view(0).len(), cluster.view(1).len()], [0; 2]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_burst_does_not_wait_for_the_periodic_comparisons() {
    let times: Vec<_> = (1..=6).map(time_to_spread_a_burst).collect();
    assert!(
        times.iter().all(|took| *took < Duration::from_secs(1)),
        "{times:?}"
    );
}

fn time_to_spread_a_burst(seed: u64) -> Duration {
    let mut cluster = Cluster::new(seed, Quality::good(), &[false; 8]);
    cluster.world.run_for(MINUTE);
    fill(&mut cluster, 2 * KEYS, "v");
    let start = cluster.world.now();
    step_until(&mut cluster, |cluster| {
        (0..8).all(|at| cluster.view(at).len() == 2 * KEYS)
    });
    cluster.world.now().since(start)
}

/// Member 0 fails while member 1 is copying its writes in the order of their hashes, and member 1
/// deletes the keys that it has. Returns the number of keys that only member 0 still has.
fn delete_a_scattered_copy(cluster: &mut Cluster) -> usize {
    cluster.world.crash(cluster.hosts[2], Crash::Process);
    // A replica with this many keys makes no bulk copy.
    fill(cluster, KEYS / 2, "old");
    cluster.world.run_for(MINUTE);
    cluster.cut(&[0]);
    fill(cluster, 2 * KEYS, &"v".repeat(200));
    cluster.world.run_for(MINUTE);
    cluster.heal();
    let seed = cluster.world.addr(cluster.hosts[1]);
    let join = |node: &mut Node, now| node.join(now, &[seed], Replay::Ignore).unwrap();
    // The first exchange only makes each side refute its failure, and neither has a peer to tell.
    cluster.world.command(cluster.hosts[0], join);
    cluster.world.run_for(Duration::from_millis(10));
    cluster.world.command(cluster.hosts[0], join);
    step_until(cluster, |cluster| cluster.view(1).len() > KEYS);
    cluster.world.crash(cluster.hosts[0], Crash::Process);
    cluster.world.run_for(MINUTE);
    let copied = cluster.view(1).list("", None, 2 * KEYS);
    for entries in copied.chunks(1000) {
        cluster
            .write(
                1,
                entries
                    .iter()
                    .map(|entry| edit(&entry.key, Action::Delete))
                    .collect(),
            )
            .unwrap();
    }
    cluster.world.run_for(MINUTE);
    let deleted = copied
        .iter()
        .filter(|entry| values(entry).iter().any(|value| value != "old"))
        .count();
    assert!((KEYS / 2..3 * KEYS / 2).contains(&deleted), "{deleted}");
    2 * KEYS - deleted
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_writer_that_failed_in_a_burst_does_not_bring_back_deleted_keys() {
    let mut cluster = Cluster::new(1, Quality::good(), &[true; 3]);
    let remaining = delete_a_scattered_copy(&mut cluster);
    cluster.world.crash(cluster.hosts[1], Crash::Process);
    cluster.restart(1);
    cluster.restart(0);
    cluster.world.run_for(MINUTE);
    assert_eq!(cluster.view(1).len(), remaining);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_new_member_learns_of_scattered_deletions() {
    let mut cluster = Cluster::new(1, Quality::good(), &[true; 3]);
    let remaining = delete_a_scattered_copy(&mut cluster);
    cluster.restart(2);
    cluster.world.run_for(MINUTE);
    cluster.world.crash(cluster.hosts[1], Crash::Process);
    cluster.restart(0);
    cluster.world.run_for(MINUTE);
    assert_eq!(
        [cluster.view(0).len(), cluster.view(2).len()],
        [remaining; 2]
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn deleting_a_partial_copy_does_not_bring_back_the_values_that_it_had_replaced() {
    let mut cluster = Cluster::new(1, Quality::good(), &[true; 3]);
    cluster.world.crash(cluster.hosts[1], Crash::Process);
    fill(&mut cluster, KEYS, "old");
    cluster.world.run_for(MINUTE);
    cluster.world.crash(cluster.hosts[2], Crash::Process);
    fill(&mut cluster, KEYS, &"new".repeat(200));
    cluster.world.run_for(MINUTE);

    cluster.world.restart(cluster.hosts[1]);
    let seed = cluster.world.addr(cluster.hosts[0]);
    cluster.world.command(cluster.hosts[1], |node, now| {
        node.join(now, &[seed], Replay::Ignore).unwrap()
    });
    step_until(&mut cluster, |cluster| cluster.view(1).len() > KEYS / 10);
    cluster.world.crash(cluster.hosts[0], Crash::Process);
    cluster.world.run_for(MINUTE);
    // The ancestors must come from the disk.
    cluster.world.crash(cluster.hosts[1], Crash::Process);
    cluster.restart(1);
    let copied = cluster.view(1).list("", None, KEYS);
    assert!(copied.len() < KEYS);
    for entries in copied.chunks(1000) {
        cluster
            .write(
                1,
                entries
                    .iter()
                    .map(|entry| edit(&entry.key, Action::Delete))
                    .collect(),
            )
            .unwrap();
    }

    cluster.restart(2);
    cluster.world.run_for(MINUTE);
    assert_eq!(
        [cluster.view(1).len(), cluster.view(2).len()],
        [KEYS - copied.len(); 2]
    );
}
