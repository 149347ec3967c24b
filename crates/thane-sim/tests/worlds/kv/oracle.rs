//! An exact oracle for the store, which sees only what clients see and never excuses a result by
//! elapsed time.
//!
//! Every value and every increment is a unique *token*. A write or a deletion ends exactly the
//! tokens that its client could read. Increment number `n` of a counter adds `3^n`, so a total
//! shows which increments it contains, and how often.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_core::Replay;
use thane_core::kv::backup::SavedKey;
use thane_core::kv::command::{Action, KvAnswer, KvCommand};
use thane_core::kv::{Entry, NUMBER, PlantedBug, Value};
use thane_sim::check::values;
use thane_sim::{Crash, Latency, Loss, Quality, Rows, SimRng};

use super::packing::add_history;
use super::{Cluster, edit, put, seeds};

const MEMBERS: usize = 5;
const REGISTERS: [&str; 2] = ["name", "name, never deleted"];
const COUNTERS: [&str; 2] = ["hits", "hits, never deleted"];
/// Maximum number of increments whose sum fits in a counter twice.
const INCREMENTS_MAX: u32 = 38;
const SECOND: Duration = Duration::from_secs(1);
/// Shorter than a round trip, so that the oracle sees comparisons in progress.
const STEP: Duration = Duration::from_millis(40);
/// The number of overwritten values that a write keeps from returning.
const ANCESTORS_MAX: usize = 4;
const MONTH: Duration = Duration::from_hours(30 * 24);

/// A planted bug that the oracle must catch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// After a month, members forget the writers that have no live writes.
    ForgetsWriters,
    /// A data directory keeps its writer ID.
    SameWriter,
    /// Any member replaces the parts of a counter with their sum.
    Folds,
    /// A backup has only the values.
    PlainBackup,
    InStore(PlantedBug),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Variant {
    Plain,
    /// The counters have thousands of parts with an amount of zero, so everything is packed.
    LongHistory,
    Faulty(Bug),
}

