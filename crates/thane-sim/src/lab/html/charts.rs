//! The data for the charts.

use serde::Serialize;

use crate::lab::report::{Report, Sample};
use crate::lab::statistics::quantile;
use crate::lab::study::Study;

/// Maximum number of points on a curve. More would not be visible.
const POINTS_MAX: usize = 240;
/// Maximum number of faults shaded on a chart.
const MARKS_MAX: usize = 60;
/// Maximum number of intervals in a chart of counts or rates. Wide intervals make the counts large
/// enough to compare.
const BINS_MAX: usize = 60;

/// A chart.
#[derive(Debug, Serialize)]
pub(super) struct Chart {
    pub(super) id: &'static str,
    #[serde(skip)]
    pub(super) title: String,
    #[serde(skip)]
    pub(super) about: String,
    pub(super) x: Axis,
    pub(super) y: Axis,
    pub(super) series: Vec<Series>,
    pub(super) marks: Vec<Mark>,
}

/// An axis.
#[derive(Debug, Serialize)]
pub(super) struct Axis {
    pub(super) label: &'static str,
    /// `s`, `share`, `count` or `bytes`.
    pub(super) unit: &'static str,
    /// The end of the axis; the highest value by default.
    pub(super) max: Option<f64>,
}

impl Axis {
    pub(super) fn new(label: &'static str, unit: &'static str) -> Self {
        Self {
            label,
            unit,
            max: None,
        }
    }

