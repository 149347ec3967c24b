//! Raft's network: requests between the voters of a group, as calls between their members.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use thane::Error;
use thane::topics::authority::RAFT_SERVICE;
use tokio::time::Instant;

use crate::last_contact::{FollowerState, LastContact};
use crate::log::Log;
use crate::member::Member;
use crate::state_machine::{SharedState, Snapshot, SnapshotData};
use crate::types::{
    AppendEntriesResponse, DiskId, LogId, SnapshotMeta, TypeConfig, Vote, VoterRequest,
    VoterResponse,
};
use crate::validation::is_possible_vote;

/// The timeout of a pre-vote or a heartbeat, and the first timeout of a request with entries.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);
/// The round trips by which a timeout grows. They allow for one retransmission.
const ROUND_TRIPS: u32 = 3;
/// The longest timeout of a request with entries.
const APPEND_TIMEOUT_MAX: Duration = Duration::from_secs(20);
/// The timeout for sending a part of a snapshot, and for installing each [`INSTALLED_BYTES`] of it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
const INSTALLED_BYTES: usize = 64 << 20;
/// Maximum number of snapshot bytes in one call.
pub(crate) const PART_BYTES: usize = 512 << 10;
/// Minimum bandwidth that voters tolerate, in bytes per second. Timeouts grow with the size of a
/// request accordingly.
const BANDWIDTH_MIN: usize = 64 << 10;
/// How long a commit that a voter is not waiting for may wait for the next entry to announce it.
const COMMIT_DELAY: Duration = Duration::from_millis(1);
/// The backoff for an unreachable voter.
const BACKOFF: thane::Backoff =
    thane::Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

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
#[derive(Debug, Clone)]
pub(crate) struct Replication<M> {
    pub(crate) network: VoterNetwork<M>,
    pub(crate) log: Log,
    pub(crate) shared: Arc<SharedState>,
}

/// A connection to one voter.
#[derive(Debug)]
pub(crate) struct VoterConnection<M> {
    network: VoterNetwork<M>,
    log: Log,
    shared: Arc<SharedState>,
    to: DiskId,
    name: String,
    /// Adapts to the voter's disk. A retry carries more entries, so a timeout that is too short
    /// would never be met.
    append_timeout: Duration,
}

/// The last entry that a voter has accepted, until its commit is announced.
#[derive(Debug, Clone, Copy)]
struct Accepted {
    last: LogId,
    is_urgent: bool,
}

impl<M: Member> VoterNetwork<M> {
    /// Sends a request. A large request, or one to a distant voter, may take longer than `timeout`.
    pub(crate) async fn call(
        &self,
        name: &str,
        to: DiskId,
        what: &VoterRequest,
        timeout: Duration,
    ) -> Result<VoterResponse, Error> {
        let question = what.encode(to);
        let transfer = Duration::from_secs(1) * question.len() as u32 / BANDWIDTH_MIN as u32;
        let round_trip = self.last_contact.with_distances(|it| it.round_trip(to));
        let timeout = timeout + transfer + ROUND_TRIPS * round_trip;
        let answer = self
            .member
            .call(name, service(self.group), question, timeout)
            .await?;
        match VoterResponse::decode(&answer) {
            Ok(VoterResponse::Failed(why)) => Err(Error::unavailable(format!("{name}: {why}"))),
            Ok(response) => {
                self.last_contact.answered(to);
                if matches!(what, VoterRequest::AppendEntries(_))
                    && answer == VoterResponse::APPENDED_BUT_FULL
                {
                    self.last_contact.note_full(name);
                }
                Ok(response)
            }
            Err(error) => Err(Error::invalid(format!("{name}: {error}"))),
        }
    }
}

impl<M: Member> RaftNetworkFactory<TypeConfig> for Replication<M> {
    type Network = VoterConnection<M>;

    async fn new_client(&mut self, to: DiskId, node: &BasicNode) -> VoterConnection<M> {
        let Self {
            network,
            log,
            shared,
        } = self.clone();
        VoterConnection {
            network,
            log,
            shared,
            to,
            name: node.addr.clone(),
            append_timeout: REQUEST_TIMEOUT,
        }
    }
}

