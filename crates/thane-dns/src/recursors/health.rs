//! Decides whether an upstream server has stopped responding.
//!
//! The configured order matters, because only the first server may know the private zones. One slow
//! lookup must therefore not send others to the next server. A server counts as silent only if it has
//! responded to nothing at all, and any response ends that.

use std::time::{Duration, Instant};

/// A server is silent once it has ignored this many consecutive queries for [`SILENCE_MIN`]. A busy
/// agent then moves on before the waiting queries have used up all places.
const IGNORED_MIN: u32 = 64;
/// More than the round trip to any sensible resolver.
const SILENCE_MIN: Duration = Duration::from_millis(250);
/// With this many, it is silent regardless of the time. That is half of the places.
const IGNORED_MAX: u32 = 256;
/// Minimum time between two probes of a silent server.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default)]
pub(crate) struct Health {
    /// When the first query since the last response was sent.
    ignored_since: Option<Instant>,
    ignored: u32,
    /// When one of those queries last failed or timed out.
    failed: Option<Instant>,
    probed: Option<Instant>,
}

impl Health {
    pub(super) fn sent(&mut self, now: Instant) {
        self.ignored_since.get_or_insert(now);
        self.ignored = self.ignored.saturating_add(1);
    }

    pub(super) fn responded(&mut self) {
        *self = Self::default();
    }

    /// Records the failure of a query that was sent at this time.
    pub(super) fn query_failed(&mut self, sent: Instant, now: Instant) {
        // If the server has responded to another query since, only this name is slow.
        if self.ignored_since.is_some_and(|since| since <= sent) {
            self.failed = Some(now);
        }
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        let silence = self
            .ignored_since
            .map_or(Duration::ZERO, |since| now - since);
        let ignored_max = if silence >= SILENCE_MIN {
            IGNORED_MIN
        } else {
            IGNORED_MAX
        };
        self.failed.is_some() || self.ignored >= ignored_max
    }

    /// Whether a query has failed within this time, with no response since.
    pub(crate) fn has_failed_within(&self, span: Duration, now: Instant) -> bool {
        self.failed.is_some_and(|at| now - at < span)
    }

    /// Whether to send a probe now. Only lookups ask, so an idle agent sends none.
    pub(super) fn take_probe(&mut self, now: Instant) -> bool {
        let is_due = self.is_silent(now) && self.probed.is_none_or(|at| now - at >= PROBE_INTERVAL);
        if is_due {
            self.probed = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_slow_name_does_not_silence_a_server_that_responds_to_others() {
        let start = Instant::now();
        let mut health = Health::default();
        health.sent(start);
        health.sent(start);
        health.responded();
        health.sent(start + SECOND);
        health.query_failed(start, start + 2 * SECOND);
        assert!(!health.is_silent(start + 2 * SECOND));

        let now = start + 3 * SECOND;
        health.query_failed(start + SECOND, now);
        assert!(health.is_silent(now));
        assert_eq!(
            [now, now, now + SECOND].map(|at| health.take_probe(at)),
            [true, false, true]
        );
        health.responded();
        assert!(!health.is_silent(now) && !health.take_probe(now + 9 * SECOND));
    }

    #[test]
    fn a_busy_agent_does_not_wait_for_a_timeout() {
        let start = Instant::now();
        let mut health = Health::default();
        (0..IGNORED_MIN).for_each(|_| health.sent(start));
        assert!(!health.is_silent(start), "a burst is still on its way");
        assert!(health.is_silent(start + SILENCE_MIN));
        (IGNORED_MIN..IGNORED_MAX).for_each(|_| health.sent(start));
        assert!(health.is_silent(start));
    }
}
