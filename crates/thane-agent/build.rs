//! Records the commit for `thane version`. No other product crate depends on this one, so a new
//! commit rebuilds little.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

const COMMIT_CHARS: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed=THANE_COMMIT");
    let commit = env::var("THANE_COMMIT")
        .ok()
        .or_else(packaged_commit)
        .or_else(checked_out_commit);
    println!(
        "cargo::rustc-env=THANE_BUILD_COMMIT={:.COMMIT_CHARS$}",
        commit.unwrap_or_default()
    );
}

/// Reads the file that `cargo package` adds to a crate.
fn packaged_commit() -> Option<String> {
    let json = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    json.split('"')
        .skip_while(|word| *word != "sha1")
        .nth(2)
        .map(str::to_owned)
}

fn checked_out_commit() -> Option<String> {
    // Debug builds record no commit, because every commit would rebuild the end-to-end tests.
    // Without `.git`, Git could find an unrelated repository in a parent directory.
    if env::var("PROFILE").ok()? == "debug" || !Path::new("../../.git").exists() {
        return None;
    }
    for name in [
        "HEAD",
        "logs/HEAD",
        &git(&["rev-parse", "--symbolic-full-name", "HEAD"])?,
    ] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo treats a missing file as changed in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
