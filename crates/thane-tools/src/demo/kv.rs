//! `thane demo kv`: three agents share a store, one is partitioned, both sides write, and the
//! writes are merged.

use std::net::Ipv4Addr;
use std::time::Instant;

use thane_api::documents::store::shown;
use thane_term::format::table;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{EditAction, KeyEdit, KeyEntry, KeyValue, ReadKeys, WriteKeys};

use super::process::Scratch;
use super::relay::Relays;
use super::stage::{ASH, BIRCH, CEDAR, NAMES, OrFailed as _, Stage, free_ports, perform};

pub fn flags() -> FlagSet {
    FlagSet::new(
        "demo kv",
        "Show how the key-value store merges after a partition",
        "Demonstrates the key-value store: starts three agents on 127.0.0.1, partitions one from \
         the others, writes on both\n\
         sides, and heals the partition. Takes about fifteen seconds and cleans up afterward. \
         Exits with status 0 only if\n\
         every step succeeds.",
    )
}

pub fn run(_parsed: &Parsed, output: &mut Output) -> CommandResult {
    perform(output, story)
}

fn story(scratch: &Scratch, output: &mut Output) -> CommandResult {
    // Each agent is behind a relay.
    let found = free_ports(2 * NAMES.len())?;
    let (agents, outer) = found.split_at(NAMES.len());
    let pairs = outer
        .iter()
        .zip(agents)
        .map(|(outer, agent)| (outer.gossip, agent.gossip));
    let pairs: Vec<_> = pairs.collect();
    let relays = Relays::start(&pairs).or_failed("open ports on 127.0.0.1")?;
    let address = |agent: usize| format!("{}:{}", Ipv4Addr::LOCALHOST, pairs[agent].0);
    let stage = &mut Stage::begin(scratch, output, agents, |agent| {
        let advertise = format!("-advertise={}", address(agent));
        let join = (agent > 0).then(|| format!("-retry-join={}", address(0)));
        [advertise].into_iter().chain(join).collect()
    })?;

    stage.wait("find each other", |stage| {
        stage.all_see(|_, _| Some("alive"))
    })?;
    stage.say("ash, birch and cedar form a cluster. Each has a full copy of the store.")?;
    put(stage, ASH, "config/color", "blue")?;
    wait_for_the_same(stage)?;
    stage.say("ash writes config/color, and it replicates to every agent:")?;
    show(stage)?;
    relays.cut_off(CEDAR);
    stage.say("cedar is partitioned from the others.")?;
    stage.wait("detect the partition", |stage| {
        stage
            .all_see(|at, of| (at != CEDAR).then_some(if of == CEDAR { "failed" } else { "alive" }))
    })?;
    stage.say("ash and birch declare cedar failed. Both sides keep writing:")?;
    put(stage, ASH, "config/color", "green")?;
    put(stage, CEDAR, "config/color", "red")?;
    put(stage, BIRCH, "config/size", "9")?;
    for agent in [ASH, CEDAR] {
        let by = agent as i64 + 1;
        let edit = KeyEdit {
            by,
            ..KeyEdit::new("visits", EditAction::Count)
        };
        write(stage, agent, edit)?;
    }
    stage.wait("replicate the writes within their partition", |stage| {
        Ok(read(stage, ASH)?.len() == 3 && read(stage, ASH)? == read(stage, BIRCH)?)
    })?;
    show(stage)?;
    relays.heal();
    stage.say("The partition heals.")?;
    let since = Instant::now();
    wait_for_the_same(stage)?;
    stage.say(&format!(
        "After {:.1} s, all three copies have converged:",
        since.elapsed().as_secs_f64()
    ))?;
    show(stage)?;
    stage.say(
        "No write is lost: the counter sums both sides' increments. Until the next write, 'thane \
         kv get' prints\n         the newer color, and '-all' prints both.",
    )?;
    put(stage, BIRCH, "config/color", "white")?;
    wait_for_the_same(stage)?;
    stage.say("birch has seen both colors, and overwrites them:")?;
    show(stage)
}

fn put(stage: &mut Stage<'_>, agent: usize, key: &str, value: &str) -> CommandResult {
    write(
        stage,
        agent,
        KeyEdit {
            value: value.into(),
            ..KeyEdit::new(key, EditAction::Put)
        },
    )
}

fn write(stage: &mut Stage<'_>, agent: usize, edit: KeyEdit) -> CommandResult {
    let written = stage.clients[agent].call(&WriteKeys { edits: vec![edit] });
    written.map(drop).or_failed("write to the store")
}

/// Prints a table with a row for each key and a column for each agent.
fn show(stage: &mut Stage<'_>) -> CommandResult {
    let stores = (0..NAMES.len()).map(|agent| read(stage, agent));
    let stores = stores.collect::<Result<Vec<_>, _>>()?;
    let mut keys: Vec<_> = stores.iter().flatten().map(|entry| &entry.key).collect();
    keys.sort_unstable();
    keys.dedup();
    let mut rows = vec![["", NAMES[0], NAMES[1], NAMES[2]].map(str::to_owned)];
    for key in keys {
        let value = |store: &Vec<KeyEntry>| {
            let text = |stored: &KeyValue| String::from_utf8_lossy(&shown(stored)).into_owned();
            let Some(entry) = store.iter().find(|entry| entry.key == *key) else {
                return "-".to_owned();
            };
            let all = std::iter::once(&entry.value).chain(&entry.others).map(text);
            all.collect::<Vec<_>>().join(" and ")
        };
        rows.push([
            key.clone(),
            value(&stores[0]),
            value(&stores[1]),
            value(&stores[2]),
        ]);
    }
    table(&rows)
        .lines()
        .try_for_each(|line| stage.line(&format!("             {line}")))
}

fn wait_for_the_same(stage: &mut Stage<'_>) -> CommandResult {
    stage.wait("converge", |stage| {
        let first = read(stage, ASH)?;
        Ok(first == read(stage, BIRCH)? && first == read(stage, CEDAR)?)
    })
}

fn read(stage: &mut Stage<'_>, agent: usize) -> Result<Vec<KeyEntry>, Failure> {
    stage.clients[agent]
        .call(&ReadKeys::default())
        .or_failed("read the store")
}
