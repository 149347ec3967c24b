//! `/v1/status`: the leader and the voters, for an agent whose keys are replicated with Raft.

use std::time::Duration;

use thane::Node;
use thane::consistent::Usage;

use crate::ApiError;
use crate::consul::blocking;
use crate::error::Reply;

/// Maximum time to look for the leader. It is short because health checks poll this route. The
/// response after a timeout is an empty string, as in Consul during an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// Responds with the leader's address, or with an empty string if no leader confirms that it has a
/// quorum.
pub(in crate::consul) async fn leader(node: &Node) -> Reply {
    let find = async {
        let kv = node.consistent_parts(&[], Usage::Internal).await.ok()?;
        kv.catch_up().await.ok()?;
        address(node, &kv.leader()?).await
    };
    blocking::json(
        &tokio::time::timeout(LEADER_TIMEOUT, find)
            .await
            .ok()
            .flatten()
            .unwrap_or_default(),
    )
}

/// Responds with the addresses of all voters, including those that are down. A voter whose address
/// is unknown appears by name.
pub(in crate::consul) async fn peers(node: &Node) -> Reply {
    let Some(card) = node.authority().await.map_err(ApiError::internal)? else {
        let reason = node
            .missing_authority()
            .await
            .unwrap_or_else(|| "no voters are known yet".to_owned());
        return Err(ApiError::internal(format!("No cluster leader: {reason}")));
    };
    let mut peers = Vec::new();
    for voter in card.voters {
        peers.push(address(node, &voter).await.unwrap_or(voter));
    }
    blocking::json(&peers)
}

async fn address(node: &Node, member: &str) -> Option<String> {
    Some(node.member(member).await?.addr.to_string())
}
