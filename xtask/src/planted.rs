//! `cargo xtask planted`: checks that the sweep finds each bug of `xtask/simulate/planted.patch`.
//!
//! The patch is applied to a clone of the last commit. Each bug is dormant unless `PLANT` names it.

use crate::{
    Outcome,
    arguments::Arguments,
    process::{self, target_folder},
    root,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

const PATCH: &str = "xtask/simulate/planted.patch";

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let seeds: usize = arguments.value("--seeds", 50)?;
    let named: Vec<_> = std::iter::from_fn(|| arguments.word()).collect();
    arguments.finish()?;
    let patch = fs::read_to_string(root().join(PATCH))?;
    let mut bugs = bugs_in(&patch);
    for name in &named {
        ensure!(
            bugs.contains(name.as_str()),
            "unknown bug `{name}`; the choices are {bugs:?}"
        );
    }
    bugs.retain(|bug| named.is_empty() || named.iter().any(|name| name == bug));

    let simulator = build()?;
    let mut missed = Vec::new();
    for bug in bugs {
        println!("==> {bug}");
        let Some(Failure { seed, violation }) = sweep(&simulator, bug, 0, seeds)? else {
            missed.push(bug);
            continue;
        };
        println!("    seed {seed}: {violation}");
        let is_clean = sweep(&simulator, "", seed, 1)?.is_none();
        ensure!(is_clean, "seed {seed} also fails without the bug");
    }
    if !missed.is_empty() {
        println!("==> not found within {seeds} seeds: {}", missed.join(", "));
    }
    Ok(Outcome::held_if(missed.is_empty()))
}

struct Failure {
    seed: usize,
    violation: String,
}

/// Runs seeds with this bug, and returns the first that fails.
fn sweep(simulator: &Path, bug: &str, from: usize, seeds: usize) -> Result<Option<Failure>> {
    let mut sweep = Command::new(simulator);
    sweep.args([
        "sweep",
        &format!("--from={from}"),
        &format!("--seeds={seeds}"),
    ]);
    let output = sweep.env("PLANT", bug).output()?;
    if output.status.success() {
        return Ok(None);
    }
    let report = String::from_utf8(output.stdout)?;
    let failure = report.split_once("FAILED  seed ").and_then(|(_, rest)| {
        Some(Failure {
            seed: rest.split(';').next()?.parse().ok()?,
            violation: rest.lines().nth(1)?.trim().to_owned(),
        })
    });
    let errors = String::from_utf8_lossy(&output.stderr);
    failure
        .with_context(|| format!("the sweep has failed without a violation: {errors}"))
        .map(Some)
}

fn bugs_in(patch: &str) -> BTreeSet<&str> {
    let uses = patch.split("is_planted(\"").skip(1);
    uses.filter_map(|rest| rest.split('"').next()).collect()
}

/// Builds the simulator with the patch, and returns its path.
fn build() -> Result<PathBuf> {
    // Cargo runs in the clone, where a relative path would mean another directory.
    let directory = std::path::absolute(target_folder().join("planted"))?;
    let source = directory.join("source");
    if source.exists() {
        fs::remove_dir_all(&source)?;
    }
    process::run(
        Command::new("git")
            .args(["clone", "--quiet"])
            .arg(root())
            .arg(&source),
    )?;
    process::run(
        Command::new("git")
            .args(["apply", PATCH])
            .current_dir(&source),
    )?;
    let mut cargo = process::cargo();
    cargo.args(["build", "--package=xtask-simulate", "--profile=simulation"]);
    process::run(
        cargo
            .current_dir(&source)
            .env("CARGO_TARGET_DIR", &directory),
    )?;
    Ok(directory.join("simulation/xtask-simulate"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patch_still_applies() {
        let mut check = Command::new("git");
        check.args(["apply", "--check", PATCH]).current_dir(root());
        process::succeeds_quietly(&mut check).expect("move the bugs along with the code");
        let patch = fs::read_to_string(root().join(PATCH)).unwrap();
        assert!(bugs_in(&patch).contains("counts-unsynced"));
    }
}
