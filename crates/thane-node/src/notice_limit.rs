//! Rate limiting for log lines about a fault that persists.

use std::time::{Duration, Instant};

/// Minimum time between two lines about the same fault.
pub const NOTICE_INTERVAL: Duration = Duration::from_secs(60);

/// Allows one log line per [`NOTICE_INTERVAL`].
#[derive(Debug, Default)]
pub struct NoticeLimit {
    last: Option<Instant>,
}

impl NoticeLimit {
    /// Whether a line may be written at `now`; if so, it counts as written.
    pub fn is_due(&mut self, now: Instant) -> bool {
        let is_due = self
            .last
            .is_none_or(|last| now.saturating_duration_since(last) >= NOTICE_INTERVAL);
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
        let mut limit = NoticeLimit::default();
        let start = Instant::now();
        let lines =
            (0..360_000).filter(|&tick| limit.is_due(start + Duration::from_millis(10) * tick));
        assert_eq!(lines.count(), 60);
    }
}
