//! The store's section of a backup.
//!
//! The store has no transactions across members, so a restore merges the backup and then writes
//! what still differs. A marker key exists meanwhile. If the agent dies halfway, the marker stays,
//! and keeps a half-restored store from being saved as a good backup.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane::kv::backup::{self, CounterTotal, RESETS_PREFIX, SavedKey, SavedPart};
use thane::kv::{Action, Edit, Entry, Kv, Value};
use thane::{CollectExt, Error};
use thane_api::backup::{Backup, RESTORE_MARKER, StoreKey};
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

/// Waits briefly for the marker to disappear, so that a backup right after a restore succeeds on
/// every agent.
pub(super) async fn wait_for_restore(kv: &Kv) -> Result<(), Error> {
    let mut changes = kv.watch(RESTORE_MARKER)?;
    _ = timeout(MARKER_TIMEOUT, async {
        while kv.get(RESTORE_MARKER).is_some() && changes.next().await.is_some() {}
    })
    .await;
    Ok(())
}

pub(super) async fn saved(
    kv: &Kv,
    entries: BTreeMap<Arc<str>, Entry>,
) -> Result<Vec<StoreKey>, Error> {
    if entries.contains_key(RESTORE_MARKER) {
        return Err(Error::conflict(format!(
            "a restore is in progress or was interrupted; let it finish, run it again, or accept \
             the current data with 'thane kv -store delete {RESTORE_MARKER}'"
        )));
    }
    let mut keys = Vec::with_capacity(entries.len());
    for Entry {
        key, value, ends, ..
    } in entries.into_values()
    {
        let writes = backup::writes(kv, &key, &value);
        keys.push(StoreKey {
            key,
            value,
            expires: ends,
            writes,
        });
        if keys.len() % KEYS_PER_TURN == 0 {
            yield_now().await;
        }
    }
    Ok(keys)
}

pub(super) async fn mark_incomplete(kv: &Kv) -> Result<(), Error> {
    Ok(kv
        .put(RESTORE_MARKER, jiff::Timestamp::now().to_string())
        .await?)
}

pub(super) async fn mark_complete(kv: &Kv) -> Result<(), Error> {
    Ok(kv.delete(RESTORE_MARKER).await?)
}

