//! Counts of a backup's contents. This is also the JSON output of `thane backup inspect`.

use std::io::{self, BufRead};

use serde::Serialize;
use thane::Error;
use thane::kv::Value;

use super::records::{Record, started};
use super::{Manifest, read_records};

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Summary {
    #[serde(flatten)]
    pub(crate) manifest: Manifest,
    pub(crate) revision: Option<u64>,
    pub(crate) consistent: Option<Keys>,
    pub(crate) store: Option<Keys>,
    pub(crate) topics: Option<Vec<Topic>>,
    /// Each external node, service and check counts as one key.
    pub(crate) catalog: Option<Keys>,
    pub(crate) queries: Option<Keys>,
    /// Each policy, token and revocation counts as one key.
    pub(crate) operator: Option<Keys>,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Keys {
    pub(crate) keys: u64,
    /// The size of the keys and their values.
    pub(crate) bytes: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Summary {
    /// Verifies a file without holding it in memory.
    pub(crate) fn read(file: impl BufRead) -> Result<Self, Error> {
        let mut summary = Self::default();
        let manifest = read_records(file, |record| summary.count(record))?;
        Ok(Self { manifest, ..summary })
    }

    fn count(&mut self, record: Record) -> io::Result<()> {
        match record {
            Record::Consistent(position) => {
                (self.revision, self.consistent) = (Some(position.revision), Some(Keys::default()));
            }
            Record::ConsistentKey(pair) => {
                started(self.consistent.as_mut())?.add(&pair.key, pair.value.len());
            }
            Record::Store => self.store = Some(Keys::default()),
            Record::StoreKey(key) => started(self.store.as_mut())?.add(&key.key, size(&key.value)),
            Record::Catalog => self.catalog = Some(Keys::default()),
            Record::CatalogEntry(key) => started(self.catalog.as_mut())?.add(&key.key, size(&key.value)),
            Record::Operator => self.operator = Some(Keys::default()),
            Record::Signed(record) => started(self.operator.as_mut())?.add("", record.as_bytes().len()),
            Record::Queries => self.queries = Some(Keys::default()),
            Record::Query(key) => started(self.queries.as_mut())?.add(&key.key, size(&key.value)),
            Record::Topics => self.topics = Some(Vec::new()),
            Record::Topic { name, .. } => {
                started(self.topics.as_mut())?.push(Topic { name, messages: 0, bytes: 0 });
            }
            Record::Message(message) => {
                let topic = started(started(self.topics.as_mut())?.last_mut())?;
                topic.messages += 1;
                topic.bytes += message.payload.len() as u64;
            }
        }
        Ok(())
    }
}

impl Keys {
    fn add(&mut self, key: &str, value_bytes: usize) {
        self.keys += 1;
        self.bytes += (key.len() + value_bytes) as u64;
    }
}

fn size(value: &Value) -> usize {
    match value {
        Value::Register(bytes) => bytes.len(),
        Value::Set(elements) => elements.iter().map(String::len).sum(),
        Value::Map(fields) => fields.iter().map(|(name, value)| name.len() + value.len()).sum(),
        _ => size_of::<i64>(),
    }
}
