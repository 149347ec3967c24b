//! `thane keygen`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use super::encoding::{Format, with_format};

/// The length of a new key. Like Serf, we generate AES-256 keys.
const KEY_BYTES: usize = 32;

pub fn flags() -> FlagSet {
    with_format(FlagSet::new(
        "keygen",
        "Generate an encryption key",
        "Generates a random key for 'thane agent -encrypt', which encrypts the traffic between \
         agents. All agents in a cluster need the same key.",
    ))
    .example("thane keygen >cluster.key")
    .example("thane agent -encrypt=$(cat cluster.key)")
}

/// Prints a new key. Arguments are ignored, as in Serf.
pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let mut key = [0; KEY_BYTES];
    getrandom::fill(&mut key)
        .map_err(|reason| Failure::new(format!("Error reading random data: {reason}")))?;
    let key = STANDARD.encode(key);
    format.print(output, &key, &Document { key: &key })
}

#[derive(Serialize)]
struct Document<'a> {
    key: &'a str,
}
