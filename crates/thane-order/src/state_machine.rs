//! A group's state machine, as driven by openraft. It applies committed entries to the [`Sequencer`], passes the
//! ordered messages to this member's topics layer, and manages snapshots.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use openraft::entry::EntryPayload;
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{AnyError, RaftLogReader as _, RaftSnapshotBuilder, StorageError, StorageIOError};
use thane::consistent::{Replica, Why};
use thane::sync::lock;
use thane::topics::authority::{Reply, Request};
use thane_wire::DecodeError;
use thane_wire::wire::{self, wire};

use crate::disk::{Content, Disk, Write};
use crate::forms::RaftForm;
use crate::group_state::{GroupState, take_commands};
use crate::log::Log;
use crate::member::Member;
use crate::restore::{Committed, Upload};
use crate::sequencer::{Outcome, Sequencer};
use crate::types::{DiskId, Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig};

pub(crate) const SNAPSHOT: &str = "snapshot";
/// A pause after each batch, which applies backpressure while other members are behind.
const BACK_PRESSURE: Duration = Duration::from_millis(5);
/// The delay before retrying a failed request to this member's topics layer.
const RETRY: Duration = Duration::from_millis(100);

/// The number of messages after which a long run of entries yields to gossip.
const MESSAGES_PER_TURN: usize = 1024;

/// An entry, and for each of its topics the number after the last message.
type Unpersisted = (LogId, Vec<(u64, u64)>);

/// The part of the state machine that the other tasks of the group read.
#[derive(Debug, Default)]
pub(crate) struct SharedState {
    pub(crate) sequencer: Mutex<Sequencer>,
    /// The consistent keys.
    pub(crate) replica: Replica,
    /// The backup that is being uploaded for a restore.
    upload: Mutex<Upload>,
    /// The last restore that was rejected, and the reason.
    refused_restore: Mutex<Option<(u64, Why)>>,
    /// Whether this voter is the leader. Only the leader gossips ordered messages.
    pub(crate) leads: AtomicBool,
    /// Entries whose messages this member's topics layer may not have persisted yet.
    unpersisted: Mutex<VecDeque<Unpersisted>>,
    /// The last entry up to which all messages are persisted.
    last_persisted: Mutex<Option<LogId>>,
}

impl SharedState {
    pub(crate) fn sequencer(&self) -> MutexGuard<'_, Sequencer> {
        lock(&self.sequencer)
    }

    pub(crate) fn upload(&self) -> MutexGuard<'_, Upload> {
        lock(&self.upload)
    }

    pub(crate) fn refusal_of_restore(&self, id: u64) -> Option<Why> {
        lock(&self.refused_restore).filter(|(refused, _)| *refused == id).map(|(_, why)| why)
    }

    /// Replaces the keys with a backup. Installing them wakes all watchers, and makes every member that follows this voter load a snapshot.
    fn restore_backup(&self, committed: Committed, entry: u64) {
        // Decoding takes long, so the sequencer must not stay locked.
        let (id, mut sequencer) = (committed.id, self.sequencer().clone());
        match self.replica.read(|keys| committed.restore(keys, &mut sequencer, entry)) {
            Ok(restored) => {
                *self.sequencer() = sequencer;
                self.replica.install(restored);
            }
            Err(why) => *lock(&self.refused_restore) = Some((id, why)),
        }
    }

    /// Replaces the state with the contents of a snapshot, and returns them.
    fn install(&self, state: &[u8]) -> Result<Arc<GroupState>, DecodeError> {
        let state = GroupState::decode(state)?;
        let GroupState { sequencer, keys, upload } = state.clone();
        (*self.sequencer(), *self.upload()) = (sequencer, upload);
        self.replica.install(keys);
        Ok(Arc::new(state))
    }

    /// Topics with messages that may not be persisted yet.
    pub(crate) fn unpersisted_topics(&self) -> Vec<u64> {
        let mut topics: Vec<u64> = lock(&self.unpersisted)
            .iter()
            .flat_map(|(_, ends)| ends.iter().map(|(topic, _)| *topic))
            .collect();
        topics.sort_unstable();
        topics.dedup();
        topics
    }

    /// Given the number up to which each topic is persisted, returns the last entry that is no longer needed.
    pub(crate) fn persisted_up_to(&self, persisted: &BTreeMap<u64, u64>) -> Option<LogId> {
        let mut unpersisted = lock(&self.unpersisted);
        let mut last = lock(&self.last_persisted);
        while let Some((log_id, ends)) = unpersisted.front()
            && ends.iter().all(|(topic, end)| persisted.get(topic).is_some_and(|persisted| persisted >= end))
        {
            *last = Some(*log_id);
            unpersisted.pop_front();
        }
        *last
    }
}

