//! The store over months: writers are forgotten and counters are folded, but no write is lost or comes back.

use std::time::Duration;

use bytes::Bytes;
use thane_core::kv::command::{Action, KvAnswer, KvCommand};
use thane_core::kv::{NUMBER, Value};
use thane_core::{Capabilities, Config, Replay, calls};
use thane_sim::{Crash, Quality, SimRng};

use super::freshness::announce_voters;
use super::{Cluster, edit, lossy, seeds};

const DAY: Duration = Duration::from_secs(86_400);
const YEAR_MS: i64 = 365 * 86_400_000;
const COUNTER: &str = "hits";

/// A cluster with one counter, whose expected value is `sum`.
struct Aging {
    cluster: Cluster,
    sum: i64,
}

impl Aging {
    fn new(seed: u64, quality: Quality, members: usize) -> Self {
        Self::of(Cluster::new(seed, quality, &vec![true; members]))
    }

    fn of(cluster: Cluster) -> Self {
        let mut aging = Self { cluster, sum: 0 };
        aging.run(3);
        aging
    }

    fn run(&mut self, seconds: u64) {
        self.cluster.world.run_for(Duration::from_secs(seconds));
    }

    /// Skips ahead by pausing every process, which takes no CPU time.
    fn skip(&mut self, span: Duration) {
        for host in self.cluster.hosts.clone() {
            self.cluster.world.pause(host, span);
        }
        self.cluster.world.run_for(span + Duration::from_secs(1));
    }

    fn count(&mut self, at: usize, by: i64) {
        self.cluster.write(at, vec![edit(COUNTER, Action::Count(by))]).unwrap();
        self.sum += by;
    }

    /// Replaces a process with a new one, which is a new writer. The old process counts and writes first.
    fn churn(&mut self, at: usize) {
        self.count(at, 1 + self.cluster.written as i64);
        self.cluster.change(at, &format!("key/{at}"), false);
        self.run(1);
        self.cluster.crash(at, Crash::Process);
        self.cluster.restart(at);
    }

    /// Lets time pass in steps of two days, in each of which the members in `churning` are replaced twice.
    fn age(&mut self, days: u64, churning: &[usize]) {
        for _ in 0..days / 2 {
            for at in churning.iter().chain(churning) {
                self.churn(*at);
            }
            self.run(4);
            self.skip(2 * DAY);
        }
    }

    /// Partitions the network, and waits until both sides have noticed.
    fn split(&mut self, some: &[usize]) {
        self.cluster.cut(some);
        self.run(60);
    }

    /// Starts every member, and joins members that have forgotten each other.
    fn reunite(&mut self) {
        self.cluster.heal();
        for at in 0..self.cluster.hosts.len() {
            self.cluster.restart(at);
        }
        let world = &mut self.cluster.world;
        let all: Vec<_> = world.hosts().map(|host| world.addr(host)).collect();
        for host in &self.cluster.hosts {
            world.command(*host, |node, now| node.join(now, &all, Replay::Ignore));
        }
        self.run(20);
    }

    fn writers(&mut self, at: usize) -> u64 {
        let host = self.cluster.hosts[at];
        match self.cluster.world.command(host, |node, now| node.command_kv(now, KvCommand::Status)) {
            Some(Ok(KvAnswer::Status(status))) => status.writers,
            other => panic!("{other:?}"),
        }
    }

    fn rows(&mut self, at: usize) -> usize {
        self.cluster.world.rows(self.cluster.hosts[at]).of(NUMBER).len()
    }

    /// Waits for the members to agree, and returns the violations.
    fn violations(&mut self) -> Vec<String> {
        self.cluster.settle(Duration::from_secs(180));
        let mut all = self.cluster.all();
        for keys in all.values_mut() {
            keys.remove(COUNTER);
        }
        let mut wrong = self.cluster.history.judge(&all);
        let counted = self.cluster.view(0).get(COUNTER).map_or(Value::Counter(0), |entry| entry.value);
        if counted != Value::Counter(self.sum) {
            wrong.push(format!("counted {counted:?} instead of {}", self.sum));
        }
        wrong
    }

