//! Starts a node on a simulated machine.

use std::sync::Arc;

use super::Builder;
use crate::driver::events::Events;
use crate::error::StartError;
use crate::node::Node;
use crate::testing::Network;

impl Builder {
    /// Runs the node on an in-memory network instead of sockets: see [`testing`](crate::testing).
    /// Seeds are then the names of other nodes. The settings for addresses, DNS servers and a
    /// dedicated thread are ignored, so that a test can use the application's usual builder.
    pub fn test_network(mut self, network: &Network) -> Self {
        self.test_network = Some(network.clone());
        self
    }

    pub(super) async fn start_on(
        mut self,
        network: &Network,
    ) -> Result<(Node, Events), StartError> {
        let machine = network.boot(self.name.get_or_insert_with(|| "node".to_owned()));
        self.bind = Some(machine.addr.to_string());
        self.advertise = None;
        self.interface = None;
        self.host.machine = Some(Arc::clone(&machine));
        let (node, events) = self.start_here().await?;
        let inner = Arc::downgrade(&node.inner);
        // A node whose handles were all dropped stops on its own.
        machine.started(move || _ = inner.upgrade().map(|inner| inner.request_stop()));
        Ok((node, events))
    }
}
