//! A persistent record of the key states that a pattern's handlers have processed.
//!
//! The store's own file cannot serve this purpose: a change is written to that file before the
//! handler runs, and the file does not say which keys were deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use anyhow::bail;
use serde::{Deserialize, Serialize};
use thane::CollectExt;
use thane::blocking::spawn_blocking;
use thane::consistent::Pair;
use thane::kv::Entry;
use thane::sync::lock;
use thane_api::documents::store;
use thane_wire::gossip::digest;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tracing::warn;

/// The subdirectory of the data directory, with one file per pattern.
pub(super) const DIRECTORY: &str = "handlers";
const VERSION: u32 = 1;
/// Minimum pause between two saves.
const SAVE_PAUSE_MIN: Duration = Duration::from_millis(50);
/// The pause is this many times as long as the last save, so that a large record does not
/// monopolize the disk.
const SAVE_PAUSE_FACTOR: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Identifies the state of a key. It is part of the file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint(u64);

impl Fingerprint {
    /// The fingerprint saved while a handler is pending, so that the handler runs again after a
    /// restart regardless of the key's state.
    const PENDING: Self = Self(0);

    /// Unlike [`Entry::version`], the fingerprint does not change when a losing concurrent value is
    /// removed.
    pub(super) fn of(entry: &Entry) -> Self {
        let value = store::shown(&store::value(&entry.value));
        Self((digest(&value) ^ entry.time).max(1))
    }

    /// Returns a number that identifies a change. `None` means deleted.
    pub(super) fn version(state: Option<Self>) -> u64 {
        state.map_or(0, |state| state.0)
    }

    pub(super) fn of_pair(pair: &Pair) -> Self {
        Self((digest(&pair.value) ^ pair.modified).max(1))
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct File {
    version: u32,
    pattern: String,
    keys: BTreeMap<Arc<str>, Fingerprint>,
}

#[derive(Debug, Default)]
struct State {
    keys: BTreeMap<Arc<str>, Fingerprint>,
    /// The number of changes to each key whose handlers have not finished.
    pending: BTreeMap<Arc<str>, usize>,
    /// False until `keys` covers the whole pattern. A partial record would make existing keys look
    /// new.
    is_complete: bool,
    is_dirty: bool,
}

#[derive(Debug)]
pub(super) struct HandledKeys {
    path: PathBuf,
    pattern: String,
    state: Mutex<State>,
    /// Held during a save. True once the file must no longer be written.
    is_closed: Mutex<bool>,
    changed: Notify,
}

/// Marks one change as handled when it is dropped, provided that a handler has run for it and none
/// was deferred.
#[derive(Debug)]
pub(super) struct Receipt {
    record: Arc<HandledKeys>,
    key: Arc<str>,
    has_run: AtomicBool,
    is_deferred: AtomicBool,
}

impl Receipt {
    pub(super) fn handler_ran(&self) {
        self.has_run.store(true, Ordering::Relaxed);
    }

    pub(super) fn defer(&self) {
        self.is_deferred.store(true, Ordering::Relaxed);
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        if *self.has_run.get_mut() && !*self.is_deferred.get_mut() {
            self.record
                .update(|state| match state.pending.get_mut(&self.key) {
                    Some(count @ 2..) => *count -= 1,
                    _ => _ = state.pending.remove(&self.key),
                });
        }
    }
}

fn file_name(pattern: &str) -> String {
    format!("{:016x}.json", digest(pattern.as_bytes()))
}

/// Deletes the records of all other patterns. A handler that is added again later starts from the
/// keys at that time.
pub(super) fn remove_others(directory: &Path, patterns: &BTreeSet<String>) {
    let wanted = patterns
        .iter()
        .map(|pattern| directory.join(file_name(pattern)))
        .collect_set();
    for path in fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path())
    {
        let is_obsolete = path
            .extension()
            .is_some_and(|extension| extension == "json")
            && !wanted.contains(&path);
        if is_obsolete && let Err(error) = fs::remove_file(&path) {
            warn!(target: "agent", "Cannot delete {}: {error}", path.display());
        }
    }
}

fn parse(bytes: &[u8], pattern: &str) -> anyhow::Result<BTreeMap<Arc<str>, Fingerprint>> {
    let file: File = serde_json::from_slice(bytes)?;
    if file.version != VERSION {
        bail!(
            "it has version {}, but this release reads version {VERSION}",
            file.version
        );
    }
    if file.pattern != pattern {
        bail!("it belongs to {}", file.pattern);
    }
    Ok(file.keys)
}

impl HandledKeys {
    pub(super) fn new(directory: &Path, pattern: &str) -> Arc<Self> {
        Arc::new(Self {
            path: directory.join(file_name(pattern)),
            pattern: pattern.to_owned(),
            state: Mutex::default(),
            is_closed: Mutex::default(),
            changed: Notify::new(),
        })
    }

    /// Loads the record of the previous run, and returns whether there is one.
    pub(super) async fn load(self: &Arc<Self>) -> bool {
        let record = Arc::clone(self);
        spawn_blocking(move || record.read())
            .await
            .unwrap_or_default()
    }

    fn read(&self) -> bool {
        let keys = match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return false,
            // An unreadable record counts as empty: running a handler again is safer than skipping
            // a change.
            read => read
                .map_err(Into::into)
                .and_then(|bytes| parse(&bytes, &self.pattern)),
        };
        let keys = keys.unwrap_or_else(|problem| {
            let path = self.path.display();
            let pattern = &self.pattern;
            warn!(target: "agent", "Cannot read {path}: {problem}; running the handler of {pattern} for every key");
            BTreeMap::new()
        });
        *lock(&self.state) = State {
            keys,
            is_complete: true,
            ..State::default()
        };
        true
    }

