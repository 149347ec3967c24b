//! A client that keeps replacing a tree of keys, and clients that list and watch it at every agent.
//!
//! Each generation of the tree has the keys `GENERATION/000` and up. A listing must show one generation,
//! without gaps, and none older than the last that was acknowledged before the request.

use crate::{
    agents::Agent,
    client::{Client, TIMEOUT},
    history::{Consistency, Entrance},
    name,
};
use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use thane_sim::SimRng;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

const PREFIX: &str = "tree/";
/// The key whose value is the current generation. Its version makes a late write fail.
const HEAD: &str = "tree-head";
/// The keys that one transaction adds to a large generation.
const BATCH: usize = 60;
/// The size of a large generation. A replica does not record each deletion in a tree above 256 keys.
const LARGE: usize = 5 * BATCH;
/// Every nth generation is large.
const LARGE_EVERY: u64 = 6;
const PAUSE: Duration = Duration::from_secs(1);
/// The wait of a blocking query, and the time after which its client gives up.
const WAIT: &str = "8s";
const WATCH_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum View {
    /// `?recurse`, which makes a partial replica hold the tree.
    Pairs,
    /// `?keys`, which its voter answers unless the replica holds the tree.
    Names,
}

#[derive(Debug, Default)]
struct Findings {
    /// The latest generation whose first transaction has been acknowledged.
    acknowledged: u64,
    /// The highest index that each process of an agent has returned.
    indexes: BTreeMap<(usize, Option<u32>, View), u64>,
    listings: usize,
    violations: Vec<String>,
}

/// Running clients, which stop when this value is dropped.
#[derive(Debug)]
pub struct Trees {
    checker: Checker,
    _clients: JoinSet<()>,
}

#[derive(Debug, Clone)]
struct Checker {
    findings: Arc<Mutex<Findings>>,
    started: Instant,
}

impl Trees {
    /// `started` is the origin of the times in violations. The seed selects what each agent watches.
    pub fn start(agents: &[Agent], seed: u64, started: Instant) -> Self {
        let findings = Arc::default();
        let checker = Checker { findings, started };
        let mut rng = SimRng::new(seed, "trees", 0);
        let mut clients = JoinSet::new();
        for agent in agents {
            let view = if rng.chance(0.7) {
                View::Pairs
            } else {
                View::Names
            };
            clients.spawn(checker.clone().watch(agent.clone(), view));
        }
        clients.spawn(checker.clone().keep_replacing(agents.to_vec(), rng));
        Self {
            checker,
            _clients: clients,
        }
    }

    /// Returns the number of listings, and the violations.
    pub fn finish(self) -> (usize, Vec<String>) {
        let findings = self.checker.findings();
        (findings.listings, findings.violations.clone())
    }
}

impl Checker {
    fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn keep_replacing(self, agents: Vec<Agent>, mut rng: SimRng) {
        loop {
            sleep(rng.span(Duration::ZERO, 2 * PAUSE)).await;
            let [writer, reader] = [(); 2].map(|()| &agents[rng.below(agents.len())]);
            // The next round starts a new generation, whatever has become of this one.
            _ = self.replace(writer, reader).await;
        }
    }

    /// Reads at one agent just before and after a write at another, where a reused confirmation would show.
    async fn replace(&self, writer: &Agent, reader: &Agent) -> Result<()> {
        let mut client = Client::new(reader, Entrance::Consul);
        let head = client.read(HEAD, Consistency::Default).await?;
        let generation = head.map_or(0, |it| it.value) + 1;
        let version = head.map_or(0, |it| it.version);
        let value = STANDARD.encode(generation.to_string());
        let is_large = generation.is_multiple_of(LARGE_EVERY);
        let count = if is_large {
            BATCH
        } else {
            1 + generation as usize % 4
        };
        let start = [
            json!({"Verb": "cas", "Key": HEAD, "Value": value, "Index": version}),
            json!({"Verb": "delete-tree", "Key": PREFIX}),
        ];
        transact(writer, start.into_iter().chain(puts(generation, 0..count))).await?;
        self.findings().acknowledged = generation;
        self.list(reader, View::Names, 0).await?;

        for first in (BATCH..LARGE).step_by(BATCH).filter(|_| is_large) {
            let is_current = json!({"Verb": "get", "Key": key(generation, 0)});
            let batch = puts(generation, first..first + BATCH);
            transact(writer, [is_current].into_iter().chain(batch)).await?;
        }
        Ok(())
    }

