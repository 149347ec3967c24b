//! Durations in Go's syntax: `1h30m`, `1.5s`, `-20ms`, `0`.

use std::fmt;
use std::time::Duration;

use anyhow::anyhow;
use thane_config::duration::{self, DurationError};

use crate::format::go_quote;

/// A signed duration in nanoseconds, with a range of about 292 years in each direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct GoDuration(i64);

impl GoDuration {
    /// The zero duration.
    pub const ZERO: Self = Self(0);

    /// Creates a duration from nanoseconds.
    pub const fn from_nanos(nanos: i64) -> Self {
        Self(nanos)
    }

    /// Returns the duration in nanoseconds.
    pub const fn as_nanos(self) -> i64 {
        self.0
    }

    /// Converts to a standard duration, or returns `None` if this one is negative.
    pub fn to_std(self) -> Option<Duration> {
        u64::try_from(self.0).ok().map(Duration::from_nanos)
    }
}

/// Formats the duration as Go does: `1h30m0s`, `1.5s`, `20ms`, `0s`.
impl fmt::Display for GoDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&duration::format(self.0))
    }
}

/// Parses a duration in Go's syntax.
///
/// # Errors
/// Go's message, such as `time: missing unit in duration "5"`.
pub fn parse_duration(text: &str) -> anyhow::Result<GoDuration> {
    duration::nanoseconds(text)
        .map(GoDuration)
        .map_err(|error| {
            let text = go_quote(text);
            match error {
                DurationError::Invalid => anyhow!("time: invalid duration {text}"),
                DurationError::NoUnit => anyhow!("time: missing unit in duration {text}"),
                DurationError::UnknownUnit(unit) => {
                    anyhow!("time: unknown unit {} in duration {text}", go_quote(&unit))
                }
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_reads_them() {
        for (text, nanos) in [
            ("0", 0),
            ("-0", 0),
            ("+5s", 5_000_000_000),
            ("-1.5h", -5_400_000_000_000),
            ("1h30m", 5_400_000_000_000),
            ("1.5s", 1_500_000_000),
            (".5s", 500_000_000),
            ("1.s", 1_000_000_000),
            ("3us", 3_000),
            ("3µs", 3_000),
            ("3μs", 3_000),
            ("7ns", 7),
            ("0.100000000000000000000h", 360_000_000_000),
            ("9223372036854775807ns", i64::MAX),
            ("-9223372036854775808ns", i64::MIN),
        ] {
            assert_eq!(
                parse_duration(text).unwrap(),
                GoDuration(nanos),
                "reading {text:?}"
            );
        }
    }

    #[test]
    fn bad_durations_get_gos_messages() {
        for (text, message) in [
            ("5", "time: missing unit in duration \"5\""),
            ("1h5", "time: missing unit in duration \"1h5\""),
            ("1 day", "time: unknown unit \" day\" in duration \"1 day\""),
            ("1d", "time: unknown unit \"d\" in duration \"1d\""),
            ("", "time: invalid duration \"\""),
            ("-", "time: invalid duration \"-\""),
            ("x", "time: invalid duration \"x\""),
            (".s", "time: invalid duration \".s\""),
            ("1s-2s", "time: unknown unit \"s-\" in duration \"1s-2s\""),
            (
                "9223372036854775808ns",
                "time: invalid duration \"9223372036854775808ns\"",
            ),
            (
                "99999999999999999999h",
                "time: invalid duration \"99999999999999999999h\"",
            ),
            ("3000000h", "time: invalid duration \"3000000h\""),
        ] {
            assert_eq!(
                parse_duration(text).unwrap_err().to_string(),
                message,
                "reading {text:?}"
            );
        }
    }

    #[test]
    fn durations_print_as_go_prints_them() {
        for (nanos, text) in [
            (0, "0s"),
            (7, "7ns"),
            (1_500, "1.5µs"),
            (20_000_000, "20ms"),
            (1_500_000_000, "1.5s"),
            (30_000_000_000, "30s"),
            (5_400_000_000_000, "1h30m0s"),
            (3_600_000_000_000, "1h0m0s"),
            (-90_000_000_000, "-1m30s"),
        ] {
            assert_eq!(GoDuration(nanos).to_string(), text);
        }
    }
}
