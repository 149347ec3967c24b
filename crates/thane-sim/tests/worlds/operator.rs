//! Operator records in simulated clusters: they converge, they cannot be forged, and a revoked
//! token never returns.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use thane_core::layer::rows::{Change, changes};
use thane_core::operator::bodies::TokenBody;
use thane_core::operator::checkpoint::{Plan, RETENTION, Scope};
use thane_core::operator::command::{Notification, OperatorCommand};
use thane_core::operator::{NUMBER, Operator, Record, SigningKey, View, kind};
use thane_core::{Capabilities, Config, Freshness, Replay, Time};
use thane_sim::{Crash, HostId, Kept, Latency, Loss, Quality, SimRng, World};
use thane_wire::wire;

/// Maximum time for a record to reach the disk.
const WRITTEN: Duration = Duration::from_millis(50);
/// Maximum time to converge once all members can reach each other.
const SETTLED_MAX: Duration = Duration::from_secs(180);
/// The size of a body that does not fit in a packet.
const LARGE: usize = 5000;

type Rows = Vec<(Bytes, Bytes)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// A token with a higher serial replaces its revocation.
    SerialDecides,
    /// A restarted member does not read its disk.
    ForgetsDisk,
}

struct Member {
    host: HostId,
    /// The view and the persisted rows of its latest process.
    process: Arc<Mutex<(View, Rows)>>,
    /// The tokens that it has known to be revoked, and since when.
    revoked: BTreeMap<Bytes, Time>,
}

struct Cluster {
    world: World,
    members: Vec<Member>,
    key: SigningKey,
    /// The record that must win for each ID.
    expected: BTreeMap<Bytes, Record>,
    bug: Option<Bug>,
}

fn rows_of(kept: &[Kept]) -> Rows {
    let mut rows = BTreeMap::new();
    for change in kept.iter().flat_map(|kept| changes(&kept.bytes).unwrap()) {
        match change {
            Change::Put { key, value } => _ = rows.insert(key, value),
            Change::Remove { from, until } => rows.retain(|key, _| !(&from..&until).contains(&key)),
        }
    }
    rows.into_iter().collect()
}

impl Cluster {
    fn new(seed: u64, quality: Quality, size: usize, bug: Option<Bug>) -> Self {
        let world = World::new(seed, quality);
        let key = SigningKey::from_seed(&[1; 32]).unwrap();
        let mut cluster = Self {
            world,
            members: Vec::new(),
            key,
            expected: BTreeMap::new(),
            bug,
        };
        for _ in 0..size {
            cluster.add(None);
        }
        let is_whole = |world: &World| {
            world
                .hosts()
                .all(|host| world.node(host).unwrap().members().count() == size)
        };
        while !cluster.world.run_until(Duration::from_secs(20), is_whole) {
            (0..size).for_each(|at| cluster.join(at));
        }
        cluster
    }

    fn add(&mut self, cell: Option<&str>) -> usize {
        let at = self.members.len();
        let mut config = Config::lan(format!("n{at}"), self.world.next_addr());
        config.abilities = config.abilities | Capabilities::layer(NUMBER);
        config.cell = cell.map(|name| thane_core::cells::Cell::assign(name, &config.name).unwrap());
        let host = self.world.add_host(config);
        let process = Arc::<Mutex<(View, Rows)>>::default();
        let bug = self.bug;
        self.members.push(Member {
            host,
            process: Arc::clone(&process),
            revoked: BTreeMap::new(),
        });
        self.world.set_layers(host, move |kept| {
            let mut layer = Operator::default();
            if bug == Some(Bug::SerialDecides) {
                layer.let_tokens_return();
            }
            let rows = if bug == Some(Bug::ForgetsDisk) {
                Rows::new()
            } else {
                rows_of(kept)
            };
            *process.lock().unwrap() = (layer.view(), rows);
            vec![Box::new(layer)]
        });
        self.start(at);
        at
    }

    fn start(&mut self, at: usize) {
        self.world.start(self.members[at].host);
        let rows = self.members[at].process.lock().unwrap().1.clone();
        let keys = vec![self.key.public_key()];
        for command in [
            OperatorCommand::Trust { keys },
            OperatorCommand::Restore { rows },
            OperatorCommand::Keep,
        ] {
            self.command(at, &command);
        }
        self.join(at);
    }

    fn join(&mut self, at: usize) {
        let others = self
            .members
            .iter()
            .filter(|other| other.host != self.members[at].host);
        let seeds: Vec<_> = others
            .take(4)
            .map(|other| self.world.addr(other.host))
            .collect();
        if !seeds.is_empty() {
            self.world.command(self.members[at].host, |node, now| {
                node.join(now, &seeds, Replay::Ignore)
            });
        }
    }

