//! The metrics of a run, one number each.

use super::report::{Crash, Report, Spread, SpreadEnd};
use super::statistics::quantile;

/// A metric.
#[derive(Debug, Clone, Copy)]
pub struct Measure {
    /// Its key in JSON.
    pub key: &'static str,
    /// The heading that it appears under.
    pub group: &'static str,
    /// Its title.
    pub title: &'static str,
    /// Its unit.
    pub unit: Unit,
    /// Whether lower or higher values are better.
    pub better: Better,
    /// Extracts its value from a run, or returns `None` if there was nothing to measure.
    pub of: fn(&Report) -> Option<f64>,
}

/// The unit of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Seconds of virtual time.
    Seconds,
    /// A count.
    Count,
    /// A number of times.
    Times,
    /// A fraction, from 0 to 1.
    Share,
    /// A rate per second.
    PerSecond,
    /// Bytes per second.
    BytesPerSecond,
}

/// Which direction is an improvement for a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Better {
    /// Lower is better.
    Lower,
    /// Higher is better.
    Higher,
    /// Neither is better.
    Neither,
}

impl Unit {
    /// Its name in JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Seconds => "seconds",
            Self::Count => "count",
            Self::Times => "times",
            Self::Share => "share",
            Self::PerSecond => "per_second",
            Self::BytesPerSecond => "bytes_per_second",
        }
    }

    /// Formats a value for display: `840 ms`, `12.3 s`, `1.4 kB/s`.
    pub fn show(self, value: f64) -> String {
        match self {
            Self::Seconds => seconds(value),
            Self::Count if value.fract() == 0.0 => format!("{value:.0}"),
            Self::Count => format!("{value:.1}"),
            Self::Times => format!("{value:.1} times"),
            Self::Share => format!("{:.2} %", value * 100.0),
            Self::PerSecond => format!("{value:.2} /s"),
            Self::BytesPerSecond => match value {
                0.0..1e3 => format!("{value:.0} B/s"),
                1e3..1e6 => format!("{:.2} kB/s", value / 1e3),
                _ => format!("{:.2} MB/s", value / 1e6),
            },
        }
    }
}

/// Formats a duration for display.
pub(super) fn seconds(value: f64) -> String {
    match value {
        0.0..0.9995 => format!("{:.0} ms", value * 1e3),
        0.0..10.0 => format!("{value:.2} s"),
        0.0..120.0 => format!("{value:.1} s"),
        0.0..7200.0 => format!("{:.1} min", value / 60.0),
        _ => format!("{:.1} h", value / 3600.0),
    }
}

fn at_quantile(values: impl Iterator<Item = Option<f64>>, share: f64) -> Option<f64> {
    let mut there: Vec<_> = values.flatten().collect();
    there.sort_by(f64::total_cmp);
    quantile(&there, share)
}

/// A quantile in which `None` means "never" and sorts last. Returns `None` if the quantile falls on
/// such a value.
fn at_quantile_or_never(times: impl Iterator<Item = Option<f64>>, share: f64) -> Option<f64> {
    at_quantile(times.map(|time| Some(time.unwrap_or(f64::INFINITY))), share)
        .filter(|time| time.is_finite())
}

fn median_or_never<T>(all: &[T], of: fn(&T) -> Option<f64>) -> Option<f64> {
    at_quantile_or_never(all.iter().map(of), 0.5)
}

/// A quantile of the detection delays over all crashes and members. Members that never detected a
/// crash sort last.
fn of_all_who_should_know(report: &Report, share: f64) -> Option<f64> {
    let all = report.crashes.iter().flat_map(|crash| {
        let delays = crash.delays.iter().map(|delay| Some(f64::from(*delay)));
        delays.chain(std::iter::repeat_n(None, crash.unaware))
    });
    at_quantile_or_never(all, share)
}

/// The total number of missed deliveries.
fn missing(spreads: &[Spread], run_seconds: f64) -> Option<f64> {
    let missed = spreads
        .iter()
        .filter(|spread| spread.end(run_seconds) == SpreadEnd::Missed);
    if_any(
        !spreads.is_empty(),
        missed
            .map(|spread| spread.members.saturating_sub(spread.reached) as u64)
            .sum(),
    )
}

/// Returns the count, or `None` if there was nothing to count.
fn if_any(there: bool, value: u64) -> Option<f64> {
    there.then_some(value as f64)
}

fn if_nonzero(count: u64) -> Option<f64> {
    if_any(count > 0, count)
}

