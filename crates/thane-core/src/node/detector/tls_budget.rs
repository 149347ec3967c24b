//! The budget for pings over TLS.
//!
//! A handshake is fifty times the size of a ping. On a full line, it would delay the next acks, which
//! would cause more handshakes.

use std::time::Duration;

use crate::util::time::Time;

/// The time in which a node earns one ping. At this rate, handshakes take a few percent of a line of
/// 64 kbit/s.
const INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of pings that a node can save, for members that fail together.
const BURST: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct TlsBudget {
    /// When the budget will be complete again.
    full_at: Time,
}

impl TlsBudget {
    /// Takes one ping from the budget, if there is one.
    pub(super) fn spend(&mut self, now: Time) -> bool {
        let is_available = self.full_at.since(now) <= INTERVAL * (BURST - 1);
        if is_available {
            self.full_at = self.full_at.max(now) + INTERVAL;
        }
        is_available
    }

    /// Returns a ping that has achieved what a packet could not.
    pub(super) fn refund(&mut self, now: Time) {
        self.full_at = now + self.full_at.since(now).saturating_sub(INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_followed_by_one_ping_per_interval() {
        let mut budget = TlsBudget::default();
        let now = Time::ZERO + INTERVAL * 100;
        assert_eq!(
            [(); 5].map(|()| budget.spend(now)),
            [true, true, true, true, false]
        );
        budget.refund(now);
        assert_eq!([(); 2].map(|()| budget.spend(now)), [true, false]);
        assert_eq!(
            [(); 2].map(|()| budget.spend(now + INTERVAL)),
            [true, false]
        );
    }
}
