//! The last minute of metrics, kept in memory in ten-second intervals. (armon/go-metrics:
//! `inmem.go` and `inmem_signal.go`.)

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use thane_term::local_time;

use super::Kind;
use super::names::Name;

/// The length of an interval.
const INTERVAL_SECONDS: i64 = 10;

/// Maximum number of intervals kept, including the current one.
const INTERVALS_MAX: usize = 6;

/// The time of an observation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Moment {
    pub(super) now: Timestamp,
    pub(super) since_start: Duration,
}

/// The values observed in the most recent intervals.
#[derive(Debug)]
pub(super) struct Intervals {
    recent: VecDeque<Interval>,
}

#[derive(Debug)]
struct Interval {
    start: Timestamp,
    metrics: BTreeMap<(Kind, Name), Aggregate>,
}

/// Observations of one metric in one interval.
#[derive(Debug, Clone)]
struct Aggregate {
    count: u64,
    sum: f64,
    sum_of_squares: f64,
    min: f64,
    max: f64,
    last: f64,
    updated: Moment,
}

impl Intervals {
    pub(super) fn new(now: Timestamp) -> Self {
        let first = Interval {
            start: start_of(now),
            metrics: BTreeMap::new(),
        };
        Self {
            recent: VecDeque::from([first]),
        }
    }

    /// Starts a new interval if one is due. Periods in which nothing was recorded get no interval.
    pub(super) fn advance(&mut self, now: Timestamp) {
        let start = start_of(now);
        if self
            .recent
            .back()
            .is_some_and(|running| running.start == start)
        {
            return;
        }
        self.recent.push_back(Interval {
            start,
            metrics: BTreeMap::new(),
        });
        while self.recent.len() > INTERVALS_MAX {
            self.recent.pop_front();
        }
    }

    /// Adds `count` observations whose sum is `value`. For a gauge, `value` becomes the current
    /// value.
    pub(super) fn add(&mut self, name: &Name, kind: Kind, count: u64, value: f64, updated: Moment) {
        let Some(running) = self.recent.back_mut() else {
            return;
        };
        let each = value / count.max(1) as f64;
        let aggregate = running
            .metrics
            .entry((kind, name.clone()))
            .or_insert_with(|| Aggregate {
                count: 0,
                sum: 0.0,
                sum_of_squares: 0.0,
                min: each,
                max: each,
                last: value,
                updated,
            });
        aggregate.count += count;
        aggregate.sum += value;
        aggregate.sum_of_squares += each * each * count as f64;
        aggregate.min = aggregate.min.min(each);
        aggregate.max = aggregate.max.max(each);
        aggregate.last = value;
        aggregate.updated = updated;
    }

    /// Formats all intervals except the current one.
    pub(super) fn dump(&self, gauge_prefix: &str) -> String {
        let mut text = String::new();
        for interval in self.recent.iter().take(self.recent.len().saturating_sub(1)) {
            let time = go_time(interval.start);
            for ((kind, name), aggregate) in &interval.metrics {
                // Writing to a String cannot fail.
                _ = match kind {
                    Kind::Gauge => {
                        let name = name.under(gauge_prefix).text();
                        writeln!(text, "[{time}][G] '{name}': {:.3}", aggregate.last)
                    }
                    Kind::Counter => {
                        writeln!(
                            text,
                            "[{time}][C] '{}': {}",
                            name.text(),
                            aggregate.describe()
                        )
                    }
                    Kind::Timer => writeln!(
                        text,
                        "[{time}][S] '{}': {}",
                        name.text(),
                        aggregate.describe()
                    ),
                };
            }
        }
        text
    }

    /// Summarizes the last completed interval, or the current one if there is no other.
    /// (armon/go-metrics: `inmem_endpoint.go`.)
    pub(super) fn summary(&self) -> Value {
        let Some(interval) = self.recent.iter().rev().nth(1).or(self.recent.back()) else {
            return Value::Null;
        };
        let of = |wanted: Kind| {
            let metrics = interval
                .metrics
                .iter()
                .filter(move |((kind, _), _)| *kind == wanted);
            metrics.map(|((_, name), aggregate)| (name.text(), aggregate))
        };
        let gauge = |(name, aggregate): (String, &Aggregate)| json!({ "Name": name, "Value": aggregate.last, "Labels": {} });
        let sum = |(name, aggregate): (String, &Aggregate)| {
            json!({
                "Name": name,
                "Count": aggregate.count,
                "Rate": aggregate.sum / INTERVAL_SECONDS as f64,
                "Sum": aggregate.sum,
                "Min": aggregate.min,
                "Max": aggregate.max,
                "Mean": aggregate.sum / aggregate.count.max(1) as f64,
                "Stddev": aggregate.deviation(),
                "Labels": {},
            })
        };
        json!({
            "Timestamp": interval.start.strftime("%Y-%m-%d %H:%M:%S +0000 UTC").to_string(),
            "Gauges": of(Kind::Gauge).map(gauge).collect::<Vec<_>>(),
            "Points": [],
            "Counters": of(Kind::Counter).map(sum).collect::<Vec<_>>(),
            "Samples": of(Kind::Timer).map(sum).collect::<Vec<_>>(),
        })
    }
}

impl Aggregate {
    fn deviation(&self) -> f64 {
        let count = self.count as f64;
        let divisor = count * (count - 1.0);
        let variance = (count * self.sum_of_squares - self.sum * self.sum) / divisor;
        // Do not report rounding errors among equal values as a deviation.
        if divisor <= 0.0 || variance <= f64::EPSILON * self.sum_of_squares {
            0.0
        } else {
            variance.sqrt()
        }
    }

