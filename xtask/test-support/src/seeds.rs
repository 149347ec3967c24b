//! The seeds of a randomized test.

use std::ops::Range;

/// Returns the seeds to run. `THANE_SEEDS=1000` changes their number, and `THANE_SEEDS=1@12345`
/// selects one.
pub fn seeds(default: u64) -> Range<u64> {
    let given = std::env::var("THANE_SEEDS").unwrap_or_default();
    let (count, first) = given.split_once('@').unwrap_or((&given, "0"));
    let first = first.parse().unwrap_or_default();
    first..first + count.parse().unwrap_or(default)
}
