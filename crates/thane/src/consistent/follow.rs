//! Connects a node to its [`View`], which starts on first use.

use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use thane_core::{CommandError, Error, ErrorKind, Freshness};

use super::{ConsistentError, Lane, Link, PATIENCE, Replica, View};
use crate::calls::CallError;
use crate::node::{Inner, Node};
use crate::topics::authority::service;

/// Longer than any of the view's timeouts, because the view cancels its own calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request waits for a replica before it reports that the voters are too old. This is long enough to notice
/// that the voters have just been upgraded.
const UPGRADE_NOTICED: Duration = Duration::from_secs(2);

/// The consistent keys of one node.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    view: OnceLock<View>,
    /// See [`Node::provide_replica`].
    provided: RwLock<Option<Replica>>,
}

impl Replicas {
    pub(super) fn provided(&self) -> Option<Replica> {
        self.provided.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn highest_revision(&self) -> u64 {
        self.view.get().map_or(0, View::highest_revision)
    }
}

impl Node {
    /// Makes this node's applications read the given replica instead of the node's own. Pass `None` to switch back.
    #[deprecated(note = "every node keeps its own replica, whose watchers survive a voter's restart")]
    pub fn provide_replica(&self, replica: Option<Replica>) {
        *self.inner.replicas.provided.write().unwrap_or_else(PoisonError::into_inner) = replica;
    }

    /// Starts replicating the consistent keys, so that the first request does not have to wait for them to load.
    pub fn load_consistent_keys(&self) {
        self.view();
    }

    /// Returns how current this node's replica of the consistent keys is, or `None` if nothing has used them on this node.
    pub fn consistent_freshness(&self) -> Option<Freshness> {
        self.inner.replicas.view.get().map(View::freshness)
    }

    /// Returns the name of the leading voter, or `None` if no leader is known to have a quorum or this node has no
    /// replica.
    pub fn consistent_leader(&self) -> Option<String> {
        self.inner.replicas.view.get()?.leader()
    }

    pub(super) fn view(&self) -> &View {
        self.inner.replicas.view.get_or_init(|| {
            let view = View::new(self.name());
            self.inner.runtime.spawn(view.clone().run(NodeLink(Arc::downgrade(&self.inner))));
            view
        })
    }

    pub(super) fn has_replica(&self) -> bool {
        self.consistent_freshness().is_some_and(Freshness::is_loaded)
            || self.inner.replicas.provided().is_some()
    }

    /// Waits until this node's replica may be read.
    pub(super) async fn wait_for_replica(&self) -> Result<(), ConsistentError> {
        self.ensure_may_lock().map_err(|denied| self.layer_error(denied))?;
        if self.has_replica() {
            return Ok(());
        }
        self.ensure_admitted()?;
        self.within(UPGRADE_NOTICED, self.view().loaded()).await;
        self.within(PATIENCE.saturating_sub(UPGRADE_NOTICED), self.view().loaded_or_refused()).await;
        if self.has_replica() {
            return Ok(());
        }
        let problem =
            self.missing_authority().await.map_or_else(|| self.view().problem(), Error::unavailable);
        let message = format!("the consistent keys are not available yet: {problem}");
        Err(self.view_error(problem.with_message(message)))
    }

    /// Converts an error from the view. A read changes nothing, so it is never in doubt.
    pub(super) fn view_error(&self, problem: Error) -> ConsistentError {
        if self.view().is_stopped() {
            return CommandError::Stopped.into();
        }
        let is_voter_too_old = problem.kind() == ErrorKind::Disabled;
        self.layer_error(if is_voter_too_old {
            let message = "the voters run a version of thane without locks and consistent keys; upgrade them";
            problem.with_message(message)
        } else {
            problem.with_kind(ErrorKind::Unavailable)
        })
        .into()
    }
}

/// A weak reference, so that the view does not keep a dropped node running.
struct NodeLink(Weak<Inner>);

impl NodeLink {
    fn node(&self) -> Option<Node> {
        self.0.upgrade().map(|inner| Node { inner })
    }
}

impl Link for NodeLink {
    async fn voters(&self) -> Option<Vec<String>> {
        match self.node()?.authority().await {
            Err(CommandError::Stopped) => None,
            card => Some(card.ok().flatten().map(|card| card.voters).unwrap_or_default()),
        }
    }

    async fn call(&self, lane: Lane, voter: String, request: Bytes) -> Result<Bytes, CallError> {
        let node = self.node().ok_or_else(|| CallError::NotSent(CommandError::Stopped.to_string()))?;
        match lane {
            Lane::Poll => node.call_apart(&voter, service(0), request, CALL_TIMEOUT).await,
            Lane::Confirm => node.call(&voter, service(0), request, CALL_TIMEOUT).await,
        }
    }

    async fn reconnect(&self, voters: Vec<String>) {
        if let Some(node) = self.node() {
            node.reconnect(voters).await;
        }
    }
}
