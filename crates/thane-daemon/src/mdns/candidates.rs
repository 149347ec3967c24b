//! Tracks which addresses have been joined, and when to retry the ones that failed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// Maximum number of remembered addresses. A new address evicts the least recently seen one.
const KNOWN_MAX: usize = 1024;

/// The backoff after the first failure. It is slightly shorter than the query interval, so that the
/// address is due in the next round.
const RETRY_FIRST: Duration = Duration::from_secs(55);

/// Maximum backoff. Each failure doubles the backoff up to this limit.
const RETRY_MAX: Duration = Duration::from_mins(16);

/// The state of the addresses that were found.
#[derive(Debug)]
pub(super) struct Candidates {
    own: SocketAddr,
    known: BTreeMap<SocketAddr, Known>,
}

#[derive(Debug)]
struct Known {
    heard: Instant,
    state: State,
}

#[derive(Debug)]
enum State {
    Joined,
    Failed { failures: u32, retry_at: Instant },
}

/// How to proceed with an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The address is new: join it in a batch with others.
    New,
    /// The address has failed before: join it alone, so that the result can be attributed to it.
    Again,
    /// Ignore the address.
    Skip,
}

impl Candidates {
    /// Creates an empty set. `own` is never a candidate.
    pub(super) fn new(own: SocketAddr) -> Self {
        Self {
            own,
            known: BTreeMap::new(),
        }
    }

    /// Decides what to do with an address that was just found.
    pub(super) fn judge(&mut self, address: SocketAddr, now: Instant) -> Verdict {
        if address == self.own {
            return Verdict::Skip;
        }
        let Some(known) = self.known.get_mut(&address) else {
            return Verdict::New;
        };
        known.heard = now;
        match known.state {
            State::Failed { retry_at, .. } if retry_at <= now => Verdict::Again,
            State::Failed { .. } | State::Joined => Verdict::Skip,
        }
    }

    /// Records a successful join. From now on, the cluster tracks the member.
    pub(super) fn joined(&mut self, address: SocketAddr, now: Instant) {
        self.remember(
            address,
            Known {
                heard: now,
                state: State::Joined,
            },
        );
    }

    /// Records a failed join.
    pub(super) fn failed(&mut self, address: SocketAddr, now: Instant) {
        let failures = match self.known.get(&address) {
            Some(Known {
                state: State::Failed { failures, .. },
                ..
            }) => failures.saturating_add(1),
            _ => 1,
        };
        let pause = RETRY_FIRST
            .saturating_mul(1 << (failures - 1).min(10))
            .min(RETRY_MAX);
        self.remember(
            address,
            Known {
                heard: now,
                state: State::Failed {
                    failures,
                    retry_at: now + pause,
                },
            },
        );
    }

    fn remember(&mut self, address: SocketAddr, known: Known) {
        if self.known.len() >= KNOWN_MAX && !self.known.contains_key(&address) {
            let oldest = self
                .known
                .iter()
                .min_by_key(|(_, known)| known.heard)
                .map(|(address, _)| *address);
            if let Some(oldest) = oldest {
                self.known.remove(&oldest);
            }
        }
        self.known.insert(address, known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, (number >> 8) as u8, number as u8], 7946))
    }

    #[test]
    fn an_address_that_failed_is_tried_again_ever_more_rarely() {
        let mut candidates = Candidates::new(address(0));
        let mut now = Instant::now();
        assert_eq!(candidates.judge(address(1), now), Verdict::New);
        for pause_seconds in [55, 110, 220, 440, 880, 960, 960] {
            candidates.failed(address(1), now);
            let before = now + Duration::from_secs(pause_seconds - 1);
            assert_eq!(
                candidates.judge(address(1), before),
                Verdict::Skip,
                "before {pause_seconds} s"
            );
            now += Duration::from_secs(pause_seconds);
            assert_eq!(
                candidates.judge(address(1), now),
                Verdict::Again,
                "after {pause_seconds} s"
            );
        }
        candidates.joined(address(1), now);
        assert_eq!(
            candidates.judge(address(1), now + Duration::from_secs(100_000)),
            Verdict::Skip
        );
    }

    #[test]
    fn the_local_address_is_not_a_candidate() {
        let mut candidates = Candidates::new(address(0));
        assert_eq!(candidates.judge(address(0), Instant::now()), Verdict::Skip);
    }

    #[test]
    fn the_least_recently_seen_address_is_evicted() {
        let mut candidates = Candidates::new(address(0));
        let start = Instant::now();
        for number in 1..=KNOWN_MAX as u16 {
            candidates.joined(address(number), start + Duration::from_secs(number.into()));
        }
        let later = start + Duration::from_secs(5_000);
        assert_eq!(
            candidates.judge(address(1), later),
            Verdict::Skip,
            "the address was seen again"
        );
        candidates.failed(address(5_000), later);
        assert_eq!(candidates.known.len(), KNOWN_MAX);
        assert_eq!(candidates.judge(address(1), later), Verdict::Skip);
        assert_eq!(
            candidates.judge(address(2), later),
            Verdict::New,
            "the least recently seen address was evicted"
        );
    }
}
