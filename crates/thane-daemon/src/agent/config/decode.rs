//! Decodes a parsed file into configuration keys, and reports invalid keys with Serf's messages.
//! (Serf: `config.go`, `DecodeConfig`, whose messages come from the mapstructure package.)

use thane::identity::JoinToken;
use thane::{CollectExt, SortExt};
use thane_config::document::{Entry, Tree, Value};
use thane_term::goflags::parse_duration;

use super::keys::{self, KEYS, Key, Kind};
use super::layer::{Layer, Setting};
use super::meant;
use crate::base64_key;

/// An error in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    /// Serf's message.
    pub(super) message: String,
    /// Suggested fixes, each with the byte offset that it applies to.
    pub(super) remedies: Vec<(usize, String)>,
}

/// All errors in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The top-level value has the wrong type, or a value of the right type does not parse.
    One(Fault),
    /// Unknown keys and wrong types, sorted by message.
    Many(Vec<Fault>),
}

/// The contents of a file.
#[derive(Debug, Default)]
pub(super) struct Decoded {
    pub(super) layer: Layer,
    /// Warnings about values that are valid but may be unintended, with their positions.
    pub(super) notes: Vec<(usize, String)>,
    /// The position and name of each encryption key setting that is present but empty.
    pub(super) blank: Vec<(usize, &'static str)>,
}

/// Decodes the keys of a file.
///
/// # Errors
/// All unknown keys and wrong types, or else the first invalid duration.
pub(super) fn decode(tree: &Tree, is_toml: bool) -> Result<Decoded, Refusal> {
    let mut decoder = Decoder {
        found: Decoded::default(),
        is_toml,
        faults: Vec::new(),
        late_faults: Vec::new(),
    };
    match &tree.value {
        Value::Null => {}
        Value::Map(entries) => decoder.group("", entries),
        other => {
            return Err(Refusal::One(Fault {
                message: format!("'' expected a map, got '{}'", other.kind_name()),
                remedies: vec![(
                    tree.at,
                    "the file must be one JSON object, { \"KEY\": VALUE, ... }; if it is a keyring \
                     file, move it to a different directory and use -keyring-file"
                        .to_owned(),
                )],
            }));
        }
    }
    decoder
        .faults
        .sort_indirect_by(|a, b| a.message.cmp(&b.message));
    if !decoder.faults.is_empty() {
        return Err(Refusal::Many(decoder.faults));
    }
    match decoder.late_faults.into_iter().next() {
        Some(fault) => Err(Refusal::One(fault)),
        None => Ok(decoder.found),
    }
}

struct Decoder {
    found: Decoded,
    /// A TOML table extends to the next header, so a top-level key can easily end up inside it by
    /// accident.
    is_toml: bool,
    faults: Vec<Fault>,
    /// Errors in values that have the right type.
    late_faults: Vec<Fault>,
}

impl Decoder {
    /// Decodes the keys of a group, or the top-level keys if `group` is empty.
    fn group(&mut self, group: &str, entries: &[Entry]) {
        let mut taken: Vec<&str> = Vec::new();
        for key in KEYS.iter().filter(|key| split(key.name).0 == group) {
            if let Some(entry) = choose(entries, split(key.name).1) {
                taken.push(&entry.name);
                self.repeated(key, entry, entries);
                self.key(key, &entry.tree);
            }
        }
        if group.is_empty() {
            for name in groups() {
                if let Some(entry) = choose(entries, name) {
                    taken.push(&entry.name);
                    match &entry.tree.value {
                        Value::Null => {}
                        Value::Map(entries) => self.group(name, entries),
                        other => self.wrong(
                            &entry.tree,
                            format!("'{name}' expected a map, got '{}'", other.kind_name()),
                            "a map of keys and values",
                        ),
                    }
                }
            }
        }
        self.unknown(
            group,
            entries
                .iter()
                .filter(|entry| !taken.contains(&&*entry.name)),
        );
    }

    fn unknown<'a>(&mut self, group: &str, unknown: impl Iterator<Item = &'a Entry>) {
        let mut unknown: Vec<_> = unknown.collect();
        if unknown.is_empty() {
            return;
        }
        unknown.sort_indirect_by(|a, b| a.name.cmp(&b.name));
        let names: Vec<_> = unknown.iter().map(|entry| &*entry.name).collect();
        let remedies = unknown
            .iter()
            .map(|entry| (entry.at, meant::remedy(&entry.name, group)));
        self.faults.push(Fault {
            message: format!("'{group}' has invalid keys: {}", names.join(", ")),
            remedies: remedies.collect(),
        });
    }

