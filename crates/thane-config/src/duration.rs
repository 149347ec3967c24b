//! Durations in Go's syntax: `90m`, `1m0s`, `15.0s`, `300000ms`.

use std::time::Duration;

use thiserror::Error;

/// Why a string is not a valid duration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DurationError {
    /// The number is missing or too large.
    #[error("not a valid duration")]
    Invalid,
    /// A number has no unit.
    #[error("the unit is missing")]
    NoUnit,
    /// The unit is unknown.
    #[error("unknown unit {0:?}")]
    UnknownUnit(String),
}

/// Parses a nonnegative duration.
///
/// ```
/// use std::time::Duration;
/// use thane_config::duration;
///
/// assert_eq!(duration::parse("1m0.5s"), Ok(Duration::from_millis(60_500)));
/// assert!(duration::parse("-1s").is_err());
/// ```
///
/// # Errors
/// If the string is not a valid duration, or is negative.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let nanos = nanoseconds(text)?;
    u64::try_from(nanos)
        .map(Duration::from_nanos)
        .map_err(|_negative| DurationError::Invalid)
}

/// Removes an optional sign, and returns whether it was a minus.
#[doc(hidden)]
pub fn split_sign(text: &str) -> (bool, &str) {
    (
        text.starts_with('-'),
        text.strip_prefix(['-', '+']).unwrap_or(text),
    )
}

/// Parses an optional sign, followed by decimal numbers that each have a unit: `ns`, `us` (or
/// `µs`), `ms`, `s`, `m` or `h`. A plain `0` needs no unit.
///
/// # Errors
/// If the string is not a valid duration, or exceeds 292 years.
pub fn nanoseconds(text: &str) -> Result<i64, DurationError> {
    let (is_negative, rest) = split_sign(text);
    if rest == "0" {
        return Ok(0);
    }
    let magnitude = sum_of_terms(rest, 1 << 63)?.cast_signed();
    i64::try_from(if is_negative { -magnitude } else { magnitude })
        .map_err(|_too_large| DurationError::Invalid)
}

/// Like [`parse`], but accepts neither a sign nor a plain `0`, and is not limited to 292 years.
///
/// # Errors
/// If the text is not a sequence of numbers with units, or does not fit in a [`Duration`].
pub fn parse_unsigned(text: &str) -> Result<Duration, DurationError> {
    const SECOND: u128 = 1_000_000_000;
    let nanos = sum_of_terms(text, Duration::MAX.as_nanos())?;
    Ok(Duration::new(
        (nanos / SECOND) as u64,
        (nanos % SECOND) as u32,
    ))
}

/// Formats nanoseconds as Go does.
///
/// ```
/// use thane_config::duration;
///
/// assert_eq!(duration::format(5_400_000_000_000), "1h30m0s");
/// assert_eq!(duration::format(-1_500), "-1.5µs");
/// ```
pub fn format(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let nanos = nanos.unsigned_abs();
    let minutes = nanos / 60_000_000_000;
    let rest = nanos % 60_000_000_000;
    match (minutes, rest) {
        (0, 0) => "0s".to_owned(),
        (0, ..1_000) => format!("{sign}{rest}ns"),
        (0, ..1_000_000) => format!("{sign}{}µs", decimal(rest, 3)),
        (0, ..1_000_000_000) => format!("{sign}{}ms", decimal(rest, 6)),
        (0, _) => format!("{sign}{}s", decimal(rest, 9)),
        (..60, _) => format!("{sign}{minutes}m{}s", decimal(rest, 9)),
        _ => format!(
            "{sign}{}h{}m{}s",
            minutes / 60,
            minutes % 60,
            decimal(rest, 9)
        ),
    }
}

/// Formats `value` / 10^`places` without trailing zeros.
fn decimal(value: u64, places: u32) -> String {
    let unit = 10_u64.pow(places);
    let whole = value / unit;
    let fraction = value % unit;
    if fraction == 0 {
        return whole.to_string();
    }
    let fraction = format!("{fraction:0width$}", width = places as usize);
    format!("{whole}.{}", fraction.trim_end_matches('0'))
}

