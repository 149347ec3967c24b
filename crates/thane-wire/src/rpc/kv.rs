//! Thane-only RPC commands for the key-value store.

use std::collections::BTreeMap;

use super::named::named;
use crate::DecodeError;
use crate::msgpack::{Reader, Writer, fields};
use crate::wire::{Wire, wire, write_only};

/// Reads keys from the store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadKeys {
    /// The key prefix.
    pub prefix: String,
    /// Whether to match only this exact key.
    pub is_whole: bool,
    /// Start after this key. Empty starts at the first key.
    pub after: String,
    /// Maximum number of keys to return. 0 lets the agent decide.
    pub count: u64,
}

/// Requests the store's statistics, by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeysStatus;

/// Changes keys atomically on the agent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteKeys {
    /// The edits, in order.
    pub edits: Vec<KeyEdit>,
}

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyEdit {
    /// The key.
    pub key: String,
    /// The name of an [`EditAction`].
    pub action: String,
    /// The element of a set, or the name of a field.
    pub name: String,
    /// The value of `put` and `put-field`.
    pub value: Vec<u8>,
    /// The amount that `count` adds.
    pub by: i64,
    /// If set, the key must have this version. 0 means that the key must not exist.
    pub expects: Option<u64>,
    /// Whether the caller accepts that only this agent's replica is compared with `expects`. The store
    /// requires this.
    pub is_local: Option<bool>,
    /// The duration of the lease in milliseconds. 0 means no expiry.
    pub lasts_ms: u64,
}

impl KeyEdit {
    /// An unconditional edit without a lease, whose operands are still empty.
    pub fn new(key: impl Into<String>, action: EditAction) -> Self {
        Self {
            key: key.into(),
            action: action.name().to_owned(),
            ..Self::default()
        }
    }

    /// The action, or `None` if this release does not know it.
    pub fn action(&self) -> Option<EditAction> {
        EditAction::from_name(&self.action)
    }
}

named! {
    /// The operation of a [`KeyEdit`].
    enum EditAction {
        /// Sets the value.
        Put = "put",
        /// Deletes the key.
        Delete = "delete",
        /// Adds to a counter.
        Count = "count",
        /// Adds an element to a set.
        Insert = "insert",
        /// Removes an element from a set.
        Remove = "remove",
        /// Sets a field of a map.
        PutField = "put-field",
        /// Removes a field from a map.
        RemoveField = "remove-field",
    }
}

/// The action of an edit that deletes all keys whose names start with the edit's key, in either key
/// space.
pub const DELETE_TREE: &str = "delete-tree";

/// The value of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyValue {
    /// Arbitrary bytes.
    Value(Vec<u8>),
    /// The sum of what members have added.
    Counter(i64),
    /// A set of strings.
    Set(Vec<String>),
    /// Fields with their values.
    Map(BTreeMap<String, Vec<u8>>),
}

impl Default for KeyValue {
    fn default() -> Self {
        Self::Value(Vec::new())
    }
}

/// A key with its value and metadata.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyEntry {
    /// The key.
    pub key: String,
    /// The newest value.
    pub value: KeyValue,
    /// Concurrent values.
    pub others: Vec<KeyValue>,
    /// A version number that identifies this exact state.
    pub version: u64,
    /// When it was written, in milliseconds since 1970.
    pub time: u64,
    /// When the key expires, or 0 for never.
    pub ends: u64,
}

/// The result of a write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Written {
    /// The new totals of the edited counters.
    pub sums: Vec<i64>,
}

/// The parameters of a watch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchKeys {
    /// The key prefix.
    pub prefix: String,
    /// The watch number from the first response, or 0 to start a watch. A watch ends with its
    /// connection.
    pub watch: u64,
    /// How long to wait for an update if there is none, in nanoseconds.
    pub wait_ns: u64,
}

/// An update from a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyUpdate {
    /// The current state of a key.
    Is(KeyEntry),
    /// The key was deleted.
    Gone(String),
    /// All current keys have been sent.
    Complete,
    /// Too many changes were missed, so all current keys will be sent again.
    Again,
}

