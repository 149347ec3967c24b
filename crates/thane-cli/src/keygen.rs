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
        "Generates a random key for the setting encrypt_key, which encrypts the traffic between \
         agents. All agents in a cluster need the same key. Keep it in a file, because other users \
         of a host can see the flags of 'thane agent'.",
    ))
    .example(r#"(umask 077; echo "encrypt_key = '$(thane keygen)'" >key.toml)"#)
    .example("thane agent -config-file=key.toml")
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
