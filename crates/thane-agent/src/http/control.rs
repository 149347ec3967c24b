//! The requests of Consul's API that concern the agent itself.

use std::sync::Arc;

use axum::body::Body;
use serde_json::Value;
use thane::access::Principal;
use thane_http::{ApiError, BoxFuture, Control, Snapshot};
use thane_wire::rpc::{Reload, RestoreBackup};

use super::backup;
use crate::api::agent::{Join, Leave, ReadMetrics};
use crate::api::events::SendEvent;
use crate::api::members::ForceLeave;
use crate::api::{Backend, Caller, Consistency, Operation};

/// Forwards these requests to the API layer. Consul uses one status for all their failures, so only the message is
/// kept.
#[derive(Debug)]
pub(crate) struct ConsulControl(Arc<Backend>);

impl ConsulControl {
    pub(crate) fn new(backend: &Arc<Backend>) -> Self {
        Self(Arc::clone(backend))
    }

    async fn call<O: Operation>(&self, operation: O) -> Result<O::Output, String> {
        self.caller().call(operation).await.map_err(|error| error.to_string())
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
        Box::pin(async move { self.call(Join { addresses: &[address], replay: false }).await.map(drop) })
    }

    fn leave(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { self.call(Leave).await.map(drop) })
    }

    fn force_leave(&self, name: String, prune: bool) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.call(ForceLeave { name: &name, prune }).await })
    }

    fn user_event(&self, name: String, payload: Vec<u8>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.call(SendEvent { name: &name, payload, coalesce: false }).await })
    }

    fn metrics(&self) -> BoxFuture<'_, Value> {
        Box::pin(async { self.call(ReadMetrics).await.unwrap_or_default() })
    }

    fn save_snapshot(&self, is_stale: bool) -> BoxFuture<'_, Result<Snapshot, ApiError>> {
        Box::pin(async move {
            let download = self.caller().save_backup(Consistency::unless_stale(is_stale)).await;
            let download = download.map_err(ApiError::internal)?;
            Ok(Snapshot { index: download.revision, file: backup::body(download) })
        })
    }

    fn restore_snapshot(&self, file: Body) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async {
            let restored = backup::restore_from(self.caller(), file, RestoreBackup::default()).await;
            restored.map(drop).map_err(ApiError::internal)
        })
    }
}
