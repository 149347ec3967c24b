//! What the store of keys and values costs: `cargo bench kv`.
//!
//! First one member alone, then a million keys, then the bytes between members, which the simulator counts, and last the store beside another library's.

#![allow(clippy::print_stdout, reason = "the table is the result")]
#![allow(clippy::unwrap_used, reason = "a benchmark stops at what it did not expect")]

mod alone;
mod between;
mod million;

use std::process::{Command, ExitCode};
use std::{env, fs, path::PathBuf};

/// Bytes of the values that are written.
const VALUE_BYTES: usize = 200;

fn main() -> ExitCode {
    let words: Vec<String> = env::args().skip(1).collect();
    if let [word, folder] = &words[..]
        && word == million::HOLD
    {
        million::hold(folder.as_ref());
        return ExitCode::SUCCESS;
    }
    alone::measure();
    million::measure();
    between::measure();
    // Real agents, and then the other library. What they print has a form of its own.
    let others: [&[&str]; 2] =
        [&["kv", "event", "--agents", "50", "--clusters", "thane", "--rounds", "1"], &["peers", "kv"]];
    let measure = |words: &&[&str]| {
        let status = Command::new(env!("CARGO")).args(["xtask", "bench"]).args(*words).status();
        status.is_ok_and(|status| status.success())
    };
    if others.iter().all(measure) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn title(text: &str) {
    println!("\n{text}");
}

fn row(what: &str, value: &str) {
    println!("  {what:58} {value:>12}");
}

/// A folder that goes with this value.
#[derive(Debug)]
struct Folder(PathBuf);

impl Folder {
    fn make(name: &str) -> Self {
        let path: PathBuf = env::temp_dir().join(format!("thane-bench-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // What is left among temporary files harms nobody.
        fs::remove_dir_all(&self.0).ok();
    }
}
