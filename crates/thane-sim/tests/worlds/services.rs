//! The service catalog in simulated clusters. Every member converges to each owner's records, only
//! the owner can change them, and a flapping check does not flood the cluster.

mod freshness;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use thane_core::kv::SYSTEM_NUMBER;
use thane_core::kv::command::{Action, Edit, KvCommand};
use thane_core::layer::{Heard, Layer, LayerContext, Talk};
use thane_core::services::command::{OwnRecord, ServicesAnswer};
use thane_core::services::limits::{RECORD_BYTES_MAX, RECORDS_MAX};
use thane_core::services::{Change, Memory, NUMBER, Services};
use thane_core::{Config, Event, Node, Replay, Status, StreamId, Time};
use thane_sim::{Crash, HostId, Latency, Loss, Quality, Rows, SimRng, World};
use thane_test_support::seeds;

/// Maximum time for a record to reach the disk, with one record queued before it.
const UNWRITTEN: Duration = Duration::from_millis(100);
/// How long failed members are remembered.
const REMEMBERED: Duration = Duration::from_secs(600);
/// Maximum time to converge once all members can reach each other.
const SETTLED_MAX: Duration = Duration::from_secs(180);
const EXTERNAL_KEYS: u64 = 4;

type Records = BTreeMap<Arc<str>, Bytes>;

/// One member's catalog, built from the changes that its view reports.
#[derive(Debug, Clone, Default)]
struct Catalog {
    members: BTreeMap<Arc<str>, Status>,
    records: BTreeMap<Arc<str>, Records>,
}

impl Catalog {
    fn apply(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Member(member) => {
                    _ = self.members.insert(Arc::clone(&member.name), member.status);
                }
                Change::MemberGone(name) => {
                    self.members.remove(&name);
                    self.records.remove(&name);
                }
                Change::Written { owner, id, record } => {
                    assert!(
                        self.members.contains_key(&owner),
                        "the catalog has a record of {owner}, which is not a member"
                    );
                    self.records.entry(owner).or_default().insert(id, record);
                }
                Change::Removed { owner, id } => {
                    let records = self.records.entry(Arc::clone(&owner)).or_default();
                    records.remove(&id);
                    if records.is_empty() {
                        self.records.remove(&owner);
                    }
                }
            }
        }
    }
}

struct Cluster {
    world: World,
    hosts: Vec<HostId>,
    has_disk: Vec<bool>,
    /// Each owner's records, and when it last changed them.
    said: Vec<(Records, Time)>,
    /// For each stopped process, whether all its records reached the disk.
    is_kept: Vec<bool>,
    catalogs: Vec<Catalog>,
    written: u64,
}

fn own(id: &str, record: Option<Bytes>) -> OwnRecord {
    let private = record
        .clone()
        .map_or_default(|bytes| bytes.slice(..bytes.len().min(3)));
    OwnRecord {
        id: id.into(),
        record,
        private,
    }
}

impl Cluster {
    fn new(seed: u64, quality: Quality, has_disk: &[bool]) -> Self {
        let mut world = World::new(seed, quality);
        let add = |(at, has_disk): (usize, &bool)| {
            let config = Config::lan(format!("n{at}"), world.next_addr());
            let host = world.add_host(Config {
                services: true,
                reconnect_timeout: REMEMBERED,
                tombstone_timeout: REMEMBERED,
                ..config
            });
            if *has_disk {
                world.add_disk(host, false);
            }
            host
        };
        let hosts: Vec<_> = has_disk.iter().enumerate().map(add).collect();
        let count = hosts.len();
        let mut cluster = Self {
            world,
            hosts,
            has_disk: has_disk.to_vec(),
            said: vec![(Records::new(), Time::ZERO); count],
            is_kept: vec![true; count],
            catalogs: vec![Catalog::default(); count],
            written: 0,
        };
        for at in 0..count {
            cluster.world.start(cluster.hosts[at]);
            cluster.join(at);
        }
        cluster
    }

    fn join(&mut self, at: usize) {
        let host = self.hosts[at];
        let is_alone = |world: &World| {
            world
                .node(host)
                .is_none_or(|node| node.members().count() < 2)
        };
        let others: Vec<SocketAddr> = self
            .hosts
            .iter()
            .filter(|other| **other != host && self.world.node(**other).is_some())
            .map(|other| self.world.addr(*other))
            .collect();
        for _ in 0..5 {
            if others.is_empty() || !is_alone(&self.world) {
                return;
            }
            self.world
                .command(host, |node, now| node.join(now, &others, Replay::Ignore));
            self.world
                .run_until(Duration::from_secs(12), |world| !is_alone(world));
        }
    }

