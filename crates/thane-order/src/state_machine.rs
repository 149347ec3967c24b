//! A group's state machine, as driven by openraft. It applies committed entries to the
//! [`Sequencer`], passes the ordered messages to this member's topics layer, and manages snapshots.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use openraft::RaftSnapshotBuilder;
use openraft::entry::EntryPayload;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use thane::consistent::{ConsistentStore, Pairs, Replica, Why};
use thane::sync::lock;
use thane::topics::authority::{Reply, Request};
use thane_wire::DecodeError;
use thane_wire::wire::{self, Form as _, wire};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::client_writes::is_write;
use crate::disk::{Content, Disk, Write};
use crate::forms::{RaftForm, wrap};
use crate::group_state::{GroupState, take_commands};
use crate::log::Log;
use crate::member::Member;
use crate::restore::{Committed, Upload};
use crate::sequencer::Sequencer;
use crate::types::{LeaderId, LogId, SnapshotMeta, StoredMembership, TypeConfig, entry_size};

pub(crate) const SNAPSHOT: &str = "snapshot";
/// A pause after each batch, which applies backpressure while other members are behind.
const BACK_PRESSURE: Duration = Duration::from_millis(5);
/// The delay before retrying a failed request to this member's topics layer.
const RETRY: Duration = Duration::from_millis(100);

/// The size after which a long run of entries yields to gossip.
const BYTES_PER_TURN: usize = 128 << 10;

/// An entry, and for each of its topics the number after the last message.
type Unpersisted = (LogId, Vec<(u64, u64)>);

/// A copy of the state at one entry. It shares the memory of the values with the live state.
type Capture = (SnapshotMeta, Arc<GroupState>);