type Append = AppendEntriesRequest<TypeConfig>;
type Failed = RPCError<TypeConfig>;

fn unreachable(problem: impl Display) -> Unreachable<TypeConfig> {
    Unreachable::from_string(problem.to_string())
}

fn unexpected(response: &VoterResponse) -> Unreachable<TypeConfig> {
    unreachable(format!("unexpected response: {response:?}"))
}

/// Returns a vote from a response as Raft may adopt it. It could name this voter, if this disk has
/// forgotten its term.
fn adopted(vote: Vote) -> Vote {
    Vote {
        committed: false,
        ..vote
    }
}

impl<M: Member> VoterConnection<M> {
    async fn call(
        &self,
        what: VoterRequest,
        timeout: Duration,
    ) -> Result<VoterResponse, Unreachable<TypeConfig>> {
        if what.leader().is_some() && self.shared.lacks_write.load(Ordering::Relaxed) {
            return Err(unreachable("this leader lacks an acknowledged write"));
        }
        if what.leader().is_some() && *self.shared.is_quiet.borrow() {
            // The sender lives as long as this connection.
            _ = self.shared.is_quiet.subscribe().wait_for(|it| !it).await;
        }
        self.network
            .call(&self.name, self.to, &what, timeout)
            .await
            .map_err(unreachable)
    }

    fn update(&self, vote: Vote, update: impl FnOnce(&mut FollowerState)) {
        self.network
            .last_contact
            .update_follower(vote.leader_id, self.to, update);
    }

    /// Sends a request that only announces a commit. If it fails, the next heartbeat repeats the
    /// commit index.
    fn announce(&self, request: Append) {
        let network = self.network.clone();
        let name = self.name.clone();
        let to = self.to;
        let request = VoterRequest::AppendEntries(request);
        tokio::spawn(async move { network.call(&name, to, &request, REQUEST_TIMEOUT).await });
    }

