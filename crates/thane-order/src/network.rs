//! Raft's network: requests between the voters of a group, as calls between their members.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use openraft::error::{NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::{AnyError, BasicNode, EntryPayload, RaftNetwork, RaftNetworkFactory, Vote};
use thane::Error;
use thane::sync::lock;
use thane::topics::authority::RAFT_SERVICE;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::log::Log;
use crate::member::{Member, PlantedBug};
use crate::raft_group::DISK_TIMEOUT;
use crate::types::{DiskId, Entry, LogId, SnapshotMeta, TypeConfig, VoterRequest, VoterResponse};

/// The timeout for sending and installing a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of snapshot bytes in one call.
pub(crate) const PART_BYTES: usize = 512 << 10;
/// Minimum bandwidth that voters tolerate, in bytes per second. Timeouts grow with the size of a request accordingly.
const BANDWIDTH_MIN: usize = 64 << 10;
/// How long a commit that no other member is waiting for may wait for the next entry to announce it.
const COMMIT_DELAY: Duration = Duration::from_millis(1);
/// A replica that is being written to polls its voter at least this often.
const POLLED_WITHIN: Duration = Duration::from_millis(100);
/// The backoff for an unreachable voter.
const BACKOFF: thane::Backoff = thane::Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The call service of a group's voters.
pub(crate) const fn service(group: u32) -> u8 {
    RAFT_SERVICE + group as u8
}

/// When the leader last called, and when each voter last responded.
#[derive(Debug, Default)]
pub(crate) struct LastContact(Mutex<ContactTimes>);

#[derive(Debug, Default)]
struct ContactTimes {
    leader: Option<Instant>,
    voters: BTreeMap<DiskId, Instant>,
    /// When this member's own replica of the consistent keys last polled this voter.
    own_replica: Option<Instant>,
}

impl LastContact {
    fn state(&self) -> MutexGuard<'_, ContactTimes> {
        lock(&self.0)
    }

    pub(crate) fn heard_from_leader(&self) {
        self.state().leader = Some(Instant::now());
    }

    /// The time since the last request from a leader.
    pub(crate) fn leader_silence(&self) -> Duration {
        self.state().leader.map_or(Duration::MAX, |at| at.elapsed())
    }

    pub(crate) fn polled_by_own_replica(&self) {
        self.state().own_replica = Some(Instant::now());
    }

    fn answered(&self, voter: DiskId) {
        self.state().voters.insert(voter, Instant::now());
    }

    pub(crate) fn is_reached(&self, voter: DiskId, within: Duration) -> bool {
        self.state().voters.get(&voter).is_some_and(|at| at.elapsed() < within)
    }
}

/// Connects to the other voters of a group.
#[derive(Debug, Clone)]
pub(crate) struct VoterNetwork<M> {
    pub(crate) group: u32,
    pub(crate) member: M,
    pub(crate) last_contact: Arc<LastContact>,
}

/// Connects openraft to the other voters.
#[derive(Debug)]
pub(crate) struct Replication<M> {
    pub(crate) network: VoterNetwork<M>,
    pub(crate) log: Log,
}

/// A connection to one voter.
#[derive(Debug)]
pub(crate) struct VoterConnection<M> {
    network: VoterNetwork<M>,
    log: Log,
    to: DiskId,
    name: String,
    sending: Option<InFlight>,
    /// The last entry that the voter has accepted, if only the leader's own clients are waiting for its commit.
    unhurried: Option<LogId>,
}

/// A request with entries that has no response yet.
///
/// Openraft cancels a request after one heartbeat interval and retries it. A slow connection would fill up with copies,
/// none of which would ever complete in time. The request therefore keeps running, and the retry waits for its
/// response.
#[derive(Debug)]
struct InFlight {
    vote: Vote<DiskId>,
    prev: Option<LogId>,
    last: LogId,
    answer: JoinHandle<Result<VoterResponse, Error>>,
}

