//! An operator's choice between this cluster's Raft log and another.

use thane::access::{Kind, Level};
use thane::topics::cluster_log::LogId;
use thane::{Error, Node};
use thane_wire::rpc::{AdoptLog, Adoption};

use crate::operations::{Context, Operation, View};

impl Operation for AdoptLog {
    type Output = Adoption;
    const VIEW: View = View::Topics;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<Adoption, Error> {
        let node = cx.node();
        let id: LogId = self.log.parse()?;
        let view = node.log_view().await.ok_or_else(|| {
            Error::unavailable("this agent has no Raft log yet; check 'thane voters'")
        })?;
        let mut adoption = Adoption::default();
        adoption.own_log = view.log.id.to_string();
        if self.force {
            node.voters().surrender(id).await?;
            adoption.voter = node.name().to_owned();
            adoption.writes = view.writes_missing_in(id);
        } else {
            add_losses(node, id, &mut adoption).await;
            node.voters().adopt(id).await?;
        }
        Ok(adoption)
    }
}

/// Adds what the members of the other log have reported.
async fn add_losses(node: &Node, id: LogId, adoption: &mut Adoption) {
    for peer in node
        .log_refusals()
        .await
        .into_iter()
        .filter(|it| it.log == id)
    {
        // The last meeting counts.
        adoption.has_quorum = peer.has_quorum;
        if peer.newer_writes > adoption.writes {
            adoption.writes = peer.newer_writes;
            adoption.voter = peer.name;
        }
    }
}
