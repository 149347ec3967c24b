//! Stores that tens of thousands of processes have written to.

use std::time::Duration;

use bytes::Bytes;
use thane_core::Config;
use thane_core::kv::backup::ABSORBED_MAX;
use thane_core::kv::command::Action;
use thane_core::kv::{NUMBER, Value};
use thane_sim::{Crash, Quality, Rows, SimRng};
use thane_wire::wire::Writer;

use super::{Cluster, edit};

const COUNTER: &str = "jobs";
/// More than a counter could have in Thane 0.1.1.
const WRITERS: u64 = 45_000;
const MINUTE: Duration = Duration::from_secs(60);

/// Adds the rows, in the first format, of 200 writers a day that have each added `amount` to a
/// counter.
pub(super) fn add_history(rows: &mut Rows, key: &str, writers: u64, amount: i64) {
    let mut rng = SimRng::new(writers, "history", 0);
    let rows = rows.of(NUMBER);
    for index in 0..writers {
        let day = 1000 + index / 200;
        let writer = day << 48 | rng.below(1 << 48) as u64;
        let time = day * 86_400_000_000 + rng.below(86_400_000_000) as u64;
        let payload = [&[1][..], &amount.to_be_bytes()].concat();

        let mut write = Vec::new();
        Writer::rpc(&mut write)
            .array(5)
            .uint(writer)
            .uint(1_u8)
            .uint(time)
            .uint(0_u8)
            .bytes(&payload);
        let row = [
            b"w",
            key.as_bytes(),
            b"\0",
            &writer.to_be_bytes(),
            &1_u64.to_be_bytes(),
        ]
        .concat();
        rows.insert(row.into(), write.into());
        rows.insert(
            [&b"s"[..], &writer.to_be_bytes()].concat().into(),
            Bytes::from_static(&[0x92, 1, 2]),
        );
    }
}

/// Three members, of which only the first is running. It has a counter with this many parts.
fn with_history(writers: u64, adjust: fn(usize, Config) -> Config) -> Cluster {
    let mut cluster = Cluster::configured(1, Quality::good(), &[true; 3], adjust);
    (0..3).for_each(|at| cluster.crash(at, Crash::Machine));
    add_history(cluster.world.rows(cluster.hosts[0]), COUNTER, writers, 1);
    cluster.restart(0);
    cluster
}

fn uncompressed(_: usize, config: Config) -> Config {
    Config {
        compression: false,
        ..config
    }
}

fn start_all(cluster: &mut Cluster) {
    (0..3).for_each(|at| cluster.restart(at));
    cluster.settle(3 * MINUTE);
    cluster.world.run_for(MINUTE);
}

fn count(cluster: &mut Cluster, at: usize) -> Result<(), String> {
    cluster
        .write(at, vec![edit(COUNTER, Action::Count(1))])
        .map(drop)
}

fn assert_total(cluster: &Cluster, total: u64) {
    let first = cluster.view(0).get(COUNTER).unwrap();
    assert_eq!(first.value, Value::Counter(total as i64));
    assert!((1..3).all(|at| cluster.view(at).get(COUNTER).as_ref() == Some(&first)));
}

fn format_version(cluster: &mut Cluster, at: usize) -> u8 {
    cluster.world.rows(cluster.hosts[at]).of(NUMBER)[&b"0"[..]][0]
}

fn received_bytes(cluster: &Cluster, at: usize) -> u64 {
    cluster
        .world
        .node(cluster.hosts[at])
        .unwrap()
        .counters()
        .stream_bytes_received
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_writer_with_a_part_takes_23_bytes_on_disk_and_in_a_join() {
    let mut cluster = with_history(WRITERS, uncompressed);
    cluster.restart(1);
    cluster.world.run_for(MINUTE);
    assert_eq!(cluster.view(1).parts(COUNTER) as u64, WRITERS);
    assert!(
        received_bytes(&cluster, 1) < 23 * WRITERS,
        "{}",
        received_bytes(&cluster, 1)
    );

    start_all(&mut cluster);
    for at in 0..3 {
        count(&mut cluster, at).unwrap();
        cluster.world.run_for(MINUTE);
        assert_eq!(format_version(&mut cluster, at), 2);
        let bytes = cluster.world.rows(cluster.hosts[at]).bytes();
        assert!(bytes < 23 * WRITERS, "{bytes} bytes on n{at}");
    }

    cluster.cut(&[0]);
    (0..3).for_each(|at| cluster.crash(at, Crash::Machine));
    (0..3).for_each(|at| _ = cluster.world.restart(cluster.hosts[at]));
    assert_total(&cluster, WRITERS + 3);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_missed_writer_costs_a_few_kilobytes() {
    let mut cluster = with_history(WRITERS, uncompressed);
    start_all(&mut cluster);
    cluster.crash(2, Crash::Process);
    count(&mut cluster, 1).unwrap();
    cluster.world.run_for(MINUTE);
    cluster.restart(2);
    cluster.settle(MINUTE);
    assert_total(&cluster, WRITERS + 1);
    assert!(
        received_bytes(&cluster, 2) < 10_000,
        "{}",
        received_bytes(&cluster, 2)
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_large_counter_stays_deleted_when_a_member_returns_with_it() {
    let mut cluster = with_history(WRITERS, uncompressed);
    start_all(&mut cluster);
    count(&mut cluster, 2).unwrap();
    cluster.settle(MINUTE);
    cluster.cut(&[2]);
    cluster
        .write(0, vec![edit(COUNTER, Action::Delete)])
        .unwrap();
    count(&mut cluster, 2).unwrap();
    cluster.world.run_for(MINUTE);
    cluster.heal();
    cluster.settle(3 * MINUTE);
    cluster.world.run_for(MINUTE);
    assert_total(&cluster, 1);

    (0..3).for_each(|at| cluster.crash(at, Crash::Machine));
    (0..3).for_each(|at| _ = cluster.world.restart(cluster.hosts[at]));
    assert_total(&cluster, 1);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_damaged_block_is_fetched_again_instead_of_deleted() {
    let mut cluster = with_history(WRITERS, uncompressed);
    start_all(&mut cluster);
    cluster.crash(0, Crash::Process);
    let mut rows = cluster.world.rows(cluster.hosts[0]).of(NUMBER).iter_mut();
    *rows.rfind(|(key, _)| key[0] == b'r').unwrap().1 = Bytes::from_static(&[0xa1, 0xff]);
    start_all(&mut cluster);
    assert_total(&cluster, WRITERS);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn absorbing_parts_keeps_the_value_until_the_counter_is_deleted() {
    let mut cluster = with_history(1500, uncompressed);
    start_all(&mut cluster);
    let absorb = thane_wire::wire::encode(&thane_core::kv::command::KvCommand::Absorb {
        key: COUNTER.into(),
        expects: None,
    });
    cluster
        .world
        .command(cluster.hosts[0], |node, now| {
            node.command_layer(now, NUMBER, &absorb)
        })
        .unwrap()
        .unwrap();
    assert_eq!(cluster.view(0).parts(COUNTER), 1501 - ABSORBED_MAX);
    cluster.settle(MINUTE);
    assert_total(&cluster, 1500);

    cluster
        .write(0, vec![edit(COUNTER, Action::Delete)])
        .unwrap();
    cluster.settle(MINUTE);
    assert!((0..3).all(|at| cluster.view(at).get(COUNTER).is_none()));
}
