//! The store in simulated clusters. Under all faults, members converge, deleted values stay
//! deleted, and no write is lost.

mod aging;
mod bulk;
mod freshness;
mod legacy;
mod oracle;
mod packing;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::panic::{self, AssertUnwindSafe};
use std::time::Duration;

use bytes::Bytes;
use thane_core::kv::command::{Action, Edit, KvAnswer};
use thane_core::kv::{Entry, Memory, NUMBER, Value, View};
use thane_core::{Capabilities, Config, Node, Replay, Time};
use thane_sim::check::{Seen, StoreHistory, contents, values};
use thane_sim::{Crash, HostId, Latency, Loss, Quality, Rows, SimRng, World};
use thane_test_support::seeds;

/// Writes this close to a member's crash may not have been replicated. A member that has run this
/// long knows its peers.
const UNHEARD: Duration = Duration::from_secs(60);
/// How long members may take to reconnect and compare their state after a partition.
const MENDING: Duration = Duration::from_secs(90);
/// Maximum time for a record to reach the disk, with one record queued before it.
const UNWRITTEN: Duration = Duration::from_millis(100);

fn put(key: &str, value: &str) -> Edit {
    let action: Action = Action::Put(Bytes::copy_from_slice(value.as_bytes()));
    Edit {
        key: key.to_owned(),
        action,
        expects: None,
        lasts: None,
    }
}

fn edit(key: &str, action: Action) -> Edit {
    Edit {
        key: key.to_owned(),
        action,
        expects: None,
        lasts: None,
    }
}

struct Cluster {
    world: World,
    hosts: Vec<HostId>,
    has_disk: Vec<bool>,
    history: StoreHistory,
    seen: Vec<Seen>,
    /// The start and end of the latest partition.
    cut: Option<(Time, Option<Time>)>,
    /// When each member started.
    begun: Vec<Time>,
    written: u64,
}

impl Cluster {
    /// `has_disk` has one entry per member.
    fn new(seed: u64, quality: Quality, has_disk: &[bool]) -> Self {
        Self::configured(seed, quality, has_disk, |_, config| config)
    }

    /// Like [`Self::new`], but `adjust` can change the settings of each member.
    fn configured(
        seed: u64,
        quality: Quality,
        has_disk: &[bool],
        adjust: fn(usize, Config) -> Config,
    ) -> Self {
        let mut world: World = World::new(seed, quality);
        let add = |(at, has_disk): (usize, &bool)| {
            let config: Config = Config::lan(format!("n{at}"), world.next_addr());
            let host: HostId = world.add_host(adjust(at, Config { kv: true, ..config }));
            if *has_disk {
                world.add_disk(host, false);
            }
            host
        };
        let hosts: Vec<HostId> = has_disk.iter().enumerate().map(add).collect();
        let count: usize = hosts.len();
        let mut cluster: Self = Self {
            world,
            hosts,
            has_disk: has_disk.to_vec(),
            history: StoreHistory::default(),
            seen: (0..count).map(|_| Seen::default()).collect(),
            cut: None,
            begun: vec![Time::ZERO; count],
            written: 0,
        };
        for at in 0..count {
            cluster.world.start(cluster.hosts[at]);
            cluster.join(at);
        }
        cluster
    }

    fn join(&mut self, at: usize) {
        let host: HostId = self.hosts[at];
        let is_alone = |world: &World| {
            world
                .node(host)
                .is_none_or(|node: &Node| node.members().count() < 2)
        };
        let others: Vec<SocketAddr> = self
            .hosts
            .iter()
            .filter(|other: &&HostId| **other != host && self.world.node(**other).is_some())
            .map(|other: &HostId| self.world.addr(*other))
            .collect();
        for _ in 0..5 {
            if others.is_empty() || !is_alone(&self.world) {
                return;
            }
            self.world
                .command(host, |node, now| node.join(now, &others, Replay::Ignore));
            self.world
                .run_until(Duration::from_secs(12), |world: &World| !is_alone(world));
        }
    }

    fn view(&self, at: usize) -> &View {
        self.world.store(self.hosts[at]).unwrap()
    }

    fn is_up(&self, at: usize) -> bool {
        self.world.node(self.hosts[at]).is_some()
    }

    fn write(&mut self, at: usize, edits: Vec<Edit>) -> Result<KvAnswer, String> {
        self.world.write_store(self.hosts[at], edits).unwrap()
    }

