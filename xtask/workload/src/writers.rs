//! Writers that give up on a write and then write again through the same agent.
//!
//! Most writes have their own key, so that no later write can hide when it took effect. An auditor
//! records the version of each key that appears, and deletes the key.

use crate::{
    agents::Agent,
    client::{Client, TIMEOUT},
    courier::{Courier, LARGE_BYTES, Request},
    history::{Consistency, Delivery, Landing, Recorder, Source, Write},
};
use anyhow::{Result, ensure};
use std::time::Duration;
use thane_sim::SimRng;
use thane_wire::rpc::{ConsistentEdit, ReadConsistentKeys, WriteConsistentKeys};
use tokio::time::{sleep, timeout};

const SMALL_BYTES: usize = 10;
/// The pause between two audits, in which a few hundred kilobytes of keys accumulate.
const AUDIT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of edits in a transaction.
const EDITS_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Writer {
    pub(super) source: Source,
    pub(super) agent: Agent,
    /// The prefix of the keys, each of which ends with the number of its write.
    pub(super) prefix: String,
    /// The average pause between two rounds.
    pub(super) pause: Duration,
    pub(super) courier: Courier,
    pub(super) recorder: Recorder,
}

impl Writer {
    /// Writes a large and a small value in each round. If it gives up on either, it writes again.
    pub(super) async fn write_new_keys(mut self) {
        let Source { agent, entrance } = self.source;
        let mut rng = SimRng::new(agent as u64, "writer", entrance as u64);
        loop {
            sleep(rng.span(self.pause / 2, self.pause * 3 / 2)).await;
            let large = self.write_impatiently(LARGE_BYTES).await;
            let small = self.write_impatiently(SMALL_BYTES).await;
            if !(large.has_succeeded && small.has_succeeded) {
                self.write_patiently(SMALL_BYTES).await;
            }
        }
    }

    /// Changes a key and changes it back. While the first write is pending, the second looks to the
    /// agent as if it changed nothing, and must keep its place anyway.
    pub(super) async fn toggle_status(mut self, prefix: String) {
        // A failure leaves writes behind that may land at any time, so each attempt has a new key.
        for attempt in 0_u64.. {
            if self.toggle(&format!("{prefix}/{attempt}")).await.is_err() {
                sleep(self.pause).await;
            }
        }
    }

    async fn toggle(&mut self, key: &str) -> Result<()> {
        const IDLE: &str = "idle";

        let entrance = self.source.entrance;
        let set = |status: &str| Request::put(entrance, key.to_owned(), status.to_owned());
        let process = self.courier.process();
        loop {
            let busy = self.courier.send_impatiently(set("busy")).await;
            ensure!(
                busy.is_ordered_by(process),
                "the write may land at any time"
            );
            let idle = self.courier.send_impatiently(set(IDLE)).await;
            ensure!(
                idle.is_ordered_by(process),
                "the write may land at any time"
            );
            if idle.has_succeeded {
                sleep(self.pause).await;
                continue;
            }

            self.write_patiently(SMALL_BYTES).await;
            sleep(self.pause).await;
            let mut reader = Client::new(&self.agent, entrance);
            // The version may come from an earlier write to the key, which the agent had received
            // even sooner.
            if let Some(entry) = reader.read(key, Consistency::Stale).await? {
                let write = self.record(IDLE.len(), idle);
                let version = entry.version;
                self.recorder
                    .history()
                    .landings
                    .insert(Landing { write, version });
            }
        }
    }

    async fn write_impatiently(&mut self, bytes: usize) -> Delivery {
        let (number, request) = self.begin(bytes);
        let delivery = self.courier.send_impatiently(request).await;
        self.recorder.history().writes[number].delivery = delivery;
        delivery
    }

    async fn write_patiently(&mut self, bytes: usize) {
        let (number, request) = self.begin(bytes);
        let delivery = self.courier.send_patiently(request).await;
        self.recorder.history().writes[number].delivery = delivery;
    }

    /// Records a write before it is sent, because the auditor may find it before the response.
    fn begin(&self, bytes: usize) -> (usize, Request) {
        let unsent = Delivery {
            called: self.recorder.now(),
            ..Delivery::default()
        };
        let number = self.record(bytes, unsent);
        let key = format!("{}{number}", self.prefix);
        let request = Request::put(self.source.entrance, key, "w".repeat(bytes));
        (number, request)
    }

    /// Adds a write to the history, and returns its position.
    fn record(&self, bytes: usize, delivery: Delivery) -> usize {
        let writes = &mut self.recorder.history().writes;
        writes.push(Write {
            source: self.source,
            bytes,
            delivery,
        });
        writes.len() - 1
    }
}

#[derive(Debug, Clone)]
pub(super) struct Auditor {
    /// The prefix of the writers' keys.
    pub(super) prefix: String,
    pub(super) recorder: Recorder,
}

impl Auditor {
    /// Audits through any agent that works.
    pub(super) async fn run(self, agents: Vec<Agent>) {
        for agent in agents.iter().cycle() {
            sleep(AUDIT_INTERVAL).await;
            while self.audit(agent).await.is_ok() {
                sleep(AUDIT_INTERVAL).await;
            }
        }
    }

    pub(super) async fn audit(&self, agent: &Agent) -> Result<()> {
        let mut link = timeout(TIMEOUT, agent.link()).await??;
        let list = ReadConsistentKeys {
            prefix: self.prefix.clone(),
            ..Default::default()
        };
        let keys = timeout(TIMEOUT, link.call(&list)).await??;

        let mut deletions = Vec::new();
        for key in keys {
            let landing = Landing {
                write: key.key[self.prefix.len()..].parse()?,
                version: key.version,
            };
            self.recorder.history().landings.insert(landing);
            // The condition keeps the evidence if a write takes effect a second time.
            deletions.push(ConsistentEdit {
                key: key.key,
                action: "delete".to_owned(),
                expects: Some(key.version),
                ..Default::default()
            });
        }
        for edits in deletions.chunks(EDITS_MAX).map(<[_]>::to_vec) {
            timeout(TIMEOUT, link.call(&WriteConsistentKeys { edits })).await??;
        }
        Ok(())
    }
}
