//! The ledger in memory, and the task that keeps its file up to date.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::blocking::spawn_blocking;
use thane::sync::lock;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::file;
use super::ledger::{Ledger, Record};

/// Maximum number of records that wait for a slow disk. Beyond it, the next write replaces the file.
const UNWRITTEN_MAX: usize = 8192;
/// The file is replaced once it has grown by this much and has also doubled, which keeps the cost
/// per record constant.
const GROWTH_BYTES_MIN: usize = 256 << 10;
/// Maximum time that a handler or a stop waits for a write. A disk that takes longer counts as
/// failed until it responds, so that it delays only one run.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between attempts to write to a failing disk.
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Store {
    path: PathBuf,
    state: Mutex<State>,
    changed: Notify,
    disk: watch::Sender<Disk>,
}

#[derive(Debug)]
struct State {
    ledger: Ledger,
    /// The records to append, or `None` if the next write must replace the file.
    unwritten: Option<Vec<Record>>,
    /// The number of changes so far.
    changes: u64,
}

#[derive(Debug, Default)]
struct Disk {
    /// The number of changes that are durable.
    changes: u64,
    has_failed: bool,
}

impl Store {
    /// Writes nothing before the first change.
    pub(super) fn new(path: PathBuf, ledger: Ledger) -> Self {
        Self {
            path,
            state: Mutex::new(State {
                ledger,
                // The old file may end in half a line.
                unwritten: None,
                changes: 0,
            }),
            changed: Notify::new(),
            disk: watch::Sender::default(),
        }
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Ledger) -> T) -> T {
        read(&lock(&self.state).ledger)
    }

    /// Applies a record, and starts to write it. Does not block.
    pub(super) fn record(&self, record: Record) {
        let mut state = lock(&self.state);
        state.unwritten.take_if(|it| it.len() >= UNWRITTEN_MAX);
        if let Some(unwritten) = &mut state.unwritten {
            unwritten.push(record.clone());
        }
        state.ledger.apply(record);
        state.changes += 1;
        self.changed.notify_one();
    }

    /// Makes the next write replace the file.
    pub(super) fn compact(&self) {
        let mut state = lock(&self.state);
        state.unwritten = None;
        state.changes += 1;
        self.changed.notify_one();
    }

    pub(super) fn has_failed(&self) -> bool {
        self.disk.borrow().has_failed
    }

    /// Waits until the records so far are durable. Returns false if the disk has failed.
    pub(super) async fn sync(&self) -> bool {
        let changes = lock(&self.state).changes;
        let mut disk = self.disk.subscribe();
        let written = disk.wait_for(|disk| disk.has_failed || disk.changes >= changes);
        if timeout(WRITE_TIMEOUT, written).await.is_err() {
            self.fail(&io::ErrorKind::TimedOut.into());
        }
        !self.has_failed()
    }

    /// Writes each change. All changes that occur during one write share the next.
    pub(super) async fn keep_writing(self: Arc<Self>) {
        let (mut compacted, mut appended) = (0, 0);
        loop {
            self.changed.notified().await;
            let may_append = compacted > 0 && appended < compacted.max(GROWTH_BYTES_MIN);
            let (records, appends, changes) = {
                let mut state = lock(&self.state);
                if state.changes == self.disk.borrow().changes {
                    continue;
                }
                match state.unwritten.replace(Vec::new()).filter(|_| may_append) {
                    Some(records) => (records, true, state.changes),
                    None => (state.ledger.records(), false, state.changes),
                }
            };
            let write = if appends { file::append } else { file::replace };
            let path = self.path.clone();
            let Ok(written) = spawn_blocking(move || write(&path, &records)).await else {
                return;
            };
            match written {
                Ok(bytes) if appends => appended += bytes,
                Ok(bytes) => (compacted, appended) = (bytes, 0),
                Err(error) => {
                    self.compact();
                    self.fail(&error);
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            self.succeed(changes);
        }
    }

    fn succeed(&self, changes: u64) {
        let before = self.disk.send_replace(Disk {
            changes,
            has_failed: false,
        });
        if before.has_failed {
            info!(target: "agent", kind = "handlers_recovered", "{} can be written again", self.path.display());
        }
    }

    fn fail(&self, error: &io::Error) {
        let is_new = self
            .disk
            .send_if_modified(|disk| !std::mem::replace(&mut disk.has_failed, true));
        if is_new {
            warn!(
                target: "agent",
                kind = "handlers_error",
                "cannot write {}: {error}; handlers keep running, but a restart would lose or \
                 repeat their events until a write succeeds",
                self.path.display()
            );
        }
    }
}