    /// Checks for a duplicate key. The last occurrence wins, as in Serf, except that a duplicate
    /// secret is an error because we cannot tell which value is right.
    fn repeated(&mut self, key: &'static Key, last: &Entry, entries: &[Entry]) {
        let Some(first) = entries
            .iter()
            .find(|entry| entry.name == last.name && entry.at != last.at)
        else {
            return;
        };
        if is_about_secrets(key) {
            let message = format!("'{}' is set more than once", key.name);
            let remedies = vec![
                (first.at, "first set here".to_owned()),
                (last.at, "set again here; remove one of them".to_owned()),
            ];
            self.faults.push(Fault { message, remedies });
        } else {
            let note = format!(
                "{} is set again here, which overrides its earlier value",
                key.name
            );
            self.found.notes.push((last.at, note));
        }
    }

    fn key(&mut self, key: &'static Key, tree: &Tree) {
        let is_blank = match &tree.value {
            Value::Null => true,
            Value::Text(text) => text.trim().is_empty(),
            _ => false,
        };
        if is_blank && key.enables_encryption() {
            self.found.blank.push((tree.at, key.name));
            return;
        }
        if is_blank && key.name == keys::RPC_AUTH.name && tree.value != Value::Null {
            self.found.notes.push((
                tree.at,
                "rpc_auth is empty, so clients need no token".to_owned(),
            ));
        }
        let setting = match key.kind {
            _ if tree.value == Value::Null => None,
            Kind::Addresses if matches!(tree.value, Value::List(_)) => self
                .list(key, tree)
                .map(|addresses| Setting::Text(addresses.join(","))),
            Kind::Text | Kind::Addresses | Kind::Secret => {
                self.text(key, key.name, tree).map(Setting::Text)
            }
            Kind::Bool | Kind::Switch | Kind::Ignored => match tree.value {
                Value::Bool(on) => Some(Setting::Bool(on)),
                _ => self.wrong_type(key, key.name, tree, "bool"),
            },
            Kind::Int | Kind::PositiveInt => match tree.value {
                // Serf truncates the fractional part.
                Value::Float(number) => Some(Setting::Int(number as i64)),
                Value::Integer(number) => Some(Setting::Int(number)),
                _ => self.wrong_type(key, key.name, tree, "int"),
            },
            Kind::Duration => self
                .text(key, key.name, tree)
                .and_then(|text| self.duration(tree, &text)),
            Kind::List => self.list(key, tree).map(Setting::List),
            Kind::Map => self.map(key, tree),
        };
        if let Some(setting) = setting {
            self.found.layer.set(key.name, setting);
        }
    }

    fn text(&mut self, key: &Key, path: &str, tree: &Tree) -> Option<String> {
        match &tree.value {
            Value::Text(text) => Some(text.clone()),
            // This is an element of a list or map. A key whose whole value is null was skipped
            // earlier.
            Value::Null => Some(String::new()),
            _ => self.wrong_type(key, path, tree, "string"),
        }
    }

    fn duration(&mut self, tree: &Tree, text: &str) -> Option<Setting> {
        if text.is_empty() {
            return None;
        }
        match parse_duration(text) {
            Ok(duration) => Some(Setting::Duration(duration)),
            Err(message) => {
                let remedy = "write a number with its unit, such as 30s, 1m30s or 24h".to_owned();
                self.late_faults.push(Fault {
                    message: message.to_string(),
                    remedies: vec![(tree.at, remedy)],
                });
                None
            }
        }
    }

    fn list(&mut self, key: &Key, tree: &Tree) -> Option<Vec<String>> {
        let Value::List(elements) = &tree.value else {
            let message = format!(
                "'{}': source data must be an array or slice, got {}",
                key.name,
                tree.value.kind_name()
            );
            self.wrong(tree, message, "a list of strings, [\"...\"]");
            return None;
        };
        let texts = elements.iter().enumerate();
        let texts = texts.filter_map(|(index, element)| {
            self.text(key, &format!("{}[{index}]", key.name), element)
        });
        Some(texts.collect())
    }

    fn map(&mut self, key: &Key, tree: &Tree) -> Option<Setting> {
        let Value::Map(entries) = &tree.value else {
            let message = format!(
                "'{}' expected a map, got '{}'",
                key.name,
                tree.value.kind_name()
            );
            self.wrong(tree, message, "a map of strings, {\"KEY\": \"VALUE\"}");
            return None;
        };
        for entry in entries {
            self.setting_among_tags(key, entry);
        }
        let pairs = entries.iter().filter_map(|entry| {
            let text = self.text(key, &format!("{}[{}]", key.name, entry.name), &entry.tree)?;
            Some((entry.name.clone(), text))
        });
        Some(Setting::Map(pairs.collect_map()))
    }

