//! Replaces a leader that can call the other voters, but that they cannot call.
//!
//! A firewall that blocks only incoming connections has this effect. Raft sees nothing wrong,
//! because the leader opens all of its connections, but no other member's request reaches the
//! leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane::topics::authority::{Change, service};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{REACHABLE_FOR, RaftGroup};
use crate::member::Member;
use crate::types::{DiskId, VoterRequest, VoterResponse};

/// How often the leader asks one follower to call it. The connection stays open for longer than
/// this.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of the follower's call, which may have to open a connection.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay after the followers have failed to elect a successor, because each attempt pauses the
/// leader's own writes.
const RETRY_DELAY: Duration = Duration::from_secs(30);

impl<M: Member> RaftGroup<M> {
    pub(super) async fn step_down_if_unreachable(self: Arc<Self>) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let metrics = self.metrics();
            let mut followers = self.others(&metrics);
            let voters = followers.len() + 1;
            followers
                .retain(|(disk, _)| self.network.last_contact.is_reached(*disk, REACHABLE_FOR));
            // The followers have to elect the successor without this voter.
            let needed = voters / 2 + 1;
            if !self.leads(&metrics)
                || followers.len() < needed
                || self.blocked(&followers[..1]).await.is_empty()
            {
                continue;
            }
            let mut blocked = self.blocked(&followers).await;
            if blocked.len() < needed {
                continue;
            }
            let successor = blocked.swap_remove(0);
            tracing::warn!(target: "thane::order", kind = "order_leader_unreachable", "the other voters cannot connect to this leader, so it hands over to {successor}; \
                 allow incoming TCP connections to its gossip port");
            // The successor cannot reach this voter either, so the transfer reports a failure even
            // if it has succeeded.
            _ = self.change(Change::Lead(successor)).await;
            sleep(CHECK_INTERVAL).await;
            if self.leads(&self.metrics()) {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Returns the followers that cannot call this leader. If one of them can, there are none,
    /// because that follower relays the members' requests.
    async fn blocked(&self, followers: &[(DiskId, String)]) -> Vec<String> {
        let mut calls = JoinSet::new();
        let mut blocked = Vec::new();
        for (disk, name) in followers.iter().cloned() {
            let network = self.network.clone();
            calls.spawn(Box::pin(async move {
                (
                    network
                        .call(&name, disk, &VoterRequest::CallBack, 2 * CALL_TIMEOUT)
                        .await,
                    name,
                )
            }));
        }
        for (response, name) in calls.join_all().await {
            match response {
                Ok(VoterResponse::No) => blocked.push(name),
                Ok(_) => return Vec::new(),
                Err(_) => {}
            }
        }
        blocked
    }

    /// Reports whether this follower can call the leader, which rejects the empty request
    /// immediately. The call uses the same connection as relayed requests, so it also keeps that
    /// connection open if the leader accepts no new ones.
    pub(super) async fn call_back(&self, leader: &str) -> VoterResponse {
        let timeout = CALL_TIMEOUT + self.quorum_delay();
        let response = self
            .member
            .call(leader, service(self.group), Bytes::new(), timeout)
            .await;
        VoterResponse::yes_if(response.is_ok())
    }
}
