//! The parser of the keyring file, which is the only user of `serde_json`.

use serde_json::Value;

use super::KeyringFileError;
use crate::{Key, KeyError, Keyring, text};

pub(super) fn parse(file: &[u8]) -> Result<Keyring, KeyringFileError> {
    let text = text::decode(file).map_err(|error| KeyringFileError::Json(error.to_string()))?;
    // Parse into a `Value`, because errors from a typed parse would quote the offending string,
    // which may be a key.
    let value: Value =
        serde_json::from_str(&text).map_err(|error| KeyringFileError::Json(error.to_string()))?;
    let entries = match &value {
        Value::Array(entries) => entries.as_slice(),
        // Go reads `null` as an empty list.
        Value::Null => &[],
        other => {
            return Err(KeyringFileError::Shape {
                found: kind_of(other),
                wanted: "an array of keys in base64",
            });
        }
    };
    if entries.is_empty() {
        return Err(KeyringFileError::NoKeys);
    }
    let keys = entries
        .iter()
        .enumerate()
        .map(|(index, entry)| parse_key(index + 1, entry));
    Ok(Keyring::new(keys.collect::<Result<Vec<_>, _>>()?))
}

fn parse_key(number: usize, entry: &Value) -> Result<Key, KeyringFileError> {
    let Value::String(text) = entry else {
        return Err(KeyringFileError::Shape {
            found: kind_of(entry),
            wanted: "a key in base64",
        });
    };
    Key::from_base64(text).map_err(|error| match error {
        KeyError::Length(_) => KeyringFileError::Length { number, error },
        error => KeyringFileError::Base64 { number, error },
    })
}

fn kind_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    }
}
