//! Runs queues of jobs concurrently, and reports their progress.

use super::{
    job::{Finished, Job, Kind, Verdict},
    tally::{Failure, Tally},
};
use crate::{Outcome, process::target_folder};
use anyhow::{Context as _, Result};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs::{self, File},
    mem,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

/// Maximum number of failed real-time tests that are retried. If more fail, the machine is not the
/// cause.
const RETRIES_MAX: usize = 3;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// The file that has each job's duration in its last run, as `MILLISECONDS NAME` lines.
const DURATIONS: &str = "durations.txt";

#[derive(Debug)]
pub(super) struct Runner {
    started: Instant,
    /// Holds the durations, and the logs of running and failed jobs.
    directory: PathBuf,
    state: Mutex<State>,
    /// Keeps a second run from deleting the logs of this one.
    _lock: File,
}

#[derive(Debug, Default)]
struct State {
    tally: Tally,
    /// The number of tests in this run.
    tests: usize,
    logs: usize,
    running: BTreeMap<String, Instant>,
    durations: BTreeMap<String, Duration>,
    /// Failed jobs that may be retried.
    retries: Vec<Job>,
}

impl Runner {
    pub(super) fn new() -> Result<Self> {
        Self::in_directory(target_folder().join("xtask"))
    }

    fn in_directory(directory: PathBuf) -> Result<Self> {
        fs::create_dir_all(&directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
        let lock = File::create(directory.join("lock")).context("cannot create the lock file")?;
        if lock.try_lock().is_err() {
            println!(
                "waiting for another `cargo xtask test` that uses {}",
                directory.display()
            );
            lock.lock().context("cannot acquire the lock file")?;
        }
        let logs = directory.join("logs");
        // The previous run's logs, if there are any.
        _ = fs::remove_dir_all(&logs);
        fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
        let state = State {
            durations: read_durations(&directory.join(DURATIONS)),
            ..State::default()
        };
        Ok(Self {
            started: Instant::now(),
            directory,
            state: Mutex::new(state),
            _lock: lock,
        })
    }

    /// Registers the tests of this run. The run fails unless each of them reports a result.
    pub(super) fn expect(&self, tests: impl Iterator<Item = String>) {
        let mut state = self.state();
        state.tally.pending.extend(tests);
        state.tests = state.tally.pending.len();
    }

    /// Adds lines to the summary.
    pub(super) fn note(&self, lines: impl IntoIterator<Item = String>) {
        self.state().tally.notes.extend(lines);
    }

    /// Records a check that ran in this process, given the problems that it found.
    pub(super) fn record_check(&self, name: &str, problems: Result<Vec<String>>) {
        let problems = problems.unwrap_or_else(|error| vec![format!("{error:#}")]);
        let reason = match problems.as_slice() {
            [] => {
                self.print(&format!("passed: {name}"));
                self.state().tally.passed += 1;
                return;
            }
            [only] => only.clone(),
            several => format!("{} problems", several.len()),
        };
        let output = problems.join("\n");
        self.print(&format!("FAILED: {name}\n{output}"));
        self.state().tally.failures.push(Failure {
            name: name.to_owned(),
            reason,
            output,
            log: None,
        });
    }

    /// Records a check that cannot be started.
    pub(super) fn record_skip(&self, name: &str, reason: &str) {
        let mut state = self.state();
        let names = state.tally.skipped.entry(reason.to_owned()).or_default();
        names.push(name.to_owned());
    }

    /// Runs the jobs, at most `slots` at a time. Those that took longest in the last run start
    /// first.
    pub(super) fn run_all(&self, mut jobs: Vec<Job>, slots: usize) {
        let state = self.state();
        jobs.sort_by_key(|job| {
            Reverse(
                state
                    .durations
                    .get(&job.name)
                    .copied()
                    .unwrap_or(Duration::MAX),
            )
        });
        drop(state);
        let queue = Mutex::new(jobs.into_iter());
        let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
        thread::scope(|scope| {
            for _ in 0..slots {
                scope.spawn(|| {
                    while let Some(job) = next() {
                        self.run(job);
                    }
                });
            }
        });
    }

    /// Runs one job and records its result.
    pub(super) fn run(&self, job: Job) -> Finished {
        let mut state = self.state();
        state.logs += 1;
        state.running.insert(job.name.clone(), Instant::now());
        let log = self.directory.join(format!("logs/{}.log", state.logs));
        drop(state);

        let finished = job.run(&log);
        let name = &job.name;
        let elapsed = clock(finished.elapsed);
        let has_failed = matches!(finished.verdict, Verdict::Failed(_));
        match (job.kind, has_failed) {
            (Kind::Setup, true) => self.print(&format!("incomplete: {name}\n{}", finished.output)),
            (_, true) => self.print(&format!("FAILED: {name} ({})", log.display())),
            (Kind::Test, false) => {}
            (_, false) => self.print(&format!("finished in {elapsed}: {name}")),
        }
        if !has_failed {
            // A log that remains is harmless.
            _ = fs::remove_file(&log);
        }

        let mut state = self.state();
        state.running.remove(name);
        state.durations.insert(name.clone(), finished.elapsed);
        state.tally.record(&job, &finished, log);
        if has_failed && job.may_retry {
            state.retries.push(job);
        }
        finished
    }

    /// Runs the failed real-time tests once more, one at a time. Call this when nothing else is
    /// running.
    pub(super) fn retry_failures(&self) {
        let jobs = mem::take(&mut self.state().retries);
        if jobs.len() > RETRIES_MAX {
            return;
        }
        for job in jobs {
            self.print(&format!("retrying alone: {}", job.name));
            let first: Vec<_> = self
                .state()
                .tally
                .failures
                .extract_if(.., |failure| failure.name == job.name)
                .collect();
            if !matches!(self.run(job).verdict, Verdict::Failed(_)) {
                self.state().tally.flaky.extend(first);
            }
        }
    }

    /// Prints a progress line at regular intervals until `work` returns.
    pub(super) fn show_progress(&self, work: impl FnOnce()) {
        let (done, wait) = mpsc::channel::<()>();
        thread::scope(|scope| {
            scope.spawn(move || {
                while wait.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    self.print(&self.progress());
                }
            });
            work();
            drop(done);
        });
    }