    /// Detects settings that were put among the tags by mistake. Every member could see them there.
    fn setting_among_tags(&mut self, tags: &Key, entry: &Entry) {
        let place = if self.is_toml {
            "above [tags]"
        } else {
            "outside of \"tags\""
        };
        if let Some(secret) = secret_tag(&entry.name, &entry.tree.value) {
            self.faults.push(Fault {
                message: format!(
                    "'{}' contains the setting {secret}, which would be visible to all members",
                    tags.name
                ),
                remedies: vec![(entry.at, format!("write {secret} {place}"))],
            });
            return;
        }
        // Only TOML is checked, since JSON's braces make the nesting obvious. `role` really is a
        // tag.
        let is_setting = |key: &&Key| key.name == entry.name && key.name != keys::ROLE.name;
        if self.is_toml && KEYS.iter().any(|key| is_setting(&key)) {
            let note = format!(
                "{} is a tag here, because it appears below [tags]; if you mean the setting, write \
                 it {place}",
                entry.name
            );
            match &entry.tree.value {
                Value::Text(_) => self.found.notes.push((entry.at, note)),
                // A tag must be a string, so this fails anyway. Report the likely cause.
                _ => self.faults.push(Fault {
                    message: format!("'{}' contains the setting {}", tags.name, entry.name),
                    remedies: vec![(entry.at, format!("write {} {place}", entry.name))],
                }),
            }
        }
    }

    /// Records a type error. Always returns `None`, which the caller can use as the value.
    fn wrong_type<T>(&mut self, key: &Key, path: &str, tree: &Tree, expected: &str) -> Option<T> {
        let found = tree.value.type_name();
        let value = &tree.value;
        let value = if key.kind == Kind::Secret {
            "(not shown)".to_owned()
        } else {
            value.to_string()
        };
        let wanted = match expected {
            "bool" => "true or false",
            "int" => "a number without quotes",
            _ if key.kind == Kind::Duration => "a quoted duration with a unit, such as \"30s\"",
            _ => "a quoted string",
        };
        let message = format!(
            "'{path}' expected type '{expected}', got unconvertible type '{found}', value: \
             '{value}'"
        );
        self.wrong(tree, message, wanted);
        None
    }

    fn wrong(&mut self, tree: &Tree, message: String, wanted: &str) {
        self.faults.push(Fault {
            message,
            remedies: vec![(tree.at, format!("expected {wanted}"))],
        });
    }
}

fn is_about_secrets(key: &Key) -> bool {
    key.kind == Kind::Secret || key.enables_encryption()
}

/// If this tag was probably meant to be a secret setting, returns that setting. The setting's exact
/// name always matches. An alias such as `encrypt` matches only if the value is an encryption key.
pub(super) fn secret_tag(name: &str, value: &Value) -> Option<&'static str> {
    let key = meant::key_called(name).filter(|key| key.kind == Kind::Secret)?;
    let is_key = || match value {
        Value::Text(text) => {
            base64_key::decode(text.trim()).is_ok_and(|key| matches!(key.len(), 16 | 24 | 32))
        }
        _ => false,
    };
    // Clusters may use a tag named `join_token` to distribute another tool's token.
    let is_foreign =
        key.name == keys::JOIN_TOKEN.name && value.to_string().parse::<JoinToken>().is_err();
    (!is_foreign && (key.name.eq_ignore_ascii_case(name) || is_key())).then_some(key.name)
}

/// Splits a key into its group (empty for most keys) and its name within the group.
fn split(name: &'static str) -> (&'static str, &'static str) {
    name.split_once('.').unwrap_or(("", name))
}

/// Returns the names of all key groups.
fn groups() -> Vec<&'static str> {
    let mut groups: Vec<_> = KEYS
        .iter()
        .map(|key| split(key.name).0)
        .filter(|group| !group.is_empty())
        .collect();
    groups.dedup();
    groups
}

/// Finds the entry for a key, preferring an exact match to a case-insensitive one. The last match
/// wins.
fn choose<'a>(entries: &'a [Entry], name: &str) -> Option<&'a Entry> {
    let exact = entries.iter().rfind(|entry| entry.name == name);
    exact.or_else(|| {
        entries
            .iter()
            .rfind(|entry| entry.name.eq_ignore_ascii_case(name))
    })
}

#[cfg(test)]
mod tests {
    use thane_config::document::json;

    use super::*;

    fn read(text: &str) -> Result<Layer, Refusal> {
        decode(&json::only_value(text.as_bytes()).unwrap(), false).map(|found| found.layer)
    }

