//! The state machine that delays a member's connection to a new leader.
//!
//! After an election, every member with a session needs that connection within seconds, and thousands
//! of handshakes would delay the renewals themselves. Each member therefore sends its renewals over
//! its replica's open connection for a random time, and that voter relays them. A renewal that finds
//! a large response in its way ends the detour.

use std::time::Duration;

use tokio::time::Instant;

/// Maximum length of a detour. It spreads 5,000 handshakes so that they take a tenth of a core.
const LENGTH_MAX: Duration = Duration::from_secs(30);
/// How long a detour may make no progress. That spans the election after a crash, and leaves time for
/// the direct route if the relaying voter is cut off.
const PATIENCE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Default)]
pub(super) struct Detour {
    /// The voter that a partial replica polls.
    via: Option<String>,
    length: Duration,
    until: Option<Instant>,
    /// When the first request since the last progress was sent.
    waiting_since: Option<Instant>,
}

impl Detour {
    /// The seed must differ between members.
    pub(super) fn new(seed: u32) -> Self {
        // Fibonacci hashing, which spreads even consecutive seeds evenly.
        let share = f64::from(seed.wrapping_mul(0x9e37_79b9)) / f64::from(u32::MAX);
        Self {
            length: PATIENCE + LENGTH_MAX.saturating_sub(PATIENCE).mul_f64(share),
            ..Self::default()
        }
    }

    pub(super) fn set_via(&mut self, voter: Option<String>) {
        self.via = voter;
    }

    pub(super) fn begin(&mut self, now: Instant) {
        self.until = Some(now + self.length);
        self.waiting_since = None;
    }

    pub(super) const fn end(&mut self) {
        self.until = None;
    }

    pub(super) const fn note_progress(&mut self) {
        self.waiting_since = None;
    }

    /// Returns the voter that relays the request that is about to be sent, if any.
    pub(super) fn next(&mut self, now: Instant) -> Option<String> {
        let is_over = now >= self.until?;
        let waiting_since = *self.waiting_since.get_or_insert(now);
        if is_over || now >= waiting_since + PATIENCE {
            self.end();
            return None;
        }
        self.via.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_members_detours_end_evenly() {
        let mut per_second = [0; 30];
        for seed in 1..=3000 {
            per_second[Detour::new(seed).length.as_secs() as usize] += 1;
        }
        assert!(per_second.iter().all(|ends| *ends < 110), "{per_second:?}");
    }
}
