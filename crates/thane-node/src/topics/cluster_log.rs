//! The Raft log that a member belongs to. Members of different logs exchange no data.

use thane_core::Input;
pub use thane_core::cluster_log::{ClusterLog, LogId, LogRefusal};
#[doc(hidden)]
pub use thane_core::{
    cluster_log::{
        Cover, EntryId, GroupCover, HistoryRow, LogCommand, LogHistory, LogRow, LogView, Release,
        Standing,
    },
    topics::{NUMBER as ROW_LAYER, stored_voter_list, voter_list_key},
};

use tokio::sync::watch;

use super::Notifications;
use crate::Error;
use crate::node::Node;

impl Node {
    /// Returns this member's log, or `None` if it has not met one.
    pub async fn cluster_log(&self) -> Option<ClusterLog> {
        self.read(|core| core.cluster_log().cloned()).await?
    }

    /// Returns the peers that this member has refused in the last five minutes because of their logs,
    /// oldest first.
    pub async fn log_refusals(&self) -> Vec<LogRefusal> {
        self.read(thane_core::Node::log_refusals)
            .await
            .unwrap_or_default()
    }

    /// Lets the members of other logs join this cluster once they have lost their quorum. They bring
    /// their store and topics along, and their voters give up the writes that this log lacks. This
    /// cannot be undone.
    ///
    /// # Errors
    /// If this member has no log, the log already replaces 32 others, or the disk fails.
    pub async fn adopt_logs(&self, ids: &[LogId]) -> Result<(), Error> {
        self.admit_logs(ids, LogCommand::Adopt(ids.to_vec())).await
    }

    /// Like [`Node::adopt_logs`], for the logs that a restored backup names. Their voters keep their
    /// writes, because a drill restores backups too.
    ///
    /// # Errors
    /// See [`Node::adopt_logs`].
    #[doc(hidden)]
    pub async fn succeed_logs(&self, ids: &[LogId]) -> Result<(), Error> {
        self.admit_logs(ids, LogCommand::Replace(ids.to_vec()))
            .await
    }

    /// Makes this cluster give up its log for another, even if its voters work. **The writes that the
    /// other log lacks are lost.** This cannot be undone.
    ///
    /// # Errors
    /// If this member has not [refused](Node::log_refusals) that log recently, if that log is no
    /// recovery of this one and has not adopted it, or if the disk fails.
    pub async fn surrender_log(&self, to: LogId) -> Result<(), Error> {
        self.ensure_admitted()?;
        let refusals = self.log_refusals().await;
        let Some(peer) = refusals.iter().rfind(|it| it.log == to) else {
            return Err(Error::conflict(format!(
                "this agent has not met a member of log {to} in the last five minutes; run \
                 'thane join' with the address of its voter, and try again"
            )));
        };
        if !peer.is_successor {
            return Err(Error::conflict(format!(
                "log {to} is not a recovery of this cluster's log, and has not adopted it; first run \
                 'thane voters adopt' on {}, as 'thane doctor' advises there",
                peer.name
            )));
        }
        self.command_log(LogCommand::Surrender(to)).await;
        Ok(self.commit_topics("the log was given up").await?)
    }

    async fn admit_logs(&self, ids: &[LogId], command: LogCommand) -> Result<(), Error> {
        self.ensure_admitted()?;
        self.command_log(command).await;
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
    pub async fn log_view(&self) -> Option<LogView> {
        self.read(thane_core::Node::log_view).await?
    }

    #[doc(hidden)]
    pub fn log_changes(&self) -> watch::Receiver<()> {
        self.feature::<Notifications>().log.clone()
    }

    #[doc(hidden)]
    pub async fn command_log(&self, command: LogCommand) {
        // This fails only if the node has stopped.
        _ = self.submit(Input::Log(command)).await;
    }
}
