//! Processes that tests kill (`kill -9`) in the middle of their work.
//!
//! The victim is this same test binary, started with a single test that does nothing unless it runs
//! as a victim. It prints a line for each completed step.

use std::env;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

const PATH: &str = "THANE_TEST_VICTIM_PATH";
const FROM: &str = "THANE_TEST_VICTIM_FROM";
/// The prefix that distinguishes a victim's lines from the test harness's output.
const MARK: &str = "victim has done ";

/// A running victim. Dropping it kills the process.
pub(crate) struct Victim {
    child: Child,
    steps: Receiver<(u64, Instant)>,
}

/// The output of a victim before it was killed.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) steps: Vec<(u64, Instant)>,
}

impl Progress {
    /// The last step that was printed at least `margin` before `end`, by the reader's clock.
    pub(crate) fn before(&self, end: Instant, margin: Duration) -> u64 {
        let reported = self.steps.iter().rev().find(|(_, at)| *at + margin <= end);
        reported.map_or(0, |(step, _)| *step)
    }
}

impl Victim {
    /// Starts the test with this full name as a victim that works on `path` and numbers its steps
    /// starting at `from`.
    pub(crate) fn start(test: &str, path: &Path, from: u64) -> Self {
        let mut child = Command::new(env::current_exe().unwrap())
            .args(["--exact", test, "--nocapture"])
            .env(PATH, path)
            .env(FROM, from.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (reported, steps) = channel();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                // The test name precedes the marker on the same line.
                let step = line.split(MARK).nth(1).and_then(|step| step.parse().ok());
                if step.is_some_and(|step| reported.send((step, Instant::now())).is_err()) {
                    return;
                }
            }
        });
        Self { child, steps }
    }

    /// Waits for the victim's first step.
    pub(crate) fn first_step(&self) -> (u64, Instant) {
        self.steps
            .recv_timeout(Duration::from_secs(60))
            .expect("the victim starts working")
    }

    /// Kills the victim. Returns its output and the time of the kill.
    pub(crate) fn kill(mut self) -> (Progress, Instant) {
        let end = Instant::now();
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        // The sender is dropped when the pipe closes.
        (
            Progress {
                steps: self.steps.iter().collect(),
            },
            end,
        )
    }
}

impl Drop for Victim {
    fn drop(&mut self) {
        // The process may be dead already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Returns the victim's path and first step, or `None` if this process is not a victim.
pub(crate) fn orders() -> Option<(PathBuf, u64)> {
    Some((
        env::var_os(PATH)?.into(),
        env::var(FROM).ok()?.parse().ok()?,
    ))
}

/// Prints a completed step from the victim.
pub(crate) fn report_step(step: u64) {
    let mut stdout = std::io::stdout().lock();
    // Exit if the parent has stopped reading.
    if writeln!(stdout, "{MARK}{step}")
        .and_then(|()| stdout.flush())
        .is_err()
    {
        std::process::exit(0);
    }
}

/// Returns random delays between starting a victim and killing it. Prints the seed.
pub(crate) fn moments(count: usize, longest: Duration) -> Vec<Duration> {
    let seed = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .subsec_nanos();
    let seed = env::var("THANE_TEST_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(seed);
    println!("kill moments of THANE_TEST_SEED={seed}");
    let mut state = seed;
    let draws = std::iter::repeat_with(|| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        longest.mul_f64(f64::from(state >> 8) / f64::from(1 << 24))
    });
    draws.take(count).collect()
}