    /// Writes a new value, or deletes the key.
    fn change(&mut self, at: usize, key: &str, deletes: bool) {
        if !self.is_up(at) {
            return;
        }
        let saw: BTreeSet<String> = self.view(at).get(key).as_ref().map_or_default(values);
        self.written += 1;
        let value: String = format!("{} by n{at}", self.written);
        let now: Time = self.world.now();
        let edit: Edit = if deletes {
            edit(key, Action::Delete)
        } else {
            put(key, &value)
        };
        self.write(at, vec![edit]).unwrap();
        self.history.wrote(
            &format!("n{at}"),
            now,
            key,
            (!deletes).then_some(&value),
            saw,
        );
        self.look(at);
    }

    fn look(&mut self, at: usize) {
        if let Some(back) = self.seen[at].look(self.world.store(self.hosts[at]).unwrap()) {
            panic!("seed {}: {back:?} is back at n{at}", self.world.seed());
        }
    }

    fn crash(&mut self, at: usize, crash: Crash) {
        if !self.is_up(at) {
            return;
        }
        let now: Time = self.world.now();
        let is_whole: bool = match self.cut {
            Some((_, healed)) => healed.is_some_and(|healed: Time| now.since(healed) > MENDING),
            None => true,
        };
        let is_witness = |other: &usize| {
            *other != at && self.is_up(*other) && now.since(self.begun[*other]) > UNHEARD
        };
        let is_elsewhere: bool =
            is_whole && (0..self.hosts.len()).any(|index: usize| is_witness(&index));
        if !self.has_disk[at] && !is_elsewhere {
            // Data that exists only in its memory would be lost permanently.
            return;
        }
        let unsure: Duration = if self.has_disk[at] {
            UNWRITTEN
        } else {
            UNHEARD
        };
        let since: Time = Time::from_start(now.since_start().saturating_sub(unsure));
        self.history.ended(&format!("n{at}"), since);
        self.world.crash(self.hosts[at], crash);
        self.seen[at] = Seen::default();
    }

    fn restart(&mut self, at: usize) {
        if !self.is_up(at) {
            self.world.restart(self.hosts[at]);
            self.begun[at] = self.world.now();
            self.join(at);
        }
    }

    fn cut(&mut self, some: &[usize]) {
        let hosts: Vec<HostId> = some.iter().map(|at: &usize| self.hosts[*at]).collect();
        self.world.partition(&hosts);
        let since: Time = self.cut.map_or(self.world.now(), |(since, _)| since);
        self.cut = Some((since, None));
    }

    fn heal(&mut self) {
        self.world.network_mut().heal();
        if let Some((since, None)) = self.cut {
            self.cut = Some((since, Some(self.world.now())));
        }
    }

    fn all(&self) -> BTreeMap<String, BTreeMap<String, BTreeSet<String>>> {
        (0..self.hosts.len())
            .map(|at: usize| (format!("n{at}"), contents(self.view(at))))
            .collect()
    }

    /// Waits until all stores are equal, and returns how long that took.
    fn settle(&mut self, most: Duration) -> Duration {
        let since: Time = self.world.now();
        let versions = |cluster: &Self, at: usize| {
            cluster
                .view(at)
                .all("")
                .map(|entry: Entry| (entry.key, entry.version))
                .collect::<Vec<_>>()
        };
        while (1..self.hosts.len()).any(|at: usize| versions(self, at) != versions(self, 0)) {
            assert!(
                self.world.now().since(since) < most,
                "seed {}: the stores still differ after {most:?}: {:?}; {:?}",
                self.world.seed(),
                self.all(),
                self.hosts
                    .iter()
                    .map(|host: &HostId| self
                        .world
                        .node(*host)
                        .map(|node: &Node| node.stats().live))
                    .collect::<Vec<_>>()
            );
            self.world.run_for(Duration::from_millis(100));
        }
        self.world.now().since(since)
    }

    fn judge(&mut self) {
        self.settle(Duration::from_secs(180));
        let wrong: Vec<String> = self.history.judge(&self.all());
        assert!(wrong.is_empty(), "seed {}: {wrong:#?}", self.world.seed());
    }
}

fn lossy() -> Quality {
    Quality {
        latency: Latency::Uniform {
            from: Duration::from_millis(1),
            to: Duration::from_millis(80),
        },
        loss: Loss::Uniform(0.25),
        duplication: 0.05,
        ..Quality::good()
    }
}