    fn is_up(&self, at: usize) -> bool {
        self.world.node(self.hosts[at]).is_some()
    }

    fn write(&mut self, at: usize, id: &str, record: Option<Bytes>) {
        let answer = self
            .world
            .write_services(self.hosts[at], vec![own(id, record.clone())]);
        assert!(
            matches!(answer, Some(Ok(ServicesAnswer::Written { .. }))),
            "{answer:?}"
        );
        let (said, changed) = &mut self.said[at];
        match record {
            Some(record) => _ = said.insert(id.into(), record),
            None => _ = said.remove(id),
        }
        *changed = self.world.now();
    }

    /// Registers a service with a new short or long record, or removes it.
    fn change(&mut self, at: usize, rng: &mut SimRng) {
        if !self.is_up(at) {
            return;
        }
        self.written += 1;
        let mut record = format!("{} of n{at} ", self.written);
        if rng.chance(0.2) {
            record = record.repeat(rng.between(50, 2000));
        }
        let id = format!("web-{}", rng.below(5));
        self.write(at, &id, (!rng.chance(0.3)).then(|| record.into()));
    }

    /// Writes to the system store, as the registration of an external service does.
    fn register_external(&mut self, at: usize) {
        self.written += 1;
        let edit = Edit {
            key: format!("catalog/{}", self.written % EXTERNAL_KEYS),
            action: Action::Put(self.written.to_string().into()),
            expects: None,
            lasts: None,
        };
        let write = KvCommand::Write {
            now: self.written,
            edits: vec![edit],
        }
        .encode();
        self.world.command(self.hosts[at], |node, now| {
            node.command_layer(now, SYSTEM_NUMBER, &write).unwrap()
        });
    }

    fn external(&self, at: usize) -> Vec<Option<u64>> {
        let store = self.world.system_store(self.hosts[at]).unwrap();
        let entries = (0..EXTERNAL_KEYS).map(|key| store.get(&format!("catalog/{key}")));
        entries.map(|entry| Some(entry?.version)).collect()
    }

    fn crash(&mut self, at: usize, crash: Crash) {
        if self.is_up(at) {
            self.is_kept[at] = self.world.now().since(self.said[at].1) > UNWRITTEN;
        }
        self.world.crash(self.hosts[at], crash);
        self.catalogs[at] = Catalog::default();
    }

    /// Restarts a process, and treats the records on its disk as the owner's current records.
    fn restart(&mut self, at: usize) {
        if self.is_up(at) {
            return;
        }
        self.world.restart(self.hosts[at]);
        let found: Records = self.own(at);
        if !self.has_disk[at] {
            assert!(found.is_empty());
        } else if self.is_kept[at] {
            assert_eq!(
                found,
                self.said[at].0,
                "seed {}: n{at} lost records that it had persisted",
                self.world.seed()
            );
        }
        self.said[at].0 = found;
        self.join(at);
    }

    fn own(&self, at: usize) -> Records {
        let own = self.world.services(self.hosts[at]).view().own();
        own.into_iter()
            .map(|own| (own.id, own.record.unwrap()))
            .collect()
    }

    fn leave(&mut self, at: usize) {
        if self.is_up(at) {
            let host = self.hosts[at];
            self.is_kept[at] = self.world.now().since(self.said[at].1) > UNWRITTEN;
            self.world.leave(host);
            self.world
                .run_until(Duration::from_secs(30), |world| world.node(host).is_none());
            self.catalogs[at] = Catalog::default();
        }
    }

    fn look(&mut self, at: usize) {
        let changes = self.world.services(self.hosts[at]).view().take_changes();
        self.catalogs[at].apply(changes);
    }

    /// The records of all owners that have any.
    fn all_said(&self) -> BTreeMap<Arc<str>, Records> {
        let said = self
            .said
            .iter()
            .enumerate()
            .filter(|(_, (records, _))| !records.is_empty());
        said.map(|(at, (records, _))| (format!("n{at}").into(), records.clone()))
            .collect()
    }

