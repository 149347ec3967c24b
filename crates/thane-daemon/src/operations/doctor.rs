//! The agent's diagnosis of itself and its cluster, which `thane doctor`, HTTP and the web UI
//! evaluate.

mod access;
mod acl_coverage;
mod clocks;
mod diagnosis;
mod hidden_keys;
mod history;
mod identity;
mod operator;
mod refused;
mod remote;
mod replaced;
mod replicas;
mod survey;

use thane::Error;
use thane::access::{Kind, Level};
use thane_api::doctor::{self, Report, WireForm};
use thane_wire::rpc::{Diagnose, Explanation, OrderVoter, Stats};

pub(crate) use self::acl_coverage::warn_if_open;
pub(crate) use self::clocks::{cluster_clock_ms, excessive_lead, follow_clocks};
pub(super) use self::diagnosis::Diagnostics;
pub(crate) use self::diagnosis::{AskForKeys, add_silences};
pub(crate) use self::hidden_keys::warn_of_hidden_keys;
pub(super) use self::history::SAMPLE_INTERVAL;
pub(crate) use self::remote::{call_failed, respond_to_examinations};
pub(crate) use self::replaced::keep_displaced_keys;
pub(crate) use self::survey::{
    SURVEYED_MAX, absent_elsewhere, random_peers, respond_to_surveys, some_peers,
};
use super::explain::explain;
use super::{Backend, Context, Operation, View, order};
use crate::events::event::rpc_member;
use crate::handler_list::Detail;

impl Operation for Diagnose {
    type Output = Stats;
    const VIEW: View = View::Cluster;
    const IS_FOR_HOST: bool = true;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Stats, Error> {
        let mut diagnosis = cx.backend.diagnose(AskForKeys::Now).await;
        if !cx.principal.may(Kind::Keyring, "", Level::Read) {
            access::redact_gossip_keys(&mut diagnosis);
        }
        if Detail::for_principal(cx.principal, cx.node().name()) == Detail::Names {
            access::redact_handler_output(&mut diagnosis);
        }
        Ok(diagnosis.into_wire())
    }
}

/// Everything that the agent knows about its cluster and itself.
#[derive(Debug)]
pub(crate) struct Examination {
    own: doctor::View,
    troubled: Vec<Explanation>,
    pub(crate) voters: Vec<OrderVoter>,
    /// The number of consistent keys, according to this agent's replica or that of a surveyed
    /// member.
    pub(crate) consistent_keys: Option<u64>,
}

impl Examination {
    pub(crate) fn report(&self) -> Report<'_> {
        Report::of(&self.own, &self.troubled, &self.voters, &[], &[])
    }
}

/// Gathers everything that `doctor` can learn from this agent alone.
#[derive(Debug)]
pub(crate) struct Examine(pub(crate) AskForKeys);

impl Operation for Examine {
    type Output = Examination;
    const VIEW: View = View::Cluster;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Examination, Error> {
        Ok(cx.backend.examine(self.0).await)
    }
}

impl Backend {
    /// The result of [`Examine`], for the summary that all viewers of the web UI share.
    pub(crate) async fn examine(&self, ask: AskForKeys) -> Examination {
        let mut diagnosis = Box::pin(self.diagnose(ask)).await;
        access::redact_handler_output(&mut diagnosis);
        let node = &self.agent.node;
        let members = self
            .members
            .now(node)
            .await
            .members
            .iter()
            .map(rpc_member)
            .collect();
        let consistent_keys = diagnosis.replica_consistent.keys;
        let mut own = doctor::View::new("", diagnosis, members);
        if let Ok(explanation) = explain(node, node.name()).await {
            own.add_own(&explanation);
        }
        let mut troubled = Vec::new();
        for name in own.troubled_members() {
            // A member that was forgotten in the meantime has no explanation.
            troubled.extend(explain(node, name).await);
        }
        // Most clusters have no voters.
        let voters = order::voters(node).await.unwrap_or_default();
        Examination {
            own,
            troubled,
            voters,
            consistent_keys,
        }
    }
}