    fn describe(&self) -> String {
        let Self {
            count,
            sum,
            min,
            max,
            ..
        } = self;
        let updated = format!(
            "{} m=+{}.{:09}",
            go_time(self.updated.now),
            self.updated.since_start.as_secs(),
            self.updated.since_start.subsec_nanos()
        );
        let deviation = self.deviation();
        if deviation == 0.0 {
            return format!("Count: {count} Sum: {sum:.3} LastUpdated: {updated}");
        }
        let mean = sum / *count as f64;
        format!(
            "Count: {count} Min: {min:.3} Mean: {mean:.3} Max: {max:.3} Stddev: {deviation:.3} \
             Sum: {sum:.3} LastUpdated: {updated}"
        )
    }
}

fn start_of(now: Timestamp) -> Timestamp {
    let seconds = now.as_second().div_euclid(INTERVAL_SECONDS) * INTERVAL_SECONDS;
    Timestamp::from_second(seconds).unwrap_or(now)
}

/// Formats a time as Go does: `2026-11-21 19:49:24.5 +0000 UTC`.
fn go_time(time: Timestamp) -> String {
    let local = time.to_zoned_datetime(local_time::zone());
    let fraction = format!("{:09}", local.subsec_nanosecond());
    let fraction = fraction.trim_end_matches('0');
    let dot = if fraction.is_empty() { "" } else { "." };
    let zone = local.strftime("%z %Z").to_string();
    format!(
        "{}{dot}{fraction} {zone}",
        local.strftime("%Y-%m-%d %H:%M:%S")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Moment {
        let now = Timestamp::from_second(1_700_000_000 + second).unwrap();
        Moment {
            now,
            since_start: Duration::new(3, 626_376),
        }
    }

    #[test]
    fn a_completed_interval_is_written_as_serf_writes_it() {
        let mut intervals = Intervals::new(at(0).now);
        for (value, second) in [(19.0, 1), (113.0, 2), (32.0, 3)] {
            intervals.add(
                &Name::plain("serf.msgs.sent"),
                Kind::Timer,
                1,
                value,
                at(second),
            );
        }
        intervals.add(&Name::plain("serf.events"), Kind::Counter, 3, 3.0, at(3));
        intervals.add(
            &Name::plain("memberlist.health.score"),
            Kind::Gauge,
            1,
            2.0,
            at(4),
        );
        assert_eq!(intervals.dump(""), "", "the current interval is not shown");
        intervals.advance(at(11).now);
        let start = go_time(at(0).now);
        let updated = go_time(at(3).now);
        assert_eq!(
            intervals.dump("serfhost."),
            format!(
                "[{start}][G] 'serf-agent.serfhost.memberlist.health.score': 2.000\n\
                 [{start}][C] 'serf-agent.serf.events': Count: 3 Sum: 3.000 LastUpdated: {updated} \
                 m=+3.000626376\n\
                 [{start}][S] 'serf-agent.serf.msgs.sent': Count: 3 Min: 19.000 Mean: 54.667 Max: \
                 113.000 Stddev: 50.935 Sum: 164.000 LastUpdated: {updated} m=+3.000626376\n"
            )
        );
    }

    #[test]
    fn the_last_completed_interval_is_summed_up_as_consul_does() {
        let mut intervals = Intervals::new(at(0).now);
        let gauge = Name::plain("memberlist.health.score");
        intervals.add(&gauge, Kind::Gauge, 1, 2.0, at(1));
        assert_eq!(
            intervals.summary()["Gauges"][0]["Value"],
            2.0,
            "only the current interval exists"
        );
        for value in [1.0, 3.0] {
            intervals.add(&Name::plain("serf.msgs.sent"), Kind::Timer, 1, value, at(2));
        }
        intervals.advance(at(11).now);
        intervals.add(&gauge, Kind::Gauge, 1, 5.0, at(11));
        let sent = json!({
            "Name": "serf-agent.serf.msgs.sent", "Count": 2, "Rate": 0.4, "Sum": 4.0, "Min": 1.0, "Max": 3.0,
            "Mean": 2.0, "Stddev": 2.0_f64.sqrt(), "Labels": {},
        });
        let score =
            json!({ "Name": "serf-agent.memberlist.health.score", "Value": 2.0, "Labels": {} });
        let start = "2023-11-14 22:13:20 +0000 UTC";
        let summary = json!({ "Timestamp": start, "Gauges": [score], "Points": [], "Counters": [], "Samples": [sent] });
        assert_eq!(intervals.summary(), summary);
    }

    #[test]
    fn one_minute_is_kept() {
        let mut intervals = Intervals::new(at(0).now);
        for second in (0..300).step_by(10) {
            intervals.advance(at(second).now);
            intervals.add(
                &Name::plain("serf.events"),
                Kind::Counter,
                1,
                1.0,
                at(second),
            );
        }
        assert_eq!(intervals.dump("").lines().count(), INTERVALS_MAX - 1);
    }

    #[test]
    fn times_are_written_as_go_writes_them() {
        let time: Timestamp = "2026-11-21T19:49:05.68484824Z".parse().unwrap();
        let text = go_time(time);
        assert!(
            text.contains(":05.68484824 +") || text.contains(":05.68484824 -"),
            "{text}"
        );
        assert!(!go_time("2026-11-21T19:49:00Z".parse().unwrap()).contains('.'));
    }
}
