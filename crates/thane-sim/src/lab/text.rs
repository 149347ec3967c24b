//! Renders a study as text for a terminal.

use super::measures::{Better, MEASURES, Measure, seconds};
use super::report::{Lied, Report, SpreadEnd, Started};
use super::statistics::Summary;
use super::study::{Comparison, Study};

/// The findings of a study in a few sentences, the most important first.
pub fn findings(study: &Study) -> Vec<String> {
    let reports = &study.reports;
    let mut sentences: Vec<_> = of_starts(study).into_iter().collect();
    let crashes: Vec<_> = reports.iter().flat_map(|report| &report.crashes).collect();
    if !crashes.is_empty() {
        let unaware: usize = crashes.iter().map(|crash| crash.unaware).sum();
        let last = crashes
            .iter()
            .filter_map(|crash| crash.delays.last())
            .copied()
            .fold(0.0, f32::max);
        let number = counted(crashes.len() as u64, "crash", "crashes");
        sentences.push(if unaware == 0 {
            format!(
                "Every member knew of {number} within {}.",
                seconds(f64::from(last))
            )
        } else {
            let pairs = counted(unaware as u64, "case", "cases");
            format!(
                "Detection of {number} was incomplete: in {pairs}, a member never learned of a \
                     crash."
            )
        });
    }
    let wrong: u64 = reports.iter().map(|report| report.alarms.wrong).sum();
    sentences.push(if wrong == 0 {
        "No healthy member was declared failed.".to_owned()
    } else {
        let members: u64 = reports
            .iter()
            .map(|report| report.alarms.wronged_members)
            .sum();
        format!(
            "{} declared failed, {} in total.",
            counted(members, "healthy member was", "healthy members were"),
            counted(wrong, "time", "times")
        )
    });
    let ends = reports.iter().flat_map(|report| {
        report
            .events
            .iter()
            .map(move |event| event.end(report.seconds))
    });
    sentences.extend(of_events(&ends.collect::<Vec<SpreadEnd>>()));
    sentences.extend(of_lies(reports));
    if study.setup.rules {
        let mut broken = reports
            .iter()
            .filter_map(|report| Some((report.seed, report.broken_rule.as_ref()?)));
        sentences.push(match broken.next() {
            None if study.setup.is_forged() => {
                "No protocol invariant that applies with byzantine peers was violated.".to_owned()
            }
            None => "No protocol invariant was violated.".to_owned(),
            Some((seed, it)) => format!(
                "A protocol invariant was violated (seed {seed}, after {}, at {}): {}. The \
                 invariant: {}.",
                seconds(it.at),
                it.member,
                it.what,
                it.rule
            ),
        });
    }
    let open = reports
        .iter()
        .flat_map(|report| &report.agreements)
        .filter(|it| it.after.is_none());
    let mut never: Vec<_> = open.map(|it| it.what.as_str()).collect();
    never.dedup();
    if !never.is_empty() {
        never.truncate(5);
        sentences.push(format!(
            "The member lists did not converge after: {}.",
            never.join("; ")
        ));
    }
    if reports.iter().any(|report| report.interrupted) {
        sentences.push("The run was interrupted.".to_owned());
    }
    sentences
}

/// The sentence about user events.
fn of_events(ends: &[SpreadEnd]) -> Option<String> {
    let count = |wanted| ends.iter().filter(|end| **end == wanted).count() as u64;
    let all = ends.len() as u64;
    let missed = count(SpreadEnd::Missed);
    let in_progress = count(SpreadEnd::UnderWay);
    let number = counted(all, "user event", "user events");
    let reached = match (all, missed, in_progress) {
        (0, ..) => return None,
        (_, 0, 0) => return Some(format!("{number} reached every member.")),
        (_, 0, _) => format!("{} of {number} reached every member", all - in_progress),
        _ => format!("Of {number}, {missed} did not reach every running member"),
    };
    Some(match in_progress {
        0 => format!("{reached}."),
        _ => {
            format!(
                "{reached}; {} still in flight when the run ended.",
                counted(in_progress, "was", "were")
            )
        }
    })
}

/// The sentence about the cluster's formation.
fn of_starts(study: &Study) -> Option<String> {
    let starts: Vec<_> = study
        .reports
        .iter()
        .filter_map(|report| report.start)
        .collect();
    let slowest = |of: fn(&Started) -> Option<f64>| {
        let times: Option<Vec<f64>> = starts.iter().map(of).collect();
        Some(times?.into_iter().fold(0.0, f64::max))
    };
    let nodes = study.setup.nodes;
    if starts.is_empty() {
        return None;
    }
    let Some(last) = slowest(|it| it.last) else {
        return Some(format!("Not all {nodes} members had started by the end."));
    };
    let started = format!("All {nodes} members had started after {}", seconds(last));
    Some(
        match (
            slowest(|it| it.complete),
            slowest(|report| Some(report.complete? - report.last?)),
        ) {
            (Some(complete), Some(more)) => {
                format!(
                    "{started}, and knew each other {} later, {} after the first start.",
                    seconds(more),
                    seconds(complete)
                )
            }
            _ => format!("{started}, but they did not all discover each other."),
        },
    )
}

