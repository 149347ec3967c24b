//! Skipping a test at run time, which libtest has no result for.

use std::io::{self, Write as _};

/// The text before the reason in a skipped test's output. `cargo xtask test` searches for it.
pub const SKIP_MARKER: &str = "TEST SKIPPED: ";

/// Reports that the current test, or a part of it, cannot run here. The caller then returns.
///
/// `cargo xtask test` counts the test as skipped unless it fails. Plain `cargo test` shows the
/// reason, but counts the test as passed.
pub fn skip(reason: &str) {
    // One line in one write. Unlike `eprintln!`, this bypasses libtest's output capture.
    let line = format!("{SKIP_MARKER}{}\n", reason.trim().replace('\n', " "));
    _ = io::stderr().write_all(line.as_bytes());
}

/// Skips the current test if `output` is that of a child process that called [`skip`].
pub fn forward_skips(output: &str) {
    for line in output.lines() {
        if let Some((_, reason)) = line.split_once(SKIP_MARKER) {
            skip(reason);
        }
    }
}
