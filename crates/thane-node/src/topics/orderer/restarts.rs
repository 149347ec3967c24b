//! The steps before and after a voter's restart that keep writes flowing.

use std::time::Duration;

use thane_wire::SortExt;

use crate::node::Node;
use crate::topics::authority::{Answer, Change, Question, Voter, VoterStatus, service};

/// Maximum time for handing over all groups.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum time to wait for a voter's status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);
/// Maximum number of log entries by which a voter that has caught up may be behind. Under load,
/// some are always in flight.
const BEHIND_MAX: u64 = 32;

impl Node {
    /// Transfers the leadership of every group that this node leads to the most current other
    /// voter, so that writes do not have to wait for an election timeout when it stops. [`Node::leave`]
    /// and [`Node::shutdown`] do this too.
    ///
    /// Returns immediately if this node is not a leader, and gives up after 4 s.
    pub async fn hand_over_leadership(&self) {
        let hand_over = async {
            for group in 0..self.groups_as_voter().await {
                self.hand_over_group(group).await;
            }
        };
        if self.within(HANDOVER_TIMEOUT, hand_over).await.is_none() {
            tracing::warn!(target: "thane::order", kind = "order_handover", "the leadership was not handed over within {HANDOVER_TIMEOUT:?}");
        }
    }

    async fn hand_over_group(&self, group: u32) {
        let status = self.voter_status(self.name(), group, STATUS_TIMEOUT).await;
        let Some(VoterStatus { mut voters, .. }) =
            status.filter(|it| it.leader.as_deref() == Some(self.name()))
        else {
            return;
        };
        voters.retain(|voter| voter.has_vote && voter.is_reached && voter.name != self.name());
        voters.sort_indirect_by_key(|voter| voter.behind);
        for Voter { name, .. } in voters {
            let request = Question::Change(Change::Lead(name.clone())).encode();
            let response = self
                .call_service(self.name(), service(group), request, HANDOVER_TIMEOUT)
                .await;
            match response.as_deref().map(Answer::decode) {
                Ok(Ok(Answer::Done)) => {
                    return tracing::info!(target: "thane::order", kind = "order_handover", "handed the leadership over to {name}");
                }
                // A different voter has won the election.
                Ok(Ok(Answer::Led(Some(_)))) => return,
                _ => {
                    tracing::warn!(target: "thane::order", kind = "order_handover", "{name} did not take over the leadership");
                }
            }
        }
    }

    /// Returns false while this node is a voter that does not count toward a working quorum: there
    /// is no leader, or the voter has no vote, is unreachable from the leader, or is still catching
    /// up. Wait for this before restarting the next voter.
    pub async fn has_caught_up_as_voter(&self) -> bool {
        for group in 0..self.groups_as_voter().await {
            let Some(voters) = self.voters_seen_by_leader(group).await else {
                return false;
            };
            let votes = || voters.iter().filter(|voter| voter.has_vote);
            let has_quorum = votes().filter(|voter| voter.is_reached).count() > votes().count() / 2;
            // While a lost disk is being replaced, the name appears twice.
            let own: Vec<_> = votes().filter(|voter| voter.name == self.name()).collect();
            if !has_quorum
                || !matches!(
                    own[..],
                    [Voter {
                        is_reached: true,
                        behind: Some(..=BEHIND_MAX),
                        ..
                    }]
                )
            {
                return false;
            }
        }
        true
    }

    async fn voters_seen_by_leader(&self, group: u32) -> Option<Vec<Voter>> {
        let leader = self
            .voter_status(self.name(), group, STATUS_TIMEOUT)
            .await?
            .leader?;
        let status = self.voter_status(&leader, group, STATUS_TIMEOUT).await?;
        (status.leader == Some(leader)).then_some(status.voters)
    }

    /// The number of groups, or 0 if this node is not a voter.
    #[doc(hidden)]
    pub async fn groups_as_voter(&self) -> u32 {
        let card = self.authority().await.ok().flatten();
        card.filter(|card| card.voters.iter().any(|voter| voter == self.name()))
            .map_or(0, |card| card.groups)
    }

    /// Requests the status of a voter. Returns `None` if it does not respond.
    #[doc(hidden)]
    pub async fn voter_status(
        &self,
        voter: &str,
        group: u32,
        timeout: Duration,
    ) -> Option<VoterStatus> {
        let service = service(group);
        let question = Question::Status.encode();
        let call = self.call_patiently(service, voter, service, question, timeout);
        let response = call.await.ok()?;
        if let Ok(Answer::Status(status)) = Answer::decode(&response) {
            Some(*status)
        } else {
            None
        }
    }
}
