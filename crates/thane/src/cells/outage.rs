//! Limits on what a contact may report to other cells after it has lost most members of its own cell.
//!
//! The contact cannot tell whether those members have failed, or are serving clients on the other side of a partition.
//! The instances that it still sees are real, but finding no instance does not prove that there is none.

use std::time::Duration;

use super::{CallError, Cells};
use crate::Freshness;

/// After this time, the lost members count as gone, so that a cell that has really shrunk becomes available again.
const DOUBT_MAX: Duration = Duration::from_secs(300);
/// The end of the error with which a contact declines a request.
const CUT_OFF: &str =
    "has recently lost most of its cell, and cannot tell whether the service has instances there";

impl Cells {
    /// Checks that this node may tell another cell that a service has no instances. If a [handler](Cells::serve)
    /// returns the error unchanged, the caller tries another contact, so use it only for requests that change nothing.
    ///
    /// # Errors
    /// If this node has lost most of its cell within the last five minutes.
    pub async fn confirm_absence(&self) -> Result<(), String> {
        let freshness = self.node.services().catalog().freshness();
        if matches!(freshness, Freshness::Stale { age } if age < DOUBT_MAX) && self.has_lost_majority().await
        {
            return Err(format!("{} {CUT_OFF}", self.node.name()));
        }
        Ok(())
    }

    async fn has_lost_majority(&self) -> bool {
        let stats = self.node.read(thane_core::Node::stats).await;
        stats.is_none_or(|stats| stats.failed > stats.live)
    }
}

/// Whether a contact declined a request because it has lost most of its cell.
pub(crate) fn is_cut_off(reason: &str) -> bool {
    reason.ends_with(CUT_OFF)
}

/// Converts a handler's error. A request that was declined may be sent to another contact.
pub(super) fn call_error(reason: String) -> CallError {
    if is_cut_off(&reason) { CallError::Unreached(reason) } else { CallError::Failed(reason) }
}
