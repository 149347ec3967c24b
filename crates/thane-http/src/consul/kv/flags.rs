//! The flags of a key: a number that Consul clients store with its value.
//!
//! Flags are stored under a separate key, so that other clients see the unmodified value and every
//! release can replicate the flags. The separate key also holds a hash of the value. If a different
//! client overwrites the value, or only one of the two keys has arrived, the flags read as 0. They
//! are never attached to the wrong value.

use std::collections::BTreeMap;
use std::sync::Arc;

use thane::CollectExt;
pub use thane::access::FLAGS_PREFIX;
use thane::kv::{Action, Edit, Entry, Kv, limits};

use super::ApiError;
use crate::consul::fingerprint::Fingerprint;

/// Returns the key that stores the flags of `key`.
pub(super) fn companion(key: &str) -> String {
    format!("{FLAGS_PREFIX}{key}")
}

/// Whether a key only stores the flags of another key.
pub(super) fn is_companion(key: &str) -> bool {
    key.starts_with(FLAGS_PREFIX)
}

/// Returns the key that a change applies to. For a key that stores flags, this is the key that the
/// flags belong to.
pub(super) fn owner(key: &str) -> &str {
    key.strip_prefix(FLAGS_PREFIX).unwrap_or(key)
}

fn digest(value: &[u8]) -> u64 {
    Fingerprint::new().bytes(value).finish()
}

/// Returns the companion key and value that attach `flags` to `key` for as long as it has this
/// `value`.
pub fn flags_entry(key: &str, value: &[u8], flags: u64) -> (String, Vec<u8>) {
    (
        companion(key),
        format!("{flags} {:016x}", digest(value)).into_bytes(),
    )
}

/// Returns the flags of a key with this `value`, given its `entry` under [`FLAGS_PREFIX`].
pub fn stored_flags(entry: &Entry, value: &[u8]) -> u64 {
    std::iter::once(entry.clone())
        .collect::<Flags>()
        .get(owner(&entry.key), value)
}

/// The flags of a set of keys.
#[derive(Debug, Default)]
pub(super) struct Flags(BTreeMap<Arc<str>, (u64, u64)>);

impl Flags {
    /// Reads the flags of one key.
    pub(super) fn of(store: &Kv, key: &str) -> Self {
        store.get(&companion(key)).into_iter().collect()
    }

    /// Reads the flags of all keys with this prefix.
    pub(super) fn below(store: &Kv, prefix: &str) -> Self {
        store.list(&companion(prefix)).collect()
    }

    pub(super) fn get(&self, key: &str, value: &[u8]) -> u64 {
        self.0
            .get(key)
            .filter(|(_, of)| *of == digest(value))
            .map_or(0, |(flags, _)| *flags)
    }
}

impl FromIterator<Entry> for Flags {
    fn from_iter<I: IntoIterator<Item = Entry>>(companions: I) -> Self {
        let read = |entry: Entry| {
            let (flags, of) = str::from_utf8(entry.value.bytes()?).ok()?.split_once(' ')?;
            Some((
                owner(&entry.key).into(),
                (flags.parse().ok()?, u64::from_str_radix(of, 16).ok()?),
            ))
        };
        Self(companions.into_iter().filter_map(read).collect_map())
    }
}

/// Returns the additional edit needed to give a value these flags.
pub(super) fn edit(
    store: &Kv,
    key: &str,
    value: &[u8],
    flags: u64,
) -> Result<Option<Edit>, ApiError> {
    if is_companion(key) {
        return Err(ApiError::bad_request(format!(
            "The prefix {FLAGS_PREFIX} is reserved for storing the flags of other keys"
        )));
    }
    let companion = companion(key);
    let action = if flags > 0 {
        if companion.len() > limits::KEY_BYTES_MAX {
            let bytes = limits::KEY_BYTES_MAX - FLAGS_PREFIX.len();
            return Err(ApiError::bad_request(format!(
                "A key with flags is limited to {bytes} bytes"
            )));
        }
        Action::Put(flags_entry(key, value, flags).1.into())
    } else if store.get(&companion).is_some() {
        Action::Delete
    } else {
        return Ok(None);
    };
    Ok(Some(super::edit(companion, action)))
}
