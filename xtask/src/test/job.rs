//! One child process of a test run, and how its result is judged.

use crate::process::{self, line_of};
use anyhow::{Context as _, Result};
use std::{
    fs::{self, File},
    path::Path,
    process::{Command, ExitStatus, Stdio},
    sync::LazyLock,
    thread,
    time::{Duration, Instant},
};
use xtask::UNAVAILABLE;

/// Maximum run time of a real-time test. This only catches hangs; the longest test takes about a
/// minute.
const TEST_TIME_MAX: Duration = Duration::from_mins(10);

/// Maximum run time of any other job, which may get little CPU time while the real-time tests run.
const OTHER_TIME_MAX: Duration = Duration::from_mins(45);

/// The niceness of background Cargo commands. Each gets about 10 % of the CPU time that a competing
/// real-time test gets.
const CARGO_NICENESS: &str = "10";
/// The niceness of background tests. They yield to the Cargo commands, which must run one after the
/// other and often use only one core, so that there are still tests to fill the other cores.
const TEST_NICENESS: &str = "19";

/// The text that `thane_test_support::skip` prints before the reason.
const SKIP_MARKER: &str = "TEST SKIPPED: ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Exactly one test of a test binary.
    Test,
    /// `cargo test --doc`, whose tests are counted individually.
    DocTests,
    /// A command that passes if it exits with status 0.
    Check,
    /// Preparation that may fail without failing the run.
    Setup,
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) command: Command,
    /// Whether the job runs at low priority.
    pub(super) is_background: bool,
    /// Whether a stalled machine can explain a failure.
    pub(super) may_retry: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Failed(String),
    Skipped(String),
}

#[derive(Clone, Debug)]
pub(super) struct Finished {
    pub(super) verdict: Verdict,
    /// Standard output and standard error, interleaved.
    pub(super) output: String,
    pub(super) elapsed: Duration,
}

impl Job {
    pub(super) fn new(name: &str, kind: Kind, command: Command) -> Self {
        Self {
            name: name.to_owned(),
            kind,
            command,
            is_background: false,
            may_retry: false,
        }
    }

    /// Runs the job to completion, and writes its output to `log`.
    pub(super) fn run(&self, log: &Path) -> Finished {
        let started = Instant::now();
        let status = self.wait(log, started);
        let output = String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned();
        let verdict = match status {
            Ok(status) => self.judge(status, &output),
            Err(error) => Verdict::Failed(format!("{error:#}")),
        };
        Finished {
            verdict,
            output,
            elapsed: started.elapsed(),
        }
    }

    fn wait(&self, log: &Path, started: Instant) -> Result<ExitStatus> {
        // A file, not a pipe: a process that outlives its test would keep a pipe open.
        let file = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        let mut command = self.prioritized();
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file);
        let child = command
            .spawn()
            .with_context(|| format!("cannot start `{}`", line_of(&command)))?;
        let mut child = process::Killed(child);
        let limit = if self.kind == Kind::Test && !self.is_background {
            TEST_TIME_MAX
        } else {
            OTHER_TIME_MAX
        };
        loop {
            if let Some(status) = child.0.try_wait()? {
                return Ok(status);
            }
            anyhow::ensure!(started.elapsed() < limit, "killed after {limit:?}");
            // Most tests take milliseconds, so poll often at first.
            thread::sleep(
                (started.elapsed() / 8).clamp(Duration::from_millis(1), Duration::from_millis(200)),
            );
        }
    }

    /// A copy of the command, wrapped in `nice` for a background job.
    fn prioritized(&self) -> Command {
        static HAS_NICE: LazyLock<bool> = LazyLock::new(|| process::find("nice").is_some());
        let mut command = Command::new(self.command.get_program());
        if self.is_background && *HAS_NICE {
            command = Command::new("nice");
            let niceness = if self.kind == Kind::Test {
                TEST_NICENESS
            } else {
                CARGO_NICENESS
            };
            command
                .args(["-n", niceness])
                .arg(self.command.get_program());
        }
        command.args(self.command.get_args());
        command.envs(
            self.command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        if let Some(directory) = self.command.get_current_dir() {
            command.current_dir(directory);
        }
        command
    }

    fn judge(&self, status: ExitStatus, output: &str) -> Verdict {
        if self.kind != Kind::Test && status.code() == Some(UNAVAILABLE.into()) {
            Verdict::Skipped(output.lines().last().unwrap_or_default().to_owned())
        } else if !status.success() {
            Verdict::Failed(status.to_string())
        } else if self.kind == Kind::Test && passed_counts(output).last() != Some(1) {
            // libtest also exits with status 0 if no test has this name, or if the test exits the
            // process.
            Verdict::Failed("the binary did not report that this test passed".to_owned())
        } else if self.kind == Kind::Test
            && let Some(reason) = skip_reason(output)
        {
            Verdict::Skipped(reason.to_owned())
        } else {
            Verdict::Passed
        }
    }
}

