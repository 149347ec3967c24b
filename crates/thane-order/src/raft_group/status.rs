//! The group's status as this voter sees it, from which agents work out how many more voters may
//! fail.

use std::sync::Arc;
use std::time::Duration;

use openraft::BasicNode;
use thane::SortExt;
use thane::topics::authority::{Answer, Question, Voter, VoterStatus, service};
use tokio::task::JoinSet;

use super::{ELECTION_TIMEOUT, REACHABLE_FOR, RPC_TIMEOUT, RaftGroup};
use crate::member::Member;
use crate::types::DiskId;

/// The interval at which a follower contacts the other voters.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A follower reports a voter as reachable if it has responded within this time, so one slow probe
/// does not count.
const PROBED_FOR: Duration = Duration::from_secs(4);

impl<M: Member> RaftGroup<M> {
    /// Tests the connections that an election would need. Raft itself does not use them while it
    /// has a leader.
    pub(super) async fn probe_voters(self: Arc<Self>) {
        let mut probes = JoinSet::new();
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            while probes.try_join_next().is_some() {}
            let metrics = self.metrics();
            if self.leads(&metrics) || !self.is_voter(&metrics) {
                continue;
            }
            for (id, name) in self.others(&metrics) {
                let network = self.network.clone();
                let hello = self.setup.hello(false);
                probes.spawn(Box::pin(async move {
                    drop(network.call(&name, id, &hello, PROBED_FOR).await);
                }));
            }
        }
    }

    pub(crate) async fn status(&self) -> VoterStatus {
        let metrics = self.metrics();
        let members = metrics.membership_config.membership();
        let leads = self.leads(&metrics);
        let has_leader = leads || self.network.last_contact.leader_silence() < ELECTION_TIMEOUT;
        let leader = self
            .leader(&metrics)
            .filter(|_| has_leader)
            .and_then(|id| members.get_node(&id));
        let within = if has_leader && !leads {
            PROBED_FOR
        } else {
            REACHABLE_FOR
        };
        let last = metrics.last_log_index.unwrap_or_default();
        let voter = |(id, node): (&DiskId, &BasicNode)| {
            let replicated = metrics
                .replication
                .as_ref()
                .and_then(|progress| progress.get(id).copied());
            let behind = match replicated {
                Some(log_id) => Some(last - log_id.map_or(0, |it| it.index).min(last)),
                None => (*id == self.own).then_some(0),
            };
            // A voter that needs a snapshot cannot take part in a quorum until it has one.
            let is_loading = self.network.last_contact.follower(*id).receiving.is_some();
            let is_reached = *id == self.own || self.network.last_contact.is_reached(*id, within);
            // During a change, both configurations need a quorum. A voter that is in only one of
            // them is counted if it is down, but not if it is up, so that the list is no more
            // tolerant than either configuration.
            let mut memberships = members
                .get_joint_config()
                .iter()
                .map(|voters| voters.contains(id));
            let has_vote = if leads && is_reached {
                memberships.all(|it| it)
            } else {
                memberships.any(|it| it)
            };
            Voter {
                name: node.addr.clone(),
                has_vote,
                is_reached: is_reached && !(is_loading && has_vote),
                behind: behind.filter(|_| leads),
            }
        };
        let mut voters: Vec<_> = members.nodes().map(voter).collect();
        voters.sort_indirect_by(|a, b| a.name.cmp(&b.name));
        let disk = self.disk.clone();
        let (median, slowest) = self.disk.times();
        VoterStatus {
            leader: leader.map(|it| it.addr.clone()),
            term: metrics.current_term,
            voters,
            decided: metrics.last_applied.map_or(0, |it| it.index),
            sync: (median.as_micros() as u64, slowest.as_micros() as u64),
            disk: self.member.offload(move || disk.space()).await,
            problem: (self.was_reverted && members.nodes().next().is_none())
                .then(|| thane::topics::authority::REVERTED_DISK.to_owned())
                .or_else(|| self.copied_disk(self.own, &self.member.name()))
                .or_else(|| self.abstention())
                .or_else(|| self.wait_for_write()),
        }
    }
}

/// Asks a voter for its status.
pub(super) async fn status_of(
    member: &impl Member,
    group: u32,
    voter: &str,
) -> Option<Box<VoterStatus>> {
    let response = member
        .call(
            voter,
            service(group),
            Question::Status.encode(),
            RPC_TIMEOUT,
        )
        .await;
    match Answer::decode(&response.ok()?) {
        Ok(Answer::Status(status)) => Some(status),
        _ => None,
    }
}
