//! A summary of the data that a restore has deleted, and of the shared keys. The restore reports it
//! as its last progress message (activity).

use thane_term::format::plural;

const SUMMARY_START: &str = "Deleted what the backup does not contain: ";
const SHARED_START: &str = "Restored the shared keys: ";
const EXPIRED_START: &str =
    "Skipped the keys whose TTL has ended since the backup, by the agent's clock: ";
const NO_HISTORY: &str = "Warning: this backup's format does not record which writes it had seen. If you have rebuilt \
     the cluster, wipe the data directory of each member that was away, or it will double counters \
     and revive deleted keys.";

#[derive(Debug, Default)]
pub struct Deletions {
    pub keys: u64,
    pub shared_keys: u64,
    pub external_records: u64,
    pub prepared_queries: u64,
    /// The number of saved keys that were not restored, because they have expired.
    pub expired: u64,
    /// Whether the backup has keys of the store, but not their history.
    pub lacks_history: bool,
    pub shared: Option<SharedKeys>,
}

/// What became of the saved shared keys.
#[derive(Debug, Clone, Copy)]
pub struct SharedKeys {
    /// The number that have their saved value.
    pub restored: u64,
    /// The number that have changed since the backup, and were left as they are.
    pub kept: u64,
}

impl SharedKeys {
    fn summary(self) -> String {
        let restored = plural(self.restored, "key");
        match self.kept {
            0 => format!("{SHARED_START}{restored}."),
            kept => format!(
                "{SHARED_START}{restored}. Kept the later changes to {}, because other cells use \
                 them too. To undo them in all cells, restore with -only=shared.",
                plural(kept, "key")
            ),
        }
    }
}

impl Deletions {
    /// Whether the activity of a finished restore is a summary of deletions.
    pub fn is_summary(activity: &str) -> bool {
        [SHARED_START, SUMMARY_START, EXPIRED_START, NO_HISTORY]
            .iter()
            .any(|start| activity.starts_with(start))
    }

    /// Returns `None` if there is nothing to report.
    pub fn summary(&self) -> Option<String> {
        let parts: Vec<_> = [
            (self.keys, "key of the store", "keys of the store"),
            (self.shared_keys, "shared key", "shared keys"),
            (self.external_records, "external record", "external records"),
            (self.prepared_queries, "prepared query", "prepared queries"),
        ]
        .into_iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(count, one, many)| format!("{count} {}", if count == 1 { one } else { many }))
        .collect();
        let mut lines = Vec::from_iter(self.shared.map(SharedKeys::summary));
        lines.extend((!parts.is_empty()).then(|| format!("{SUMMARY_START}{}.", parts.join(", "))));
        lines.extend((self.expired > 0).then(|| format!("{EXPIRED_START}{}.", self.expired)));
        lines.extend(self.lacks_history.then(|| NO_HISTORY.to_owned()));
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}
