//! Helpers for tasks that consist of named steps.

use crate::{Outcome, arguments::Arguments, process::target_folder};
use anyhow::{Context as _, Result, ensure};
use std::{
    fs, iter,
    path::{self, PathBuf},
    thread,
    time::{Duration, Instant},
};

/// Maximum time to wait for a cluster, which may run in an emulator on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// A name, and the function that runs the step in a context.
pub(crate) type Step<C> = (&'static str, fn(&C) -> Result<()>);

/// Returns the steps that the remaining arguments name, or all steps if there are no arguments.
pub(crate) fn select<C>(all: &[Step<C>], mut arguments: Arguments) -> Result<Vec<Step<C>>> {
    let wanted: Vec<_> = iter::from_fn(|| arguments.word()).collect();
    arguments.finish()?;
    let names: Vec<_> = all.iter().map(|(name, _)| *name).collect();
    for name in &wanted {
        ensure!(
            names.contains(&name.as_str()),
            "unknown step `{name}`; choose from {}",
            names.join(", ")
        );
    }
    Ok(all
        .iter()
        .filter(|(name, _)| wanted.is_empty() || wanted.iter().any(|word| word == name))
        .copied()
        .collect())
}

/// Runs every step, even after a failure, and prints a summary.
pub(crate) fn run<C>(steps: &[Step<C>], context: &C) -> Outcome {
    let mut failed = Vec::new();
    for (name, step) in steps {
        println!("==> {name}");
        let started = Instant::now();
        match step(context) {
            Ok(()) => println!("    passed in {:.0?}", started.elapsed()),
            Err(error) => {
                println!("    FAILED: {error:#}");
                failed.push(*name);
            }
        }
    }
    println!(
        "\n{} of {} steps passed",
        steps.len() - failed.len(),
        steps.len()
    );
    if !failed.is_empty() {
        println!("FAILED: {}", failed.join(", "));
    }
    Outcome::held_if(failed.is_empty())
}

/// Retries until the attempt succeeds. After a timeout, returns its last error.
pub(crate) fn eventually<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < PATIENCE => thread::sleep(Duration::from_millis(500)),
            result => return result.with_context(|| format!("timed out after {PATIENCE:?}")),
        }
    }
}

/// Creates or empties a directory under the target directory, and returns its absolute path.
pub(crate) fn empty_directory(name: &str) -> Result<PathBuf> {
    let directory = path::absolute(target_folder().join(name))?;
    if directory.exists() {
        fs::remove_dir_all(&directory)
            .with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    fs::create_dir_all(&directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    Ok(directory)
}