/// A section of a backup, with the store to restore it to.
pub(super) struct Section {
    pub(super) kv: Kv,
    pub(super) keys: Vec<StoreKey>,
    pub(super) history: Option<Bytes>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Tally {
    /// The number of unexpired keys in the backup.
    pub(super) restored: u64,
    pub(super) deleted: u64,
    pub(super) expired: u64,
}

/// Makes the keys under `prefix` equal to the section's keys. Keys that already match are not
/// written, so they trigger no watchers or handlers.
pub(super) async fn restore(
    section: &Section,
    prefix: &str,
    progress: impl Fn(usize),
) -> Result<Tally, Error> {
    merge(section).await?;
    roll_back(section, section.kv.list(prefix), progress).await
}

/// Merges the section like a replica, which adds the writes that the store has never seen.
pub(super) async fn merge(Section { kv, keys, history }: &Section) -> Result<(), Error> {
    match history {
        Some(history) => backup::merge(kv, history.clone(), keys.iter().map(saved_key)).await,
        None => Ok(()),
    }
}

/// Writes the keys that differ from the section, and deletes those of `present` that it does not
/// have.
pub(super) async fn roll_back(
    Section { kv, keys, .. }: &Section,
    present: impl Iterator<Item = Entry>,
    progress: impl Fn(usize),
) -> Result<Tally, Error> {
    // Old backups have resets among their keys.
    let keys = keys
        .iter()
        .filter(|key| !key.key.starts_with(RESETS_PREFIX));
    let started = unix_ms();
    let (keys, overdue): (Vec<_>, Vec<_>) =
        keys.partition(|key| key.expires.is_none_or(|at| at > started));
    // Either clock may be wrong, so a lease that is still running is left to expire by itself.
    let (running, expired): (Vec<_>, Vec<_>) = overdue
        .into_iter()
        .partition(|key| kv.get(&key.key).is_some_and(|entry| entry.ends.is_some()));
    let mut wanted = [RESTORE_MARKER].into_iter().collect_set();
    for some in keys
        .chunks(KEYS_PER_TURN)
        .chain(running.chunks(KEYS_PER_TURN))
    {
        wanted.extend(some.iter().map(|key| &*key.key));
        yield_now().await;
    }
    let mut batch = Batch {
        kv,
        edits: Vec::new(),
        bytes: 0,
        counters: Vec::new(),
    };
    let mut deleted = 0;
    // Delete first, to free up space in a store that is nearly full.
    for (index, entry) in present.enumerate() {
        if !wanted.contains(&*entry.key) {
            let delete = Edit {
                key: entry.key.to_string(),
                action: Action::Delete,
                expects: None,
                lasts: None,
            };
            batch.add(vec![delete]).await?;
            deleted += 1;
        }
        if index % KEYS_PER_TURN == 0 {
            yield_now().await;
        }
    }
    for (index, key) in keys.iter().enumerate() {
        let entry = kv.get(&key.key);
        if !entry.as_ref().is_some_and(|entry| matches(entry, key)) {
            batch.add(edits(key, entry.as_ref(), unix_ms())).await?;
        }
        if index % KEYS_PER_TURN == 0 {
            progress(index * 100 / keys.len());
            yield_now().await;
        }
    }
    batch.write_all().await?;
    Ok(Tally {
        restored: (keys.len() + running.len()) as u64,
        deleted,
        expired: expired.len() as u64,
    })
}

/// Moves expiry times back if the backup seems to be from the future, so that no key gets more time
/// than it had left.
pub(super) fn limit_lifetimes(backup: &mut Backup) {
    let ahead = backup.manifest.created_ms().saturating_sub(unix_ms());
    for at in backup
        .store
        .iter_mut()
        .chain(&mut backup.shared)
        .flatten()
        .filter_map(|key| key.expires.as_mut())
    {
        *at = at.saturating_sub(ahead);
    }
}

fn saved_key(key: &StoreKey) -> SavedKey {
    let value = key.value.bytes().cloned().unwrap_or_default();
    SavedKey {
        key: key.key.to_string(),
        value,
        writes: key.writes.clone(),
    }
}

fn matches(entry: &Entry, saved: &StoreKey) -> bool {
    let is_equivalent = entry.ends == saved.expires && entry.others.is_empty();
    entry.value == saved.value
        && (is_equivalent || backup::version(&saved.writes) == Some(entry.version))
}

/// Returns the actions that restore a counter, less the parts that have expired since the backup.
/// [`Action::Count`] stands for the counter's value. A restore writes only one part, so an amount
/// that has to be written again gets the lifetime of the whole key.
fn counter_actions(
    saved: &StoreKey,
    sum: i64,
    parts: &[SavedPart],
    entry: Option<&Entry>,
) -> Vec<Action> {
    let expired = parts
        .iter()
        .filter(|part| part.left == Some(Duration::ZERO));
    let wanted = expired.fold(sum, |sum, part| sum.saturating_sub(part.amount));
    let difference = entry
        .filter(|entry| entry.ends.is_none() && saved.expires.is_none() && entry.others.is_empty())
        .and_then(|entry| match entry.value {
            Value::Counter(present) => wanted.checked_sub(present),
            _ => None,
        });
    match difference {
        Some(0) => Vec::new(),
        // The present parts stay, so this cannot collide with a concurrent increment.
        Some(_) => vec![Action::Count(wanted)],
        None => vec![Action::Delete, Action::Count(wanted)],
    }
}

/// Returns the edits that restore a key's saved value, regardless of its current type. Parts that
/// have expired since the backup stay out.
fn edits(saved: &StoreKey, entry: Option<&Entry>, now: u64) -> Vec<Edit> {
    let parts = backup::parts(&saved.writes, now);
    let actions = match &saved.value {
        Value::Counter(sum) => counter_actions(saved, *sum, &parts, entry),
        Value::Set(elements) => {
            let inserts = elements.iter().cloned().map(Action::Insert);
            once(Action::Delete).chain(inserts).collect()
        }
        Value::Map(fields) => {
            let puts = fields
                .iter()
                .map(|(name, value)| Action::PutField(name.clone(), value.clone()));
            once(Action::Delete).chain(puts).collect()
        }
        register => vec![Action::Put(register.bytes().cloned().unwrap_or_default())],
    };
    // Several members may have added the same element. It lasts as long as any of their writes.
    let mut lifetimes = BTreeMap::new();
    for part in &parts {
        let longest = lifetimes.entry(&part.name).or_insert(part.left);
        *longest = longest.zip(part.left).map(|(one, other)| one.max(other));
    }
    let key_lifetime = saved
        .expires
        .map(|at| Duration::from_millis(at.saturating_sub(now).max(1)));
    let edit = |action| {
        let lasts = match &action {
            Action::Insert(name) | Action::PutField(name, _) => lifetimes.get(name).copied(),
            _ => None,
        };
        Edit {
            key: saved.key.to_string(),
            action,
            expects: None,
            lasts: lasts.unwrap_or(key_lifetime),
        }
    };
    actions
        .into_iter()
        .map(edit)
        .filter(|edit| edit.lasts != Some(Duration::ZERO))
        .collect()
}

struct Batch<'a> {
    kv: &'a Kv,
    edits: Vec<Edit>,
    bytes: usize,
    /// These are batched separately, because each batch adds a writer to the store's history.
    counters: Vec<CounterTotal>,
}