    pub(super) fn share(label: &'static str) -> Self {
        Self {
            label,
            unit: "share",
            max: Some(1.0),
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Series {
    pub(super) name: String,
    /// The index of its color.
    pub(super) colour: usize,
    /// `line`, `step` or `bars`. A line may also have a band.
    pub(super) kind: &'static str,
    pub(super) points: Vec<[f64; 2]>,
    /// The lower and upper bound for each point.
    pub(super) band: Vec<[f64; 2]>,
}

/// A fault.
#[derive(Debug, Serialize)]
pub(super) struct Mark {
    what: String,
    from: f64,
    until: f64,
}

/// All charts that have data, for one study or for two side by side.
pub(super) fn charts(studies: &[(&str, &Study)]) -> Vec<Chart> {
    [
        detection(studies),
        spreading(studies),
        views(studies),
        alarms(studies),
        traffic(studies),
    ]
    .into_iter()
    .filter(|chart| chart.series.iter().any(|series| !series.points.is_empty()))
    .collect()
}

/// Prefixes a label with the study's name, if it has one: `A: label`.
fn named(study: &str, what: &str) -> String {
    match (study, what) {
        ("", _) => what.to_owned(),
        (_, "") => study.to_owned(),
        _ => format!("{study}: {what}"),
    }
}

/// Downsamples to every nth point, always keeping the last point.
fn thinned<T: Copy>(points: &[T]) -> Vec<T> {
    let step = points.len().div_ceil(POINTS_MAX).max(1);
    let mut thin: Vec<_> = points.iter().step_by(step).copied().collect();
    if points.len() % step != 1 && step > 1 {
        thin.extend(points.last());
    }
    thin
}

fn seeds_note(studies: &[(&str, &Study)]) -> String {
    let first = studies.first().and_then(|(_, study)| study.reports.first());
    match first {
        Some(report) if studies.iter().any(|(_, study)| study.reports.len() > 1) => {
            format!(" This is the run with seed {}.", report.seed)
        }
        _ => String::new(),
    }
}

fn detection(studies: &[(&str, &Study)]) -> Chart {
    let mut series = Vec::new();
    for (number, (name, study)) in studies.iter().enumerate() {
        let crashes: Vec<_> = study
            .reports
            .iter()
            .flat_map(|report| &report.crashes)
            .collect();
        let mut all: Vec<_> = crashes
            .iter()
            .flat_map(|crash| &crash.delays)
            .copied()
            .collect();
        let pairs = all.len() + crashes.iter().map(|crash| crash.unaware).sum::<usize>();
        all.sort_by(f32::total_cmp);
        let curve = |sorted: &[f32], of: usize| {
            let points: Vec<_> = sorted
                .iter()
                .enumerate()
                .map(|(index, delay)| [f64::from(*delay), (index + 1) as f64 / of.max(1) as f64])
                .collect();
            thinned(&points)
        };
        let mut first: Vec<_> = crashes
            .iter()
            .filter_map(|crash| crash.delays.first())
            .copied()
            .collect();
        first.sort_by(f32::total_cmp);
        let (first_colour, all_colour) = if studies.len() > 1 {
            (number + 2, number)
        } else {
            (2, 0)
        };
        for (what, colour, points) in [
            (
                "crashes detected by any member",
                first_colour,
                curve(&first, crashes.len()),
            ),
            ("members aware of the crash", all_colour, curve(&all, pairs)),
        ] {
            series.push(Series {
                name: named(name, what),
                colour,
                kind: "step",
                points,
                band: Vec::new(),
            });
        }
    }
    Chart {
        id: "detection",
        title: "Crash detection time".to_owned(),
        about: "Over time, the share of crashes detected by at least one member, and the share of \
                members that know of a crash. If a curve does not reach the top, some members \
                never learned of a crash."
            .to_owned(),
        x: Axis::new("time since the crash", "s"),
        y: Axis::share("share"),
        series,
        marks: Vec::new(),
    }
}

fn spreading(studies: &[(&str, &Study)]) -> Chart {
    let mut series = Vec::new();
    for (number, (name, study)) in studies.iter().enumerate() {
        let events: Vec<_> = study
            .reports
            .iter()
            .flat_map(|report| &report.events)
            .collect();
        let mut points = Vec::new();
        let mut band = Vec::new();
        for percent in 1..=100_u32 {
            let share = f64::from(percent) / 100.0;
            let mut times: Vec<_> = events
                .iter()
                .filter_map(|event| {
                    let needed = (share * event.members as f64).ceil() as usize;
                    event.delays.get(needed.max(1) - 1).copied()
                })
                .collect();
            // There is no median if fewer than half of the events reached this many members.
            if times.is_empty() || times.len() * 2 < events.len() {
                break;
            }
            times.sort_by(f32::total_cmp);
            let at = |share| quantile(&times, share).map_or(0.0, f64::from);
            points.push([at(0.5), share]);
            band.push([at(0.05), at(0.95)]);
        }
        let name = named(name, "median event");
        series.push(Series {
            name,
            colour: number,
            kind: "line",
            points,
            band,
        });
    }
    Chart {
        id: "spread",
        title: "How a user event spreads".to_owned(),
        about:
            "The share of members that have received an event, by time since it was sent. The line \
             is the median event, and the band covers 90 % of events."
                .to_owned(),
        x: Axis::new("time since it was sent", "s"),
        y: Axis::share("members"),
        series,
        marks: Vec::new(),
    }
}

/// Builds a time-series chart from the first run of each study.
fn over_time(
    studies: &[(&str, &Study)],
    id: &'static str,
    title: &str,
    about: &str,
    y: Axis,
    curves: impl Fn(&Report) -> Vec<(&'static str, &'static str, Vec<[f64; 2]>)>,
) -> Chart {
    let mut series = Vec::new();
    for (number, (name, study)) in studies.iter().enumerate() {
        let Some(report) = study.reports.first() else {
            continue;
        };
        for (place, (what, kind, points)) in curves(report).into_iter().enumerate() {
            let colour = if studies.len() > 1 {
                number + 2 * place
            } else {
                [0, 2][place % 2]
            };
            series.push(Series {
                name: named(name, what),
                colour,
                kind,
                points,
                band: Vec::new(),
            });
        }
    }
    let first = studies.first().and_then(|(_, study)| study.reports.first());
    let faults = first.map_or_default(|report| report.faults.as_slice());
    let marks = faults.iter().take(MARKS_MAX);
    let marks = marks
        .map(|fault| Mark {
            what: fault.what.clone(),
            from: fault.from,
            until: fault.until,
        })
        .collect();
    let end = studies
        .iter()
        .filter_map(|(_, study)| Some(study.reports.first()?.seconds))
        .fold(0.0, f64::max);
    Chart {
        id,
        title: title.to_owned(),
        about: format!("{about}{}", seeds_note(studies)),
        x: Axis {
            label: "time",
            unit: "s",
            max: Some(end),
        },
        y,
        series,
        marks,
    }
}

fn views(studies: &[(&str, &Study)]) -> Chart {
    over_time(
        studies,
        "views",
        "Members with an incorrect member list",
        "The number of members that list an absent member or omit a running one.",
        Axis::new("members", "count"),
        |report| {
            let curve: Vec<_> = Sample::merged(&report.samples, POINTS_MAX)
                .iter()
                .map(|sample| [sample.at, sample.differing as f64])
                .collect();
            vec![("members with an incorrect list", "step", curve)]
        },
    )
}

fn alarms(studies: &[(&str, &Study)]) -> Chart {
    let mut chart = over_time(
        studies,
        "alarms",
        "Suspicions and false alarms",
        "For each interval, the number of new suspicions, and the number of times a healthy, \
         reachable member was declared failed.",
        Axis::new("number", "count"),
        |report| {
            let bins = Sample::merged(&report.samples, BINS_MAX);
            let curve =
                |of: fn(&Sample) -> u64| bins.iter().map(|bin| [bin.at, of(bin) as f64]).collect();
            vec![
                ("suspicions", "bars", curve(|bin| bin.suspicions)),
                ("false alarms", "bars", curve(|bin| bin.wrong_alarms)),
            ]
        },
    );
    if chart
        .series
        .iter()
        .all(|series| series.points.iter().all(|[_, count]| *count <= 0.0))
    {
        chart.series.clear();
    }
    chart
}

fn traffic(studies: &[(&str, &Study)]) -> Chart {
    over_time(
        studies,
        "traffic",
        "Traffic per member",
        "Average bytes per second sent by a member, excluding UDP, TCP and IP headers.",
        Axis::new("per member per second", "bytes"),
        |report| {
            let bins = Sample::merged(&report.samples, BINS_MAX);
            let mut before = 0.0;
            let mut spans: Vec<f64> = Vec::new();
            for bin in &bins {
                spans.push((bin.at - before).max(1e-3));
                before = bin.at;
            }
            let curve = |of: fn(&Sample) -> u64| {
                bins.iter()
                    .zip(&spans)
                    .map(|(bin, span)| [bin.at, of(bin) as f64 / span / bin.up.max(1) as f64])
                    .collect()
            };
            vec![
                ("over UDP", "line", curve(|bin| bin.packet_bytes)),
                ("over TCP", "line", curve(|bin| bin.stream_bytes)),
            ]
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_loses_nothing() {
        let samples: Vec<Sample> = (1..=1000_u32)
            .map(|number| Sample {
                at: f64::from(number),
                packets: 1,
                differing: number as usize % 7,
                ..Sample::default()
            })
            .collect();
        let bins = Sample::merged(&samples, BINS_MAX);
        assert!(bins.len() <= 60, "{}", bins.len());
        assert_eq!(bins.iter().map(|bin| bin.packets).sum::<u64>(), 1000);
        assert_eq!(bins.last().map(|bin| bin.at), Some(1000.0));
        assert!(
            bins.iter().all(|bin| bin.differing == 6),
            "each bin keeps its worst value"
        );
    }

    #[test]
    fn thin_curves_keep_both_ends() {
        for count in [1, 2, 239, 240, 241, 480, 481, 1000, 100_001] {
            let points: Vec<usize> = (0..count).collect();
            let thin = thinned(&points);
            assert!(thin.len() <= POINTS_MAX + 1, "{count}: {}", thin.len());
            assert_eq!(
                (thin.first(), thin.last()),
                (points.first(), points.last()),
                "{count}"
            );
        }
    }
}
