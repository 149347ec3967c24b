//! The round trips to the other voters, from which Raft's times are derived.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::types::DiskId;

/// The number of probes that are remembered for each voter. They are a second apart.
const SAMPLES_MAX: usize = 10;
/// The number of probes that show the current round trip.
const RECENT: usize = 5;
/// Maximum round trip that extends a timeout. It leaves room for a queue on the longest supported
/// link, and still lets a failover finish within the default lease of a lock.
const ALLOWANCE_MAX: Duration = Duration::from_millis(1500);
/// Maximum distance at which a voter counts toward the failure tolerance: the supported 600 ms, and a
/// margin for jitter. Beyond it, members may give up on a read before a quorum has confirmed it.
pub(crate) const DISTANCE_MAX: Duration = Duration::from_millis(750);

#[derive(Debug, Default)]
pub(crate) struct Distances(BTreeMap<DiskId, VecDeque<Duration>>);

impl Distances {
    pub(crate) fn record(&mut self, voter: DiskId, round_trip: Duration) {
        let samples = self.0.entry(voter).or_default();
        samples.push_front(round_trip);
        samples.truncate(SAMPLES_MAX);
    }

    pub(crate) fn retain(&mut self, is_member: impl Fn(DiskId) -> bool) {
        self.0.retain(|voter, _| is_member(*voter));
    }

    /// The current round trip, including queues. It ignores the slowest probe, because one pause must
    /// not delay the failover that may follow it.
    pub(crate) fn round_trip(&self, voter: DiskId) -> Duration {
        let Some(samples) = self.0.get(&voter) else {
            return Duration::ZERO;
        };
        let mut slowest = [Duration::ZERO; 2];
        for &sample in samples.iter().take(RECENT) {
            slowest = [
                slowest[0].max(sample),
                slowest[1].max(slowest[0].min(sample)),
            ];
        }
        slowest[usize::from(samples.len() > 1)].min(ALLOWANCE_MAX)
    }

    /// The current round trip to the farthest voter, on which a quorum may come to depend.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let round_trips = self.0.keys().map(|voter| self.round_trip(*voter));
        round_trips.max().unwrap_or_default()
    }

    /// The round trip without queues, once enough probes show it.
    pub(crate) fn distance(&self, voter: DiskId) -> Option<Duration> {
        let samples = self.0.get(&voter).filter(|it| it.len() >= RECENT)?;
        samples.iter().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_follow_a_queue_but_not_a_pause_and_the_distance_follows_neither() {
        let ms = Duration::from_millis;
        for (name, samples, round_trip, distance) in [
            ("no probe", &[][..], 0, None),
            ("the first probe", &[600], 600, None),
            ("a handshake", &[1800, 600], 600, None),
            ("a pause", &[1, 1, 1, 1, 1200], 1, Some(1)),
            ("a queue", &[1, 1, 1, 300, 400], 300, Some(1)),
            ("a past queue", &[300, 400, 1, 1, 1, 1], 1, Some(1)),
            ("an endless queue", &[3000; 5], 1500, Some(3000)),
        ] {
            let mut distances = Distances::default();
            distances.record(2, Duration::ZERO);
            for &sample in samples {
                distances.record(1, ms(sample));
            }
            assert_eq!(distances.longest_round_trip(), ms(round_trip), "{name}");
            assert_eq!(distances.distance(1), distance.map(ms), "{name}");
        }
    }
}
