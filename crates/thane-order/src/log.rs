//! The Raft log of one group, stored on disk with a copy in memory. Snapshots keep it short.
//!
//! Appends and purges do not wait for the disk. A leader therefore replicates an entry while it
//! syncs it (section 10.2.1 of Ongaro's dissertation), and can commit it with its followers alone.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use openraft::entry::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogIdOptionExt as _, LogState, RaftLogReader};
use thane::sync::lock;
use thane::topics::authority::WriteMark;
use thane::topics::cluster_log::Cover;
use thane_wire::DecodeError;
use tokio::sync::{oneshot, watch};

use crate::client_writes::{count_uncovered, is_write};
use crate::disk::{Content, Disk, Write};
use crate::forms::{decode, encode};
use crate::types::{DiskId, Entry, LogCommand, LogId, TypeConfig, Vote, entry_size};

/// Maximum total size of the entries in one request to a follower. A single entry may exceed it.
const REQUEST_BYTES: usize = 512 << 10;

pub(crate) const VOTE: &str = "vote";
pub(crate) const COMMITTED: &str = "decided";
pub(crate) const PURGED: &str = "purged";

#[derive(Debug, Clone)]
pub(crate) struct Log {
    group: u32,
    disk: Disk,
    cached: Arc<Mutex<CachedLog>>,
    /// The number of appends that are not on disk yet.
    unsynced: watch::Sender<usize>,
    /// The last entry that this process has synced, unless the log was truncated since.
    last_synced: Arc<Mutex<Option<LogId>>>,
    committed: watch::Sender<Option<LogId>>,
    own: DiskId,
    /// A planted bug: entries are reported as flushed before they are.
    pub(crate) reports_early: bool,
}

#[derive(Debug, Default)]
struct CachedLog {
    entries: BTreeMap<u64, Entry>,
    /// The size of all entries.
    bytes: usize,
    vote: Option<Vote>,
    purged: Option<LogId>,
    /// The last index whose purge must not wait for a follower.
    to_purge: Option<u64>,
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
    /// The entries with clients' writes, newest first.
    fn writes(&self) -> impl Iterator<Item = LogId> {
        let writes = self.entries.values().rev().filter(|entry| is_write(entry));
        writes.map(|entry| entry.log_id)
    }

    /// Whether the snapshot may have replaced this entry. It does not list its entries.
    fn may_have_purged(&self, term: u64, index: u64) -> bool {
        self.purged
            .is_some_and(|purged| index <= purged.index && term <= purged.leader_id.term)
    }

    fn check_alarm(&mut self) {
        let is_due =
            |alarm: &mut SizeAlarm| self.entries.len() > alarm.entries || self.bytes > alarm.bytes;
        if let Some(alarm) = self.alarm.take_if(is_due) {
            // The task may have stopped.
            _ = alarm.wake.send(());
        }
    }
}

impl Log {
    pub(crate) fn open(
        group: u32,
        own: DiskId,
        disk: Disk,
        content: &Content,
    ) -> Result<Self, DecodeError> {
        let mut cached = CachedLog {
            vote: content
                .get(group, VOTE)
                .map(decode)
                .transpose()?
                .map(|vote| stored(vote, own)),
            purged: content.log_id(group, PURGED)?,
            ..CachedLog::default()
        };
        for ((_, index), bytes) in content.entries(group) {
            let entry = decode(bytes)?;
            cached.bytes += entry_size(&entry);
            cached.entries.insert(*index, entry);
        }
        Ok(Self {
            group,
            disk,
            cached: Arc::new(Mutex::new(cached)),
            unsynced: watch::Sender::new(0),
            committed: watch::Sender::new(content.log_id(group, COMMITTED)?),
            own,
            last_synced: Arc::default(),
            reports_early: false,
        })
    }

    /// Waits until all entries are on disk, or have failed.
    pub(crate) async fn synced(&self) {
        _ = self
            .unsynced
            .subscribe()
            .wait_for(|appends| *appends == 0)
            .await;
    }

    /// Waits until the log has more than this many entries or bytes. Only one task may wait at a
    /// time.
    pub(crate) async fn exceeds(&self, entries: usize, bytes: usize) {
        let (wake, woken) = oneshot::channel();
        {
            let mut cached = self.cached();
            cached.alarm = Some(SizeAlarm {
                entries,
                bytes,
                wake,
            });
            cached.check_alarm();
        }
        _ = woken.await;
    }

    /// Waits until the leader has appended an entry after this one.
    pub(crate) async fn grows_past(&self, last: Option<LogId>) {
        _ = self
            .unsynced
            .subscribe()
            .wait_for(|_| self.last() > last)
            .await;
    }

