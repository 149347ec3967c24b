//! Decides how long to wait for an upstream server before the next one is queried.
//!
//! The configured order matters, because only the first server may know the private zones. No server
//! is ever skipped. One that has responded to nothing at all counts as silent, which shortens its head
//! start, and any response ends that.

use std::time::{Duration, Instant};

/// A server is silent once it has ignored this many consecutive queries for [`SILENCE_MIN`]. A busy
/// agent then moves on before the waiting queries have used up all places.
const IGNORED_MIN: u32 = 64;
/// More than the round trip to any sensible resolver.
const SILENCE_MIN: Duration = Duration::from_millis(250);
/// With this many, it is silent regardless of the time. That is half of the places.
const IGNORED_MAX: u32 = 256;
/// How long to wait for a server that is not silent. (Consul: `recursor_timeout`.)
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum head start of a silent server that may only have lost a few queries. It is enough for
/// a server on another continent.
const HEAD_START: Duration = Duration::from_millis(500);
/// After this many ignored queries, the server is probably down, and gets only twice the time of its
/// last response.
const DOWN_AFTER: u32 = 8;
/// The limits of that time. The upper one keeps a busy agent from running out of places.
const BRIEF_MIN: Duration = Duration::from_millis(10);
const BRIEF_MAX: Duration = Duration::from_millis(250);
/// The assumed response time of a server that has never responded.
const USUAL_RESPONSE_TIME: Duration = Duration::from_millis(25);
/// One query in this time still gets the longer head start, in case the server has become slower.
const PATIENCE_INTERVAL: Duration = Duration::from_secs(5);
/// One query in this time stays open after its head start, so that a late response shows that the
/// server is back. Each takes a socket for up to [`QUERY_TIMEOUT`].
const LISTENING_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Default)]
pub(crate) struct Health {
    /// When the first query since the last response was sent.
    ignored_since: Option<Instant>,
    ignored: u32,
    /// When one of those queries last failed or timed out.
    failed: Option<Instant>,
    /// When a query last got the longer head start.
    was_patient: Option<Instant>,
    /// When a query last stayed open after its head start.
    has_listened: Option<Instant>,
    response_time: Option<Duration>,
}

impl Health {
    pub(super) fn sent(&mut self, now: Instant) {
        self.ignored_since.get_or_insert(now);
        self.ignored = self.ignored.saturating_add(1);
    }

    pub(super) fn responded(&mut self, after: Duration) {
        *self = Self {
            response_time: Some(after),
            ..Self::default()
        };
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

    /// Returns whether to keep listening for the response to a query whose head start is over.
    pub(super) fn take_listener(&mut self, now: Instant) -> bool {
        self.has_listened
            .take_if(|at| now - *at >= LISTENING_INTERVAL);
        let is_due = self.has_listened.is_none();
        self.has_listened.get_or_insert(now);
        is_due
    }

    /// Returns the head start for the next query.
    pub(super) fn take_head_start(&mut self, now: Instant) -> Duration {
        if !self.is_silent(now) {
            return QUERY_TIMEOUT;
        }
        let needed = 2 * self.response_time.unwrap_or(USUAL_RESPONSE_TIME);
        let is_recent = |at: Instant| now - at < PATIENCE_INTERVAL;
        if self.ignored >= DOWN_AFTER && self.was_patient.is_some_and(is_recent) {
            return needed.clamp(BRIEF_MIN, BRIEF_MAX);
        }
        self.was_patient = Some(now);
        needed.clamp(HEAD_START, QUERY_TIMEOUT)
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
        health.responded(SECOND / 25);
        health.sent(start + SECOND);
        health.query_failed(start, start + 2 * SECOND);
        assert!(!health.is_silent(start + 2 * SECOND));

        let now = start + 3 * SECOND;
        health.query_failed(start + SECOND, now);
        assert!(health.is_silent(now));
        health.responded(SECOND / 25);
        assert_eq!(health.take_head_start(now), QUERY_TIMEOUT);
    }

    #[test]
    fn a_head_start_shrinks_but_outlasts_the_last_response() {
        let now = Instant::now();
        let mut health = Health::default();
        health.responded(SECOND / 25);
        let mut ignore = |now| {
            let head_start = health.take_head_start(now);
            health.sent(now);
            health.query_failed(now, now);
            head_start
        };
        assert_eq!(ignore(now), QUERY_TIMEOUT);
        (1..DOWN_AFTER).for_each(|_| assert_eq!(ignore(now), HEAD_START));
        let later = now + PATIENCE_INTERVAL;
        let brief = 2 * SECOND / 25;
        assert_eq!([now, later, later].map(ignore), [brief, HEAD_START, brief]);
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
