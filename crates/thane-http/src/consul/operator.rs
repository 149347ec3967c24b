//! `/v1/operator/…`: the read-only routes about Consul's servers, for which the voters stand in.

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use serde_json::{Value, json};

use super::blocking;
use super::records::node_id;
use crate::error::Reply;
use crate::{Api, ApiError, Params};

/// The state of the voters, as [`Control::raft_status`](crate::Control::raft_status) reports it.
#[derive(Debug, Clone, Default)]
pub struct RaftStatus {
    /// Whether a leader has a quorum.
    pub has_quorum: bool,
    /// The number of additional voter failures that can be tolerated.
    pub failure_tolerance: usize,
    /// The voters, and the members that are becoming voters.
    pub servers: Vec<RaftServer>,
}

/// A voter, or a member that is becoming one.
#[derive(Debug, Clone, Default)]
pub struct RaftServer {
    /// The member's name.
    pub name: String,
    /// Whether it is the leader.
    pub is_leader: bool,
    /// Whether it has a vote.
    pub is_voter: bool,
    /// Whether it is reachable and participates in Raft.
    pub is_healthy: bool,
    /// The number of entries that it knows to be committed.
    pub last_index: u64,
}

pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/operator/raft/configuration", get(configuration))
        .route("/v1/operator/autopilot/health", get(health))
}

fn no_leader() -> ApiError {
    ApiError::internal("No cluster leader")
}

async fn configuration(State(api): State<Api>, params: Params) -> Reply {
    let status = api.control().raft_status().await?;
    if !status.has_quorum && !params.has("stale") {
        return Err(no_leader());
    }
    let mut servers = Vec::new();
    for server in &status.servers {
        let (mut entry, _status) = describe(&api, server).await;
        entry["Node"] = json!(server.name);
        entry["ProtocolVersion"] = json!("3");
        servers.push(entry);
    }
    blocking::json(&json!({ "Servers": servers, "Index": 0 }))
}

/// As in Consul, the status is 429 unless every voter is healthy.
async fn health(State(api): State<Api>) -> Reply {
    let status = api.control().raft_status().await?;
    if !status.has_quorum {
        return Err(no_leader());
    }
    let mut servers = Vec::new();
    for server in &status.servers {
        let (mut entry, serf_status) = describe(&api, server).await;
        entry["Name"] = json!(server.name);
        entry["SerfStatus"] = json!(serf_status);
        entry["Healthy"] = json!(server.is_healthy);
        entry["Version"] = json!(api.settings().consul_version);
        // The voters do not report these three. A negative duration is Consul's value for an
        // unknown contact.
        entry["LastContact"] = json!(if server.is_healthy { "0s" } else { "-1ns" });
        entry["LastTerm"] = json!(0);
        entry["StableSince"] = json!("0001-01-01T00:00:00Z");
        servers.push(entry);
    }
    let is_healthy = status.servers.iter().all(|server| server.is_healthy);
    let body = json!({ "Healthy": is_healthy, "FailureTolerance": status.failure_tolerance, "Servers": servers });
    let mut response = blocking::json(&body)?;
    if !is_healthy {
        *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    }
    Ok(response)
}

/// Returns the fields that both routes have, and the member's status. As in `status/peers`, the
/// name stands in for an unknown address.
async fn describe(api: &Api, server: &RaftServer) -> (Value, String) {
    let member = api.node().member(&server.name).await;
    let entry = json!({
        "ID": node_id(&server.name),
        "Address": member.as_ref().map_or_else(|| server.name.clone(), |member| member.addr.to_string()),
        "Leader": server.is_leader,
        "Voter": server.is_voter,
        "LastIndex": server.last_index,
    });
    (
        entry,
        member.map_or_else(|| "none".to_owned(), |member| member.status.to_string()),
    )
}
