//! Thane's store.

use anyhow::Result;
use thane::Node;
use thane::kv::{Action, Edit};

/// The number of keys per write.
const TOGETHER: usize = 1000;

pub struct Thane(Node);

impl crate::Peer for Thane {
    const NAME: &str = "Thane";

    async fn start(number: usize, seed: Option<&Self>) -> Result<Self> {
        let node = Node::builder().name(format!("node-{number}")).bind("127.0.0.1:0").kv(true).start().await?;
        if let Some(Self(seed)) = seed {
            node.join([seed.local_addr()]).await?;
        }
        Ok(Self(node))
    }

    async fn nodes(&self) -> usize {
        self.0.stats().await.live
    }

    async fn write(&self, changes: Vec<(String, String)>) -> Result<()> {
        let edit = |(key, value): &(String, String)| Edit {
            key: key.clone(),
            action: Action::Put(value.clone().into()),
            expects: None,
            lasts: None,
        };
        for changes in changes.chunks(TOGETHER) {
            self.0.kv().write(changes.iter().map(edit).collect()).await?;
        }
        Ok(())
    }

    async fn has(&self, key: &str, value: &str) -> bool {
        self.0.kv().get(key).is_some_and(|entry| entry.value.bytes().is_some_and(|bytes| bytes == value))
    }

    async fn count(&self) -> usize {
        self.0.kv().status().await.map_or(0, |status| status.keys as usize)
    }

    async fn sent(&self) -> u64 {
        let counters = self.0.counters().await;
        counters.packet_bytes_sent + counters.stream_bytes_sent
    }
}