/// Adds up one or more numbers with units, in nanoseconds.
fn sum_of_terms(mut rest: &str, nanos_max: u128) -> Result<u128, DurationError> {
    if rest.is_empty() {
        return Err(DurationError::Invalid);
    }
    let mut total: u128 = 0;
    while !rest.is_empty() {
        let number = Number::read(rest).filter(|(number, _)| number.whole <= nanos_max);
        let (number, after) = number.ok_or(DurationError::Invalid)?;
        let unit_end = after
            .find(|c: char| c == '.' || c.is_ascii_digit())
            .unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_end);
        if unit.is_empty() {
            return Err(DurationError::NoUnit);
        }
        let nanos_per_unit =
            nanos_per_unit(unit).ok_or_else(|| DurationError::UnknownUnit(unit.to_owned()))?;
        total = number
            .nanos(nanos_per_unit)
            .and_then(|nanos| total.checked_add(nanos))
            .filter(|total| *total <= nanos_max)
            .ok_or(DurationError::Invalid)?;
        rest = after;
    }
    Ok(total)
}

fn nanos_per_unit(unit: &str) -> Option<u64> {
    Some(match unit {
        "ns" => 1,
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    })
}

/// A decimal number: `whole` + `fraction` / `scale`. Digits of the fraction beyond 63 bits are
/// dropped, as in Go.
struct Number {
    whole: u128,
    fraction: u64,
    scale: f64,
}

impl Number {
    /// Parses a number at the start of `text`. Returns `None` if there are no digits, or the
    /// integer part is too large.
    fn read(text: &str) -> Option<(Self, &str)> {
        let digits_end = |text: &str| {
            text.find(|c: char| !c.is_ascii_digit())
                .unwrap_or(text.len())
        };
        let (whole_digits, mut rest) = text.split_at(digits_end(text));
        let mut number = Self {
            whole: 0,
            fraction: 0,
            scale: 1.0,
        };
        for digit in whole_digits.bytes() {
            number.whole = number
                .whole
                .checked_mul(10)?
                .checked_add(u128::from(digit - b'0'))?;
        }
        let mut has_digits = !whole_digits.is_empty();
        if let Some(after_point) = rest.strip_prefix('.') {
            let (digits, after) = after_point.split_at(digits_end(after_point));
            has_digits |= !digits.is_empty();
            for digit in digits.bytes() {
                let next = number
                    .fraction
                    .checked_mul(10)
                    .and_then(|f| f.checked_add(u64::from(digit - b'0')));
                let Some(next) = next.filter(|next| *next <= 1 << 63) else {
                    break;
                };
                number.fraction = next;
                number.scale *= 10.0;
            }
            rest = after;
        }
        has_digits.then_some((number, rest))
    }

    fn nanos(&self, nanos_per_unit: u64) -> Option<u128> {
        let whole = self.whole.checked_mul(nanos_per_unit.into())?;
        let fraction = self.fraction as f64 * (nanos_per_unit as f64 / self.scale);
        whole.checked_add(fraction as u128)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signed_durations_have_the_range_and_errors_of_go() {
        for (text, expected) in [
            ("-0", Ok(0)),
            ("-1.5h", Ok(-5_400_000_000_000)),
            ("9223372036854775807ns", Ok(i64::MAX)),
            ("-9223372036854775808ns", Ok(i64::MIN)),
            ("9223372036854775808ns", Err(DurationError::Invalid)),
            ("99999999999999999999d", Err(DurationError::Invalid)),
            ("1h5", Err(DurationError::NoUnit)),
            ("1d", Err(DurationError::UnknownUnit("d".to_owned()))),
        ] {
            assert_eq!(nanoseconds(text), expected, "{text:?}");
        }
    }

    #[test]
    fn unsigned_durations_need_a_unit_and_may_be_very_long() {
        assert_eq!(
            parse_unsigned("3000000h"),
            Ok(Duration::from_hours(3_000_000))
        );
        assert_eq!(
            parse_unsigned("18446744073709551615s999999999ns"),
            Ok(Duration::MAX)
        );
        for text in ["", "0", "+1s", "-0s", "18446744073709551616s"] {
            assert!(parse_unsigned(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn formatted_durations_parse_to_the_same_value() {
        for nanos in [
            0,
            999,
            1_000,
            999_999_999,
            60_000_000_001,
            3_600_000_000_000,
            i64::MAX,
            i64::MIN,
        ] {
            assert_eq!(nanoseconds(&format(nanos)), Ok(nanos), "{}", format(nanos));
        }
    }
}
