//! The example in README.md matches the source, and behaves as a service should.
#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use thane_test_support::skip;

/// The code blocks of the README that begin with this line.
fn blocks(fence: &str) -> Vec<&'static str> {
    let readme = include_str!("../../../README.md");
    let after = readme.split(fence).skip(1);
    after
        .filter_map(|text| {
            text.strip_prefix('\n')?
                .split_once("\n```")
                .map(|(block, _rest)| block)
        })
        .collect()
}

#[test]
fn the_readme_contains_the_tested_sample() {
    let file = include_str!("../examples/readme.rs");
    let (_header, sample) = file.split_once("\n\n").unwrap();
    let blocks = blocks("```rust,no_run");
    assert!(
        blocks.contains(&sample.trim_end()),
        "README.md must have examples/readme.rs, from `use` on"
    );
}

struct Sample(Child);

impl Sample {
    fn start() -> Self {
        // `cargo xtask test` has built it, and may hold Cargo's lock on the target directory for
        // minutes.
        if std::env::var_os("THANE_EXAMPLES_BUILT").is_none() {
            let build = ["build", "--quiet", "--workspace", "--example=readme"];
            assert!(
                Command::new(env!("CARGO"))
                    .args(build)
                    .status()
                    .unwrap()
                    .success()
            );
        }
        let mut command = Command::new(
            Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("debug/examples/readme"),
        );
        Self(
            command
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap(),
        )
    }

    fn errors(&mut self) -> String {
        let mut text = String::new();
        self.0
            .stderr
            .take()
            .unwrap()
            .read_to_string(&mut text)
            .unwrap();
        text
    }
}

impl Drop for Sample {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn the_sample_runs_without_its_seed_reports_errors_and_exits_promptly_on_sigterm() {
    let mut first = Sample::start();
    let mut lines = BufReader::new(first.0.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let is_up = lines.any(|line| line == "web-1 is at 127.0.0.1:7948");
    // Another process on this machine may hold its port, in which case the first instance fails
    // like the second.
    let mut second = Sample::start();
    let errors = second.errors();
    assert_eq!(second.0.wait().unwrap().code(), Some(1));
    let wanted = "Error: cannot listen on 127.0.0.1:7948 (TCP): ";
    assert!(
        errors.contains(wanted) && errors.contains("choose another port with Builder::bind\n"),
        "{errors}"
    );
    if !is_up {
        skip(&format!("the sample did not start: {}", first.errors()));
        return;
    }
    let told = Instant::now();
    let killed = Command::new("kill")
        .arg(first.0.id().to_string())
        .status()
        .unwrap();
    assert!(killed.success());
    assert_eq!(first.0.wait().unwrap().code(), Some(0), "TERM is handled");
    // It normally takes a second, but a busy machine may need longer.
    assert!(
        told.elapsed() < Duration::from_secs(5),
        "{:?}",
        told.elapsed()
    );
}
