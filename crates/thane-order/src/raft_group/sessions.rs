//! The leader's supervision of sessions and lock delays.

use std::sync::Arc;
use std::time::Duration;

use thane::CollectExt;
use thane::consistent::{Command, ConsistentStore, Session, SessionId};
use thane::sync::lock;
use thane::task::boxed;
use tokio::time::Instant;

use super::{RPC_TIMEOUT, RaftGroup};
use crate::leases::{Due, Mark, Tenure};
use crate::member::{Member, PlantedBug};
use crate::types::{LeaderId, Vote, VoterRequest};

/// How often the leader checks for expired sessions.
const LOOK: Duration = Duration::from_millis(100);
/// How often the leader checks for failed members that have sessions, in multiples of [`LOOK`].
const LOOKS_FOR_MEMBERS: u64 = 5;
/// The session check that represents the health of the session's member, as in Consul.
const MEMBER_CHECK: &str = "serfHealth";

impl<M: Member> RaftGroup<M> {
    /// Ends expired sessions and lock delays.
    pub(super) async fn keep_sessions(self: Arc<Self>) {
        for look in 0_u64.. {
            self.look_for_outdated_voters().await;
            tokio::time::sleep(LOOK).await;
            let replica = &self.shared.replica;
            if replica.revision() == 0 {
                continue;
            }
            let previous = *lock(&self.shared.previous_leader);
            lock(&self.leases).note_previous_leader(previous, Instant::now());
            let delays =
                replica.read(|store| lock(&self.leases).ended_delays(store, Instant::now()));
            let can_renew = self.cannot_lead().is_none() && self.cannot_decide().is_none();
            let Some(tenure) = self.tenure().filter(|_| can_renew) else {
                lock(&self.leases).interrupt();
                continue;
            };
            let Due {
                mut commands,
                marks,
            } = replica.read(|store| lock(&self.leases).due(store, tenure, Instant::now()));
            self.send_marks(tenure.leader, &marks);
            if self.member.has_bug(PlantedBug::EndsSessionsByClock) {
                commands = self.sessions_over_by_clock();
            }
            commands.extend(delays);
            if look % LOOKS_FOR_MEMBERS == 0 {
                let lost = self.sessions_of_lost_members().await;
                commands.extend(lost.into_iter().map(Command::End));
            }
            // Another leader may have extended the leases in the meantime.
            if !commands.is_empty() && self.tenure() == Some(tenure) {
                // If this fails, the next round retries.
                _ = self.decide(commands, 0).await;
            }
        }
    }

    /// Identifies this voter's leadership, once it has applied all entries of earlier leaders.
    pub(super) fn tenure(&self) -> Option<Tenure> {
        let leader = self.with_metrics(|metrics| metrics.vote.leader_id);
        let previous = *lock(&self.shared.previous_leader);
        let is_own = leader.node_id == self.own && self.has_epoch(leader.term);
        is_own.then_some(Tenure { leader, previous })
    }

    /// A voter that misses the marks restarts those leases if it is elected, so nothing is retried.
    fn send_marks(&self, leader: LeaderId, marks: &[Mark]) {
        if marks.is_empty() {
            return;
        }
        for (disk, name) in self.others(&self.metrics()) {
            let network = self.network.clone();
            let request = VoterRequest::Overdue {
                leader: Vote::new_committed(leader.term, leader.node_id),
                marks: marks.to_vec(),
            };
            tokio::spawn(boxed(async move {
                _ = network.call(&name, disk, &request, RPC_TIMEOUT).await;
            }));
        }
    }

    pub(super) fn note_overdue(&self, leader: LeaderId, marks: &[Mark]) {
        let replica = &self.shared.replica;
        replica.read(|store| lock(&self.leases).note_marks(store, leader, marks, Instant::now()));
    }

    fn sessions_over_by_clock(&self) -> Vec<Command> {
        let now = self.member.clock();
        let is_over = |session: &Session| now.saturating_sub(session.since) > session.lease_ms;
        self.shared.replica.read(|store| {
            let over = store.sessions().filter(|(_, session)| is_over(session));
            over.map(|(id, _)| Command::End(id)).collect()
        })
    }

    async fn sessions_of_lost_members(&self) -> Vec<SessionId> {
        let bound = self.shared.replica.read(|store: &ConsistentStore| {
            let sessions = store
                .sessions()
                .filter(|(_, session)| session.checks.iter().any(|check| check == MEMBER_CHECK));
            sessions
                .map(|(id, session)| (id, session.member.clone()))
                .collect::<Vec<_>>()
        });
        // If this process stalls during the lookup, the stall must not count as absence.
        let now = Instant::now();
        let absent = self
            .member
            .lost(bound.iter().map(|(_, member)| member.clone()).collect_set())
            .await;
        let lost = lock(&self.leases).gone(absent, now);
        bound
            .into_iter()
            .filter(|(_, member)| lost.contains(member))
            .map(|(id, _)| id)
            .collect()
    }
}
