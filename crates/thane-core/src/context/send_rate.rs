//! Rate limits for user events and queries. See `node/dissemination/rush.rs`.

use std::time::Duration;

use super::Context;
use super::queues::Queue;
use crate::api::output::CommandError;
use crate::util::formulas::retransmit_limit;
use crate::util::time::Time;

/// Time between rushes, as a fraction of the gossip interval.
pub(crate) const RUSH_GAP: f64 = 0.1;
/// Maximum number of this node's unsent messages, as a fraction (1/n) of the number of remembered
/// Lamport times.
const WAITING_SHARE: usize = 8;
/// The backlog of the event clock, as a fraction of the gossip interval, that counts as a burst in
/// which events may be lost.
const HURRY: f64 = 0.02;
/// The period after a rush in which late copies of old messages are expected, and are therefore not
/// reported. Serf members send the oldest messages last.
const LATE_COPIES: Duration = Duration::from_secs(60);

/// The load on the Lamport clocks for user events and queries.
#[derive(Debug, Default)]
pub(crate) struct SendRate {
    events: Pace,
    queries: Pace,
    /// When a queue was last seen to be backed up.
    pub(crate) crowded: Option<Time>,
}

/// A leaky bucket, represented as the time at which a Lamport clock's recent steps will have
/// drained.
#[derive(Debug, Default)]
struct Pace {
    busy_until: Time,
}

/// The rate limit of a Lamport clock: at most `steps` in `time`.
#[derive(Debug, Clone, Copy)]
struct Allowance {
    time: Duration,
    steps: u32,
}

impl Pace {
    /// Records that the clock advanced by `steps`.
    fn ran(&mut self, now: Time, steps: u64, allowance: Allowance) {
        let steps = u32::try_from(steps)
            .unwrap_or(u32::MAX)
            .min(allowance.steps.saturating_mul(2));
        let busy = self.busy_until.max(now)
            + allowance
                .time
                .mul_f64(f64::from(steps) / f64::from(allowance.steps));
        // A clock jump, such as when clusters merge, must not cause a long wait.
        self.busy_until = busy.min(now + 2 * allowance.time);
    }

    /// Returns how long to wait before the clock may advance again, which may be zero.
    fn wait(&self, now: Time, allowance: Allowance) -> Duration {
        self.busy_until.since(now).saturating_sub(allowance.time)
    }
}

impl Context {
    fn allowance(&self, remembered: usize) -> Allowance {
        // Each tenfold increase in cluster size takes one more round.
        let rounds = retransmit_limit(1, self.table.with_status()).max(1);
        let steps = u32::try_from(remembered / 2).unwrap_or(u32::MAX).max(1);
        Allowance {
            time: self.config.gossip_interval * rounds,
            steps,
        }
    }

    /// Checks whether this node may send another message now.
    pub(crate) fn may_send(&mut self, queue: Queue) -> Result<(), CommandError> {
        self.wait_to_send(queue)
            .inspect_err(|_not_yet| self.counters.messages_put_off += 1)
    }

    /// Makes the application wait until a member confirms an earlier event.
    pub(crate) fn put_off_event(&mut self) -> CommandError {
        self.counters.messages_put_off += 1;
        CommandError::NotYet {
            what: "user events",
            retry_after: self.config.gossip_interval.mul_f64(RUSH_GAP),
        }
    }

    fn wait_to_send(&mut self, queue: Queue) -> Result<(), CommandError> {
        let (what, waiting, remembered, pace) = match queue {
            Queue::Queries => (
                "queries",
                self.queries.ours(),
                self.config.query_buffer_size,
                &self.send_rate.queries,
            ),
            _ => (
                "user events",
                self.events.ours(),
                self.config.event_buffer_size,
                &self.send_rate.events,
            ),
        };
        if self.config.gossip_interval.is_zero() || !self.detector_has_peers() {
            return Ok(());
        }
        // Nothing leaves this node meanwhile, and the events are paced once a member responds.
        if queue == Queue::Events && self.reaches_nobody() {
            return Ok(());
        }
        let mut retry_after = pace.wait(self.now, self.allowance(remembered));
        let is_queue_full = waiting >= (remembered / WAITING_SHARE).max(1);
        let awaits_receipts = queue == Queue::Events && self.receipts.is_window_full();
        let awaits_line = queue == Queue::Events && self.is_event_backlog_full();
        if awaits_line {
            // Regular rounds repeat each event, so only rushes keep up with an application that waits.
            self.send_rate.crowded = Some(self.now);
        }
        if is_queue_full || awaits_receipts || awaits_line {
            retry_after = retry_after.max(self.config.gossip_interval.mul_f64(RUSH_GAP));
        }
        if retry_after.is_zero() {
            Ok(())
        } else {
            Err(CommandError::NotYet { what, retry_after })
        }
    }

    /// The number of this node's user events that it is still sending.
    pub(crate) fn events_being_sent(&self) -> usize {
        if self.config.gossip_interval.is_zero() || !self.detector_has_peers() {
            return 0;
        }
        self.events.ours().max(self.receipts.unconfirmed())
    }

    /// The number of user events that this node may still send again. Most events without a receipt are
    /// in the gossip queue too, so the two counts are not added.
    pub(crate) fn queued_events(&self) -> usize {
        self.events.len().max(self.receipts.unconfirmed())
    }

    /// Records that the event clock or the query clock advanced.
    pub(crate) fn clock_ran(&mut self, queue: Queue, steps: u64) {
        if steps == 0 {
            return;
        }
        if queue == Queue::Queries {
            self.send_rate.queries.ran(
                self.now,
                steps,
                self.allowance(self.config.query_buffer_size),
            );
        } else {
            self.send_rate.events.ran(
                self.now,
                steps,
                self.allowance(self.config.event_buffer_size),
            );
        }
    }

    /// Returns whether a burst has recently passed. An old message is then a late copy, rather than
    /// a sign of a clock that was rolled back.
    pub(crate) fn expects_late_copies(&self) -> bool {
        self.send_rate
            .crowded
            .is_some_and(|needed| self.now.since(needed) < LATE_COPIES)
    }

    /// Returns whether user events are arriving so fast that some may be lost.
    pub(crate) fn hurries(&self) -> bool {
        let busy = self.send_rate.events.busy_until.since(self.now);
        busy >= self.config.gossip_interval.mul_f64(HURRY) && self.detector_has_peers()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_may_advance_in_a_burst_and_is_then_rate_limited() {
        let allowance = Allowance {
            time: Duration::from_millis(200),
            steps: 100,
        };
        let at = |millis| Time::ZERO + Duration::from_millis(millis);
        let mut pace = Pace::default();
        pace.ran(at(1000), 100, allowance);
        assert_eq!(pace.wait(at(1000), allowance), Duration::ZERO);
        pace.ran(at(1000), 10, allowance);
        assert_eq!(pace.wait(at(1000), allowance), Duration::from_millis(20));
        assert_eq!(pace.wait(at(1020), allowance), Duration::ZERO);
        // A clock jump must not cause a long wait.
        pace.ran(at(1020), u64::MAX, allowance);
        assert_eq!(pace.wait(at(1020), allowance), Duration::from_millis(200));
        assert_eq!(pace.wait(at(9000), allowance), Duration::ZERO);
    }
}
