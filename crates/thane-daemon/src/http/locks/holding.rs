//! A lock that is held for as long as a request stays open.

use std::sync::Arc;
use std::time::Duration;

use axum::response::sse::Event;
use serde_json::json;
use thane::access::Principal;
use thane::consistent::Lock;
use thane::task::boxed;
use thane_http::Silence;
use tokio::time::sleep;

use crate::http::stream::{Source, event};
use crate::operations::Backend;

/// The number of comments per lease. If they stop, the agent has stalled and is not renewing the
/// lease.
const HEARTBEATS: u32 = 10;

/// Streams the acquisition of a lock, and then its loss. If the client disconnects, the lock is
/// released immediately.
pub(super) struct Holding {
    /// `None` once the client no longer holds the lock.
    pub(super) lock: Option<Lock>,
    pub(super) acquired: Option<Event>,
    pub(super) lease: Duration,
    pub(super) principal: Principal,
    pub(super) silence: Silence,
    pub(super) backend: Arc<Backend>,
}

impl Holding {
    /// Releases the lock after a third of the lease, because the client has not had time to stop
    /// its work yet.
    fn release_later(&mut self) {
        let lock = self.lock.take();
        let delay = self.lease / 3;
        tokio::spawn(boxed(async move {
            sleep(delay).await;
            drop(lock);
        }));
    }
}

impl Source for Holding {
    async fn next(&mut self) -> Option<Vec<Event>> {
        if let Some(acquired) = self.acquired.take() {
            return Some(vec![acquired]);
        }
        let reason = tokio::select! {
            biased;
            () = self.backend.stopping() => "the agent is stopping",
            () = self.lock.as_ref()?.lost() => "the lease could not be renewed, or the lock's key or session was deleted",
            () = sleep(self.lease / HEARTBEATS) => return Some(vec![Event::default().comment("held")]),
        };
        self.release_later();
        Some(vec![event(&json!({ "lost": true, "error": reason }))])
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        // The server ends the stream of a client whose access has changed.
        let mut current = self.principal.clone();
        let is_revoked = current.refresh().is_err() || !current.has_same_rules(&self.principal);
        if self.lock.is_some() && (is_revoked || self.silence.has_ended_connection()) {
            self.release_later();
        }
    }
}
