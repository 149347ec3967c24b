//! The JSON forms of the store's keys.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thane::{CollectExt, Error, kv};
use thane_term::goflags::{GoDuration, parse_duration};
use thane_wire::rpc::{EditAction, KeyEdit, KeyEntry, KeyValue};

/// A key in JSON. Exactly one of the value fields is set.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyDocument {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// A value that is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    counter: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    set: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    map: Option<BTreeMap<String, FieldValue>>,
    /// The number that Consul clients store alongside a value. Only exports have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    flags: Option<Flags>,
    /// When the lease expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    ends: Option<String>,
    /// Ignored by `import`.
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    /// Concurrent values.
    #[serde(skip_serializing_if = "Option::is_none")]
    others: Option<Vec<KeyDocument>>,
    /// The key was deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    gone: Option<bool>,
}

/// The value of a map field: a string, or an object with the bytes in base64.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum FieldValue {
    Text(String),
    Bytes { base64: String },
}

/// Flags are written as a string, because the flags of a Consul lock exceed the integer range of
/// JavaScript and `jq`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Flags {
    Text(String),
    Number(u64),
}

/// Formats a Unix time in milliseconds. Returns `None` for 0.
pub fn timestamp(milliseconds: u64) -> Option<String> {
    let time = i64::try_from(milliseconds).ok().filter(|time| *time > 0);
    Some(Timestamp::from_millisecond(time?).ok()?.to_string())
}

const NO_VALUE: &str = r#"it must have one of "value", "base64", "counter", "set" and "map""#;

impl FieldValue {
    fn of(value: &[u8]) -> Self {
        String::from_utf8(value.to_vec()).map_or_else(
            |_| Self::Bytes {
                base64: STANDARD.encode(value),
            },
            Self::Text,
        )
    }
}

pub fn decoded(text: &str) -> Result<Vec<u8>, Error> {
    STANDARD
        .decode(text)
        .map_err(|error| Error::invalid(format!("invalid base64: {error}")))
}

/// Parses a key's version. It is a string in JSON, because it exceeds JavaScript's integer range.
pub fn version(text: &str) -> Result<u64, Error> {
    text.parse()
        .map_err(|_error| Error::invalid(format!("'{text}' is not a valid key version")))
}

