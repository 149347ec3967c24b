//! Raft's network: requests between the voters of a group, as calls between their members.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use openraft::error::{NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::{AnyError, BasicNode, RaftNetwork, RaftNetworkFactory, Vote};
use thane::topics::authority::RAFT_SERVICE;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::member::{Member, PlantedBug};
use crate::types::{DiskId, LogId, SnapshotMeta, TypeConfig, VoterRequest, VoterResponse};

/// The timeout for sending and installing a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of snapshot bytes in one call.
pub(crate) const PART_BYTES: usize = 512 << 10;
/// Minimum bandwidth that voters tolerate, in bytes per second. Timeouts grow with the size of a request accordingly.
const BANDWIDTH_MIN: usize = 64 << 10;
/// The initial and maximum exponential backoff for an unreachable voter.
const BACKOFF: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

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
}

impl LastContact {
    fn state(&self) -> MutexGuard<'_, ContactTimes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn heard_from_leader(&self) {
        self.state().leader = Some(Instant::now());
    }

    /// The time since the last request from a leader.
    pub(crate) fn leader_silence(&self) -> Duration {
        self.state().leader.map_or(Duration::MAX, |at| at.elapsed())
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

/// A connection to one voter.
#[derive(Debug)]
pub(crate) struct VoterConnection<M> {
    network: VoterNetwork<M>,
    to: DiskId,
    name: String,
    sending: Option<InFlight>,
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
    answer: JoinHandle<Result<VoterResponse, String>>,
}

impl<M: Member> VoterNetwork<M> {
    /// Sends a request. A large request may take longer than `patience`.
    pub(crate) async fn call(
        &self,
        name: &str,
        to: DiskId,
        what: &VoterRequest,
        patience: Duration,
    ) -> Result<VoterResponse, String> {
        let question = what.encode(to);
        let patience = patience + Duration::from_secs(1) * question.len() as u32 / BANDWIDTH_MIN as u32;
        let answer = self
            .member
            .call(name, service(self.group), question, patience)
            .await
            .map_err(|error| error.to_string())?;
        match VoterResponse::decode(&answer) {
            Ok(VoterResponse::Failed(why)) => Err(format!("{name}: {why}")),
            Ok(response) => {
                self.last_contact.answered(to);
                Ok(response)
            }
            Err(error) => Err(format!("{name}: {error}")),
        }
    }
}

impl<M: Member> RaftNetworkFactory<TypeConfig> for VoterNetwork<M> {
    type Network = VoterConnection<M>;

    async fn new_client(&mut self, target: DiskId, node: &BasicNode) -> VoterConnection<M> {
        VoterConnection { network: self.clone(), to: target, name: node.addr.clone(), sending: None }
    }
}

impl<M: Member> VoterConnection<M> {
    async fn call(&self, what: VoterRequest, patience: Duration) -> Result<VoterResponse, String> {
        self.network.call(&self.name, self.to, &what, patience).await
    }

    /// Sends a snapshot, in parts if it is too long for one call.
    async fn install(
        &self,
        vote: Vote<DiskId>,
        meta: SnapshotMeta,
        state: Bytes,
    ) -> Result<VoterResponse, String> {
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
        patience: Duration,
    ) -> Result<AppendEntriesResponse<DiskId>, Failed> {
        let sends_copies = self.network.member.has_bug(PlantedBug::SendsCopies);
        let is_same = |pending: &InFlight| {
            pending.vote == request.vote && pending.prev == request.prev_log_id && !sends_copies
        };
        let sending = if let Some(sending) = self.sending.take().filter(is_same) {
            sending
        } else {
            let (vote, prev) = (request.vote, request.prev_log_id);
            let (network, to, name) = (self.network.clone(), self.to, self.name.clone());
            let answer = tokio::spawn(Box::pin(async move {
                network.call(&name, to, &VoterRequest::AppendEntries(request), patience).await
            }));
            InFlight { vote, prev, last, answer }
        };
        let sent = sending.last;
        let answer = &mut self.sending.insert(sending).answer;
        let answered = answer.await;
        self.sending = None;
        let response = answered.map_err(|ended| unreachable(ended.to_string()))?.map_err(unreachable)?;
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

fn unreachable(problem: String) -> Failed {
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
            return self.replicate(request, last, option.hard_ttl()).await;
        }
        match self.call(VoterRequest::AppendEntries(request), option.hard_ttl()).await.map_err(unreachable)? {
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
        let [first, longest] = BACKOFF;
        let next = move |pause: &Duration| Some((*pause * 2).min(longest));
        Backoff::new(std::iter::successors(Some(first), next))
    }
}
