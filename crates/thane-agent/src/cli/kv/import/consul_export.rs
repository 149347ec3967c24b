//! The output of `consul kv export`: one JSON array, with values in base64.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::{NOTHING_IMPORTED, unreadable};
use crate::cli::Failure;

/// A key. Like `consul kv import`, this also reads the response of `GET /v1/kv/?recurse`, whose fields are capitalized.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct ConsulKey {
    #[serde(alias = "Key")]
    pub(super) key: String,
    /// Required, so that an array of Thane's own documents is not mistaken for base64.
    #[serde(alias = "Flags")]
    pub(super) flags: u64,
    #[serde(alias = "Value", default, deserialize_with = "consul_value")]
    pub(super) value: Vec<u8>,
}

/// Decodes a value as Go encodes it: in base64, or as `null` if it is empty.
pub(in crate::cli) fn consul_value<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    let text = Option::<String>::deserialize(from)?.unwrap_or_default();
    STANDARD.decode(text).map_err(|_invalid| D::Error::custom("the value is not valid base64"))
}

/// Parses the file `name`, given its first line that is not blank, and the numbered lines after it.
pub(super) fn parse(
    name: &str,
    (first_number, first_line): (u64, &str),
    rest: impl Iterator<Item = (u64, io::Result<String>)>,
) -> Result<Vec<ConsulKey>, Failure> {
    let invalid = |reason: String| Failure::told(format!("{name}: {reason}. {NOTHING_IMPORTED}"));
    // The blank lines keep the line numbers in errors correct.
    let mut text = "\n".repeat(first_number as usize - 1) + first_line;
    for (number, line) in rest {
        text.push('\n');
        text.push_str(&line.map_err(|error| invalid(unreadable(number, &error)))?);
    }
    serde_json::from_str(&text)
        .map_err(|error| invalid(format!("This JSON array is not the output of 'consul kv export': {error}")))
}
