//! The Raft log of one group, stored on disk with a copy in memory. Snapshots keep it short.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use openraft::entry::EntryPayload;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogState, RaftLogReader, StorageError, StorageIOError, Vote};
use thane::consistent::RestoreStep;
use thane_wire::DecodeError;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::disk::{Content, Disk, Write};
use crate::forms::{decode, encode};
use crate::types::{DiskId, Entry, LogCommand, LogId, TypeConfig};

/// Maximum total size of the entries in one request to a follower. A single entry may exceed it.
const REQUEST_BYTES: usize = 512 << 10;
/// Maximum time that a purge waits for the snapshot to reach the disk.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const VOTE: &str = "vote";
pub(crate) const COMMITTED: &str = "decided";
pub(crate) const PURGED: &str = "purged";

#[derive(Debug)]
pub(crate) struct Log {
    group: u32,
    disk: Disk,
    cached: Arc<Mutex<CachedLog>>,
    /// The last entry covered by the snapshot on disk. Later entries must not be purged.
    saved: watch::Sender<Result<Option<LogId>, String>>,
}

#[derive(Debug, Default)]
struct CachedLog {
    entries: BTreeMap<u64, Entry>,
    /// The size of all entries.
    bytes: usize,
    vote: Option<Vote<DiskId>>,
    committed: Option<LogId>,
    purged: Option<LogId>,
}

impl Clone for Log {
    fn clone(&self) -> Self {
        Self {
            group: self.group,
            disk: self.disk.clone(),
            cached: Arc::clone(&self.cached),
            saved: self.saved.clone(),
        }
    }
}

fn size(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => {
            let own = match &**command {
                LogCommand::Decide { own, .. } => own.iter().map(|command| command.len() + 64).sum(),
                LogCommand::Restore { step: RestoreStep::Part { bytes, .. }, .. } => bytes.len(),
                _ => 0,
            };
            let proposals = command.proposals().iter();
            proposals.map(|proposal| proposal.bytes() + 64 * proposal.messages() + 64).sum::<usize>()
                + own
                + 64
        }
        _ => 64,
    }
}

impl Log {
    pub(crate) fn open(group: u32, disk: Disk, content: &Content) -> Result<Self, DecodeError> {
        let state = |name: &str| content.state.get(&(group, name.to_owned()));
        let log_id = |name| state(name).map_or(Ok(None), decode);
        let mut cached = CachedLog {
            vote: state(VOTE).map(decode).transpose()?,
            committed: log_id(COMMITTED)?,
            purged: log_id(PURGED)?,
            ..CachedLog::default()
        };
        for ((_, index), bytes) in content.log.range((group, 0)..(group + 1, 0)) {
            let entry = decode(bytes)?;
            cached.bytes += size(&entry);
            cached.entries.insert(*index, entry);
        }
        Ok(Self { group, disk, cached: Arc::new(Mutex::new(cached)), saved: watch::Sender::new(Ok(None)) })
    }

    fn cached(&self) -> MutexGuard<'_, CachedLog> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        let cached = self.cached();
        cached.entries.last_key_value().map(|(_, entry)| entry.log_id).or(cached.purged)
    }

    /// The first index of the longest suffix of the log that fits within this many entries and bytes.
    pub(crate) fn first_to_keep(&self, entries: usize, bytes: usize) -> u64 {
        let cached = self.cached();
        let mut room = bytes;
        let last = cached.entries.iter().rev().take(entries).take_while(|(_, entry)| {
            let fits = room >= size(entry);
            room = room.saturating_sub(size(entry));
            fits
        });
        last.last().or(cached.entries.last_key_value()).map_or(0, |(index, _)| *index)
    }

    /// The number of entries, and their total size in bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        let cached = self.cached();
        (cached.entries.len(), cached.bytes)
    }

    /// The first [`LOG_VERSION`](crate::types::LOG_VERSION) that can read all entries that are still in the log.
    pub(crate) fn version(&self) -> u32 {
        let version = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(command) => command.version(),
            _ => 0,
        };
        self.cached().entries.values().map(version).max().unwrap_or_default()
    }

    /// Reports that the snapshot up to this entry is on disk, or that the disk has failed.
    pub(crate) fn saved(&self, last: Result<Option<LogId>, String>) {
        _ = self.saved.send_replace(last);
    }

    /// The writes that purge all entries up to this one.
    pub(crate) fn purge_writes(&self, upto: LogId) -> [Write; 2] {
        let removed = Write::Remove { group: self.group, from: 0, until: upto.index + 1 };
        [removed, self.set(PURGED, encode(&Some(upto)))]
    }

    fn set(&self, name: &'static str, value: Bytes) -> Write {
        Write::Set { group: self.group, name, value }
    }
}

