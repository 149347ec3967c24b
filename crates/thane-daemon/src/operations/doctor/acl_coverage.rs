//! Finds the agents that do not enforce ACLs although others do. Every agent has the cluster's
//! data, so one such agent is enough to expose all of it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thane::Node;
use thane::access::Enforcement;
use tokio::time::sleep;
use tracing::error;

/// The first pause between two looks at the members. It doubles up to [`POLL_MAX`].
const POLL_MIN: Duration = Duration::from_millis(250);
const POLL_MAX: Duration = Duration::from_secs(8);
/// The interval at which an open agent repeats its log line.
const REMINDER: Duration = Duration::from_secs(600);

/// Whether each live member enforces ACLs.
pub(super) struct Coverage(BTreeMap<Arc<str>, Enforcement>);

impl Coverage {
    /// Reads what the members announce.
    pub(super) async fn read(node: &Node) -> Self {
        Self(node.acl_enforcement().await)
    }

    pub(super) fn members(&self, wanted: Enforcement) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(move |(_, enforcement)| **enforcement == wanted)
            .map(|(name, _)| &**name)
    }

    pub(super) fn has(&self, wanted: Enforcement) -> bool {
        self.members(wanted).next().is_some()
    }
}

/// Logs an error for as long as other members enforce ACLs. Run it on an agent that does not
/// enforce them.
pub(crate) async fn warn_if_open(node: Node) {
    let mut pause = POLL_MIN;
    loop {
        sleep(pause).await;
        pause = POLL_MAX.min(pause * 2);
        let coverage = Coverage::read(&node).await;
        if let Some(other) = coverage.members(Enforcement::Enforced).next() {
            error!(
                target: "agent",
                "this agent does not enforce ACLs, although {other} does, so its clients can read \
                 and change the cluster's protected data; set acl = true and restart the agent"
            );
            pause = REMINDER;
        }
    }
}
