//! The timeout for a transfer of any length.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// Minimum average rate of a transfer. Without it, an occasional byte would hold a connection
/// forever.
const BYTES_PER_SECOND_MIN: u32 = 1024;

/// A time budget for waiting on a client. Waiting drains the budget, and transferring bytes refills
/// it.
#[derive(Debug)]
pub(super) struct StallBudget {
    stall_max: Duration,
    left: Duration,
    /// Exists only during a wait, so a client that keeps up needs no timer.
    timer: Option<Pin<Box<Sleep>>>,
}

impl StallBudget {
    pub(super) const fn new(stall_max: Duration) -> Self {
        Self {
            stall_max,
            left: stall_max,
            timer: None,
        }
    }

    pub(super) const fn is_waiting(&self) -> bool {
        self.timer.is_some()
    }

    /// Starts or continues a wait. Ready once the budget is spent.
    pub(super) fn poll_exhausted(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.timer
            .get_or_insert_with(|| Box::pin(sleep(self.left)))
            .as_mut()
            .poll(context)
    }

    /// Ends the current wait, and credits the bytes that were transferred.
    pub(super) fn progress(&mut self, bytes: usize) {
        if let Some(timer) = self.timer.take() {
            self.left = timer.deadline().saturating_duration_since(Instant::now());
        }
        if self.left < self.stall_max {
            let earned = Duration::from_secs(bytes as u64) / BYTES_PER_SECOND_MIN;
            self.left = (self.left + earned).min(self.stall_max);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_transfer_ends_only_if_it_stalls_or_trickles() {
        const STEPS: usize = 100;
        for (name, pause_seconds, bytes, steps_completed) in [
            ("slow but steady", 20, 20 << 10, STEPS),
            ("stalled", 31, 1 << 20, 0),
            ("trickling", 9, 1, 3),
        ] {
            let mut budget = StallBudget::new(Duration::from_secs(30));
            let mut steps = 0;
            while steps < STEPS {
                tokio::select! {
                    () = poll_fn(|context| budget.poll_exhausted(context)) => break,
                    () = sleep(Duration::from_secs(pause_seconds)) => budget.progress(bytes),
                }
                steps += 1;
            }
            assert_eq!(steps, steps_completed, "{name}");
        }
    }
}
