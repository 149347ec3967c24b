//! The values from one configuration source, and the merging of sources. (Serf: `config.go`,
//! `MergeConfig`.)

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use thane::CollectExt;
use thane_api::exposure::Exposure;
use thane_term::goflags::{GoDuration, parse_duration};

use super::consul::{Ignored, Protection};
use super::keys::value_type::{Bool, Duration, Int, List, Map, Text};
use super::keys::{self, ENCRYPTION, KEYS, Key, Kind, REPLACED_LISTS, TypedKey, key};

/// The value of a key. The variant follows from the key's kind.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Setting {
    Text(String),
    Bool(bool),
    Int(i64),
    Duration(GoDuration),
    List(Vec<String>),
    Map(BTreeMap<String, String>),
}

impl Setting {
    /// Whether the value counts as absent when merging.
    fn is_empty(&self, kind: Kind) -> bool {
        match self {
            Self::Text(text) => text.is_empty(),
            Self::Bool(on) => !on && kind == Kind::Bool,
            Self::Int(number) => *number == 0 || (*number < 0 && kind == Kind::PositiveInt),
            Self::Duration(duration) => *duration == GoDuration::ZERO,
            Self::List(elements) => elements.is_empty(),
            Self::Map(pairs) => pairs.is_empty(),
        }
    }
}

/// Keys and their values, from one source or merged from several.
#[derive(Debug, Clone, PartialEq, Default)]
pub(in crate::agent) struct Layer {
    settings: BTreeMap<&'static str, Setting>,
    /// Warnings for the operator, formatted for display.
    pub(in crate::agent) warnings: Vec<String>,
    /// The places where encryption was requested with an empty key.
    pub(super) empty_key_sources: Vec<String>,
    /// The files that have set a secret.
    pub(in crate::agent) secret_files: Vec<PathBuf>,
    /// The protective Consul settings in definition files.
    pub(super) ignored: Vec<Ignored>,
    /// The file that each setting comes from, until all sources are merged.
    pub(super) origins: BTreeMap<&'static str, PathBuf>,
    pub(in crate::agent) overrides: Vec<Override>,
}

/// A setting in one file that has no effect, because a later file has another value.
#[derive(Debug, Clone, PartialEq)]
pub(in crate::agent) struct Override {
    key: &'static str,
    loser: PathBuf,
    winner: PathBuf,
    /// Whether the winner has a join token, like the files from `thane init`. That is hardly ever
    /// intended.
    pub(in crate::agent) is_by_generated_file: bool,
}

impl Override {
    pub(in crate::agent) fn describe(&self) -> Exposure {
        let [loser, winner] = [&self.loser, &self.winner].map(|path| path.display());
        let name = self.loser.file_name().unwrap_or_default().to_string_lossy();
        let is_same_directory = self.loser.parent() == self.winner.parent();
        let reversal = if is_same_directory {
            format!("rename it to zz-{name}")
        } else {
            "pass it last".to_owned()
        };
        Exposure {
            kind: Exposure::OVERRIDDEN,
            what: format!(
                "{} in {loser} has no effect, because {winner} overrides it",
                self.key
            ),
            remedy: format!(
                "The file that is read last wins. To use the value in {loser}, {reversal}. \
                 Otherwise remove the setting."
            ),
        }
    }
}

impl Layer {
    /// The default values.
    pub(super) fn defaults() -> Self {
        let settings = KEYS
            .iter()
            .filter(|key| !key.default.is_empty())
            .map(|key| {
                let text = key.default;
                let setting = match key.kind {
                    Kind::Text => Setting::Text(text.to_owned()),
                    Kind::Switch => Setting::Bool(text == "true"),
                    Kind::Duration => Setting::Duration(
                        parse_duration(text)
                            .unwrap_or_else(|error| panic!("default of {}: {error}", key.name)),
                    ),
                    other => panic!("key {} of kind {other:?} cannot have a default", key.name),
                };
                (key.name, setting)
            });
        Self {
            settings: settings.collect_map(),
            ..Self::default()
        }
    }

    /// Sets a key that this source has not set yet.
    pub(super) fn set(&mut self, name: &'static str, setting: Setting) {
        self.settings.insert(name, setting);
    }