    fn judge(&mut self) {
        let wrong = self.violations();
        assert!(wrong.is_empty(), "seed {}: {wrong:#?}", self.cluster.world.seed());
    }
}

/// Makes the last of four members behave like a release that knows nothing of stamps.
fn last_is_old(at: usize, config: Config) -> Config {
    let old = Capabilities::SHORT_PINGS | Capabilities::DIGESTS | Capabilities::REACH_CHECK;
    if at == 3 { Config { abilities: old, ..config } } else { config }
}

#[test]
fn tables_stop_growing_while_members_come_and_go() {
    let mut aging = Aging::new(1, Quality::good(), 3);
    let sizes = |aging: &mut Aging| (aging.writers(0), aging.cluster.view(0).parts(COUNTER), aging.rows(0));
    aging.age(30, &[2]);
    let early = sizes(&mut aging);
    aging.age(30, &[2]);
    // Thirty writers have come and gone since. Whether the oldest few are already forgotten depends on the timing.
    let late = sizes(&mut aging);
    assert!(
        late.0 <= early.0 + 3 && late.1 <= early.1 + 3 && late.2 <= early.2 + 6,
        "{early:?}, then {late:?}"
    );
    aging.run(20);
    aging.judge();
    // Replicas that disagreed on what to forget would keep opening sessions.
    assert_eq!([aging.writers(1), aging.writers(2)], [aging.writers(0); 2]);
}

/// Member 3 leaves with values that are then deleted, and with writes that no other member has received.
fn leave_for_weeks(seed: u64) -> Aging {
    let mut aging = Aging::new(seed, Quality::good(), 4);
    for key in ["kept", "deleted", "replaced"] {
        aging.cluster.change(2, key, false);
    }
    aging.age(2, &[2]);
    aging.cluster.change(3, "own and deleted", false);
    aging.count(3, 1000);
    aging.run(1);
    aging.cluster.cut(&[3]);
    aging.cluster.change(3, "unseen", false);
    aging.count(3, 20_000);
    aging.run(1);
    aging.cluster.crash(3, Crash::Machine);
    aging.cluster.heal();
    for key in ["kept", "deleted", "own and deleted"] {
        aging.cluster.change(2, key, key != "kept");
    }
    aging.cluster.change(1, "replaced", false);
    aging.age(24, &[2]);
    assert!(aging.cluster.view(0).parts(COUNTER) < 22, "the counter was folded");
    aging
}

#[test]
fn a_member_that_returns_with_any_clock_brings_only_its_unseen_writes() {
    for (seed, ahead) in [(1, 0), (2, 200 * YEAR_MS), (3, -100 * YEAR_MS)] {
        let mut aging = leave_for_weeks(seed);
        aging.cluster.world.set_wall_clock(aging.cluster.hosts[3], ahead);
        aging.reunite();
        aging.churn(3);
        aging.judge();
    }
}

#[test]
fn a_returning_member_without_stamps_is_caught() {
    let mut aging = leave_for_weeks(1);
    let rows = aging.cluster.world.rows(aging.cluster.hosts[3]).of(NUMBER);
    for (_, value) in rows.iter_mut().filter(|(key, _)| key.starts_with(b"w") && !key.starts_with(b"whits")) {
        // The row of a register ends with its stamp, and one byte for its period.
        value.truncate(value.len() - 2);
    }
    aging.reunite();
    let wrong = aging.violations();
    assert!(wrong.iter().any(|violation| violation.contains("is back")), "{wrong:?}");
}