fn from_millis(millis: u64) -> f64 {
    millis as f64 / 1e3
}

const fn lower(
    group: &'static str,
    key: &'static str,
    title: &'static str,
    unit: Unit,
    of: fn(&Report) -> Option<f64>,
) -> Measure {
    Measure {
        key,
        group,
        title,
        unit,
        better: Better::Lower,
        of,
    }
}

/// The Ethernet, IPv4 and UDP headers of one packet.
const FRAME_HEADER_BYTES: f64 = 42.0;

const START: &str = "Cluster formation";
const CRASHES: &str = "Crash detection";
const ALARMS: &str = "False alarms";
const SPREAD: &str = "User event delivery";
const TOPICS: &str = "Topic message delivery";
const VIEWS: &str = "Membership convergence";
const LIES: &str = "Lies";
const TRAFFIC: &str = "Traffic per member";

/// All metrics, in the order in which they are shown.
pub const MEASURES: &[Measure] = &[
    Measure {
        better: Better::Neither,
        ..lower(
            START,
            "start_last",
            "time until the last member starts",
            Unit::Seconds,
            |report| report.start?.last,
        )
    },
    lower(
        START,
        "start_complete",
        "time until all lists are complete",
        Unit::Seconds,
        |report| report.start?.complete,
    ),
    lower(
        START,
        "start_complete_since_last",
        "time from the last start to completion",
        Unit::Seconds,
        |report| {
            let start = report.start?;
            Some(start.complete? - start.last?)
        },
    ),
    lower(
        CRASHES,
        "crash_suspected",
        "first suspicion after",
        Unit::Seconds,
        |report| median_or_never(&report.crashes, |crash| crash.suspected),
    ),
    lower(
        CRASHES,
        "crash_avoided",
        "out of discovery everywhere after",
        Unit::Seconds,
        |report| report.alarms.avoided_after_ms_median.map(from_millis),
    ),
    lower(
        CRASHES,
        "crash_first",
        "first member knows after",
        Unit::Seconds,
        |report| median_or_never(&report.crashes, |crash| crash.first),
    ),
    lower(
        CRASHES,
        "crash_half",
        "half of the members know after",
        Unit::Seconds,
        |report| median_or_never(&report.crashes, |crash| crash.half),
    ),
    lower(
        CRASHES,
        "crash_last",
        "the last member knows after",
        Unit::Seconds,
        |report| median_or_never(&report.crashes, |crash| crash.last),
    ),
    lower(
        CRASHES,
        "crash_known_p90",
        "90 % of all members know within",
        Unit::Seconds,
        |report| of_all_who_should_know(report, 0.9),
    ),
    lower(
        CRASHES,
        "crash_known_p99",
        "99 % of all members know within",
        Unit::Seconds,
        |report| of_all_who_should_know(report, 0.99),
    ),
    lower(
        CRASHES,
        "crash_slowest",
        "slowest detection",
        Unit::Seconds,
        |report| {
            let last = |crash: &Crash| crash.delays.last().map(|delay| f64::from(*delay));
            at_quantile(report.crashes.iter().map(last), 1.0)
        },
    ),
    lower(
        CRASHES,
        "crash_unaware",
        "members that never detected a crash",
        Unit::Count,
        |report| {
            if_any(
                !report.crashes.is_empty(),
                report
                    .crashes
                    .iter()
                    .map(|crash| crash.unaware as u64)
                    .sum(),
            )
        },
    ),
    lower(
        ALARMS,
        "wrong_alarms",
        "false failure declarations",
        Unit::Count,
        |report| Some(report.alarms.wrong as f64),
    ),
    lower(
        ALARMS,
        "wrong_alarms_at_healthy",
        "false declarations by healthy members",
        Unit::Count,
        |report| if_any(report.alarms.wrong > 0, report.alarms.wrong_at_healthy),
    ),
    lower(
        ALARMS,
        "wronged_members",
        "members wrongly declared failed",
        Unit::Count,
        |report| if_any(report.alarms.wrong > 0, report.alarms.wronged_members),
    ),
    lower(
        ALARMS,
        "back_after",
        "time to correct a false alarm",
        Unit::Seconds,
        |report| report.alarms.back_after_ms_median.map(from_millis),
    ),
    lower(
        ALARMS,
        "back_after_slowest",
        "slowest correction",
        Unit::Seconds,
        |report| report.alarms.back_after_ms_max.map(from_millis),
    ),
    lower(
        ALARMS,
        "not_back",
        "false alarms uncorrected at the end",
        Unit::Count,
        |report| if_any(report.alarms.wrong > 0, report.alarms.not_back),
    ),
    lower(
        ALARMS,
        "failed_while_paused",
        "failure declarations: paused members",
        Unit::Count,
        |report| if_nonzero(report.alarms.paused),
    ),
    lower(
        ALARMS,
        "failed_while_impaired",
        "failure declarations: impaired members",
        Unit::Count,
        |report| if_nonzero(report.alarms.impaired),
    ),
    lower(
        ALARMS,
        "failed_while_cut_off",
        "failure declarations across a partition",
        Unit::Count,
        |report| if_nonzero(report.alarms.cut_off),
    ),
    lower(
        ALARMS,
        "failed_late",
        "failure declarations after recovery",
        Unit::Count,
        |report| if_nonzero(report.alarms.outdated),
    ),
    lower(
        ALARMS,
        "suspicions_of_the_living",
        "suspicions of running members",
        Unit::Count,
        |report| Some(report.alarms.suspicions_of_the_living as f64),
    ),
    lower(
        ALARMS,
        "marks_of_the_living",
        "unreachable marks of running members",
        Unit::Count,
        |report| if_nonzero(report.alarms.marks_of_the_living),
    ),
    lower(
        SPREAD,
        "event_half",
        "time to reach half of the members",
        Unit::Seconds,
        |report| median_or_never(&report.events, |event| event.half),
    ),
    lower(
        SPREAD,
        "event_nearly_all",
        "time to reach 99 % of the members",
        Unit::Seconds,
        |report| median_or_never(&report.events, |event| event.nearly_all),
    ),
    lower(
        SPREAD,
        "event_all",
        "time to reach every member",
        Unit::Seconds,
        |report| median_or_never(&report.events, |event| event.all),
    ),
    lower(
        SPREAD,
        "event_slowest",
        "slowest delivery",
        Unit::Seconds,
        |report| {
            let last = |event: &Spread| event.delays.last().map(|delay| f64::from(*delay));
            at_quantile(report.events.iter().map(last), 1.0)
        },
    ),
    lower(
        SPREAD,
        "event_missed",
        "missed deliveries",
        Unit::Count,
        |report| missing(&report.events, report.seconds),
    ),
    Measure {
        better: Better::Higher,
        ..lower(
            SPREAD,
            "query_acks",
            "queries: acknowledgement rate",
            Unit::Share,
            |report| {
                (report.queries.acks_expected > 0)
                    .then(|| report.queries.acks as f64 / report.queries.acks_expected as f64)
            },
        )
    },
    lower(
        SPREAD,
        "query_last_ack",
        "queries: last acknowledgement after",
        Unit::Seconds,
        |report| report.queries.last_ack_median,
    ),
    lower(
        TOPICS,
        "message_half",
        "time to reach half of the members",
        Unit::Seconds,
        |report| median_or_never(&report.messages, |message| message.half),
    ),
    lower(
        TOPICS,
        "message_nearly_all",
        "time to reach 99 % of the members",
        Unit::Seconds,
        |report| median_or_never(&report.messages, |message| message.nearly_all),
    ),
    lower(
        TOPICS,
        "message_all",
        "time to reach every member",
        Unit::Seconds,
        |report| median_or_never(&report.messages, |message| message.all),
    ),
    lower(
        TOPICS,
        "message_missed",
        "missed deliveries",
        Unit::Count,
        |report| missing(&report.messages, report.seconds),
    ),
    lower(
        TOPICS,
        "message_caught_up",
        "deliveries that gossip missed",
        Unit::Count,
        |report| Some(report.gossip?.caught_up as f64),
    ),
    lower(
        TOPICS,
        "message_copies",
        "each member sends each message",
        Unit::Times,
        |report| Some(report.gossip?.copies),
    ),
    lower(
        VIEWS,
        "agreement",
        "time to converge after a change",
        Unit::Seconds,
        |report| {
            at_quantile(
                report.agreements.iter().map(|agreement| agreement.after),
                0.5,
            )
        },
    ),
    lower(
        VIEWS,
        "agreement_slowest",
        "slowest convergence",
        Unit::Seconds,
        |report| {
            at_quantile(
                report.agreements.iter().map(|agreement| agreement.after),
                1.0,
            )
            .filter(|_| report.agreements.len() > 1)
        },
    ),
    lower(
        VIEWS,
        "agreement_missing",
        "changes that never converged",
        Unit::Count,
        |report| {
            let open = report
                .agreements
                .iter()
                .filter(|agreement| agreement.after.is_none())
                .count();
            if_any(!report.agreements.is_empty(), open as u64)
        },
    ),
    lower(
        VIEWS,
        "views_differing_most",
        "peak number of incorrect member lists",
        Unit::Count,
        |report| {
            report
                .samples
                .iter()
                .map(|sample| sample.differing)
                .max()
                .map(|most| most as f64)
        },
    ),
    lower(
        VIEWS,
        "views_wrong_at_end",
        "incorrect member lists at the end",
        Unit::Count,
        |report| Some(report.views_wrong_at_end as f64),
    ),
    lower(
        VIEWS,
        "view_sizes",
        "distinct cluster sizes observed",
        Unit::Count,
        |report| Some(report.view_sizes as f64),
    ),
    Measure {
        better: Better::Neither,
        ..lower(
            LIES,
            "lies",
            "messages sent by byzantine peers",
            Unit::Count,
            |report| Some(report.lies?.sent as f64),
        )
    },
    Measure {
        better: Better::Higher,
        ..lower(
            LIES,
            "lies_refused",
            "packets and messages rejected",
            Unit::Count,
            |report| Some(report.lies?.refused as f64),
        )
    },
    lower(
        LIES,
        "false_names",
        "nonexistent members listed",
        Unit::Count,
        |report| Some(report.lies?.false_names as f64),
    ),
    lower(
        LIES,
        "false_events",
        "deliveries of forged user events",
        Unit::Count,
        |report| Some(report.lies?.false_events as f64),
    ),
    lower(
        LIES,
        "stopped",
        "members that lost their name and stopped",
        Unit::Count,
        |report| Some(report.lies?.stopped as f64),
    ),
    lower(
        TRAFFIC,
        "packets",
        "UDP packets sent",
        Unit::PerSecond,
        |report| Some(report.traffic.packets),
    ),
    lower(
        TRAFFIC,
        "packet_bytes",
        "bytes in UDP packets",
        Unit::BytesPerSecond,
        |report| Some(report.traffic.packet_bytes),
    ),
    lower(
        TRAFFIC,
        "wire_bytes",
        "the same with all headers",
        Unit::BytesPerSecond,
        |report| Some(report.traffic.packet_bytes + report.traffic.packets * FRAME_HEADER_BYTES),
    ),
    lower(
        TRAFFIC,
        "stream_bytes",
        "bytes sent over TCP",
        Unit::BytesPerSecond,
        |report| Some(report.traffic.stream_bytes),
    ),
    lower(
        TRAFFIC,
        "between_packets",
        "UDP packets to other regions",
        Unit::PerSecond,
        |report| Some(report.traffic.between_regions?.packets),
    ),
    lower(
        TRAFFIC,
        "between_bytes",
        "bytes to other regions",
        Unit::BytesPerSecond,
        |report| {
            let between = report.traffic.between_regions?;
            Some(between.packet_bytes + between.stream_bytes)
        },
    ),
    lower(
        TRAFFIC,
        "within_bytes",
        "bytes within the region",
        Unit::BytesPerSecond,
        |report| {
            let all = report.traffic;
            let between = report.traffic.between_regions?;
            Some(all.packet_bytes + all.stream_bytes - between.packet_bytes - between.stream_bytes)
        },
    ),
    lower(
        TRAFFIC,
        "busiest_bytes",
        "bytes sent by the busiest member",
        Unit::BytesPerSecond,
        |report| Some(report.traffic.busiest_bytes),
    ),
    lower(
        TRAFFIC,
        "peak_bytes",
        "bytes sent in the busiest second",
        Unit::BytesPerSecond,
        |report| Some(report.traffic.peak_bytes),
    ),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn values_are_formatted_for_display() {
        for (unit, value, shown) in [
            (Unit::Seconds, 0.0, "0 ms"),
            (Unit::Seconds, 0.9999, "1.00 s"),
            (Unit::Seconds, 12.34, "12.3 s"),
            (Unit::Seconds, 600.0, "10.0 min"),
            (Unit::Count, 3.0, "3"),
            (Unit::Count, 3.5, "3.5"),
            (Unit::Share, 0.9999, "99.99 %"),
            (Unit::BytesPerSecond, 1234.0, "1.23 kB/s"),
        ] {
            assert_eq!(unit.show(value), shown);
        }
    }

    #[test]
    fn metric_keys_are_unique() {
        let keys: BTreeSet<&str> = MEASURES.iter().map(|measure| measure.key).collect();
        assert_eq!(keys.len(), MEASURES.len());
    }
}