impl<M: Member> VoterNetwork<M> {
    /// Sends a request. A large request may take longer than `timeout`.
    pub(crate) async fn call(
        &self,
        name: &str,
        to: DiskId,
        what: &VoterRequest,
        timeout: Duration,
    ) -> Result<VoterResponse, Error> {
        let question = what.encode(to);
        let timeout = timeout + Duration::from_secs(1) * question.len() as u32 / BANDWIDTH_MIN as u32;
        let answer = self.member.call(name, service(self.group), question, timeout).await?;
        match VoterResponse::decode(&answer) {
            Ok(VoterResponse::Failed(why)) => Err(Error::unavailable(format!("{name}: {why}"))),
            Ok(response) => {
                self.last_contact.answered(to);
                Ok(response)
            }
            Err(error) => Err(Error::invalid(format!("{name}: {error}"))),
        }
    }
}

impl<M: Member> RaftNetworkFactory<TypeConfig> for Replication<M> {
    type Network = VoterConnection<M>;

    async fn new_client(&mut self, target: DiskId, node: &BasicNode) -> VoterConnection<M> {
        let (network, log) = (self.network.clone(), self.log.clone());
        VoterConnection { network, log, to: target, name: node.addr.clone(), sending: None, unhurried: None }
    }
}

impl<M: Member> VoterConnection<M> {
    async fn call(&self, what: VoterRequest, timeout: Duration) -> Result<VoterResponse, Error> {
        self.network.call(&self.name, self.to, &what, timeout).await
    }

    /// Sends entries, and returns the response once this voter has synced them too, because Raft then counts both copies.
    fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> impl Future<Output = Result<VoterResponse, Error>> + use<M> {
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        let (network, log, to, name) = (self.network.clone(), self.log.clone(), self.to, self.name.clone());
        async move {
            let response = network.call(&name, to, &VoterRequest::AppendEntries(request), timeout).await?;
            if let Some(last) = last.filter(|_| !network.member.has_bug(PlantedBug::CountsUnsynced)) {
                log.synced(last.index).await.map_err(|error| Error::unavailable(error.to_string()))?;
            }
            Ok(response)
        }
    }

    /// Whether the writers of this entry learn its outcome without a follower knowing that it is committed.
    fn is_awaited_only_here(&self, entry: &Entry) -> bool {
        let EntryPayload::Normal(command) = &entry.payload else { return false };
        let polled = self.network.last_contact.state().own_replica;
        let feeds_own_replica = polled.is_some_and(|at| at.elapsed() < POLLED_WITHIN);
        let leader = self.network.member.name();
        command
            .proposals()
            .iter()
            .all(|it| *it.sender.member == *leader && (feeds_own_replica || !it.has_commands()))
    }

    /// Whether a request without entries is unnecessary, because the next entry will announce the same commit.
    async fn is_overtaken(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        self.unhurried.is_some()
            && self.unhurried == request.prev_log_id
            && tokio::time::timeout(COMMIT_DELAY, self.log.grows_past(self.unhurried)).await.is_ok()
    }

    /// Sends a snapshot, in parts if it is too long for one call.
    async fn install(
        &self,
        vote: Vote<DiskId>,
        meta: SnapshotMeta,
        state: Bytes,
    ) -> Result<VoterResponse, Error> {
        if state.len() <= PART_BYTES {
            return self.call(VoterRequest::InstallSnapshot { vote, meta, state }, SNAPSHOT_TIMEOUT).await;
        }
        let mut offset = 0;
        loop {
            let end = state.len().min(offset + PART_BYTES);
            let (part, size) = (state.slice(offset..end), state.len() as u64);
            let part =
                VoterRequest::SnapshotPart { vote, meta: meta.clone(), offset: offset as u64, size, part };
            let answer = self.call(part, SNAPSHOT_TIMEOUT).await?;
            if end == state.len() || answer != VoterResponse::Yes {
                return Ok(answer);
            }
            offset = end;
        }
    }

