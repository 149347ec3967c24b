//! Tracks check failures, so that a brief failure is noticed even if the check has recovered since.

use std::collections::BTreeMap;

use thane::services::Health;
use tokio::sync::watch;

/// A point in the history of a registry's check failures. The default is the start of the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct FailureMark(u64);

#[derive(Debug, Default)]
pub(super) struct Failures {
    latest: watch::Sender<FailureMark>,
    /// For each check that is not critical, the mark at which it recovered or was registered.
    healthy_since: BTreeMap<String, FailureMark>,
}

impl Failures {
    pub(super) fn subscribe(&self) -> watch::Receiver<FailureMark> {
        self.latest.subscribe()
    }

    /// Records the state of a check. A removed check counts as critical.
    pub(super) fn record(&mut self, id: &str, health: Health) {
        if health == Health::Critical {
            if self.healthy_since.remove(id).is_some() {
                self.latest.send_modify(|mark| mark.0 += 1);
            }
        } else if !self.healthy_since.contains_key(id) {
            self.healthy_since
                .insert(id.to_owned(), *self.latest.borrow());
        }
    }

    pub(super) fn has_failed_since(&self, id: &str, mark: FailureMark) -> bool {
        self.healthy_since.get(id).is_none_or(|since| *since > mark)
    }
}
