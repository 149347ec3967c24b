//! The smoothed round-trip time of a link, as in RFC 6298.

use std::time::Duration;

#[derive(Debug, Clone, Copy)]
pub(in crate::layers::cells) struct RoundTrip {
    smoothed: Duration,
    variation: Duration,
    /// Whether the estimate still comes from connection setup, which the first real sample
    /// replaces.
    is_guess: bool,
}

impl RoundTrip {
    pub(in crate::layers::cells) fn guess(round_trip: Duration) -> Self {
        Self {
            smoothed: round_trip,
            variation: round_trip / 2,
            is_guess: true,
        }
    }

    pub(in crate::layers::cells) fn add(&mut self, sample: Duration) {
        if self.is_guess {
            *self = Self {
                is_guess: false,
                ..Self::guess(sample)
            };
        } else {
            self.variation = (self.variation * 3 + self.smoothed.abs_diff(sample)) / 4;
            self.smoothed = (self.smoothed * 7 + sample) / 8;
        }
    }

    pub(in crate::layers::cells) fn smoothed(self) -> Duration {
        self.smoothed
    }

    /// The time after which a reply is overdue. It allows for one retransmission by TCP.
    pub(in crate::layers::cells) fn timeout(self) -> Duration {
        self.smoothed + (self.variation * 4).max(self.smoothed * 2)
    }
}
