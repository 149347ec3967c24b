//! The agent's configuration, from flags and files.
//!
//! [`keys::KEYS`] defines each key, with its flag, type, merge rule, default and help text. Each
//! source (the defaults, a file, the flags) becomes a [`Layer`]. [`read`] merges the layers:
//! defaults, then files in the given order, then flags. [`super::settings`] interprets the result.

pub(super) mod consul;
mod decode;
mod files;
pub(super) mod keys;
mod layer;
mod meant;
#[cfg(test)]
mod reference;

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
pub(super) use files::{file_errors, understand};
use keys::{Form, KEYS, Kind};
use layer::Setting;
pub(super) use layer::{Layer, Override};
pub(super) use meant::flag_remedy;
use thane::SortExt;
pub(super) use thane_config::document::folder::contents;
use thane_config::document::{Value, hint, json, position};
use thane_services::definition::Definitions;
use thane_term::goflags::{Flag, FlagSet, Parsed, parse_duration};
use thane_term::host;
use thane_wire::text;

use super::dev;

thane_term::flags! {
    /// Collects both files and directories, in order.
    pub(super) CONFIG_FILE: [String] = "config-file",
    CONFIG_DIR: [String] = "config-dir",
    pub(super) DEV: bool = "dev",
}

/// The flags that most users need, which the help lists first.
const COMMON_FLAGS: [&str; 10] = [
    CONFIG_DIR.name,
    DEV.name,
    "node",
    "bind",
    "advertise",
    "retry-join",
    "data-dir",
    "voters",
    "http-addr",
    "dns-addr",
];

/// Adds the flags for configuration keys, and the flags that name configuration files.
pub(super) fn add_flags(set: FlagSet) -> FlagSet {
    let set = set
        .section("Configuration files")
        .flag(
            CONFIG_FILE,
            "Configuration file, read as JSON or TOML according to its extension. A directory is \
             read like -config-dir.",
        )
        .list_into(
            CONFIG_DIR,
            CONFIG_FILE,
            "Directory of configuration files. Its *.json, *.toml and *.hcl files are read in \
             order of name.",
        )
        .flag(
            DEV,
            "Start from settings for development: loopback only, HTTP and the web UI on port 8500, \
             DNS on port 8600, this agent as the only voter, and a temporary data directory.",
        );
    let mut flags: Vec<_> = KEYS
        .iter()
        .filter_map(|key| Some((key, key.flag?)))
        .collect();
    flags.sort_indirect_by_key(|(_, flag)| flag.topic);
    let set = flags.into_iter().fold(set, |set, (key, flag)| {
        let set = set.section(flag.topic.heading());
        match (key.kind, flag.form) {
            (Kind::List, _) | (Kind::Map, Form::Pairs) => {
                set.flag::<[String]>(Flag::new(flag.name), key.help)
            }
            (Kind::Bool, _) | (Kind::Switch, Form::Opposite) => {
                set.flag::<bool>(Flag::new(flag.name), key.help)
            }
            (Kind::Int | Kind::PositiveInt, _) => set.flag::<i64>(Flag::new(flag.name), key.help),
            _ => set.flag_or::<str>(Flag::new(flag.name), key.default, key.help),
        }
    });
    set.featured("Common flags", &COMMON_FLAGS)
}

/// Reads the settings and the service and check definitions from the flags and the files that they
/// name.
///
/// # Errors
/// The first problem, formatted for display.
pub(super) fn read(given: &Parsed) -> anyhow::Result<(Layer, Definitions)> {
    let flags = from_flags(given)?;
    let mut config = Layer::defaults();
    let is_dev = given[DEV];
    if is_dev {
        config.merge(dev_defaults());
    }
    let (files, definitions) = files::read(&given[CONFIG_FILE])?;
    for file in files {
        config.merge(file);
    }
    config.merge(flags);
    config.origins.clear();
    if is_dev && config.list(keys::VOTERS).is_empty() && config.list(keys::ORDER_VOTERS).is_empty()
    {
        let name = config
            .text(keys::NODE_NAME)
            .map_or_else(host::name, str::to_owned);
        config.set(keys::VOTERS.name, Setting::List(vec![name]));
    }
    if is_dev
        && config
            .text(keys::KV)
            .or(config.text(keys::HTTP_KV))
            .is_none()
    {
        config.set(keys::KV.name, Setting::Text("consistent".to_owned()));
    }
    Ok((config, definitions))
}

/// Like [`read`], but without flags, and for files that are already in memory, given by name and
/// contents.
///
/// # Errors
/// The first problem, formatted for display.
pub(super) fn read_contents(files: &[(String, Vec<u8>)]) -> anyhow::Result<(Layer, Definitions)> {
    let (files, definitions) = files::read_contents(files)?;
    let mut config = Layer::defaults();
    for file in files {
        config.merge(file);
    }
    Ok((config, definitions))
}

