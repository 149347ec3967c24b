//! The results of a test run, and the summary that is printed at its end.

use super::job::{self, Finished, Job, Kind, Verdict};
use crate::Outcome;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    path::PathBuf,
};

/// Maximum number of lines of a failure's output in the summary. The log file has all of them.
const OUTPUT_LINES_MAX: usize = 300;

/// Maximum number of names in one line of the summary.
const NAMES_MAX: usize = 5;

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) name: String,
    pub(super) reason: String,
    pub(super) output: String,
    pub(super) log: Option<PathBuf>,
}

/// Each test counts as one, and so does each other check.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) passed: usize,
    pub(super) failures: Vec<Failure>,
    /// The first attempts of the tests that passed on a retry.
    pub(super) flaky: Vec<Failure>,
    /// The names of the skipped jobs, by reason.
    pub(super) skipped: BTreeMap<String, Vec<String>>,
    /// The tests that must still report a result. Any that remain at the end fail the run.
    pub(super) pending: BTreeSet<String>,
    pub(super) notes: Vec<String>,
}

impl Tally {
    pub(super) fn record(&mut self, job: &Job, finished: &Finished, log: PathBuf) {
        let name = job.name.clone();
        self.pending.remove(&name);
        match (job.kind, finished.verdict.clone()) {
            (Kind::Setup, _) => {}
            (Kind::DocTests, Verdict::Passed) => {
                self.passed += job::passed_counts(&finished.output).sum::<usize>();
            }
            (_, Verdict::Passed) => self.passed += 1,
            (_, Verdict::Skipped(reason)) => self.skipped.entry(reason).or_default().push(name),
            (_, Verdict::Failed(reason)) => {
                self.failures.push(Failure {
                    name,
                    reason,
                    output: finished.output.clone(),
                    log: Some(log),
                });
            }
        }
    }

    pub(super) fn outcome(&self) -> Outcome {
        Outcome::held_if(self.failures.is_empty() && self.pending.is_empty() && self.passed > 0)
    }

    /// The output of each failure, followed by one line for everything that needs attention.
    pub(super) fn summary(&self) -> String {
        let mut text = String::new();
        for (label, failures) in [
            ("first attempt of", &self.flaky),
            ("output of", &self.failures),
        ] {
            for Failure {
                name, output, log, ..
            } in failures
            {
                let lines: Vec<_> = output
                    .lines()
                    .filter(|line| !line.starts_with("{\"reason\":"))
                    .collect();
                let tail = lines[lines.len().saturating_sub(OUTPUT_LINES_MAX)..].join("\n");
                let log = log
                    .as_ref()
                    .map_or_default(|log| format!(" ({})", log.display()));
                _ = writeln!(text, "\n==> {label} {name}{log}\n{tail}");
            }
        }
        let mut lines = self.notes.clone();
        lines.extend(
            self.skipped
                .iter()
                .map(|(reason, names)| format!("NOT RUN, {reason}: {}", list(names))),
        );
        lines.extend(
            self.flaky
                .iter()
                .map(|failure| format!("FLAKY, passed only when retried alone: {}", failure.name)),
        );
        lines.extend(
            self.failures
                .iter()
                .map(|failure| format!("FAILED: {}: {}", failure.name, failure.reason)),
        );
        if !self.pending.is_empty() {
            lines.push(format!(
                "FAILED: never started: {}",
                list(&Vec::from_iter(self.pending.clone()))
            ));
        }
        if self.passed == 0 && self.failures.is_empty() {
            lines.push(
                "FAILED: nothing ran; check the filters against `cargo xtask test --list`"
                    .to_owned(),
            );
        }
        text.push_str("\n==> result\n");
        for line in lines {
            _ = writeln!(text, "    {line}");
        }
        let failed = self.failures.len() + self.pending.len();
        let skipped: usize = self.skipped.values().map(Vec::len).sum();
        _ = write!(
            text,
            "{} passed, {failed} failed, {skipped} skipped",
            self.passed
        );
        text
    }
}

fn list(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}
