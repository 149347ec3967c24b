//! User events, and the streams of events and log lines.

use std::sync::Arc;

use thane::access::{Kind, Level, Need};
use thane::{Coalesce, Error};
use thane_term::format::go_quote;
use tracing::{debug, warn};

use super::{Agent, Context, Operation, View};
use crate::events::hub::Hub;
use crate::logging::{Log, LogLevel};

/// Sends a user event to the cluster.
#[derive(Debug)]
pub(crate) struct SendEvent<'a> {
    pub(crate) name: &'a str,
    pub(crate) payload: Vec<u8>,
    pub(crate) coalesce: bool,
}

impl SendEvent<'_> {
    pub(super) fn mode(&self) -> Coalesce {
        if self.coalesce {
            Coalesce::Yes
        } else {
            Coalesce::No
        }
    }
}

impl Operation for SendEvent<'_> {
    type Output = ();
    const VIEW: View = View::Cluster;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::send_event(self.name)]
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let mode = self.mode();
        let Self {
            name,
            payload,
            coalesce,
        } = self;
        let shown = go_quote(&String::from_utf8_lossy(&payload));
        debug!(target: "agent", "Requesting user event send: {name}. Coalesced: {coalesce}. Payload: {shown}");
        cx.agent().hub.will_send(name, &payload);
        let sent = cx.node().user_event(name, payload, mode).await;
        sent.inspect_err(|error| warn!(target: "agent", "failed to send user event: {error}"))?;
        Ok(())
    }
}

/// Grants access to the event hub. The front end subscribes only after it has responded, so that no
/// event overtakes the response. It must pass each event through
/// [`AgentEvent::visible_to`](crate::events::event::AgentEvent::visible_to).
#[derive(Debug)]
pub(crate) struct OpenEvents;

impl Operation for OpenEvents {
    type Output = Arc<Hub>;
    const VIEW: View = View::Cluster;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Event, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<Arc<Hub>, Error> {
        Ok(Arc::clone(&cx.agent().hub))
    }
}

/// Like [`OpenEvents`], for the agent's log.
#[derive(Debug)]
pub(crate) struct OpenLog(pub(crate) LogLevel);

impl Operation for OpenLog {
    type Output = Log;
    const VIEW: View = View::Cluster;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Log, Error> {
        // The debug log has the output of handlers, which can repeat a secret from their commands.
        if self.0 < LogLevel::Info {
            let need = Need::write(Kind::Agent, cx.node().name());
            cx.principal.require(need)?;
        }
        Ok(cx.agent().log.clone())
    }
}
