//! Bulk writes that fill an agent's line.

use super::cluster::incompressible;
use crate::{
    chaos::network::PLACE,
    order::{Link, http::Http},
};
use anyhow::Result;
use bytes::Bytes;
use http::Method;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use thane_wire::rpc::{ConsistentEdit, WriteConsistentKeys};
use tokio::{task::JoinSet, time::sleep};

/// The key that all writers overwrite, so that the replicas do not grow.
pub(super) const KEY: &str = "flood";
/// The pause after a refusal, without which the writers would use up the CPU.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub(super) writers: usize,
    pub(super) value_bytes: usize,
    /// The pause between two writes of one writer.
    pub(super) pause: Duration,
}

/// Running writers, which stop when this value is dropped.
#[derive(Debug)]
pub(super) struct Flood {
    longest_wait_ms: Arc<AtomicU64>,
    _writers: JoinSet<()>,
}

impl Flood {
    pub(super) fn start(agent: usize, load: Load) -> Self {
        let longest_wait_ms = Arc::new(AtomicU64::new(0));
        let value = Arc::new(incompressible(load.value_bytes));
        let writer = |number| Writer {
            agent,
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
    pub(super) fn longest_wait(&self) -> Duration {
        Duration::from_millis(self.longest_wait_ms.load(Ordering::Relaxed))
    }
}

#[derive(Debug)]
struct Writer {
    agent: usize,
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
        let ip = PLACE.ip(self.agent);
        let label = format!("{} {round} ", self.number);
        let value = [label.as_bytes(), &self.value].concat();
        if self.number.is_multiple_of(2) {
            let mut http = Http::to(ip).await?;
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
        let mut link = Link::to(ip).await?;
        link.call(&WriteConsistentKeys { edits: vec![edit] })
            .await
            .map(drop)
    }
}
