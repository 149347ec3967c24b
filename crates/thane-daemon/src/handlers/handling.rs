//! The life cycle of an agent's handlers: start, reload and stop.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

use super::progress::Progress;
use super::topics::Readers;
use super::{HandlerSpec, Handlers};
use crate::events::hub::Timing;
use crate::events::kv::Watched;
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
    readers: Readers,
    watched: Watched,
}

impl Handling {
    /// Starts the handlers. Call this before the node's events are delivered to the hub.
    pub(crate) async fn start(
        specs: &[HandlerSpec],
        limit: Option<Duration>,
        data_dir: Option<&Path>,
        agent: &Agent,
    ) -> Self {
        let progress = match data_dir {
            Some(path) => Progress::open(path, agent.node.name(), &HandlerSpec::ids(specs)).await,
            None => None,
        };
        let progress = progress.map(Arc::new);
        let mut lanes = JoinSet::new();
        let handlers = Arc::new(Handlers::start(specs, limit, progress, agent, &mut lanes));
        agent
            .hub
            .subscribe(Timing::Coalesced, Arc::clone(&handlers) as _);
        let mut handling = Self {
            handlers,
            lanes,
            readers: Readers::default(),
            watched: Watched::new(data_dir, agent.key_space),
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
        let Handlers {
            lanes, progress, ..
        } = &*self.handlers;
        self.readers.follow(lanes, &agent.node, progress.as_ref());
        self.watched
            .watch(&HandlerSpec::keys(specs), &agent.node, &agent.hub);
    }

    /// Notes that the agent is going to exit. Call this as soon as it has caught the signal.
    pub(crate) fn expect_stop(&self) {
        if let Some(progress) = &self.handlers.progress {
            progress.expect_stop();
        }
    }

    /// Stops reading topics. Call this before the node shuts down.
    ///
    /// Saved events now wait for the next start, because the exit would interrupt their runs. But a
    /// member that has left may never return, so its handlers use the time that remains.
    pub(crate) fn begin_stop(&mut self, has_left: bool) {
        self.expect_stop();
        self.readers = Readers::default();
        if let Some(progress) = self.handlers.progress.as_ref().filter(|_| !has_left) {
            progress.halt();
        }
    }

    /// Stops the handlers, once the node's last events have been delivered. If `waits` is set,
    /// pending handlers get a moment to finish.
    pub(crate) async fn finish(self, waits: bool) {
        let Self {
            handlers,
            mut lanes,
            readers,
            watched,
        } = self;
        let progress = handlers.progress.clone();
        drop((handlers, readers));
        if waits {
            let last_events = async { while lanes.join_next().await.is_some() {} };
            if timeout(LAST_EVENTS_LIMIT, last_events).await.is_err() {
                warn!(target: "agent", "Handlers are still running; exiting without waiting for them");
            }
        }
        watched.stop().await;
        // This kills scripts that have a timeout. Other scripts outlive the agent, as in Serf.
        lanes.shutdown().await;
        if let Some(progress) = progress {
            progress.close().await;
        }
    }
}
