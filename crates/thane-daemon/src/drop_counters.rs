//! Counters of what this process has dropped because a receiver was too slow, for `thane doctor`. They are global
//! because a process has only one agent, and the code paths that drop share no other state.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Minimum interval between log lines about a slow receiver, so that a hung receiver costs one line per minute.
pub(crate) const NOTICE_INTERVAL: Duration = Duration::from_secs(60);

/// Events that did not fit into a handler's lane.
pub(crate) static HANDLER_EVENTS: Loss = Loss(AtomicU64::new(0));

/// Stream and monitor records that an RPC client did not read in time.
pub(crate) static RPC_RECORDS: Loss = Loss(AtomicU64::new(0));

/// Lines of the audit log that did not fit into its queue, or could not be written.
pub(crate) static AUDIT_LINES: Loss = Loss(AtomicU64::new(0));

/// A monotonic counter.
#[derive(Debug)]
pub(crate) struct Loss(AtomicU64);

impl Loss {
    /// Counts a loss.
    pub(crate) fn count(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of losses.
    pub(crate) fn total(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Allows one log line per [`NOTICE_INTERVAL`].
#[derive(Debug, Default)]
pub(crate) struct NoticeLimit {
    last: Option<Instant>,
}

impl NoticeLimit {
    /// Whether a line may be written at `now`; if so, it counts as written.
    pub(crate) fn is_due(&mut self, now: Instant) -> bool {
        let is_due = self.last.is_none_or(|last| now.saturating_duration_since(last) >= NOTICE_INTERVAL);
        if is_due {
            self.last = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_of_losses_costs_sixty_lines() {
        let (mut limit, start) = (NoticeLimit::default(), Instant::now());
        let lines = (0..360_000).filter(|&tick| limit.is_due(start + Duration::from_millis(10) * tick));
        assert_eq!(lines.count(), 60);
    }
}
