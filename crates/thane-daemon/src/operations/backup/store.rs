//! The store's section of a backup.
//!
//! The store has no transactions across members, so a restore is a series of ordinary writes. A marker key exists while they are in
//! progress. If the agent dies halfway, the marker stays, and keeps a half-restored store from being saved as a good backup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thane::Error;
use thane::kv::{Action, Edit, Entry, Kv, Value};
use thane_api::backup::{RESTORE_MARKER, StoreKey};
use thane_term::local_time::unix_ms;
use tokio::task::yield_now;
use tokio::time::timeout;

/// Maximum time to wait for the marker's deletion to replicate from the agent that ran the restore.
const MARKER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of edits in one write, and their approximate maximum size.
const BATCH_EDITS_MAX: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;
/// The number of keys to compare before yielding to other clients.
const KEYS_PER_TURN: usize = 1024;

/// Waits briefly for the marker to disappear, so that a backup right after a restore succeeds on every agent.
pub(super) async fn wait_for_restore(kv: &Kv) -> Result<(), Error> {
    let mut changes = kv.watch(RESTORE_MARKER)?;
    _ = timeout(MARKER_TIMEOUT, async {
        while kv.get(RESTORE_MARKER).is_some() && changes.next_event().await.is_some() {}
    })
    .await;
    Ok(())
}

pub(super) fn saved(entries: BTreeMap<Arc<str>, Entry>) -> Result<Vec<StoreKey>, Error> {
    if entries.contains_key(RESTORE_MARKER) {
        return Err(Error::conflict(format!(
            "a restore is in progress or was interrupted; let it finish, run it again, or accept the current data with 'thane kv -store delete {RESTORE_MARKER}'"
        )));
    }
    let key = |Entry { key, value, ends, .. }| StoreKey { key, value, expires: ends };
    Ok(entries.into_values().map(key).collect())
}

pub(super) async fn mark_incomplete(kv: &Kv) -> Result<(), Error> {
    Ok(kv.put(RESTORE_MARKER, jiff::Timestamp::now().to_string()).await?)
}

pub(super) async fn mark_complete(kv: &Kv) -> Result<(), Error> {
    Ok(kv.delete(RESTORE_MARKER).await?)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tally {
    /// The number of unexpired keys in the backup.
    pub(super) restored: u64,
    pub(super) deleted: u64,
}

/// Makes the keys under `prefix` equal to `keys`. Keys that already match are not written, so they trigger no watchers
/// or handlers.
pub(super) async fn restore(
    kv: &Kv,
    prefix: &str,
    keys: &[StoreKey],
    progress: impl Fn(usize),
) -> Result<Tally, Error> {
    let started = unix_ms();
    let keys: Vec<&StoreKey> = keys.iter().filter(|key| key.expires.is_none_or(|at| at > started)).collect();
    let wanted: BTreeSet<&str> = keys.iter().map(|key| &*key.key).chain([RESTORE_MARKER]).collect();
    let mut batch = Batch { kv, edits: Vec::new(), bytes: 0 };
    let mut deleted = 0;
    // Delete first, to free up space in a store that is nearly full.
    for (index, entry) in kv.list(prefix).enumerate() {
        if !wanted.contains(&*entry.key) {
            let delete =
                Edit { key: entry.key.to_string(), action: Action::Delete, expects: None, lasts: None };
            batch.add(vec![delete]).await?;
            deleted += 1;
        }
        if index % KEYS_PER_TURN == 0 {
            yield_now().await;
        }
    }
    for (index, key) in keys.iter().enumerate() {
        let matches =
            |entry: Entry| entry.value == key.value && entry.ends == key.expires && entry.others.is_empty();
        if !kv.get(&key.key).is_some_and(matches) {
            batch.add(edits(key, unix_ms())).await?;
        }
        if index % KEYS_PER_TURN == 0 {
            progress(index * 100 / keys.len());
            yield_now().await;
        }
    }
    batch.write().await?;
    Ok(Tally { restored: keys.len() as u64, deleted })
}

/// Returns the edits that restore a key's saved value, regardless of its current type.
fn edits(StoreKey { key, value, expires }: &StoreKey, now: u64) -> Vec<Edit> {
    let mut actions = vec![Action::Delete];
    match value {
        Value::Counter(sum) => actions.push(Action::Count(*sum)),
        Value::Set(elements) => actions.extend(elements.iter().cloned().map(Action::Insert)),
        Value::Map(fields) => {
            actions.extend(fields.iter().map(|(name, value)| Action::PutField(name.clone(), value.clone())));
        }
        register => actions = vec![Action::Put(register.bytes().cloned().unwrap_or_default())],
    }
    let lasts = expires.map(|at| Duration::from_millis(at.saturating_sub(now).max(1)));
    actions.into_iter().map(|action| Edit { key: key.to_string(), action, expects: None, lasts }).collect()
}

struct Batch<'a> {
    kv: &'a Kv,
    edits: Vec<Edit>,
    bytes: usize,
}

