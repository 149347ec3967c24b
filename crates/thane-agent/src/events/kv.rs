//! Keys of the store in the form of clients, and their changes for handlers.
//!
//! Each pattern that a handler names has a task that watches it. A handler runs for each key that changes, but not
//! for keys that the agent has or copies when it starts. If a key changes often, the handler gets its latest state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use thane::Node;
use thane::kv::{Entry, Update, Value, Watch};
use thane_wire::rpc::{KeyEntry, KeyValue};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tracing::warn;

use super::event::AgentEvent;
use super::hub::{Hub, News, Timing};

/// Changes of one pattern that wait for scripts.
const WAITING_MAX: usize = 64;

/// One of the two instances of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    Own,
    /// The one that all cells share.
    Shared,
}

impl Store {
    pub(crate) fn of(self, node: &Node) -> thane::kv::Kv {
        match self {
            Self::Own => node.kv(),
            Self::Shared => node.shared(),
        }
    }

    /// Its name in filters and in `SERF_EVENT`.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Own => "kv",
            Self::Shared => "shared",
        }
    }

    /// The store and the keys of a filter such as `shared:config/*`.
    pub(crate) fn split(filter: &str) -> (Self, &str) {
        let (word, keys) = filter.split_once(':').unwrap_or_default();
        (if word == Self::Shared.word() { Self::Shared } else { Self::Own }, keys)
    }
}

/// An entry, as clients get it.
pub(crate) fn entry(entry: &Entry) -> KeyEntry {
    KeyEntry {
        key: entry.key.to_string(),
        value: value(&entry.value),
        others: entry.others.iter().map(value).collect(),
        version: entry.version,
        time: entry.time,
        ends: entry.ends.unwrap_or_default(),
    }
}

fn value(value: &Value) -> KeyValue {
    match value {
        Value::Counter(sum) => KeyValue::Counter(*sum),
        Value::Set(elements) => KeyValue::Set(elements.iter().cloned().collect()),
        Value::Map(fields) => {
            KeyValue::Map(fields.iter().map(|(name, value)| (name.clone(), value.to_vec())).collect())
        }
        other => KeyValue::Value(other.bytes().map(|it: &Bytes| it.to_vec()).unwrap_or_default()),
    }
}

/// About how many bytes an entry has.
pub(crate) fn size(entry: &KeyEntry) -> usize {
    let size = |value: &KeyValue| match value {
        KeyValue::Value(value) => value.len(),
        KeyValue::Counter(_) => 8,
        KeyValue::Set(elements) => elements.iter().map(String::len).sum(),
        KeyValue::Map(fields) => fields.iter().map(|(name, value)| name.len() + value.len()).sum(),
    };
    entry.key.len() + std::iter::once(&entry.value).chain(&entry.others).map(size).sum::<usize>()
}

/// A value as people and scripts read it: elements and fields have a line each.
pub(crate) fn shown(value: &KeyValue) -> Vec<u8> {
    match value {
        KeyValue::Value(value) => value.clone(),
        KeyValue::Counter(sum) => sum.to_string().into_bytes(),
        KeyValue::Set(elements) => elements.join("\n").into_bytes(),
        KeyValue::Map(fields) => {
            let line = |(name, value): (&String, &Vec<u8>)| [name.as_bytes(), b"=", value].concat();
            fields.iter().map(line).collect::<Vec<Vec<u8>>>().join(&b'\n')
        }
    }
}

/// Which keys a handler wants: one, or with a star at the end all that begin so.
pub(crate) fn matches(pattern: &str, key: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == key, |prefix: &str| key.starts_with(prefix))
}

/// A key that has changed, on its way to scripts.
#[derive(Debug, Clone)]
pub(crate) struct KeyChange {
    pub(crate) key: Arc<str>,
    /// The pattern that was watched.
    pub(crate) pattern: Arc<str>,
    /// The present value; `None` if the key was deleted.
    pub(crate) value: Option<KeyValue>,
    /// Given back when all scripts are done with it.
    _place: Arc<OwnedSemaphorePermit>,
}

