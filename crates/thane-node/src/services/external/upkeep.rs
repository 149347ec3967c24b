//! Discards the deregistrations that were made for this member while it was failed.

use std::time::Duration;

use super::ExternalServices;
use crate::kv::WriteError;

/// Minimum time between two passes, so that a burst of changes needs few of them.
const PAUSE: Duration = Duration::from_millis(50);
/// The time until a pass that has failed is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl ExternalServices {
    /// Does this member's share of the background work, until the node stops. It sleeps while the
    /// cluster has no external services.
    ///
    /// If this is not running, this member's services stay deregistered if it fails a second time.
    pub async fn run_upkeep(self) {
        let catalog = self.services.catalog();
        let work = async {
            loop {
                if !catalog.read().external().is_empty()
                    && let Err(error) = self.settle_own_removals().await
                {
                    tracing::debug!(target: "thane::serf", kind = "external_upkeep", "cannot discard the deregistrations of this member yet: {error}");
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                tokio::time::sleep(PAUSE).await;
                catalog.upkeep_needed().await;
            }
        };
        tokio::select! {
            biased;
            _ = self.node().stopped() => {}
            () = work => {}
        }
    }

    async fn settle_own_removals(&self) -> Result<(), WriteError> {
        self.loaded().await?;
        self.change(|plan| {
            plan.settle_removals(self.node().name());
            Ok(())
        })
        .await
    }
}
