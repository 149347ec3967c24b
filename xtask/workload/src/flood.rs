//! Bulk writes that fill an agent's line.

use crate::agents::Agent;
use anyhow::Result;
use bytes::Bytes;
use http::Method;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use thane_sim::SimRng;
use thane_wire::rpc::{ConsistentEdit, WriteConsistentKeys};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

/// The key that all writers overwrite, so that the replicas do not grow.
pub const KEY: &str = "flood";
/// The pause after a refusal, without which the writers would use up the CPU.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const BALLAST_KEYS: usize = 4;
const BALLAST_BYTES: usize = 500_000;

#[derive(Debug, Clone, Copy)]
pub struct Load {
    pub writers: usize,
    pub value_bytes: usize,
    /// The pause between two writes of one writer.
    pub pause: Duration,
}

/// Running writers, which stop when this value is dropped.
#[derive(Debug)]
pub struct Flood {
    longest_wait_ms: Arc<AtomicU64>,
    _writers: JoinSet<()>,
}

impl Flood {
    pub fn start(agent: &Agent, load: Load) -> Self {
        let longest_wait_ms = Arc::new(AtomicU64::new(0));
        let value = Arc::new(incompressible(load.value_bytes));
        let writer = |number| Writer {
            agent: agent.clone(),
            number,
            value: Arc::clone(&value),
            longest_wait_ms: Arc::clone(&longest_wait_ms),
        };
        let writers = (0..load.writers)
            .map(|number| writer(number).run(load.pause))
            .collect();
        Self {
            longest_wait_ms,
            _writers: writers,
        }
    }

    /// The longest time that a write has waited for its response.
    pub fn longest_wait(&self) -> Duration {
        Duration::from_millis(self.longest_wait_ms.load(Ordering::Relaxed))
    }
}

#[derive(Debug)]
struct Writer {
    agent: Agent,
    number: usize,
    value: Arc<Vec<u8>>,
    longest_wait_ms: Arc<AtomicU64>,
}

impl Writer {
    async fn run(self, pause: Duration) {
        for round in 0_u64.. {
            let began = Instant::now();
            let result = self.write(round).await;
            let wait_ms = began.elapsed().as_millis() as u64;
            self.longest_wait_ms.fetch_max(wait_ms, Ordering::Relaxed);
            sleep(if result.is_ok() { pause } else { RETRY_PAUSE }).await;
        }
    }

    /// Half of the writers use each entrance. No value repeats, because an agent may skip a write
    /// that changes nothing.
    async fn write(&self, round: u64) -> Result<()> {
        let label = format!("{} {round} ", self.number);
        let value = [label.as_bytes(), &self.value].concat();
        if self.number.is_multiple_of(2) {
            let mut http = self.agent.http().await?;
            let path = format!("/v1/kv/{KEY}");
            let response = http.send(Method::PUT, &path, Bytes::from(value)).await?;
            return response.text().map(drop);
        }
        let edit = ConsistentEdit {
            key: KEY.to_owned(),
            action: "put".to_owned(),
            value,
            ..Default::default()
        };
        let mut link = self.agent.link().await?;
        link.call(&WriteConsistentKeys { edits: vec![edit] })
            .await
            .map(drop)
    }
}

/// Writes 2 MB of keys with this prefix through this agent.
pub async fn write_ballast(agent: &Agent, prefix: &str) -> Result<()> {
    let mut link = agent.link().await?;
    let value = incompressible(BALLAST_BYTES);
    for key in (0..BALLAST_KEYS).map(|key| format!("{prefix}/{key}")) {
        let edit = ConsistentEdit {
            key,
            action: "put".to_owned(),
            value: value.clone(),
            ..Default::default()
        };
        link.call(&WriteConsistentKeys { edits: vec![edit] })
            .await?;
    }
    Ok(())
}

/// A value that cannot be compressed. It differs on every call, because an agent may skip a write
/// that changes nothing.
pub fn incompressible(bytes: usize) -> Vec<u8> {
    static CALLS: AtomicU64 = AtomicU64::new(0);

    let mut rng = SimRng::new(0, "ballast", CALLS.fetch_add(1, Ordering::Relaxed));
    (0..bytes / 8)
        .flat_map(|_| rng.u64().to_le_bytes())
        .collect()
}
