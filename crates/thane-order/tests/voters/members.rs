//! Members with voters on a test network.

use std::time::Duration;

use thane::Node;
use thane::testing::Network;
use thane_order::Raft;
use thane_order::internal::{RunningVoter, start_voter};
use thane_storage::DataDir;
use thane_test_support::poll_async;

pub(crate) const PATIENCE: Duration = Duration::from_secs(40);

/// Waits until the condition holds, which must take less than [`PATIENCE`] on the paused clock.
pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let outcome = poll_async(PATIENCE, async || holds().await.then_some(()).ok_or(())).await;
    assert!(outcome.is_ok(), "timed out waiting for {what}");
}

pub(crate) struct Member {
    pub node: Node,
    pub order: RunningVoter,
}

impl Member {
    pub(crate) async fn start(
        net: &Network,
        name: &str,
        settings: &Raft,
        seed: Option<&Node>,
    ) -> Self {
        let storage = DataDir::open(net.data_dir(name)).unwrap();
        let builder = Node::builder().name(name).test_network(net).topics(true);
        let node = builder.storage(storage).start().await.unwrap();
        if let Some(seed) = seed {
            node.join(seed.local_addr()).await.unwrap();
        }
        let order = start_voter(settings.clone().data_dir(net.data_dir(name)), &node).unwrap();
        Self { node, order }
    }

    /// Stops the member without leaving the cluster, as in a crash.
    pub(crate) async fn stop(self) {
        self.node.shutdown().await;
        self.order.stop().await;
    }
}

pub(crate) async fn three(net: &Network, settings: &Raft) -> [Member; 3] {
    let a = Member::start(net, "a", settings, None).await;
    let b = Member::start(net, "b", settings, Some(&a.node)).await;
    let c = Member::start(net, "c", settings, Some(&a.node)).await;
    [a, b, c]
}
