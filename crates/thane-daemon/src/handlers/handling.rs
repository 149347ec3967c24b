//! The life cycle of an agent's handlers: start, reload and stop.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

use super::{HandlerSpec, Handlers};
use crate::events::hub::Timing;
use crate::events::kv::Watched;
use crate::events::topics::Followed;
use crate::operations::Agent;

/// Maximum time for pending handlers to finish after the node has stopped. The node's own leave is
/// an event too, which scripts use to remove a service from a load balancer.
const LAST_EVENTS_LIMIT: Duration = Duration::from_secs(2);

/// The handlers, and the tasks that feed and run them. The tasks stop when this is dropped.
#[derive(Debug)]
pub(crate) struct Handling {
    /// The current configuration's handlers.
    handlers: Arc<Handlers>,
    /// The tasks of the lanes. They finish once nothing can queue an event for them anymore.
    lanes: JoinSet<()>,
    followed: Followed,
    watched: Watched,
    is_stopping: watch::Sender<bool>,
}

impl Handling {
    /// Starts the handlers. Call this before the node's events are delivered to the hub.
    pub(crate) async fn start(
        specs: &[HandlerSpec],
        limit: Option<Duration>,
        data_dir: Option<&Path>,
        agent: &Agent,
    ) -> Self {
        let mut lanes = JoinSet::new();
        let handlers = Arc::new(Handlers::start(specs, limit, agent, &mut lanes));
        agent
            .hub
            .subscribe(Timing::Coalesced, Arc::clone(&handlers) as _);
        let mut handling = Self {
            handlers,
            lanes,
            followed: Followed::default(),
            watched: Watched::new(data_dir, agent.key_space),
            is_stopping: watch::Sender::new(false),
        };
        handling.subscribe(specs, agent);
        handling
    }

    /// Routes future events to new handlers. Events already queued for the old handlers still run,
    /// and run first.
    pub(crate) fn replace(
        &mut self,
        specs: &[HandlerSpec],
        limit: Option<Duration>,
        agent: &Agent,
    ) {
        let successor = Arc::new(self.handlers.replace(specs, limit, agent, &mut self.lanes));
        let former = std::mem::replace(&mut self.handlers, Arc::clone(&successor));
        agent.hub.succeed(former, successor);
        agent.list_handlers(HandlerSpec::list(specs));
        self.subscribe(specs, agent);
    }

    fn subscribe(&mut self, specs: &[HandlerSpec], agent: &Agent) {
        self.followed
            .follow(&HandlerSpec::topics(specs), &agent.node, &agent.hub);
        self.watched
            .watch(&HandlerSpec::keys(specs), &agent.node, &agent.hub);
    }

    /// Notes that the agent is going to exit. Call this as soon as it has caught the signal.
    pub(crate) fn expect_stop(&self) {
        self.is_stopping.send_replace(true);
    }

    /// Stops reading topics. Call this before the node shuts down.
    pub(crate) fn begin_stop(&mut self, _has_left: bool) {
        self.expect_stop();
        self.followed = Followed::default();
    }

    /// Stops the handlers, once the node's last events have been delivered. If `waits` is set,
    /// pending handlers get a moment to finish.
    pub(crate) async fn finish(self, waits: bool) {
        let Self {
            handlers,
            mut lanes,
            followed,
            watched,
            ..
        } = self;
        drop((handlers, followed));
        if waits {
            let last_events = async { while lanes.join_next().await.is_some() {} };
            if timeout(LAST_EVENTS_LIMIT, last_events).await.is_err() {
                warn!(target: "agent", "Handlers are still running; exiting without waiting for them");
            }
        }
        watched.stop().await;
        // This kills scripts that have a timeout. Other scripts outlive the agent, as in Serf.
        lanes.shutdown().await;
    }
}