    /// Waits until this entry is committed in the term of its leader. A later leader may commit a
    /// different entry instead.
    pub(crate) async fn commits(&self, entry: LogId) {
        let includes = |committed: LogId| {
            committed.leader_id == entry.leader_id && committed.index >= entry.index
        };
        _ = self
            .committed
            .subscribe()
            .wait_for(|committed| committed.is_some_and(includes))
            .await;
    }

    /// Waits until an entry after this one is committed.
    pub(crate) async fn commits_past(&self, entry: Option<LogId>) {
        let mut committed = self.committed.subscribe();
        _ = committed.wait_for(|committed| *committed > entry).await;
    }

    pub(crate) fn last_synced(&self) -> Option<LogId> {
        *lock(&self.last_synced)
    }

    /// The last entry that this voter knows to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        *self.committed.borrow()
    }

    /// Whether a log that has this entry cannot also have the entries that this voter knows to be
    /// committed.
    pub(crate) fn contradicts(&self, theirs: LogId) -> bool {
        let Some(committed) = self.committed() else {
            return false;
        };
        if theirs.index > committed.index {
            return theirs.leader_id < committed.leader_id;
        }
        let cached = self.cached();
        let ours = cached.entries.get(&theirs.index).map(|entry| entry.log_id);
        let ours = ours.or(cached.purged.filter(|purged| purged.index == theirs.index));
        ours.map_or(theirs > committed, |ours| ours != theirs)
    }

    /// Whether the leader that wrote this entry has also written one of this log's.
    pub(crate) fn has_leader_of(&self, theirs: LogId) -> bool {
        let cached = self.cached();
        let ours = cached.entries.values().map(|entry| entry.log_id);
        (cached.purged.into_iter().chain(ours)).any(|ours| ours.leader_id == theirs.leader_id)
    }

    /// The number of entries with clients' writes that a recovery with this cover lacks.
    pub(crate) fn count_uncovered(&self, cover: &Cover) -> u64 {
        let cached = self.cached();
        count_uncovered(cover, self.group, cached.writes(), cached.purged)
    }

    pub(crate) fn has_write(&self, WriteMark { term, index, .. }: WriteMark) -> bool {
        let cached = self.cached();
        match cached.entries.get(&index) {
            // Reverted voters may use a term again, and start it with other entries.
            Some(entry) => entry.log_id.leader_id.term == term && is_write(entry),
            None => cached.may_have_purged(term, index),
        }
    }

    pub(crate) fn has_entry(&self, id: LogId) -> bool {
        let cached = self.cached();
        match cached.entries.get(&id.index) {
            Some(entry) => entry.log_id == id,
            None => cached.may_have_purged(id.leader_id.term, id.index),
        }
    }

    /// The last entry with a client's write, up to the entry `until` if there is one.
    pub(crate) fn last_write(&self, until: Option<LogId>) -> Option<LogId> {
        let is_in_range = |write: &LogId| until.is_none_or(|until| *write <= until);
        self.cached().writes().find(is_in_range)
    }

    /// The last entry that a later leader could not simply add again: a client's write, a change of the
    /// voters, or a signing key.
    pub(crate) fn last_lasting(&self) -> Option<LogId> {
        let is_lasting = |entry: &&Entry| match &entry.payload {
            EntryPayload::Blank => false,
            EntryPayload::Membership(_) => true,
            EntryPayload::Normal(command) => {
                is_write(entry) || matches!(**command, LogCommand::Key { .. })
            }
        };
        let cached = self.cached();
        let last = cached.entries.values().rfind(is_lasting);
        last.map(|entry| entry.log_id).or(cached.purged)
    }

    /// The writes that remove all entries after this one, even if they were committed.
    pub(crate) fn undo_writes(&self, last: LogId) -> [Write; 2] {
        let removed = Write::Remove {
            group: self.group,
            from: last.index + 1,
            until: u64::MAX,
        };
        let committed = self.committed().min(Some(last));
        [removed, self.set(COMMITTED, encode(&committed))]
    }

    fn cached(&self) -> MutexGuard<'_, CachedLog> {
        lock(&self.cached)
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        let cached = self.cached();
        cached
            .entries
            .last_key_value()
            .map(|(_, entry)| entry.log_id)
            .or(cached.purged)
    }

    /// The first index of the longest suffix of the log that fits within this many entries and
    /// bytes.
    pub(crate) fn first_to_keep(&self, entries: usize, bytes: usize) -> u64 {
        let cached = self.cached();
        let mut room = bytes;
        let last = cached
            .entries
            .iter()
            .rev()
            .take(entries)
            .take_while(|(_, entry)| {
                let fits = room >= entry_size(entry);
                room = room.saturating_sub(entry_size(entry));
                fits
            });
        last.last()
            .or(cached.entries.last_key_value())
            .map_or(0, |(index, _)| *index)
    }

    /// Stops the replication of the entries up to this index, which Raft has been asked to purge.
    pub(crate) fn force_purge(&self, index: u64) {
        let mut cached = self.cached();
        cached.to_purge = cached.to_purge.max(Some(index));
    }

    /// Whether a follower whose log ends with this entry needs entries that are to be purged.
    pub(crate) fn is_purging_after(&self, last: Option<LogId>) -> bool {
        last.map(|last| last.index) < self.cached().to_purge
    }

    /// The number of entries, and their total size in bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        let cached = self.cached();
        (cached.entries.len(), cached.bytes)
    }

    /// The first [`LOG_VERSION`](crate::types::LOG_VERSION) that can read all entries that are
    /// still in the log.
    pub(crate) fn version(&self) -> u32 {
        self.cached()
            .entries
            .values()
            .map(|entry| match &entry.payload {
                EntryPayload::Normal(command) => command.version(),
                _ => 0,
            })
            .max()
            .unwrap_or_default()
    }

    /// The writes that purge all entries up to this one.
    pub(crate) fn purge_writes(&self, upto: LogId) -> [Write; 2] {
        let removed = Write::Remove {
            group: self.group,
            from: 0,
            until: upto.index + 1,
        };
        [removed, self.set(PURGED, encode(&Some(upto)))]
    }

    fn set(&self, name: &'static str, value: Bytes) -> Write {
        Write::Set {
            group: self.group,
            name,
            value,
        }
    }
}

