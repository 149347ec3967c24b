//! The store of keys and values in the agent's RPC. Only Thane's agent knows it.

use std::collections::BTreeMap;

use crate::DecodeError;
use crate::msgpack::{Reader, Writer};
use crate::wire::{Wire, wire, write_only};

/// A request to the store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadKeys {
    /// Keys that begin so.
    pub prefix: String,
    /// Only this key, and no longer ones.
    pub is_whole: bool,
    /// Only keys behind this one. Empty: from the first one on.
    pub after: String,
    /// At most so many; 0 leaves it to the agent.
    pub count: u64,
}

/// Asks how the store is: numbers by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeysStatus;

/// Changes to keys: the agent makes all of them, or none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteKeys {
    /// In their order.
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
    /// The summand of `count`.
    pub by: i64,
    /// Only if the key has this version; 0: only if there is none.
    pub expects: Option<u64>,
    /// The duration of the lease in milliseconds; 0: without an end.
    pub lasts_ms: u64,
}

impl KeyEdit {
    /// An unconditional edit without a lease, whose operands are still empty.
    pub fn new(key: impl Into<String>, action: EditAction) -> Self {
        Self { key: key.into(), action: action.name().to_owned(), ..Self::default() }
    }

    /// The action, or `None` if this release does not know it.
    pub fn action(&self) -> Option<EditAction> {
        EditAction::ALL.into_iter().find(|action| action.name() == self.action)
    }
}

/// What a [`KeyEdit`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EditAction {
    /// Sets the value.
    Put,
    /// Deletes the key.
    Delete,
    /// Adds to a counter.
    Count,
    /// Adds an element to a set.
    Insert,
    /// Removes an element from a set.
    Remove,
    /// Sets a field of a map.
    PutField,
    /// Removes a field from a map.
    RemoveField,
}

impl EditAction {
    const ALL: [Self; 7] =
        [Self::Put, Self::Delete, Self::Count, Self::Insert, Self::Remove, Self::PutField, Self::RemoveField];

    /// The name in [`KeyEdit`]'s field `action`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Count => "count",
            Self::Insert => "insert",
            Self::Remove => "remove",
            Self::PutField => "put-field",
            Self::RemoveField => "remove-field",
        }
    }
}

/// The value of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyValue {
    /// Any bytes.
    Value(Vec<u8>),
    /// The sum of what members have added.
    Counter(i64),
    /// Texts.
    Set(Vec<String>),
    /// Fields with their values.
    Map(BTreeMap<String, Vec<u8>>),
}

impl Default for KeyValue {
    fn default() -> Self {
        Self::Value(Vec::new())
    }
}

/// A key with what is under it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyEntry {
    /// The key.
    pub key: String,
    /// The newest value.
    pub value: KeyValue,
    /// Concurrent values.
    pub others: Vec<KeyValue>,
    /// A number for exactly this state.
    pub version: u64,
    /// When it was written, in milliseconds since 1970.
    pub time: u64,
    /// When it ends; 0: never.
    pub ends: u64,
}

/// The result of a write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Written {
    /// The sums of the counters that were added to.
    pub sums: Vec<i64>,
}

/// The parameters of a watch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchKeys {
    /// Keys that begin so.
    pub prefix: String,
    /// The number that the first answer had; 0 begins a watch. It ends with the connection.
    pub watch: u64,
    /// How long to wait for an update if there is none, in nanoseconds.
    pub wait_ns: u64,
}

/// An update from a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyUpdate {
    /// A key is like this now.
    Is(KeyEntry),
    /// The key was deleted.
    Gone(String),
    /// All present keys have been sent.
    Complete,
    /// Too much has changed: all that is there follows once more.
    Again,
}

/// The answer to a watch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyUpdates {
    /// The number of the watch.
    pub watch: u64,
    /// In their order.
    pub updates: Vec<KeyUpdate>,
}

wire! {
    map ReadKeys { after: "After", count: "Count", prefix: "Prefix", is_whole: "Whole" }
    map WriteKeys { edits: "Edits" }
    map KeyEdit {
        action: "Action", by: "By", expects: "Expects" if set, key: "Key", lasts_ms: "Lasts", name: "Name", value: "Value",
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
        r.fields(field, &["Value", "Counter", "Set", "Map"], |index, r| {
            value = match index {
                0 => Self::Value(Wire::read(r, "Value")?),
                1 => Self::Counter(Wire::read(r, "Counter")?),
                2 => Self::Set(Wire::read(r, "Set")?),
                _ => Self::Map(Wire::read(r, "Map")?),
            };
            Ok(())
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
        r.fields(field, &["Is", "Gone", "Complete", "Again"], |index, r| {
            update = match index {
                0 => Self::Is(Wire::read(r, "Is")?),
                1 => Self::Gone(Wire::read(r, "Gone")?),
                2 => r.bool("Complete").map(|_| Self::Complete)?,
                _ => r.bool("Again").map(|_| Self::Again)?,
            };
            Ok(())
        })?;
        Ok(update)
    }
}
