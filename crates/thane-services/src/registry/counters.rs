//! Counters for the problems that the registry works around.

use std::time::Duration;

use thane::Time;

/// Minimum time between two log lines about the same kind of problem.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How often each problem has occurred since the registry started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Counters {
    /// Probes that the agent could not run, for example because it had no free file descriptor.
    pub probes_not_run: u64,
    /// Changes that were announced with shortened check outputs, because the full outputs exceeded
    /// a limit.
    pub outputs_cut: u64,
}

/// Counts one kind of problem, and limits the rate at which it is logged.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    total: u64,
    /// The time of the last log line, and the total at that time.
    logged: Option<(Time, u64)>,
}

impl Tally {
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// Counts an occurrence. If it should be logged, returns the number of occurrences that were
    /// suppressed since the last log line.
    pub(crate) fn record(&mut self, now: Time) -> Option<u64> {
        self.total += 1;
        if self
            .logged
            .is_some_and(|(at, _)| now.since(at) < LOG_INTERVAL)
        {
            return None;
        }
        let before = self
            .logged
            .replace((now, self.total))
            .map_or(0, |(_, total)| total);
        Some(self.total - before - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_occurrence_is_counted_but_few_are_logged() {
        let mut tally = Tally::default();
        let logged = [0, 1, 9, 10, 30]
            .map(|second| tally.record(Time::from_start(Duration::from_secs(second))));
        assert_eq!(
            (logged, tally.total()),
            ([Some(0), None, None, Some(2), Some(0)], 5)
        );
    }
}
