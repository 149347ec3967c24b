//! Thane-only RPC commands that carry data over from Consul.

use crate::wire::wire;

/// Writes and deletes keys together with their flags, if they all still have the expected versions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplaceKeys {
    /// The key space: `store` or `consistent`.
    pub space: String,
    /// The changes, which are applied atomically.
    pub keys: Vec<ReplacedKey>,
    /// Accepts that the store compares versions only with the agent's own copy.
    pub is_local: bool,
}

/// A conditional change to one key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplacedKey {
    /// The key.
    pub key: String,
    /// The new value, or `None` to delete the key.
    pub value: Option<Vec<u8>>,
    /// The number that Consul clients store alongside a value.
    pub flags: u64,
    /// The version that the key must have. 0 means that the key must not exist.
    pub expects: u64,
}

/// Reads one page of a section that a migration compares. An empty page ends the section.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadMigrated {
    /// `nodes` for external nodes, `queries` for prepared queries, or `ledger` for the record of
    /// earlier runs.
    pub section: String,
    /// The last name of the previous page. Empty for the first page.
    pub after: String,
}

/// Writes and deletes entries of a section, in order. It stops at the first error.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteMigrated {
    /// See [`ReadMigrated::section`].
    pub section: String,
    /// The entries.
    pub entries: Vec<MigratedEntry>,
}

/// An external node, a prepared query or a part of the ledger.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MigratedEntry {
    /// The name, which is unique in the section.
    pub name: String,
    /// The encoded contents, or `None` to delete the entry.
    pub value: Option<Vec<u8>>,
}

wire! {
    map ReplaceKeys { keys: "Keys", is_local: "Local" if set, space: "Space" }
    map ReplacedKey { expects: "Expects", flags: "Flags", key: "Key", value: "Value" if set }
    map ReadMigrated { after: "After", section: "Section" }
    map WriteMigrated { entries: "Entries", section: "Section" }
    map MigratedEntry { name: "Name", value: "Value" if set }
}