    async fn watch(self, agent: Agent, view: View) {
        let mut index = 0;
        loop {
            sleep(PAUSE / 4).await;
            index = self.list(&agent, view, index).await.unwrap_or(0);
        }
    }

    /// Lists the tree once it has changed after this index, checks the result, and returns its index.
    async fn list(&self, agent: &Agent, view: View, index: u64) -> Result<u64> {
        let source = (agent.number, agent.process(), view);
        let acknowledged = self.findings().acknowledged;
        let index_min = self.findings().indexes.get(&source).copied();
        let parameter = if view == View::Pairs {
            "recurse"
        } else {
            "keys"
        };
        let path = format!("/v1/kv/{PREFIX}?{parameter}&index={index}&wait={WAIT}");
        let request = async { agent.http().await?.get(&path).await };
        let response = timeout(WATCH_TIMEOUT, request).await??;
        let mut listed = Vec::<Value>::new();
        if response.status != StatusCode::NOT_FOUND {
            listed = serde_json::from_str(response.text()?)?;
        }
        let keys = listed.iter().map(|it| it.get("Key").unwrap_or(it).as_str());
        let keys = keys
            .collect::<Option<Vec<_>>>()
            .context("a key is not a string")?;

        let mut problem = check(&keys, acknowledged).err().map(|it| it.to_string());
        if Some(response.index) < index_min && agent.process() == source.1 {
            problem = Some(format!(
                "its index fell from {index_min:?} to {}",
                response.index
            ));
        }
        let mut findings = self.findings();
        findings.listings += 1;
        let highest = findings.indexes.entry(source).or_default();
        *highest = response.index.max(*highest);
        findings.violations.extend(problem.map(|problem| {
            format!(
                "expected that a listing shows the current tree, but at {:.3?}, for {view:?} at {}, {problem}",
                self.started.elapsed(),
                name(agent.number)
            )
        }));
        Ok(response.index)
    }
}

fn key(generation: u64, number: usize) -> String {
    format!("{PREFIX}{generation}/{number:03}")
}

fn puts(generation: u64, numbers: Range<usize>) -> impl Iterator<Item = Value> {
    numbers.map(move |number| json!({"Verb": "set", "Key": key(generation, number)}))
}

async fn transact(agent: &Agent, operations: impl Iterator<Item = Value>) -> Result<()> {
    let body: Value = operations.map(|it| json!({"KV": it})).collect();
    let request = async {
        let mut http = agent.http().await?;
        http.send(Method::PUT, "/v1/txn", body.to_string()).await
    };
    timeout(TIMEOUT, request).await??.text().map(drop)
}

/// Fails unless these keys are one generation without gaps, which is not older than `acknowledged`.
fn check(keys: &[&str], acknowledged: u64) -> Result<()> {
    let generation = match keys.first() {
        Some(key) => key.split('/').nth(1).unwrap_or_default().parse()?,
        None => 0,
    };
    ensure!(
        generation >= acknowledged,
        "it had generation {generation} after {acknowledged} was acknowledged"
    );
    for (number, listed) in keys.iter().enumerate() {
        let expected = key(generation, number);
        ensure!(
            *listed == expected,
            "it had {listed} in place of {expected}"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_must_be_one_whole_and_current_generation() {
        assert!(check(&[], 0).is_ok());
        assert!(check(&["tree/3/000", "tree/3/001"], 3).is_ok());
        for wrong in [
            &[][..],
            &["tree/2/000"],
            &["tree/3/001"],
            &["tree/3/000", "tree/4/000"],
        ] {
            assert!(check(wrong, 3).is_err(), "{wrong:?}");
        }
    }
}
