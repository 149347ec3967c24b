//! The expiry of TTL checks, in the form that survives a restart.
//!
//! A running agent measures TTLs on its monotonic clock. For the next process, it saves a
//! wall-clock time that is slightly later than the true expiry, so that frequent reports do not
//! each need a write.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use thane::milliseconds;

/// Minimum time by which a saved expiry is rounded up.
const MARGIN_MIN: Duration = Duration::from_secs(1);
/// Maximum time by which a saved expiry is rounded up.
const MARGIN_MAX: Duration = Duration::from_secs(60);

/// Maximum time that an application gets to report again after a short downtime of its agent.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// How often an agent records that it is running, while a TTL could expire in a short downtime.
pub(crate) const UPTIME_INTERVAL: Duration = Duration::from_secs(5);
/// How long after that record a restart earns the grace. This covers 30 s of downtime.
pub(super) const DOWNTIME_MAX: Duration = Duration::from_secs(35);

/// The Unix time in milliseconds by which a TTL will have expired, unless another report arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Expiry(u64);

impl Expiry {
    /// The expiry to save for a TTL that starts now.
    pub(super) fn new(ttl: Duration, now: SystemTime) -> Self {
        Self::after(
            ttl.saturating_add((ttl / 10).clamp(MARGIN_MIN, MARGIN_MAX)),
            now,
        )
    }

    pub(super) fn after(span: Duration, now: SystemTime) -> Self {
        let unix = now
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .saturating_add(span);
        Self(milliseconds(unix))
    }

    /// Whether this expiry is still accurate for a TTL that starts now. If the clock has been set
    /// back, the expiry is too late.
    pub(super) fn covers(self, ttl: Duration, now: SystemTime) -> bool {
        (Self::after(ttl, now)..=Self::new(ttl, now)).contains(&self)
    }

    pub(super) fn elapsed(self, now: SystemTime) -> Duration {
        Duration::from_millis(Self::after(Duration::ZERO, now).0.saturating_sub(self.0))
    }

    pub(super) fn remaining(self, now: SystemTime) -> Duration {
        Duration::from_millis(self.0.saturating_sub(Self::after(Duration::ZERO, now).0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_saved_expiry_covers_the_reports_of_a_tenth_of_the_ttl() {
        let ttl = Duration::from_secs(100);
        let at = |second| UNIX_EPOCH + Duration::from_secs(second);
        let saved = Expiry::new(ttl, at(1000));
        let covered = [999, 1000, 1010, 1011].map(|second| saved.covers(ttl, at(second)));
        assert_eq!(covered, [false, true, true, false]);
        assert_eq!(
            [1050, 2000].map(|second| saved.remaining(at(second)).as_secs()),
            [60, 0]
        );
    }
}
