//! The requests of Consul's API that concern the agent itself.

use std::sync::Arc;

use serde_json::Value;
use thane_http::{BoxFuture, Control};

use crate::api::access::Principal;
use crate::api::agent::{Join, Leave, ReadMetrics, Reload};
use crate::api::events::SendEvent;
use crate::api::members::ForceLeave;
use crate::api::{Backend, Caller, Operation};

/// Passes these requests to the API layer. Consul reports all their failures with one status, so only the message
/// is kept.
#[derive(Debug)]
pub(crate) struct ConsulControl(Arc<Backend>);

impl ConsulControl {
    pub(crate) fn new(backend: &Arc<Backend>) -> Self {
        Self(Arc::clone(backend))
    }

    async fn call<O: Operation>(&self, operation: O) -> Result<O::Output, String> {
        // The guard of the server has already checked the token.
        Caller::new(&self.0, Principal::Root).call(operation).await.map_err(|error| error.to_string())
    }
}

impl Control for ConsulControl {
    fn reload(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.call(Reload))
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
}