impl Batch<'_> {
    /// Adds the edits of one key. They are written together unless there are too many for one
    /// batch. An [`Action::Count`] sets the counter's value.
    async fn add(&mut self, edits: Vec<Edit>) -> Result<(), Error> {
        if self.edits.len() + edits.len() > BATCH_EDITS_MAX || self.bytes > BATCH_BYTES {
            self.write().await?;
        }
        for edit in edits {
            if let Action::Count(total) = edit.action {
                self.counters
                    .push(CounterTotal::new(edit.key, total, edit.lasts));
                continue;
            }
            if self.edits.len() == BATCH_EDITS_MAX {
                self.write().await?;
            }
            if let Action::Put(value) | Action::PutField(_, value) = &edit.action {
                self.bytes += value.len();
            }
            self.edits.push(edit);
        }
        if self.counters.len() >= BATCH_EDITS_MAX {
            self.write_all().await?;
        }
        Ok(())
    }

    /// Writes the edits first, because they delete the keys that had another type.
    async fn write_all(&mut self) -> Result<(), Error> {
        self.write().await?;
        if !self.counters.is_empty() {
            backup::set_counters(self.kv, std::mem::take(&mut self.counters)).await?;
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
    use thane_test_support::wait_until_async;

    use super::*;

    async fn start(name: &str) -> Node {
        Node::builder()
            .name(name)
            .bind("127.0.0.1:0")
            .kv(true)
            .start()
            .await
            .unwrap()
    }

    async fn save(kv: &Kv) -> Result<Vec<StoreKey>, Error> {
        saved(
            kv,
            kv.list("")
                .map(|entry| (Arc::clone(&entry.key), entry))
                .collect(),
        )
        .await
    }

    fn without_history(kv: &Kv, keys: Vec<StoreKey>) -> Section {
        Section {
            kv: kv.clone(),
            keys,
            history: None,
        }
    }

    #[tokio::test]
    async fn a_restore_to_an_empty_store_brings_back_the_original_writes() {
        let old = start("old").await;
        let new = start("new").await;
        let kv = old.kv();
        kv.put("color", "blue").await.unwrap();
        kv.count("stock", 500).await.unwrap();
        kv.insert("hosts", "web-1").await.unwrap();
        kv.put_for("license", "valid", Duration::from_secs(3600))
            .await
            .unwrap();
        let history = Some(backup::history(&kv, "").await.unwrap());
        let mut section = Section {
            kv: new.kv(),
            keys: save(&kv).await.unwrap(),
            history,
        };
        let state = |kv: &Kv| {
            kv.list("")
                .map(|entry| (entry.key, entry.value, entry.version))
                .collect::<Vec<_>>()
        };

        assert_eq!(
            restore(&section, "", drop).await,
            Ok(Tally {
                restored: 4,
                deleted: 0,
                expired: 0
            })
        );
        assert_eq!(state(&new.kv()), state(&kv));

        // The same backup, as a machine whose clock is still in 1970 would have saved it.
        section
            .keys
            .iter_mut()
            .filter_map(|key| key.expires.as_mut())
            .for_each(|at| *at = 3_600_000);
        assert_eq!(
            restore(&section, "", drop).await,
            Ok(Tally {
                restored: 4,
                deleted: 0,
                expired: 0
            })
        );
        assert_eq!(state(&new.kv()), state(&kv));
    }

    #[tokio::test]
    async fn a_restore_replaces_keys_of_every_type_and_leaves_equal_ones_alone() {
        let node = start("a").await;
        let kv = node.kv();
        kv.put("added", "later").await.unwrap();
        kv.count("counter", 100).await.unwrap();
        kv.put("map", "another type").await.unwrap();
        kv.put("same", "value").await.unwrap();
        kv.insert("set", "later").await.unwrap();
        let version = kv.get("same").unwrap().version;

        let key = |key: &str, value| StoreKey {
            key: key.into(),
            value,
            expires: None,
            writes: Bytes::new(),
        };
        let lasting = vec![
            key("counter", Value::Counter(-2)),
            key(
                "map",
                Value::Map([("field".to_owned(), "value".into())].into()),
            ),
            key("same", Value::Register("value".into())),
            key(
                "set",
                Value::Set(
                    (0..PARTS_MAX / 3)
                        .map(|number| number.to_string())
                        .collect(),
                ),
            ),
        ];
        let lease = |name, at| StoreKey {
            expires: Some(at),
            ..key(name, Value::Register("web-1".into()))
        };
        let all = [
            lasting.clone(),
            vec![
                lease("ttl/over", 1),
                lease("ttl/running", unix_ms() + 3_600_000),
            ],
        ]
        .concat();
        assert_eq!(
            restore(&without_history(&kv, all), "", drop).await,
            Ok(Tally {
                restored: 5,
                deleted: 1,
                expired: 1
            })
        );

        let mut found = save(&kv).await.unwrap();
        for key in &mut found {
            key.writes.clear();
        }
        let running = found.pop().unwrap();
        assert!(
            &*running.key == "ttl/running" && running.expires.is_some(),
            "{running:?}"
        );
        assert_eq!((found, kv.get("same").unwrap().version), (lasting, version));
    }

    #[tokio::test]
    async fn a_restore_revives_no_part_that_has_expired() {
        let [a, b, new] = [start("a").await, start("b").await, start("new").await];
        b.join(a.local_addr()).await.unwrap();
        let hour = Duration::from_secs(3600);
        let leased = |key: &str, action, lasts| Edit {
            key: key.to_owned(),
            action,
            expects: None,
            lasts: Some(lasts),
        };
        let kv = b.kv();
        a.kv().count("stock", 10).await.unwrap();
        wait_until_async("the counter", async || kv.get("stock").is_some()).await;
        kv.insert("door", "admin").await.unwrap();
        let edits = vec![
            leased(
                "door",
                Action::Insert("guest".into()),
                Duration::from_secs(2),
            ),
            leased("door", Action::Insert("tenant".into()), hour),
            leased("stock", Action::Count(5), Duration::from_secs(2)),
        ];
        kv.write(edits).await.unwrap();
        let history = Some(backup::history(&kv, "").await.unwrap());
        let keys = save(&kv).await.unwrap();
        // A part that is still running returns, even if its counter was deleted.
        let mut stock = keys[1].clone();
        stock.key = "deleted".into();
        let restored = super::edits(&stock, None, 0).pop().unwrap();
        assert_eq!(restored.action, Action::Count(15));

        let values = |kv: &Kv| kv.list("").map(|entry| entry.value).collect::<Vec<_>>();
        let door = Value::Set(["admin", "tenant"].map(str::to_owned).into());
        let wanted = [door, Value::Counter(10)];
        wait_until_async("the expiry", async || values(&kv) == wanted).await;

        for kv in [b.kv(), new.kv()] {
            let section = Section {
                kv,
                keys: keys.clone(),
                history: history.clone(),
            };
            restore(&section, "", drop).await.unwrap();
            assert_eq!(values(&section.kv), wanted);
            section.kv.remove("door", "admin").await.unwrap();
            assert!(section.kv.get("door").unwrap().ends.is_some());
        }
    }

    #[tokio::test]
    async fn concurrent_restores_correct_a_counter_once() {
        let [a, b] = [start("a").await, start("b").await];
        let counters = ["deleted", "grown", "retyped"];
        for key in counters {
            a.kv().count(key, 100).await.unwrap();
        }
        let history = Some(backup::history(&a.kv(), "").await.unwrap());
        let keys = save(&a.kv()).await.unwrap();
        a.kv().delete("deleted").await.unwrap();
        a.kv().count("grown", 50).await.unwrap();
        a.kv().put("retyped", "text").await.unwrap();
        // The members have the same keys, but have not met, so neither sees the other's restore.
        let copy = Section {
            kv: b.kv(),
            history: Some(backup::history(&a.kv(), "").await.unwrap()),
            keys: save(&a.kv()).await.unwrap(),
        };
        merge(&copy).await.unwrap();
        let section = |node: &Node| Section {
            kv: node.kv(),
            keys: keys.clone(),
            history: history.clone(),
        };
        for (node, increment) in [(&a, 1), (&b, 2)] {
            restore(&section(node), "", drop).await.unwrap();
            for key in counters {
                assert_eq!(
                    node.kv().count(key, increment).await.unwrap(),
                    100 + increment
                );
            }
        }

        b.join(a.local_addr()).await.unwrap();
        let all_are = |total| {
            let has_total = |kv: Kv| {
                let values = kv.list("").map(|entry| entry.value);
                values.eq(vec![Value::Counter(total); counters.len()])
            };
            has_total(a.kv()) && has_total(b.kv())
        };
        wait_until_async("one correction and both increments", async || all_are(103)).await;
        restore(&section(&a), "", drop).await.unwrap();
        wait_until_async("a later restore", async || all_are(100)).await;
    }

    #[tokio::test]
    async fn a_counter_refuses_to_overflow() {
        let node = start("a").await;
        node.kv().count("hits", i64::MAX).await.unwrap();
        let error = Error::from(node.kv().count("hits", 1).await.unwrap_err());
        assert!(error.to_string().contains("overflow"), "{error}");
        assert_eq!(node.kv().count("hits", -1).await.unwrap(), i64::MAX - 1);
    }

    /// The file has an overwritten value, a counter with two parts, and the reset of a deleted
    /// counter.
    #[tokio::test]
    async fn the_first_file_of_format_4_restores_its_writes_and_its_history() {
        let file = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../thane-api/tests/vectors/backup/format-4.backup"
        );
        let backup = Backup::read(&std::fs::read(file).unwrap()[..]).unwrap();
        let node = start("a").await;
        let section = Section {
            kv: node.kv(),
            keys: backup.store.unwrap(),
            history: backup.histories.store,
        };
        restore(&section, "", drop).await.unwrap();

        let found: Vec<_> = node
            .kv()
            .list("")
            .map(|entry| (entry.value, entry.version))
            .collect();
        let color = (Value::Register("blue".into()), 18_283_962_367_834_265_167);
        assert_eq!(
            found,
            [color, (Value::Counter(8), 5_790_395_234_043_361_814)]
        );
        assert_eq!(node.kv().status().await.unwrap().writers, 2);
    }

    #[test]
    fn a_backup_from_the_future_extends_no_lease() {
        let created: jiff::Timestamp = "2999-01-01T00:00:00Z".parse().unwrap();
        let expires = Some(created.as_millisecond() as u64 + 60_000);
        let key = StoreKey {
            key: "lease".into(),
            value: Value::Counter(1),
            expires,
            writes: Bytes::new(),
        };
        let mut backup = Backup {
            store: Some(vec![key]),
            ..Backup::default()
        };
        backup.manifest.created = created.to_string();
        let before = unix_ms();
        limit_lifetimes(&mut backup);
        let expires = backup.store.unwrap()[0].expires.unwrap();
        assert!((before..=unix_ms()).contains(&(expires - 60_000)));
    }

    #[tokio::test]
    async fn a_half_restored_store_cannot_be_saved() {
        let node = start("a").await;
        let kv = node.kv();
        mark_incomplete(&kv).await.unwrap();
        restore(&without_history(&kv, Vec::new()), "", drop)
            .await
            .unwrap();
        assert_eq!(save(&kv).await.unwrap_err().kind(), ErrorKind::Conflict);
        mark_complete(&kv).await.unwrap();
        assert_eq!(save(&kv).await, Ok(Vec::new()));
    }
}
