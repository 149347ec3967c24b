//! Thane-only RPC commands for backups and exports.

use super::kv::KeyEntry;
use crate::wire::wire;

/// Downloads the next part of a backup. The first request on a connection, or the first after a
/// final part, starts a new backup.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SaveBackup {
    /// Whether to use the agent's own data without contacting the voters.
    pub is_stale: bool,
}

/// A part of a backup file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BackupPart {
    /// The next bytes of the file.
    pub data: Vec<u8>,
    /// How much of the backup has been sent, from 0 to 100.
    pub percent: u64,
    /// Whether the file is complete.
    pub is_last: bool,
}

/// Uploads a part of a backup file, for a later [`RestoreBackup`] on the same connection.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UploadBackup {
    /// The number of bytes before this part. 0 starts a new upload.
    pub offset: u64,
    /// The next bytes of the file.
    pub data: Vec<u8>,
}

/// Restores the uploaded backup. Repeat the request until the response reports that the restore is
/// done.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RestoreBackup {
    /// The sections to restore: `consistent`, `store` and `topics`. Empty for all.
    pub only: Vec<String>,
    /// Revisions and fencing tokens continue above this number.
    pub above: u64,
}

/// The state of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RestoreStatus {
    /// The agent's current activity, for display.
    pub activity: String,
    /// The result, once the restore is done.
    pub report: Option<RestoreReport>,
}

/// The result of a restore. A count is absent if its section was not restored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RestoreReport {
    /// The number of consistent keys that were restored.
    pub consistent_keys: Option<u64>,
    /// The revision at which they were restored.
    pub revision: Option<u64>,
    /// The number of keys that were restored to the store.
    pub store_keys: Option<u64>,
    /// The number of external nodes, services and checks that were restored.
    pub catalog_entries: Option<u64>,
    /// The number of prepared queries that were restored.
    pub prepared_queries: Option<u64>,
    /// The number of operator records that were missing, and were restored.
    pub operator_records: Option<u64>,
    /// The number of topics that now have the backup's history.
    pub topics: Option<u64>,
    /// The number of messages that were published to them.
    pub messages: Option<u64>,
    /// Topics that were left unchanged, because they exist with other settings or other messages.
    pub kept_topics: Vec<String>,
}

/// Reads one page of an export. All pages that one connection reads in order are from the same
/// moment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExportKeys {
    /// The key space: `store`, `shared` or `consistent`.
    pub space: String,
    /// Only keys with this prefix.
    pub prefix: String,
    /// The last key of the previous page. Empty for the first page.
    pub after: String,
    /// Whether to read consistent keys without contacting the voters.
    pub is_stale: bool,
}

/// A page of an export.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExportPage {
    /// The keys, in order.
    pub keys: Vec<ExportedKey>,
    /// Whether the export is complete.
    pub is_last: bool,
    /// For consistent keys, the revision at which the page was read.
    pub revision: u64,
    /// The key space that the agent serves at `/v1/kv`. Empty if it does not serve HTTP.
    pub consul_space: String,
    /// Whether the agent was cut off from the other replicas, so that recent changes may be
    /// missing.
    pub is_stale: bool,
}

/// A key with its flags.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExportedKey {
    /// The key and its value.
    pub entry: KeyEntry,
    /// The number that Consul clients store alongside a value.
    pub flags: u64,
}

/// Writes consistent keys with their flags, as one transaction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImportConsistentKeys {
    /// The keys.
    pub keys: Vec<ImportedKey>,
}

/// A consistent key to write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImportedKey {
    /// The key.
    pub key: String,
    /// The value.
    pub value: Vec<u8>,
    /// The number that Consul clients store alongside a value.
    pub flags: u64,
}

wire! {
    map SaveBackup { is_stale: "Stale" }
    map BackupPart { data: "Data", is_last: "Last", percent: "Percent" }
    map UploadBackup { data: "Data", offset: "Offset" }
    map RestoreBackup { above: "Above", only: "Only" }
    map RestoreStatus { activity: "Activity", report: "Report" if set }
    map RestoreReport {
        catalog_entries: "CatalogEntries" if set,
        consistent_keys: "ConsistentKeys" if set, kept_topics: "KeptTopics", messages: "Messages" if set,
        operator_records: "OperatorRecords" if set,
        prepared_queries: "PreparedQueries" if set, revision: "Revision" if set, store_keys: "StoreKeys" if set, topics: "Topics" if set,
    }
    map ExportKeys { after: "After", prefix: "Prefix", space: "Space", is_stale: "Stale" }
    map ExportPage { consul_space: "ConsulSpace", keys: "Keys", is_last: "Last", revision: "Revision", is_stale: "Stale" }
    map ExportedKey { entry: "Entry", flags: "Flags" }
    map ImportConsistentKeys { keys: "Keys" }
    map ImportedKey { flags: "Flags", key: "Key", value: "Value" }
}
