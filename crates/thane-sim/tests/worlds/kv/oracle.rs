//! An exact oracle for the store, which sees only what clients see and never excuses a result by elapsed time.
//!
//! Every value and every increment is a unique *token*. A write or a deletion ends exactly the tokens that its client
//! could read. Increment number `n` of a counter adds `3^n`, so a total shows which increments it contains, and how often.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use thane_core::kv::backup::{BackupAnswer, BackupCommand, SavedKey};
use thane_core::kv::command::Action;
use thane_core::kv::{Entry, NUMBER, Value};
use thane_core::{Capabilities, Config, Replay};
use thane_sim::check::values;
use thane_sim::{Crash, Loss, Quality, Rows, SimRng};
use thane_wire::wire;

use super::{Cluster, edit, put, seeds};

const MEMBERS: usize = 5;
const REGISTERS: [&str; 2] = ["name", "name, never deleted"];
const COUNTERS: [&str; 2] = ["hits", "hits, never deleted"];
/// Maximum number of increments whose sum fits in a counter twice.
const INCREMENTS_MAX: u32 = 38;
const SECOND: Duration = Duration::from_secs(1);
const MONTH: Duration = Duration::from_secs(30 * 86_400);

/// A planted bug that the oracle must catch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// After a month, members forget the writers that have no live writes.
    ForgetsWriters,
    /// A data directory keeps its writer ID.
    SameWriter,
    /// Deleted counters leave no resets, and writes name no ancestors.
    NoLineage,
    /// A backup has only the values.
    PlainBackup,
}