fn write_failed(problem: String) -> StorageError<DiskId> {
    StorageIOError::write_logs(AnyError::error(problem)).into()
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError<DiskId>> {
        Ok(self.cached().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError<DiskId>> {
        let (mut together, mut bytes) = (Vec::new(), 0);
        for (_, entry) in self.cached().entries.range(start..end) {
            bytes += size(entry);
            if !together.is_empty() && bytes > REQUEST_BYTES {
                break;
            }
            together.push(entry.clone());
        }
        Ok(together)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError<DiskId>> {
        let cached = self.cached();
        let last = cached.entries.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState { last_purged_log_id: cached.purged, last_log_id: last.or(cached.purged) })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<DiskId>) -> Result<(), StorageError<DiskId>> {
        let written = self.set(VOTE, encode(vote));
        self.disk.write_and_wait(vec![written]).await.map_err(write_failed)?;
        self.cached().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<DiskId>>, StorageError<DiskId>> {
        Ok(self.cached().vote)
    }

    /// Does not flush: the value is written with the next entries, and a leader resends it anyway.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError<DiskId>> {
        self.cached().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError<DiskId>> {
        Ok(self.cached().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        flushed: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError<DiskId>>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut writes = Vec::new();
        {
            let mut cached = self.cached();
            for entry in entries {
                let index = entry.log_id.index;
                writes.push(Write::Entry { group: self.group, index, entry: encode(&entry) });
                cached.bytes += size(&entry);
                cached.entries.insert(index, entry);
            }
            writes.push(self.set(COMMITTED, encode(&cached.committed)));
        }
        let written = self.disk.write(writes);
        tokio::spawn(async move {
            let result = written.await.unwrap_or_else(|_ended| Err("the disk writer has stopped".to_owned()));
            flushed.log_io_completed(result.map_err(io::Error::other));
        });
        Ok(())
    }

    async fn truncate(&mut self, since: LogId) -> Result<(), StorageError<DiskId>> {
        {
            let mut cached = self.cached();
            let gone = cached.entries.split_off(&since.index);
            cached.bytes -= gone.values().map(size).sum::<usize>();
        }
        let removed = Write::Remove { group: self.group, from: since.index, until: u64::MAX };
        self.disk.write_and_wait(vec![removed]).await.map_err(write_failed)
    }

    /// Waits for the snapshot first, which openraft does not do. If a crash left neither the entries nor the snapshot,
    /// the voter could not restart.
    async fn purge(&mut self, upto: LogId) -> Result<(), StorageError<DiskId>> {
        let mut saved = self.saved.subscribe();
        let is_known = |state: &Result<Option<LogId>, String>| {
            state.as_ref().map_or(true, |saved| saved.is_some_and(|id| id.index >= upto.index))
        };
        let is_saved = match timeout(SNAPSHOT_TIMEOUT, saved.wait_for(is_known)).await {
            Ok(Ok(saved)) => saved.clone().map(drop),
            Ok(Err(_)) | Err(_) => Err("the snapshot that replaces the log was not saved".to_owned()),
        };
        is_saved.map_err(write_failed)?;
        {
            let mut cached = self.cached();
            let kept = cached.entries.split_off(&(upto.index + 1));
            let gone = std::mem::replace(&mut cached.entries, kept);
            cached.bytes -= gone.values().map(size).sum::<usize>();
            cached.purged = Some(upto);
        }
        self.disk.write_and_wait(self.purge_writes(upto).into()).await.map_err(write_failed)
    }
}
