//! The JSON form of query responses.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::Serialize;
use thane::CollectExt;

/// All acknowledgments and responses, once the query has finished.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
#[schemars(rename = "QueryResult")]
pub struct QueryAnswers<'a> {
    /// The members that acknowledged the query, or `null` if none did.
    acks: Option<&'a BTreeSet<String>>,
    /// The responses as text, by member.
    responses: BTreeMap<&'a str, String>,
}

impl<'a> QueryAnswers<'a> {
    pub fn of(acks: &'a BTreeSet<String>, responses: &'a BTreeMap<String, Vec<u8>>) -> Self {
        let text = |payload: &[u8]| String::from_utf8_lossy(payload).into_owned();
        Self {
            acks: Some(acks).filter(|acks| !acks.is_empty()),
            responses: responses
                .iter()
                .map(|(from, payload)| (from.as_str(), text(payload)))
                .collect_map(),
        }
    }
}