#[derive(Debug)]
pub(crate) struct StateMachine<M> {
    group: u32,
    member: M,
    disk: Disk,
    shared: Arc<SharedState>,
    log: Log,
    applied: Option<LogId>,
    members: StoredMembership,
    snapshot: SharedSnapshot,
    saving: Arc<SnapshotLock>,
}

/// The latest snapshot on disk.
type SharedSnapshot = Arc<Mutex<Option<(SnapshotMeta, Arc<GroupState>)>>>;
/// Serializes snapshot writes, so that an older snapshot never replaces a newer one on disk.
type SnapshotLock = tokio::sync::Mutex<()>;

/// A snapshot in its stored form.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoredSnapshot {
    pub(crate) meta: SnapshotMeta,
    /// The encoded [`GroupState`].
    pub(crate) state: Bytes,
}

wire! {
    struct StoredSnapshot { meta: RaftForm, state }
}

impl<M: Member> StateMachine<M> {
    /// Restores the latest snapshot from disk.
    pub(crate) fn open(
        group: u32,
        member: M,
        (disk, log): (Disk, Log),
        content: &Content,
        shared: Arc<SharedState>,
    ) -> Result<Self, DecodeError> {
        let (members, snapshot) = (StoredMembership::default(), Arc::default());
        let saving = Arc::default();
        let mut state_machine =
            Self { group, member, disk, shared, log, applied: None, members, snapshot, saving };
        if let Some(bytes) = content.state.get(&(group, SNAPSHOT.to_owned())) {
            let StoredSnapshot { meta, state } = wire::decode(bytes)?;
            state_machine.continue_from(meta, state_machine.shared.install(&state)?);
        }
        Ok(state_machine)
    }

    /// Records the snapshot that has just been installed.
    fn continue_from(&mut self, meta: SnapshotMeta, state: Arc<GroupState>) {
        self.applied = meta.last_log_id;
        self.log.saved(Ok(meta.last_log_id));
        self.members = meta.last_membership.clone();
        *lock(&self.snapshot) = Some((meta, state));
    }

    /// Passes the group's signing keys to this member's topics layer.
    pub(crate) async fn tell_keys(&self) {
        let keys = self.shared.sequencer().keys().to_vec();
        if !keys.is_empty() {
            self.tell(Request::Keys { group: self.group, keys }).await;
        }
    }