    fn is_settled(&mut self) -> bool {
        let said = self.all_said();
        (0..self.hosts.len()).all(|at| {
            self.look(at);
            self.catalogs[at].records == said && self.external(at) == self.external(0)
        })
    }

    /// Waits until every catalog has exactly the owners' records, and returns how long that took.
    fn settle(&mut self, most: Duration) -> Duration {
        let since = self.world.now();
        while !self.is_settled() {
            assert!(
                self.world.now().since(since) < most,
                "seed {}: the catalogs or the system stores are still wrong after {most:?}: {:?}; \
                 the owners have {:?}",
                self.world.seed(),
                self.catalogs.iter().map(short).collect::<Vec<_>>(),
                self.all_said().keys().collect::<Vec<_>>()
            );
            self.world.run_for(Duration::from_millis(100));
        }
        self.world.now().since(since)
    }

    fn counters(&self, count: impl Fn(&Node) -> u64) -> u64 {
        self.hosts
            .iter()
            .filter_map(|host| self.world.node(*host))
            .map(count)
            .sum()
    }
}

/// A prefix of each record, for readable failure messages.
fn short(catalog: &Catalog) -> Vec<String> {
    let records = catalog
        .records
        .iter()
        .flat_map(|(owner, records)| records.iter().map(move |record| (owner, record)));
    let text =
        |record: &Bytes| String::from_utf8_lossy(&record[..record.len().min(12)]).into_owned();
    records
        .map(|(owner, (id, record))| format!("{owner}/{id}={}", text(record)))
        .collect()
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

/// Runs a cluster through a random sequence of all kinds of faults. `plant` adds a bug to its
/// processes.
fn trouble(seed: u64, steps: usize, plant: fn(&mut Services)) -> Cluster {
    let mut rng = SimRng::new(seed, "services", 0);
    let members = rng.between(3, 7);
    let has_disk: Vec<_> = (0..members).map(|_| rng.chance(0.6)).collect();
    let quality = if rng.chance(0.7) {
        lossy()
    } else {
        Quality::good()
    };
    let mut cluster = Cluster::new(seed, quality, &has_disk);
    let mut backups: Vec<Option<Rows>> = vec![None; members];
    let mut memories: Vec<Option<(Memory, Records)>> = vec![None; members];
    for _ in 0..steps {
        let at = rng.below(members);
        let host = cluster.hosts[at];
        if cluster.is_up(at) {
            plant(&mut cluster.world.services(host));
        }
        match rng.below(100) {
            0..=4 => cluster.register_external(at),
            5..=54 => cluster.change(at, &mut rng),
            55..=58 => {
                let some: Vec<_> = cluster
                    .hosts
                    .iter()
                    .filter(|_| rng.chance(0.5))
                    .copied()
                    .collect();
                cluster.world.partition(&some);
            }
            59..=64 => {
                cluster.world.network_mut().heal();
                cluster.world.run_for(Duration::from_secs(3));
            }
            65..=69 => cluster.crash(
                at,
                if rng.chance(0.5) {
                    Crash::Process
                } else {
                    Crash::Machine
                },
            ),
            70..=76 => cluster.restart(at),
            77 => cluster.leave(at),
            // Back up a disk, to restore it later.
            78 if has_disk[at] => backups[at] = Some(cluster.world.rows(host).clone()),
            79 if backups[at].is_some() => {
                cluster.crash(at, Crash::Process);
                *cluster.world.rows(host) = backups[at].take().unwrap();
                cluster.is_kept[at] = false;
                cluster.restart(at);
            }
            // Snapshot a virtual machine's memory, to roll it back later.
            80..=81 if cluster.is_up(at) => {
                let said = cluster.own(at);
                memories[at] = Some((cluster.world.services(host).memory(), said));
            }
            82..=83 if cluster.is_up(at) && !has_disk[at] => {
                if let Some((memory, said)) = memories[at].take() {
                    cluster.world.services(host).set_back(memory);
                    cluster.said[at].0 = said;
                    cluster.catalogs[at] = Catalog::default();
                }
            }
            // A member makes a false claim about another member.
            84..=85 if cluster.is_up(at) => {
                let other = format!("n{}", rng.below(members));
                if other != format!("n{at}") {
                    cluster
                        .world
                        .services(host)
                        .claim(&other, "web-1", "wrong".into());
                }
            }
            _ => cluster
                .world
                .run_for(rng.span(Duration::from_millis(5), Duration::from_secs(2))),
        }
        (0..members)
            .filter(|at| cluster.is_up(*at))
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|at| cluster.look(at));
    }
    cluster.world.network_mut().heal();
    (0..members).for_each(|at| cluster.restart(at));
    // A member that started while partitioned knows no peers.
    (0..members).for_each(|at| cluster.join(at));
    cluster
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn catalogs_converge_to_the_records_of_each_owner() {
    for seed in seeds(40) {
        eprintln!("seed {seed}");
        trouble(seed, 120, |_| {}).settle(SETTLED_MAX);
    }
}

/// The quick tier's sample of the sweep above.
#[test]
fn a_few_histories_end_the_same_on_every_member() {
    for seed in 0..3 {
        trouble(seed, 120, |_| {}).settle(SETTLED_MAX);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn an_owner_that_accepts_false_claims_is_caught() {
    assert!((0..100).any(|seed| {
        let run = || trouble(seed, 120, Services::believe_others).settle(SETTLED_MAX);
        panic::catch_unwind(AssertUnwindSafe(run)).is_err()
    }));
}

#[test]
fn nobody_but_the_owner_can_change_a_record() {
    for seed in seeds(5) {
        let mut cluster = Cluster::new(seed, Quality::good(), &[false; 5]);
        cluster.write(0, "web", Some("blue".into()));
        cluster.settle(Duration::from_secs(2));
        for wrong in ["web", "db"] {
            cluster
                .world
                .services(cluster.hosts[1])
                .claim("n0", wrong, "red".into());
            // Its next update triggers a comparison.
            cluster.write(1, "other", Some(wrong.into()));
            cluster.settle(Duration::from_secs(10));
        }
        assert!(cluster.counters(|node| node.counters().services_refutations) > 0);
    }
}

#[test]
fn a_change_reaches_every_member_quickly() {
    let mut cluster = Cluster::new(1, Quality::good(), &[false; 20]);
    cluster.world.run_for(Duration::from_secs(5));
    for (id, size) in [
        ("short", 1000),
        ("long", 2500),
        ("longest", RECORD_BYTES_MAX),
    ] {
        for record in [
            Some(vec![b'a'; size].into()),
            Some(vec![b'b'; size].into()),
            None,
        ] {
            let is_removal = record.is_none();
            cluster.write(7, id, record);
            let since = cluster.world.now();
            while !cluster.is_settled() {
                cluster.world.run_for(Duration::from_millis(5));
            }
            let took = cluster.world.now().since(since);
            let most = if size > 1000 && !is_removal { 500 } else { 150 };
            assert!(
                took < Duration::from_millis(most),
                "{id} of {size} bytes took {took:?}"
            );
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn new_and_returning_members_catch_up_immediately() {
    for seed in seeds(5) {
        let mut cluster = Cluster::new(
            seed,
            Quality::good(),
            &[true, false, true, false, true, false, true, false],
        );
        for at in 0..8 {
            for id in 0..5 {
                cluster.write(at, &format!("web-{id}"), Some(format!("{at} {id}").into()));
            }
        }
        cluster.settle(Duration::from_secs(5));
        for (at, away) in [(0, 1), (1, 1), (2, 60), (3, 60), (4, 700), (5, 700)] {
            cluster.crash(at, Crash::Machine);
            cluster.world.run_for(Duration::from_secs(away));
            cluster.look(7);
            let name = format!("n{at}");
            let is_known = cluster.catalogs[7].records.contains_key(&*name);
            assert_eq!(
                is_known,
                away < REMEMBERED.as_secs(),
                "{name} after {away} s"
            );
            cluster.restart(at);
            let took = cluster.settle(Duration::from_secs(10));
            assert!(
                took <= Duration::from_secs(2),
                "seed {seed}: {name} took {took:?} after {away} s"
            );
        }
        for at in [6, 7] {
            cluster.leave(at);
            let said = std::mem::take(&mut cluster.said[at].0);
            let is_gone =
                |cluster: &Cluster| !cluster.catalogs[0].records.contains_key(&*format!("n{at}"));
            let since = cluster.world.now();
            while !is_gone(&cluster) {
                assert!(cluster.world.now().since(since) < Duration::from_secs(1));
                cluster.world.run_for(Duration::from_millis(20));
                cluster.look(0);
            }
            cluster.said[at].0 = said;
            cluster.restart(at);
            let took = cluster.settle(Duration::from_secs(10));
            assert!(
                took <= Duration::from_secs(2),
                "seed {seed}: n{at} took {took:?} after it had left"
            );
        }
    }
}

/// The outage is too short to be detected, so peers do not notice the member's return.
#[test]
fn a_quickly_restarted_member_without_records_catches_up_immediately() {
    for seed in seeds(5) {
        let mut cluster = Cluster::new(seed, Quality::good(), &[false; 5]);
        cluster.write(0, "web", Some("blue".into()));
        cluster.write(1, "db", Some("red".into()));
        cluster.settle(Duration::from_secs(5));
        for at in [4, 1] {
            cluster.crash(at, Crash::Process);
            cluster.world.run_for(Duration::from_millis(20));
            cluster.restart(at);
            let took = cluster.settle(Duration::from_secs(60));
            assert!(
                took <= Duration::from_secs(1),
                "seed {seed}: n{at} took {took:?}"
            );
        }
    }
}

#[test]
fn a_member_restarted_without_services_loses_its_records() {
    let mut cluster = Cluster::new(1, Quality::good(), &[false; 5]);
    cluster.write(0, "web", Some("blue".into()));
    cluster.write(1, "db", Some("red".into()));
    cluster.settle(Duration::from_secs(5));
    cluster.world.crash(cluster.hosts[1], Crash::Process);
    cluster.world.set_services(cluster.hosts[1], false);
    cluster.world.run_for(Duration::from_millis(20));
    cluster.world.restart(cluster.hosts[1]);
    cluster.join(1);
    let since = cluster.world.now();
    let is_known = |cluster: &mut Cluster| {
        [0, 2, 3, 4].into_iter().any(|at| {
            cluster.look(at);
            cluster.catalogs[at].records.contains_key("n1")
        })
    };
    while is_known(&mut cluster) {
        assert!(cluster.world.now().since(since) < Duration::from_secs(120));
        cluster.world.run_for(Duration::from_secs(1));
    }
    cluster.world.run_for(Duration::from_secs(60));
    assert!(
        !is_known(&mut cluster),
        "a forgotten record came back through a peer"
    );
}

#[test]
fn a_failure_is_reported_immediately_and_the_records_are_kept() {
    let mut cluster = Cluster::new(3, Quality::good(), &[false; 4]);
    cluster.write(1, "web", Some("blue".into()));
    cluster.settle(Duration::from_secs(2));
    let host = cluster.hosts[0];
    cluster.crash(1, Crash::Machine);
    let has_failed = |world: &World| {
        world.node(host).is_some_and(|node| {
            node.members()
                .any(|member| &*member.name == "n1" && member.status == Status::Failed)
        })
    };
    assert!(cluster.world.run_until(Duration::from_secs(60), has_failed));
    cluster.look(0);
    assert_eq!(cluster.catalogs[0].members["n1"], Status::Failed);
    assert_eq!(cluster.catalogs[0].records["n1"]["web"], "blue");
    assert_eq!(
        cluster.catalogs[0].members["n0"],
        Status::Alive,
        "the catalog lists the local member too"
    );
}

/// The bytes that a cluster of 10 sends while one check changes state 1,000 times in 100 seconds.
fn flap(plant: fn(&mut Services)) -> u64 {
    let mut cluster = Cluster::new(1, Quality::good(), &[false; 10]);
    cluster.world.run_for(Duration::from_secs(5));
    plant(&mut cluster.world.services(cluster.hosts[0]));
    let sent = |cluster: &Cluster| cluster.counters(|node| node.counters().packet_bytes_sent);
    let before = sent(&cluster);
    for state in 0..1000 {
        cluster.write(
            0,
            "web",
            Some(format!("{state} {}", "x".repeat(500)).into()),
        );
        cluster.world.run_for(Duration::from_millis(100));
    }
    let bytes = sent(&cluster) - before;
    cluster.settle(Duration::from_secs(5));
    bytes
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_check_that_flaps_floods_nobody() {
    // A budget per member and second, for 10 members and 100 seconds.
    let most = 2500 * 10 * 100;
    let found = flap(|_| {});
    let planted = flap(Services::publish_everything);
    assert!(
        found < most && planted > most,
        "{found} bytes with pacing, {planted} without; the budget is {most}"
    );
}

/// Wraps a member's service catalog, and counts the bytes that it sends in state exchanges.
#[derive(Debug)]
struct Overheard(Services, Arc<AtomicUsize>);

impl Layer for Overheard {
    fn number(&self) -> u8 {
        NUMBER
    }

    fn on_message(&mut self, cx: &mut LayerContext<'_>, from: SocketAddr, message: &[u8]) -> Heard {
        self.1.fetch_add(message.len(), Ordering::Relaxed);
        self.0.on_message(cx, from, message)
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        let said = self.0.exchange(cx, heard);
        self.1
            .fetch_add(said.as_ref().map_or(0, Vec::len), Ordering::Relaxed);
        said
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        self.0.timer(cx, timer);
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        self.0.command(cx, command)
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        self.0.member_changed(cx, event);
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.on_stream(cx, stream, what);
    }
}

#[test]
fn a_cluster_without_records_says_nothing() {
    let mut world = World::new(1, Quality::good());
    let said = Arc::new(AtomicUsize::new(0));
    let hosts: Vec<_> = (0..6)
        .map(|at| {
            let config = Config::lan(format!("n{at}"), world.next_addr());
            let host = world.add_host(Config {
                services: true,
                ..config
            });
            let said = Arc::clone(&said);
            world.set_layers(host, move |_| {
                vec![Box::new(Overheard(Services::default(), Arc::clone(&said)))]
            });
            host
        })
        .collect();
    let seed = world.addr(hosts[0]);
    for host in &hosts {
        world.start(*host);
        world.command(*host, |node, now| node.join(now, &[seed], Replay::Ignore));
        world.run_for(Duration::from_secs(20));
    }
    assert!(
        said.swap(0, Ordering::Relaxed) < 1000,
        "a newcomer queries its peers only once"
    );
    world.crash(hosts[3], Crash::Machine);
    world.run_for(Duration::from_secs(200));
    assert_eq!(said.load(Ordering::Relaxed), 0);
    world
        .write_services(hosts[1], vec![own("web", Some("blue".into()))])
        .unwrap()
        .unwrap();
    world.run_for(Duration::from_secs(1));
    assert!(said.load(Ordering::Relaxed) > 0);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_large_cluster_at_rest_sends_next_to_nothing() {
    let mut cluster = Cluster::new(1, Quality::good(), &[false; 200]);
    for at in 0..200 {
        for id in 0..5 {
            cluster.write(
                at,
                &format!("web-{id}"),
                Some(format!("{at} {id} {}", "x".repeat(150)).into()),
            );
        }
    }
    cluster.settle(Duration::from_secs(20));
    cluster.world.run_for(Duration::from_secs(60));
    let sent = |cluster: &Cluster| {
        cluster
            .counters(|node| node.counters().packet_bytes_sent + node.counters().stream_bytes_sent)
    };
    let before = sent(&cluster);
    cluster.world.run_for(Duration::from_secs(120));
    let rate = (sent(&cluster) - before) / 120 / 200;
    assert!(rate < 150, "{rate} bytes per second");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn oversized_writes_are_rejected_with_advice() {
    let mut cluster = Cluster::new(1, Quality::good(), &[false]);
    let mut write = |records| {
        cluster
            .world
            .write_services(cluster.hosts[0], records)
            .unwrap()
    };
    let many = |count: usize| {
        (0..count)
            .map(|index| own(&index.to_string(), Some("x".into())))
            .collect()
    };
    let long = |count: usize| {
        (0..count)
            .map(|index| own(&index.to_string(), Some(vec![0; RECORD_BYTES_MAX].into())))
            .collect()
    };
    for (records, expected) in [
        (vec![own(&"n".repeat(2000), None)], "shorten it"),
        (
            vec![own("web", Some(vec![0; RECORD_BYTES_MAX + 1].into()))],
            "shorten it",
        ),
        (many(RECORDS_MAX + 1), "deregister some"),
        (long(2000), "deregister some"),
    ] {
        let refused = write(records).unwrap_err();
        assert!(refused.contains(expected), "{refused}");
    }
    write(many(RECORDS_MAX)).unwrap();
    write(many(10)).unwrap();
    assert!(
        write(vec![own("one more", Some("x".into()))])
            .unwrap_err()
            .contains("deregister some")
    );
}
