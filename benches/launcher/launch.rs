//! `cargo bench [NAME...]`: runs the benchmarks whose names contain one of the arguments, or all of
//! them.
//!
//! `cargo bench` enables the features of every selected package's dev-dependencies, including
//! tokio's `test-util`, which changes the clock. This launcher has no dependencies, so nothing is
//! compiled with those features. It builds each benchmark with a separate Cargo command that
//! selects no dev-dependencies.

use std::env;
use std::process::{Command, ExitCode};

/// Each benchmark's name, and the Cargo arguments that run it.
const BENCHMARKS: [(&str, &[&str]); 3] = [
    (
        "table",
        &["run", "--release", "--package=thane-bench", "--bin=table"],
    ),
    (
        "kv",
        &["run", "--release", "--package=thane-bench", "--bin=kv"],
    ),
    ("peers", &["xtask", "bench", "peers"]),
];

fn main() -> ExitCode {
    let (flags, filters): (Vec<_>, Vec<_>) =
        env::args().skip(1).partition(|word| word.starts_with('-'));
    // `cargo test --all-targets` also runs this binary, but without `--bench`.
    if !flags.iter().any(|flag| flag == "--bench") {
        return ExitCode::SUCCESS;
    }
    let is_selected =
        |name: &str| filters.is_empty() || filters.iter().any(|filter| name.contains(filter));
    let selected: Vec<_> = BENCHMARKS
        .into_iter()
        .filter(|(name, _)| is_selected(name))
        .collect();
    if selected.is_empty() {
        let names = BENCHMARKS.map(|(name, _)| name).join(", ");
        eprintln!("error: no benchmark matches {filters:?}; choose from {names}");
        return ExitCode::FAILURE;
    }
    for (name, arguments) in selected {
        match Command::new(env!("CARGO")).args(arguments).status() {
            Ok(status) if status.success() => continue,
            Ok(status) => eprintln!("error: benchmark '{name}' failed with {status}"),
            Err(error) => eprintln!("error: cannot start cargo: {error}"),
        }
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
