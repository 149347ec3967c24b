//! Leadership transfer (section 3.10 of Ongaro's dissertation).
//!
//! Openraft's followers refuse to vote while the leader's lease lasts, which would pause writes for an election timeout.
//! The leader itself does not refuse, so among up to three voters, its vote elects the successor immediately. In larger groups,
//! the followers first end their leases. No read relies on the lease, so that is safe.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thane::Error;
use thane::consistent::Position;
use thane::topics::authority::{Hints, KEYS_TOPIC, Question, service};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{ELECTION_TIMEOUT, RPC_TIMEOUT, RaftGroup, TICK};
use crate::member::Member;
use crate::types::{DiskId, VoterRequest, VoterResponse};

/// How often the leader checks the progress of a transfer.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Number of elections that the successor may start. Each gets twice the time of the previous one, for slow disks.
const ELECTIONS_MAX: u32 = 4;

impl<M: Member> RaftGroup<M> {
    pub(super) async fn transfer_leadership(&self, successor: DiskId, name: &str) -> Result<(), Error> {
        let heartbeat = VoterRequest::Heartbeat { term: self.metrics().current_term };
        if !self.agrees(name, successor, &heartbeat).await {
            return Err(Error::in_doubt(format!("{name} does not respond")));
        }
        if self.shared.replica.revision() > 0 {
            // Without a confirmation, a successor that has just restarted would pause writes to wait for reports.
            let hints = Hints { replica: Some(Position::default()), ..Hints::default() };
            let confirm = hints.after(&Question::Ends(vec![KEYS_TOPIC]));
            _ = self.member.call(name, service(self.group), confirm, RPC_TIMEOUT).await;
        }
        self.transfers_leadership.store(true, Ordering::Relaxed);
        self.raft.runtime_config().heartbeat(false);
        let is_current = wait_until(RPC_TIMEOUT, || self.has_replicated_everything(successor)).await;
        let has_campaigned = is_current && self.elect_now(successor, name).await;
        if !has_campaigned && self.agrees(name, successor, &VoterRequest::TimeoutNow).await {
            wait_until(5 * ELECTION_TIMEOUT, || self.other_leader().is_some()).await;
        }
        self.raft.runtime_config().heartbeat(true);
        self.transfers_leadership.store(false, Ordering::Relaxed);
        if self.other_leader() == Some(successor) {
            Ok(())
        } else {
            Err(Error::unavailable(format!("{name} was not elected; try again")))
        }
    }

    /// Whether every accepted write has its response, and the successor has the whole log.
    fn has_replicated_everything(&self, successor: DiskId) -> bool {
        let metrics = self.metrics();
        let replicated = metrics.replication.and_then(|progress| *progress.get(&successor)?);
        replicated == self.log.last()
            && Arc::strong_count(&self.pending_writes) == 1
            && self.waiting_callers().is_empty()
    }

    /// Makes the successor campaign without waiting for the lease. Returns false if it could not win that way, or does not
    /// support the request.
    async fn elect_now(&self, successor: DiskId, name: &str) -> bool {
        if self.others(&self.metrics()).len() > 2 && !self.end_leases(successor).await {
            return false;
        }
        for election in 1..=ELECTIONS_MAX {
            if !self.agrees(name, successor, &VoterRequest::Campaign).await {
                return false;
            }
            if wait_until(TICK * (1 << election), || self.other_leader().is_some()).await {
                break;
            }
        }
        true
    }

    /// Returns true once the successor and enough others for a majority are free to vote.
    async fn end_leases(&self, successor: DiskId) -> bool {
        let (metrics, mut calls) = (self.metrics(), JoinSet::new());
        for (id, name) in self.others(&metrics) {
            let (network, request) =
                (self.network.clone(), VoterRequest::EndLease { term: metrics.current_term });
            calls.spawn(async move { (id, network.call(&name, id, &request, RPC_TIMEOUT).await) });
        }
        let (voters, mut free) = (calls.len() + 1, vec![self.own]);
        while free.len() <= voters / 2 || !free.contains(&successor) {
            match calls.join_next().await {
                Some(Ok((id, Ok(VoterResponse::Yes)))) => free.push(id),
                Some(_) => {}
                None => return false,
            }
        }
        true
    }

    /// Ends this follower's lease. Openraft does that only for a candidate, so this voter starts an election in which it
    /// requests no votes. To Raft, the requests are simply lost.
    pub(super) async fn end_lease(&self, term: u64) -> VoterResponse {
        // The metrics lag while a vote is being saved, and a second election would compete with the successor's.
        let current = self.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await;
        if current != Ok(term) || !self.network.last_contact.request_no_votes_in(term + 1) {
            // This term's lease has already ended.
            return VoterResponse::Yes;
        }
        self.network.last_contact.heard_from_leader();
        self.raft.trigger().elect().await.map_or(VoterResponse::No, |()| VoterResponse::Yes)
    }

    async fn agrees(&self, name: &str, voter: DiskId, request: &VoterRequest) -> bool {
        self.network.call(name, voter, request, RPC_TIMEOUT).await == Ok(VoterResponse::Yes)
    }

    fn other_leader(&self) -> Option<DiskId> {
        self.raft.metrics().borrow().current_leader.filter(|id| *id != self.own)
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
