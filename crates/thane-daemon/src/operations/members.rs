//! The members of the cluster.

mod list;

use std::sync::Arc;
use std::time::Duration;

use thane::access::{Kind, Level, Need};
use thane::{
    Coordinate, Error, ErrorCode, ForceLeaveError, Member, MemberFilter, Node, Prune, Status,
};
use thane_wire::rpc;
use tracing::{info, warn};

use self::list::Listed;
pub(super) use self::list::MemberList;
use super::{Agent, Context, Operation, View};

/// How long a member that has left is expected back. A graceful stop before a reboot counts as
/// leaving.
const RETURN_WINDOW: Duration = Duration::from_secs(3600);

/// Returns the members that are down but may return, sorted by name: those that have failed, or
/// have left recently.
pub(super) async fn absent(node: &Node) -> Vec<Member> {
    let mut members = node.members().await;
    let now = node.now();
    members.retain(|member| match member.status {
        Status::Failed | Status::Leaving => true,
        Status::Left => now.since(member.state_since) < RETURN_WINDOW,
        Status::Alive => false,
    });
    members.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    members
}

/// Lists the members. Callers that may read all members share one cached result until the node's
/// state changes.
#[derive(Debug)]
pub(crate) struct ListMembers;

impl Operation for ListMembers {
    type Output = Arc<Listed>;
    const VIEW: View = View::Cluster;
    const IS_FOR_HOST: bool = true;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Node, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        Ok(cx
            .backend
            .members
            .now(cx.node())
            .await
            .visible_to(cx.principal))
    }
}

/// Lists all members for `thane doctor`, whose findings would be wrong with a filtered list.
#[derive(Debug)]
pub(crate) struct ListAllMembers;

impl Operation for ListAllMembers {
    type Output = Arc<Listed>;
    const VIEW: View = View::Cluster;
    const IS_FOR_HOST: bool = true;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        Ok(cx.backend.members.now(cx.node()).await)
    }
}

/// Lists the members that match a filter.
#[derive(Debug)]
pub(crate) struct FindMembers(pub(crate) MemberFilter);

impl Operation for FindMembers {
    type Output = rpc::MemberList;
    const VIEW: View = View::Cluster;
    const IS_FOR_HOST: bool = true;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Node, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let matches = compile(&self.0)?;
        Ok(ListMembers.run(cx).await?.select(matches))
    }
}

pub(super) fn compile(filter: &MemberFilter) -> Result<impl Fn(&Member) -> bool + use<>, Error> {
    filter
        .compile()
        .map_err(|reason| Error::coded(ErrorCode::InvalidPattern, reason))
}

/// Declares that a failed member has left. With `prune`, the cluster also forgets it.
#[derive(Debug)]
pub(crate) struct ForceLeave<'a> {
    pub(crate) name: &'a str,
    pub(crate) prune: bool,
}

impl Operation for ForceLeave<'_> {
    type Output = ();
    const VIEW: View = View::Cluster;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let Self { name, prune } = self;
        let (mode, note) = if prune {
            (Prune::Erase, " (prune)")
        } else {
            (Prune::Keep, "")
        };
        info!(target: "agent", "Force leaving node{note}: {name}");
        let result = cx
            .node()
            .force_leave(name, mode)
            .await
            .map_err(|error| match error {
                // The message matches Serf's.
                ForceLeaveError::NotSpread(_) => {
                    Error::from(error).with_message("timed out broadcasting node removal")
                }
                error => error.into(),
            });
        result.inspect_err(|error| warn!(target: "agent", "failed to remove node: {error}"))
    }
}

/// Reads a member's network coordinate. A member has none until this agent has probed it.
#[derive(Debug)]
pub(crate) struct ReadCoordinate<'a>(pub(crate) &'a str);

impl Operation for ReadCoordinate<'_> {
    type Output = Option<Coordinate>;
    const VIEW: View = View::Cluster;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Node, self.0)]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        Ok(cx.node().cached_coordinate(self.0).await)
    }
}

/// Reads this agent's member name.
#[derive(Debug)]
pub(crate) struct ReadOwnName;

impl Operation for ReadOwnName {
    type Output = String;
    const VIEW: View = View::Cluster;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Node, agent.node.name().to_owned())]
    }

    async fn run(self, cx: Context<'_>) -> Result<String, Error> {
        Ok(cx.node().name().to_owned())
    }
}
