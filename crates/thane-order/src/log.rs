//! The Raft log of one group, stored on disk with a copy in memory. Snapshots keep it short.
//!
//! A leader replicates an entry while it syncs it (section 10.2.1 of Ongaro's dissertation). Openraft 0.9 replicates only
//! what has been reported as flushed, so the log reports such an entry early. Three rules keep that safe:
//!
//! * The network withholds a follower's response until the entry is [synced](Log::synced) here, and a leader that is a
//!   quorum by itself reports nothing early. Every committed entry is thus durable on a majority.
//! * Followers may have an entry that the leader loses in a crash. If the leader resumed its term, it would give a
//!   different entry the same ID. Its own vote is therefore stored as that of a candidate, which has to win a new election.
//! * No further entry or vote is written until the sync has succeeded.
//!
//! A follower reports entries early too, because openraft would otherwise apply no committed entry during a sync. It
//! responds to the leader only once they are synced.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use openraft::entry::EntryPayload;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogState, RaftLogReader, StorageError, StorageIOError, Vote};
use thane::sync::lock;
use thane_wire::DecodeError;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::disk::{Content, Disk, Write};
use crate::disk_error::DiskError;
use crate::forms::{decode, encode};
use crate::types::{DiskId, Entry, LogId, TypeConfig, entry_size};

/// Maximum total size of the entries in one request to a follower. A single entry may exceed it.
const REQUEST_BYTES: usize = 512 << 10;
/// Maximum time that a purge waits for the snapshot to reach the disk.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const VOTE: &str = "vote";
pub(crate) const COMMITTED: &str = "decided";
pub(crate) const PURGED: &str = "purged";

#[derive(Debug, Clone)]
pub(crate) struct Log {
    group: u32,
    disk: Disk,
    cached: Arc<Mutex<CachedLog>>,
    /// The last entry covered by the snapshot on disk. Later entries must not be purged.
    saved: watch::Sender<Result<Option<LogId>, DiskError>>,
    /// The index of the first entry that was reported as flushed, but is still being synced.
    unsynced: watch::Sender<Result<Option<u64>, DiskError>>,
    /// Set if that sync has failed. Unlike `unsynced`, it does not wake its watchers for every entry.
    failure: watch::Sender<Option<DiskError>>,
    committed: watch::Sender<Option<LogId>>,
    /// This voter, unless a planted bug lets it resume its term.
    own: Option<DiskId>,
}

#[derive(Debug, Default)]
struct CachedLog {
    entries: BTreeMap<u64, Entry>,
    /// The size of all entries.
    bytes: usize,
    vote: Option<Vote<DiskId>>,
    purged: Option<LogId>,
    /// The last appended entry that began a term or changed the voters.
    last_change: Option<LogId>,
    /// The vote with which this voter leads, while it may report its entries as flushed early.
    overlapping: Option<Vote<DiskId>>,
    alarm: Option<SizeAlarm>,
}

/// Wakes a task once the log has more than this many entries or bytes.
#[derive(Debug)]
struct SizeAlarm {
    entries: usize,
    bytes: usize,
    wake: oneshot::Sender<()>,
}

impl CachedLog {
    fn check_alarm(&mut self) {
        let is_due = |alarm: &mut SizeAlarm| self.entries.len() > alarm.entries || self.bytes > alarm.bytes;
        if let Some(alarm) = self.alarm.take_if(is_due) {
            // The task may have stopped.
            _ = alarm.wake.send(());
        }
    }
}

impl Log {
    pub(crate) fn open(
        group: u32,
        own: Option<DiskId>,
        disk: Disk,
        content: &Content,
    ) -> Result<Self, DecodeError> {
        let state = |name: &str| content.state.get(&(group, name.to_owned()));
        let log_id = |name| state(name).map_or(Ok(None), decode);
        let mut cached = CachedLog {
            vote: state(VOTE).map(decode).transpose()?.map(|vote| stored(vote, own)),
            purged: log_id(PURGED)?,
            ..CachedLog::default()
        };
        for ((_, index), bytes) in content.log.range((group, 0)..(group + 1, 0)) {
            let entry = decode(bytes)?;
            cached.bytes += entry_size(&entry);
            cached.entries.insert(*index, entry);
        }
        let (saved, unsynced) = (watch::Sender::new(Ok(None)), watch::Sender::new(Ok(None)));
        let committed = watch::Sender::new(log_id(COMMITTED)?);
        let (cached, failure) = (Arc::new(Mutex::new(cached)), watch::Sender::default());
        Ok(Self { group, disk, cached, saved, unsynced, failure, committed, own })
    }

    /// Lets the leader with this vote replicate while it syncs, until the voters change. Its voters as of `applied` must
    /// include others.
    pub(crate) fn overlap(&self, vote: Vote<DiskId>, applied: Option<LogId>) {
        let mut cached = self.cached();
        cached.overlapping = (applied >= cached.last_change).then_some(vote);
    }

    /// Waits until all entries up to this index that were reported as flushed really are.
    pub(crate) async fn synced(&self, index: u64) -> Result<(), DiskError> {
        let mut unsynced = self.unsynced.subscribe();
        let state = unsynced.wait_for(|state| !matches!(state, Ok(Some(first)) if *first <= index)).await;
        state.map_or(Err(DiskError::Stopped), |state| state.clone().map(drop))
    }

    /// Waits until a sync has failed that Raft does not know about.
    pub(crate) async fn failure(&self) -> DiskError {
        let mut failure = self.failure.subscribe();
        let failure = failure.wait_for(Option::is_some).await;
        failure.ok().and_then(|failure| failure.clone()).unwrap_or(DiskError::Stopped)
    }

