//! Parses the times in a table, in the formats that people and tools write.

/// The decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decimal {
    /// `12.5`, or `1,012.5` with a thousands separator.
    Point,
    /// `12,5`, and `1.012,5`.
    Comma,
}

/// The units that may follow a time, with their values in milliseconds.
const UNITS: [(&str, f64); 8] = [
    ("ms", 1.0),
    ("msec", 1.0),
    ("s", 1000.0),
    ("sec", 1000.0),
    ("us", 0.001),
    ("usec", 0.001),
    // The micro sign, and the Greek letter that looks like it.
    ("\u{b5}s", 0.001),
    ("\u{3bc}s", 0.001),
];

/// The usual ways to write that there is no measurement.
const MISSING: [&str; 13] = [
    "", "-", "--", "\u{2013}", "\u{2014}", "nan", "na", "n/a", "#n/a", "<na>", "null", "none", "?",
];

/// Whether a cell marks a missing measurement.
pub(super) fn is_missing(cell: &str) -> bool {
    cell.len() <= 4 && MISSING.iter().any(|mark| mark.eq_ignore_ascii_case(cell))
}

/// Whether a cell is a time with either decimal separator.
pub(super) fn is_time(cell: &str) -> bool {
    milliseconds(cell, Decimal::Point)
        .or_else(|| milliseconds(cell, Decimal::Comma))
        .is_some()
}

/// Whether a cell is a name.
pub(super) fn is_name(cell: &str) -> bool {
    !is_missing(cell) && !is_time(cell)
}

/// Parses a time into milliseconds, the default unit. Returns `None` if the cell is not a time.
pub(super) fn milliseconds(cell: &str, decimal: Decimal) -> Option<f64> {
    if decimal == Decimal::Point
        && let Ok(plain) = cell.parse::<f64>()
    {
        return Some(plain);
    }
    let number = cell.trim_end_matches(char::is_alphabetic);
    let scale = match &cell[number.len()..] {
        "" => 1.0,
        unit => {
            UNITS
                .iter()
                .find(|(name, _)| name.eq_ignore_ascii_case(unit))?
                .1
        }
    };
    let number = number.trim_end();
    let (sign, other) = match decimal {
        Decimal::Point => ('.', ','),
        Decimal::Comma => (',', '.'),
    };
    let (whole, fraction) = match number.rsplit_once(sign) {
        Some((whole, fraction)) if is_digits(fraction) => (whole, fraction),
        Some(_) => return None,
        None => (number, "0"),
    };
    let (thousands, rest) = thousands(whole, other)?;
    format!("{thousands}{rest}.{fraction}")
        .parse::<f64>()
        .ok()
        .map(|number| number * scale)
}

/// The decimal separator of the file, if this cell reveals it. `1,012` does not.
pub(super) fn decimal_of(cell: &str) -> Option<Decimal> {
    if !cell.contains([',', '.']) {
        return None;
    }
    match (
        milliseconds(cell, Decimal::Point),
        milliseconds(cell, Decimal::Comma),
    ) {
        (Some(_), None) => Some(Decimal::Point),
        (None, Some(_)) => Some(Decimal::Comma),
        _ => None,
    }
}

/// Splits an integer at its thousands separator, if any. One separator is enough, since no latency
/// reaches a million milliseconds.
fn thousands(whole: &str, separator: char) -> Option<(&str, &str)> {
    if is_digits(whole) {
        return Some((whole, ""));
    }
    let (thousands, rest) =
        whole.split_once([separator, ' ', '\u{a0}', '\u{202f}', '\'', '\u{2019}'])?;
    let is_grouped = is_digits(thousands) && thousands.len() <= 3 && !thousands.starts_with('0');
    (is_grouped && is_digits(rest) && rest.len() == 3).then_some((thousands, rest))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::Decimal::{Comma, Point};
    use super::*;

    #[test]
    fn times_are_parsed_with_either_decimal_separator() {
        for (cell, point, comma) in [
            ("12.5", Some(12.5), None),
            ("12,5", None, Some(12.5)),
            ("1,012.5", Some(1012.5), None),
            ("1.012,5", None, Some(1012.5)),
            ("1 012,5", None, Some(1012.5)),
            ("1'012.5", Some(1012.5), None),
            ("12.5 ms", Some(12.5), None),
            ("12,5ms", None, Some(12.5)),
            ("0.25 s", Some(250.0), None),
            ("250 \u{b5}s", Some(0.25), Some(0.25)),
            ("1.2e2", Some(120.0), None),
            ("0.123", Some(0.123), None),
            // Ambiguous: either 1.012 or 1012.
            ("1.012", Some(1.012), Some(1012.0)),
            ("1,012", Some(1012.0), Some(1.012)),
            ("10.0.0.7", None, None),
            ("192.168.100.101", None, None),
            ("Berlin", None, None),
            ("12 km", None, None),
            ("12,", None, None),
            ("", None, None),
        ] {
            assert_eq!(
                (milliseconds(cell, Point), milliseconds(cell, Comma)),
                (point, comma),
                "{cell:?}"
            );
        }
        assert_eq!(
            (decimal_of("12.5"), decimal_of("12,5")),
            (Some(Point), Some(Comma))
        );
        assert_eq!(
            (decimal_of("1.012"), decimal_of("1,012"), decimal_of("7")),
            (None, None, None)
        );
    }
}