impl Batch<'_> {
    /// Adds the edits of one key. They are written together unless there are too many for one batch.
    async fn add(&mut self, edits: Vec<Edit>) -> Result<(), Error> {
        if self.edits.len() + edits.len() > BATCH_EDITS_MAX || self.bytes > BATCH_BYTES {
            self.write().await?;
        }
        for edit in edits {
            if self.edits.len() == BATCH_EDITS_MAX {
                self.write().await?;
            }
            if let Action::Put(value) | Action::PutField(_, value) = &edit.action {
                self.bytes += value.len();
            }
            self.edits.push(edit);
        }
        Ok(())
    }

    async fn write(&mut self) -> Result<(), Error> {
        self.bytes = 0;
        if !self.edits.is_empty() {
            self.kv.write(std::mem::take(&mut self.edits)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use thane::kv::limits::PARTS_MAX;
    use thane::{ErrorKind, Node};

    use super::*;

    fn entries(kv: &Kv) -> BTreeMap<Arc<str>, Entry> {
        kv.list("").map(|entry| (Arc::clone(&entry.key), entry)).collect()
    }

    #[tokio::test]
    async fn a_restore_replaces_keys_of_every_type_and_leaves_equal_ones_alone() {
        let node = Node::builder().name("a").bind("127.0.0.1:0").kv(true).start().await.unwrap();
        let kv = node.kv();
        kv.put("added", "later").await.unwrap();
        kv.count("counter", 100).await.unwrap();
        kv.put("map", "another type").await.unwrap();
        kv.put("same", "value").await.unwrap();
        kv.insert("set", "later").await.unwrap();
        let version = kv.get("same").unwrap().version;

        let key = |key: &str, value| StoreKey { key: key.into(), value, expires: None };
        let lasting = vec![
            key("counter", Value::Counter(-2)),
            key("map", Value::Map([("field".to_owned(), "value".into())].into())),
            key("same", Value::Register("value".into())),
            key("set", Value::Set((0..PARTS_MAX / 3).map(|number| number.to_string()).collect())),
        ];
        let lease = |name, at| StoreKey { expires: Some(at), ..key(name, Value::Register("web-1".into())) };
        let all = [lasting.clone(), vec![lease("ttl/over", 1), lease("ttl/running", unix_ms() + 3_600_000)]]
            .concat();
        assert_eq!(restore(&kv, "", &all, drop).await, Ok(Tally { restored: 5, deleted: 1 }));

        let mut found = saved(entries(&kv)).unwrap();
        let running = found.pop().unwrap();
        assert!(&*running.key == "ttl/running" && running.expires.is_some(), "{running:?}");
        assert_eq!((found, kv.get("same").unwrap().version), (lasting, version));
    }

    #[tokio::test]
    async fn a_half_restored_store_cannot_be_saved() {
        let node = Node::builder().name("a").bind("127.0.0.1:0").kv(true).start().await.unwrap();
        let kv = node.kv();
        mark_incomplete(&kv).await.unwrap();
        restore(&kv, "", &[], drop).await.unwrap();
        assert_eq!(saved(entries(&kv)).unwrap_err().kind(), ErrorKind::Conflict);
        mark_complete(&kv).await.unwrap();
        assert_eq!(saved(entries(&kv)), Ok(Vec::new()));
    }
}
