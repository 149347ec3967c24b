//! Shrinks a failing scenario before it is reported, so that it has fewer hosts, fewer steps,
//! simpler settings and a shorter run.
//!
//! Each smaller candidate is run, and replaces the current scenario if it still violates the same
//! rule. A candidate that fails differently is discarded, because it shows a different bug.
//! Shrinking uses neither randomness nor a clock, so a failure always shrinks to the same result.
//! The work is bounded by limits on runs and inputs.

use std::cmp::Ordering;
use std::fmt;

use thane_core::Time;

use crate::network::Quality;
use crate::scenario::{Failure, FailureCause, Planned, Prepare, Rules, Scenario};
use crate::world::HostId;

/// Maximum number of candidates to run.
const RUNS_MAX: usize = 250;
/// Maximum number of inputs for all candidates together, about 30 s of work. If the failing run was
/// expensive, the limit is four times that run's inputs instead.
const INPUTS_MAX: u64 = 6_000_000;
/// The number of seeds to try for a smaller cluster, since removing hosts changes the network's
/// random draws.
const SEEDS_TRIED: u64 = 3;

/// A failure, and the smallest equivalent failure found.
#[derive(Debug, Clone, PartialEq)]
pub struct Shrunk {
    /// The original failure.
    pub original: Box<Failure>,
    /// The smallest scenario that still breaks the same rule.
    pub smallest: Box<Failure>,
    /// The number of candidates that were run.
    pub runs: usize,
}

impl fmt::Display for Shrunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from = &self.original.scenario;
        let to = &self.smallest.scenario;
        let seed = from.parameters.seed;
        writeln!(
            f,
            "seed {seed} FAILED at {}; {} hosts and {} steps, shrunk to {} hosts and {} steps in \
             {} runs:",
            self.original.at,
            from.parameters.hosts,
            from.plan.len(),
            to.parameters.hosts,
            to.plan.len(),
            self.runs
        )?;
        writeln!(f, "{}", self.smallest)?;
        writeln!(
            f,
            "to replay this plan, save it to a file and run \"thane sim sweep -plan FILE\":\n{}",
            to.to_json()
        )?;
        write!(f, "to repeat the full run: thane sim sweep -seed {seed}")
    }
}

/// Shrinks a failure. `prepare` must be the function that the failing run used
/// ([`Scenario::run_with`]).
pub fn shrink(failure: Box<Failure>, prepare: &Prepare<'_>) -> Shrunk {
    let inputs_max = INPUTS_MAX.max(4 * failure.tally.inputs);
    let mut shrinking = Shrinking {
        best: failure.clone(),
        prepare,
        runs: 0,
        inputs: 0,
        inputs_max,
    };
    loop {
        let before = shrinking.size();
        shrinking.cut_the_end();
        shrinking.fewer_hosts();
        shrinking.fewer_steps();
        shrinking.simpler_settings();
        shrinking.shorter();
        if shrinking.size() >= before || shrinking.is_spent() {
            break;
        }
    }
    let Shrinking { best, runs, .. } = shrinking;
    Shrunk {
        original: failure,
        smallest: best,
        runs,
    }
}

struct Shrinking<'a> {
    best: Box<Failure>,
    prepare: &'a Prepare<'a>,
    runs: usize,
    inputs: u64,
    inputs_max: u64,
}

