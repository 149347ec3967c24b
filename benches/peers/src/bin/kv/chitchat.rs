//! chitchat, using its own transport with a byte counter.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport, UdpTransport};
use chitchat::{ChitchatConfig, ChitchatEnvelope, ChitchatHandle, ChitchatId, FailureDetectorConfig, ProtocolVersion};

use crate::INTERVAL;

pub struct Peer {
    handle: ChitchatHandle,
    sent: Arc<AtomicU64>,
}

/// A transport that counts the bytes sent.
struct Counting(Arc<AtomicU64>);
struct Counted(Box<dyn Socket>, Arc<AtomicU64>);

#[async_trait]
impl Transport for Counting {
    async fn open(&self, at: SocketAddr) -> Result<Box<dyn Socket>> {
        Ok(Box::new(Counted(UdpTransport.open(at).await?, Arc::clone(&self.0))))
    }
}

#[async_trait]
impl Socket for Counted {
    fn local_addr(&self) -> Result<SocketAddr> {
        self.0.local_addr()
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> Result<SendOutcome> {
        let outcome = self.0.send(to, envelope).await?;
        self.1.fetch_add(outcome.num_bytes_sent as u64, Ordering::Relaxed);
        Ok(outcome)
    }

    async fn recv(&mut self) -> Result<RecvOutcome> {
        self.0.recv().await
    }
}

impl crate::Peer for Peer {
    const NAME: &str = "chitchat";

    async fn start(number: usize, seed: Option<&Self>) -> Result<Self> {
        // Find a free port. The benchmark fails if another process takes it before we bind.
        let address = std::net::UdpSocket::bind("127.0.0.1:0")?.local_addr()?;
        let seed = seed.map(|seed| seed.handle.chitchat_id().gossip_advertise_addr.to_string());
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(format!("node-{number}"), 0, address),
            cluster_id: "bench".to_owned(),
            gossip_interval: INTERVAL,
            listen_addr: address,
            seed_nodes: seed.into_iter().collect(),
            failure_detector_config: FailureDetectorConfig::default(),
            marked_for_deletion_grace_period: Duration::from_secs(3600),
            catchup_callback: None,
            extra_liveness_predicate: None,
            protocol_version: ProtocolVersion::V1,
        };
        let sent = Arc::default();
        let handle = chitchat::spawn_chitchat(config, Vec::new(), &Counting(Arc::clone(&sent))).await?;
        Ok(Self { handle, sent })
    }

    async fn nodes(&self) -> usize {
        self.handle.with_chitchat(|chitchat| chitchat.live_nodes().count()).await
    }

    async fn write(&self, changes: Vec<(String, String)>) -> Result<()> {
        let write = |chitchat: &mut chitchat::Chitchat| {
            for (key, value) in &changes {
                chitchat.self_node_state().set(key, value);
            }
        };
        self.handle.with_chitchat(write).await;
        Ok(())
    }

    async fn has(&self, key: &str, value: &str) -> bool {
        let has = |chitchat: &mut chitchat::Chitchat| {
            chitchat.node_states().values().any(|state| state.get(key) == Some(value))
        };
        self.handle.with_chitchat(has).await
    }

    async fn count(&self) -> usize {
        let count = |chitchat: &mut chitchat::Chitchat| {
            chitchat.node_states().values().map(chitchat::NodeState::num_key_values).sum()
        };
        self.handle.with_chitchat(count).await
    }

    async fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}
