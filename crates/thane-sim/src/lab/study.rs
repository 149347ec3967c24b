//! Runs over several seeds, and comparisons of two setups.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;

use super::measures::{MEASURES, Measure};
use super::play::{Progress, run};
use super::report::Report;
use super::setup::{Setup, SetupError};
use super::statistics::Summary;
use crate::papers::for_each;

/// A setup and its results, in seed order.
#[derive(Debug, Clone)]
pub struct Study {
    /// The setup.
    pub setup: Setup,
    /// One report for each seed.
    pub reports: Vec<Report>,
}

/// Two setups and their results for the same seeds.
#[derive(Debug, Clone)]
pub struct Comparison {
    /// The first study.
    pub a: Study,
    /// The second study.
    pub b: Study,
}

/// Runs a setup once per seed, on `threads` threads. The number of threads does not affect the
/// results. `progress` receives a seed's index and the progress of its run. If it returns false,
/// all runs stop and report their measurements so far.
///
/// # Errors
/// Returns the error of the first run that failed.
pub fn study(
    setup: &Setup,
    seeds: &[u64],
    threads: NonZeroUsize,
    progress: &(dyn Fn(usize, &Progress) -> bool + Sync),
) -> Result<Study, SetupError> {
    let stopped = AtomicBool::new(false);
    let run_unless_stopped = |&(place, seed): &(usize, u64)| {
        if stopped.load(Ordering::Relaxed) {
            return None;
        }
        let result = run(setup, seed, &mut |how_far| {
            let go_on = progress(place, how_far) && !stopped.load(Ordering::Relaxed);
            stopped.fetch_or(!go_on, Ordering::Relaxed);
            go_on
        });
        stopped.fetch_or(result.is_err(), Ordering::Relaxed);
        Some(result)
    };
    let runs: Vec<_> = seeds.iter().copied().enumerate().collect();
    let results = for_each(
        &runs,
        threads.get().min(seeds.len()),
        run_unless_stopped,
        |_| {},
    );
    let mut reports = results
        .into_iter()
        .flatten()
        .collect::<Result<Vec<_>, _>>()?;
    // A run that was stopped while its cluster formed has no measurements.
    reports.retain(|report| !report.interrupted || report.seconds > 0.0);
    Ok(Study {
        setup: setup.clone(),
        reports,
    })
}

impl Study {
    /// Whether the study was interrupted before all runs had finished.
    pub fn is_interrupted(&self, runs: usize) -> bool {
        self.reports.len() < runs || self.reports.iter().any(|report| report.interrupted)
    }

    /// Summarizes a metric over all runs, or returns `None` if no run has a value.
    pub fn summary(&self, measure: &Measure) -> Option<Summary> {
        Summary::of(&self.values(measure))
    }

    /// A metric's value in each run that has one.
    pub fn values(&self, measure: &Measure) -> Vec<f64> {
        self.reports.iter().filter_map(measure.of).collect()
    }

    /// The seeds, in order.
    pub fn seeds(&self) -> Vec<u64> {
        self.reports.iter().map(|report| report.seed).collect()
    }

    /// The study as a JSON document.
    pub fn document(&self, command: &str) -> impl Serialize {
        StudyDocument::of(self, command.to_owned())
    }
}

impl Comparison {
    /// The comparison as a JSON document.
    pub fn document(&self, command: &str) -> impl Serialize {
        let [a, b] = [&self.a, &self.b].map(|study| {
            let arguments = study.setup.arguments();
            StudyDocument::of(
                study,
                format!("thane sim {arguments}").trim_end().to_owned(),
            )
        });
        let rows = MEASURES.iter().filter_map(|measure| {
            let a = self.a.summary(measure);
            let b = self.b.summary(measure);
            if a.is_none() && b.is_none() {
                return None;
            }
            let a = a.map(|it| it.median);
            let b = b.map(|it| it.median);
            Some(RowDocument {
                key: measure.key,
                unit: measure.unit.word(),
                a,
                b,
                difference: a.zip(b).map(|(a, b)| b - a),
                ratio: a.zip(b).and_then(|(a, b)| (a > 0.0).then(|| b / a)),
            })
        });
        ComparisonDocument {
            command: command.to_owned(),
            rows: rows.collect(),
            a,
            b,
        }
    }
}

#[derive(Serialize)]
struct StudyDocument<'a> {
    /// A one-line summary of the setup.
    setup: String,
    /// The command that reproduces the study.
    command: String,
    seeds: Vec<u64>,
    measures: Vec<MeasureDocument>,
    runs: &'a [Report],
}

#[derive(Serialize)]
struct MeasureDocument {
    key: &'static str,
    title: &'static str,
    unit: &'static str,
    /// The median over all seeds.
    median: f64,
    min: f64,
    max: f64,
    /// One for each seed that has a value.
    values: Vec<f64>,
}

impl<'a> StudyDocument<'a> {
    fn of(study: &'a Study, command: String) -> Self {
        let measures = MEASURES.iter().filter_map(|measure| {
            let Summary {
                median, min, max, ..
            } = study.summary(measure)?;
            Some(MeasureDocument {
                key: measure.key,
                title: measure.title,
                unit: measure.unit.word(),
                median,
                min,
                max,
                values: study.values(measure),
            })
        });
        Self {
            setup: study.setup.title(),
            command,
            seeds: study.seeds(),
            measures: measures.collect(),
            runs: &study.reports,
        }
    }
}

#[derive(Serialize)]
struct ComparisonDocument<'a> {
    command: String,
    /// Each metric's medians, and the difference between B and A.
    rows: Vec<RowDocument>,
    a: StudyDocument<'a>,
    b: StudyDocument<'a>,
}

#[derive(Serialize)]
struct RowDocument {
    key: &'static str,
    unit: &'static str,
    a: Option<f64>,
    b: Option<f64>,
    difference: Option<f64>,
    ratio: Option<f64>,
}