/// A planted bug that the checker must catch.
type Plant = fn(&mut Cluster, usize);

/// Runs a cluster through a random sequence of all kinds of faults.
fn trouble(seed: u64, steps: usize, plant: Option<Plant>) -> Cluster {
    let mut rng: SimRng = SimRng::new(seed, "store", 0);
    let members: usize = rng.between(3, 7);
    let has_disk: Vec<bool> = (0..members).map(|_| rng.chance(0.6)).collect();
    let quality: Quality = if rng.chance(0.7) {
        lossy()
    } else {
        Quality::good()
    };
    let mut cluster: Cluster = Cluster::new(seed, quality, &has_disk);
    let mut backups: Vec<Option<Rows>> = vec![None; members];
    let mut memories: Vec<Option<Memory>> = vec![None; members];
    for _ in 0..steps {
        let at: usize = rng.below(members);
        let key: String = format!("key/{}", rng.below(8));
        match rng.below(100) {
            0..=64 => cluster.change(at, &key, rng.chance(0.35)),
            65..=68 => cluster.cut(
                &(0..members)
                    .filter(|_| rng.chance(0.5))
                    .collect::<Vec<usize>>(),
            ),
            69..=74 => {
                cluster.heal();
                cluster.world.run_for(Duration::from_secs(3));
            }
            75..=78 => {
                cluster.crash(
                    at,
                    if rng.chance(0.5) {
                        Crash::Process
                    } else {
                        Crash::Machine
                    },
                );
                memories[at] = memories[at].take().filter(|_| cluster.is_up(at));
            }
            79..=84 => {
                if !cluster.is_up(at) {
                    if let Some(plant) = plant {
                        plant(&mut cluster, at);
                    }
                    cluster.restart(at);
                }
            }
            // Back up a disk, to restore it later.
            85 if has_disk[at] => backups[at] = Some(cluster.world.rows(cluster.hosts[at]).clone()),
            86 if has_disk[at] && backups[at].is_some() && members > 3 => {
                // Data that exists only on this disk would be lost.
                cluster.heal();
                cluster.world.run_for(Duration::from_secs(40));
                if (0..members)
                    .filter(|other: &usize| cluster.is_up(*other))
                    .count()
                    == members
                {
                    cluster.settle(Duration::from_secs(180));
                    cluster.crash(at, Crash::Process);
                    *cluster.world.rows(cluster.hosts[at]) = backups[at].take().unwrap();
                    cluster.restart(at);
                }
            }
            // Snapshot a virtual machine's memory, to roll it back later.
            87 if !has_disk[at] && cluster.is_up(at) => {
                memories[at] = Some(cluster.world.store_memory(cluster.hosts[at]));
            }
            88 if memories[at].is_some() => {
                cluster.heal();
                cluster.world.run_for(Duration::from_secs(40));
                if (0..members).all(|other| cluster.is_up(other)) {
                    cluster.settle(Duration::from_secs(180));
                    cluster
                        .world
                        .set_store_back(cluster.hosts[at], memories[at].take().unwrap());
                    cluster.seen[at] = Seen::default();
                }
            }
            _ => cluster
                .world
                .run_for(rng.span(Duration::from_millis(5), Duration::from_secs(2))),
        }
        (0..members)
            .filter(|at: &usize| cluster.is_up(*at))
            .collect::<Vec<usize>>()
            .into_iter()
            .for_each(|at| cluster.look(at));
    }
    cluster.heal();
    for at in 0..members {
        cluster.restart(at);
    }
    // A member that started while partitioned knows no peers.
    (0..members).for_each(|at: usize| cluster.join(at));
    cluster
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn stores_converge_to_the_state_that_the_history_implies() {
    for seed in seeds(60) {
        trouble(seed, 120, None).judge();
    }
}

/// The quick tier's sample of the sweep above.
#[test]
fn a_few_histories_end_the_same_on_every_member() {
    for seed in 0..3 {
        trouble(seed, 120, None).judge();
    }
}

/// Whether the checker catches the bug with any of the first seeds.
fn is_found(plant: Plant) -> bool {
    (0..400).any(|seed: u64| {
        panic::catch_unwind(AssertUnwindSafe(|| trouble(seed, 120, Some(plant)).judge())).is_err()
    })
}

#[test]
fn reused_sequence_numbers_are_caught() {
    assert!(is_found(|cluster: &mut Cluster, at: usize| cluster
        .world
        .reuse_store_writer(cluster.hosts[at], at as u64 + 1)));
}

/// Rolls a virtual machine back to a memory snapshot, and keeps writing. Returns the violations at
/// the end.
fn set_back(seed: u64, is_blind: bool) -> Vec<String> {
    let mut rng = SimRng::new(seed, "set back", 0);
    let mut cluster = Cluster::new(
        seed,
        if rng.chance(0.5) {
            lossy()
        } else {
            Quality::good()
        },
        &[false; 4],
    );
    let mut sum = 0;
    let mut writes = |cluster: &mut Cluster, at: usize, rng: &mut SimRng, most: usize| {
        for _ in 0..rng.below(most) {
            let key = format!("key/{}", rng.below(30));
            match rng.below(4) {
                0 => {
                    let by = rng.below(100) as i64;
                    sum += by;
                    cluster
                        .write(at, vec![edit("hits", Action::Count(by))])
                        .unwrap();
                }
                1 => cluster.change(at, &key, true),
                _ => cluster.change(at, &key, false),
            }
            if rng.chance(0.3) {
                cluster
                    .world
                    .run_for(rng.span(Duration::from_millis(1), Duration::from_millis(300)));
            }
        }
    };
    for at in 0..4 {
        writes(&mut cluster, at, &mut rng, 20);
    }
    let host = cluster.hosts[1];
    if is_blind {
        cluster.world.blind_store(host);
    }
    // An unreplicated write that is immediately replaced is indistinguishable from the writes that
    // follow.
    cluster.settle(Duration::from_secs(180));
    let memory = cluster.world.store_memory(host);
    writes(&mut cluster, 1, &mut rng, 40);
    writes(&mut cluster, 2, &mut rng, 10);
    cluster.settle(Duration::from_secs(180));
    cluster.world.run_for(Duration::from_secs(10));
    cluster.world.set_store_back(host, memory);
    cluster.seen[1] = Seen::default();
    writes(&mut cluster, 1, &mut rng, 60);
    writes(&mut cluster, 3, &mut rng, 10);
    cluster.world.run_for(Duration::from_secs(60));
    cluster.settle(Duration::from_secs(180));
    let mut all = cluster.all();
    for keys in all.values_mut() {
        keys.remove("hits");
    }
    let mut wrong = cluster.history.judge(&all);
    for at in 0..4 {
        let found = cluster
            .view(at)
            .get("hits")
            .map_or(0, |entry| match entry.value {
                Value::Counter(sum) => sum,
                _ => i64::MIN,
            });
        if found != sum {
            wrong.push(format!("n{at} counted {found} instead of {sum}"));
        }
    }
    wrong
}

#[test]
fn an_undetected_rollback_is_caught() {
    assert!((0..20).any(|seed| {
        panic::catch_unwind(AssertUnwindSafe(|| set_back(seed, true)))
            .map_or(true, |wrong| !wrong.is_empty())
    }));
}

/// Rolls a machine back to memory snapshots while all members write. Returns the violations at the
/// end.
fn set_back_under_load(seed: u64) -> Vec<String> {
    let mut rng = SimRng::new(seed, "back under load", 0);
    let members = rng.between(3, 5);
    let quality = if rng.chance(0.5) {
        lossy()
    } else {
        Quality::good()
    };
    let mut cluster = Cluster::new(seed, quality, &vec![false; members]);
    let keys = rng.between(2, 20);
    let write = |cluster: &mut Cluster, rng: &mut SimRng, most: usize| {
        for _ in 0..rng.below(most) {
            // Half of all writes come from the machine that is rolled back.
            let at = if rng.chance(0.5) {
                1
            } else {
                rng.below(members)
            };
            // Until its new writer ID is known, other members' writes may remove its writes, which
            // then reappear.
            cluster.seen[1] = Seen::default();
            cluster.change(at, &format!("key/{}", rng.below(keys)), rng.chance(0.25));
            if rng.chance(0.4) {
                cluster
                    .world
                    .run_for(rng.span(Duration::from_millis(1), Duration::from_millis(300)));
            }
        }
    };
    for _ in 0..rng.between(1, 3) {
        write(&mut cluster, &mut rng, 20);
        cluster.settle(Duration::from_secs(180));
        let memory = cluster.world.store_memory(cluster.hosts[1]);
        write(&mut cluster, &mut rng, 40);
        // Data that exists only in this memory would be lost permanently.
        cluster.settle(Duration::from_secs(180));
        cluster.world.set_store_back(cluster.hosts[1], memory);
        cluster.seen[1] = Seen::default();
        write(&mut cluster, &mut rng, 40);
        cluster
            .world
            .run_for(rng.span(Duration::from_millis(1), Duration::from_secs(40)));
    }
    cluster.world.run_for(Duration::from_secs(60));
    cluster.settle(Duration::from_secs(180));
    cluster.history.judge(&cluster.all())
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn no_acknowledged_write_is_lost_in_a_rollback() {
    for seed in seeds(40) {
        let wrong = set_back_under_load(seed);
        assert!(wrong.is_empty(), "seed {seed}: {wrong:#?}");
    }
}

/// A member adopts a peer's record of seen writes before it has the peer's data.
#[test]
fn a_version_vector_that_is_merged_too_early_is_caught() {
    assert!(is_found(|cluster: &mut Cluster, at: usize| {
        let disks: Vec<HostId> = (0..cluster.hosts.len())
            .filter(|index| cluster.has_disk[*index])
            .map(|index| cluster.hosts[index])
            .collect();
        if !cluster.has_disk[at] {
            return;
        }
        for other in disks {
            let seen = cluster
                .world
                .rows(other)
                .of(NUMBER)
                .clone()
                .into_iter()
                .filter(|(key, _)| key[0] == b's');
            cluster
                .world
                .rows(cluster.hosts[at])
                .of(NUMBER)
                .extend(seen.collect::<Vec<(Bytes, Bytes)>>());
        }
    }));
}

/// Mimics stores whose tombstones expire: while one member is away, the others forget a deletion.
#[test]
fn a_forgotten_deletion_is_caught() {
    for forgets in [false, true] {
        let mut cluster: Cluster = Cluster::new(1, Quality::good(), &[true; 3]);
        cluster.change(0, "key", false);
        cluster.settle(Duration::from_secs(60));
        cluster.world.run_for(Duration::from_secs(1));
        cluster.crash(2, Crash::Machine);
        cluster.change(1, "key", true);
        cluster.world.run_for(Duration::from_secs(5));
        for at in [0, 1] {
            cluster.crash(at, Crash::Machine);
            if forgets {
                cluster
                    .world
                    .rows(cluster.hosts[at])
                    .of(NUMBER)
                    .retain(|key, _| key[0] != b's');
            }
        }
        (0..3).for_each(|at: usize| cluster.restart(at));
        cluster.settle(Duration::from_secs(180));
        let wrong: Vec<String> = cluster.history.judge(&cluster.all());
        assert_eq!(
            wrong
                .iter()
                .any(|violation: &String| violation.contains("is back")),
            forgets,
            "{wrong:?}"
        );
    }
}

/// Deletions never expire, so a month's absence does not matter.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_that_returns_after_a_month_resurrects_nothing() {
    let mut cluster: Cluster = Cluster::new(2, Quality::good(), &[true, false, true]);
    for key in ["old", "new"] {
        cluster.change(0, key, false);
    }
    cluster.settle(Duration::from_secs(60));
    cluster.world.run_for(Duration::from_secs(1));
    cluster.crash(2, Crash::Machine);
    cluster.change(1, "old", true);
    cluster.change(0, "new", false);
    for _ in 0..30 {
        cluster.world.run_for(Duration::from_secs(60));
        cluster.world.skip(Duration::from_hours(24));
    }
    cluster.restart(2);
    cluster.judge();
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn counters_sets_and_maps_merge_both_sides_of_a_partition() {
    for seed in seeds(20) {
        let mut cluster: Cluster = Cluster::new(seed, lossy(), &[true, false, true, false]);
        let text = |text: &str| text.to_owned();
        cluster
            .write(
                0,
                vec![
                    edit("hits", Action::Count(5)),
                    edit("hosts", Action::Insert(text("gone"))),
                    edit("hosts", Action::Insert(text("kept"))),
                ],
            )
            .unwrap();
        cluster.settle(Duration::from_secs(60));
        cluster.cut(&[0, 1]);
        for at in 0..4 {
            let field: String = format!("n{at}");
            let action: Action = Action::PutField(field.clone(), Bytes::from_static(b"here"));
            let answer = cluster.write(
                at,
                vec![
                    edit("hits", Action::Count(at as i64 + 1)),
                    edit("seen", action),
                    edit("hosts", Action::Insert(field)),
                ],
            );
            let Ok(KvAnswer::Written { sums, .. }) = answer else {
                panic!("{answer:?}")
            };
            assert!(sums[0] > 5, "seed {seed}: {sums:?}");
        }
        cluster
            .write(0, vec![edit("hosts", Action::Remove(text("gone")))])
            .unwrap();
        // An insert wins over a concurrent remove.
        cluster
            .write(3, vec![edit("hosts", Action::Insert(text("kept")))])
            .unwrap();
        cluster
            .write(1, vec![edit("hosts", Action::Remove(text("kept")))])
            .unwrap();
        cluster.world.run_for(Duration::from_secs(20));
        cluster.heal();
        cluster.settle(Duration::from_secs(180));
        let value = |key: &str| cluster.view(2).get(key).unwrap().value;
        assert_eq!(value("hits"), Value::Counter(15), "seed {seed}");
        assert_eq!(
            value("hosts"),
            Value::Set(["kept", "n0", "n1", "n2", "n3"].map(text).into()),
            "seed {seed}"
        );
        assert!(
            matches!(value("seen"), Value::Map(fields) if fields.len() == 4),
            "seed {seed}"
        );
    }
}

#[test]
fn leases_expire_everywhere_and_large_values_reach_every_member() {
    let mut cluster: Cluster = Cluster::new(3, Quality::good(), &[false; 5]);
    cluster
        .write(
            0,
            vec![Edit {
                lasts: Some(Duration::from_secs(20)),
                ..put("lease", "mine")
            }],
        )
        .unwrap();
    let long: String = "long ".repeat(200_000);
    cluster.write(1, vec![put("long", &long)]).unwrap();
    let took: Duration = cluster.settle(Duration::from_secs(60));
    assert!(took < Duration::from_secs(2), "{took:?}");
    assert_eq!(
        cluster
            .view(4)
            .get("long")
            .unwrap()
            .value
            .bytes()
            .unwrap()
            .len(),
        long.len()
    );
    cluster
        .write(2, vec![edit("long", Action::Delete)])
        .unwrap();
    cluster.world.run_for(Duration::from_secs(21));
    assert!(
        (0..5).all(|at: usize| cluster.view(at).is_empty()),
        "{:?}",
        cluster.all()
    );
}

const HOUR: i64 = 3_600_000;

/// Leases last for the right time, regardless of clock skew and clock changes.
#[test]
fn clock_skew_neither_shortens_nor_extends_leases() {
    let has_disk = [true, false, true, false, true];
    let mut cluster = Cluster::new(6, Quality::good(), &has_disk);
    let clocks = [0, HOUR, -HOUR, 30_000, -(1 << 40)];
    for (at, ahead) in clocks.into_iter().enumerate() {
        cluster.world.set_wall_clock(cluster.hosts[at], ahead);
    }
    let keys = |cluster: &Cluster| {
        let keys = |at: usize| {
            cluster
                .view(at)
                .all("")
                .map(|it| it.key.to_string())
                .collect::<Vec<_>>()
        };
        (0..5).map(keys).collect::<Vec<_>>()
    };
    let all = ["lease/0", "lease/1", "lease/2", "lease/3", "lease/4"]
        .map(str::to_owned)
        .to_vec();
    // In the first round, no member knows its peers' clocks yet. After that, one more lease is
    // renewed in time.
    for round in 0..3 {
        for at in 0..5 {
            let lease = Edit {
                lasts: Some(Duration::from_secs(60)),
                ..put(&format!("lease/{at}"), "mine")
            };
            cluster.write(at, vec![lease]).unwrap();
        }
        cluster.world.run_for(Duration::from_secs(40));
        assert_eq!(keys(&cluster), vec![all.clone(); 5], "round {round}");
    }
    // Restarted members have skewed clocks too, and one has a different skew than before.
    cluster.world.set_wall_clock(cluster.hosts[0], HOUR);
    for at in [0, 1, 4] {
        cluster.crash(at, Crash::Process);
        cluster.restart(at);
    }
    cluster.world.run_for(Duration::from_secs(5));
    assert_eq!(keys(&cluster), vec![all; 5], "after restarts");
    cluster.world.run_for(Duration::from_secs(17));
    assert!(
        [2, 3].iter().all(|at| cluster.view(*at).is_empty()),
        "{:?}",
        cluster.all()
    );
    // A member that does not know how long it was down learns that from its peers.
    cluster.world.run_for(Duration::from_secs(30));
    assert_eq!(keys(&cluster), vec![Vec::<String>::new(); 5]);
}

/// Two halves write heavily during a partition, and converge through anti-entropy afterwards.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn two_halves_with_ten_thousand_keys_each_become_one() {
    let mut cluster: Cluster = Cluster::new(4, Quality::good(), &[false; 4]);
    cluster.cut(&[0, 1]);
    cluster.world.run_for(Duration::from_secs(10));
    for (at, half) in [(0, "left"), (2, "right")] {
        for part in 0..10 {
            let edits = (0..1000).map(|key: u32| put(&format!("{half}/{part}/{key}"), "value"));
            cluster.write(at, edits.collect()).unwrap();
        }
    }
    cluster.world.run_for(Duration::from_secs(20));
    cluster.heal();
    let is_whole = |world: &World| {
        world.hosts().all(|host: HostId| {
            world
                .node(host)
                .is_some_and(|node: &Node| node.stats().live == 4)
        })
    };
    assert!(cluster.world.run_until(Duration::from_secs(120), is_whole));
    let took: Duration = cluster.settle(Duration::from_secs(60));
    assert_eq!(cluster.view(3).len(), 20_000);
    assert!(took < Duration::from_secs(60), "{took:?}");
}

/// A few keys with many elements refer to more writes than fit in one message.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn large_sets_reach_a_member_that_joins_later() {
    let mut cluster = Cluster::new(5, Quality::good(), &[false; 2]);
    cluster.crash(1, Crash::Process);
    for set in 0..14 {
        let add = |element| edit(&format!("set/{set}"), Action::Insert(format!("{element}")));
        cluster.write(0, (0..4090).map(add).collect()).unwrap();
    }
    let fields = (0..300).map(|field| {
        edit(
            "map",
            Action::PutField(format!("{field}"), Bytes::from(vec![b'x'; 12_000])),
        )
    });
    cluster.write(0, fields.collect()).unwrap();
    cluster.restart(1);
    let took = cluster.settle(Duration::from_secs(60));
    assert_eq!(cluster.view(1).len(), 15);
    // Both sides now have the sets, and only a few elements differ.
    cluster.cut(&[0]);
    cluster.world.run_for(Duration::from_secs(10));
    let [gone, new] = ["7", "new"].map(str::to_owned);
    cluster
        .write(
            0,
            vec![
                edit("set/3", Action::Remove(gone)),
                edit("set/3", Action::Insert(new)),
            ],
        )
        .unwrap();
    cluster.world.run_for(Duration::from_secs(20));
    cluster.heal();
    let again = cluster.settle(Duration::from_secs(120));
    assert!(took < Duration::from_secs(30), "{took:?}, then {again:?}");
}