    fn command(&mut self, at: usize, command: &OperatorCommand) {
        let host = self.members[at].host;
        self.world
            .command(host, |node, now| {
                node.command_layer(now, NUMBER, &command.encode())
            })
            .unwrap()
            .unwrap();
    }

    fn is_up(&self, at: usize) -> bool {
        self.world.node(self.members[at].host).is_some()
    }

    fn view(&self, at: usize) -> View {
        self.members[at].process.lock().unwrap().0.clone()
    }

    fn sign(&self, kind: &str, id: &str, size: usize) -> Record {
        let serial = self.world.now().since_start().as_nanos() as u64;
        self.key
            .sign(kind, id.as_bytes(), serial, &vec![7; size])
            .unwrap()
    }

    /// Submits records, and waits until they are on that member's disk. Each is later than all
    /// before it.
    fn submit(&mut self, at: usize, records: &[Record]) {
        for page in Record::pages(records) {
            self.command(
                at,
                &OperatorCommand::Merge {
                    records: page.to_vec(),
                },
            );
        }
        for record in records {
            if record.is_revocation()
                || !self
                    .expected
                    .get(record.id())
                    .is_some_and(Record::is_revocation)
            {
                self.expected.insert(record.id().clone(), record.clone());
            }
        }
        self.run(WRITTEN);
    }

    fn crash(&mut self, at: usize, crash: Crash) {
        let now = self.world.now();
        self.members[at]
            .revoked
            .retain(|_, since| now.since(*since) >= WRITTEN);
        self.world.crash(self.members[at].host, crash);
    }

    /// Runs the cluster, and checks every member at short intervals.
    fn run(&mut self, span: Duration) {
        let until = self.world.now() + span;
        loop {
            for at in (0..self.members.len())
                .filter(|at| self.is_up(*at))
                .collect::<Vec<_>>()
            {
                self.check(at);
            }
            if self.world.now() >= until {
                return;
            }
            self.world
                .run_for(until.since(self.world.now()).min(WRITTEN));
        }
    }

    fn check(&mut self, at: usize) {
        let now = self.world.now();
        let (_, records) = self.view(at).keys_and_records();
        assert!(
            records.iter().all(|record| record.id() != "forged"),
            "n{at} accepted a forged record"
        );
        let revoked: BTreeSet<_> = records
            .iter()
            .filter(|record| record.is_revocation())
            .map(Record::id)
            .collect();
        let known = &mut self.members[at].revoked;
        assert!(
            known.keys().all(|id| revoked.contains(id)),
            "n{at} lost a revocation"
        );
        for id in revoked {
            known.entry(id.clone()).or_insert(now);
        }
    }

    fn has_all(&self, at: usize) -> bool {
        let (_, records) = self.view(at).keys_and_records();
        records.len() == self.expected.len()
            && records
                .iter()
                .all(|record| self.expected.get(record.id()) == Some(record))
    }

    /// Returns the time until every member has every record.
    fn converge(&mut self) -> Duration {
        let begun = self.world.now();
        while !(0..self.members.len()).all(|at| self.has_all(at)) {
            assert!(
                self.world.now().since(begun) < SETTLED_MAX,
                "the records do not converge"
            );
            self.run(WRITTEN);
        }
        self.world.now().since(begun)
    }

    fn freshness(&self, at: usize) -> Freshness {
        self.view(at).freshness(self.world.now())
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
        stream_breaks: 0.03,
        ..Quality::good()
    }
}