/// The contents of a snapshot from the leader. A voter's own snapshots have none: keeping them
/// would double its memory, and it sends its current state instead.
pub(crate) type SnapshotData = Option<Arc<GroupState>>;
pub(crate) type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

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
    /// Whether a member has reported a write that this voter lacks. A leader then stops replicating,
    /// because it could overwrite the last copy of that write.
    pub(crate) lacks_write: AtomicBool,
    /// Whether this leader is sending nothing, because a quorum has stopped responding.
    pub(crate) is_quiet: watch::Sender<bool>,
    /// The leader of the entries that precede those of the latest applied leader.
    pub(crate) previous_leader: Mutex<Option<LeaderId>>,
    /// The last applied entry with a client's write.
    pub(crate) last_write: Mutex<Option<LogId>>,
    /// Entries whose messages this member's topics layer may not have persisted yet.
    unpersisted: Mutex<VecDeque<Unpersisted>>,
    /// The last applied entry and membership. The lock is held while the state changes.
    applied: tokio::sync::Mutex<SnapshotMetaOf<TypeConfig>>,
    /// The size of the snapshot on disk.
    pub(crate) saved_bytes: AtomicUsize,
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
        lock(&self.refused_restore)
            .filter(|(refused, _)| *refused == id)
            .map(|(_, why)| why)
    }

    /// Replaces the keys with a backup. Installing them wakes all watchers, and makes every member
    /// that follows this voter load a snapshot.
    fn restore_backup(&self, committed: Committed, entry: u64) {
        // Decoding takes long, so nothing may stay locked.
        let id = committed.id;
        let mut sequencer = self.sequencer().clone();
        let keys = self.replica.read(Clone::clone);
        match committed.restore(&keys, &mut sequencer, entry) {
            Ok(restored) => {
                *self.sequencer() = sequencer;
                self.replica.install(restored);
            }
            Err(why) => *lock(&self.refused_restore) = Some((id, why)),
        }
    }

    fn install(
        &self,
        GroupState {
            sequencer,
            keys,
            upload,
        }: GroupState,
    ) {
        *self.sequencer() = sequencer;
        *self.upload() = upload;
        self.replica.install(keys);
    }

    /// Returns a copy of the applied state.
    pub(crate) async fn capture(&self) -> Capture {
        let applied = self.applied.lock().await;
        let state = GroupState {
            keys: self.replica.read(Clone::clone),
            sequencer: self.sequencer().clone(),
            upload: self.upload().clone(),
        };
        (applied.clone().into(), Arc::new(state))
    }

    /// Topics with messages that may not be persisted yet.
    pub(crate) fn unpersisted_topics(&self) -> Vec<u64> {
        let mut topics: Vec<_> = lock(&self.unpersisted)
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
            && ends.iter().all(|(topic, end)| {
                persisted
                    .get(topic)
                    .is_some_and(|persisted| persisted >= end)
            })
        {
            unpersisted.pop_front();
        }
    }

    pub(crate) fn has_next_snapshot(&self) -> bool {
        lock(&self.next_snapshot).is_some()
    }

    /// Copies the state for the next snapshot, unless an earlier copy is still waiting. Returns
    /// whether it can be saved.
    pub(crate) async fn prepare_snapshot(&self) -> bool {
        if lock(&self.next_snapshot).is_none() {
            let capture = self.capture().await;
            *lock(&self.next_snapshot) = Some(capture);
        }
        lock(&self.next_snapshot)
            .as_ref()
            .is_some_and(|capture| self.can_save(capture))
    }

    /// Whether the topics layer has persisted the messages of all entries in this copy. Until then,
    /// a restart has to apply those entries again.
    fn can_save(&self, (meta, _): &Capture) -> bool {
        lock(&self.unpersisted)
            .front()
            .is_none_or(|(first, _)| Some(*first) > meta.last_log_id)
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

/// The position of the latest snapshot on disk.
type SharedSnapshot = Arc<Mutex<Option<SnapshotMeta>>>;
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
        let mut shared = SharedState::default();
        let mut snapshot = None;
        if let Some(bytes) = content.get(group, SNAPSHOT) {
            let StoredSnapshot { meta, state } = wire::decode(bytes)?;
            let pairs = content.snapshot_keys.get(&group);
            shared.install(GroupState::decode_stored(&state, pairs)?);
            *shared.saved_bytes.get_mut() = state.len() + pairs.map_or(0, Pairs::bytes);
            *shared.applied.get_mut() = meta.clone().into();
            snapshot = Some(meta);
        }
        Ok(Self {
            group,
            member,
            disk,
            shared: Arc::new(shared),
            log,
            snapshot: Arc::new(Mutex::new(snapshot)),
            saving: Arc::default(),
        })
    }

    /// Passes the group's signing keys to this member's topics layer.
    pub(crate) async fn tell_keys(&self) {
        let keys = self.shared.sequencer().keys().to_vec();
        if !keys.is_empty() {
            self.tell(Request::Keys {
                group: self.group,
                keys,
            })
            .await;
        }
    }

    /// Sends a request to this member's topics layer, and retries until it succeeds. Returns `None`
    /// if the member has stopped.
    async fn tell(&self, request: Request) -> Option<Reply> {
        loop {
            match self.member.tell_topics(request.clone()).await {
                Ok(reply) => return Some(reply),
                Err(None) => return None,
                Err(Some(problem)) => {
                    tracing::warn!(target: "thane::order", kind = "order_not_told", "cannot deliver committed messages to this member's topics: {problem}; \
                         retrying");
                    sleep(RETRY).await;
                }
            }
        }
    }

    /// Writes a [`StoredSnapshot`] to disk, in the same transaction as `changes`.
    async fn save(
        &self,
        meta: SnapshotMeta,
        state: Arc<GroupState>,
        changes: impl IntoIterator<Item = Write>,
    ) -> io::Result<()> {
        let head = meta.clone();
        let encode = move || {
            let (state, pairs) = state.encode_stored();
            (
                Bytes::from(wrap(|w| RaftForm::write(&head, w), state)),
                pairs,
            )
        };
        let (value, pairs) = self.member.offload(encode).await;
        let size = value.len() + pairs.as_ref().map_or(0, Pairs::bytes);
        self.shared.saved_bytes.store(size, Ordering::Relaxed);

        let keys = pairs.map(|pairs| Write::SnapshotKeys {
            group: self.group,
            pairs,
        });
        let write = Write::Set {
            group: self.group,
            name: SNAPSHOT,
            value,
        };
        self.disk
            .write_and_wait([write].into_iter().chain(keys).chain(changes).collect())
            .await
            .map_err(io::Error::other)?;
        *lock(&self.snapshot) = Some(meta);
        Ok(())
    }

    fn saved(&self) -> Option<Snapshot> {
        lock(&self.snapshot).clone().map(|meta| Snapshot {
            meta: meta.into(),
            snapshot: None,
        })
    }
}

