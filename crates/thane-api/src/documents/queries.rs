//! The JSON form of query responses.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use thane::CollectExt;

/// All acknowledgments and responses, once the query has finished.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct QueryAnswers<'a> {
    /// `null` if there are none, to match how Go encodes a nil slice.
    acks: Option<&'a BTreeSet<String>>,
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