impl Shrinking<'_> {
    fn is_spent(&self) -> bool {
        self.runs >= RUNS_MAX || self.inputs >= self.inputs_max
    }

    fn size(&self) -> (usize, usize, Time) {
        let scenario = &self.best.scenario;
        (
            scenario.parameters.hosts,
            scenario.plan.len(),
            scenario.parameters.faults_until,
        )
    }

    /// Runs a candidate, and keeps it if it fails in the same way.
    fn try_this(&mut self, candidate: &Scenario) -> bool {
        if self.is_spent() || *candidate == self.best.scenario {
            return false;
        }
        self.runs += 1;
        match candidate.run_with(self.prepare) {
            Ok(report) => {
                self.inputs += report.tally.inputs;
                false
            }
            Err(failure) => {
                self.inputs += failure.tally.inputs;
                let is_same = is_same(&failure.cause, &self.best.cause);
                if is_same {
                    self.best = failure;
                }
                is_same
            }
        }
    }

    /// Drops the steps after the failure, which cannot have caused it.
    fn cut_the_end(&mut self) {
        let end = self.best.at;
        self.try_changed(|candidate| candidate.plan.retain(|planned| planned.at <= end));
    }

    /// Tries the smallest failing scenario with one change.
    fn try_changed(&mut self, change: impl FnOnce(&mut Scenario)) -> bool {
        let mut candidate = self.best.scenario.clone();
        change(&mut candidate);
        self.try_this(&candidate)
    }

    /// Tries removing half of the hosts, then a quarter, and so on down to single hosts.
    fn fewer_hosts(&mut self) {
        let mut chunk = self.best.scenario.parameters.hosts / 2;
        while chunk > 0 {
            let mut from = 0;
            while from < self.best.scenario.parameters.hosts {
                if !self.without_hosts(from, chunk) {
                    from += chunk;
                }
            }
            chunk /= 2;
        }
    }

    fn without_hosts(&mut self, from: usize, count: usize) -> bool {
        let mut candidate = self.best.scenario.clone();
        let to = (from + count).min(candidate.parameters.hosts);
        if to - from >= candidate.parameters.hosts {
            return false;
        }
        for gone in (from..to).rev() {
            candidate = without_host(&candidate, HostId(gone as u32));
        }
        let seed = candidate.parameters.seed;
        (0..SEEDS_TRIED).any(|more| {
            candidate.parameters.seed = seed.wrapping_add(more);
            self.try_this(&candidate)
        })
    }

    /// Tries removing half of the steps, then a quarter, and so on down to single steps.
    fn fewer_steps(&mut self) {
        let mut chunk = self.best.scenario.plan.len() / 2;
        while chunk > 0 {
            // Start from the end, because later steps are more often irrelevant.
            let mut to = self.best.scenario.plan.len();
            while to > 0 {
                let from = to.saturating_sub(chunk);
                self.try_changed(|candidate| drop(candidate.plan.drain(from..to)));
                to = from;
            }
            chunk /= 2;
        }
    }

    fn simpler_settings(&mut self) {
        let simplify: [fn(&mut Scenario); 5] = [
            |scenario| scenario.parameters.quality = Quality::good(),
            |scenario| scenario.parameters.rules = Rules::default(),
            |scenario| scenario.parameters.encrypted = false,
            |scenario| scenario.parameters.labelled = false,
            |scenario| scenario.parameters.compressed = false,
        ];
        for simpler in simplify {
            self.try_changed(simpler);
        }
    }

    /// Tries ending the faults at the last step, rounding times to whole seconds, and halving all
    /// times.
    fn shorter(&mut self) {
        let stop_with_the_last = |scenario: &mut Scenario| {
            let last = scenario
                .plan
                .last()
                .map_or(Time::ZERO, |planned| planned.at);
            scenario.parameters.faults_until = scenario
                .parameters
                .faults_until
                .min(last.max(scenario.parameters.faults_from));
        };
        let whole_seconds = |scenario: &mut Scenario| {
            map_times(scenario, |at| {
                Time::from_start(std::time::Duration::from_secs(at.since_start().as_secs()))
            });
        };
        let halve = |scenario: &mut Scenario| {
            map_times(scenario, |at| Time::from_start(at.since_start() / 2));
        };
        self.try_changed(stop_with_the_last);
        for _ in 0..4 {
            if !self.try_changed(halve) {
                break;
            }
        }
        self.try_changed(whole_seconds);
    }
}

fn map_times(scenario: &mut Scenario, map: impl Fn(Time) -> Time) {
    let parameters = &mut scenario.parameters;
    parameters.faults_from = map(parameters.faults_from);
    parameters.faults_until = map(parameters.faults_until);
    for planned in &mut scenario.plan {
        planned.at = map(planned.at);
    }
}

/// Removes a host from a scenario, and renumbers the hosts after it.
fn without_host(scenario: &Scenario, gone: HostId) -> Scenario {
    let mut parameters = scenario.parameters.clone();
    parameters.hosts -= 1;
    let moved = |host: HostId| match host.cmp(&gone) {
        Ordering::Less => Some(host),
        Ordering::Equal => None,
        Ordering::Greater => Some(HostId(host.0 - 1)),
    };
    let plan = scenario
        .plan
        .iter()
        .filter_map(|planned| {
            Some(Planned {
                at: planned.at,
                action: planned.action.with_hosts(moved)?,
            })
        })
        .collect();
    Scenario { parameters, plan }
}

/// Whether two runs failed in the same way: the same rule, the same subject, or the same panic
/// apart from numbers.
fn is_same(one: &FailureCause, other: &FailureCause) -> bool {
    match (one, other) {
        (FailureCause::Violation(one), FailureCause::Violation(other)) => one.rule == other.rule,
        (
            FailureCause::Disagreement { about: one, .. },
            FailureCause::Disagreement { about: other, .. },
        ) => one == other,
        (FailureCause::Panic(one), FailureCause::Panic(other)) => words(one) == words(other),
        _ => false,
    }
}

/// A panic's first line without its numbers.
fn words(message: &str) -> String {
    message
        .lines()
        .next()
        .unwrap_or_default()
        .chars()
        .filter(|it| !it.is_ascii_digit())
        .collect()
}
