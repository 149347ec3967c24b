//! Directory listings of the store and the consistent keys. Listings omit values, so that passersby
//! cannot read them off the screen.

use std::sync::Arc;

use serde::Serialize;
use thane::access::{Kind, Level, Principal};
use thane::consistent::{ConsistentStore, Pair};
use thane::kv::{Entry, Kv};
use thane_api::documents::store;
use thane_http::{FLAGS_PREFIX, stored_flags};
use thane_wire::rpc::KeyValue;

use crate::events::kv;

/// Maximum number of rows in a listing.
const ROWS_MAX: usize = 500;
/// Maximum number of keys counted for a listing. Beyond this, directories have no counts.
const COUNTED_MAX: usize = 20_000;
/// Maximum number of bytes shown of a value.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// The directories and keys directly under a prefix.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(crate) struct KeyList {
    folders: Vec<Folder>,
    keys: Vec<ListedKey>,
    /// Whether the listing is truncated.
    more: bool,
    /// Whether the viewer may write at least one key.
    may_write: bool,
}

#[derive(Debug, PartialEq, Serialize)]
struct Folder {
    /// The prefix plus everything up to the next slash.
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<usize>,
}

#[derive(Debug, PartialEq, Serialize)]
struct ListedKey {
    key: Arc<str>,
    bytes: usize,
    /// When the key was written, as Unix time in milliseconds. Consistent keys do not record this.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<u64>,
}

/// A key with its value as text.
#[derive(Debug, Serialize)]
pub(crate) struct StoredKey {
    key: Arc<str>,
    value: String,
    /// Values that were written concurrently.
    others: Vec<String>,
    at: u64,
    /// When the lease expires, or 0 if there is none.
    #[serde(skip_serializing_if = "is_zero")]
    ends: u64,
    #[serde(flatten)]
    editing: Editing,
}

/// The facts that the page needs to change a key. Numbers are strings, because JavaScript rounds
/// large integers.
#[derive(Debug, Serialize)]
pub(super) struct Editing {
    version: String,
    flags: String,
    may_write: bool,
    /// Why an edit in the page would damage the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    fixed: Option<&'static str>,
}

impl Editing {
    /// `obstacle` is a reason why the key cannot be edited, whatever its value.
    pub(super) fn new(
        viewer: &Principal,
        key: &str,
        (version, flags): (u64, u64),
        value: &[u8],
        obstacle: Option<&'static str>,
    ) -> Self {
        Self {
            version: version.to_string(),
            flags: flags.to_string(),
            may_write: viewer.may(Kind::Key, key, Level::Write),
            fixed: obstacle.or_else(|| obstacle_in(value)),
        }
    }
}

