//! Finds the agents that do not enforce ACLs although others do. Every agent has the cluster's
//! data, so one such agent is enough to expose all of it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thane::Node;
use thane::access::Enforcement;
use tokio::time::{Instant, sleep};
use tracing::error;

use super::survey::Survey;

/// The first pause between two looks at the members. It doubles up to [`POLL_MAX`].
const POLL_MIN: Duration = Duration::from_millis(250);
const POLL_MAX: Duration = Duration::from_secs(8);
/// The interval at which an open agent repeats its log line, or its survey of members that run an
/// earlier release.
const REMINDER: Duration = Duration::from_secs(600);

/// Whether each live member enforces ACLs.
pub(super) struct Coverage(BTreeMap<Arc<str>, Enforcement>);

impl Coverage {
    /// Reads what the members announce. `survey` fills in the members that run an earlier release.
    pub(super) async fn read(node: &Node, survey: &Survey) -> Self {
        let mut members = node.acl_enforcement().await;
        for (name, enforcement) in members
            .iter_mut()
            .filter(|(_, it)| **it == Enforcement::Unknown)
        {
            *enforcement = survey
                .acl
                .get(&**name)
                .copied()
                .unwrap_or(Enforcement::Unknown);
        }
        Self(members)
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
    let mut next_survey = Instant::now();
    loop {
        sleep(pause).await;
        pause = POLL_MAX.min(pause * 2);
        let mut coverage = Coverage::read(&node, &Survey::default()).await;
        let needs_survey =
            !coverage.has(Enforcement::Enforced) && coverage.has(Enforcement::Unknown);
        if needs_survey && Instant::now() >= next_survey {
            let survey = Survey::take(&node).await;
            next_survey = Instant::now()
                + if survey.acl.is_empty() {
                    POLL_MAX
                } else {
                    REMINDER
                };
            coverage = Coverage::read(&node, &survey).await;
        }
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