type Token = (&'static str, u32);

struct Run {
    cluster: Cluster,
    rng: SimRng,
    bug: Option<Bug>,
    made: BTreeSet<Token>,
    ended: BTreeSet<Token>,
    /// The tokens that each process showed last.
    shown: BTreeMap<usize, BTreeSet<Token>>,
    /// The values that each process has dropped.
    dropped: BTreeMap<usize, BTreeSet<Token>>,
    images: Vec<Rows>,
}

fn tokens_of(key: &'static str, entry: &Entry) -> Result<BTreeSet<Token>, String> {
    let Value::Counter(total) = entry.value else {
        return Ok(values(entry).iter().map(|value| (key, value.parse().unwrap())).collect());
    };
    let tokens: BTreeSet<_> =
        (0..INCREMENTS_MAX).filter(|n| total / 3_i64.pow(*n) % 3 == 1).map(|n| (key, n)).collect();
    let is_exact = tokens.iter().map(|(_, n)| 3_i64.pow(*n)).sum::<i64>() == total;
    if is_exact { Ok(tokens) } else { Err(format!("an increment of {key:?} counts twice, or negatively")) }
}

fn forget_writers(rows: &mut Rows) {
    let rows = rows.of(NUMBER);
    let writes = rows.keys().filter(|key| key[0] == b'w');
    let live: BTreeSet<_> = writes.map(|key| key[key.len() - 16..key.len() - 8].to_vec()).collect();
    rows.retain(|key, _| key[0] != b's' || live.contains(&key[1..]));
}

impl Run {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let adjust: fn(usize, Config) -> Config = if bug == Some(Bug::NoLineage) {
            |_, config| Config { abilities: config.abilities.without(Capabilities::KEEPS_WRITERS), ..config }
        } else {
            |_, config| config
        };
        Self {
            cluster: Cluster::configured(seed, Quality::good(), &[true; MEMBERS], adjust),
            rng: SimRng::new(seed, "oracle", 0),
            bug,
            made: BTreeSet::new(),
            ended: BTreeSet::new(),
            shown: BTreeMap::new(),
            dropped: BTreeMap::new(),
            images: Vec::new(),
        }
    }

    fn read(&self, at: usize, key: &'static str) -> Result<BTreeSet<Token>, String> {
        self.cluster.view(at).get(key).map_or(Ok(BTreeSet::new()), |entry| tokens_of(key, &entry))
    }

    fn read_all(&self, at: usize) -> Result<BTreeSet<Token>, String> {
        let mut all = BTreeSet::new();
        for key in REGISTERS.into_iter().chain(COUNTERS) {
            all.extend(self.read(at, key)?);
        }
        Ok(all)
    }

    fn next_token(&self, key: &'static str) -> Token {
        (key, self.made.iter().filter(|(other, _)| *other == key).count() as u32)
    }

    /// Checks what must hold at every moment.
    fn watch(&mut self) -> Result<(), String> {
        for at in 0..MEMBERS {
            let now = self.read_all(at)?;
            let before = self.shown.insert(at, now.clone()).unwrap_or_default();
            if let Some(token) = before.difference(&now).find(|token| !self.ended.contains(token)) {
                return Err(format!("{token:?} has vanished on n{at}"));
            }
            let has_value = |tokens: &BTreeSet<Token>| tokens.iter().any(|(key, _)| *key == REGISTERS[1]);
            if has_value(&before) && !has_value(&now) {
                return Err(format!("an overwritten key has vanished on n{at}"));
            }
            let dropped = self.dropped.entry(at).or_default();
            dropped.extend(before.difference(&now).filter(|(key, _)| REGISTERS.contains(key)));
            if let Some(token) = now.intersection(dropped).next() {
                return Err(format!("{token:?} has returned on n{at}"));
            }
        }
        Ok(())
    }

    /// Lets time pass in short steps, so that the oracle sees comparisons in progress.
    fn pass(&mut self, span: Duration) -> Result<(), String> {
        for _ in 0..8 {
            self.cluster.world.run_for(span / 8);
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
        if self.bug == Some(Bug::SameWriter) {
            self.cluster.world.reuse_store_writer(host, at as u64 + 1);
        }
        self.cluster.world.restart(host);
        self.shown.remove(&at);
        self.dropped.remove(&at);
    }

    fn skip_month(&mut self) {
        self.cluster.world.skip(MONTH);
        if self.bug == Some(Bug::ForgetsWriters) {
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
        self.cluster.world.network_mut().quality = Quality::good();
        self.join_all();
        self.pass(40 * SECOND)?;
        self.cluster.settle(180 * SECOND);
        self.pass(SECOND)
    }

    fn command_backup(&mut self, at: usize, command: &BackupCommand) -> Bytes {
        let command = wire::encode(command);
        let answer = self
            .cluster
            .world
            .command(self.cluster.hosts[at], |node, now| node.command_layer(now, NUMBER, &command));
        wire::decode::<BackupAnswer>(&answer.unwrap().unwrap()).unwrap().history
    }

    /// Wipes three servers and restores their last backup, while two devices keep their disks.
    fn rebuild(&mut self) -> Result<(), String> {
        self.converge()?;
        self.cluster.cut(&[3, 4]);
        for _ in 0..4 {
            let at = [0, 3, 4][self.rng.below(3)];
            self.write(at)?;
        }
        let now = self.cluster.view(0).all("").map(|entry| entry.time).max().unwrap_or_default();
        let history = self.command_backup(0, &BackupCommand::Save { now, prefix: String::new() });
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
        if self.bug == Some(Bug::PlainBackup) {
            for Entry { key, value, .. } in entries {
                let action = match value {
                    Value::Counter(total) => Action::Count(total),
                    other => Action::Put(other.bytes().unwrap().clone()),
                };
                self.cluster.write(0, vec![edit(&key, action)]).unwrap();
            }
        } else {
            for command in
                [BackupCommand::Begin { history }, BackupCommand::Merge { now, keys }, BackupCommand::Finish]
            {
                self.command_backup(0, &command);
            }
        }
        Ok(())
    }

    fn write(&mut self, at: usize) -> Result<(), String> {
        let which = self.rng.below(2);
        let change = match self.rng.below(6) {
            0 => {
                let key = [REGISTERS[0], COUNTERS[0]][which];
                self.ended.extend(self.read(at, key)?);
                edit(key, Action::Delete)
            }
            1 | 2 => {
                let token = self.next_token(REGISTERS[which]);
                self.ended.extend(self.read(at, token.0)?);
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
            74..76 => self.images.push(self.cluster.world.rows(self.cluster.hosts[at]).clone()),
            // The image can be another member's, or a wiped disk. Other members must have what this disk loses.
            76 => {
                self.converge()?;
                let image = self.rng.pick(&self.images).cloned().unwrap_or_default();
                self.restart(at, |rows| *rows = image);
            }
            77 => self.rebuild()?,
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
                let fault = if found.contains(token) { "is back" } else { "is missing" };
                return Err(format!("in the end, {token:?} {fault} on n{at}"));
            }
        }
        Ok(())
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn every_replica_ends_with_exactly_the_tokens_that_no_client_has_ended() {
    let faults =
        seeds(20).filter_map(|seed| Some(format!("seed {seed}: {}", Run::new(seed, None).finish().err()?)));
    assert_eq!(faults.collect::<Vec<_>>(), [""; 0]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_oracle_catches_planted_bugs() {
    for bug in [Bug::ForgetsWriters, Bug::SameWriter, Bug::NoLineage, Bug::PlainBackup] {
        let fault = (0..60).find_map(|seed| Some((seed, Run::new(seed, Some(bug)).finish().err()?)));
        println!("{bug:?}: {fault:?}");
        assert!(fault.is_some(), "{bug:?}");
    }
}
