//! Backups.

use thane_http::openapi::Document;
use thane_http::openapi::schema::{any, boolean, integer, list, object, string};

use super::{BYTES, common};

pub(super) fn describe(api: &mut Document) {
    api.group("thane-backup", "Backups of the consistent keys, the store and the topics.", |operation| {
        operation.with(common).errors("conflict disabled overloaded");
    });
    api.get("/v1/thane/backup", "Take a backup")
        .query("stale", boolean(), "Use this agent's data without contacting the voters.")
        .returns_as("application/gzip", any());
    api.put("/v1/thane/backup", "Restore a backup")
        .details("The response omits the counts for sections that were not restored.")
        .query(
            "only",
            string(),
            "The sections to restore, separated by commas: `consistent`, `store`, `topics`, `catalog`, `queries`, `operator`.",
        )
        .query("above", integer(), "Revisions and fencing tokens continue above this number.")
        .takes_as(BYTES, any())
        .requires_body()
        .returns(
            object()
                .optional("consistent_keys", integer(), "")
                .optional("revision", integer(), "The revision at which the consistent keys were restored.")
                .optional("store_keys", integer(), "")
                .optional("catalog_entries", integer(), "")
                .optional("prepared_queries", integer(), "")
                .optional("operator_records", integer(), "The number of records that were missing.")
                .optional("topics", integer(), "")
                .optional("messages", integer(), "The number of messages that were published again.")
                .field(
                    "kept_topics",
                    list(string()),
                    "Topics that have changed since the backup, and were left as they are.",
                ),
        )
        .errors("in-doubt");
}
