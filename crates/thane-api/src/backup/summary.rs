//! Counts of a backup's contents. This is also the JSON output of `thane backup inspect`.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::{self, BufRead};

use serde::Serialize;
use thane::Error;
use thane::kv::Value;

use super::records::{Record, started};
use super::{Manifest, read_records};

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Summary {
    #[serde(flatten)]
    pub manifest: Manifest,
    pub revision: Option<u64>,
    pub consistent: Option<Keys>,
    pub store: Option<Keys>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared: Option<Keys>,
    pub topics: Option<Vec<Topic>>,
    /// Each external node, service and check counts as one key.
    pub catalog: Option<Keys>,
    pub queries: Option<Keys>,
    /// Each policy, token and revocation counts as one key.
    pub operator: Option<Keys>,
    /// Hashes of the names of the topics and of the keys that do not expire.
    #[serde(skip)]
    names: BTreeSet<u64>,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Keys {
    pub keys: u64,
    /// The size of the keys and their values.
    pub bytes: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Topic {
    pub name: String,
    pub messages: u64,
    pub bytes: u64,
}

impl Summary {
    /// Verifies a file without holding it in memory.
    pub fn read(file: impl BufRead) -> Result<Self, Error> {
        let mut summary = Self::default();
        let manifest = read_records(file, |record| summary.count(record))?;
        Ok(Self {
            manifest,
            ..summary
        })
    }

    /// Returns the reason why this backup is evidently not a later state of the data in `earlier`,
    /// if there is one.
    pub fn discontinuity(&self, earlier: &Self) -> Option<String> {
        if let (Some(cell), Some(other)) = (&self.manifest.cell, &earlier.manifest.cell)
            && cell != other
        {
            return Some(format!("is of cell {cell} instead of cell {other}"));
        }
        let has_keys =
            |section: &Option<Keys>| section.as_ref().is_some_and(|section| section.keys > 0);
        let sections = [
            (
                "consistent",
                has_keys(&earlier.consistent),
                self.consistent.is_some(),
            ),
            ("store", has_keys(&earlier.store), self.store.is_some()),
            ("shared", has_keys(&earlier.shared), self.shared.is_some()),
            (
                "topics",
                earlier.topics.iter().flatten().next().is_some(),
                self.topics.is_some(),
            ),
            (
                "catalog",
                has_keys(&earlier.catalog),
                self.catalog.is_some(),
            ),
            (
                "queries",
                has_keys(&earlier.queries),
                self.queries.is_some(),
            ),
            // A deleted policy or token leaves a record behind.
            (
                "operator",
                has_keys(&earlier.operator),
                has_keys(&self.operator),
            ),
        ];
        if let Some((name, ..)) = sections
            .into_iter()
            .find(|(_, had_data, is_there)| *had_data && !is_there)
        {
            return Some(format!("is missing the section '{name}'"));
        }
        // A cluster that was rebuilt from an export has a new log too, but keeps most of its keys.
        let [logs, earlier_logs] = [self, earlier].map(|it| &it.manifest.logs);
        let is_other_log = !logs.is_empty()
            && !earlier_logs.is_empty()
            && logs.iter().all(|log| !earlier_logs.contains(log));
        let shared_names = self.names.intersection(&earlier.names).count();
        if is_other_log && 2 * shared_names < earlier.names.len() {
            return Some(
                "is of another Raft log, and lacks most of its keys and topics".to_owned(),
            );
        }
        (!earlier.names.is_empty() && self.names.is_disjoint(&earlier.names))
            .then(|| "has none of its keys and topics".to_owned())
    }

    fn count(&mut self, record: Record) -> io::Result<()> {
        let name = match &record {
            Record::ConsistentKey(pair) => Some(&*pair.key),
            Record::StoreKey(key) | Record::CatalogEntry(key) | Record::Query(key) => {
                key.expires.is_none().then_some(&*key.key)
            }
            Record::Topic { name, .. } => Some(name.as_str()),
            _ => None,
        };
        self.names
            .extend(name.map(|name| BuildHasherDefault::<DefaultHasher>::default().hash_one(name)));
        match record {
            Record::Consistent(position) => {
                self.revision = Some(position.revision);
                self.consistent = Some(Keys::default());
            }
            Record::ConsistentKey(pair) => {
                started(self.consistent.as_mut())?.add(&pair.key, pair.value.len());
            }
            Record::Store => self.store = Some(Keys::default()),
            Record::StoreKey(key) => started(self.store.as_mut())?.add(&key.key, size(&key.value)),
            Record::Shared => self.shared = Some(Keys::default()),
            Record::SharedKey(key) => {
                started(self.shared.as_mut())?.add(&key.key, size(&key.value));
            }
            Record::Catalog => self.catalog = Some(Keys::default()),
            Record::CatalogEntry(key) => {
                started(self.catalog.as_mut())?.add(&key.key, size(&key.value));
            }
            Record::Operator => self.operator = Some(Keys::default()),
            Record::Signed(record) => {
                started(self.operator.as_mut())?.add("", record.as_bytes().len());
            }
            Record::Queries => self.queries = Some(Keys::default()),
            Record::Query(key) => started(self.queries.as_mut())?.add(&key.key, size(&key.value)),
            Record::StoreHistory(history)
            | Record::SharedHistory(history)
            | Record::CatalogHistory(history)
            | Record::QueriesHistory(history) => {
                thane::kv::backup::check_history(&history).map_err(io::Error::other)?;
            }
            Record::Member(_) => {}
            Record::Topics => self.topics = Some(Vec::new()),
            Record::Topic { name, .. } => {
                started(self.topics.as_mut())?.push(Topic {
                    name,
                    messages: 0,
                    bytes: 0,
                });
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
        Value::Map(fields) => fields
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum(),
        _ => size_of::<i64>(),
    }
}
