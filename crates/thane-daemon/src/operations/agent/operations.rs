//! The operations that concern the agent itself.

use std::sync::Arc;

use serde_json::Value;
use thane::access::{Kind, Level, Need};
use thane::{Error, Freshness, Tags};
use thane_wire::rpc::{CheckReady, ForceNextLeave, PageAddress, Reload, Reloaded, Stats};

use super::{Agent, stopping};
use crate::handler_list::Detail;
use crate::metrics::Metrics;
use crate::operations::{Context, Operation, View};
use crate::replicas::Replicas;

/// Reports whether the agent's views are current and, on a voter, whether it has caught up.
impl Operation for CheckReady {
    type Output = bool;
    const VIEW: View = View::Cluster;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        Vec::new()
    }

    async fn run(self, cx: Context<'_>) -> Result<bool, Error> {
        let node = cx.node();
        let safeguards = cx.agent().safeguards;
        Box::pin(safeguards.ensure_upgrade_is_complete(node)).await?;
        let others = [node.topics_freshness(), node.system().freshness()];
        Ok(!node.is_stopping()
            && !others.contains(&Freshness::Loading)
            && node.ensure_admitted().is_ok()
            && Replicas::read(node)
                .await
                .freshness()
                .all(|(_, view)| view == Freshness::Current)
            && node.missing_authority().await.is_none()
            && node.has_caught_up_as_voter().await)
    }
}

/// Joins a cluster. The output is the number of nodes that responded; one is enough.
#[derive(Debug)]
pub(crate) struct Join<'a> {
    pub(crate) addresses: &'a [String],
    /// Whether to deliver the user events that the cluster remembers.
    pub(crate) replay: bool,
}

impl Operation for Join<'_> {
    type Output = usize;
    const VIEW: View = View::Cluster;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Agent, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<usize, Error> {
        cx.agent().join(self.addresses, self.replay).await
    }
}

/// Leaves the cluster, and then stops the agent.
#[derive(Debug)]
pub(crate) struct Leave {
    /// Whether to leave even if no member takes the data that only this one has.
    pub(crate) force: bool,
}

/// Stops the agent when dropped. The front end holds it until the client has received the response.
#[derive(Debug)]
pub(crate) struct ShutdownGuard(Arc<Agent>);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        self.0.request_shutdown();
    }
}

impl Operation for Leave {
    type Output = ShutdownGuard;
    const VIEW: View = View::Cluster;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Agent, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<ShutdownGuard, Error> {
        let agent = Arc::clone(cx.agent());
        thane::exempt_current_call();
        // A separate task, so that the agent leaves and stops even if the client disconnects.
        let leaving = async move { agent.leave(self.force).await.map(|()| ShutdownGuard(agent)) };
        tokio::spawn(leaving)
            .await
            .map_err(|_cancelled| stopping())?
    }
}

/// Only checks the permission. The RPC server remembers the request for its connection.
impl Operation for ForceNextLeave {
    type Output = ();
    const VIEW: View = Leave::VIEW;
    const PERMISSION: Option<(Kind, Level)> = Leave::PERMISSION;

    async fn run(self, _cx: Context<'_>) -> Result<(), Error> {
        Ok(())
    }
}

impl Operation for Reload {
    type Output = Reloaded;
    const VIEW: View = View::Cluster;
    const IS_FOR_HOST: bool = true;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Agent, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<Reloaded, Error> {
        cx.agent().reload().await
    }
}

/// Reads the agent's tags.
#[derive(Debug)]
pub(crate) struct ReadTags;

impl Operation for ReadTags {
    type Output = Tags;
    const VIEW: View = View::Cluster;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Node, agent.node.name().to_owned())]
    }

    async fn run(self, cx: Context<'_>) -> Result<Tags, Error> {
        Ok(cx.node().tags().await)
    }
}

/// Deletes tags, and then sets tags. A tag in both lists is set.
#[derive(Debug)]
pub(crate) struct ChangeTags<'a> {
    pub(crate) set: Tags,
    pub(crate) delete: &'a [String],
}

impl Operation for ChangeTags<'_> {
    type Output = ();
    const VIEW: View = View::Cluster;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Node, agent.node.name().to_owned())]
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        cx.node().ensure_admitted()?;
        cx.agent().change_tags(self.set, self.delete).await
    }
}

/// Reads the counters and settings that `thane info` shows.
#[derive(Debug)]
pub(crate) struct ReadStats;

impl Operation for ReadStats {
    type Output = Stats;
    const VIEW: View = View::Cluster;
    const IS_FOR_HOST: bool = true;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Agent, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Stats, Error> {
        let detail = Detail::for_principal(cx.principal, cx.node().name());
        Ok(cx.agent().stats(detail).await)
    }
}

/// Like [`ReadStats`], but adds a key with the advertised address for as long as no member has
/// reached the agent there. Clients that did not request the join must not see that key, because
/// every agent is briefly in that state after it joins.
#[derive(Debug)]
pub(crate) struct ReadStatsAfterJoin;

impl Operation for ReadStatsAfterJoin {
    type Output = Stats;
    const VIEW: View = View::Cluster;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Agent, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Stats, Error> {
        let node = cx.node();
        let mut stats = ReadStats.run(cx).await?;
        if node.is_unreached().await {
            let agent = stats.entry("agent".to_owned()).or_default();
            agent.insert(
                thane_api::doctor::reach::KEY.to_owned(),
                node.advertise_addr().to_string(),
            );
        }
        Ok(stats)
    }
}

/// Reads the metrics in the form of Consul's `agent/metrics`.
#[derive(Debug)]
pub(crate) struct ReadMetrics;

impl Operation for ReadMetrics {
    type Output = Value;
    const VIEW: View = View::Cluster;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Agent, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Value, Error> {
        Ok(cx.backend.metrics().map_or_default(Metrics::summary))
    }
}

impl Operation for PageAddress {
    type Output = String;
    const VIEW: View = View::Cluster;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<String, Error> {
        let address = cx.agent().http.get().cloned();
        address.ok_or_else(|| {
            Error::disabled(
                "the web UI is disabled on this agent: start it with -http-addr=127.0.0.1:8500",
            )
        })
    }
}
