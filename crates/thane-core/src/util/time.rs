//! Time as an input: nanoseconds since an epoch chosen by the driver.

use std::fmt;
use std::ops::{Add, AddAssign};
use std::time::Duration;

/// An instant on the driver's monotonic clock, in nanoseconds since an epoch chosen by the driver.
///
/// The core never reads a clock; every input carries the current time. Tests start at
/// [`Time::ZERO`], so that their traces are the same on every run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Time(u64);

impl Time {
    /// The driver's epoch.
    pub const ZERO: Self = Self(0);
    /// A time that is never reached (584 years).
    pub const NEVER: Self = Self(u64::MAX);

    /// Returns the instant `elapsed` after [`Time::ZERO`].
    pub fn from_start(elapsed: Duration) -> Self {
        Self(nanoseconds(elapsed))
    }

    /// Time since [`Time::ZERO`].
    pub fn since_start(self) -> Duration {
        Duration::from_nanos(self.0)
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(nanoseconds(span)))
    }
}

impl AddAssign<Duration> for Time {
    fn add_assign(&mut self, span: Duration) {
        *self = *self + span;
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{:09}s",
            self.0 / 1_000_000_000,
            self.0 % 1_000_000_000
        )
    }
}

/// Converts a duration to whole milliseconds, saturating at the maximum.
pub fn milliseconds(span: Duration) -> u64 {
    span.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Converts a duration to nanoseconds, saturating at the maximum.
pub fn nanoseconds(span: Duration) -> u64 {
    span.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// Like [`nanoseconds`], but in the range of Go's `time.Duration`.
pub fn signed_nanoseconds(span: Duration) -> i64 {
    span.as_nanos().try_into().unwrap_or(i64::MAX)
}
