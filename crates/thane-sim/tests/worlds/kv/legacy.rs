//! Data directories of Thane 0.1.1, which has forgotten writers and folded counters.

use std::time::Duration;

use thane_core::kv::command::Action;
use thane_core::kv::{NUMBER, SET_ASIDE_PREFIX, Value};
use thane_sim::{Crash, Quality};
use thane_wire::wire::Writer;

use super::{Cluster, edit};

const DAY: u64 = 86_400_000;
const BRANCH: u64 = 5;

/// Three stopped members with empty disks.
fn stopped() -> Cluster {
    let mut cluster = Cluster::new(1, Quality::good(), &[true; 3]);
    (0..3).for_each(|at| cluster.crash(at, Crash::Machine));
    cluster
}

fn put_row(cluster: &mut Cluster, at: usize, key: Vec<u8>, write: impl FnOnce(&mut Writer<'_>)) {
    let mut value = Vec::new();
    write(&mut Writer::rpc(&mut value));
    cluster
        .world
        .rows(cluster.hosts[at])
        .of(NUMBER)
        .insert(key.into(), value.into());
}

/// Records that a member has followed the branch for 30 days, so its horizon is on day 16.
fn put_horizon(cluster: &mut Cluster, at: usize) {
    put_row(cluster, at, b"b".to_vec(), |w| {
        _ = w
            .array(2)
            .uint(BRANCH)
            .array(2)
            .uint(30 * DAY)
            .uint(30 * DAY);
    });
}

/// Stores a write, followed by `ending`.
fn put_write(
    cluster: &mut Cluster,
    at: usize,
    key: &str,
    [writer, number]: [u64; 2],
    payload: &[u8],
    ending: impl FnOnce(&mut Writer<'_>),
) {
    let row = [
        b"w",
        key.as_bytes(),
        b"\0",
        &writer.to_be_bytes(),
        &number.to_be_bytes(),
    ]
    .concat();
    put_row(cluster, at, row, |w| {
        ending(
            w.array(5)
                .uint(writer)
                .uint(number)
                .uint(1_u8)
                .uint(0_u8)
                .bytes(payload)
                .uint(0_u8),
        );
    });
    put_row(
        cluster,
        at,
        [&b"s"[..], &writer.to_be_bytes()].concat(),
        |w| {
            _ = w.array(2).uint(1_u8).uint(number + 1);
        },
    );
}

fn stamped(day: u64) -> impl FnOnce(&mut Writer<'_>) {
    move |w| _ = w.array(2).uint(BRANCH).uint(day * DAY).uint(0_u8)
}

fn subtotal(sum: i64) -> Vec<u8> {
    [&[1][..], &sum.to_be_bytes()].concat()
}

fn start(cluster: &mut Cluster, members: &[usize]) {
    for at in members {
        cluster.restart(*at);
    }
    cluster.world.run_for(Duration::from_secs(30));
}

fn keys(cluster: &Cluster, at: usize) -> Vec<(String, Value)> {
    cluster
        .view(at)
        .all("")
        .map(|entry| (entry.key.to_string(), entry.value))
        .collect()
}

#[test]
fn an_unseen_write_from_behind_a_horizon_is_set_aside_once() {
    let mut cluster = stopped();
    put_horizon(&mut cluster, 0);
    put_write(&mut cluster, 0, "kept", [1, 1], b"\0old", stamped(2));
    put_write(&mut cluster, 2, "ambiguous", [2, 1], b"\0old", stamped(2));
    put_write(&mut cluster, 2, "recent", [3, 1], b"\0new", stamped(20));
    // The member that has the horizon hands it to a new member, and is gone before the other
    // returns.
    start(&mut cluster, &[0, 1]);
    cluster.crash(0, Crash::Machine);
    cluster.crash(1, Crash::Machine);
    start(&mut cluster, &[1, 2]);

    let aside = format!("{SET_ASIDE_PREFIX}ambiguous");
    let expected = [(aside.as_str(), "old"), ("kept", "old"), ("recent", "new")];
    let expected = expected.map(|(key, value)| (key.to_owned(), Value::Register(value.into())));
    assert_eq!(
        [keys(&cluster, 1), keys(&cluster, 2)],
        [expected.clone(), expected.clone()]
    );

    cluster
        .write(2, vec![edit(&aside, Action::Delete)])
        .unwrap();
    start(&mut cluster, &[0]);
    assert!(
        (0..3).all(|at| keys(&cluster, at) == expected[1..]),
        "{:?}",
        cluster.all()
    );
}

#[test]
fn only_the_largest_fold_counts() {
    let mut cluster = stopped();
    let fold = |writer: u64, parts: u64| [0xffff << 48 | writer, parts << 32 | 1 << 18];
    put_write(
        &mut cluster,
        0,
        "hits",
        fold(1, 16),
        &subtotal(16),
        stamped(20),
    );
    put_write(
        &mut cluster,
        1,
        "hits",
        fold(2, 20),
        &subtotal(20),
        stamped(21),
    );
    start(&mut cluster, &[0, 1, 2]);
    assert!((0..3).all(|at| keys(&cluster, at) == [("hits".to_owned(), Value::Counter(20))]));
}

#[test]
fn a_pending_subtotal_does_not_repeat_its_folded_base() {
    let mut cluster = stopped();
    put_horizon(&mut cluster, 0);
    put_write(
        &mut cluster,
        0,
        "hits",
        [0xffff << 48, 16 << 32 | 1 << 18],
        &subtotal(1015),
        stamped(20),
    );
    // The subtotal of 1,007 continues the subtotal of 1,000 from day 2, which is in the fold.
    put_write(&mut cluster, 1, "hits", [9, 2], &subtotal(1007), |w| {
        w.array(2).uint(0_u8).uint(1_u8).uint(0_u8);
        w.array(3)
            .uint(1_u8)
            .uint(1000_u16)
            .array(2)
            .uint(BRANCH)
            .uint(2 * DAY);
    });
    start(&mut cluster, &[0, 1, 2]);
    for at in 0..3 {
        assert_eq!(
            keys(&cluster, at),
            [("hits".to_owned(), Value::Counter(1022))]
        );
    }
}
