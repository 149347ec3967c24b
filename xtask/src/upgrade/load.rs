//! A thread for each workload and member, and the checks of their progress and their writes.

use super::{
    cluster::{Client, Cluster, MEMBERS},
    ledger::{Fate, Ledger},
    workload::{BUSY, ORDERED, WORKLOADS, Workload, Writer, open_session},
};
use crate::steps::eventually;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::{
    sync::{Arc, Mutex, MutexGuard, Weak},
    thread,
    time::{Duration, Instant},
};

/// Minimum number of acknowledged writes of each writer in each phase.
const WRITES_MIN: u32 = 8;

/// In each phase and restart, a writer runs at its full rate for this long, and then trickles.
/// Gossiped writes do not wait for peers, so a starved debug agent would otherwise never catch up.
const BURST: Duration = Duration::from_secs(2);
const TRICKLE_INTERVAL: Duration = Duration::from_secs(4);

/// Holding a worker's mutex pauses its thread, and dropping the worker ends it.
struct Worker {
    writer: Writer,
    /// The number of acknowledged writes in this phase or restart.
    writes: u32,
    last_error: String,
}

pub(super) struct Load {
    workers: Vec<Arc<Mutex<Worker>>>,
    /// The lock that is held from before the upgrade until the end.
    held: Value,
}

impl Load {
    pub(super) fn start(cluster: &Cluster) -> Result<Self> {
        let client = cluster.client('d');
        create_topics(&client)?;
        let session = eventually(|| open_session(&client))?;
        let held = eventually(|| client.call(&format!("PUT thane/locks/held?session={session}")))?;

        let mut workers = Vec::new();
        for workload in WORKLOADS {
            let interval = Duration::from_millis(if workload == BUSY { 40 } else { 250 });
            for member in MEMBERS.chars() {
                let writer = Writer {
                    client: cluster.client(member),
                    workload,
                    ledger: Ledger::default(),
                    session: None,
                };
                let worker = Arc::new(Mutex::new(Worker {
                    writer,
                    writes: 0,
                    last_error: "none".to_owned(),
                }));
                let weak = Arc::downgrade(&worker);
                thread::spawn(move || work(&weak, interval));
                workers.push(worker);
            }
        }
        Ok(Self { workers, held })
    }

    /// Transfers leadership, and waits until every workload has progressed on every member.
    pub(super) fn phase(&self, name: &str, cluster: &Cluster, leader: char) -> Result<()> {
        println!("    {name}");
        let transfer = format!("PUT thane/order/leader/{leader}");
        eventually(|| cluster.client(leader).call(&transfer))?;
        self.reset_progress();
        for worker in &self.workers {
            eventually(|| {
                let Worker {
                    writer,
                    writes,
                    last_error,
                } = &*pause(worker);
                let member = writer.client.member;
                let is_running = cluster.running().any(|client| client.member == member);
                ensure!(
                    *writes >= WRITES_MIN || !is_running,
                    "`{}` on {member} made only {writes} writes; last error: {last_error}",
                    writer.workload.name()
                );
                Ok(())
            })?;
        }
        self.reset_progress();
        Ok(())
    }

    fn reset_progress(&self) {
        // The lock's waiters take longest to pause, and must not use up the others' bursts.
        for worker in self.workers.iter().rev() {
            pause(worker).writes = 0;
        }
    }

    /// Pauses the writers, and waits until every member has all that they wrote.
    pub(super) fn verify(&self, cluster: &Cluster, plant: Option<Workload>) -> Result<()> {
        let paused: Vec<_> = self.workers.iter().map(|worker| pause(worker)).collect();
        for (workload, workers) in WORKLOADS.into_iter().zip(paused.chunks(MEMBERS.len())) {
            let mut ledger = Ledger::default();
            for worker in workers {
                ledger.items.extend(worker.writer.ledger.items.clone());
                ledger.holds.extend(&worker.writer.ledger.holds);
            }
            if plant == Some(workload) {
                let client = cluster.client('a');
                let item = ledger.with_fate(Fate::Written).next();
                workload.delete(&client, item.map_or("", String::as_str))?;
                create_topics(&client)?;
            }

            eventually(|| self.check(cluster, workload, &ledger))?;
            println!(
                "        verified {}: {} written, {} deleted, {} in doubt",
                workload.name(),
                ledger.with_fate(Fate::Written).count() + ledger.holds.len(),
                ledger.with_fate(Fate::Deleted).count(),
                ledger.with_fate(Fate::InDoubt).count()
            );
        }
        Ok(())
    }

    fn check(&self, cluster: &Cluster, workload: Workload, ledger: &Ledger) -> Result<()> {
        let mut first = None;
        for client in cluster.running() {
            let place = format!("`{}` on {}", workload.name(), client.member);
            let found = workload.check(&client, ledger).context(place.clone())?;
            // A restarted agent is a new publisher, so only a total order spans its runs.
            if workload == ORDERED {
                let first = first.get_or_insert_with(|| found.clone());
                ensure!(found == *first, "{place} differs from the first member's");
                ledger.check_order(&found).context(place)?;
            } else if workload == Workload::Locks {
                let held = &self.held;
                let lock = client.call("GET thane/locks/held?stale")?;
                let is_kept = lock["session"] == held["session"] && lock["fence"] == held["fence"];
                ensure!(is_kept, "{place}: {held} became {lock}");
            }
        }
        Ok(())
    }
}

fn create_topics(client: &Client) -> Result<()> {
    for topic in [
        "causal?order=causal",
        "busy?order=sender",
        "ordered?order=total",
    ] {
        let request = format!("PUT thane/topics/{topic}&keep=1000000&keep-bytes=268435456");
        eventually(|| client.call(&request))?;
    }
    Ok(())
}

fn work(worker: &Weak<Mutex<Worker>>, interval: Duration) {
    let mut wrote_at = Instant::now();
    while let Some(worker) = worker.upgrade() {
        thread::sleep(interval);
        let mut worker = pause(&worker);
        if interval * worker.writes >= BURST && wrote_at.elapsed() < TRICKLE_INTERVAL {
            continue;
        }
        match worker.writer.step() {
            Ok(()) => worker.writes += 1,
            Err(error) => worker.last_error = format!("{error:#}"),
        }
        wrote_at = Instant::now();
    }
}

fn pause(worker: &Mutex<Worker>) -> MutexGuard<'_, Worker> {
    worker.lock().expect("a writer does not panic")
}
