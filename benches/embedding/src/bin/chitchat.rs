//! Joins a cluster, and prints the number of live members whenever the list changes. Arguments:
//! `ADDRESS SEED`.

use std::time::Duration;

use chitchat::transport::UdpTransport;
use chitchat::{
    ChitchatConfig, ChitchatId, FailureDetectorConfig, ProtocolVersion, spawn_chitchat,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(args[1].clone(), 0, args[1].parse()?),
        cluster_id: "example".to_owned(),
        gossip_interval: Duration::from_millis(200),
        listen_addr: args[1].parse()?,
        seed_nodes: vec![args[2].clone()],
        failure_detector_config: FailureDetectorConfig::default(),
        marked_for_deletion_grace_period: Duration::from_secs(3600),
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    };
    let node = spawn_chitchat(config, Vec::new(), &UdpTransport).await?;
    let mut members = node.chitchat().lock().await.live_nodes_watcher();
    loop {
        members.changed().await?;
        println!("{} members", members.borrow().len());
    }
}
