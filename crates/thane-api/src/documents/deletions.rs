//! A summary of the data that a restore has deleted. The restore reports it as its last progress message (activity).

const SUMMARY_START: &str = "Deleted what the backup does not contain: ";

#[derive(Debug, Default)]
pub struct Deletions {
    pub keys: u64,
    pub external_records: u64,
    pub prepared_queries: u64,
}

impl Deletions {
    /// Whether the activity of a finished restore is a summary of deletions.
    pub fn is_summary(activity: &str) -> bool {
        activity.starts_with(SUMMARY_START)
    }

    /// Returns `None` if nothing was deleted.
    pub fn summary(&self) -> Option<String> {
        let parts: Vec<_> = [
            (self.keys, "key of the store", "keys of the store"),
            (self.external_records, "external record", "external records"),
            (self.prepared_queries, "prepared query", "prepared queries"),
        ]
        .into_iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(count, one, many)| format!("{count} {}", if count == 1 { one } else { many }))
        .collect();
        (!parts.is_empty()).then(|| format!("{SUMMARY_START}{}.", parts.join(", ")))
    }
}
