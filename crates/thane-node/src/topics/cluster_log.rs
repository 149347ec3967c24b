//! The Raft log that a member belongs to. Members of different logs exchange no data.

use thane_core::ExtendedInput;
pub use thane_core::cluster_log::{ClusterLog, LogId, LogRefusal};
#[doc(hidden)]
pub use thane_core::{
    cluster_log::{HistoryRow, LogCommand, LogHistory, LogRow, Standing},
    topics::{NUMBER as ROW_LAYER, stored_voter_list, voter_list_key},
};

use crate::Error;
use crate::node::Node;

impl Node {
    /// Returns this member's log, or `None` if it has not met one.
    pub async fn cluster_log(&self) -> Option<ClusterLog> {
        self.read(|core| core.cluster_log().cloned()).await?
    }

    /// Returns the peers that this member has refused in the last five minutes because of their logs.
    pub async fn log_refusals(&self) -> Vec<LogRefusal> {
        self.read(thane_core::Node::log_refusals)
            .await
            .unwrap_or_default()
    }

    /// Lets the members of other logs join this cluster once they have lost their quorum. They bring
    /// their store and topics along. This cannot be undone.
    ///
    /// # Errors
    /// If this member has no log, the log already replaces 32 others, or the disk fails.
    pub async fn adopt_logs(&self, ids: &[LogId]) -> Result<(), Error> {
        self.ensure_admitted()?;
        self.command_log(LogCommand::Adopt(ids.to_vec())).await;
        let log = self.cluster_log().await.ok_or_else(|| {
            Error::unavailable("this member has no log ID yet; it gets one from an upgraded leader")
        })?;
        if let Some(id) = ids
            .iter()
            .find(|id| **id != log.id && !log.replaces.contains(id))
        {
            return Err(Error::conflict(format!(
                "too many logs were adopted to add {id}; start its members with empty data directories"
            )));
        }
        Ok(self.commit_topics("the log was adopted").await?)
    }

    #[doc(hidden)]
    pub async fn command_log(&self, command: LogCommand) {
        // This fails only if the node has stopped.
        _ = self
            .command_layer(ExtendedInput::LAYER, ExtendedInput::Log(command).encode())
            .await;
    }
}
