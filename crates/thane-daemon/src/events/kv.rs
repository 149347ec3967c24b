//! The client representation of keys, and watches on keys for clients and handlers.

mod handled;
mod pairs;
mod watched;

use thane::Node;
use thane::consistent::Pair;
use thane::kv::Entry;
use thane_api::documents::store::value;
use thane_wire::rpc::{KeyEntry, KeyValue};

pub(crate) use self::pairs::{PairUpdate, PairWatch};
pub(crate) use self::watched::{KeyChange, Watched};

/// One of the two instances of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    Own,
    /// The store that all cells share.
    Shared,
}

impl Store {
    /// Parses the name of a key space. Returns `None` for the consistent keys.
    pub(crate) fn named(space: &str) -> Result<Option<Self>, thane::Error> {
        match space {
            "store" => Ok(Some(Self::Own)),
            "shared" => Ok(Some(Self::Shared)),
            "consistent" => Ok(None),
            other => Err(thane::Error::invalid(format!(
                "unknown key space {other:?}; use store, shared or consistent"
            ))),
        }
    }

    pub(crate) fn of(self, node: &Node) -> thane::kv::Kv {
        match self {
            Self::Own => node.kv(),
            Self::Shared => node.shared(),
        }
    }

    /// Returns the store's name in HTTP routes and RPC commands.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Own => "kv",
            Self::Shared => "shared",
        }
    }
}

/// The prefixes of key filters, which are also the values of `SERF_EVENT`. `kv` follows the agent's
/// setting.
const FILTERS: [&str; 4] = ["kv", "store", "consistent", "shared"];

/// Splits a filter such as `shared:config/*` into its prefix and its key pattern.
pub(crate) fn split(filter: &str) -> Option<(&'static str, &str)> {
    let (word, keys) = filter
        .split_once(':')
        .filter(|(_, keys)| !keys.is_empty())?;
    Some((FILTERS.into_iter().find(|known| *known == word)?, keys))
}

/// Converts a consistent key to the form of a key in the store.
pub(crate) fn pair_entry(pair: &Pair) -> KeyEntry {
    KeyEntry {
        key: pair.key.to_string(),
        value: KeyValue::Value(pair.value.to_vec()),
        version: pair.modified,
        ..KeyEntry::default()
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
        KeyValue::Map(fields) => fields
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum(),
    };
    entry.key.len()
        + std::iter::once(&entry.value)
            .chain(&entry.others)
            .map(size)
            .sum::<usize>()
}

/// Whether a key matches a handler's pattern, which is either an exact key or a prefix followed by
/// `*`.
pub(crate) fn matches(pattern: &str, key: &str) -> bool {
    pattern
        .strip_suffix('*')
        .map_or(pattern == key, |prefix| key.starts_with(prefix))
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
