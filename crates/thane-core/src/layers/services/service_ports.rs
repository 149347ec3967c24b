//! Tells a blocked gossip port from a dead zone: a node that is cut off connects to the service
//! ports of a few lost instances. Records are opaque here, so the catalog's reader makes the
//! connections.

use std::time::Duration;

use super::Services;
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Maximum time that lookups stay unchanged while the first result is outstanding.
const RESULT_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum time between two tests, in seconds. A larger side waits a second for each member.
const INTERVAL_SECONDS_MIN: usize = 30;

/// The result of the test that [`Doubts`](super::Doubts) has requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortTestResult {
    /// The lost instances accept connections.
    Open,
    /// They do not, or they were not tested.
    Closed,
}

impl Services {
    pub(super) fn ports_tested(&mut self, cx: &mut LayerContext<'_>, result: PortTestResult) {
        self.with(cx, |replica, cx, contents| {
            if let Some(tests) = &mut replica.outage.port_tests {
                tests.result = Some(result);
            }
            replica.review_outage(cx, contents);
        });
    }
}

/// The tests of one outage.
#[derive(Debug)]
pub(super) struct PortTests {
    /// When the latest test was requested.
    pub(super) requested: Time,
    /// When this node was last found to be cut off.
    pub(super) last_needed: Time,
    pub(super) result: Option<PortTestResult>,
}

impl PortTests {
    pub(super) fn new(now: Time) -> Self {
        Self {
            requested: now,
            last_needed: now,
            result: None,
        }
    }

    /// Records that this node is still cut off, on a side with this many members.
    pub(super) fn renew(&mut self, now: Time, members: usize) {
        self.last_needed = now;
        let age = now.since(self.requested);
        if age >= RESULT_TIMEOUT {
            self.result.get_or_insert(PortTestResult::Closed);
        }
        if age.as_secs() >= members.max(INTERVAL_SECONDS_MIN) as u64 {
            self.requested = now;
        }
    }
}
