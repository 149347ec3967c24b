//! `thane demo kv`: three agents share a store, one is partitioned, both sides write, and the writes are merged.

use std::net::Ipv4Addr;
use std::time::Instant;

use super::ports;
use super::process::Scratch;
use super::relay::Relays;
use super::stage::{ASH, BIRCH, CEDAR, NAMES, Stage, failed, perform};
use crate::client::{EditAction, KeyEdit, KeyEntry, KeyValue, ReadKeys, WriteKeys};
use crate::events::kv::shown;
use crate::goflags::{FlagSet, Parsed};
use crate::output::{Failure, Output};

pub(crate) fn flags() -> FlagSet {
    FlagSet::new(
        "demo kv",
        "demo kv",
        "Demonstrates the key-value store: starts three agents on 127.0.0.1, partitions one from the others, writes on both\n\
         sides, and heals the partition. Takes about fifteen seconds and cleans up afterward. Exits with status 0 only if\n\
         every step succeeds.",
    )
}

pub(crate) fn run(_parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    perform(output, |scratch, output| Story::begin(scratch, output)?.tell())
}

struct Story<'a> {
    stage: Stage<'a>,
    relays: Relays,
}

impl<'a> Story<'a> {
    /// Starts the agents, each behind a relay.
    fn begin(scratch: &Scratch, output: &'a mut Output) -> Result<Self, Failure> {
        let found =
            ports::find(2 * NAMES.len()).map_err(|error| failed("find free ports on 127.0.0.1", error))?;
        let (agents, outer) = found.split_at(NAMES.len());
        let pairs = outer.iter().zip(agents).map(|(outer, agent)| (outer.gossip, agent.gossip));
        let pairs: Vec<_> = pairs.collect();
        let relays = Relays::start(&pairs).map_err(|error| failed("open ports on 127.0.0.1", error))?;
        let address = |agent: usize| format!("{}:{}", Ipv4Addr::LOCALHOST, pairs[agent].0);
        let stage = Stage::begin(scratch, output, agents, |agent| {
            let advertise = format!("-advertise={}", address(agent));
            let join = (agent > 0).then(|| format!("-retry-join={}", address(0)));
            [advertise].into_iter().chain(join).collect()
        })?;
        Ok(Self { stage, relays })
    }

    fn tell(mut self) -> Result<(), Failure> {
        self.stage.wait("find each other", |stage| stage.all_see(|_, _| Some("alive")))?;
        self.stage.say("ash, birch and cedar form a cluster. Each has a full copy of the store.")?;
        self.put(ASH, "config/color", "blue")?;
        self.wait_for_the_same()?;
        self.stage.say("ash writes config/color, and it replicates to every agent:")?;
        self.show()?;
        self.relays.cut_off(CEDAR);
        self.stage.say("cedar is partitioned from the others.")?;
        self.stage.wait("detect the partition", |stage| {
            stage.all_see(|at, of| (at != CEDAR).then_some(if of == CEDAR { "failed" } else { "alive" }))
        })?;
        self.stage.say("ash and birch declare cedar failed. Both sides keep writing:")?;
        self.put(ASH, "config/color", "green")?;
        self.put(CEDAR, "config/color", "red")?;
        self.put(BIRCH, "config/size", "9")?;
        for agent in [ASH, CEDAR] {
            let by = agent as i64 + 1;
            let edit = KeyEdit { by, ..KeyEdit::new("visits", EditAction::Count) };
            self.write(agent, edit)?;
        }
        self.stage.wait("replicate the writes within their partition", |stage| {
            Ok(read(stage, ASH)?.len() == 3 && read(stage, ASH)? == read(stage, BIRCH)?)
        })?;
        self.show()?;
        self.relays.heal();
        self.stage.say("The partition heals.")?;
        let since = Instant::now();
        self.wait_for_the_same()?;
        self.stage.say(&format!(
            "After {:.1} s, all three copies have converged:",
            since.elapsed().as_secs_f64()
        ))?;
        self.show()?;
        self.stage.say(
            "No write is lost: the counter sums both sides' increments. Until the next write, 'thane kv get' \
             prints\n         the newer color, and '-all' prints both.",
        )?;
        self.put(BIRCH, "config/color", "white")?;
        self.wait_for_the_same()?;
        self.stage.say("birch has seen both colors, and overwrites them:")?;
        self.show()
    }

    fn put(&mut self, agent: usize, key: &str, value: &str) -> Result<(), Failure> {
        self.write(agent, KeyEdit { value: value.into(), ..KeyEdit::new(key, EditAction::Put) })
    }

    fn write(&mut self, agent: usize, edit: KeyEdit) -> Result<(), Failure> {
        let written = self.stage.clients[agent].call(&WriteKeys { edits: vec![edit] });
        written.map(drop).map_err(|error| failed("write to the store", error))
    }

    /// Prints a table with a row for each key and a column for each agent.
    fn show(&mut self) -> Result<(), Failure> {
        let stores = (0..NAMES.len()).map(|agent| read(&mut self.stage, agent));
        let stores = stores.collect::<Result<Vec<_>, _>>()?;
        let mut keys: Vec<_> = stores.iter().flatten().map(|entry| &entry.key).collect();
        keys.sort_unstable();
        keys.dedup();
        let mut rows: Vec<[String; 5]> =
            vec![[String::new(), String::new(), NAMES[0].into(), NAMES[1].into(), NAMES[2].into()]];
        for key in keys {
            let value = |store: &Vec<KeyEntry>| {
                let text = |stored: &KeyValue| String::from_utf8_lossy(&shown(stored)).into_owned();
                let Some(entry) = store.iter().find(|entry| entry.key == *key) else { return "-".to_owned() };
                let all = std::iter::once(&entry.value).chain(&entry.others).map(text);
                all.collect::<Vec<_>>().join(" and ")
            };
            rows.push([String::new(), key.clone(), value(&stores[0]), value(&stores[1]), value(&stores[2])]);
        }
        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or_default();
        let [a, b, c] = [width(1), width(2), width(3)];
        for [_, key, first, second, third] in &rows {
            let line = format!("             {key:a$}  {first:b$}  {second:c$}  {third}");
            self.stage.line(line.trim_end())?;
        }
        Ok(())
    }

    fn wait_for_the_same(&mut self) -> Result<(), Failure> {
        self.stage.wait("converge", |stage| {
            let first = read(stage, ASH)?;
            Ok(first == read(stage, BIRCH)? && first == read(stage, CEDAR)?)
        })
    }
}

fn read(stage: &mut Stage<'_>, agent: usize) -> Result<Vec<KeyEntry>, Failure> {
    stage.clients[agent].call(&ReadKeys::default()).map_err(|error| failed("read the store", error))
}
