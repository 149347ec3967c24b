//! Runs scenarios for many seeds in parallel.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use thane_core::sync::lock;
use thane_wire::SortExt;

use crate::check::Watch;
use crate::lab::quantile;
use crate::scenario::{Failure, Report, Rules, Scenario};
use crate::shrink::{Shrunk, shrink};
use crate::tally::Tally;
use crate::world::World;

/// A sweep stops after this many failures, since more would add little information.
const FAILURES_MAX: usize = 5;

/// The result of a sweep.
#[derive(Debug, Default)]
pub struct Summary {
    /// The number of runs without violations.
    pub passed: usize,
    /// The number of scenarios for each set of detector rules.
    pub by_rules: BTreeMap<Rules, usize>,
    /// Counts of the events in all scenarios.
    pub tally: Tally,
    /// The healing time of each run.
    pub healing: Vec<Duration>,
    /// The number of scenarios that healed within the typical time for their settings.
    pub healed_as_typical: usize,
    /// User events sent.
    pub events_sent: u64,
    /// How often an operator had to join partitions that had no knowledge of each other.
    pub operator_joins: u64,
    /// How often an operator had to restart a process.
    pub operator_restarts: u64,
    /// Queries sent while faults were active.
    pub queries_asked: u64,
    /// Key changes that all members completed while faults were active.
    pub keys_rotated: u64,
    /// The total virtual time simulated.
    pub virtual_time: Duration,
    /// The number of runs that were skipped because the failure limit was reached.
    pub not_run: usize,
    /// The failed runs, shrunk and ordered by seed.
    pub failures: Vec<Shrunk>,
}

impl Summary {
    fn add(&mut self, rules: Rules, report: &Report) {
        self.passed += 1;
        *self.by_rules.entry(rules).or_default() += 1;
        self.tally.add(&report.tally);
        self.healing.push(report.healing);
        self.healed_as_typical += usize::from(report.healing <= report.healing_typical);
        self.events_sent += report.events_sent;
        self.operator_joins += report.operator_joins;
        self.operator_restarts += report.operator_restarts;
        self.queries_asked += report.queries_asked;
        self.keys_rotated += report.keys_rotated;
        self.virtual_time += report.virtual_time;
    }

    /// The given quantile (0 to 1) of the healing times.
    pub fn healing_quantile(&self, share: f64) -> Duration {
        let mut sorted = self.healing.clone();
        sorted.sort_unstable();
        quantile(&sorted, share).unwrap_or_default()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.not_run > 0 {
            writeln!(
                f,
                "stopped after {} failures; {} runs were skipped",
                self.failures.len(),
                self.not_run
            )?;
        }
        let hours = self.virtual_time.as_secs_f64() / 3600.0;
        writeln!(
            f,
            "{} runs passed, {} failed; {hours:.1} hours of virtual time",
            self.passed,
            self.failures.len()
        )?;
        let by_rules = self
            .by_rules
            .iter()
            .map(|(rules, count)| format!("{} {count}", rules.name()));
        writeln!(
            f,
            "runs per failure detector: {}",
            by_rules.collect::<Vec<_>>().join(", ")
        )?;
        writeln!(
            f,
            "healing after the last fault: median {:.1?}, 90 % {:.1?}, slowest {:.1?}; {} within \
             the typical time",
            self.healing_quantile(0.5),
            self.healing_quantile(0.9),
            self.healing_quantile(1.0),
            self.healed_as_typical
        )?;
        writeln!(
            f,
            "user events {}, queries {}, keys changed {}; manual joins {}, manual restarts {}",
            self.events_sent,
            self.queries_asked,
            self.keys_rotated,
            self.operator_joins,
            self.operator_restarts
        )?;
        for (name, count) in self.tally.iter() {
            writeln!(f, "  {name:>20} {count}")?;
        }
        Ok(())
    }
}

/// Derives `count` unrelated seeds from one number, using `SplitMix64`.
pub fn seeds(base: u64, count: usize) -> Vec<u64> {
    (1..=count as u64)
        .map(|number| {
            let mut z = base.wrapping_add(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            // Keep seeds short enough to type.
            (z ^ (z >> 31)) >> 24
        })
        .collect()
}

/// The progress of a sweep.
#[derive(Debug)]
pub enum News<'a> {
    /// A run violated a rule. This is reported before shrinking, which can take far longer than the
    /// run.
    Failed(&'a Failure),
    /// The number of runs that have finished so far. A failed run counts as finished only after it
    /// has been shrunk.
    Done(usize),
}

/// Runs the standard fault mix ([`Scenario::draw`]) for each seed, and shrinks the failures.
/// `progress` is called concurrently from several threads. The number of threads does not affect
/// the result of any run.
pub fn sweep(seeds: &[u64], threads: usize, progress: impl Fn(News<'_>) + Sync) -> Summary {
    sweep_with(seeds, threads, &|_| {}, progress)
}

/// Like `sweep`, but prepares each world before it runs, as [`Scenario::run_with`] does.
pub fn sweep_with(
    seeds: &[u64],
    threads: usize,
    prepare: &(impl Fn(&mut World<Watch>) + Sync),
    progress: impl Fn(News<'_>) + Sync,
) -> Summary {
    let next = AtomicUsize::new(0);
    let summary = Mutex::new(Summary::default());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let scenario = Scenario::draw(*seed);
                    let result = scenario.run_with(prepare).map_err(|failure| {
                        progress(News::Failed(&failure));
                        shrink(failure, prepare)
                    });
                    let mut summary = lock(&summary);
                    match result {
                        Ok(report) => summary.add(scenario.parameters.rules, &report),
                        Err(failure) => summary.failures.push(failure),
                    }
                    progress(News::Done(summary.passed + summary.failures.len()));
                    if summary.failures.len() >= FAILURES_MAX {
                        return;
                    }
                }
            });
        }
    });
    let mut summary = summary.into_inner().unwrap_or_else(PoisonError::into_inner);
    summary.not_run = seeds.len() - summary.passed - summary.failures.len();
    summary
        .failures
        .sort_indirect_by_key(|failure| failure.original.scenario.parameters.seed);
    summary
}
