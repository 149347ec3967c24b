//! Leader election: heartbeats, pre-votes and votes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::error::{Fatal, RaftError};
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::client_write::CommitProgress;
use super::{
    DISK_TIMEOUT, ELECTION_TIMEOUT, Metrics, PRE_VOTE_SILENCE, REACHABLE_FOR, RPC_TIMEOUT, RaftGroup, TICK,
};
use crate::member::{Member, PlantedBug};
use crate::types::{DiskId, LogId, VoterRequest, VoterResponse};

/// The state that was last logged, so that only changes are logged.
#[derive(Debug, Default)]
struct LoggedState {
    leads: bool,
    is_cut_off: bool,
}

impl<M: Member> RaftGroup<M> {
    /// Sends heartbeats as the leader, and campaigns after an election timeout. A pre-vote comes first, so that a voter that returns from a partition does not
    /// depose a working leader.
    pub(super) async fn run_elections(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut calls = JoinSet::new();
        let mut rests_until = Instant::now();
        let (mut logged, mut progress) = (LoggedState::default(), CommitProgress::default());
        for tick in 0_u64.. {
            ticks.tick().await;
            while calls.try_join_next().is_some() {}
            let metrics = self.metrics();
            let leads = self.leads(&metrics);
            self.shared.leads.store(leads, Ordering::Relaxed);
            self.log_changes(&metrics, leads, &mut logged);
            if !self.is_voter(&metrics) {
                continue;
            }
            if leads {
                self.detect_stall(&metrics, &mut progress);
                if tick % 2 == 0
                    && self.disk.busy_for() < DISK_TIMEOUT
                    && !self.transfers_leadership.load(Ordering::Relaxed)
                {
                    // An unreachable voter gets one heartbeat per second.
                    let is_due =
                        |id| tick % 20 == 0 || self.network.last_contact.is_reached(id, REACHABLE_FOR);
                    for (id, name) in self.others(&metrics).into_iter().filter(|(id, _)| is_due(*id)) {
                        let raft_group = Arc::clone(&self);
                        let alive = VoterRequest::Heartbeat { term: metrics.current_term };
                        calls.spawn(Box::pin(async move {
                            drop(raft_group.network.call(&name, id, &alive, REACHABLE_FOR).await);
                        }));
                    }
                }
            } else if self.network.last_contact.leader_silence() > ELECTION_TIMEOUT
                && Instant::now() >= rests_until
                && !self.transfers_leadership.load(Ordering::Relaxed)
                && self.disk.busy_for() < RPC_TIMEOUT
            {
                // The check waits for voters that are down, so an ordinary failover skips it.
                let is_outage = self.network.last_contact.leader_silence() > 5 * ELECTION_TIMEOUT;
                if is_outage
                    && self.stops_if_superseded(self.others(&metrics).into_iter().map(|it| it.1)).await
                {
                    return;
                }
                if self.wins_pre_vote(&metrics).await
                    && self.network.last_contact.leader_silence() > ELECTION_TIMEOUT
                {
                    // `failed` reports any error.
                    _ = self.raft.trigger().elect().await;
                }
                // Random backoff after a split vote.
                let chance = self.member.clock() ^ self.own;
                rests_until = Instant::now() + Duration::from_millis(150 + chance % 150);
            }
        }
    }

    /// Logs when this voter gains or loses leadership, and when it loses or regains the quorum.
    fn log_changes(&self, metrics: &Metrics, leads: bool, logged: &mut LoggedState) {
        let group = if self.group == 0 { String::new() } else { format!(" of group {}", self.group) };
        if std::mem::replace(&mut logged.leads, leads) != leads {
            let term = metrics.current_term;
            let what = if leads { "leads" } else { "no longer leads" };
            tracing::info!(target: "thane::order", kind = "order_leader", "{} {what} the voters{group} (term {term})", self.member.name());
        }
        let (reached, voters) = self.reached(metrics);
        // A follower makes no calls, but receives them from its leader.
        let has_leader = !leads && self.network.last_contact.leader_silence() < REACHABLE_FOR;
        let is_cut_off =
            voters > 1 && !has_leader && reached <= voters / 2 && self.since.elapsed() > REACHABLE_FOR;
        if std::mem::replace(&mut logged.is_cut_off, is_cut_off) != is_cut_off {
            if is_cut_off {
                tracing::warn!(target: "thane::order", kind = "order_no_quorum", "no quorum, so this voter cannot order writes: {reached} of {voters} voters{group} can be reached");
            } else {
                tracing::info!(target: "thane::order", kind = "order_quorum", "{reached} of {voters} voters{group} can be reached again");
            }
        }
    }