    /// Sends a request, and waits for its response.
    async fn append(
        &self,
        mut request: Append,
        timeout: Duration,
    ) -> Result<AppendResult<TypeConfig>, Failed> {
        let vote = request.vote;
        self.network.last_contact.saw_leader(vote.leader_id);
        let mut follower = self.network.last_contact.follower(self.to);
        if follower.acknowledged.is_none()
            && !follower.is_reverted
            && self.has_lost_synced_entry(vote.leader_id.term).await?
        {
            self.update(vote, |follower| follower.is_reverted = true);
            follower.is_reverted = true;
        }
        if follower.is_reverted {
            return Err(unreachable("the voter's disk was restored from an older copy").into());
        }
        // The voter's snapshot can be more recent than Raft knows.
        let known = request
            .entries
            .partition_point(|entry| Some(entry.log_id) <= follower.acknowledged);
        let prev = request
            .entries
            .drain(..known)
            .next_back()
            .map(|entry| entry.log_id)
            .or(request.prev_log_id);
        let last = request.entries.last().map(|entry| entry.log_id).or(prev);
        request.prev_log_id = prev;

        let began = Instant::now();
        match (
            self.call(VoterRequest::AppendEntries(request), timeout)
                .await?,
            prev,
        ) {
            (VoterResponse::AppendEntries(AppendEntriesResponse::Success), _) => {
                self.update(vote, |follower| {
                    follower.acknowledged = follower.acknowledged.max(last);
                    follower.last_append = (last > prev)
                        .then(|| (began, began.elapsed()))
                        .or(follower.last_append);
                });
                Ok(Ok(last))
            }
            (VoterResponse::AppendEntries(AppendEntriesResponse::Conflict), Some(log_id)) => {
                if prev <= follower.acknowledged {
                    self.update(vote, |follower| follower.is_reverted = true);
                    return Err(unreachable("the voter has lost entries that it had synced").into());
                }
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (VoterResponse::AppendEntries(AppendEntriesResponse::HigherVote(higher)), _)
                if is_possible_vote(higher) && higher.leader_id > vote.leader_id =>
            {
                Ok(Err(AppendError::HigherVote(adopted(higher))))
            }
            (other, _) => Err(unexpected(&other).into()),
        }
    }

    /// Whether the voter is a former leader whose log now ends before an entry that it had synced.
    async fn has_lost_synced_entry(&self, term: u64) -> Result<bool, Unreachable<TypeConfig>> {
        let Some(synced) = self.network.last_contact.synced_by(self.to) else {
            return Ok(false);
        };
        // A voter that was downgraded rejects the second request, so only this one must succeed.
        let heartbeat = VoterRequest::Heartbeat { term };
        self.call(heartbeat, REQUEST_TIMEOUT).await?;
        let response = self.call(VoterRequest::Progress, REQUEST_TIMEOUT).await;
        Ok(matches!(response, Ok(VoterResponse::Progress { last, .. }) if last < Some(synced)))
    }

    /// Sends entries. If other voters commit them first, announces that without waiting for this
    /// voter's response.
    async fn replicate(
        &mut self,
        request: Append,
        last: LogId,
    ) -> Result<(AppendResult<TypeConfig>, Accepted), Failed> {
        // Raft purges no entry that a stream of requests has yet to send, and only an error ends
        // that stream. A slow follower would therefore fill the log, and then stop all writes.
        let acknowledged = self.network.last_contact.follower(self.to).acknowledged;
        if self
            .log
            .is_purging_after(acknowledged.max(request.prev_log_id))
        {
            return Err(unreachable("the voter is too far behind, and needs a snapshot").into());
        }

        let leader = self.network.member.name();
        let is_awaited = |entry| {
            self.network
                .last_contact
                .is_awaited_at(&self.name, &leader, entry)
        };
        let mut is_urgent =
            request.leader_commit < Some(last) && request.entries.iter().any(is_awaited);
        let vote = request.vote;
        let announce_early = async {
            if is_urgent {
                self.log.commits(last).await;
                self.announce(Append {
                    vote,
                    prev_log_id: Some(last),
                    entries: Vec::new(),
                    leader_commit: Some(last),
                });
                // It may overtake a large request, so it is repeated unless the next entry follows
                // soon.
                is_urgent = false;
            }
            std::future::pending().await
        };
        let began = Instant::now();
        let result = tokio::select! {
            biased;
            result = self.append(request, self.append_timeout) => result,
            never = announce_early => never,
        };
        self.append_timeout = (2 * began.elapsed()).clamp(REQUEST_TIMEOUT, APPEND_TIMEOUT_MAX);
        Ok((result?, Accepted { last, is_urgent }))
    }

    /// Sends requests until one has a response for Raft. Waiting for the response to the
    /// announcement of a commit would delay the next entry, and Raft would count an invented
    /// response toward the quorum of a read.
    async fn next_response(
        &mut self,
        requests: &mut (impl Stream<Item = Append> + Unpin),
        accepted: &mut Option<Accepted>,
    ) -> Option<Result<AppendResult<TypeConfig>, Failed>> {
        loop {
            let request = requests.next().await?;
            if let Some(last) = request.entries.last().map(|entry| entry.log_id) {
                let (result, sent) = match self.replicate(request, last).await {
                    Ok(replicated) => replicated,
                    Err(error) => return Some(Err(error)),
                };
                *accepted = result.is_ok().then_some(sent);
                return Some(Ok(result));
            }
            let Some(Accepted { is_urgent, .. }) = accepted
                .take()
                .filter(|it| Some(it.last) == request.prev_log_id)
            else {
                return Some(self.append(request, REQUEST_TIMEOUT).await);
            };
            let next_entry = self.log.grows_past(request.prev_log_id);
            if is_urgent
                || tokio::time::timeout(COMMIT_DELAY, next_entry)
                    .await
                    .is_err()
            {
                self.announce(request);
            }
        }
    }

    /// Sends the current state, and returns the voter's vote.
    async fn send_state(&self, vote: Vote) -> Result<Vote, Unreachable<TypeConfig>> {
        // The copy is expensive, so the voter must respond first.
        self.call(
            VoterRequest::Heartbeat {
                term: vote.leader_id.term,
            },
            REQUEST_TIMEOUT,
        )
        .await?;
        let (meta, state) = self.shared.capture().await;
        let last = meta.last_log_id;
        if last.is_some_and(|last| last.leader_id > vote.leader_id) {
            return Err(unreachable("this voter no longer leads"));
        }
        self.update(vote, |follower| follower.receiving = last);
        let state = self.network.member.offload(move || state.encode()).await;
        tracing::info!(
            target: "thane::order",
            "sending a snapshot of {} bytes to {}, which is too far behind for the log",
            state.len(),
            self.name
        );
        let response = self.install(vote, meta, state).await;
        match response? {
            VoterResponse::InstallSnapshot(theirs) if theirs == vote => {
                self.update(vote, |follower| {
                    follower.acknowledged = follower.acknowledged.max(last);
                });
                Ok(theirs)
            }
            VoterResponse::InstallSnapshot(theirs)
                if is_possible_vote(theirs) && theirs.leader_id > vote.leader_id =>
            {
                Ok(adopted(theirs))
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Sends a snapshot, in parts if it is too long for one call.
    async fn install(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        state: Bytes,
    ) -> Result<VoterResponse, Unreachable<TypeConfig>> {
        if state.len() <= PART_BYTES {
            return self
                .call(
                    VoterRequest::InstallSnapshot { vote, meta, state },
                    SNAPSHOT_TIMEOUT,
                )
                .await;
        }
        let mut offset = 0;
        loop {
            let end = state.len().min(offset + PART_BYTES);
            let part = state.slice(offset..end);
            let size = state.len() as u64;
            let part = VoterRequest::SnapshotPart {
                vote,
                meta: meta.clone(),
                offset: offset as u64,
                size,
                part,
            };
            if end == state.len() {
                return self
                    .call(
                        part,
                        SNAPSHOT_TIMEOUT * end.div_ceil(INSTALLED_BYTES) as u32,
                    )
                    .await;
            }
            match self.call(part, SNAPSHOT_TIMEOUT).await? {
                VoterResponse::Yes => offset = end,
                other => return Err(unexpected(&other)),
            }
        }
    }
}

impl<M: Member> RaftNetworkV2<TypeConfig> for VoterConnection<M> {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: Append,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Failed> {
        self.append(request, self.append_timeout).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, Failed>>, Failed>>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        let responses = stream::unfold(Some((self, requests, None)), |state| async move {
            let (connection, mut requests, mut accepted) = state?;
            let response = connection
                .next_response(&mut requests, &mut accepted)
                .await?;
            let state = matches!(response, Ok(Ok(_))).then_some((connection, requests, accepted));
            Some((response, state))
        });
        let responses: BoxStream<'s, _> = Box::pin(responses);
        Box::pin(std::future::ready(Ok(responses)))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failed> {
        match self
            .call(
                VoterRequest::PreVote {
                    last: request.last_log_id,
                },
                REQUEST_TIMEOUT,
            )
            .await?
        {
            VoterResponse::Yes => Ok(VoteResponse::new(request.vote, None, true)),
            _ => Ok(VoteResponse::new(Vote::new(0, 0), None, false)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failed> {
        // The voter syncs its vote first, however slow its disk is.
        match self
            .call(VoterRequest::Vote(request), APPEND_TIMEOUT_MAX)
            .await?
        {
            VoterResponse::Vote(response) if is_possible_vote(response.vote) => Ok(response),
            other => Err(unexpected(&other).into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        _saved: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let result = tokio::select! {
            biased;
            theirs = self.send_state(vote) => theirs.map_err(Into::into),
            closed = cancel => Err(closed.into()),
        };
        self.update(vote, |follower| follower.receiving = None);
        result.map(SnapshotResponse::new)
    }

    fn backoff(&self) -> Option<Backoff> {
        let mut backoff = BACKOFF;
        Some(Backoff::new(std::iter::repeat_with(move || {
            backoff.advance()
        })))
    }
}
