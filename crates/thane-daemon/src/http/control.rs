//! The requests of Consul's API that concern the agent itself.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use serde_json::Value;
use thane::ErrorKind;
use thane::access::Principal;
use thane::voters::quorum::Outlook;
use thane_http::{ApiError, BoxFuture, Control, RaftServer, RaftStatus, Snapshot};
use thane_wire::rpc::{OrderStatus, OrderVoter, Reload, RestoreBackup, VoterState};

use super::backup;
use crate::operations::agent::{Join, Leave, ReadMetrics};
use crate::operations::events::SendEvent;
use crate::operations::members::ForceLeave;
use crate::operations::{Backend, Caller, Consistency, Operation};

/// Forwards these requests to the API layer. Consul uses one status for all their failures, so only
/// the message is kept.
#[derive(Debug)]
pub(crate) struct ConsulControl(Arc<Backend>);

impl ConsulControl {
    pub(crate) fn new(backend: &Arc<Backend>) -> Self {
        Self(Arc::clone(backend))
    }

    async fn call<O: Operation>(&self, operation: O) -> Result<O::Output, String> {
        self.caller()
            .call(operation)
            .await
            .map_err(|error| error.to_string())
    }

    fn caller(&self) -> Caller {
        // Consul's routes check their own permissions.
        Caller::new(&self.0, Principal::internal())
    }
}

impl Control for ConsulControl {
    fn reload(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { self.call(Reload).await.map(drop) })
    }

    fn join(&self, address: String) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.call(Join {
                addresses: &[address],
                replay: false,
            })
            .await
            .map(drop)
        })
    }

    fn leave(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { self.call(Leave { force: false }).await.map(drop) })
    }

    fn force_leave(&self, name: String, prune: bool) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.call(ForceLeave { name: &name, prune }).await })
    }

    fn user_event(&self, name: String, payload: Vec<u8>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.call(SendEvent {
                name: &name,
                payload,
                coalesce: false,
            })
            .await
        })
    }

    fn metrics(&self) -> BoxFuture<'_, Value> {
        Box::pin(async { self.call(ReadMetrics).await.unwrap_or_default() })
    }

    fn raft_status(&self) -> BoxFuture<'_, Result<RaftStatus, ApiError>> {
        Box::pin(async {
            match self.caller().call(OrderStatus).await {
                Ok(voters) => Ok(raft_status(&voters)),
                Err(error) if error.kind() == ErrorKind::Disabled => {
                    Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, error.message()))
                }
                Err(error) => Err(ApiError::internal(format!("No cluster leader: {error}"))),
            }
        })
    }

    fn save_snapshot(&self, is_stale: bool) -> BoxFuture<'_, Result<Snapshot, ApiError>> {
        Box::pin(async move {
            let download = self
                .caller()
                .save_backup(Consistency::unless_stale(is_stale))
                .await;
            let download = download.map_err(ApiError::internal)?;
            Ok(Snapshot {
                index: download.revision,
                file: backup::body(download),
            })
        })
    }

    fn restore_snapshot(&self, file: Body) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async {
            let restored =
                backup::restore_from(self.caller(), file, RestoreBackup::default()).await;
            restored.map(drop).map_err(ApiError::internal)
        })
    }
}

/// Consul has a single Raft group. The group of the consistent keys stands for it, as in
/// `status/leader`, and a voter is healthy if it participates in every group.
fn raft_status(voters: &[OrderVoter]) -> RaftStatus {
    let outlook = Outlook::of(voters);
    let is_unwell =
        |voter: &OrderVoter| voter.state != VoterState::Leads && voter.state != VoterState::Follows;
    let servers = voters
        .iter()
        .filter(|voter| voter.group == 0)
        .map(|voter| RaftServer {
            name: voter.member.clone(),
            is_leader: voter.state == VoterState::Leads,
            is_voter: voter.state != VoterState::Learns,
            is_healthy: !voters
                .iter()
                .any(|row| row.member == voter.member && is_unwell(row)),
            last_index: voter.decided,
        })
        .collect();
    RaftStatus {
        has_quorum: outlook.works,
        failure_tolerance: outlook.may_fail,
        servers,
    }
}
