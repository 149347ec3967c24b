//! Leader election: when to campaign, and whom to vote for.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::raft::{VoteRequest, VoteResponse};
use thane::Error;
use thane::task::boxed;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::client_write::CommitProgress;
use super::leader_lease::Silence;
use super::status::STATUS_TIMEOUT;
use super::{
    DISK_TIMEOUT, ELECTION_TIMEOUT, Metrics, PRE_VOTE_SILENCE, REACHABLE_FOR, RPC_TIMEOUT,
    RaftGroup, TICK, stopped,
};
use crate::member::Member;
use crate::types::{DiskId, LogId, TypeConfig};

/// Minimum time between two campaigns. It covers two syncs of a slow disk.
const CAMPAIGN_PAUSE: Duration = Duration::from_millis(150);
/// After this long without a leader, a voter also waits for distant voters to say whether they were
/// recovered. No failover takes that long.
const LONG_OUTAGE: Duration = Duration::from_secs(30);

/// The state that was last logged, so that only changes are logged.
#[derive(Debug, Default)]
struct LoggedState {
    leads: bool,
    is_cut_off: bool,
    leader: Option<DiskId>,
}

impl<M: Member> RaftGroup<M> {
    /// Campaigns after an election timeout. A pre-vote comes first, so that a voter that returns
    /// from a partition does not depose a working leader.
    pub(super) async fn run_elections(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut handover = JoinSet::new();
        let mut rests_until = Instant::now();
        let mut logged = LoggedState::default();
        let mut progress = CommitProgress::default();
        let quiet = Silence(&self.shared.is_quiet);
        loop {
            ticks.tick().await;
            _ = handover.try_join_next();
            let metrics = self.metrics();
            let leads = self.leads(&metrics);
            self.shared.leads.store(leads, Ordering::Relaxed);
            quiet.set(self.must_be_quiet(&metrics));
            self.log_changes(&metrics, leads, &mut logged);
            if leads {
                self.detect_stall(&metrics, &mut progress);
                if handover.is_empty()
                    && let Some(name) = self.faster_follower(&metrics)
                {
                    handover.spawn(boxed(Arc::clone(&self).hand_over_to_faster(name)));
                }
                continue;
            }
            // A vote takes as long as a sync, and another campaign would cancel this one.
            if self.disk.busy_for() >= RPC_TIMEOUT {
                rests_until = Instant::now() + self.disk.busy_for().min(DISK_TIMEOUT) * 2;
            }
            let silence = self.network.last_contact.leader_silence();
            if silence <= ELECTION_TIMEOUT || Instant::now() < rests_until || self.is_transferring()
            {
                continue;
            }
            // The check waits for voters that are down, so an ordinary failover skips it.
            let is_outage = silence > 5 * ELECTION_TIMEOUT && self.is_voter(&metrics);
            let others = self.others(&metrics).into_iter().map(|it| it.1);
            let time_limit = if silence > LONG_OUTAGE {
                STATUS_TIMEOUT
            } else {
                RPC_TIMEOUT
            };
            if is_outage && self.stops_if_superseded(others, time_limit).await {
                return;
            }
            if !self.may_vote_for(self.log.last()) {
                continue;
            }
            self.expect_jump().await;
            if self.network.last_contact.leader_silence() > ELECTION_TIMEOUT {
                self.campaign().await;
            }
            rests_until = Instant::now() + self.campaign_pause();
        }
    }

    /// Starts a pre-vote. Raft ignores it unless this voter may campaign, and `failed` reports any error.
    async fn campaign(&self) {
        if self.with_metrics(|metrics| self.is_leased(metrics)) {
            return;
        }
        _ = self.end_lease().await;
        _ = self.raft.trigger().elect(true).await;
    }

    /// The time for a pre-vote and a vote, with a random part that resolves a split vote.
    fn campaign_pause(&self) -> Duration {
        let pause = CAMPAIGN_PAUSE + self.quorum_delay() / 2;
        let chance = (self.member.clock() ^ self.own) % 150;
        pause + pause * chance as u32 / 150
    }

    /// Logs when this voter gains or loses leadership, and when it loses or regains the quorum.
    fn log_changes(&self, metrics: &Metrics, leads: bool, logged: &mut LoggedState) {
        let group = if self.group == 0 {
            String::new()
        } else {
            format!(" of group {}", self.group)
        };
        if std::mem::replace(&mut logged.leads, leads) != leads {
            let term = metrics.current_term;
            let what = if leads { "leads" } else { "no longer leads" };
            tracing::info!(target: "thane::order", kind = "order_leader", "{} {what} the voters{group} (term {term})", self.member.name());
        }
        let (reached, voters) = self.reached(metrics);
        // A follower makes no calls, but receives them from its leader.
        let has_leader = !leads && self.network.last_contact.leader_silence() < REACHABLE_FOR;
        let is_cut_off = voters > 1
            && !has_leader
            && reached <= voters / 2
            && self.since.elapsed() > REACHABLE_FOR;
        let leader = self
            .leader(metrics)
            .filter(|_| self.group == 0 && !is_cut_off && (leads || has_leader));
        if std::mem::replace(&mut logged.leader, leader) != leader {
            match self
                .others(metrics)
                .into_iter()
                .find(|(id, _)| Some(*id) == leader)
            {
                Some((_, name)) => self.member.report_leader(&name),
                None if leader == Some(self.own) => self.member.report_leader(&self.member.name()),
                None => {}
            }
        }
        if std::mem::replace(&mut logged.is_cut_off, is_cut_off) != is_cut_off {
            if is_cut_off {
                tracing::warn!(target: "thane::order", kind = "order_no_quorum", "no quorum, so this voter cannot order writes: {reached} of {voters} \
                     voters{group} can be reached");
            } else {
                tracing::info!(target: "thane::order", kind = "order_quorum", "{reached} of {voters} voters{group} can be reached again");
            }
        }
    }

    pub(super) async fn vote(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, Error> {
        let own_vote = self.with_metrics(|metrics| metrics.vote);
        if !self.may_vote_for(request.last_log_id) {
            return Ok(VoteResponse::new(own_vote, self.log.last(), false));
        }
        let candidate = request.vote.leader_id.node_id;
        if !self.with_metrics(|metrics| self.is_leased(metrics)) {
            request.leadership_transfer_from = Some(own_vote);
        }
        let response = self.raft.vote(request).await.map_err(stopped)?;
        if response.vote_granted {
            self.network.last_contact.heard_from_leader(candidate);
        }
        Ok(response)
    }

    /// Whether this voter grants a pre-vote to a candidate whose log ends here.
    pub(super) fn would_vote(&self, last: Option<LogId>) -> bool {
        // The lease does not cover a vote that was just granted.
        let has_leader = self.network.last_contact.leader_silence() < PRE_VOTE_SILENCE
            || self.with_metrics(|metrics| self.is_leased(metrics));
        !has_leader && last >= self.log.last() && self.may_vote_for(last)
    }
}
