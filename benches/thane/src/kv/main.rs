//! Benchmarks of the key-value store: `cargo bench kv`.
//!
//! They cover a single member, a million keys, the traffic between simulated members, and a
//! comparison with another library.

#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]
#![allow(
    clippy::unwrap_used,
    reason = "benchmarks should panic on unexpected results"
)]

mod alone;
mod between;
mod million;

use std::process::{Command, ExitCode};
use std::{env, fs, path::PathBuf};

/// The size of each value.
const VALUE_BYTES: usize = 200;

fn main() -> ExitCode {
    let words: Vec<String> = env::args().skip(1).collect();
    if let [role @ (million::HOLD | million::COPY), argument] =
        words.iter().map(String::as_str).collect::<Vec<_>>()[..]
    {
        if role == million::HOLD {
            million::hold(argument.as_ref());
        } else {
            million::copy(argument);
        }
        return ExitCode::SUCCESS;
    }
    alone::measure();
    million::measure();
    between::measure();
    // Finally, run real agents and the other library. They have their own output formats.
    let others: [&[&str]; 2] = [
        &[
            "kv",
            "event",
            "--agents",
            "50",
            "--clusters",
            "thane",
            "--rounds",
            "1",
        ],
        &["peers", "kv"],
    ];
    let measure = |words: &&[&str]| {
        let status = Command::new(env!("CARGO"))
            .args(["xtask", "bench"])
            .args(*words)
            .status();
        status.is_ok_and(|status| status.success())
    };
    if others.iter().all(measure) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn title(text: &str) {
    println!("\n{text}");
}

fn row(what: &str, value: &str) {
    println!("  {what:58} {value:>12}");
}

/// A temporary directory that is removed on drop.
#[derive(Debug)]
struct Folder(PathBuf);

impl Folder {
    fn make(name: &str) -> Self {
        let path: PathBuf =
            env::temp_dir().join(format!("thane-bench-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // A leftover temporary directory is harmless.
        fs::remove_dir_all(&self.0).ok();
    }
}