/// The sentence about byzantine peers.
fn of_lies(reports: &[Report]) -> Option<String> {
    let lies: Vec<_> = reports.iter().filter_map(|report| report.lies).collect();
    if lies.is_empty() {
        return None;
    }
    let sum = |of: fn(&Lied) -> u64| lies.iter().map(of).sum::<u64>();
    let sent = counted(sum(|it| it.sent), "byzantine message", "byzantine messages");
    let mut came = Vec::new();
    for (count, one, more) in [
        (
            sum(|lies| lies.false_names as u64),
            "false name was listed",
            "false names were listed",
        ),
        (
            sum(|it| it.false_events),
            "false user event was delivered",
            "false user events were delivered",
        ),
        (
            sum(|it| it.stopped),
            "member lost its name and stopped",
            "members lost their names and stopped",
        ),
    ] {
        if count > 0 {
            came.push(counted(count, one, more));
        }
    }
    Some(if came.is_empty() {
        format!("Of {sent}, none made a member list a false name, deliver a false event or stop.")
    } else {
        format!("As a result of {sent}, {}.", came.join(", "))
    })
}

fn counted(number: u64, one: &str, more: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { more })
}

/// Formats the metrics of a study as a table.
pub fn table(study: &Study) -> String {
    let several = study.reports.len() > 1;
    let columns = if several {
        format!("{:>13}{:>13}{:>13}", "median", "least", "most")
    } else {
        String::new()
    };
    grouped(&columns, |measure| {
        let Summary {
            median, min, max, ..
        } = study.summary(measure)?;
        let cell = |value| format!("{:>13}", measure.unit.show(value));
        Some(if several {
            [median, min, max].map(cell).concat()
        } else {
            cell(median)
        })
    })
}

/// The width of the title column.
const WIDTH: usize = 40;

/// A line for each measure that has `cells`, under a heading for each group.
fn grouped(columns: &str, cells: impl Fn(&Measure) -> Option<String>) -> String {
    let mut lines = Vec::new();
    let mut group = "";
    for measure in MEASURES {
        let Some(cells) = cells(measure) else {
            continue;
        };
        if measure.group != group {
            group = measure.group;
            lines.extend((!lines.is_empty()).then(String::new));
            lines.push(
                format!("{group:<width$}{columns}", width = WIDTH + 2)
                    .trim_end()
                    .to_owned(),
            );
        }
        lines.push(
            format!("  {:<WIDTH$}{cells}", measure.title)
                .trim_end()
                .to_owned(),
        );
    }
    lines.join("\n")
}

/// Formats two studies as a table of each metric's median over all seeds, and of how B compares
/// with A.
pub fn comparison(both: &Comparison) -> String {
    grouped(
        &format!("{:>13}{:>13}  B compared with A", "A", "B"),
        |measure| {
            let a = both.a.summary(measure);
            let b = both.b.summary(measure);
            let show = |summary: Option<Summary>| {
                summary.map_or_else(
                    || "-".to_owned(),
                    |summary| measure.unit.show(summary.median),
                )
            };
            a.or(b)
                .map(|_| format!("{:>13}{:>13}  {}", show(a), show(b), verdict(measure, both)))
        },
    )
}

/// Describes how B differs from A. A setup is called better only if every run has the metric, and
/// its worst run beats the other setup's best run.
pub(super) fn verdict(measure: &Measure, both: &Comparison) -> String {
    let (Some(a), Some(b)) = (both.a.summary(measure), both.b.summary(measure)) else {
        return String::new();
    };
    if a.median.to_bits() == b.median.to_bits() {
        return "same".to_owned();
    }
    let change = if a.median > 0.0 {
        let percent = (b.median / a.median - 1.0) * 100.0;
        if percent.abs() < 0.5 {
            return "about the same".to_owned();
        }
        if percent.abs() < 300.0 {
            format!("{percent:+.0} %")
        } else {
            format!("x {:.1}", b.median / a.median)
        }
    } else {
        format!("+ {}", measure.unit.show(b.median))
    };
    let is_in_all = a.count == both.a.reports.len() && b.count == both.b.reports.len();
    let apart = is_in_all && a.count > 1 && b.count > 1 && (b.max < a.min || b.min > a.max);
    let is_better = match measure.better {
        Better::Lower => Some(b.median < a.median),
        Better::Higher => Some(b.median > a.median),
        Better::Neither => None,
    };
    match (apart, is_better) {
        (true, Some(true)) => format!("{change}, better in every run"),
        (true, Some(false)) => format!("{change}, worse in every run"),
        _ => change,
    }
}
