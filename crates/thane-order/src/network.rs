//! Raft's network: requests between the voters of a group, as calls between their members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::error::{NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::{AnyError, BasicNode, RaftNetwork, RaftNetworkFactory, Vote};
use thane::Error;
use thane::topics::authority::RAFT_SERVICE;
use tokio::task::JoinHandle;

use crate::last_contact::LastContact;
use crate::log::Log;
use crate::member::{Member, PlantedBug};
use crate::raft_group::DISK_TIMEOUT;
use crate::types::{DiskId, LogId, SnapshotMeta, TypeConfig, VoterRequest, VoterResponse};

/// The timeout for sending and installing a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of snapshot bytes in one call.
pub(crate) const PART_BYTES: usize = 512 << 10;
/// Minimum bandwidth that voters tolerate, in bytes per second. Timeouts grow with the size of a request accordingly.
const BANDWIDTH_MIN: usize = 64 << 10;
/// How long a commit that a voter is not waiting for may wait for the next entry to announce it.
const COMMIT_DELAY: Duration = Duration::from_millis(1);
/// The backoff for an unreachable voter.
const BACKOFF: thane::Backoff = thane::Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The call service of a group's voters.
pub(crate) const fn service(group: u32) -> u8 {
    RAFT_SERVICE + group as u8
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
    /// The last entry that the voter has accepted, until its commit is announced.
    accepted: Option<Accepted>,
}

#[derive(Debug, Clone, Copy)]
struct Accepted {
    last: LogId,
    is_urgent: bool,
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
        VoterConnection { network, log, to: target, name: node.addr.clone(), sending: None, accepted: None }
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

    /// Tells the voter that the entries that it has accepted are committed, unless the next entry will do so in time. Waiting
    /// for the response would delay that entry.
    async fn announce_commit(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        is_urgent: bool,
        timeout: Duration,
    ) {
        let next_entry = self.log.grows_past(request.prev_log_id);
        if is_urgent || tokio::time::timeout(COMMIT_DELAY, next_entry).await.is_err() {
            // If the request fails, the next heartbeat repeats the commit index.
            tokio::spawn(Box::pin(self.append(request, timeout)));
        }
    }

    /// Returns a future that announces the commit of this entry as soon as other voters have synced it. Raft would
    /// wait for this voter's response first.
    fn announce_early(
        &self,
        vote: Vote<DiskId>,
        last: LogId,
        timeout: Duration,
    ) -> impl Future<Output = ()> + use<M> {
        let request = AppendEntriesRequest {
            vote,
            prev_log_id: Some(last),
            entries: Vec::new(),
            leader_commit: Some(last),
        };
        let (log, announcement) = (self.log.clone(), self.append(request, timeout));
        async move {
            log.commits(last).await;
            tokio::spawn(Box::pin(announcement));
        }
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
            let (leader, last_contact) = (self.network.member.name(), &self.network.last_contact);
            let mut is_urgent = request.leader_commit < Some(last)
                && request.entries.iter().any(|entry| last_contact.is_awaited_at(&self.name, &leader, entry));
            let early = is_urgent.then(|| self.announce_early(request.vote, last, option.hard_ttl()));
            let announce = async {
                if let Some(early) = early {
                    early.await;
                    // It may overtake a large request, so it is repeated unless the next entry follows soon.
                    is_urgent = false;
                }
                std::future::pending().await
            };
            let response = tokio::select! {
                biased;
                response = self.replicate(request, last, option.hard_ttl()) => response?,
                never = announce => never,
            };
            self.accepted =
                (response == AppendEntriesResponse::Success).then_some(Accepted { last, is_urgent });
            return Ok(response);
        }
        if let Some(Accepted { is_urgent, .. }) =
            self.accepted.take().filter(|it| Some(it.last) == request.prev_log_id)
        {
            self.announce_commit(request, is_urgent, option.hard_ttl()).await;
            return Ok(AppendEntriesResponse::Success);
        }
        if self.log.busy_for() >= DISK_TIMEOUT {
            // Silence lets the others elect a leader with a working disk.
            return Err(unreachable("the leader's disk is not responding"));
        }
        if !self.network.last_contact.starts_probe(self.to) {
            return Err(unreachable("the voter is not responding"));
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
        if self.network.last_contact.requests_no_votes_in(request.vote.leader_id.term) {
            return Ok(VoteResponse::new(request.vote, None, false));
        }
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
            biased;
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
