//! The operations that clients can request from a running agent, independent of the protocol.
//!
//! A request is a value that implements [`Operation`]. A front end (the RPC, HTTP, the web UI,
//! another cell) translates its input into such a value, passes it to [`Caller::call`], and
//! translates the result back. Front ends have no other access to the node, so the checks in
//! [`gate`] apply everywhere. Failures are [`thane::Error`]s, and front ends act only on their kind
//! and code.
//!
//! Each feature has one module with its operations. Their JSON forms are in
//! [`thane_api::documents`].

pub(crate) mod agent;
pub(crate) mod backup;
pub(crate) mod cells;
pub(crate) mod consistent;
pub(crate) mod doctor;
pub(crate) mod events;
pub mod explain;
pub(crate) mod export;
mod gate;
mod history;
pub(crate) mod identity;
mod key_spaces;
pub(crate) mod keyring;
pub(crate) mod locks;
pub(crate) mod members;
pub mod migration;
pub(crate) mod operator;
pub(crate) mod order;
mod pipelined;
pub(crate) mod queries;
pub(crate) mod registrations;
mod replace;
pub(crate) mod services;
pub(crate) mod store;
pub(crate) mod topics;
mod watches;

use std::convert::Infallible;
use std::sync::{Arc, Mutex, OnceLock};

use thane::access::Authorizer;
use thane::{Error, ErrorCode, ErrorKind};
use thane_api::places::Places;
use tokio::time::{MissedTickBehavior, interval};

pub(crate) use self::agent::Agent;
use self::doctor::Diagnostics;
pub(crate) use self::gate::{Caller, Consistency, Operation};
use self::gate::{Context, Layers, View};
use self::members::MemberList;
pub(crate) use self::pipelined::{Outcome, Pipelined, Start, Started};
use crate::metrics::Metrics;

/// The agent, with the state that all its clients share.
#[derive(Debug)]
pub(crate) struct Backend {
    agent: Arc<Agent>,
    layers: OnceLock<Layers>,
    diagnostics: Diagnostics,
    members: MemberList,
    backups: backup::Slots,
    pub(crate) acquired: locks::AcquiredLocks,
    /// The members' positions, for diagnoses and for the web UI.
    pub(crate) places: Arc<Mutex<Places>>,
}

impl Backend {
    pub(crate) fn new(agent: Arc<Agent>) -> Self {
        if let Some(metrics) = &agent.metrics {
            metrics.report_admission(&agent.admission);
        }
        Self {
            agent,
            layers: OnceLock::new(),
            diagnostics: Diagnostics::default(),
            members: MemberList::default(),
            backups: backup::Slots::default(),
            acquired: locks::AcquiredLocks::default(),
            places: Arc::default(),
        }
    }

    /// The agent's metrics, in which front ends count their clients.
    pub(crate) fn metrics(&self) -> Option<&Metrics> {
        self.agent.metrics.as_ref()
    }

    /// Authenticates the clients of every front end.
    pub(crate) fn authorizer(&self) -> &Authorizer {
        &self.agent.authorizer
    }

    pub(crate) fn admission(&self) -> &thane_http::admission::Admission {
        &self.agent.admission
    }

    pub(crate) fn journal(&self) -> &Mutex<crate::history::Journal> {
        &self.agent.journal
    }

    pub(crate) fn drain(&self) -> &thane_http::Drain {
        &self.agent.drain
    }

    /// Waits until the agent begins to shut down.
    pub(crate) async fn stopping(&self) {
        self.agent.stopping().await;
    }

    /// The runtime of the node's thread. A task that blocks it delays gossip.
    pub(crate) fn node_runtime(&self) -> tokio::runtime::Handle {
        self.agent.node.runtime().clone()
    }

    /// Samples the counters for `doctor` and frees unused caches, until it is dropped.
    pub(crate) async fn maintain(&self) -> Infallible {
        let mut ticks = interval(doctor::SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.diagnostics.sample(&self.agent.node).await;
            self.members.tidy();
            self.acquired.tidy(&self.agent.node);
        }
    }
}

/// Converts the error from a non-idempotent write. If the node is stopping, the outcome is in
/// doubt, because it may already have forwarded the write.
fn doubtful_if_stopped(error: impl Into<Error>) -> Error {
    let error = error.into();
    if error.code() == Some(ErrorCode::Stopped) && !thane::is_refusal_by_stop(&error) {
        error.with_kind(ErrorKind::InDoubt)
    } else {
        error
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use crate::logging::{Console, Log, LogLevel};

    /// Returns the backend of an agent named `alpha`, running alone on loopback.
    pub(crate) async fn backend(builder: thane::Builder) -> Arc<Backend> {
        Arc::new(Backend::new(agent(builder).await))
    }

    pub(crate) async fn agent(builder: thane::Builder) -> Arc<Agent> {
        let node = builder
            .name("alpha")
            .bind("127.0.0.1:0")
            .start()
            .await
            .unwrap();
        Arc::new(Agent::new(
            node,
            Log::new(LogLevel::Err, Console::stdout().unwrap()),
            crate::handler_list::HandlerList::default(),
        ))
    }
}
