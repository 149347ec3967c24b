//! Leadership transfer (section 3.10 of Ongaro's dissertation).
//!
//! The leader asks its successor to campaign. The successor's requests name the transfer, so voters
//! grant them although the leader's lease is still running. Openraft's own trigger is not used: it
//! sends requests that 0.1.4 rejects, and leaves a leader that accepts no writes if the
//! transfer fails.

use std::sync::Arc;
use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use thane::Error;
use thane::consistent::Position;
use thane::sync::lock;
use thane::topics::authority::{Change, Hints, KEYS_TOPIC, Question, service};
use tokio::time::{Instant, sleep};

use super::{ELECTION_TIMEOUT, Metrics, REACHABLE_FOR, RPC_TIMEOUT, RaftGroup, stopped};
use crate::member::Member;
use crate::types::{ANY_DISK, DiskId, Vote, VoterRequest, VoterResponse};

/// How often the leader checks the progress of a transfer.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A leader whose current sync has taken this long looks for a follower whose disk is [`FASTER_BY`]
/// times as fast.
const SLOW_SYNC: Duration = Duration::from_secs(2);
const FASTER_BY: u32 = 4;
/// The pause after such a handover, whether or not it has succeeded.
const HANDOVER_PAUSE: Duration = Duration::from_secs(10);

impl<M: Member> RaftGroup<M> {
    pub(super) async fn transfer_leadership(
        &self,
        successor: DiskId,
        name: &str,
    ) -> Result<(), Error> {
        let heartbeat = VoterRequest::Heartbeat {
            term: self.metrics().current_term,
        };
        if !self.agrees(name, successor, &heartbeat).await {
            return Err(Error::in_doubt(format!(
                "{name} does not respond, or is still recovering its log"
            )));
        }
        let delay = self.quorum_delay();
        if self.shared.replica.revision() > 0 {
            // Without a confirmation, a successor that has just restarted would pause writes to
            // wait for reports.
            let hints = Hints {
                replica: Some(Position::default()),
                ..Hints::default()
            };
            let confirm = hints.after(&Question::Ends(vec![KEYS_TOPIC]));
            _ = self
                .member
                .call(name, service(self.group), confirm, RPC_TIMEOUT + delay)
                .await;
        }
        *lock(&self.successor) = Some(successor);
        wait_until(RPC_TIMEOUT + delay, || {
            self.has_replicated_everything(successor)
        })
        .await;
        let stands_in =
            self.member.is_stopping() && self.agrees(name, successor, &VoterRequest::StandIn).await;
        if stands_in
            || self.agrees(name, successor, &VoterRequest::Campaign).await
            || self
                .agrees(name, successor, &VoterRequest::TimeoutNow)
                .await
        {
            wait_until(5 * ELECTION_TIMEOUT + delay, || {
                self.other_leader().is_some()
            })
            .await;
        }
        *lock(&self.successor) = None;
        if self.other_leader() == Some(successor) {
            Ok(())
        } else {
            Err(Error::unavailable(format!(
                "{name} was not elected; try again"
            )))
        }
    }

    /// Whether every accepted write has its response, and the successor has the whole log.
    fn has_replicated_everything(&self, successor: DiskId) -> bool {
        let metrics = self.metrics();
        let replicated = metrics
            .replication
            .and_then(|progress| *progress.get(&successor)?);
        replicated == self.log.last()
            && Arc::strong_count(&self.pending_writes) == 1
            && self.waiting_callers().is_empty()
    }

    pub(super) fn successor(&self) -> Option<DiskId> {
        *lock(&self.successor)
    }

    pub(super) fn is_transferring(&self) -> bool {
        self.successor().is_some()
    }

    /// Campaigns at the request of the leader.
    pub(super) async fn take_over(&self, by: &str) -> Result<VoterResponse, Error> {
        let metrics = self.metrics();
        let leader = metrics
            .membership_config
            .membership()
            .get_node(&metrics.vote.leader_id.node_id);
        if !metrics.vote.committed {
            self.raft.trigger().elect(false).await.map_err(stopped)?;
        } else if leader.is_some_and(|leader| leader.addr == by) {
            self.accept_transfer(metrics.vote, self.own).await?;
        }
        Ok(VoterResponse::Yes)
    }

    /// Ends openraft's lease on this follower, so that it can campaign.
    pub(super) async fn end_lease(&self) -> Result<(), Error> {
        let vote = self.with_metrics(|metrics| metrics.vote);
        self.accept_transfer(vote, ANY_DISK).await
    }

    async fn accept_transfer(&self, vote: Vote, successor: DiskId) -> Result<(), Error> {
        let request = TransferLeaderRequest::new(vote, successor, None);
        let handled = self.raft.handle_transfer_leader(request).await;
        handled.map_err(stopped)?.map_err(stopped)
    }

    /// Returns the follower with the fastest disk, if this leader's disk is slow and a majority is
    /// much faster.
    pub(super) fn faster_follower(&self, metrics: &Metrics) -> Option<String> {
        let busy = self.disk.busy_for();
        if busy < SLOW_SYNC {
            return None;
        }
        let others = self.others(metrics);
        let voters = others.len() + 1;
        let mut faster = Vec::new();
        for (disk, name) in others {
            // An append from before this sync says nothing about a storage system that all voters
            // share.
            if let Some((began, took)) = self.network.last_contact.follower(disk).last_append
                && began.elapsed() < busy + POLL_INTERVAL
                && took < busy / FASTER_BY
                && self.network.last_contact.is_reached(disk, REACHABLE_FOR)
            {
                faster.push((took, name));
            }
        }
        let is_majority = faster.len() > voters / 2;
        faster
            .into_iter()
            .min()
            .filter(|_| is_majority)
            .map(|(_, name)| name)
    }

    pub(super) async fn hand_over_to_faster(self: Arc<Self>, name: String) {
        let busy = self.disk.busy_for().as_secs();
        tracing::warn!(target: "thane::order", kind = "order_leader_disk_slow", "this leader's disk has not finished a write for {busy} s, so it hands over to {name}");
        _ = self.change(Change::Lead(name)).await;
        sleep(HANDOVER_PAUSE).await;
    }

    pub(super) async fn agrees(&self, name: &str, voter: DiskId, request: &VoterRequest) -> bool {
        self.network.call(name, voter, request, RPC_TIMEOUT).await == Ok(VoterResponse::Yes)
    }

    fn other_leader(&self) -> Option<DiskId> {
        self.with_metrics(|metrics| self.leader(metrics))
            .filter(|id| *id != self.own)
    }
}

/// Returns false if the condition does not hold in time.
async fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let until = Instant::now() + timeout;
    while !condition() {
        if Instant::now() >= until {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