type Token = (&'static str, u32);

struct Run {
    cluster: Cluster,
    rng: SimRng,
    variant: Variant,
    made: BTreeSet<Token>,
    ended: BTreeSet<Token>,
    /// All values that each value has overwritten, directly or not.
    ancestors: BTreeMap<Token, BTreeSet<Token>>,
    /// The tokens that each process showed last.
    shown: BTreeMap<usize, BTreeSet<Token>>,
    /// The values that each process has dropped, or whose successors it has shown.
    dropped: BTreeMap<usize, BTreeSet<Token>>,
    images: Vec<Rows>,
}

fn tokens_of(key: &'static str, entry: &Entry) -> Result<BTreeSet<Token>, String> {
    let Value::Counter(total) = entry.value else {
        return Ok(values(entry)
            .iter()
            .map(|value| (key, value.parse().unwrap()))
            .collect());
    };
    let tokens: BTreeSet<_> = (0..INCREMENTS_MAX)
        .filter(|n| total / 3_i64.pow(*n) % 3 == 1)
        .map(|n| (key, n))
        .collect();
    let is_exact = tokens.iter().map(|(_, n)| 3_i64.pow(*n)).sum::<i64>() == total;
    if is_exact {
        Ok(tokens)
    } else {
        Err(format!(
            "an increment of {key:?} counts twice, or negatively"
        ))
    }
}

fn forget_writers(rows: &mut Rows) {
    let rows = rows.of(NUMBER);
    let writes = rows.keys().filter(|key| key[0] == b'w');
    let live: BTreeSet<_> = writes
        .map(|key| key[key.len() - 16..key.len() - 8].to_vec())
        .collect();
    rows.retain(|key, _| key[0] != b's' || live.contains(&key[1..]));
}

fn slow_network() -> Quality {
    Quality {
        latency: Latency::Uniform {
            from: STEP / 2,
            to: STEP,
        },
        ..Quality::good()
    }
}

impl Run {
    fn new(seed: u64, variant: Variant) -> Self {
        let mut run = Self {
            cluster: Cluster::new(seed, slow_network(), &[true; MEMBERS]),
            rng: SimRng::new(seed, "oracle", 0),
            variant,
            made: BTreeSet::new(),
            ended: BTreeSet::new(),
            ancestors: BTreeMap::new(),
            shown: BTreeMap::new(),
            dropped: BTreeMap::new(),
            images: Vec::new(),
        };
        if variant == Variant::LongHistory {
            run.restart(0, |rows| {
                add_history(rows, COUNTERS[0], 5000, 0);
                add_history(rows, COUNTERS[1], 30_000, 0);
            });
            run.join_all();
        }
        (0..MEMBERS).for_each(|at| run.plant(at));
        run
    }

    fn has(&self, bug: Bug) -> bool {
        self.variant == Variant::Faulty(bug)
    }

    fn plant(&mut self, at: usize) {
        if let Variant::Faulty(Bug::InStore(bug)) = self.variant {
            self.cluster
                .world
                .plant_store_bug(self.cluster.hosts[at], bug);
        }
    }

    fn read(&self, at: usize, key: &'static str) -> Result<BTreeSet<Token>, String> {
        self.cluster
            .view(at)
            .get(key)
            .map_or(Ok(BTreeSet::new()), |entry| tokens_of(key, &entry))
    }

    fn read_all(&self, at: usize) -> Result<BTreeSet<Token>, String> {
        let mut all = BTreeSet::new();
        for key in REGISTERS.into_iter().chain(COUNTERS) {
            all.extend(self.read(at, key)?);
        }
        Ok(all)
    }

    fn next_token(&self, key: &'static str) -> Token {
        (
            key,
            self.made.iter().filter(|(other, _)| *other == key).count() as u32,
        )
    }

    /// Checks what must hold at every moment.
    fn watch(&mut self) -> Result<(), String> {
        for at in 0..MEMBERS {
            let now = self.read_all(at)?;
            let before = self.shown.insert(at, now.clone()).unwrap_or_default();
            if let Some(token) = before
                .difference(&now)
                .find(|token| !self.ended.contains(token))
            {
                return Err(format!("{token:?} has vanished on n{at}"));
            }
            let has_value =
                |tokens: &BTreeSet<Token>| tokens.iter().any(|(key, _)| *key == REGISTERS[1]);
            if has_value(&before) && !has_value(&now) {
                return Err(format!("an overwritten key has vanished on n{at}"));
            }
            let dropped = self.dropped.entry(at).or_default();
            dropped.extend(
                before
                    .difference(&now)
                    .filter(|(key, _)| REGISTERS.contains(key)),
            );
            let ancestors = now.iter().filter_map(|token| self.ancestors.get(token));
            dropped.extend(
                ancestors
                    .filter(|ancestors| ancestors.len() <= ANCESTORS_MAX)
                    .flatten(),
            );
            if let Some(token) = now.intersection(dropped).next() {
                return Err(format!("{token:?} has returned on n{at}"));
            }
        }
        Ok(())
    }

    fn pass(&mut self, span: Duration) -> Result<(), String> {
        for _ in 0..span.as_millis().div_ceil(STEP.as_millis()) {
            self.cluster.world.run_for(span.min(STEP));
            self.watch()?;
        }
        Ok(())
    }

    /// Replaces a process once its writes are durable. `change` gets its disk in between.
    fn restart(&mut self, at: usize, change: impl FnOnce(&mut Rows)) {
        let host = self.cluster.hosts[at];
        self.cluster.world.run_for(SECOND / 4);
        self.cluster.world.crash(host, Crash::Process);
        change(self.cluster.world.rows(host));
        if self.has(Bug::SameWriter) {
            self.cluster.world.reuse_store_writer(host, at as u64 + 1);
        }
        self.cluster.world.restart(host);
        self.plant(at);
        self.shown.remove(&at);
        self.dropped.remove(&at);
    }

    fn skip_month(&mut self) {
        self.cluster.world.skip(MONTH);
        if self.has(Bug::ForgetsWriters) {
            (0..MEMBERS).for_each(|at| self.restart(at, forget_writers));
        }
    }

    fn join_all(&mut self) {
        let world = &mut self.cluster.world;
        let all: Vec<_> = world.hosts().map(|host| world.addr(host)).collect();
        for host in &self.cluster.hosts {
            world.command(*host, |node, now| node.join(now, &all, Replay::Ignore));
        }
    }

    /// Heals the network, and waits until every write is on every disk.
    fn converge(&mut self) -> Result<(), String> {
        self.cluster.heal();
        self.cluster.world.network_mut().quality = slow_network();
        self.join_all();
        self.pass(40 * SECOND)?;
        self.cluster.settle(180 * SECOND);
        self.pass(SECOND)
    }

    fn command(&mut self, at: usize, command: KvCommand) -> KvAnswer {
        let Cluster { world, hosts, .. } = &mut self.cluster;
        let answer = world.command(hosts[at], |node, now| node.command_kv(now, command));
        answer.unwrap().unwrap()
    }

    /// Wipes three servers and restores their last backup, while two devices keep their disks.
    fn rebuild(&mut self) -> Result<(), String> {
        self.converge()?;
        self.cluster.cut(&[3, 4]);
        for _ in 0..4 {
            let at = [0, 3, 4][self.rng.below(3)];
            self.write(at)?;
        }
        let now = self
            .cluster
            .view(0)
            .all("")
            .map(|entry| entry.time)
            .max()
            .unwrap_or_default();
        let prefix = String::new();
        let KvAnswer::History(history) = self.command(0, KvCommand::SaveHistory { now, prefix })
        else {
            panic!("the store has returned no history");
        };
        let view = self.cluster.view(0).clone();
        let entries: Vec<_> = view.all("").collect();
        let saved = entries.iter().map(|Entry { key, value, .. }| SavedKey {
            key: key.to_string(),
            value: value.bytes().cloned().unwrap_or_default(),
            writes: view.saved_writes(key, value),
        });
        let keys = saved.collect();

        for at in 0..3 {
            self.restart(at, |rows| rows.of(NUMBER).clear());
        }
        if self.has(Bug::PlainBackup) {
            for Entry { key, value, .. } in entries {
                let action = match value {
                    Value::Counter(total) => Action::Count(total),
                    other => Action::Put(other.bytes().unwrap().clone()),
                };
                self.cluster.write(0, vec![edit(&key, action)]).unwrap();
            }
        } else {
            for command in [
                KvCommand::BeginMerge { history },
                KvCommand::Merge { now, keys },
                KvCommand::FinishMerge,
            ] {
                self.command(0, command);
            }
        }
        Ok(())
    }

    fn write(&mut self, at: usize) -> Result<(), String> {
        let which = self.rng.below(2);
        let change = match self.rng.below(6) {
            0 => {
                let is_counter = which == 1;
                let key = if is_counter {
                    COUNTERS[0]
                } else {
                    REGISTERS[0]
                };
                self.ended.extend(self.read(at, key)?);
                edit(key, Action::Delete)
            }
            1 | 2 => {
                let token = self.next_token(REGISTERS[which]);
                let mut replaced = self.read(at, token.0)?;
                self.ended.extend(&replaced);
                replaced.extend(
                    replaced
                        .clone()
                        .iter()
                        .flat_map(|parent| &self.ancestors[parent]),
                );
                self.ancestors.insert(token, replaced);
                self.made.insert(token);
                put(token.0, &token.1.to_string())
            }
            _ => {
                let token = self.next_token(COUNTERS[which]);
                if token.1 == INCREMENTS_MAX {
                    return Ok(());
                }
                self.made.insert(token);
                edit(token.0, Action::Count(3_i64.pow(token.1)))
            }
        };
        self.cluster.write(at, vec![change]).unwrap();
        Ok(())
    }

    fn fold(&mut self, at: usize) {
        if let Some(Entry {
            key,
            value: Value::Counter(total),
            ..
        }) = self.cluster.view(at).get(COUNTERS[1])
        {
            self.cluster
                .write(
                    at,
                    vec![edit(&key, Action::Delete), edit(&key, Action::Count(total))],
                )
                .unwrap();
        }
    }

    fn step(&mut self) -> Result<(), String> {
        let at = self.rng.below(MEMBERS);
        match self.rng.below(100) {
            0..55 => self.write(at)?,
            55..63 => {
                let side: Vec<_> = (0..MEMBERS).filter(|_| self.rng.chance(0.4)).collect();
                self.cluster.heal();
                self.cluster.cut(&side);
                self.join_all();
            }
            63..66 => {
                let quality = &mut self.cluster.world.network_mut().quality;
                quality.loss = Loss::Uniform(0.4);
                quality.stream_breaks = 0.2;
            }
            66..69 => self.skip_month(),
            69..74 => {
                self.restart(at, |_| ());
                self.join_all();
            }
            74..76 => self
                .images
                .push(self.cluster.world.rows(self.cluster.hosts[at]).clone()),
            // The image can be another member's, or a wiped disk. Other members must have what this
            // disk loses.
            76 => {
                self.converge()?;
                let image = self.rng.pick(&self.images).cloned().unwrap_or_default();
                self.restart(at, |rows| *rows = image);
            }
            77 => self.rebuild()?,
            78..80 => {
                let span = self.rng.span(SECOND, 30 * SECOND);
                self.cluster.world.freeze(self.cluster.hosts[at], span);
                self.pass(span + STEP)?;
            }
            80 if self.has(Bug::Folds) => self.fold(at),
            _ => {
                let span = self.rng.span(Duration::from_millis(2), 3 * SECOND);
                self.pass(span)?;
            }
        }
        self.watch()
    }

    fn finish(mut self) -> Result<(), String> {
        for _ in 0..150 {
            self.step()?;
        }
        self.converge()?;
        let expected: BTreeSet<_> = self.made.difference(&self.ended).copied().collect();
        for at in 0..MEMBERS {
            let found = self.read_all(at)?;
            if let Some(token) = found.symmetric_difference(&expected).next() {
                let fault = if found.contains(token) {
                    "is back"
                } else {
                    "is missing"
                };
                return Err(format!("in the end, {token:?} {fault} on n{at}"));
            }
        }
        Ok(())
    }
}

fn check(variant: Variant, count: u64) {
    let faults = seeds(count).filter_map(|seed| {
        Some(format!(
            "seed {seed}: {}",
            Run::new(seed, variant).finish().err()?
        ))
    });
    assert_eq!(faults.collect::<Vec<_>>(), [""; 0]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn every_replica_ends_with_exactly_the_tokens_that_no_client_has_ended() {
    check(Variant::Plain, 20);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn packed_writers_and_counters_are_just_as_exact() {
    check(Variant::LongHistory, 2);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_oracle_catches_planted_bugs() {
    use PlantedBug::{EarlyCleanup, NoLineage, NoResets, RemoveFirst, Retention, VectorFirst};

    let in_store = [
        Retention,
        NoResets,
        EarlyCleanup,
        NoLineage,
        RemoveFirst,
        VectorFirst,
    ]
    .map(Bug::InStore);
    let mut missed = Vec::new();
    for bug in [
        Bug::ForgetsWriters,
        Bug::SameWriter,
        Bug::Folds,
        Bug::PlainBackup,
    ]
    .into_iter()
    .chain(in_store)
    {
        // Fewer than one run in a hundred exposes the first bug, so its search starts near such a
        // run.
        let first = if matches!(bug, Bug::ForgetsWriters) {
            170
        } else {
            0
        };
        let fault = (first..600)
            .find_map(|seed| Some((seed, Run::new(seed, Variant::Faulty(bug)).finish().err()?)));
        println!("{bug:?}: {fault:?}");
        missed.extend(fault.is_none().then_some(bug));
    }
    assert_eq!(missed, []);
}