impl<M: Member> RaftStateMachine<TypeConfig> for StateMachine<M> {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.shared.applied.lock().await;
        Ok((applied.last_log_id, applied.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut outcomes = Vec::new();
        let mut batches = Vec::new();
        let known_keys = self.shared.sequencer().keys().len();
        let mut applied = self.shared.applied.lock().await;
        let mut bytes = 0;
        while let Some((entry, responder)) = entries.try_next().await? {
            if bytes >= BYTES_PER_TURN {
                bytes = 0;
                tokio::task::yield_now().await;
            }
            bytes += entry_size(&entry);
            let before = applied.last_log_id.replace(entry.log_id);
            let leader = before.map(|it| it.leader_id);
            if leader != Some(entry.log_id.leader_id) {
                *lock(&self.shared.previous_leader) = leader;
            }
            if is_write(&entry) {
                *lock(&self.shared.last_write) = Some(entry.log_id);
            }
            let mut outcome = Vec::new();
            match &entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(members) => {
                    applied.last_membership =
                        StoredMembership::new(Some(entry.log_id), members.clone());
                }
                EntryPayload::Normal(command) => {
                    let (done, mut new) =
                        self.shared
                            .sequencer()
                            .apply(self.group, entry.log_id.index, command);
                    self.shared.replica.apply(take_commands(&mut new));
                    let committed = self.shared.upload().apply(command, || {
                        self.shared
                            .replica
                            .read(ConsistentStore::bytes_max_with_reserve)
                    });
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
            outcomes.extend(responder.map(|responder| (responder, outcome)));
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
                sleep(BACK_PRESSURE).await;
            }
        }
        for (responder, outcome) in outcomes {
            responder.send(outcome);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        data: SnapshotData,
    ) -> io::Result<()> {
        let state = data.ok_or_else(|| io::Error::other("the snapshot has no contents"))?;
        let _one_at_a_time = self.saving.lock().await;
        let mut applied = self.shared.applied.lock().await;
        // Use one transaction, so that the log and the snapshot are consistent after a crash.
        let replaced = meta
            .last_log_id
            .into_iter()
            .flat_map(|id| self.log.purge_writes(id));
        self.save(meta.clone().into(), Arc::clone(&state), replaced)
            .await?;
        self.shared.install(Arc::unwrap_or_clone(state));
        *applied = meta.clone();
        *lock(&self.shared.previous_leader) = None;
        *lock(&self.shared.next_snapshot) = None;
        lock(&self.shared.unpersisted).clear();
        self.tell_keys().await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.saved())
    }
}

impl<M: Member> RaftSnapshotBuilder<TypeConfig> for StateMachine<M> {
    type SnapshotData = SnapshotData;

    /// Saves the [prepared](SharedState::prepare_snapshot) state, or else returns the previous
    /// snapshot.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let _one_at_a_time = self.saving.lock().await;
        let prepared = lock(&self.shared.next_snapshot)
            .clone()
            .filter(|capture| self.shared.can_save(capture));
        if let Some((meta, state)) = prepared {
            self.save(meta, state, []).await?;
            let saved = lock(&self.shared.next_snapshot).take();
            self.member.offload(|| drop(saved)).await;
        }
        Ok(self.saved().unwrap_or_else(|| Snapshot {
            meta: SnapshotMeta::default().into(),
            snapshot: None,
        }))
    }
}

#[cfg(test)]
mod tests;
