//! When a token or certificate is due for renewal.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use thane::access::{Snapshot, Token};
use thane_term::format::span;

const DAY: Duration = Duration::from_hours(24);
/// Maximum time before the expiry at which warnings begin.
const NOTICE_MAX: Duration = DAY.saturating_mul(14);
/// Tokens with a shorter TTL are meant to expire.
const TOKEN_TTL_MIN: Duration = DAY.saturating_mul(7);

/// Whether the end is near or has passed. Automatic renewal usually happens after two thirds of the
/// period.
pub fn is_due(validity: &Range<SystemTime>, now: SystemTime) -> bool {
    let period = validity
        .end
        .duration_since(validity.start)
        .unwrap_or_default();
    validity.end.duration_since(now).unwrap_or_default() <= NOTICE_MAX.min(period / 4)
}

/// Returns words such as `expires in 3d` or `expired 2h ago`.
pub fn describe(end: SystemTime, now: SystemTime) -> String {
    match end.duration_since(now) {
        Ok(left) => format!("expires in {}", span(left)),
        Err(past) => format!("expired {} ago", span(past.duration())),
    }
}

/// Returns the long-lived tokens that are still valid but due, each with its expiry time.
pub fn due_tokens(known: &Snapshot, now: SystemTime) -> impl Iterator<Item = (&Token, SystemTime)> {
    known
        .tokens()
        .filter(move |token| !token.is_expired(now))
        .filter_map(move |token| {
            let end = token.expires?;
            let is_long_lived = end
                .duration_since(token.signed)
                .is_ok_and(|ttl| ttl >= TOKEN_TTL_MIN);
            (is_long_lived && is_due(&(token.signed..end), now)).then_some((&**token, end))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_begin_in_the_last_quarter_and_at_most_two_weeks_ahead() {
        let day = |number| SystemTime::UNIX_EPOCH + DAY * number;
        for (end, now, expected) in [
            (365, 350, false),
            (365, 351, true),
            (8, 5, false),
            (8, 6, true),
            (8, 9, true),
        ] {
            assert_eq!(
                is_due(&(day(0)..day(end)), day(now)),
                expected,
                "day {now} of {end}"
            );
        }
    }
}
