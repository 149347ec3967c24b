//! The group's status as this voter sees it, from which agents work out how many more voters may
//! fail.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::BasicNode;
use thane::SortExt;
use thane::topics::authority::{Answer, Question, Voter, VoterStatus, service};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{ELECTION_TIMEOUT, REACHABLE_FOR, RaftGroup};
use crate::distance::DISTANCE_MAX;
use crate::member::Member;
use crate::types::{DiskId, VoterResponse};

/// The interval at which a voter contacts the other voters.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A follower reports a voter as reachable if it has responded within this time, so one slow probe
/// does not count.
pub(super) const PROBED_FOR: Duration = Duration::from_secs(4);
/// The timeout of a request for a status. It covers a new connection to the farthest supported voter.
pub(super) const STATUS_TIMEOUT: Duration = DISTANCE_MAX.saturating_mul(3);

impl<M: Member> RaftGroup<M> {
    /// Measures the round trips, and tests the connections that an election would need. Raft itself
    /// does not use those while it has a leader.
    pub(super) async fn probe_voters(self: Arc<Self>) {
        let mut probes = JoinSet::new();
        // One probe at a time, so that a pause yields only one slow sample.
        let mut pending = BTreeSet::new();
        loop {
            while let Some(Ok(id)) = probes.try_join_next() {
                pending.remove(&id);
            }
            let metrics = self.metrics();
            let others = self.others(&metrics);
            let is_voter = |id| others.iter().any(|(other, _)| *other == id);
            let contact = &self.network.last_contact;
            contact.with_distances(|it| it.retain(is_voter));
            self.versions.retain(is_voter);
            for (id, name) in others {
                if self.is_voter(&metrics) && pending.insert(id) {
                    probes.spawn(Box::pin(Arc::clone(&self).probe(id, name)));
                }
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    async fn probe(self: Arc<Self>, id: DiskId, name: String) -> DiskId {
        let hello = self.setup.hello(false).encode(id);
        let service = crate::network::service(self.group);
        let began = Instant::now();
        let response = self.member.call(&name, service, hello, PROBED_FOR).await;
        let Ok(response) = response else {
            return id;
        };
        // The refusal of a voter that has lost its disk shows its distance too.
        let contact = &self.network.last_contact;
        contact.with_distances(|it| it.record(id, began.elapsed()));
        let Ok(VoterResponse::Hello { commands, .. }) = VoterResponse::decode(&response) else {
            return id;
        };
        self.versions.record(id, commands);
        // A leader counts only the voters that respond to its heartbeats.
        if !self.with_metrics(|metrics| self.leads(metrics)) {
            contact.answered(id);
        }
        id
    }

    /// Whether a quorum that needs this voter would be too slow for the members.
    fn is_too_far(&self, id: DiskId) -> bool {
        let contact = &self.network.last_contact;
        contact.with_distances(|it| it.distance(id)) > Some(DISTANCE_MAX)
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
            // A voter that responds but cannot help a quorum must not count toward the tolerance.
            let is_loading_voter = is_loading && has_vote;
            let can_help = !is_loading_voter && !self.is_too_far(*id);
            Voter {
                name: node.addr.clone(),
                has_vote,
                is_reached: is_reached && can_help,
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
    time_limit: Duration,
) -> Option<Box<VoterStatus>> {
    let response = member
        .call(voter, service(group), Question::Status.encode(), time_limit)
        .await;
    match Answer::decode(&response.ok()?) {
        Ok(Answer::Status(status)) => Some(status),
        _ => None,
    }
}