    /// Describes the Consul security settings that Thane ignores, except those for which an
    /// equivalent Thane setting is set.
    pub(in crate::agent) fn lost_protections(&self) -> Vec<String> {
        let is_lost = |ignored: &&Ignored| match ignored.protection {
            Protection::Encryption => {
                ENCRYPTION.iter().all(|key| self.text(*key).is_none())
                    && self.text(keys::IDENTITY) != Some("required")
            }
            Protection::AccessControl => {
                self.text(keys::RPC_AUTH).is_none() && !self.bool(keys::ACL)
            }
        };
        self.ignored
            .iter()
            .filter(is_lost)
            .map(|ignored| ignored.what.clone())
            .collect()
    }

    /// Records the path of this source's file.
    pub(super) fn set_file(&mut self, file: &Path) {
        self.origins = self
            .settings
            .keys()
            .map(|name| (*name, file.to_owned()))
            .collect_map();
        if KEYS.iter().any(|key| {
            key.kind == Kind::Secret
                && self
                    .settings
                    .get(key.name)
                    .is_some_and(|secret| !secret.is_empty(key.kind))
        }) {
            self.secret_files.push(file.to_owned());
        }
    }

    /// Merges a later source into this one.
    pub(super) fn merge(&mut self, later: Self) {
        let is_by_generated_file = later.text(keys::JOIN_TOKEN).is_some();
        self.warnings.extend(later.warnings);
        self.empty_key_sources.extend(later.empty_key_sources);
        self.secret_files.extend(later.secret_files);
        self.ignored.extend(later.ignored);
        for (name, setting) in later.settings {
            let Key {
                kind, zero_counts, ..
            } = *key(name);
            if kind == Kind::Bool
                && setting == Setting::Bool(false)
                && self.settings.get(name) == Some(&Setting::Bool(true))
            {
                let source = self
                    .origins
                    .get(name)
                    .map_or("-dev".as_ref(), PathBuf::as_path);
                self.warnings.push(format!(
                    "Warning: {name} stays on, because false cannot override the true from {}",
                    source.display()
                ));
            }
            let is_set = self.settings.get(name).is_some_and(|it| !it.is_empty(kind));
            if REPLACED_LISTS.contains(&name)
                && is_set
                && setting.is_empty(kind)
                && later.origins.contains_key(name)
            {
                self.warnings.push(format!(
                    "Warning: {name} stays set, because an empty list cannot override it; remove it \
                     from the earlier file"
                ));
            }
            if (setting.is_empty(kind) && !zero_counts) || kind == Kind::Ignored {
                continue;
            }
            match (self.settings.get_mut(name), setting) {
                (Some(Setting::List(elements)), Setting::List(more))
                    if !REPLACED_LISTS.contains(&name) =>
                {
                    elements.extend(more);
                }
                (Some(Setting::Map(pairs)), Setting::Map(more)) => pairs.extend(more),
                (earlier, setting) => {
                    let loser = self
                        .origins
                        .remove(name)
                        .filter(|_| earlier.is_some_and(|it| *it != setting));
                    if let Some(winner) = later.origins.get(name) {
                        self.origins.insert(name, winner.clone());
                        let winner = winner.clone();
                        self.overrides.extend(loser.map(|loser| Override {
                            key: name,
                            loser,
                            winner,
                            is_by_generated_file,
                        }));
                    }
                    self.settings.insert(name, setting);
                }
            }
        }
    }

    /// Returns the place where encryption was requested with an empty key, unless another source
    /// supplies a key.
    pub(in crate::agent) fn missing_key(&self) -> Option<&str> {
        let has_key = ENCRYPTION.iter().any(|key| self.text(*key).is_some());
        self.empty_key_sources
            .first()
            .map(String::as_str)
            .filter(|_place| !has_key)
    }

