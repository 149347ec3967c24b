//! Time that includes the suspension of the machine, for leases.
//!
//! The monotonic clock stops while a laptop sleeps or a VM is paused, but the voters still expire
//! the lease. Timers stop too, so a task that waits for a lease to expire reads the clock every
//! [`CHECK_INTERVAL`].

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The longest time that a lease's holder takes to notice a suspension.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long the machine has been suspended since the first call. Add it to a monotonic time.
pub fn total() -> Duration {
    static START: OnceLock<Option<(Instant, Duration)>> = OnceLock::new();
    static TOTAL_MS: AtomicU64 = AtomicU64::new(0);

    if crate::blocking::is_simulated() {
        return Duration::ZERO;
    }
    // The clocks are read in such an order that a delay between two readings never counts as
    // suspension.
    let start = START.get_or_init(|| Some((Instant::now(), since_boot()?)));
    let (Some((started, booted)), Some(now)) = (start, since_boot()) else {
        return Duration::ZERO;
    };
    let suspended_ms = now
        .saturating_sub(*booted)
        .saturating_sub(started.elapsed())
        .as_millis() as u64;
    let earlier_ms = TOTAL_MS.fetch_max(suspended_ms, Ordering::Relaxed);
    Duration::from_millis(suspended_ms.max(earlier_ms))
}

#[cfg(unix)]
fn since_boot() -> Option<Duration> {
    use rustix::time::{ClockId, clock_gettime};

    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = ClockId::Boottime;
    // On macOS, this clock counts sleep, unlike the one behind `Instant`.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = ClockId::Monotonic;
    clock_gettime(clock).try_into().ok()
}

/// On Windows, `Instant` counts suspension already.
#[cfg(not(unix))]
const fn since_boot() -> Option<Duration> {
    None
}
