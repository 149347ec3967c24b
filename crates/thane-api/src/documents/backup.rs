//! The result of a restore in JSON.

use schemars::JsonSchema;
use serde::Serialize;
use thane_wire::rpc::RestoreReport;

/// A number is omitted if its section was not restored.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RestoreDocument {
    #[serde(skip_serializing_if = "Option::is_none")]
    consistent_keys: Option<u64>,
    /// The revision at which the consistent keys were restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    store_keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    catalog_entries: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prepared_queries: Option<u64>,
    /// The number of records that were missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    operator_records: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topics: Option<u64>,
    /// The number of messages that were published again.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<u64>,
    /// Topics that have changed since the backup, and were left as they are.
    kept_topics: Vec<String>,
}

impl RestoreDocument {
    pub fn of(report: RestoreReport) -> Self {
        Self {
            consistent_keys: report.consistent_keys,
            revision: report.revision,
            store_keys: report.store_keys,
            catalog_entries: report.catalog_entries,
            prepared_queries: report.prepared_queries,
            operator_records: report.operator_records,
            topics: report.topics,
            messages: report.messages,
            kept_topics: report.kept_topics,
        }
    }
}
