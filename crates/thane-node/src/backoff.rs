//! Exponential backoff.

use std::time::Duration;

/// A delay that doubles up to a maximum.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    delay: Duration,
    min: Duration,
    max: Duration,
}

impl Backoff {
    /// Creates a backoff whose first delay is `min`.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self {
            delay: min,
            min,
            max,
        }
    }

    /// The current delay.
    pub const fn delay(&self) -> Duration {
        self.delay
    }

    /// Returns the current delay, and doubles it for the next attempt.
    pub fn advance(&mut self) -> Duration {
        let doubled = self.delay.saturating_mul(2).min(self.max);
        std::mem::replace(&mut self.delay, doubled)
    }

    /// Returns to the first delay.
    pub const fn reset(&mut self) {
        self.delay = self.min;
    }
}
