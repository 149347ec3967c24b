//! Times in a recording, both on the wall clock and relative to its start.

use std::time::Duration;

use anyhow::{anyhow, bail};
use jiff::civil::{DateTime, Time as TimeOfDay};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use thane::{Time, signed_nanoseconds};
use thane_daemon::operations::explain::Clock;
use thane_term::goflags::parse_duration;

/// Maps the recorded node's clock to the wall clock.
#[derive(Debug)]
pub(super) struct Clocks {
    started_unix_ns: i64,
    started: Option<ZonedDateTime>,
    zone: TimeZone,
}

impl Clocks {
    /// Creates the mapping for a node that started at the given Unix time.
    pub(super) fn of(started_unix_ns: u64, zone: TimeZone) -> Self {
        let started_unix_ns = i64::try_from(started_unix_ns).unwrap_or(i64::MAX);
        let started = zoned(started_unix_ns, &zone);
        Self {
            started_unix_ns,
            started,
            zone,
        }
    }

    /// Converts to nanoseconds since the Unix epoch.
    pub(super) fn unix_ns(&self, at: Time) -> i64 {
        let since = signed_nanoseconds(at.since_start());
        self.started_unix_ns.saturating_add(since)
    }

    pub(super) fn clock(&self, at: Time) -> Clock {
        Clock::at(at, self.unix_ns(at))
    }

    /// Formats the date, time of day and time zone.
    pub(super) fn full(&self, at: Time) -> String {
        self.shown(at, "%Y-%m-%d %H:%M:%S%.3f %Z")
    }

    /// Formats the time of day, with the date if it differs from the start date.
    pub(super) fn short(&self, at: Time) -> String {
        let is_same_day = zoned(self.unix_ns(at), &self.zone).is_some_and(|there| {
            self.started
                .as_ref()
                .is_some_and(|started| started.date() == there.date())
        });
        self.shown(
            at,
            if is_same_day {
                "%H:%M:%S%.3f"
            } else {
                "%Y-%m-%d %H:%M:%S%.3f"
            },
        )
    }

    fn shown(&self, at: Time, form: &str) -> String {
        let there = zoned(self.unix_ns(at), &self.zone);
        there.map_or_else(|| at.to_string(), |there| there.strftime(form).to_string())
    }
}

fn zoned(unix_ns: i64, zone: &TimeZone) -> Option<ZonedDateTime> {
    Timestamp::from_nanosecond(unix_ns.into())
        .ok()
        .map(|at| at.to_zoned_datetime(zone.clone()))
}

/// Parses a time as an operator would write it or a replay prints it: a duration since the start, a
/// time of day, a date and time, or seconds since the start. Returns `None` for a time before the
/// start. `length` computes the duration of the recording, and is called only if needed.
///
/// # Errors
/// A description of why the text is not a valid time.
pub(super) fn read(
    text: &str,
    clocks: &Clocks,
    length: &dyn Fn() -> Duration,
) -> anyhow::Result<Option<Time>> {
    if let Ok(span) = parse_duration(text) {
        let span = span
            .to_std()
            .ok_or_else(|| anyhow!("it is before the start"))?;
        return Ok(Some(Time::from_start(span)));
    }
    let timestamp = if let Ok(timestamp) = text.parse::<Timestamp>() {
        timestamp
    } else if let Ok(date_time) = text.parse::<DateTime>() {
        in_zone(date_time, clocks)?
    } else if let Ok(time) = text.parse::<TimeOfDay>() {
        next_such(time, clocks, length)?
    } else if let Some(printed) = with_zone(text, clocks) {
        printed?
    } else if let Some(seconds) = text
        .parse()
        .ok()
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
    {
        return Ok(Some(Time::from_start(seconds)));
    } else {
        bail!("it is neither a time nor a duration");
    };
    let unix_ns =
        i64::try_from(timestamp.as_nanosecond()).map_err(|_far| anyhow!("it is out of range"))?;
    let since = u64::try_from(unix_ns.saturating_sub(clocks.started_unix_ns)).ok();
    Ok(since.map(|since| Time::from_start(Duration::from_nanos(since))))
}

/// Extends a printed time to the end of its millisecond, since a replay prints only milliseconds
/// but its clock is more precise.
pub(super) fn until_next(text: &str, at: Time) -> Time {
    let fraction = text.rsplit_once('.').map_or("", |(_, fraction)| fraction);
    let rest = fraction.trim_start_matches(|it: char| it.is_ascii_digit());
    let is_printed =
        fraction.len() - rest.len() == 3 && !rest.starts_with(|it: char| it.is_ascii_lowercase());
    if is_printed {
        at + Duration::from_nanos(999_999)
    } else {
        at
    }
}

fn in_zone(at: DateTime, clocks: &Clocks) -> anyhow::Result<Timestamp> {
    let zoned = at.to_zoned_datetime(clocks.zone.clone())?;
    Ok(zoned.timestamp())
}