    /// Waits until the log has more than this many entries or bytes. Only one task may wait at a time.
    pub(crate) async fn exceeds(&self, entries: usize, bytes: usize) {
        let (wake, woken) = oneshot::channel();
        {
            let mut cached = self.cached();
            cached.alarm = Some(SizeAlarm { entries, bytes, wake });
            cached.check_alarm();
        }
        _ = woken.await;
    }

    /// Waits until the leader has appended an entry after this one.
    pub(crate) async fn grows_past(&self, last: Option<LogId>) {
        _ = self.unsynced.subscribe().wait_for(|_| self.last() > last).await;
    }

    /// Waits until this entry is committed in the term of its leader. A later leader may commit a different entry instead.
    pub(crate) async fn commits(&self, entry: LogId) {
        let includes =
            |committed: LogId| committed.leader_id == entry.leader_id && committed.index >= entry.index;
        _ = self.committed.subscribe().wait_for(|committed| committed.is_some_and(includes)).await;
    }

    /// How long the disk has been busy with its current write.
    pub(crate) fn busy_for(&self) -> Duration {
        self.disk.busy_for()
    }

    fn cached(&self) -> MutexGuard<'_, CachedLog> {
        lock(&self.cached)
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
            let fits = room >= entry_size(entry);
            room = room.saturating_sub(entry_size(entry));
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
    pub(crate) fn saved(&self, last: Result<Option<LogId>, DiskError>) {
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

/// Returns a vote as it is stored: this voter is never recorded as elected.
fn stored(vote: Vote<DiskId>, own: Option<DiskId>) -> Vote<DiskId> {
    Vote { committed: vote.committed && Some(vote.leader_id.node_id) != own, ..vote }
}

fn write_failed(problem: impl ToString) -> StorageError<DiskId> {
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
            bytes += entry_size(entry);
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
        self.synced(u64::MAX).await.map_err(write_failed)?;
        let written = self.set(VOTE, encode(&stored(*vote, self.own)));
        self.disk.write_and_wait(vec![written]).await.map_err(write_failed)?;
        self.cached().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<DiskId>>, StorageError<DiskId>> {
        Ok(self.cached().vote)
    }

    /// Does not flush: the value is written with the next entries, and a leader resends it anyway.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError<DiskId>> {
        self.committed.send_replace(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError<DiskId>> {
        Ok(*self.committed.borrow())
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
        self.synced(u64::MAX).await.map_err(write_failed)?;
        let (mut writes, mut first) = (Vec::new(), None);
        let overlaps = {
            let mut cached = self.cached();
            for entry in entries {
                if !matches!(entry.payload, EntryPayload::Normal(_)) {
                    (cached.last_change, cached.overlapping) = (Some(entry.log_id), None);
                }
                let index = entry.log_id.index;
                first.get_or_insert(index);
                writes.push(Write::Entry { group: self.group, index, entry: encode(&entry) });
                cached.bytes += entry_size(&entry);
                cached.entries.insert(index, entry);
            }
            cached.check_alarm();
            writes.push(self.set(COMMITTED, encode(&*self.committed.borrow())));
            let follows = |vote: Vote<DiskId>| {
                vote.committed && self.own.is_some_and(|own| own != vote.leader_id.node_id)
            };
            cached.vote.is_some_and(|vote| follows(vote) || Some(vote) == cached.overlapping)
        };
        let written = self.disk.write(writes);
        let written = async { written.await.unwrap_or(Err(DiskError::Stopped)) };
        if overlaps {
            let (unsynced, failure) = (self.unsynced.clone(), self.failure.clone());
            _ = unsynced.send_replace(Ok(first));
            flushed.log_io_completed(Ok(()));
            tokio::spawn(Box::pin(async move {
                let written =
                    written.await.inspect_err(|error| _ = failure.send_replace(Some(error.clone())));
                _ = unsynced.send_replace(written.map(|()| None));
            }));
        } else {
            // Openraft does nothing else until the entries are flushed.
            flushed.log_io_completed(written.await.map_err(io::Error::other));
        }
        Ok(())
    }

    async fn truncate(&mut self, since: LogId) -> Result<(), StorageError<DiskId>> {
        self.synced(u64::MAX).await.map_err(write_failed)?;
        {
            let mut cached = self.cached();
            let gone = cached.entries.split_off(&since.index);
            cached.bytes -= gone.values().map(entry_size).sum::<usize>();
        }
        let removed = Write::Remove { group: self.group, from: since.index, until: u64::MAX };
        self.disk.write_and_wait(vec![removed]).await.map_err(write_failed)
    }

    /// Waits for the snapshot first, which openraft does not do. If a crash left neither the entries nor the snapshot,
    /// the voter could not restart.
    async fn purge(&mut self, upto: LogId) -> Result<(), StorageError<DiskId>> {
        let mut saved = self.saved.subscribe();
        let is_known = |state: &Result<Option<LogId>, DiskError>| {
            state.as_ref().map_or(true, |saved| saved.is_some_and(|id| id.index >= upto.index))
        };
        match timeout(SNAPSHOT_TIMEOUT, saved.wait_for(is_known)).await {
            Ok(Ok(saved)) => _ = saved.as_ref().map_err(write_failed)?,
            Ok(Err(_)) | Err(_) => {
                return Err(write_failed("the snapshot that replaces the log was not saved"));
            }
        }
        {
            let mut cached = self.cached();
            let kept = cached.entries.split_off(&(upto.index + 1));
            let gone = std::mem::replace(&mut cached.entries, kept);
            cached.bytes -= gone.values().map(entry_size).sum::<usize>();
            cached.purged = Some(upto);
        }
        self.disk.write_and_wait(self.purge_writes(upto).into()).await.map_err(write_failed)
    }
}