/// Returns the reason why a value would not survive a text field. The page restores CRLF if every
/// line ends with it.
fn obstacle_in(value: &[u8]) -> Option<&'static str> {
    let Some(text) = str::from_utf8(value)
        .ok()
        .filter(|text| !text.contains('\0'))
    else {
        return Some("it is not text");
    };
    let count = |pattern| text.matches(pattern).count();
    if value.len() > VALUE_BYTES_MAX {
        Some("it is larger than 64 KiB")
    } else if count("\r") > 0 && [count("\r"), count("\n")] != [count("\r\n"); 2] {
        Some("it has mixed line endings")
    } else {
        None
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde requires this signature"
)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl KeyList {
    pub(super) fn of(store: &Kv, viewer: &Principal, prefix: &str) -> Self {
        let listed = |entry: &Entry| ListedKey {
            key: Arc::clone(&entry.key),
            bytes: kv::size(&kv::entry(entry)) - entry.key.len(),
            at: Some(entry.time),
        };
        Self::collect(viewer, prefix, |after, count| {
            store
                .list_after(prefix, after, count)
                .iter()
                .map(listed)
                .collect()
        })
    }

    pub(super) fn of_consistent(store: &ConsistentStore, viewer: &Principal, prefix: &str) -> Self {
        let listed = |pair: &Pair| ListedKey {
            key: Arc::clone(&pair.key),
            bytes: pair.value.len(),
            at: None,
        };
        Self::collect(viewer, prefix, |after, count| {
            store.list(prefix, after).take(count).map(listed).collect()
        })
    }

    /// Builds a listing. `page` returns up to the given number of keys that have the prefix and
    /// sort after the given key.
    fn collect(
        viewer: &Principal,
        prefix: &str,
        page: impl Fn(Option<&str>, usize) -> Vec<ListedKey>,
    ) -> Self {
        let mut list = Self {
            may_write: viewer.may_some(Kind::Key, Level::Write),
            ..Self::default()
        };
        let mut counted = 0;
        let mut after = None;
        while list.folders.len() + list.keys.len() < ROWS_MAX {
            // Once enough keys have been counted, read one key per directory and skip the rest.
            let entries = page(
                after.as_deref(),
                if counted < COUNTED_MAX { 256 } else { 1 },
            );
            let Some(last) = entries.last() else {
                return list;
            };
            after = Some(last.key.to_string());
            for entry in entries
                .into_iter()
                .filter(|entry| viewer.sees(Kind::Key, &entry.key))
            {
                if let Some(folder) = list.add(prefix, entry, counted < COUNTED_MAX)
                    && counted >= COUNTED_MAX
                {
                    // This sorts after every key in the directory.
                    after = Some(format!("{folder}\u{10ffff}"));
                }
                counted += 1;
            }
        }
        list.more = true;
        list
    }

    /// Adds a key, and returns its directory if it is in one.
    fn add(&mut self, prefix: &str, entry: ListedKey, is_counted: bool) -> Option<String> {
        let Some(slash) = entry.key[prefix.len()..].find('/') else {
            self.keys.push(entry);
            return None;
        };
        let name = &entry.key[..=prefix.len() + slash];
        let known = self.folders.last_mut().filter(|folder| folder.name == name);
        let keys = known.as_ref().map_or(Some(0), |folder| folder.keys);
        let keys = keys.filter(|_| is_counted).map(|keys| keys + 1);
        match known {
            Some(folder) => folder.keys = keys,
            None => self.folders.push(Folder {
                name: name.to_owned(),
                keys,
            }),
        }
        Some(name.to_owned())
    }
}

impl StoredKey {
    pub(super) fn find(store: &Kv, viewer: &Principal, key: &str) -> Option<Self> {
        let entry = kv::entry(&store.get(key)?);
        let (value, obstacle) = match &entry.value {
            KeyValue::Value(value) => (&value[..], (entry.ends > 0).then_some("it expires")),
            _ => (&[][..], Some("it is a counter, a set or a map")),
        };
        let flags = store
            .get(&format!("{FLAGS_PREFIX}{key}"))
            .map_or(0, |companion| stored_flags(&companion, value));
        let shown = |value: &KeyValue| text(&store::shown(value));
        Some(Self {
            editing: Editing::new(viewer, key, (entry.version, flags), value, obstacle),
            value: shown(&entry.value),
            others: entry.others.iter().map(shown).collect(),
            at: entry.time,
            ends: entry.ends,
            key: entry.key.into(),
        })
    }
}

/// Converts a value for display, and truncates it if it is long.
pub(super) fn text(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(&value[..value.len().min(VALUE_BYTES_MAX)]).into_owned();
    if value.len() > VALUE_BYTES_MAX {
        text + "…"
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_value_that_survives_a_text_field_can_be_edited() {
        for value in ["", "grün\n", "a\r\nb\r\n", "\u{feff}a\tb"] {
            assert_eq!(obstacle_in(value.as_bytes()), None, "{value:?}");
        }
        for value in [
            &b"\xff"[..],
            b"a\0",
            b"a\rb",
            b"a\r\nb\n",
            &vec![b'x'; VALUE_BYTES_MAX + 1],
        ] {
            assert!(obstacle_in(value).is_some(), "{value:?}");
        }
    }
}