/// Runs a random sequence of changes and faults, and then demands convergence.
fn survive_faults(seed: u64, bug: Option<Bug>) {
    const SIZE: usize = 5;
    let mut cluster = Cluster::new(seed, lossy(), SIZE, bug);
    let mut rng = SimRng::new(seed, "operator", 0);
    for _ in 0..50 {
        let at = rng.below(SIZE);
        let token = format!("token-{}", rng.below(4));
        let size = if rng.chance(0.3) { LARGE } else { 20 };
        match rng.below(10) {
            _ if !cluster.is_up(at) => cluster.start(at),
            0 | 1 => {
                cluster.submit(
                    at,
                    &[cluster.sign(kind::POLICY, &format!("policy-{}", rng.below(3)), size)],
                );
            }
            // An operator on the other side of a partition may sign a token after its revocation.
            2 | 3 => cluster.submit(at, &[cluster.sign(kind::TOKEN, &token, size)]),
            4 => cluster.submit(at, &[cluster.sign(kind::REVOKED_TOKEN, &token, size)]),
            5 => {
                let mut forged = cluster.sign(kind::TOKEN, "forged", 20).as_bytes().to_vec();
                *forged.last_mut().unwrap() ^= 1;
                let stranger =
                    SigningKey::from_seed(&[2; 32])
                        .unwrap()
                        .sign(kind::TOKEN, b"forged", 1, b"");
                let records = vec![Record::decode(&forged).unwrap(), stranger.unwrap()];
                cluster.command(at, &OperatorCommand::Merge { records });
            }
            6 | 7 => cluster.crash(
                at,
                if rng.chance(0.5) {
                    Crash::Process
                } else {
                    Crash::Machine
                },
            ),
            8 => cluster.world.partition(&[
                cluster.members[at].host,
                cluster.members[(at + 1) % SIZE].host,
            ]),
            _ => cluster.world.network_mut().heal(),
        }
        cluster.run(rng.span(Duration::ZERO, Duration::from_secs(3)));
    }
    cluster.world.network_mut().heal();
    for at in (0..SIZE)
        .filter(|at| !cluster.is_up(*at))
        .collect::<Vec<_>>()
    {
        cluster.start(at);
    }
    for _ in 0..3 {
        (0..SIZE).for_each(|at| cluster.join(at));
        cluster.run(Duration::from_secs(5));
    }
    cluster.converge();
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn records_converge_and_revocations_hold_under_loss_partitions_and_restarts() {
    for seed in 0..if cfg!(debug_assertions) { 8 } else { 100 } {
        println!("seed {seed}");
        survive_faults(seed, None);
    }
}

#[test]
fn the_checker_catches_planted_bugs() {
    for bug in [Bug::SerialDecides, Bug::ForgetsDisk] {
        let failure = (0..10).find_map(|seed| {
            panic::catch_unwind(AssertUnwindSafe(|| survive_faults(seed, Some(bug)))).err()
        });
        let message = failure
            .and_then(|panic| panic.downcast::<String>().ok())
            .unwrap_or_default();
        assert!(message.contains("lost a revocation"), "{bug:?}: {message}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_change_reaches_fifty_members_within_two_seconds() {
    let mut cluster = Cluster::new(1, Quality::good(), 50, None);
    cluster.run(Duration::from_secs(5));
    for (round, (count, size)) in [(1, 20), (1, LARGE), (20, 20)]
        .repeat(2)
        .into_iter()
        .enumerate()
    {
        let records: Vec<_> = (0..count)
            .map(|id| cluster.sign(kind::POLICY, &id.to_string(), size))
            .collect();
        cluster.submit(round, &records);
        let took = WRITTEN + cluster.converge();
        println!("{count} records of {size} bytes took {took:?}");
        assert!(
            took <= Duration::from_secs(2),
            "{count} records of {size} bytes took {took:?}"
        );
    }
}

#[test]
fn a_new_member_is_loading_until_it_has_every_record() {
    let mut cluster = Cluster::new(2, Quality::good(), 3, None);
    let records: Vec<_> = (0..600)
        .map(|id| cluster.sign(kind::TOKEN, &id.to_string(), 20))
        .collect();
    cluster.submit(0, &records);
    cluster.converge();
    let new = cluster.add(None);
    let host = cluster.members[new].host;
    cluster.world.command(host, |node, now| {
        node.handle(now, thane_core::Input::ExpectJoin { timeout_ms: 15_000 })
    });
    let view = cluster.view(new);
    assert_eq!(cluster.freshness(new), Freshness::Loading);
    assert!(cluster.world.run_until(Duration::from_secs(2), |world| {
        view.freshness(world.now()).is_loaded()
    }));
    assert!(cluster.has_all(new));
    assert_eq!(view.status().accepted, 600);
}

#[test]
fn a_member_that_was_cut_off_learns_of_a_revocation_when_it_returns() {
    let mut cluster = Cluster::new(3, Quality::good(), 5, None);
    cluster.submit(0, &[cluster.sign(kind::TOKEN, "token", 20)]);
    cluster.converge();
    cluster.world.partition(&[cluster.members[4].host]);
    cluster.submit(0, &[cluster.sign(kind::REVOKED_TOKEN, "token", 20)]);
    cluster.run(Duration::from_secs(120));
    assert!(matches!(cluster.freshness(4), Freshness::Stale { .. }) && !cluster.has_all(4));
    cluster.world.network_mut().heal();
    cluster.join(4);
    assert!(cluster.converge() <= Duration::from_secs(2));
}

#[test]
fn the_first_member_of_a_cell_is_loading_until_it_has_tried_another_cell() {
    let mut cluster = Cluster::new(4, Quality::good(), 0, None);
    let first = cluster.add(Some("eu"));
    let turns = |cluster: &mut Cluster| {
        cluster.run(Duration::from_secs(30));
        let told = cluster.world.take_told(cluster.members[first].host);
        told.iter()
            .filter(|told| {
                matches!(
                    Notification::decode(told),
                    Ok(Notification::Reconcile { .. })
                )
            })
            .count()
    };
    assert_eq!(
        (turns(&mut cluster), cluster.freshness(first)),
        (1, Freshness::Loading)
    );
    cluster.command(first, &OperatorCommand::Reconciled);
    assert_eq!(
        (turns(&mut cluster), cluster.freshness(first)),
        (1, Freshness::Current),
        "one turn at a time"
    );
}

const DAY_MS: u64 = 24 * 3600 * 1000;
const FIRST_DAY_MS: u64 = 20_000 * DAY_MS;

impl Cluster {
    fn token(&self, name: &str, serial: u64, expires: Option<u64>) -> Record {
        let body = wire::encode(&TokenBody {
            name: name.to_owned(),
            policies: Vec::new(),
            expires,
        });
        self.key
            .sign(kind::TOKEN, name.as_bytes(), serial, &body)
            .unwrap()
    }

    /// Creates the short-lived tokens of one day at the first member, and signs a checkpoint if one
    /// is due.
    fn live_day(&mut self, day: u64) {
        let now = FIRST_DAY_MS + day * DAY_MS;
        let token = |job| self.token(&format!("{job}-{day}"), now, Some(now + DAY_MS / 3));
        let mut records: Vec<_> = (0..10).map(token).collect();
        let (keys, known) = self.view(0).keys_and_records();
        let plan = Plan::new(
            &keys,
            &known,
            Scope::Tokens,
            now - RETENTION.as_millis() as u64,
        );
        records.extend(
            plan.is_due()
                .then(|| plan.sign(&self.key).unwrap())
                .into_iter()
                .flatten(),
        );
        self.command(0, &OperatorCommand::Merge { records });
        self.world.run_for(Duration::from_secs(1));
    }
}

#[test]
fn a_member_that_returns_after_a_checkpoint_brings_nothing_back() {
    let mut cluster = Cluster::new(5, Quality::good(), 3, None);
    let [kept, leaked] = ["kept", "leaked"].map(|name| cluster.token(name, FIRST_DAY_MS, None));
    cluster.command(
        0,
        &OperatorCommand::Merge {
            records: vec![kept.clone(), leaked],
        },
    );
    (0..5).for_each(|day| cluster.live_day(day));
    cluster.world.crash(cluster.members[2].host, Crash::Machine);
    let revocation = cluster
        .key
        .sign(
            kind::REVOKED_TOKEN,
            b"leaked",
            FIRST_DAY_MS + 5 * DAY_MS,
            b"",
        )
        .unwrap();
    cluster.command(
        0,
        &OperatorCommand::Merge {
            records: vec![revocation],
        },
    );
    (5..40).for_each(|day| cluster.live_day(day));

    cluster.start(2);
    let views = [0, 1, 2].map(|at| cluster.view(at));
    let has_leaked = |view: &View| {
        view.keys_and_records()
            .1
            .iter()
            .any(|it| it.id() == "leaked" && it.kind() == kind::TOKEN)
    };
    assert!(
        has_leaked(&views[2]),
        "the member has the token on its disk"
    );
    assert!(cluster.world.run_until(Duration::from_secs(5), |_| {
        assert!(!views[..2].iter().any(has_leaked));
        views
            .iter()
            .all(|view| view.keys_and_records() == views[0].keys_and_records())
    }));
    let records = views[2].keys_and_records().1;
    assert!(
        records.contains(&kept) && records.len() < 130,
        "{} records",
        records.len()
    );

    cluster.world.run_for(Duration::from_secs(10));
    let offered = || {
        views
            .each_ref()
            .map(|view| view.status().rejected_forgotten)
    };
    let before = offered();
    cluster.world.run_for(Duration::from_secs(120));
    assert_eq!(offered(), before, "forgotten records no longer travel");
    for at in 0..3 {
        cluster
            .world
            .crash(cluster.members[at].host, Crash::Process);
        cluster.start(at);
        let rows = cluster.members[at].process.lock().unwrap().1.len();
        assert_eq!(
            rows,
            records.len() + 1,
            "the disk has only the version and the current records"
        );
    }
}