/// A thousand members, half of which run Serf. The store still works on the rest.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_store_works_across_members_that_do_not_have_it() {
    let mut world: World = World::new(5, Quality::good());
    let add = |at: usize| {
        let config: Config = Config::lan(format!("n{at}"), world.next_addr());
        let has_store: bool = at.is_multiple_of(2);
        let abilities: Capabilities = if has_store {
            config.abilities
        } else {
            Capabilities::NONE
        };
        world.add_host(Config {
            kv: has_store,
            abilities,
            ..config
        })
    };
    let hosts: Vec<HostId> = (0..1000).map(add).collect();
    world.start_as_cluster(&hosts);
    world.run_for(Duration::from_secs(5));
    let long: String = "long ".repeat(2000);
    for (at, value) in [(0, "blue"), (500, "red"), (998, &long)] {
        world
            .write_store(hosts[at], vec![put("config/color", value)])
            .unwrap()
            .unwrap();
        let has_it = |world: &World, host: &HostId| {
            let entry: Option<Entry> = world
                .store(*host)
                .and_then(|view: &View| view.get("config/color"));
            entry
                .is_some_and(|entry: Entry| entry.value.bytes().is_some_and(|bytes| bytes == value))
        };
        let all_have_it = |world: &World| {
            hosts
                .iter()
                .step_by(2)
                .all(|host: &HostId| has_it(world, host))
        };
        assert!(
            world.run_until(Duration::from_secs(10), all_have_it),
            "{} bytes",
            value.len()
        );
    }
    assert!(
        hosts
            .iter()
            .skip(1)
            .step_by(2)
            .all(|host: &HostId| world.store(*host).is_none())
    );
}
