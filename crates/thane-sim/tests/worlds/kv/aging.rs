//! The store over months: however long members are away or apart, no write is lost or comes back.

use std::time::Duration;

use thane_core::Replay;
use thane_core::kv::command::Action;
use thane_core::kv::{NUMBER, Value};
use thane_sim::{Crash, Quality, SimRng};

use super::{Cluster, edit, lossy, seeds};

const DAY: Duration = Duration::from_hours(24);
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
        self.cluster
            .write(at, vec![edit(COUNTER, Action::Count(by))])
            .unwrap();
        self.sum += by;
    }

    /// Replaces a process with a new one, which is a new writer. The old process counts and writes
    /// first.
    fn churn(&mut self, at: usize) {
        self.count(at, 1 + self.cluster.written as i64);
        self.cluster.change(at, &format!("key/{at}"), false);
        self.run(1);
        self.cluster.crash(at, Crash::Process);
        self.cluster.restart(at);
    }

    /// Lets time pass in steps of two days, in each of which the members in `churning` are replaced
    /// twice.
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

    /// The number of resets on a member's disk.
    fn resets(&mut self, at: usize) -> usize {
        let rows = self.cluster.world.rows(self.cluster.hosts[at]).of(NUMBER);
        rows.keys()
            .filter(|key| key.starts_with(b"w.thane/resets/"))
            .count()
    }

    /// Waits for the members to agree, and returns the violations.
    fn violations(&mut self) -> Vec<String> {
        self.cluster.settle(Duration::from_secs(180));
        let mut all = self.cluster.all();
        for keys in all.values_mut() {
            keys.remove(COUNTER);
        }
        let mut wrong = self.cluster.history.judge(&all);
        let counted = self
            .cluster
            .view(0)
            .get(COUNTER)
            .map_or(Value::Counter(0), |entry| entry.value);
        if counted != Value::Counter(self.sum) {
            wrong.push(format!("counted {counted:?} instead of {}", self.sum));
        }
        wrong
    }

    fn judge(&mut self) {
        let wrong = self.violations();
        assert!(
            wrong.is_empty(),
            "seed {}: {wrong:#?}",
            self.cluster.world.seed()
        );
    }
}

/// Member 3 leaves with values that are then deleted, and with writes that no other member has
/// received.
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
    aging
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_that_returns_with_any_clock_brings_only_its_unseen_writes() {
    for (seed, ahead) in [(1, 0), (2, 200 * YEAR_MS), (3, -100 * YEAR_MS)] {
        let mut aging = leave_for_weeks(seed);
        aging
            .cluster
            .world
            .set_wall_clock(aging.cluster.hosts[3], ahead);
        aging.reunite();
        aging.churn(3);
        aging.judge();
    }
}

#[test]
fn a_member_that_keeps_counting_while_cut_off_is_counted_once() {
    let mut aging = Aging::new(4, Quality::good(), 4);
    aging.age(2, &[2]);
    aging.cluster.change(0, "deleted here", false);
    aging.cluster.change(2, "deleted there", false);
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
#[cfg_attr(debug_assertions, ignore = "long")]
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
    aging.reunite();
    aging.judge();
}

#[test]
fn a_laptop_that_visits_both_sites_costs_neither_a_write() {
    let mut aging = Aging::new(9, Quality::good(), 5);
    aging.cluster.cut(&[3, 4]);
    for (at, key) in [(0, "left"), (3, "right")] {
        aging.cluster.change(at, key, false);
        aging.count(at, 1000);
    }
    aging.age(30, &[]);
    aging.cluster.heal();
    aging.cluster.cut(&[2, 3, 4]);
    let world = &mut aging.cluster.world;
    let other_site = world.addr(aging.cluster.hosts[3]);
    world.command(aging.cluster.hosts[2], |node, now| {
        node.join(now, &[other_site], Replay::Ignore)
    });
    aging.age(4, &[]);
    aging.reunite();
    aging.judge();
}

#[test]
fn a_deleted_counter_keeps_only_concurrent_increments_and_needs_resets_only_for_processes_that_are_gone()
 {
    let mut aging = Aging::new(6, Quality::good(), 4);
    aging.churn(1);
    aging.count(2, 100);
    aging.count(3, 100_000);
    aging.run(3);
    aging.cluster.cut(&[3]);
    aging
        .cluster
        .write(0, vec![edit(COUNTER, Action::Delete)])
        .unwrap();
    aging.sum = 0;
    aging.count(3, 7);
    aging.age(20, &[]);
    aging.reunite();
    aging.judge();
    assert_eq!(
        aging.resets(0),
        2,
        "one for the process that is gone, and one for the continued part"
    );

    aging.count(3, 1);
    aging
        .cluster
        .write(3, vec![edit(COUNTER, Action::Delete)])
        .unwrap();
    aging.sum = 0;
    aging.count(3, 20);
    aging.run(10);
    aging.judge();
    assert_eq!(aging.resets(0), 1);
}

#[test]
fn a_clock_that_was_a_year_ahead_does_not_make_older_writes_win() {
    let mut aging = Aging::new(3, Quality::good(), 3);
    aging
        .cluster
        .world
        .set_wall_clock(aging.cluster.hosts[1], YEAR_MS);
    aging.cluster.change(1, "from the future", false);
    aging
        .cluster
        .world
        .set_wall_clock(aging.cluster.hosts[1], 0);
    aging.run(3);
    aging.cluster.crash(0, Crash::Process);
    aging.reunite();

    aging.cluster.cut(&[0, 1]);
    for at in 0..2 {
        aging.cluster.change(at, &format!("key/{at}"), false);
    }
    aging.run(5);
    for at in 0..2 {
        aging.cluster.change(2, &format!("key/{at}"), false);
    }
    aging.reunite();
    aging.judge();
    for entry in aging.cluster.view(0).all("key/") {
        assert!(
            entry.value.bytes().unwrap().ends_with(b"by n2"),
            "{entry:?}"
        );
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

/// Members leave and return at random for months, with wrong clocks, packet loss and partitions.
fn months_of_trouble(seed: u64) {
    let mut rng = SimRng::new(seed, "aging", 0);
    let mut aging = Aging::new(
        seed,
        if rng.chance(0.3) {
            lossy()
        } else {
            Quality::good()
        },
        6,
    );
    for at in 0..6 {
        let ahead = [0, 0, 200 * YEAR_MS, -100 * YEAR_MS][rng.below(4)];
        aging
            .cluster
            .world
            .set_wall_clock(aging.cluster.hosts[at], ahead);
    }
    aging.run(40);
    for _ in 0..40 {
        for _ in 0..5 {
            let at = rng.below(6);
            if aging.cluster.is_up(at) {
                aging.count(at, rng.below(100) as i64);
                aging
                    .cluster
                    .change(at, &format!("key/{}", rng.below(30)), rng.chance(0.4));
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