impl KeyDocument {
    pub fn of(entry: &KeyEntry) -> Self {
        let others: Vec<_> = entry.others.iter().map(Self::of_value).collect();
        Self {
            time: timestamp(entry.time),
            ends: timestamp(entry.ends),
            version: Some(entry.version.to_string()),
            others: (!others.is_empty()).then_some(others),
            ..Self::exported(entry)
        }
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    /// Creates the document for a counter with this sum.
    pub fn counter(key: &str, sum: i64) -> Self {
        Self {
            key: key.to_owned(),
            counter: Some(sum),
            ..Self::default()
        }
    }

    pub fn gone(key: &str) -> Self {
        Self {
            key: key.to_owned(),
            gone: Some(true),
            ..Self::default()
        }
    }

    /// Creates a document without the fields that differ between members or change over time.
    pub fn exported(entry: &KeyEntry) -> Self {
        Self {
            key: entry.key.clone(),
            ends: timestamp(entry.ends),
            ..Self::of_value(&entry.value)
        }
    }

    /// Creates the document for a key with an untyped value.
    pub fn bytes(key: String, value: &[u8]) -> Self {
        Self {
            key,
            ..Self::of_value(&KeyValue::Value(value.to_vec()))
        }
    }

    pub fn with_flags(self, flags: u64) -> Self {
        Self {
            flags: (flags > 0).then(|| Flags::Text(flags.to_string())),
            ..self
        }
    }

    /// Removes the flags and returns them. The other conversions reject a document that still has
    /// flags, rather than drop them.
    pub fn take_flags(&mut self) -> Result<u64, Error> {
        match self.flags.take() {
            None => Ok(0),
            Some(_) if self.value.is_none() && self.base64.is_none() => {
                Err(Error::invalid(r#""flags" requires "value" or "base64""#))
            }
            Some(Flags::Number(flags)) => Ok(flags),
            Some(Flags::Text(text)) => text.parse().map_err(|_invalid| {
                Error::invalid(format!(r#""flags" is {text:?}, but must be a number"#))
            }),
        }
    }

    fn reject_flags(&self) -> Result<(), Error> {
        match self.flags {
            Some(_) => Err(Error::invalid(
                r#""flags" cannot be set here; use /v1/kv or 'thane kv import'"#,
            )),
            None => Ok(()),
        }
    }

    fn of_value(value: &KeyValue) -> Self {
        let mut document = Self::default();
        match value {
            KeyValue::Value(value) => match FieldValue::of(value) {
                FieldValue::Text(text) => document.value = Some(text),
                FieldValue::Bytes { base64 } => document.base64 = Some(base64),
            },
            KeyValue::Counter(sum) => document.counter = Some(*sum),
            KeyValue::Set(elements) => document.set = Some(elements.clone()),
            KeyValue::Map(fields) => {
                let field =
                    |(name, value): (&String, &Vec<u8>)| (name.clone(), FieldValue::of(value));
                document.map = Some(fields.iter().map(field).collect_map());
            }
        }
        document
    }

    /// Converts to a key and value for the consistent keys. Those are untyped, so typed values are
    /// encoded as JSON.
    pub fn plain(self) -> Result<(String, Vec<u8>), Error> {
        self.reject_flags()?;
        let json = |value: serde_json::Result<Vec<u8>>| {
            value.map_err(|error| Error::internal(error.to_string()))
        };
        let value = match (self.value, self.base64, self.counter, self.set, self.map) {
            (Some(value), None, None, None, None) => value.into_bytes(),
            (None, Some(base64), None, None, None) => decoded(&base64)?,
            (None, None, Some(sum), None, None) => sum.to_string().into_bytes(),
            (None, None, None, Some(set), None) => json(serde_json::to_vec(&set))?,
            (None, None, None, None, Some(map)) => json(serde_json::to_vec(&map))?,
            _ => return Err(Error::invalid(NO_VALUE)),
        };
        Ok((self.key, value))
    }

    /// Returns the edits that recreate the key, replacing any existing value.
    pub fn edits(self) -> Result<Vec<KeyEdit>, Error> {
        self.reject_flags()?;
        let lasts_ms = match &self.ends {
            None => 0,
            Some(ends) => {
                let ends: Timestamp = ends.parse().map_err(|error| {
                    Error::invalid(format!("\"ends\" is not a valid time: {error}"))
                })?;
                let left = ends.as_millisecond() - Timestamp::now().as_millisecond();
                match u64::try_from(left) {
                    Ok(left @ 1..) => left,
                    _ => return Ok(Vec::new()),
                }
            }
        };
        let edit = |action| KeyEdit {
            lasts_ms,
            ..KeyEdit::new(&self.key, action)
        };
        let mut edits = match (self.value, self.base64, self.counter, self.set, self.map) {
            (Some(value), None, None, None, None) => {
                return Ok(vec![KeyEdit {
                    value: value.into_bytes(),
                    ..edit(EditAction::Put)
                }]);
            }
            (None, Some(base64), None, None, None) => {
                return Ok(vec![KeyEdit {
                    value: decoded(&base64)?,
                    ..edit(EditAction::Put)
                }]);
            }
            (None, None, Some(by), None, None) => vec![KeyEdit {
                by,
                ..edit(EditAction::Count)
            }],
            (None, None, None, Some(set), None) => set
                .into_iter()
                .map(|name| KeyEdit {
                    name,
                    ..edit(EditAction::Insert)
                })
                .collect(),
            (None, None, None, None, Some(map)) => map
                .into_iter()
                .map(|(name, value)| {
                    let value = match value {
                        FieldValue::Text(text) => text.into_bytes(),
                        FieldValue::Bytes { base64 } => decoded(&base64)?,
                    };
                    Ok(KeyEdit {
                        name,
                        value,
                        ..edit(EditAction::PutField)
                    })
                })
                .collect::<Result<_, Error>>()?,
            _ => return Err(Error::invalid(NO_VALUE)),
        };
        edits.insert(0, edit(EditAction::Delete));
        Ok(edits)
    }
}

/// One edit in a batch: a change to a key or to part of it.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "KeyEdit", extend("required" = ["key", "action"]))]
pub struct EditDocument {
    key: String,
    #[schemars(extend("enum" = ["put", "delete", "delete-tree", "count", "insert", "remove", "put-field", "remove-field"]))]
    action: String,
    /// The element of a set, or the field of a map.
    name: String,
    /// For `put` and `put-field`.
    value: String,
    /// A binary value. Takes precedence over `value`.
    #[schemars(extend("contentEncoding" = "base64"))]
    base64: Option<String>,
    /// For `count`.
    by: i64,
    /// Always refused, because the store cannot compare across members.
    cas: Option<String>,
    /// Proceed only if the key has this `version` on this agent, or is missing there for 0.
    local_cas: Option<String>,
    /// Delete the key after this time.
    #[schemars(example = &"30s")]
    ttl: Option<String>,
}

impl EditDocument {
    /// Converts to the agent's form of the edit.
    pub fn edit(self) -> Result<KeyEdit, Error> {
        let Self {
            key,
            action,
            name,
            value,
            base64,
            by,
            cas,
            local_cas,
            ttl,
        } = self;
        let value = base64.map_or_else(|| Ok(value.into_bytes()), |text| decoded(&text))?;
        let is_local = local_cas.as_ref().map(|_| cas.is_none());
        let expects = cas.or(local_cas).as_deref().map(version);
        let lasts = ttl.map(|text| {
            let lasts = parse_duration(&text).ok().and_then(GoDuration::to_std);
            let lasts = lasts
                .map(|lasts| lasts.as_millis())
                .filter(|millis| *millis > 0);
            lasts.ok_or_else(|| {
                Error::invalid(format!(
                    "invalid \"ttl\" '{text}': expected a duration such as \"30s\""
                ))
            })
        });
        Ok(KeyEdit {
            key,
            action,
            name,
            value,
            by,
            expects: expects.transpose()?,
            is_local,
            lasts_ms: u64::try_from(lasts.transpose()?.unwrap_or_default()).unwrap_or(u64::MAX),
        })
    }
}

/// The store's statistics by name.
#[derive(Serialize)]
#[serde(transparent)]
pub struct StoreStatus<'a>(BTreeMap<&'a str, serde_json::Value>);

impl<'a> StoreStatus<'a> {
    /// Parses the statistics, which the agent sends as strings.
    pub fn of(numbers: &'a BTreeMap<String, String>) -> Self {
        let value = |(name, number): (&'a String, &String)| {
            let number = number.parse::<u64>().unwrap_or_default();
            let value = match name.as_str() {
                "complete" | "kept" => (number == 1).into(),
                _ => number.into(),
            };
            (name.as_str(), value)
        };
        Self(numbers.iter().map(value).collect_map())
    }
}

/// Converts a value to the form that clients receive.
pub fn value(value: &kv::Value) -> KeyValue {
    match value {
        kv::Value::Counter(sum) => KeyValue::Counter(*sum),
        kv::Value::Set(elements) => KeyValue::Set(elements.iter().cloned().collect()),
        kv::Value::Map(fields) => KeyValue::Map(
            fields
                .iter()
                .map(|(name, value)| (name.clone(), value.to_vec()))
                .collect_map(),
        ),
        other => KeyValue::Value(other.bytes().map_or_default(|it| it.to_vec())),
    }
}

/// Formats a value for people and scripts, with one line per element or field.
pub fn shown(value: &KeyValue) -> Vec<u8> {
    match value {
        KeyValue::Value(value) => value.clone(),
        KeyValue::Counter(sum) => sum.to_string().into_bytes(),
        KeyValue::Set(elements) => elements.join("\n").into_bytes(),
        KeyValue::Map(fields) => fields
            .iter()
            .map(|(name, value)| [name.as_bytes(), b"=", value].concat())
            .collect::<Vec<Vec<u8>>>()
            .join(&b'\n'),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes the edits that an exported line produces.
    fn shape(line: &str) -> Result<Vec<String>, String> {
        let document: KeyDocument =
            serde_json::from_str(line).map_err(|error| error.to_string())?;
        let edits: Vec<KeyEdit> = document.edits().map_err(|error| error.to_string())?;
        Ok(edits
            .into_iter()
            .map(|edit| {
                format!(
                    "{} {} {} {:?}",
                    edit.action,
                    edit.name,
                    edit.by,
                    String::from_utf8_lossy(&edit.value)
                )
            })
            .collect())
    }

    #[test]
    fn a_key_is_written_as_it_was_exported() {
        let map = [
            ("a".to_owned(), b"1".to_vec()),
            ("b".to_owned(), vec![0xff]),
        ]
        .into();
        for (value, line, edits) in [
            (
                KeyValue::Value(b"blue".to_vec()),
                r#"{"key":"k","value":"blue"}"#,
                vec!["put  0 \"blue\""],
            ),
            (
                KeyValue::Value(vec![0xff]),
                r#"{"key":"k","base64":"/w=="}"#,
                vec!["put  0 \"\u{fffd}\""],
            ),
            (
                KeyValue::Counter(-2),
                r#"{"key":"k","counter":-2}"#,
                vec!["delete  0 \"\"", "count  -2 \"\""],
            ),
            (
                KeyValue::Set(vec!["a".to_owned()]),
                r#"{"key":"k","set":["a"]}"#,
                vec!["delete  0 \"\"", "insert a 0 \"\""],
            ),
            (
                KeyValue::Map(map),
                r#"{"key":"k","map":{"a":"1","b":{"base64":"/w=="}}}"#,
                vec![
                    "delete  0 \"\"",
                    "put-field a 0 \"1\"",
                    "put-field b 0 \"\u{fffd}\"",
                ],
            ),
        ] {
            let entry = KeyEntry {
                key: "k".to_owned(),
                value,
                version: 7,
                time: 9,
                ..KeyEntry::default()
            };
            assert_eq!(
                serde_json::to_string(&KeyDocument::exported(&entry)).unwrap(),
                line
            );
            assert_eq!(shape(line).unwrap(), edits);
        }
    }

    #[test]
    fn invalid_keys_are_rejected_with_a_reason() {
        for (line, reason) in [
            (r#"{"key":"k"}"#, "one of"),
            (r#"{"key":"k","value":"a","counter":1}"#, "one of"),
            (r#"{"key":"k","valve":"a"}"#, "valve"),
            (r#"{"key":"k","base64":"?"}"#, "base64"),
            (
                r#"{"key":"k","value":"a","ends":"soon"}"#,
                "not a valid time",
            ),
            ("blue", "expected"),
        ] {
            let found = shape(line).unwrap_err();
            assert!(found.contains(reason), "{line}: {found}");
        }
        // The lease has expired by now.
        assert_eq!(
            shape(r#"{"key":"k","value":"a","ends":"2001-01-01T00:00:00Z"}"#),
            Ok(vec![])
        );
    }

    #[test]
    fn values_are_shown_as_lines() {
        let map: BTreeMap<String, Vec<u8>> = [
            ("a".to_owned(), b"1".to_vec()),
            ("b".to_owned(), b"2".to_vec()),
        ]
        .into();
        for (value, expected) in [
            (KeyValue::Value(b"blue".to_vec()), "blue"),
            (KeyValue::Counter(-3), "-3"),
            (KeyValue::Set(vec!["a".to_owned(), "b".to_owned()]), "a\nb"),
            (KeyValue::Map(map), "a=1\nb=2"),
        ] {
            assert_eq!(String::from_utf8(shown(&value)).unwrap(), expected);
        }
    }
}