#[test]
fn a_member_that_keeps_counting_while_cut_off_is_counted_once() {
    let mut aging = Aging::new(4, Quality::good(), 4);
    aging.age(2, &[2]);
    aging.cluster.change(0, "deleted here", false);
    aging.cluster.change(2, "deleted there", false);
    // Each subtotal is replaced before its receipt arrives.
    aging.count(3, 1000);
    aging.cluster.world.run_for(Duration::from_micros(10));
    aging.count(3, 300);
    aging.run(1);
    aging.split(&[3]);
    aging.cluster.change(3, "deleted here", true);
    aging.cluster.change(1, "deleted there", true);
    for _ in 0..3 {
        aging.count(3, 20_000);
        aging.age(8, &[2]);
    }
    aging.reunite();
    aging.count(3, 5);
    aging.judge();
}

#[test]
fn two_halves_that_run_apart_for_weeks_lose_nothing() {
    let mut aging = Aging::new(5, Quality::good(), 5);
    aging.age(10, &[2, 4]);
    aging.cluster.change(2, "left", false);
    aging.cluster.change(4, "right", false);
    aging.age(2, &[2, 4]);
    aging.split(&[3, 4]);
    aging.cluster.change(0, "right", true);
    aging.cluster.change(3, "left", true);
    aging.cluster.change(2, "new left", false);
    aging.cluster.change(4, "new right", false);
    aging.age(28, &[2, 4]);
    for at in [0, 3] {
        assert!(aging.cluster.view(at).parts(COUNTER) < 42, "n{at} has folded");
    }
    aging.reunite();
    aging.judge();
}

/// Five members, of which the first is the only voter.
fn with_one_voter(seed: u64) -> Aging {
    let with_topics = |_, config| Config { topics: true, ..config };
    let mut aging = Aging::of(Cluster::configured(seed, Quality::good(), &[true; 5], with_topics));
    let Cluster { world, hosts, .. } = &mut aging.cluster;
    for host in hosts.iter() {
        world.command(*host, |node, now| {
            node.command_layer(now, calls::NUMBER, calls::DEFER_TO_VOTERS).unwrap()
        });
    }
    announce_voters(world, hosts[0], 1);
    aging.age(4, &[]);
    aging
}

#[test]
fn a_cluster_with_a_quorum_folds_the_counts_of_workers_that_are_killed_together() {
    let (mut aging, workers, rounds) = (with_one_voter(9), [2, 3, 4], 20);
    for _ in 0..rounds {
        for at in workers {
            aging.count(at, 1);
        }
        aging.run(2);
        for at in workers {
            aging.cluster.crash(at, Crash::Machine);
        }
        aging.run(60);
        aging.skip(2 * DAY);
        aging.reunite();
    }
    let parts = aging.cluster.view(0).parts(COUNTER);
    assert!(parts <= 33, "{parts} parts are left of {}", rounds * workers.len());
    aging.judge();
}

#[test]
fn the_larger_side_of_a_partition_loses_nothing_if_the_voters_are_on_the_smaller_side() {
    let mut aging = with_one_voter(10);
    aging.split(&[2, 3, 4]);
    for (at, key) in [(1, "with the voter"), (3, "without it")] {
        aging.cluster.change(at, key, false);
        aging.count(at, 1);
    }
    aging.age(28, &[]);
    aging.reunite();
    aging.judge();
}

#[test]
fn a_fold_does_not_bring_back_a_counter_that_was_deleted_concurrently() {
    for days_before in [6, 20] {
        let mut aging = Aging::new(6, Quality::good(), 4);
        aging.age(days_before, &[1, 2]);
        aging.age(4, &[1, 2]);
        aging.split(&[3]);
        aging.cluster.write(3, vec![edit(COUNTER, Action::Delete)]).unwrap();
        aging.sum = 0;
        let parts = aging.cluster.view(0).parts(COUNTER);
        aging.age(12, &[1]);
        aging.sum = (0..12).map(|back| aging.cluster.written as i64 - back).sum();
        assert!(aging.cluster.view(0).parts(COUNTER) < parts + 12, "the counter was folded");
        aging.reunite();
        aging.judge();
    }
}

