//! Recent samples of the counters, used to tell a current fault from an old one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use thane::CollectExt;
use thane::sync::lock;

/// Time between two readings.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of readings kept, which is also the length of the window in intervals.
const READINGS_MAX: usize = 10;
pub(super) const WINDOW: Duration = SAMPLE_INTERVAL.saturating_mul(READINGS_MAX as u32);

/// All counters by name.
pub(super) type Readings = BTreeMap<&'static str, u64>;

/// The most recent readings, oldest first.
#[derive(Debug, Default)]
pub(super) struct History {
    readings: Mutex<VecDeque<(Instant, Readings)>>,
}

impl History {
    pub(super) fn add(&self, at: Instant, reading: Readings) {
        let mut readings = lock(&self.readings);
        if readings.len() == READINGS_MAX {
            readings.pop_front();
        }
        readings.push_back((at, reading));
    }

    /// Returns the length of the window and how much each counter grew within it. If `uptime` is
    /// shorter than a full window, returns the totals since startup.
    pub(super) fn recent(
        &self,
        at: Instant,
        now: &Readings,
        uptime: Duration,
    ) -> (Duration, Readings) {
        let readings = lock(&self.readings);
        let oldest = readings.front().filter(|_| readings.len() == READINGS_MAX);
        let Some((since, before)) = oldest else {
            return (uptime, now.clone());
        };
        let added = now
            .iter()
            .map(|(name, count)| (*name, count - before.get(name).unwrap_or(&0).min(count)));
        (at.duration_since(*since), added.collect_map())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_older_than_the_window_are_excluded() {
        let history = History::default();
        let start = Instant::now();
        let reading = |count| Readings::from([("drops", count)]);
        for minute in 0..9 {
            history.add(
                start + SAMPLE_INTERVAL * minute,
                reading(u64::from(minute) * 10),
            );
        }
        let now = start + SAMPLE_INTERVAL * 9;
        // The window is not full yet, so we get the totals since startup.
        assert_eq!(
            history.recent(now, &reading(95), SAMPLE_INTERVAL * 9),
            (SAMPLE_INTERVAL * 9, reading(95))
        );
        history.add(now, reading(90));
        history.add(start + SAMPLE_INTERVAL * 10, reading(100));
        let now = start + SAMPLE_INTERVAL * 11;
        assert_eq!(
            history.recent(now, &reading(107), SAMPLE_INTERVAL * 11),
            (SAMPLE_INTERVAL * 10, reading(97))
        );
    }
}