    /// Sends entries, or waits for the response if they were already sent. Cancel-safe: the next call receives the
    /// response.
    async fn replicate(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        last: LogId,
        timeout: Duration,
    ) -> Result<AppendEntriesResponse<DiskId>, Failed> {
        let sends_copies = self.network.member.has_bug(PlantedBug::SendsCopies);
        let is_same = |pending: &InFlight| {
            pending.vote == request.vote && pending.prev == request.prev_log_id && !sends_copies
        };
        let sending = self.sending.take().filter(is_same).unwrap_or_else(|| {
            let (vote, prev) = (request.vote, request.prev_log_id);
            let answer = tokio::spawn(Box::pin(self.append(request, timeout)));
            InFlight { vote, prev, last, answer }
        });
        let sent = sending.last;
        let answer = &mut self.sending.insert(sending).answer;
        let answered = answer.await;
        self.sending = None;
        let response = answered.map_err(unreachable)?.map_err(unreachable)?;
        match response {
            // The log may have grown since the request was sent.
            VoterResponse::AppendEntries(AppendEntriesResponse::Success) if sent < last => {
                Ok(AppendEntriesResponse::PartialSuccess(Some(sent)))
            }
            VoterResponse::AppendEntries(answer) => Ok(answer),
            other => Err(NetworkError::new(&unexpected(&other)).into()),
        }
    }
}

type Failed = RPCError<DiskId, BasicNode, RaftError<DiskId>>;

fn unreachable(problem: impl ToString) -> Failed {
    Unreachable::new(&AnyError::error(problem)).into()
}

fn unexpected(response: &VoterResponse) -> AnyError {
    AnyError::error(format!("unexpected response: {response:?}"))
}

impl<M: Member> RaftNetwork<TypeConfig> for VoterConnection<M> {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<DiskId>, Failed> {
        if let Some(last) = request.entries.last().map(|it| it.log_id) {
            let is_local = request.entries.iter().all(|entry| self.is_awaited_only_here(entry));
            let response = self.replicate(request, last, option.hard_ttl()).await?;
            self.unhurried = (is_local && response == AppendEntriesResponse::Success).then_some(last);
            return Ok(response);
        }
        if self.is_overtaken(&request).await {
            return Ok(AppendEntriesResponse::Success);
        }
        if self.log.busy_for() >= DISK_TIMEOUT {
            // Silence lets the others elect a leader with a working disk.
            return Err(unreachable("the leader's disk is not responding"));
        }
        match self.append(request, option.hard_ttl()).await.map_err(unreachable)? {
            VoterResponse::AppendEntries(answer) => Ok(answer),
            other => Err(NetworkError::new(&unexpected(&other)).into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<DiskId>,
        option: RPCOption,
    ) -> Result<VoteResponse<DiskId>, Failed> {
        match self.call(VoterRequest::Vote(request), option.hard_ttl()).await.map_err(unreachable)? {
            VoterResponse::Vote(answer) => Ok(answer),
            other => Err(NetworkError::new(&unexpected(&other)).into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<DiskId>,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<DiskId>, StreamingError<TypeConfig, openraft::error::Fatal<DiskId>>> {
        let answer = tokio::select! {
            answer = self.install(vote, snapshot.meta, *snapshot.snapshot) => answer,
            closed = cancel => return Err(closed.into()),
        };
        match answer {
            Ok(VoterResponse::InstallSnapshot(vote)) => Ok(SnapshotResponse::new(vote)),
            Ok(other) => Err(StreamingError::Network(NetworkError::new(&unexpected(&other)))),
            Err(problem) => Err(StreamingError::Unreachable(Unreachable::new(&AnyError::error(problem)))),
        }
    }

    fn backoff(&self) -> Backoff {
        let mut backoff = BACKOFF;
        Backoff::new(std::iter::repeat_with(move || backoff.advance()))
    }
}