    fn progress(&self) -> String {
        let state = self.state();
        let done = state.tests - state.tally.pending.len();
        let failed = state.tally.failures.len();
        let oldest = state.running.iter().min_by_key(|(_, started)| **started);
        let oldest =
            oldest.map(|(name, started)| format!("; longest {} {name}", clock(started.elapsed())));
        let running = state.running.len();
        format!(
            "{done}/{} tests, {failed} failed, {running} running{}",
            state.tests,
            oldest.unwrap_or_default()
        )
    }

    /// Prints the summary, and saves the durations for the next run.
    pub(super) fn finish(self) -> Outcome {
        let state = self.state();
        let lines = state
            .durations
            .iter()
            .map(|(name, took)| format!("{} {name}", took.as_millis()));
        // They only affect the order of the next run.
        _ = fs::write(
            self.directory.join(DURATIONS),
            lines.collect::<Vec<_>>().join("\n"),
        );
        println!(
            "{} in {}",
            state.tally.summary(),
            clock(self.started.elapsed())
        );
        state.tally.outcome()
    }

    fn print(&self, line: &str) {
        println!("[{:>5}] {line}", clock(self.started.elapsed()));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_durations(file: &Path) -> BTreeMap<String, Duration> {
    let entry = |line: &str| {
        let (milliseconds, name) = line.split_once(' ')?;
        Some((
            name.to_owned(),
            Duration::from_millis(milliseconds.parse().ok()?),
        ))
    };
    fs::read_to_string(file)
        .unwrap_or_default()
        .lines()
        .filter_map(entry)
        .collect()
}

/// Formats a duration as `M:SS`.
fn clock(duration: Duration) -> String {
    format!("{}:{:02}", duration.as_secs() / 60, duration.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;
    use thane_test_support::SKIP_MARKER;

    use super::*;
    use crate::test::job::tests::{PASS, shell};

    /// Runs `scenario` with a runner in a temporary directory. Returns the outcome and the summary.
    fn run(scenario: impl FnOnce(&Runner)) -> (Outcome, String) {
        let directory = tempdir().unwrap();
        let runner = Runner::in_directory(directory.path().to_owned()).unwrap();
        scenario(&runner);
        runner.retry_failures();
        let summary = runner.state().tally.summary();
        let outcome = runner.finish();
        (outcome, summary)
    }

    /// A test that fails on its first attempt only.
    fn flaky(runner: &Runner, name: &str) -> Job {
        let mut job = shell(name, Kind::Test, &format!("mkdir {name} && exit 1; {PASS}"));
        job.command.current_dir(&runner.directory);
        Job {
            may_retry: true,
            ..job
        }
    }

    #[test]
    fn every_failure_is_reported_with_its_output() {
        let (outcome, summary) = run(|runner| {
            runner.record_check("tidy", Ok(vec!["a broken link".to_owned()]));
            let scripts = [
                ("a", "echo first; exit 1"),
                ("b", PASS),
                ("c", "echo second; exit 1"),
            ];
            runner.run_all(
                scripts
                    .map(|(name, script)| shell(name, Kind::Test, script))
                    .into(),
                2,
            );
        });
        assert_eq!(outcome, Outcome::Failed);
        for text in [
            "a broken link",
            "first",
            "second",
            "1 passed, 3 failed, 0 skipped",
        ] {
            assert!(summary.contains(text), "{text:?} is missing from {summary}");
        }
    }

    #[test]
    fn a_test_that_never_starts_fails_the_run() {
        let (outcome, summary) = run(|runner| {
            runner.expect(["a", "forgotten"].map(str::to_owned).into_iter());
            runner.run(shell("a", Kind::Test, PASS));
        });
        assert_eq!(outcome, Outcome::Failed);
        assert!(summary.contains("never started: forgotten"), "{summary}");
        assert_eq!(run(|_runner| {}).0, Outcome::Failed);
    }

    #[test]
    fn skipped_tests_and_failed_installations_do_not_fail_the_run() {
        let (outcome, summary) = run(|runner| {
            runner.run(shell("install", Kind::Setup, "exit 1"));
            let skips = format!("echo '{SKIP_MARKER}no client'; {PASS}");
            runner.run(shell("a", Kind::Test, &skips));
            runner.run(shell(
                "doc tests",
                Kind::DocTests,
                &format!("{PASS}; {PASS}"),
            ));
        });
        assert_eq!(outcome, Outcome::Held);
        assert!(
            summary.ends_with("NOT RUN, no client: a\n2 passed, 0 failed, 1 skipped"),
            "{summary}"
        );
    }

    #[test]
    fn only_a_few_real_time_tests_are_retried() {
        for (count, expected) in [
            (RETRIES_MAX, Outcome::Held),
            (RETRIES_MAX + 1, Outcome::Failed),
        ] {
            let (outcome, summary) = run(|runner| {
                runner.run_all(
                    (0..count)
                        .map(|number| flaky(runner, &format!("t{number}")))
                        .collect(),
                    2,
                );
            });
            assert_eq!(
                (outcome, summary.contains("FLAKY")),
                (expected, expected == Outcome::Held)
            );
        }
        let deterministic = |runner: &Runner| {
            _ = runner.run(Job {
                may_retry: false,
                ..flaky(runner, "a")
            });
        };
        assert_eq!(run(deterministic).0, Outcome::Failed);
    }
}
