//! The client representation of the store's keys, and key changes for handlers.

mod handled;
mod watched;

use thane::Node;
use thane::kv::Entry;
use thane_api::documents::store::value;
use thane_wire::rpc::{KeyEntry, KeyValue};

pub(crate) use self::watched::{KeyChange, Watched};

/// One of the two instances of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    Own,
    /// The store that all cells share.
    Shared,
}

impl Store {
    pub(crate) fn of(self, node: &Node) -> thane::kv::Kv {
        match self {
            Self::Own => node.kv(),
            Self::Shared => node.shared(),
        }
    }

    /// Returns the store's name in filters and in `SERF_EVENT`.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Own => "kv",
            Self::Shared => "shared",
        }
    }

    /// Splits a filter such as `shared:config/*` into the store and the key pattern.
    pub(crate) fn split(filter: &str) -> (Self, &str) {
        let (word, keys) = filter.split_once(':').unwrap_or_default();
        (if word == Self::Shared.word() { Self::Shared } else { Self::Own }, keys)
    }
}

/// Converts an entry to the form that clients receive.
pub(crate) fn entry(entry: &Entry) -> KeyEntry {
    KeyEntry {
        key: entry.key.to_string(),
        value: value(&entry.value),
        others: entry.others.iter().map(value).collect(),
        version: entry.version,
        time: entry.time,
        ends: entry.ends.unwrap_or_default(),
    }
}

/// Returns the approximate size of an entry in bytes.
pub(crate) fn size(entry: &KeyEntry) -> usize {
    let size = |value: &KeyValue| match value {
        KeyValue::Value(value) => value.len(),
        KeyValue::Counter(_) => 8,
        KeyValue::Set(elements) => elements.iter().map(String::len).sum(),
        KeyValue::Map(fields) => fields.iter().map(|(name, value)| name.len() + value.len()).sum(),
    };
    entry.key.len() + std::iter::once(&entry.value).chain(&entry.others).map(size).sum::<usize>()
}

/// Whether a key matches a handler's pattern, which is either an exact key or a prefix followed by `*`.
pub(crate) fn matches(pattern: &str, key: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == key, |prefix: &str| key.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_any_suffix() {
        for (pattern, key, is_meant) in [
            ("config/*", "config/color", true),
            ("config/*", "config", false),
            ("config/color", "config/color", true),
            ("config/color", "config/colors", false),
            ("*", "a", true),
        ] {
            assert_eq!(matches(pattern, key), is_meant, "{pattern} {key}");
        }
    }
}