/// Parses a date and time followed by a zone abbreviation, which must be the local zone or UTC.
/// Returns `None` if the text has a different form.
fn with_zone(text: &str, clocks: &Clocks) -> Option<anyhow::Result<Timestamp>> {
    let (date_time, name) = text.trim().rsplit_once(' ')?;
    let date_time: DateTime = date_time.parse().ok()?;
    // When daylight saving time ends, the same hour occurs twice, with different abbreviations.
    let both = [
        clocks.zone.to_ambiguous_zoned_datetime(date_time).earlier(),
        clocks.zone.to_ambiguous_zoned_datetime(date_time).later(),
    ];
    let own = both
        .into_iter()
        .flatten()
        .find(|zoned| zoned.strftime("%Z").to_string() == name);
    let found = own
        .or_else(|| {
            date_time
                .to_zoned_datetime(TimeZone::UTC)
                .ok()
                .filter(|_| name == "UTC")
        })
        .map(|zoned| zoned.timestamp());
    Some(found.ok_or_else(|| {
        anyhow!(
            "{name} is not this machine's time zone on that date; use an offset, as in \
                 2026-03-01T03:14:05+01:00"
        )
    }))
}

/// Resolves a time of day to the occurrence nearest to the recording: the first after the start, or
/// the last before it.
fn next_such(
    time: TimeOfDay,
    clocks: &Clocks,
    length: &dyn Fn() -> Duration,
) -> anyhow::Result<Timestamp> {
    let started = clocks
        .started
        .as_ref()
        .ok_or_else(|| anyhow!("the recording has no date"))?;
    let same_day = in_zone(started.date().to_datetime(time), clocks)?;
    if same_day >= started.timestamp() {
        return Ok(same_day);
    }
    let next_day = started.date().tomorrow()?;
    let next_day = in_zone(next_day.to_datetime(time), clocks)?;
    let too_early = started.timestamp().duration_since(same_day).unsigned_abs();
    let since_start = next_day.duration_since(started.timestamp()).unsigned_abs();
    Ok(if too_early < since_start.saturating_sub(length()) {
        same_day
    } else {
        next_day
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-03-01 22:00:00 UTC.
    const STARTED: u64 = 1_772_402_400_000_000_000;

    #[test]
    fn moments_are_read_as_operators_write_them() {
        let clocks = Clocks::of(STARTED, TimeZone::UTC);
        let lasting = |hours: u64| move || Duration::from_secs(hours * 3600);
        let read = |text: &str, hours| {
            read(text, &clocks, &lasting(hours))
                .map(|at| at.map(|at| at.since_start().as_secs_f64()))
        };
        for (text, seconds) in [
            ("90s", 90.0),
            ("1h2m", 3720.0),
            ("12.25", 12.25),
            ("22:00:01", 1.0),
            ("22:00:01.5", 1.5),
            // This time of day is before the start, so it means the next day.
            ("03:14:05", 5.0 * 3600.0 + 14.0 * 60.0 + 5.0),
            ("2026-03-01 22:30:00", 1800.0),
            ("2026-03-01 22:30:00.000 UTC", 1800.0),
            ("2026-03-02T01:00:00+01:00", 7200.0),
        ] {
            assert_eq!(read(text, 7).unwrap(), Some(seconds), "{text}");
        }
        // This is five minutes before a one-hour recording, but falls within a recording that lasts
        // for days.
        assert_eq!(read("21:55:00", 1).unwrap(), None);
        assert_eq!(read("21:55:00", 50).unwrap(), Some(86_100.0));
        assert_eq!(read("2026-03-01 21:00:00", 1).unwrap(), None);
        for text in ["", "soon", "-5s", "25:00:00", "2026-03-01 22:30:00 CET"] {
            assert!(read(text, 1).is_err(), "{text}");
        }
    }

    #[test]
    fn printed_times_can_be_parsed() {
        let zone = TimeZone::get("Europe/Berlin").unwrap_or(TimeZone::UTC);
        // 2026-10-25 02:30:00 in daylight saving time. An hour later it is 02:30 again.
        let clocks = Clocks::of(1_792_888_200_000_000_000, zone);
        for millis in [0, 1, 1_234, 3_600_000, 90_000_000] {
            let at = Time::from_start(Duration::from_millis(millis));
            let full = clocks.full(at);
            assert_eq!(
                read(&full, &clocks, &|| Duration::ZERO).unwrap(),
                Some(at),
                "{full}"
            );
            let later = at + Duration::from_micros(999);
            for printed in [full, clocks.short(at)] {
                assert!(until_next(&printed, at) > later, "{printed}");
            }
        }
        let at = Time::from_start(Duration::from_secs(1));
        for exact in ["1s", "1.000s", "22:00:01", "22:00:01.5"] {
            assert_eq!(until_next(exact, at), at, "{exact}");
        }
    }

    #[test]
    fn the_date_is_shown_where_it_is_another() {
        let clocks = Clocks::of(STARTED, TimeZone::UTC);
        let after = |seconds| Time::from_start(Duration::from_secs(seconds));
        assert_eq!(clocks.short(after(1)), "22:00:01.000");
        assert_eq!(clocks.short(after(7200)), "2026-03-02 00:00:00.000");
        assert_eq!(clocks.full(after(0)), "2026-03-01 22:00:00.000 UTC");
    }
}