    /// Runs the pre-vote, which checks whether a majority would vote for this voter without changing any term.
    async fn wins_pre_vote(&self, metrics: &Metrics) -> bool {
        let others = self.others(metrics);
        let voters = others.len() + 1;
        let pre_vote = Arc::new(VoterRequest::PreVote { last: self.log.last() });
        let mut answers = JoinSet::new();
        for (id, name) in others {
            let (network, pre_vote) = (self.network.clone(), Arc::clone(&pre_vote));
            answers.spawn(async move {
                network.call(&name, id, &pre_vote, RPC_TIMEOUT).await == Ok(VoterResponse::Yes)
            });
        }
        let mut yes = 1;
        while yes <= voters / 2 {
            match answers.join_next().await {
                Some(answer) => yes += usize::from(matches!(answer, Ok(true))),
                None => return false,
            }
        }
        true
    }

    /// Takes over from a leader that steps down. The others refuse to vote until their leader lease has expired.
    pub(super) async fn campaign(self: Arc<Self>) {
        let until = Instant::now() + 4 * ELECTION_TIMEOUT;
        tokio::time::sleep(ELECTION_TIMEOUT).await;
        while Instant::now() < until && !self.leads(&self.metrics()) {
            _ = self.raft.trigger().elect().await;
            tokio::time::sleep(2 * TICK).await;
        }
    }

    pub(super) async fn vote(
        &self,
        mut request: VoteRequest<DiskId>,
    ) -> Result<VoteResponse<DiskId>, RaftError<DiskId>> {
        if self.is_recent_enough(request.last_log_id).await? {
            request.last_log_id = request.last_log_id.max(self.log.last());
        }
        let answer = self.raft.vote(request).await?;
        if answer.vote_granted {
            self.network.last_contact.heard_from_leader();
        }
        Ok(answer)
    }

    /// Whether this voter grants a pre-vote.
    pub(super) async fn would_vote(&self, last: Option<LogId>) -> bool {
        let metrics = self.metrics();
        let (reached, voters) = self.reached(&metrics);
        let has_leader = if self.leads(&metrics) {
            reached > voters / 2
        } else {
            self.network.last_contact.leader_silence() < PRE_VOTE_SILENCE
        };
        !has_leader && matches!(self.is_recent_enough(last).await, Ok(true))
    }

    /// Whether a candidate whose log ends here may get this vote.
    ///
    /// A departing voter may hold the only copy of the entry that removes it, as happens when a leader has just removed
    /// itself. The other voters then cannot win an election without its vote. Raft lets the departing voter campaign
    /// (section 4.2.2 of Ongaro's dissertation), but openraft does not. The departing voter therefore votes for any
    /// candidate whose log has the configuration before that entry. This is safe, because such a candidate also needs a
    /// majority of the remaining voters, which compare whole logs.
    async fn is_recent_enough(&self, last: Option<LogId>) -> Result<bool, Fatal<DiskId>> {
        if last >= self.log.last() {
            return Ok(true);
        }
        if self.member.has_bug(PlantedBug::KeepsItsVote) {
            return Ok(false);
        }
        let own = self.own;
        self.raft
            .with_raft_state(move |state| {
                let (committed, effective) =
                    (state.membership_state.committed(), state.membership_state.effective());
                committed.log_id() < effective.log_id()
                    && committed.voter_ids().any(|id| id == own)
                    && effective.voter_ids().all(|id| id != own)
                    && last >= *committed.log_id()
            })
            .await
    }
}
