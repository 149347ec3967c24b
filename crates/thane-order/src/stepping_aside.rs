//! Gives up the Raft log of a voter whose groups have stopped, unless a client's write would be lost.
//!
//! The check is repeated here, on the closed files, so that no write can arrive between the check and
//! the stop. The member moves only afterward, so the old log never serves the new log's members.

use std::path::Path;
use std::time::Duration;

use thane::topics::cluster_log::{Cover, LogCommand, LogView, Release};
use tokio::time::{Instant, sleep};

use crate::client_writes::count_uncovered_on_disk;
use crate::disk::Content;
use crate::disk_error::DiskError;
use crate::member::Member;
use crate::predecessor::{self, discard_unused_log, read_when_closed};
use crate::replaced::{self, REPLACED};
use crate::service::has_members;

/// Maximum time for a member that has left an unused log to receive the signing keys of its new one.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(5);
const PREDECESSOR_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A voter whose groups have stopped.
pub(crate) struct StoppedVoter<'a, M> {
    pub(crate) member: &'a M,
    pub(crate) directory: &'a Path,
    pub(crate) groups: u32,
}

impl<M: Member> StoppedVoter<'_, M> {
    /// Responds to the member's request for the log.
    pub(crate) async fn release(
        &self,
        Release { to, cover, .. }: Release,
    ) -> Result<(), DiskError> {
        let content = read_when_closed(self.member, self.directory).await?;
        let (content, writes) = self.count_lost(content, cover).await?;
        if writes > 0 {
            let kept = LogCommand::VoterKeptLog { to, writes };
            self.member.command_log(kept).await;
            return Ok(());
        }

        let released = LogCommand::VoterReleased(to);
        if predecessor::is_unused(&content) {
            // Whether it can be deleted shows only after the move.
            self.member.command_log(released).await;
            return self.give_up_unused().await;
        }
        if has_members(&content) {
            self.set_aside().await?;
        }
        self.member.command_log(released).await;
        Ok(())
    }

    /// Handles a member that is in another log without this voter's consent, for example because
    /// only one of their files was restored. Returns whether the voter has given up its log.
    pub(crate) async fn follow_member(&self) -> Result<bool, DiskError> {
        let content = read_when_closed(self.member, self.directory).await?;
        let Some(view) = self.member.log_view().await else {
            return Ok(false);
        };
        let cover = cover_in(&view, &content);
        let (content, writes) = self.count_lost(content, cover).await?;
        if writes > 0 {
            return Ok(false);
        }
        if predecessor::is_unused(&content) {
            self.give_up_unused().await?;
        } else {
            self.set_aside().await?;
        }
        Ok(true)
    }

    async fn count_lost(
        &self,
        content: Content,
        cover: Option<Cover>,
    ) -> Result<(Content, u64), DiskError> {
        let groups = self.groups;
        let count = move || {
            let count = |cover| count_uncovered_on_disk(&cover, &content, groups);
            let writes = cover.map_or(Ok(0), count)?;
            Ok((content, writes))
        };
        self.member.offload(count).await
    }

    /// Deletes an unused log if it has a [predecessor], and otherwise sets it aside like any other.
    async fn give_up_unused(&self) -> Result<(), DiskError> {
        let deadline = Instant::now() + PREDECESSOR_TIMEOUT;
        while Instant::now() < deadline {
            if discard_unused_log(self.member, self.directory, self.groups).await? {
                return Ok(());
            }
            sleep(PREDECESSOR_CHECK_INTERVAL).await;
        }
        self.set_aside().await
    }

    async fn set_aside(&self) -> Result<(), DiskError> {
        let directory = self.directory.to_owned();
        let moved = self.member.offload(move || replaced::set_aside(&directory));
        let place = moved.await.map_err(|error| {
            DiskError::Io(
                "cannot set the replaced Raft log aside".to_owned(),
                error.into(),
            )
        })?;
        tracing::warn!(target: "thane::order", kind = "order_log_set_aside",
            "{REPLACED}, and has set its own aside in {}; to make it a voter again, run \
             'thane voters add {}'", place.display(), self.member.name());
        Ok(())
    }
}

/// Returns what the member's log has of the log on this disk, like [`Release::cover`].
fn cover_in(view: &LogView, content: &Content) -> Option<Cover> {
    let Some(bound) = replaced::binding(content) else {
        return Some(Cover::default());
    };
    let is_adopted = view.history.has_adopted(bound.id, view.log.id);
    (!is_adopted).then(|| view.history.cover_of(bound.id).unwrap_or_default())
}