/// The response to a watch request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyUpdates {
    /// The number of the watch.
    pub watch: u64,
    /// The updates, in order.
    pub updates: Vec<KeyUpdate>,
}

/// Requests the agent's choice of key spaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReadKeySpaces;

/// The key spaces that an agent serves by default. Each is `store` or `consistent`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeySpaces {
    /// The key space of commands, templates and handlers.
    pub default: String,
    /// The key space behind `/v1/kv`. Empty if the agent does not serve HTTP.
    pub consul: String,
}

/// Checks whether a key space has a key. Unlike a read, this does not wait long for the voters.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FindKeys {
    /// `store` or `consistent`.
    pub space: String,
    /// The key prefix.
    pub prefix: String,
    /// Whether to match only this exact key.
    pub is_whole: bool,
}

/// Starts a watch that reports only that one of several keys has changed. Continue it with the
/// watch command of its key space.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SelectKeys {
    /// `store` (the default), `shared` or `consistent`.
    pub space: String,
    /// Single keys.
    pub keys: Vec<String>,
    /// Prefixes of further keys.
    pub prefixes: Vec<String>,
}

impl SelectKeys {
    /// Maximum number of keys and prefixes.
    pub const SELECTED_MAX: usize = 1024;

    /// The longest prefix of all selected keys.
    pub fn common_prefix(&self) -> &str {
        let all = self.keys.iter().chain(&self.prefixes).map(String::as_str);
        let common = all.reduce(|common, next| {
            let same = common.chars().zip(next.chars()).take_while(|(a, b)| a == b);
            &common[..same.map(|(same, _)| same.len_utf8()).sum()]
        });
        common.unwrap_or_default()
    }
}

wire! {
    map SelectKeys { keys: "Keys", prefixes: "Prefixes", space: "Space" }
    map KeySpaces { consul: "Consul", default: "Default" }
    map FindKeys { prefix: "Prefix", space: "Space", is_whole: "Whole" }
    map ReadKeys { after: "After", count: "Count", prefix: "Prefix", is_whole: "Whole" }
    map WriteKeys { edits: "Edits" }
    map KeyEdit {
        action: "Action", by: "By", expects: "Expects" if set, key: "Key", lasts_ms: "Lasts", is_local: "Local" if set,
        name: "Name", value: "Value",
    }
    map Written { sums: "Sums" }
    map KeyEntry { ends: "Ends", key: "Key", others: "Others", time: "Time", value: "Value", version: "Version" }
    map WatchKeys { prefix: "Prefix", wait_ns: "Wait", watch: "Watch" }
    map KeyUpdates { updates: "Updates", watch: "Watch" }
}

/// A map with one field, whose key is the kind.
impl Wire for KeyValue {
    fn write(&self, w: &mut Writer<'_>) {
        match self {
            Self::Value(value) => write_only(w, "Value", value),
            Self::Counter(sum) => write_only(w, "Counter", sum),
            Self::Set(elements) => write_only(w, "Set", elements),
            Self::Map(fields) => write_only(w, "Map", fields),
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let mut value = Self::default();
        fields!(r, field, |r, key| {
            "Value" => value = Self::Value(Wire::read(r, key)?),
            "Counter" => value = Self::Counter(Wire::read(r, key)?),
            "Set" => value = Self::Set(Wire::read(r, key)?),
            "Map" => value = Self::Map(Wire::read(r, key)?),
        })?;
        Ok(value)
    }
}

/// A map with one field, whose key is the kind.
impl Wire for KeyUpdate {
    fn write(&self, w: &mut Writer<'_>) {
        match self {
            Self::Is(entry) => write_only(w, "Is", entry),
            Self::Gone(key) => write_only(w, "Gone", key),
            Self::Complete => write_only(w, "Complete", &true),
            Self::Again => write_only(w, "Again", &true),
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let mut update = Self::Complete;
        fields!(r, field, |r, key| {
            "Is" => update = Self::Is(Wire::read(r, key)?),
            "Gone" => update = Self::Gone(Wire::read(r, key)?),
            "Complete" => update = r.bool(key).map(|_| Self::Complete)?,
            "Again" => update = r.bool(key).map(|_| Self::Again)?,
        })?;
        Ok(update)
    }
}