fn dev_defaults() -> Layer {
    let mut layer = Layer::default();
    for (key, value) in dev::DEFAULTS {
        layer.set(key.name, Setting::Text(value.to_owned()));
    }
    layer.set(
        keys::DATA_DIR.name,
        Setting::Text(dev::DATA_DIR.display().to_string()),
    );
    layer.set(keys::LEAVE_ON_TERMINATE.name, Setting::Bool(true));
    layer
}

/// Builds a layer from the flags that were given.
fn from_flags(given: &Parsed) -> anyhow::Result<Layer> {
    let mut layer = Layer::default();
    for (key, flag) in KEYS.iter().filter_map(|key| Some((key, key.flag?))) {
        let text = Flag::<str>::new(flag.name);
        if !given.is_set(text) {
            continue;
        }
        // `-encrypt="$(cat FILE)"` yields an empty value if the file is missing.
        if key.enables_encryption() && given[text].trim().is_empty() {
            layer.empty_key_sources.push(format!("-{}", flag.name));
            continue;
        }
        let setting = match (key.kind, flag.form) {
            (Kind::List, _) => Setting::List(given[Flag::<[String]>::new(flag.name)].to_vec()),
            (Kind::Map, _) => Setting::Map(pairs(given, Flag::new(flag.name))?),
            (Kind::Bool | Kind::Switch | Kind::Ignored, form) => {
                Setting::Bool(given[Flag::<bool>::new(flag.name)] != (form == Form::Opposite))
            }
            (Kind::Int | Kind::PositiveInt, _) => Setting::Int(given[Flag::new(flag.name)]),
            (Kind::Duration, _) => match &given[text] {
                "" => continue,
                text => Setting::Duration(parse_duration(text).map_err(|reason| {
                    anyhow!(
                        "Error: {reason}; write -{} with a unit, such as 30s or 1m30s",
                        flag.name
                    )
                })?),
            },
            (Kind::Text | Kind::Addresses | Kind::Secret, _) => {
                Setting::Text(given[text].to_owned())
            }
        };
        layer.set(key.name, setting);
    }
    Ok(layer)
}

fn pairs(given: &Parsed, flag: Flag<[String]>) -> anyhow::Result<BTreeMap<String, String>> {
    let pairs = given
        .tags(flag)
        .map_err(|invalid| anyhow!("{invalid}; write KEY=VALUE"))?;
    for (name, value) in &pairs {
        if let Some(secret) = decode::secret_tag(name, &Value::Text(value.clone())) {
            let own_flag = keys::key(secret)
                .flag
                .map_or(secret.to_owned(), |flag| format!("-{}", flag.name));
            bail!(
                "Error: -{flag} {name}=... sets a tag, which is visible to all members; write \
                 {own_flag}"
            );
        }
    }
    Ok(pairs)
}

/// Parses a JSON file that contains a map of strings, such as a tags file.
///
/// # Errors
/// Go's message for invalid JSON or a wrong type.
pub(super) fn text_map(file: &[u8]) -> anyhow::Result<BTreeMap<String, String>> {
    match only_value(file)? {
        Value::Null => Ok(BTreeMap::new()),
        Value::Map(entries) => entries
            .into_iter()
            .map(|entry| Ok((entry.name, text_of(entry.tree.value)?)))
            .collect(),
        other => Err(cannot_be(&other, "map[string]string")),
    }
}

/// Parses a JSON file that contains a list of strings, such as a keyring file.
///
/// # Errors
/// Go's message for invalid JSON or a wrong type.
pub(super) fn text_list(file: &[u8]) -> anyhow::Result<Vec<String>> {
    match only_value(file)? {
        Value::Null => Ok(Vec::new()),
        Value::List(elements) => elements
            .into_iter()
            .map(|element| text_of(element.value))
            .collect(),
        other => Err(cannot_be(&other, "[]string")),
    }
}

/// Parses the single JSON value in a file. Errors do not quote the line, because it may contain a
/// secret key.
fn only_value(file: &[u8]) -> anyhow::Result<Value> {
    let text = &*text::decode(file)?;
    match json::only_value(text.as_bytes()) {
        Ok(tree) => Ok(tree.value),
        Err(json::Fault::End { .. }) => Err(anyhow!("unexpected end of JSON input")),
        Err(json::Fault::Syntax { message, at }) => {
            let (line, column) = position(text.as_bytes(), at);
            let remedy = hint::remedy(text, at, &message).map(|remedy| format!(": {remedy}"));
            Err(anyhow!(
                "{message}; at line {line}, column {column}{}",
                remedy.unwrap_or_default()
            ))
        }
    }
}

/// Extracts a string, treating `null` as empty.
fn text_of(value: Value) -> anyhow::Result<String> {
    match value {
        Value::Text(text) => Ok(text),
        Value::Null => Ok(String::new()),
        other => Err(cannot_be(&other, "string")),
    }
}

fn cannot_be(value: &Value, wanted: &str) -> anyhow::Error {
    let found = match value {
        Value::Float(_) | Value::Integer(_) => "number",
        Value::List(_) => "array",
        Value::Map(_) => "object",
        other => other.type_name(),
    };
    anyhow!("json: cannot unmarshal {found} into Go value of type {wanted}")
}

#[cfg(test)]
mod tests;
