//! `thane version`.

use serde::Serialize;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{Failure, Output};

use super::encoding::{Format, as_json, with_format};

/// The version of the binary.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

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

/// Prints the version. Arguments are ignored, as in Serf.
pub fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let text = match Format::of(parsed)? {
        Format::Text => text(),
        Format::Json => as_json(&Document { version: VERSION, protocol: PROTOCOL })?,
    };
    Ok(output.line(&text)?)
}

#[derive(Serialize)]
struct Document {
    version: &'static str,
    protocol: Protocol,
}

#[derive(Serialize)]
struct Protocol {
    max: u8,
    min: u8,
}
