//! Where an epoch's revisions start, so that fencing tokens rise even if the voters have lost part
//! of their history.
//!
//! Revisions follow the leader's clock, which advances faster than commands use them up. A new
//! cluster uses a scale on which revisions have at most 14 digits, the most that Lua clients can
//! send back. Earlier releases counted microseconds, and a cluster that has ever issued such a
//! revision stays on that scale.

use thane::consistent::limits::LONG_REVISION_MIN;
use thane::topics::limits::JUMP_UNIT;

/// How far an epoch starts above the last known revision if the clock is not already ahead of that
/// revision, in milliseconds. The gap covers commands that no member remembers.
const GAP_MS: u64 = 135_000;
/// The largest such gap, in revisions.
pub(crate) const GAP_MAX: u64 = GAP_MS * Scale::LONG.per_ms;
/// A lower number does not come from a clock on either scale.
const SHORT_REVISION_MIN: u64 = 1_000_000_000_000;

/// The time in milliseconds for which a recovery adds one [`JUMP_UNIT`] to the numbers of topics. They
/// then have 15 digits until 2039, and outrun a million messages a second.
const JUMP_PERIOD_MS: u64 = 600_000;

/// How a clock maps to revisions.
#[derive(Debug, Clone, Copy)]
struct Scale {
    /// The Unix time of revision 0, in milliseconds.
    begin: u64,
    per_ms: u64,
}

impl Scale {
    /// Counts from 2020, and has at most 14 digits until 2051.
    const SHORT: Self = Self {
        begin: 1_577_836_800_000,
        per_ms: 100,
    };
    const LONG: Self = Self {
        begin: 0,
        per_ms: 1000,
    };

    const fn at(self, clock_ms: u64) -> u64 {
        clock_ms
            .saturating_sub(self.begin)
            .saturating_mul(self.per_ms)
    }
}

/// Whether a log may be missing revisions that were issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum History {
    /// The log has never been recovered.
    Original,
    /// The log was recovered with `thane voters recover`.
    Recovered,
}

/// Returns the revision above which an epoch starts. `known` is the highest revision that a voter
/// or a member remembers.
pub(crate) const fn epoch_floor(clock_ms: u64, known: u64, history: History) -> u64 {
    // If nothing shows which scale the lost revisions had, only the microsecond scale is certain to
    // be above them.
    let is_scale_lost = matches!(history, History::Recovered) && known < SHORT_REVISION_MIN;
    let scale = if known >= LONG_REVISION_MIN || is_scale_lost {
        Scale::LONG
    } else {
        Scale::SHORT
    };
    let clock = scale.at(clock_ms);
    if known < clock {
        clock
    } else {
        known.saturating_add(GAP_MS * scale.per_ms)
    }
}

/// Returns the revision above which numbering continues after a restore. `current` is the cluster's
/// revision, and `above` is the minimum that the backup requires.
///
/// Since the backup was taken, its cluster may have elected new leaders, and each of them moved the
/// revision forward to its clock. A cluster on the same scale has made the same jumps.
pub(crate) fn restore_floor(clock_ms: u64, current: u64, above: u64) -> u64 {
    let changes_scale = current < LONG_REVISION_MIN && above >= LONG_REVISION_MIN;
    if changes_scale {
        above.max(Scale::LONG.at(clock_ms))
    } else {
        above
    }
}

/// Returns the number above which topics continue after a recovery. The clock and the number of
/// recoveries keep it clear of other recoveries of the same log.
pub(crate) const fn topic_floor(clock_ms: u64, recoveries: u64) -> u64 {
    let periods = clock_ms.saturating_sub(Scale::SHORT.begin) / JUMP_PERIOD_MS;
    let units = periods.saturating_add(recoveries.saturating_mul(2));
    units.saturating_mul(JUMP_UNIT)
}

#[cfg(test)]
mod tests {
    use super::History::{Original, Recovered};
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const SHORT_NOW: u64 = 22_216_320_000_000;
    const LONG_NOW: u64 = NOW * 1000;

    #[test]
    fn an_epoch_starts_above_every_revision_that_may_have_been_issued() {
        for (name, known, history, floor) in [
            ("a new cluster", 0, Original, SHORT_NOW),
            ("a later leader", SHORT_NOW - 5, Original, SHORT_NOW),
            (
                "a clock that is behind",
                SHORT_NOW + 5,
                Original,
                SHORT_NOW + 13_500_005,
            ),
            ("an upgraded cluster", LONG_NOW - 5, Original, LONG_NOW),
            (
                "an upgraded cluster whose clock is behind",
                LONG_NOW,
                Original,
                LONG_NOW + GAP_MAX,
            ),
            (
                "a recovered new cluster",
                SHORT_NOW - 5,
                Recovered,
                SHORT_NOW,
            ),
            (
                "a recovered upgraded cluster",
                LONG_NOW - 5,
                Recovered,
                LONG_NOW,
            ),
            (
                "a recovery in which all revisions are lost",
                0,
                Recovered,
                LONG_NOW,
            ),
            (
                "a recovery that only knows the numbers of topics",
                2_000_000,
                Recovered,
                LONG_NOW,
            ),
        ] {
            assert_eq!(epoch_floor(NOW, known, history), floor, "{name}");
        }
    }

    #[test]
    fn topics_jump_higher_after_a_later_recovery() {
        let floor = topic_floor(NOW, 1);
        assert!(floor < 10_u64.pow(15));
        assert!(topic_floor(NOW, 2) > floor && topic_floor(NOW + JUMP_PERIOD_MS, 1) > floor);
    }

    #[test]
    fn revisions_have_14_digits_until_2051() {
        assert!(epoch_floor(2_556_144_000_000, 0, Original) < 10_u64.pow(14));
    }

    #[test]
    fn a_new_cluster_overtakes_the_clock_of_an_old_one_whose_backup_it_restores() {
        let last_week = 7 * 86_400_000;
        let short = SHORT_NOW - last_week * 100;
        let long = LONG_NOW - last_week * 1000;
        assert_eq!(restore_floor(NOW, SHORT_NOW, long), LONG_NOW);
        assert_eq!(restore_floor(NOW, SHORT_NOW, LONG_NOW + 5), LONG_NOW + 5);
        assert_eq!(restore_floor(NOW, SHORT_NOW, short), short);
    }
}
