//! A group's state machine, as driven by openraft. It applies committed entries to the [`Sequencer`], passes the
//! ordered messages to this member's topics layer, and manages snapshots.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use openraft::entry::EntryPayload;
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{AnyError, RaftSnapshotBuilder, StorageError, StorageIOError};
use thane::consistent::{Replica, Why};
use thane::sync::lock;
use thane::topics::authority::{Reply, Request};
use thane_wire::DecodeError;
use thane_wire::wire::{self, Form as _, wire};

use crate::disk::{Content, Disk, Write};
use crate::forms::{RaftForm, wrap};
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

/// A copy of the state at one entry. It shares the memory of the values with the live state.
type Capture = (SnapshotMeta, Arc<GroupState>);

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
    /// The last applied entry and membership. The lock is held while the state changes.
    applied: tokio::sync::Mutex<SnapshotMeta>,
    /// The state that the next snapshot will save.
    next_snapshot: Mutex<Option<Capture>>,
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

    /// Records the number up to which each topic is persisted.
    pub(crate) fn set_persisted(&self, persisted: &BTreeMap<u64, u64>) {
        let mut unpersisted = lock(&self.unpersisted);
        while let Some((_, ends)) = unpersisted.front()
            && ends.iter().all(|(topic, end)| persisted.get(topic).is_some_and(|persisted| persisted >= end))
        {
            unpersisted.pop_front();
        }
    }

    /// Copies the state for the next snapshot, unless an earlier copy is still waiting. Returns whether it can be saved.
    pub(crate) async fn prepare_snapshot(self: &Arc<Self>, member: &impl Member) -> bool {
        if lock(&self.next_snapshot).is_none() {
            let (applied, shared) = (self.applied.lock().await, Arc::clone(self));
            let keys = member.offload(move || shared.replica.read(Clone::clone)).await;
            let state =
                GroupState { keys, sequencer: self.sequencer().clone(), upload: self.upload().clone() };
            let snapshot_id = applied.last_log_id.map_or_else(String::new, |log_id| log_id.to_string());
            *lock(&self.next_snapshot) =
                Some((SnapshotMeta { snapshot_id, ..applied.clone() }, Arc::new(state)));
        }
        lock(&self.next_snapshot).as_ref().is_some_and(|capture| self.can_save(capture))
    }

    /// Whether the topics layer has persisted the messages of all entries in this copy. Until then, a restart has to
    /// apply those entries again.
    fn can_save(&self, (meta, _): &Capture) -> bool {
        lock(&self.unpersisted).front().is_none_or(|(first, _)| Some(*first) > meta.last_log_id)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct StateMachine<M> {
    group: u32,
    member: M,
    disk: Disk,
    pub(crate) shared: Arc<SharedState>,
    log: Log,
    snapshot: SharedSnapshot,
    saving: Arc<SnapshotLock>,
}

/// The latest snapshot on disk.
type SharedSnapshot = Arc<Mutex<Option<Capture>>>;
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
    ) -> Result<Self, DecodeError> {
        let (mut shared, mut snapshot) = (SharedState::default(), None);
        if let Some(bytes) = content.state.get(&(group, SNAPSHOT.to_owned())) {
            let StoredSnapshot { meta, state } = wire::decode(bytes)?;
            snapshot = Some((meta.clone(), shared.install(&state)?));
            log.saved(Ok(meta.last_log_id));
            *shared.applied.get_mut() = meta;
        }
        let (shared, snapshot) = (Arc::new(shared), Arc::new(Mutex::new(snapshot)));
        Ok(Self { group, member, disk, shared, log, snapshot, saving: Arc::default() })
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

    /// Writes a [`StoredSnapshot`] to disk, in the same transaction as `changes`. Returns `state`.
    async fn save(
        &self,
        meta: &SnapshotMeta,
        state: Bytes,
        changes: impl IntoIterator<Item = Write>,
    ) -> Result<Bytes, StorageError<DiskId>> {
        let (head, length) = (meta.clone(), state.len());
        let value: Bytes =
            self.member.offload(move || wrap(|w| RaftForm::write(&head, w), state).into()).await;
        let state = value.slice(value.len() - length..);
        let write = Write::Set { group: self.group, name: SNAPSHOT, value };
        let saved = self.disk.write_and_wait([write].into_iter().chain(changes).collect()).await;
        self.log.saved(saved.clone().map(|()| meta.last_log_id));
        saved
            .map(|()| state)
            .map_err(|problem| StorageIOError::write_snapshot(None, AnyError::error(problem)).into())
    }
}

fn unreadable(error: &DecodeError) -> StorageError<DiskId> {
    StorageIOError::read_snapshot(None, AnyError::new(error)).into()
}

impl<M: Member> RaftStateMachine<TypeConfig> for StateMachine<M> {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError<DiskId>> {
        let applied = self.shared.applied.lock().await;
        Ok((applied.last_log_id, applied.last_membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Vec<Outcome>>, StorageError<DiskId>>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let (mut outcomes, mut batches) = (Vec::new(), Vec::new());
        let known_keys = self.shared.sequencer().keys().len();
        let (mut applied, mut messages) = (self.shared.applied.lock().await, 0);
        for entry in entries {
            if messages >= MESSAGES_PER_TURN {
                messages = 0;
                tokio::task::yield_now().await;
            }
            applied.last_log_id = Some(entry.log_id);
            let mut outcome = Vec::new();
            match &entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(members) => {
                    applied.last_membership = StoredMembership::new(Some(entry.log_id), members.clone());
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
                    if !new.is_empty() {
                        lock(&self.shared.unpersisted).push_back((entry.log_id, ends));
                    }
                    outcome = done;
                    batches.extend(new);
                }
            }
            outcomes.push(outcome);
        }
        drop(applied);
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
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Bytes>, StorageError<DiskId>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        state: Box<Bytes>,
    ) -> Result<(), StorageError<DiskId>> {
        let _one_at_a_time = self.saving.lock().await;
        let mut applied = self.shared.applied.lock().await;
        // Use one transaction, so that the log and the snapshot are consistent after a crash.
        let replaced = meta.last_log_id.into_iter().flat_map(|id| self.log.purge_writes(id));
        let (state, shared) = (self.save(meta, *state, replaced).await?, Arc::clone(&self.shared));
        let state = self.member.offload(move || shared.install(&state)).await;
        *lock(&self.snapshot) = Some((meta.clone(), state.map_err(|error| unreadable(&error))?));
        (*applied, *lock(&self.shared.next_snapshot)) = (meta.clone(), None);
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

impl<M: Member> RaftSnapshotBuilder<TypeConfig> for StateMachine<M> {
    /// Saves the [prepared](SharedState::prepare_snapshot) state, or else the previous snapshot again.
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError<DiskId>> {
        let _one_at_a_time = self.saving.lock().await;
        let prepared =
            lock(&self.shared.next_snapshot).clone().filter(|capture| self.shared.can_save(capture));
        let (meta, state) = prepared.or_else(|| lock(&self.snapshot).clone()).unwrap_or_default();
        let (encoded, state) = self.member.offload(move || (state.encode(), state)).await;
        let encoded = self.save(&meta, encoded, []).await?;
        lock(&self.shared.next_snapshot).take_if(|(next, _)| *next == meta);
        let previous = lock(&self.snapshot).replace((meta.clone(), state));
        self.member.offload(|| drop(previous)).await;
        Ok(Snapshot { meta, snapshot: Box::new(encoded) })
    }
}
