//! Runs worlds in child processes, several at a time.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::{
    env, fs,
    num::NonZeroUsize,
    process::Command,
    sync::{Mutex, mpsc},
    thread,
    time::Duration,
};
use thane::sync::lock;
use xtask::arguments::Arguments;

/// The flag that makes a child print its result as one line of JSON.
pub(crate) const JSON: &str = "--json";

/// Reads the number of children that run at a time.
pub(crate) fn jobs(arguments: &mut Arguments) -> Result<usize> {
    let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let jobs = arguments.value("--jobs", cores)?;
    ensure!(jobs > 0, "--jobs must be at least 1");
    Ok(jobs)
}

/// Runs this binary with these arguments, and returns the result that it prints.
pub(crate) fn run(arguments: &[&str]) -> Result<Value> {
    let output = Command::new(env::current_exe()?)
        .args(arguments)
        .arg(JSON)
        // Clients create an error for every failed request, and backtraces are slow.
        .env("RUST_LIB_BACKTRACE", "0")
        .output()?;
    serde_json::from_slice(&output.stdout).with_context(|| {
        let errors = String::from_utf8_lossy(&output.stderr);
        format!("the run ended with {}: {}", output.status, errors.trim())
    })
}

/// Applies `work` to each input on several threads, and passes the results to `collect` as they
/// arrive.
pub(crate) fn for_each<I: Send, O: Send>(
    inputs: impl Iterator<Item = I> + Send,
    threads: usize,
    work: impl Fn(&I) -> O + Sync,
    mut collect: impl FnMut(I, O),
) {
    let inputs = Mutex::new(inputs);
    let next = || lock(&inputs).next();
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for sender in std::iter::repeat_n(sender, threads) {
            let (next, work) = (&next, &work);
            scope.spawn(move || {
                while let Some(input) = next() {
                    let output = work(&input);
                    // The receiver outlives this thread.
                    _ = sender.send((input, output));
                }
            });
        }
        for (input, output) in results {
            collect(input, output);
        }
    });
}

/// The CPU time that this process has used.
pub(crate) fn cpu_time() -> Option<Duration> {
    /// Linux reports the times in hundredths of a second.
    const TICK: Duration = Duration::from_millis(10);

    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let (_, fields) = stat.rsplit_once(") ")?;
    // The user and the system time are the 12th and 13th fields after the name.
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<u32>);
    Some(TICK * ticks.sum::<Result<u32, _>>().ok()?)
}