    fn messages(text: &str) -> Vec<String> {
        match read(text).unwrap_err() {
            Refusal::One(fault) => vec![fault.message],
            Refusal::Many(faults) => faults.into_iter().map(|fault| fault.message).collect(),
        }
    }

    #[test]
    fn every_key_is_read_in_any_case() {
        for key in KEYS {
            let value = match key.kind {
                Kind::Text | Kind::Addresses | Kind::Secret => "\"x\"",
                Kind::Bool | Kind::Switch | Kind::Ignored => "true",
                Kind::Int | Kind::PositiveInt => "7.9",
                Kind::Duration => "\"1h30m\"",
                Kind::List => "[\"x\"]",
                Kind::Map => "{\"a\": \"x\"}",
            };
            for name in [key.name.to_owned(), key.name.to_uppercase()] {
                let text = match name.split_once('.') {
                    Some((group, name)) => format!("{{\"{group}\": {{\"{name}\": {value}}}}}"),
                    None => format!("{{\"{name}\": {value}}}"),
                };
                let mut layer = Layer::default();
                layer.set(
                    key.name,
                    match key.kind {
                        Kind::Text | Kind::Addresses | Kind::Secret => {
                            Setting::Text("x".to_owned())
                        }
                        Kind::Bool | Kind::Switch | Kind::Ignored => Setting::Bool(true),
                        Kind::Int | Kind::PositiveInt => Setting::Int(7),
                        Kind::Duration => Setting::Duration(parse_duration("90m").unwrap()),
                        Kind::List => Setting::List(vec!["x".to_owned()]),
                        Kind::Map => Setting::Map([("a".to_owned(), "x".to_owned())].into()),
                    },
                );
                assert_eq!(read(&text), Ok(layer), "{text}");
            }
        }
    }

    #[test]
    fn every_type_is_strict() {
        for key in KEYS {
            let wrong = match key.kind {
                Kind::Text | Kind::Secret | Kind::Duration => ["5", "true", "[]"],
                Kind::Bool | Kind::Switch | Kind::Ignored => ["\"true\"", "1", "{}"],
                Kind::Int | Kind::PositiveInt => ["\"5\"", "true", "[5]"],
                Kind::Addresses => ["5", "[1]", "{}"],
                Kind::List => ["\"x\"", "[1]", "{}"],
                Kind::Map => ["\"a=b\"", "[]", "{\"a\": true}"],
            };
            for value in wrong {
                let text = match key.name.split_once('.') {
                    Some((group, name)) => format!("{{\"{group}\": {{\"{name}\": {value}}}}}"),
                    None => format!("{{\"{}\": {value}}}", key.name),
                };
                let found = messages(&text);
                assert!(
                    found.len() == 1 && found[0].contains(key.name),
                    "{text}: {found:?}"
                );
            }
        }
    }

    #[test]
    fn all_errors_are_reported_in_sorted_order() {
        assert_eq!(
            messages(r#"{"zz": 1, "node_name": 5, "aa": 2, "bind": [], "mdns": {"x": 1}}"#),
            [
                "'' has invalid keys: aa, zz",
                "'bind' expected type 'string', got unconvertible type '[]interface {}', value: \
                 '[]'",
                "'mdns' has invalid keys: x",
                "'node_name' expected type 'string', got unconvertible type 'float64', value: '5'",
            ]
        );
        assert_eq!(
            messages(r#"{"mdns": "x"}"#),
            ["'mdns' expected a map, got 'string'"]
        );
    }

    #[test]
    fn secrets_do_not_get_into_messages() {
        assert_eq!(
            messages(r#"{"rpc_auth": 12345}"#),
            [
                "'rpc_auth' expected type 'string', got unconvertible type 'float64', value: '(not \
                 shown)'"
            ]
        );
    }

    #[test]
    fn slips_are_recognised_where_they_are() {
        let Err(Refusal::Many(faults)) = read(r#"{"nod_name": "x", "leave_on_interrupt": true}"#)
        else {
            panic!()
        };
        assert_eq!(
            faults[0].remedies,
            [
                (18, "unknown key leave_on_interrupt".to_owned()),
                (1, "did you mean node_name?".to_owned()),
            ]
        );
    }

    #[test]
    fn null_is_ignored_and_the_exact_name_wins() {
        let empty = read("null").unwrap();
        assert_eq!(
            read(r#"{"node_name": null, "tags": null, "mdns": null}"#).unwrap(),
            empty
        );
        assert_eq!(
            read(r#"{"node_name": "a", "node_name": "b"}"#)
                .unwrap()
                .text(keys::NODE_NAME),
            Some("b")
        );
        assert_eq!(
            messages(r#"{"node_name": "a", "Node_Name": "b"}"#),
            ["'' has invalid keys: Node_Name"]
        );
    }
}