    /// Sends a request to this member's topics layer, and retries until it succeeds. Returns `None` if the member has
    /// stopped.
    async fn tell(&self, request: Request) -> Option<Reply> {
        loop {
            match self.member.tell_topics(request.clone()).await {
                Ok(reply) => return Some(reply),
                Err(None) => return None,
                Err(Some(problem)) => {
                    tracing::warn!(target: "thane::order", kind = "order_not_told", "cannot deliver committed messages to this member's topics: {problem}; retrying");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }
}

/// Writes a snapshot to disk, in the same transaction as `changes`.
async fn save(
    (disk, log): (&Disk, &Log),
    group: u32,
    snapshot: &StoredSnapshot,
    changes: impl IntoIterator<Item = Write>,
) -> Result<(), StorageError<DiskId>> {
    let write = Write::Set { group, name: SNAPSHOT, value: wire::encode(snapshot).into() };
    let saved = disk.write_and_wait([write].into_iter().chain(changes).collect()).await;
    log.saved(saved.clone().map(|()| snapshot.meta.last_log_id));
    saved.map_err(|problem| {
        StorageIOError::write_snapshot(Some(snapshot.meta.signature()), AnyError::error(problem)).into()
    })
}

fn unreadable(error: &DecodeError) -> StorageError<DiskId> {
    StorageIOError::read_snapshot(None, AnyError::new(error)).into()
}

impl<M: Member> RaftStateMachine<TypeConfig> for StateMachine<M> {
    type SnapshotBuilder = SnapshotBuilder<M>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError<DiskId>> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Vec<Outcome>>, StorageError<DiskId>>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let (mut outcomes, mut batches) = (Vec::new(), Vec::new());
        let known_keys = self.shared.sequencer().keys().len();
        let mut messages = 0;
        for entry in entries {
            if messages >= MESSAGES_PER_TURN {
                messages = 0;
                tokio::task::yield_now().await;
            }
            self.applied = Some(entry.log_id);
            let mut outcome = Vec::new();
            match &entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(members) => {
                    self.members = StoredMembership::new(Some(entry.log_id), members.clone());
                }
                EntryPayload::Normal(command) => {
                    let (done, mut new) =
                        self.shared.sequencer().apply(self.group, entry.log_id.index, command);
                    messages += new.iter().map(|batch| batch.payloads.len()).sum::<usize>();
                    self.shared.replica.apply(take_commands(&mut new));
                    let committed = self.shared.upload().apply(command);
                    if let Some(committed) = committed {
                        let shared = Arc::clone(&self.shared);
                        self.member
                            .offload(move || shared.restore_backup(committed, entry.log_id.index))
                            .await;
                    }
                    let ends = new
                        .iter()
                        .map(|batch| (batch.topic, batch.first + batch.payloads.len() as u64))
                        .collect();
                    lock(&self.shared.unpersisted).push_back((entry.log_id, ends));
                    outcome = done;
                    batches.extend(new);
                }
            }
            outcomes.push(outcome);
        }
        if self.shared.sequencer().keys().len() > known_keys {
            self.tell_keys().await;
        }
        if !batches.is_empty() {
            let spreads = self.shared.leads.load(Ordering::Relaxed);
            let reply = self.tell(Request::Release { batches, spreads }).await;
            if reply == Some(Reply::Crowded) {
                // This also delays publishers, which lets the other members catch up.
                tokio::time::sleep(BACK_PRESSURE).await;
            }
        }
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let (shared, snapshot) = (Arc::clone(&self.shared), Arc::clone(&self.snapshot));
        let saving = Arc::clone(&self.saving);
        SnapshotBuilder {
            group: self.group,
            member: self.member.clone(),
            disk: self.disk.clone(),
            log: self.log.clone(),
            shared,
            snapshot,
            saving,
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Bytes>, StorageError<DiskId>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        state: Box<Bytes>,
    ) -> Result<(), StorageError<DiskId>> {
        let saving = Arc::clone(&self.saving);
        let _one_at_a_time = saving.lock().await;
        // Use one transaction, so that the log and the snapshot are consistent after a crash.
        let replaced = meta.last_log_id.into_iter().flat_map(|id| self.log.purge_writes(id));
        let snapshot = StoredSnapshot { meta: meta.clone(), state: *state };
        save((&self.disk, &self.log), self.group, &snapshot, replaced).await?;
        let (StoredSnapshot { meta, state }, shared) = (snapshot, Arc::clone(&self.shared));
        let state = self.member.offload(move || shared.install(&state)).await;
        self.continue_from(meta, state.map_err(|error| unreadable(&error))?);
        lock(&self.shared.unpersisted).clear();
        self.tell_keys().await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError<DiskId>> {
        let snapshot = lock(&self.snapshot).clone();
        let encode =
            |(meta, state): (_, Arc<GroupState>)| Snapshot { meta, snapshot: Box::new(state.encode()) };
        Ok(self.member.offload(move || snapshot.map(encode)).await)
    }
}

/// Takes snapshots.
///
/// A snapshot ends at the last entry whose messages this member's topics layer has persisted, not at the last applied
/// entry. Later entries are reapplied after a restart, which passes their messages to the topics again.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder<M> {
    group: u32,
    member: M,
    disk: Disk,
    log: Log,
    shared: Arc<SharedState>,
    snapshot: SharedSnapshot,
    saving: Arc<SnapshotLock>,
}

impl<M: Member> RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder<M> {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError<DiskId>> {
        let saving = Arc::clone(&self.saving);
        let _one_at_a_time = saving.lock().await;
        let (meta, state) = lock(&self.snapshot).clone().unwrap_or_default();
        let from = meta.last_log_id.map_or(0, |log_id| log_id.index + 1);
        let until = lock(&self.shared.last_persisted).map_or(0, |log_id| log_id.index + 1);
        let entries = self.log.try_get_log_entries(from..until.max(from)).await?;
        let (group, shared) = (self.group, Arc::clone(&self.shared));
        let (snapshot, state) =
            self.member.offload(move || advance(group, (meta, state), &entries, &shared.replica)).await;
        save((&self.disk, &self.log), self.group, &snapshot, []).await?;
        let previous = lock(&self.snapshot).replace((snapshot.meta.clone(), state));
        self.member.offload(|| drop(previous)).await;
        Ok(Snapshot { meta: snapshot.meta, snapshot: Box::new(snapshot.state) })
    }
}

/// Applies entries to a snapshot. Returns the new snapshot in both forms.
fn advance(
    group: u32,
    (mut meta, mut state): (SnapshotMeta, Arc<GroupState>),
    entries: &[Entry],
    replica: &Replica,
) -> (StoredSnapshot, Arc<GroupState>) {
    let changed = Arc::make_mut(&mut state);
    for entry in entries {
        meta.last_log_id = Some(entry.log_id);
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => {
                meta.last_membership = StoredMembership::new(Some(entry.log_id), members.clone());
            }
            EntryPayload::Normal(command) => changed.apply(group, entry.log_id.index, command),
        }
    }
    // If the snapshot's keys match the replica's, share the values' memory.
    replica.read(|keys| {
        if keys.position() == changed.keys.position() {
            changed.keys.clone_from(keys);
        }
    });
    meta.snapshot_id = meta.last_log_id.map_or_else(String::new, |log_id| log_id.to_string());
    (StoredSnapshot { meta, state: state.encode() }, state)
}
