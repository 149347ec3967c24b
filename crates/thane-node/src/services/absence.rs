//! Limits on what a contact may report to other cells after it has lost most members of its own
//! cell.
//!
//! The contact cannot tell whether those members have failed, or are serving clients on the other
//! side of a partition. The instances that it still sees are real, but finding no instance does not
//! prove that there is none.

use std::time::Duration;

use crate::Freshness;
use crate::cells::{CUT_OFF, Cells};

/// After this time, the lost members count as gone, so that a cell that has really shrunk becomes
/// available again.
const OUTAGE_MAX: Duration = Duration::from_secs(300);

impl Cells {
    /// Checks that this node may tell another cell that a service has no instances. If a
    /// [handler](Cells::serve) returns the error unchanged, the caller tries another contact, so
    /// use it only for requests that change nothing.
    ///
    /// # Errors
    /// If this node has lost most of its cell within the last five minutes.
    pub async fn confirm_absence(&self) -> Result<(), String> {
        let freshness = self.node.services().catalog().freshness();
        if matches!(freshness, Freshness::Stale { age } if age < OUTAGE_MAX)
            && self.has_lost_majority().await
        {
            return Err(format!("{} {CUT_OFF}", self.node.name()));
        }
        Ok(())
    }

    async fn has_lost_majority(&self) -> bool {
        let has_lost = self
            .node
            .read(|core| core.stats().failed - core.inherited_failures().len() > core.stats().live);
        has_lost.await.unwrap_or(true)
    }
}
