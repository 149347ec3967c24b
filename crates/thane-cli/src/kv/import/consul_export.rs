//! The output of `consul kv export`: one JSON array, with values in base64.

use std::collections::BTreeMap;

use anyhow::bail;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use thane_term::output::Failure;

use super::NOTHING_IMPORTED;

/// The fields that only Thane's own documents have. Their values are not base64.
const OWN_FIELDS: [&str; 7] = ["base64", "counter", "set", "map", "ends", "time", "version"];

type Fields = Map<String, Value>;

/// A key. Like `consul kv import`, this also reads the response of `GET /v1/kv/?recurse`, whose
/// fields are capitalized.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct ConsulKey {
    #[serde(alias = "Key")]
    pub(super) key: String,
    #[serde(alias = "Flags", default)]
    pub(super) flags: u64,
    #[serde(alias = "Value", default, deserialize_with = "consul_value")]
    pub(super) value: Vec<u8>,
}

/// Decodes a value as Go encodes it: in base64, or as `null` if it is empty.
pub fn consul_value<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    let text = Option::<String>::deserialize(from)?.unwrap_or_default();
    STANDARD
        .decode(text)
        .map_err(|_invalid| D::Error::custom("the value is not valid base64"))
}

/// Whether a line looks like an entry that was taken out of the array, as by `jq -c '.[]'`. Thane's
/// exports omit flags of 0.
pub(super) fn resembles_entry(line: &str) -> bool {
    let has_flags = |fields: Fields| fields.contains_key("flags") || fields.contains_key("Flags");
    serde_json::from_str::<ConsulKey>(line)
        .is_ok_and(|entry| entry.flags == 0 && !entry.value.is_empty())
        && serde_json::from_str(line).is_ok_and(has_flags)
}

/// An unknown field of an entry that has no value. Ignoring it would empty the key.
fn misspelled_value(entry: &Fields) -> Option<&String> {
    if entry.contains_key("value") || entry.contains_key("Value") {
        return None;
    }
    let is_known = |field: &str| matches!(field, "key" | "Key" | "flags" | "Flags");
    entry.keys().find(|field| !is_known(field))
}

/// Parses the contents of the file `name`.
pub(super) fn parse(name: &str, text: &str) -> Result<Vec<ConsulKey>, Failure> {
    let invalid = |reason: String| Failure::new(format!("{name}: {reason}. {NOTHING_IMPORTED}"));
    let entries: Vec<Fields> = serde_json::from_str(text).unwrap_or_default();
    let mut fields = entries.iter().flat_map(Fields::keys);
    if let Some(field) = fields.find(|field| OWN_FIELDS.contains(&field.as_str())) {
        return Err(invalid(format!(
            "This JSON array is not the output of 'consul kv export': it has the field '{field}'"
        )));
    }
    if let Some(field) = entries.iter().find_map(misspelled_value) {
        return Err(invalid(format!(
            "An entry has no 'value', and has the unknown field '{field}'"
        )));
    }
    let keys: Vec<ConsulKey> = serde_json::from_str(text).map_err(|error| {
        invalid(format!(
            "This JSON array is not the output of 'consul kv export': {error}"
        ))
    })?;
    check_names(&keys).map_err(|error| invalid(error.to_string()))?;
    Ok(keys)
}

/// Checks that no key would be imported under a different name, or overwrite another key from the
/// same file.
fn check_names(keys: &[ConsulKey]) -> anyhow::Result<()> {
    let mut seen = BTreeMap::new();
    for (number, entry) in (1_u64..).zip(keys) {
        let key = &entry.key;
        // Consul's JSON replaces the bytes that are not UTF-8, so the real name is unknown.
        if key.contains(char::REPLACEMENT_CHARACTER) {
            bail!(
                "entry {number}, {key:?}, has a name that is not valid UTF-8 in Consul; rename or \
                 remove it"
            );
        }
        if let Some((earlier, other)) = seen.insert(key, (number, entry))
            && other != entry
        {
            bail!(
                "entries {earlier} and {number} give the key {key:?} different contents; rename or \
                 remove one"
            );
        }
    }
    Ok(())
}
