//! Reads a setup from a TOML file.

use std::collections::BTreeMap;

use thane_wire::SortExt;
use toml::de::{DeTable, DeValue};

use super::keys::{self, FAULTS, OTHER};
use super::setup::{Setup, SetupError};

/// The key whose value is a file name.
const FILE_KEY: &str = "matrix";

impl Setup {
    /// Applies the settings in a TOML document. Keys may be at the top level, or in tables named
    /// after their groups.
    ///
    /// # Errors
    /// Returns the first setting that is invalid on its own, with its line number.
    pub fn with_toml(self, text: &str) -> Result<Self, SetupError> {
        self.with_toml_beside(text, &str::to_owned)
    }

    /// Like [`Setup::with_toml`], but uses `path` to resolve the file names in the document.
    ///
    /// # Errors
    /// Returns the first setting that is invalid on its own, with its line number.
    pub fn with_toml_beside(
        self,
        text: &str,
        path: &dyn Fn(&str) -> String,
    ) -> Result<Self, SetupError> {
        let line = |start: usize| text[..start].matches('\n').count() + 1;
        let table = DeTable::parse(text).map_err(|error| {
            let line = error.span().map_or(1, |span| line(span.start));
            SetupError(format!("line {line}: {}", error.message()))
        })?;
        let mut entries = Vec::new();
        collect(table.get_ref(), None, &mut entries);
        entries.sort_indirect_by_key(|entry| (entry.key != "scenario", entry.at));
        let mut setup = self;
        let mut lines: BTreeMap<String, usize> = BTreeMap::new();
        for Entry {
            group,
            key,
            value,
            at,
        } in entries
        {
            let at_line = |wrong: SetupError| SetupError(format!("line {}: {wrong}", line(at)));
            let name = match group.as_deref() {
                None => key.clone(),
                Some("other") => format!("{OTHER}{key}"),
                Some(group) => keys::in_group(group, &key)
                    .map(|()| key.clone())
                    .map_err(at_line)?,
            };
            let values = value.map_err(at_line)?;
            if !FAULTS.contains(&&*name)
                && let Some(before) = lines.insert(name.clone(), line(at))
            {
                return Err(at_line(SetupError(format!(
                    "{key} is already set in line {before}"
                ))));
            }
            for value in values {
                let is_path =
                    name == FILE_KEY && crate::network::Matrix::built_in(&value).is_none();
                setup = setup
                    .with(&name, &if is_path { path(&value) } else { value })
                    .map_err(at_line)?;
            }
        }
        Ok(setup)
    }
}

/// An entry of a file.
struct Entry {
    group: Option<String>,
    key: String,
    /// One value, or a list for a key that takes several.
    value: Result<Vec<String>, SetupError>,
    at: usize,
}

fn collect(table: &DeTable<'_>, group: Option<&str>, entries: &mut Vec<Entry>) {
    for (key, value) in table {
        let invalid = |problem| SetupError(format!("{} {problem}", key.get_ref()));
        let value = match value.get_ref() {
            DeValue::Table(inner) if group.is_none() => {
                collect(inner, Some(key.get_ref()), entries);
                continue;
            }
            DeValue::Array(items) if FAULTS.contains(&&**key.get_ref()) => {
                let texts = items.iter().map(|item| scalar(item.get_ref()));
                let texts = texts
                    .collect::<Option<Vec<_>>>()
                    .ok_or_else(|| invalid("takes a list of strings"));
                // An empty list means that there are no faults.
                texts.map(|texts| {
                    if texts.is_empty() {
                        vec!["none".to_owned()]
                    } else {
                        texts
                    }
                })
            }
            DeValue::Array(_) => Err(invalid(
                "takes one value, not a list; use 'thane sim compare' to try several",
            )),
            other => scalar(other)
                .map(|text| vec![text])
                .ok_or_else(|| invalid("has an unsupported type")),
        };
        let (group, key, at) = (
            group.map(str::to_owned),
            key.get_ref().to_string(),
            key.span().start,
        );
        entries.push(Entry {
            group,
            key,
            value,
            at,
        });
    }
}

/// Formats a value as it would be written after a flag.
fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => {
            let digits = number.as_str().replace('_', "");
            // The parser drops the prefix of hexadecimal, octal and binary numbers. No setting
            // needs more than 64 bits.
            if number.radix() == 10 {
                Some(digits)
            } else {
                Some(
                    u64::from_str_radix(&digits, number.radix())
                        .ok()?
                        .to_string(),
                )
            }
        }
        DeValue::Float(number) => Some(number.as_str().replace('_', "")),
        DeValue::Boolean(on) => Some(on.to_string()),
        _ => None,
    }
}