#[test]
fn a_cluster_that_was_switched_off_and_a_lonely_member_lose_nothing() {
    let mut aging = Aging::new(7, Quality::good(), 4);
    aging.age(4, &[2]);
    aging.split(&[3]);
    aging.cluster.change(3, "lonely", false);
    aging.age(4, &[2]);
    (0..3).for_each(|at| aging.cluster.crash(at, Crash::Machine));
    for _ in 0..3 {
        aging.count(3, 7);
        aging.skip(40 * DAY);
    }
    aging.reunite();
    aging.judge();
    aging.age(20, &[2]);
    aging.judge();
}

#[test]
fn an_earlier_release_postpones_forgetting_and_can_return_later() {
    let mut aging = Aging::of(Cluster::configured(8, Quality::good(), &[true; 4], last_is_old));
    aging.count(3, 1000);
    aging.age(20, &[2]);
    assert_eq!((aging.writers(0), aging.cluster.view(0).parts(COUNTER)), (21, 21));
    aging.cluster.crash(3, Crash::Machine);
    aging.run(30);
    aging.age(26, &[2]);
    assert!(aging.writers(0) < 44, "{} writers", aging.writers(0));
    aging.reunite();
    aging.count(3, 5);
    aging.judge();
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_counter_that_an_earlier_release_filled_is_folded() {
    const PARTS: u16 = 4200;
    let mut aging = Aging::new(9, Quality::good(), 2);
    (0..2).for_each(|at| aging.cluster.crash(at, Crash::Machine));
    for (host, writer) in (1000..1000 + PARTS).flat_map(|writer| [(0, writer), (1, writer)]) {
        let id = u64::from(writer).to_be_bytes();
        let key = [b"whits\0", &id[..], &1_u64.to_be_bytes()].concat();
        let write = [b"\x95\xcd", &id[6..], b"\x01\x01\0\xc4\x09\x01", &3_i64.to_be_bytes()].concat();
        let rows = aging.cluster.world.rows(aging.cluster.hosts[host]).of(NUMBER);
        rows.insert(key.into(), write.into());
        rows.insert([b"s", &id[..]].concat().into(), Bytes::from_static(b"\x92\x01\x02"));
    }
    aging.sum = 3 * i64::from(PARTS);
    aging.reunite();
    for _ in 0..7 {
        aging.skip(3 * DAY);
        aging.run(40);
    }
    aging.judge();
    assert_eq!(aging.cluster.view(1).parts(COUNTER), 1);
}

/// Members leave and return at random for months, with wrong clocks, packet loss and partitions.
fn months_of_trouble(seed: u64) {
    let mut rng = SimRng::new(seed, "aging", 0);
    let mut aging = Aging::new(seed, if rng.chance(0.3) { lossy() } else { Quality::good() }, 6);
    for at in 0..6 {
        let ahead = [0, 0, 200 * YEAR_MS, -100 * YEAR_MS][rng.below(4)];
        aging.cluster.world.set_wall_clock(aging.cluster.hosts[at], ahead);
    }
    aging.run(40);
    for _ in 0..40 {
        for _ in 0..5 {
            let at = rng.below(6);
            if aging.cluster.is_up(at) {
                aging.count(at, rng.below(100) as i64);
                aging.cluster.change(at, &format!("key/{}", rng.below(30)), rng.chance(0.4));
                aging.run(10);
                if rng.chance(0.5) {
                    aging.cluster.crash(at, Crash::Process);
                    aging.cluster.restart(at);
                }
            }
        }
        aging.run(10);
        aging.skip(2 * DAY);
        aging.run(10);
        match rng.below(20) {
            0..=2 => aging.cluster.crash(rng.below(6), Crash::Machine),
            3 => aging.split(&(0..6).filter(|_| rng.chance(0.4)).collect::<Vec<_>>()),
            4 | 5 => aging.reunite(),
            _ => {}
        }
    }
    aging.reunite();
    aging.judge();
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn months_of_faults_lose_no_write_and_bring_none_back() {
    seeds(3).for_each(months_of_trouble);
}
