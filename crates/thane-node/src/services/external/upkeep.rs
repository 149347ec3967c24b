//! Background work for external services: copies for earlier releases, and obsolete removals.

use std::time::Duration;

use thane_core::{CommandError, Status};

use super::ExternalServices;
use crate::compat::v0_1_0::{Holder, Peers, TURN};
use crate::kv::WriteError;

/// Minimum time between two passes, so that a burst of changes needs few of them.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum time between two passes while there are external services. A member may restart with a
/// different release without causing an event.
const INTERVAL: Duration = Duration::from_secs(10);

impl ExternalServices {
    /// Does this member's share of the background work, until the node stops. It sleeps while the
    /// cluster has no external services.
    ///
    /// If this is not running, members on earlier releases may not see external services, and this
    /// member's services stay deregistered if it fails a second time.
    pub async fn run_upkeep(self) {
        let catalog = self.services.catalog();
        let mut holder = Holder::default();
        let mut last_error = None;
        let work = async {
            loop {
                if catalog.read().external().is_empty() {
                    catalog.upkeep_needed().await;
                }
                let is_loaded = self.loaded().await.is_ok();
                let error = if is_loaded {
                    self.pass(&mut holder).await.err()
                } else {
                    None
                };
                if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                    tracing::warn!(target: "thane::serf", kind = "external_upkeep", "earlier releases may see outdated external services: {error}");
                }
                last_error = error;
                tokio::time::sleep(PAUSE).await;
                let wait = if holder.is_waiting || !is_loaded {
                    TURN
                } else {
                    INTERVAL
                };
                _ = tokio::time::timeout(wait, catalog.upkeep_needed()).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.node().stopped() => {}
            () = work => {}
        }
    }

    async fn pass(&self, holder: &mut Holder) -> Result<(), WriteError> {
        let node = self.node();
        let own = self.node().name();
        let peers = node
            .read(|core| Peers::new(&core.config().name, core.member_capabilities()))
            .await;
        let peers = peers.ok_or(CommandError::Stopped)?;

        let changes = holder.review(&self.services.catalog().read(), own, &peers, node.now());
        let mut result = Ok(());
        for changes in changes {
            // A node that is too large must not hold up the others.
            result = result.and(self.write_copies(changes).await.map(drop));
        }

        // Members on earlier releases cannot clean up their own removals.
        let revived = peers
            .earlier
            .iter()
            .filter(|(_, status)| peers.rank == 0 && **status == Status::Alive);
        let owners: Vec<_> = revived.map(|(name, _)| &**name).chain([own]).collect();
        let settled = self.change(|plan| {
            for owner in owners {
                plan.settle_removals(owner);
            }
            if peers.rank == 0 && !peers.earlier.is_empty() {
                plan.hand_back();
            }
            Ok::<_, WriteError>(())
        });
        result.and(settled.await)
    }
}
