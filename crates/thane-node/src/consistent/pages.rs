//! Sizes the pages in which a member loads keys, so that each takes about the same time on any line.

use std::time::Duration;

/// The smallest page, which a line of 64 kbit/s carries before a poll times out.
pub(super) const BYTES_MIN: u64 = 8 << 10;
/// Maximum growth from one page to the next. A small page may fit into a burst that the line allows.
const GROWTH_MAX: f64 = 4.0;

/// Returns the size of a page that takes the `target` time, after one of this size has taken `time`.
pub(super) fn next_size(bytes: u64, time: Duration, target: Duration) -> u64 {
    let growth = target.div_duration_f64(time).min(GROWTH_MAX);
    BYTES_MIN.max((bytes as f64 * growth) as u64)
}
