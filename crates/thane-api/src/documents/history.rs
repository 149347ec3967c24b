//! The JSON form of an agent's history.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use thane_wire::rpc::History;

use super::explain::utc;

/// How far a request looks back by default.
pub const SINCE_DEFAULT: Duration = Duration::from_hours(24);

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "History")]
pub struct HistoryDocument<'a> {
    agent: &'a str,
    #[schemars(extend("format" = "date-time"))]
    now: String,
    /// The journal knows nothing before this time.
    #[schemars(extend("format" = "date-time"))]
    begins: String,
    /// Whether the journal would survive a restart.
    persistent: bool,
    /// Whether the token hides some entries.
    filtered: bool,
    /// Oldest first.
    entries: Vec<Entry<'a>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Entry<'a> {
    #[schemars(extend("format" = "date-time"))]
    at: String,
    /// The latest change.
    #[schemars(extend("format" = "date-time"))]
    until: String,
    ongoing: bool,
    kind: &'a str,
    #[schemars(extend("enum" = ["info", "warning", "error"]))]
    level: &'a str,
    /// The number of occurrences.
    count: u64,
    members: &'a [String],
    services: &'a [String],
    text: &'a str,
    cause: &'a str,
}

impl<'a> HistoryDocument<'a> {
    pub fn of(history: &'a History) -> Self {
        let entries = history.entries.iter().map(|entry| Entry {
            at: utc(nanoseconds(entry.at)),
            until: utc(nanoseconds(entry.until)),
            ongoing: entry.is_ongoing,
            kind: &entry.kind,
            level: &entry.level,
            count: entry.count,
            members: &entry.members,
            services: &entry.services,
            text: &entry.text,
            cause: &entry.cause,
        });
        Self {
            agent: &history.agent,
            now: utc(nanoseconds(history.now)),
            begins: utc(nanoseconds(history.begins)),
            persistent: history.is_persistent,
            filtered: history.is_filtered,
            entries: entries.collect(),
        }
    }
}

pub fn nanoseconds(unix_ms: u64) -> i64 {
    thane::signed_nanoseconds(Duration::from_millis(unix_ms))
}
