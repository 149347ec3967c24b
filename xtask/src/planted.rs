//! `cargo xtask planted`: checks that the sweep finds each bug of `xtask/simulate/planted.patch`.
//!
//! The patch is applied to a clone of the last commit. Each bug is dormant unless `PLANT` names it.

use crate::{
    Outcome,
    arguments::Arguments,
    process::{self, target_folder},
    root,
};
use anyhow::{Result, ensure};
use std::{collections::BTreeSet, fs, path::PathBuf, process::Command};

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
        let mut sweep = Command::new(&simulator);
        sweep
            .args(["sweep", &format!("--seeds={seeds}")])
            .env("PLANT", bug);
        let output = String::from_utf8(sweep.output()?.stdout)?;
        let mut lines = output
            .lines()
            .skip_while(|line| !line.starts_with("FAILED"));
        match lines.next().zip(lines.next()) {
            Some((seed, violation)) => println!("    {seed}\n    {}", violation.trim()),
            None => missed.push(bug),
        }
    }
    if !missed.is_empty() {
        println!("==> not found within {seeds} seeds: {}", missed.join(", "));
    }
    Ok(Outcome::held_if(missed.is_empty()))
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