    pub(super) fn keys(&self) -> BTreeSet<Arc<str>> {
        lock(&self.state).keys.keys().cloned().collect_set()
    }

    /// Records the state of a key, and returns whether it differs from the previous one. `None`
    /// means deleted.
    pub(super) fn observe(&self, key: &Arc<str>, fingerprint: Option<Fingerprint>) -> bool {
        let differs = lock(&self.state).keys.get(key).copied() != fingerprint;
        if differs {
            self.update(|state| match fingerprint {
                Some(fingerprint) => _ = state.keys.insert(Arc::clone(key), fingerprint),
                None => _ = state.keys.remove(key),
            });
        }
        differs
    }

    /// Records that handlers are about to run for a key.
    pub(super) fn begin(self: &Arc<Self>, key: &Arc<str>) -> Receipt {
        self.update(|state| *state.pending.entry(Arc::clone(key)).or_default() += 1);
        Receipt {
            record: Arc::clone(self),
            key: Arc::clone(key),
            has_run: AtomicBool::new(false),
            is_deferred: AtomicBool::new(false),
        }
    }

    /// Records that every existing key has been observed.
    pub(super) fn complete(&self) {
        self.update(|state| state.is_complete = true);
    }

    /// Saves the record whenever it has changed.
    pub(super) async fn keep_saving(self: Arc<Self>) {
        let mut is_failing = false;
        loop {
            self.changed.notified().await;
            let record = Arc::clone(&self);
            let began = Instant::now();
            let Ok(saved) = spawn_blocking(move || record.save()).await else {
                return;
            };
            if let Err(error) = &saved
                && !is_failing
            {
                self.log_failure(error);
            }
            is_failing = saved.is_err();
            let pause = (began.elapsed() * SAVE_PAUSE_FACTOR).max(SAVE_PAUSE_MIN);
            sleep(if is_failing { RETRY_DELAY } else { pause }).await;
        }
    }

    /// Saves the record for the last time.
    pub(super) fn save_and_close(&self) {
        if let Err(error) = self.save() {
            self.log_failure(&error);
        }
        self.close();
    }

    /// Waits for a save in progress, and prevents any more saves.
    pub(super) fn close(&self) {
        *lock(&self.is_closed) = true;
    }

    fn save(&self) -> io::Result<()> {
        let is_closed = lock(&self.is_closed);
        let mut state = lock(&self.state);
        if *is_closed || !state.is_complete || !std::mem::take(&mut state.is_dirty) {
            return Ok(());
        }
        let mut keys = state.keys.clone();
        keys.extend(
            state
                .pending
                .keys()
                .map(|key| (Arc::clone(key), Fingerprint::PENDING)),
        );
        drop(state);
        let written = self.write(&File {
            version: VERSION,
            pattern: self.pattern.clone(),
            keys,
        });
        written.inspect_err(|_| self.update(|_| ()))
    }

    fn write(&self, file: &File) -> io::Result<()> {
        self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
        thane::files::replace(&self.path, &serde_json::to_vec(file)?)
    }

    fn log_failure(&self, error: &io::Error) {
        let path = self.path.display();
        let pattern = &self.pattern;
        warn!(target: "agent", "Cannot write {path}: {error}; the handler of {pattern} may run again after a restart");
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        state.is_dirty = true;
        drop(state);
        self.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;

    use super::*;

    #[test]
    fn the_first_version_of_the_file_still_opens() {
        let file = include_bytes!("../../../tests/vectors/handled-keys-v1.json");
        let keys = parse(file, "kv:config/*").unwrap();
        assert_eq!(keys.get("config/pending"), Some(&Fingerprint::PENDING));
        assert!(
            keys.get("config/color")
                .is_some_and(|fingerprint| *fingerprint != Fingerprint::PENDING)
        );
        assert!(
            parse(file, "kv:other")
                .unwrap_err()
                .to_string()
                .contains("belongs to kv:config/*")
        );
        assert!(
            parse(br#"{"version":2,"pattern":"kv:a","keys":{}}"#, "kv:a")
                .unwrap_err()
                .to_string()
                .contains("version 2")
        );
    }

    #[test]
    fn a_change_counts_as_handled_only_after_its_handler_has_run() {
        let parent = tempdir().unwrap();
        let directory = parent.path().join("handled");
        let record = HandledKeys::new(&directory, "kv:*");
        let [done, interrupted, deleted]: [Arc<str>; 3] =
            ["done", "interrupted", "deleted"].map(Arc::from);
        let state = Some(Fingerprint(7));
        assert!(
            !record.read() && record.observe(&done, state) && record.observe(&interrupted, state)
        );
        record.begin(&done).handler_ran();
        drop((record.begin(&interrupted), record.begin(&deleted)));
        record.complete();
        record.save_and_close();

        let record = HandledKeys::new(&directory, "kv:*");
        assert!(record.read());
        let differs = [(&done, state), (&interrupted, state), (&deleted, None)];
        assert_eq!(
            differs.map(|(key, state)| record.observe(key, state)),
            [false, true, true]
        );
        remove_others(&directory, &BTreeSet::new());
        fs::remove_dir(&directory).unwrap();
    }
}