impl PartialEq for KeyChange {
    fn eq(&self, other: &Self) -> bool {
        (&self.key, &self.pattern, &self.value) == (&other.key, &other.pattern, &other.value)
    }
}

/// The patterns that are watched for handlers. Their tasks end with this.
#[derive(Debug, Default)]
pub(crate) struct Watched {
    tasks: JoinSet<()>,
    by_pattern: BTreeMap<String, AbortHandle>,
}

impl Watched {
    /// Watches these patterns from now on, and no others. Those that were watched before go on.
    pub(crate) fn watch(&mut self, patterns: &BTreeSet<String>, node: &Node, hub: &Arc<Hub>) {
        self.by_pattern.retain(|pattern: &String, task: &mut AbortHandle| {
            let goes_on: bool = patterns.contains(pattern);
            if !goes_on {
                task.abort();
            }
            goes_on
        });
        for pattern in
            patterns.iter().filter(|it: &&String| !self.by_pattern.contains_key(*it)).collect::<Vec<_>>()
        {
            let (store, keys) = Store::split(pattern);
            match store.of(node).watch_changes(keys.trim_end_matches('*')) {
                Ok(watch) => {
                    let follows = follow(pattern.as_str().into(), watch, store.of(node), Arc::clone(hub));
                    self.by_pattern.insert(pattern.clone(), self.tasks.spawn(follows));
                }
                Err(refused) => {
                    warn!(target: "agent", "The handler of {pattern} will never run: {refused}");
                }
            }
        }
        while self.tasks.try_join_next().is_some() {}
    }
}

/// Passes each changed key to the hub, as long as the node runs.
async fn follow(pattern: Arc<str>, mut watch: Watch, kv: thane::kv::Kv, hub: Arc<Hub>) {
    let (store, keys) = Store::split(&pattern);
    if kv.status().await.is_err() {
        let why = if store == Store::Shared { "this agent has no cell" } else { "disable_kv is set" };
        warn!(target: "agent", "The handler of {pattern} will never run: {why}");
        return;
    }
    let places: Arc<Semaphore> = Arc::new(Semaphore::new(WAITING_MAX));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        let (key, value): (Arc<str>, Option<KeyValue>) = match watch.next().await {
            None => return,
            Some(Update::Complete | Update::Again) => continue,
            Some(Update::Is(it)) => (Arc::clone(&it.key), Some(entry(&it).value)),
            Some(Update::Gone(key)) => (key, None),
        };
        if matches(keys, &key) {
            let change: KeyChange =
                KeyChange { key, pattern: Arc::clone(&pattern), value, _place: Arc::new(place) };
            hub.tell(&News::new(AgentEvent::Key(change)), Timing::Coalesced);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_as_lines() {
        let map: BTreeMap<String, Vec<u8>> =
            [("a".to_owned(), b"1".to_vec()), ("b".to_owned(), b"2".to_vec())].into();
        for (value, expected) in [
            (KeyValue::Value(b"blue".to_vec()), "blue"),
            (KeyValue::Counter(-3), "-3"),
            (KeyValue::Set(vec!["a".to_owned(), "b".to_owned()]), "a\nb"),
            (KeyValue::Map(map), "a=1\nb=2"),
        ] {
            assert_eq!(String::from_utf8(shown(&value)).unwrap(), expected);
        }
    }

    #[test]
    fn a_star_stands_for_any_end() {
        for (pattern, key, is_meant) in [
            ("config/*", "config/color", true),
            ("config/*", "config", false),
            ("config/color", "config/color", true),
            ("config/color", "config/colors", false),
            ("*", "a", true),
        ] {
            assert_eq!(matches(pattern, key), is_meant, "{pattern} {key}");
        }
    }
}
