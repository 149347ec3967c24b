//! `thane version`.

use std::io::{IsTerminal as _, stdout};

use serde::Serialize;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Output};

use super::encoding::{Format, as_json, with_format};

/// The version of the binary.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The versions of Serf's protocol that an agent speaks.
const PROTOCOL: Protocol = Protocol { max: 5, min: 2 };

pub fn flags() -> FlagSet {
    with_format(FlagSet::new(
        "version",
        "Show the Thane version",
        "Shows the Thane version, and the Serf protocol versions that it supports.",
    ))
}

/// Returns the two version lines. Scripts match their wording.
pub(super) fn text() -> String {
    let Protocol { max, min } = PROTOCOL;
    format!("{VERSION}\nAgent Protocol: {max} (Understands back to: {min})")
}

/// Prints the version. Arguments are ignored, as in Serf. `commit` is empty if the build recorded
/// none.
pub fn run(commit: &'static str, parsed: &Parsed, output: &mut Output) -> CommandResult {
    let text = match Format::of(parsed)? {
        // Scripts expect exactly Serf's two lines.
        Format::Text if !commit.is_empty() && stdout().is_terminal() => {
            format!("{}\nCommit: {commit}", text())
        }
        Format::Text => text(),
        Format::Json => as_json(&Document {
            version: VERSION,
            protocol: PROTOCOL,
            commit,
        })?,
    };
    Ok(output.line(&text)?)
}

#[derive(Serialize)]
struct Document {
    version: &'static str,
    protocol: Protocol,
    commit: &'static str,
}

#[derive(Serialize)]
struct Protocol {
    max: u8,
    min: u8,
}