/// Returns a vote as it is stored: this voter is never recorded as elected. Followers may have an
/// entry that their leader loses in a crash. An earlier release would resume its term after a
/// restart, and give a different entry the same ID.
fn stored(vote: Vote, own: DiskId) -> Vote {
    Vote {
        committed: vote.committed && vote.leader_id.node_id != own,
        ..vote
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        Ok(self
            .cached()
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.cached().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut together = Vec::new();
        let mut bytes = 0;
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

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let cached = self.cached();
        let last = cached
            .entries
            .last_key_value()
            .map(|(_, entry)| entry.log_id);
        Ok(LogState {
            last_purged_log_id: cached.purged,
            last_log_id: last.or(cached.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let row = stored(*vote, self.own);
        let is_new = self.cached().vote.map(|vote| stored(vote, self.own)) != Some(row);
        if is_new {
            self.disk
                .write_and_wait(vec![self.set(VOTE, encode(&row))])
                .await
                .map_err(io::Error::other)?;
        }
        self.cached().vote = Some(*vote);
        Ok(())
    }

    /// Does not flush: the value is written with the next entries, and a leader resends it anyway.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.committed.send_replace(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.committed())
    }

    async fn append<I>(&mut self, entries: I, mut flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut writes = Vec::new();
        let mut cached = self.cached();
        for entry in entries {
            let index = entry.log_id.index;
            writes.push(Write::Entry {
                group: self.group,
                index,
                entry: encode(&entry),
            });
            cached.bytes += entry_size(&entry);
            cached.entries.insert(index, entry);
        }
        cached.check_alarm();
        drop(cached);
        writes.push(self.set(COMMITTED, encode(&self.committed())));
        if self.reports_early {
            std::mem::replace(&mut flushed, IOFlushed::noop()).io_completed(Ok(()));
        }

        let unsynced = self.unsynced.clone();
        unsynced.send_modify(|appends| *appends += 1);
        let last = self.last();
        let last_synced = Arc::clone(&self.last_synced);
        self.disk.write(writes, move |result| {
            if result.is_ok() {
                *lock(&last_synced) = last;
            }
            flushed.io_completed(result.map_err(io::Error::other));
            unsynced.send_modify(|appends| *appends -= 1);
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.next_index();
        {
            let mut cached = self.cached();
            let gone = cached.entries.split_off(&from);
            cached.bytes -= gone.values().map(entry_size).sum::<usize>();
        }
        let removed = Write::Remove {
            group: self.group,
            from,
            until: u64::MAX,
        };
        let result = self.disk.write_and_wait(vec![removed]).await;
        *lock(&self.last_synced) = None;
        result.map_err(io::Error::other)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let mut cached = self.cached();
        let kept = cached.entries.split_off(&(upto.index + 1));
        let gone = std::mem::replace(&mut cached.entries, kept);
        cached.bytes -= gone.values().map(entry_size).sum::<usize>();
        cached.purged = Some(upto);
        drop(cached);
        // Raft does not report that an installed snapshot has committed its entries.
        self.committed
            .send_modify(|committed| *committed = Some(upto).max(*committed));
        // If this fails, so does the next append.
        self.disk.write(self.purge_writes(upto).into(), drop);
        Ok(())
    }
}
