//! The journal's file in the data directory: a header, and then one line of JSON for each change of
//! an entry. The last line with an ID counts, and damaged lines are skipped.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex};

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use thane::blocking::Background;
use thane::sync::lock;
use thane_config::document::folder::contents;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::entry::Entry;
use super::journal::{BYTES_MAX, Journal};

pub(super) const NAME: &str = "history.jsonl";
const VERSION: u32 = 1;
/// Maximum size of a file that is read. It is far above what this release writes, so that it only
/// rejects a file that is not a history.
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
struct Header {
    version: u32,
    #[serde(default)]
    begins: u64,
}

/// # Errors
/// If the file is unreadable, or from a later release. It must then stay as it is.
pub(super) fn read(path: &Path, now: u64) -> anyhow::Result<Journal> {
    match contents(path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Journal::new(now)),
        bytes => decode(&bytes?, now),
    }
}

pub(super) fn decode(bytes: &[u8], now: u64) -> anyhow::Result<Journal> {
    let mut journal = Journal::new(now);
    let mut damaged = 0;
    for line in bytes.split(|byte| *byte == b'\n') {
        if let Ok(mut entry) = serde_json::from_slice::<Entry>(line) {
            entry.classify();
            journal.put(entry);
        } else if let Ok(Header { version, begins }) = serde_json::from_slice(line) {
            ensure!(
                version == VERSION,
                "it has version {version}, and this release reads version {VERSION}"
            );
            journal.begins = begins;
        } else if !line.is_empty() {
            damaged += 1;
        }
    }
    if damaged > 0 {
        warn!(target: "agent", "skipped damaged lines in {NAME}: {damaged}");
    }
    Ok(journal)
}

/// A thread that writes the journal, so that a slow disk delays nothing else.
pub(super) struct Writer {
    requests: SyncSender<()>,
    /// Dropped after `requests`, which makes it exit.
    thread: Background,
    finished: oneshot::Receiver<()>,
}

impl Writer {
    pub(super) fn start(path: PathBuf, journal: Arc<Mutex<Journal>>) -> io::Result<Self> {
        let (requests, pending) = mpsc::sync_channel(1);
        let (running, finished) = oneshot::channel();
        let thread = std::thread::Builder::new().name("thane-history".into());
        let thread = thread.spawn(move || {
            let _running = running;
            let mut appended = 0;
            for () in pending {
                let result = save(&path, &journal, &mut appended);
                report(&path, &journal, result);
            }
        })?;
        Ok(Self {
            requests,
            thread: thread.into(),
            finished,
        })
    }

    pub(super) fn save_soon(&self) {
        // If the queue is full, the next write includes these changes.
        _ = self.requests.try_send(());
    }

    pub(super) async fn finish(self) {
        self.save_soon();
        drop(self.requests);
        drop(self.thread);
        _ = self.finished.await;
    }
}

/// Records the result of a write, and logs when the file stops or starts working.
fn report(path: &Path, journal: &Mutex<Journal>, result: io::Result<()>) {
    let mut journal = lock(journal);
    let was_persistent = std::mem::replace(&mut journal.is_persistent, result.is_ok());
    journal.unsaved.take_if(|_| result.is_err());
    drop(journal);

    let path = path.display();
    match result {
        Err(error) if was_persistent => warn!(
            target: "agent",
            kind = "history_error",
            "cannot write {path}: {error}; the history stays in memory until a write succeeds"
        ),
        Ok(()) if !was_persistent => info!(
            target: "agent",
            kind = "history_recovered",
            "{path} can be written again"
        ),
        _ => {}
    }
}

fn save(path: &Path, journal: &Mutex<Journal>, appended: &mut usize) -> io::Result<()> {
    let mut journal = lock(journal);
    let changed = journal
        .unsaved
        .replace(BTreeSet::new())
        .filter(|_| *appended < BYTES_MAX);
    let entries: Vec<_> = match &changed {
        Some(ids) => ids
            .iter()
            .filter_map(|id| journal.entries.get(id))
            .cloned()
            .collect(),
        None => journal.entries.values().cloned().collect(),
    };
    let header = Header {
        version: VERSION,
        begins: journal.begins,
    };
    drop(journal);

    let mut lines = Vec::new();
    for entry in entries {
        serde_json::to_writer(&mut lines, &entry)?;
        lines.push(b'\n');
    }
    if changed.is_none() {
        *appended = 0;
        return thane::files::replace(path, &[serde_json::to_vec(&header)?, lines].join(&b'\n'));
    }
    *appended += lines.len();
    let mut file = std::fs::File::options().append(true).open(path)?;
    file.write_all(&lines)?;
    file.sync_data()
}