    /// Returns the keys that differ in `new` but only take effect after a restart.
    pub(in crate::agent) fn changed_for_later(&self, new: &Self) -> Vec<&'static str> {
        let keys = KEYS.iter().filter(|key| !key.reloads);
        keys.filter(|key| self.settings.get(key.name) != new.settings.get(key.name))
            .map(|key| key.name)
            .collect()
    }

    /// Returns a string, or `None` if it is empty.
    pub(in crate::agent) fn text(&self, key: TypedKey<Text>) -> Option<&str> {
        match self.settings.get(key.name) {
            Some(Setting::Text(text)) if !text.is_empty() => Some(text),
            _ => None,
        }
    }

    pub(in crate::agent) fn bool(&self, key: TypedKey<Bool>) -> bool {
        matches!(self.settings.get(key.name), Some(Setting::Bool(true)))
    }

    /// Returns an integer, or 0 if it is not set.
    pub(in crate::agent) fn int(&self, key: TypedKey<Int>) -> i64 {
        match self.settings.get(key.name) {
            Some(Setting::Int(number)) => *number,
            _ => 0,
        }
    }

    pub(in crate::agent) fn duration(&self, key: TypedKey<Duration>) -> Option<GoDuration> {
        match self.settings.get(key.name) {
            Some(Setting::Duration(duration)) => Some(*duration),
            _ => None,
        }
    }

    pub(in crate::agent) fn list(&self, key: TypedKey<List>) -> &[String] {
        self.list_if_set(key).unwrap_or_default()
    }

    /// Like [`Layer::list`], for a key for which an empty list counts.
    pub(in crate::agent) fn list_if_set(&self, key: TypedKey<List>) -> Option<&[String]> {
        match self.settings.get(key.name) {
            Some(Setting::List(elements)) => Some(elements),
            _ => None,
        }
    }

    pub(in crate::agent) fn map(&self, key: TypedKey<Map>) -> BTreeMap<String, String> {
        match self.settings.get(key.name) {
            Some(Setting::Map(pairs)) => pairs.clone(),
            _ => BTreeMap::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer(settings: &[(&'static str, Setting)]) -> Layer {
        Layer {
            settings: settings.iter().cloned().collect(),
            ..Layer::default()
        }
    }

    fn texts(list: &[&str]) -> Setting {
        Setting::List(list.iter().copied().map(String::from).collect())
    }

    fn pairs(list: &[(&str, &str)]) -> Setting {
        Setting::Map(
            list.iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
        )
    }

    /// Checks each merge rule with an earlier value, a later value, and the expected result.
    #[test]
    fn each_kind_merges_by_its_rule() {
        let text = |text: &str| Setting::Text(text.to_owned());
        let int = Setting::Int;
        let duration = |nanos| Setting::Duration(GoDuration::from_nanos(nanos));
        for (name, earlier, later, expected) in [
            ("node_name", text("a"), text("b"), text("b")),
            ("node_name", text("a"), text(""), text("a")),
            (
                "replay_on_join",
                Setting::Bool(true),
                Setting::Bool(false),
                Setting::Bool(true),
            ),
            (
                "replay_on_join",
                Setting::Bool(false),
                Setting::Bool(true),
                Setting::Bool(true),
            ),
            (
                "enable_compression",
                Setting::Bool(true),
                Setting::Bool(false),
                Setting::Bool(false),
            ),
            (
                "enable_compression",
                Setting::Bool(false),
                Setting::Bool(true),
                Setting::Bool(true),
            ),
            ("protocol", int(4), int(-3), int(4)),
            ("protocol", int(4), int(2), int(2)),
            ("retry_max_attempts", int(4), int(0), int(4)),
            ("retry_max_attempts", int(4), int(-1), int(-1)),
            ("retry_interval", duration(5), duration(0), duration(5)),
            ("retry_interval", duration(5), duration(-1), duration(-1)),
            (
                "dead_node_reclaim_time",
                duration(5),
                duration(0),
                duration(0),
            ),
            (
                "start_join",
                texts(&["a"]),
                texts(&["b", "a"]),
                texts(&["a", "b", "a"]),
            ),
            (
                "voters",
                texts(&["a"]),
                texts(&["b", "c"]),
                texts(&["b", "c"]),
            ),
            (
                "tags",
                pairs(&[("a", "1"), ("b", "1")]),
                pairs(&[("b", "2")]),
                pairs(&[("a", "1"), ("b", "2")]),
            ),
        ] {
            let mut merged = layer(&[(name, earlier)]);
            merged.merge(layer(&[(name, later)]));
            assert_eq!(
                merged.settings,
                layer(&[(name, expected)]).settings,
                "{name}"
            );
        }
    }

    #[test]
    fn defaults_apply_unless_overridden() {
        let mut config = Layer::defaults();
        assert_eq!(
            (config.text(keys::BIND), config.text(keys::LOG_LEVEL)),
            (Some("0.0.0.0"), Some("INFO"))
        );
        assert_eq!(
            config
                .duration(keys::RETRY_INTERVAL)
                .map(|interval| interval.to_string()),
            Some("30s".to_owned())
        );
        assert!(config.bool(keys::ENABLE_COMPRESSION) && !config.bool(keys::ENABLE_SYSLOG));
        config.merge(layer(&[("bind", Setting::Text("127.0.0.1".to_owned()))]));
        assert_eq!(config.text(keys::BIND), Some("127.0.0.1"));
        assert_eq!(
            (
                config.int(keys::PROTOCOL),
                config.list(keys::START_JOIN).len()
            ),
            (0, 0)
        );
    }
}
