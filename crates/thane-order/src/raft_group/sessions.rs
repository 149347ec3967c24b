//! The leader's supervision of sessions and lock delays.

use std::sync::Arc;
use std::time::Duration;

use thane::CollectExt;
use thane::consistent::{Command, ConsistentStore, Session, SessionId};
use thane::sync::lock;
use tokio::time::Instant;

use super::RaftGroup;
use crate::leases::Leases;
use crate::member::{Member, PlantedBug};

/// How often the leader checks for expired sessions.
const LOOK: Duration = Duration::from_millis(100);
/// How often the leader checks for failed members that have sessions, in multiples of [`LOOK`].
const LOOKS_FOR_MEMBERS: u64 = 5;
/// The session check that represents the health of the session's member, as in Consul.
const MEMBER_CHECK: &str = "serfHealth";

impl<M: Member> RaftGroup<M> {
    /// Ends expired sessions and lock delays.
    pub(super) async fn keep_sessions(self: Arc<Self>) {
        let mut leases = Leases::default();
        let mut term = 0;
        for look in 0_u64.. {
            tokio::time::sleep(LOOK).await;
            let is_used = self.shared.replica.revision() > 0;
            if !is_used || self.cannot_lead().is_some() || self.cannot_decide().is_some() {
                // A new leader restarts all timers. So does a leader after an outage, during which
                // no session could be renewed.
                leases = Leases::default();
                continue;
            }
            if self.term() != term {
                // Another leader may have extended leases since the last look, without the log.
                term = self.term();
                leases = Leases::default();
            }
            let mut due = self
                .shared
                .replica
                .read(|store| leases.due(store, Instant::now()));
            if self.member.has_bug(PlantedBug::EndsSessionsByClock) {
                let now = self.member.clock();
                due = self.shared.replica.read(|store| {
                    let is_over =
                        |session: &Session| now.saturating_sub(session.since) > session.lease_ms;
                    store
                        .sessions()
                        .filter(|(_, session)| is_over(session))
                        .map(|(id, _)| Command::End(id))
                        .collect()
                });
            }
            if look % LOOKS_FOR_MEMBERS == 0 {
                due.extend(
                    self.sessions_of_lost_members(&mut leases)
                        .await
                        .into_iter()
                        .map(Command::End),
                );
            }
            if self.term() != term {
                continue;
            }
            self.shared
                .replica
                .read(|store| lock(&self.extensions).filter(store, &mut due, Instant::now()));
            if !due.is_empty() {
                // If this fails, the next round retries.
                _ = self.decide(due, 0).await;
            }
        }
    }

    async fn sessions_of_lost_members(&self, leases: &mut Leases) -> Vec<SessionId> {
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
        let lost = leases.gone(absent, now);
        bound
            .into_iter()
            .filter(|(_, member)| lost.contains(member))
            .map(|(id, _)| id)
            .collect()
    }
}