/// The first reason that a test gave for skipping itself. libtest may have started the line with
/// the test's name.
fn skip_reason(output: &str) -> Option<&str> {
    let (_, rest) = output.split_once(SKIP_MARKER)?;
    rest.lines().next()
}

/// The number of passed tests in each of libtest's summary lines.
pub(super) fn passed_counts(output: &str) -> impl Iterator<Item = usize> {
    output.lines().filter_map(|line| {
        let (_, counts) = line.strip_prefix("test result: ")?.split_once(". ")?;
        counts.split_once(" passed")?.0.parse().ok()
    })
}

#[cfg(test)]
pub(super) mod tests {
    use tempfile::tempdir;

    use super::*;

    pub(in crate::test) const PASS: &str = "echo 'test result: ok. 1 passed; 0 failed; 0 ignored'";

    pub(in crate::test) fn shell(name: &str, kind: Kind, script: &str) -> Job {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Job::new(name, kind, command)
    }

    #[test]
    fn a_test_passes_only_if_it_ran_and_its_binary_exited_cleanly() {
        let directory = tempdir().unwrap();
        let log = directory.path().join("log");
        let passes =
            |script: &str| shell("a", Kind::Test, script).run(&log).verdict == Verdict::Passed;
        assert!(passes(PASS));
        for script in [
            "true",
            "exit 77",
            &PASS.replace("1 passed", "0 passed"),
            &format!("{PASS}; exit 1"),
        ] {
            assert!(!passes(script), "{script}");
        }

        let unavailable = shell("a", Kind::Check, "echo first; echo no Docker >&2; exit 77");
        assert_eq!(
            unavailable.run(&log).verdict,
            Verdict::Skipped("no Docker".to_owned())
        );

        let mut background = Job {
            is_background: true,
            ..shell("a", Kind::Check, "echo $WORD; pwd")
        };
        background.command.env("WORD", "kept").current_dir("/");
        assert_eq!(background.run(&log).output, "kept\n/\n");
    }

    /// Runs this test again as a job, in which it skips itself and then passes or fails.
    #[test]
    fn a_test_that_skips_itself_is_skipped_unless_it_fails() {
        const ENDING: &str = "THANE_TEST_ENDING";
        if let Ok(ending) = std::env::var(ENDING) {
            thane_test_support::skip("no\nIPv6");
            assert_eq!(ending, "pass");
            return;
        }

        let directory = tempdir().unwrap();
        let [passed, failed] = ["pass", "fail"].map(|ending| {
            let mut command = Command::new(std::env::current_exe().unwrap());
            // With one thread, libtest prints the test's name on the line of the reason.
            command
                .args([
                    "--test-threads=1",
                    "--exact",
                    thread::current().name().unwrap(),
                ])
                .env(ENDING, ending);
            Job::new("a", Kind::Test, command)
                .run(&directory.path().join(ending))
                .verdict
        });
        assert_eq!(passed, Verdict::Skipped("no IPv6".to_owned()));
        assert!(matches!(failed, Verdict::Failed(_)), "{failed:?}");
    }
}
