//! Ties a voter's Raft log to the log ID of its member.

use std::sync::Arc;
use std::time::Duration;

use thane::sync::lock;
use thane::topics::cluster_log::{ClusterLog, LogCommand, LogId};
use thane_wire::wire;

use super::{Metrics, RaftGroup};
use crate::disk::Write;
use crate::member::Member;
use crate::replaced::{BINDING, RECOVERED_TERM_MIN, REPLACED};

/// The time between two comparisons of the voter's log with the member's.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of consecutive checks before a voter stops. Its term can lag behind its state briefly.
const CHECKS: u32 = 2;
/// The same for an unused log, which normally ends [sooner](crate::predecessor).
const UNUSED_CHECKS: u32 = 20;

/// Whether a member has left the log of its voter. `bound` is the member's log when they last agreed.
fn has_left(raft: LogId, bound: Option<LogId>, member: &ClusterLog) -> bool {
    let id = member.id;
    let is_other = bound.is_some_and(|bound| {
        let is_rival =
            bound.recoveries == id.recoveries && ![0, id.tie_break].contains(&bound.tie_break);
        let has_returned =
            bound.recoveries > id.recoveries && bound.tie_break != 0 && id.tie_break != 0;
        // An adopted recovery has more recoveries than the log that has adopted it.
        let is_adopted = member.replaces.contains(&bound);
        let is_replaced = is_rival || has_returned || is_adopted;
        bound.origin != id.origin || is_replaced
    });
    // With more recoveries, the voter is ahead, and tells its member once it leads.
    let is_older = raft.recoveries < id.recoveries;
    let is_unrelated = raft.recoveries == id.recoveries && raft.origin != member.birth;
    is_other || is_older || is_unrelated
}

impl<M: Member> RaftGroup<M> {
    async fn logs(&self) -> Option<(LogId, ClusterLog)> {
        if self.group > 0 || self.term() == 0 {
            return None;
        }
        let member = self.member.cluster_log().await?;
        // After a crash, the entry with the first key may not be applied until there is a leader.
        let mut raft = LogId::of_raft(self.log_identity().unwrap_or(member.birth));
        raft.recoveries = self.term() / RECOVERED_TERM_MIN;
        Some((raft, member))
    }

    pub(super) async fn is_replaced(&self) -> bool {
        self.logs()
            .await
            .is_some_and(|(raft, member)| has_left(raft, *lock(&self.bound), &member))
    }

    /// Tells the member once this voter has a log. From then on, a recovery under this voter's name
    /// comes from a copy.
    pub(crate) async fn report_log(self: Arc<Self>) {
        let has_log = |metrics: &Metrics| metrics.membership_config.log_id().is_some();
        if self.raft.wait(None).metrics(has_log, "a log").await.is_ok() {
            self.member.command_log(LogCommand::VoterHasLog(true)).await;
        }
    }

    /// Returns once the member has moved to another log.
    pub(crate) async fn replaced(self: Arc<Self>) -> String {
        let mut checks = 0;
        let required = || {
            if self.is_unused() {
                UNUSED_CHECKS
            } else {
                CHECKS
            }
        };
        while checks < required() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some((raft, member)) = self.logs().await else {
                continue;
            };
            let bound = *lock(&self.bound);
            checks = if has_left(raft, bound, &member) {
                checks + 1
            } else {
                0
            };
            if checks == 0 && bound != Some(member.id) {
                let row = Write::Set {
                    group: 0,
                    name: BINDING,
                    value: wire::encode(&member).into(),
                };
                if self.disk.write_and_wait(vec![row]).await.is_ok() {
                    *lock(&self.bound) = Some(member.id);
                }
            }
        }
        REPLACED.to_owned()
    }
}
