//! Decides whether a batch waits for the callers of the previous batch.
//!
//! Callers that write in a loop return just after their responses. If the next batch left without
//! them, they would split into two groups that take turns, and each write would take two round
//! trips. The wait ends as soon as they are back, so a single caller never waits. If they do not
//! return, later batches stop waiting for a while.
//!
//! Each member does this for its local callers, and the leader does it for the members.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// Maximum time from the responses to one batch until the next batch stops waiting.
const WAIT_MAX: Duration = Duration::from_millis(1);
/// Maximum number of callers to wait for. Larger batches gain more from overlapping with the
/// callers' work.
const CALLERS_MAX: usize = 64;
/// Maximum number of batches that leave immediately after a futile wait.
const SKIPPED_MAX: u32 = 255;

/// The outcome of recent waits, and the wait of the next batch.
#[derive(Debug, Default)]
pub struct Batching {
    /// The number of proposals that the next batch waits for, and until when.
    expected: Option<(usize, Instant)>,
    to_skip: u32,
    /// The number of batches to skip after the next futile wait.
    penalty: u32,
}

impl Batching {
    /// Whether the next batch would wait for this many callers.
    pub const fn waits_for(&self, callers: usize) -> bool {
        self.to_skip == 0 && callers <= CALLERS_MAX
    }

    /// Records that `callers` have just received their responses, while `queued` other proposals
    /// were waiting.
    pub fn responded(&mut self, callers: usize, queued: usize, now: Instant) {
        self.expected = self
            .waits_for(callers)
            .then_some((callers + queued, now + WAIT_MAX));
        self.to_skip = self.to_skip.saturating_sub(1);
    }

    /// Returns until when a batch of this size waits for another proposal.
    fn deadline(&self, size: usize) -> Option<Instant> {
        self.expected
            .filter(|(expected, _)| size < *expected)
            .map(|(_, deadline)| deadline)
    }

    /// Returns another proposal for a batch of this size, or `None` if the batch should leave. It
    /// waits at least until `due`.
    pub async fn next<T>(
        &self,
        queue: &mut mpsc::Receiver<T>,
        size: usize,
        due: Option<Instant>,
    ) -> Option<T> {
        match (queue.try_recv(), self.deadline(size).max(due)) {
            (Err(_), Some(until)) if Instant::now() < until => {
                timeout_at(until, queue.recv()).await.ok()?
            }
            (queued, _) => queued.ok(),
        }
    }

    /// Records that a batch of this size has left.
    pub fn sent(&mut self, size: usize) {
        match self.expected.take() {
            Some((expected, _)) if size < expected => {
                self.to_skip = self.penalty;
                self.penalty = SKIPPED_MAX.min(2 * self.penalty + 1);
            }
            Some((2.., _)) => self.penalty = self.penalty * 3 / 4,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_waits_only_until_the_previous_callers_are_back() {
        let mut batching = Batching::default();
        let now = Instant::now();
        batching.responded(1, 0, now);
        assert_eq!(batching.deadline(1), None);
        batching.responded(3, 2, now);
        assert_eq!(
            (batching.deadline(4), batching.deadline(5)),
            (Some(now + WAIT_MAX), None)
        );
    }

    #[test]
    fn callers_that_never_return_delay_few_batches() {
        let mut batching = Batching::default();
        let now = Instant::now();
        let waits = (0..10_000).filter(|_| {
            batching.responded(3, 3, now);
            let waits = batching.deadline(3).is_some();
            batching.sent(3);
            waits
        });
        assert!(waits.count() < 50);
    }
}
