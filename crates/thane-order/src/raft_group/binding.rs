//! Ties a voter's Raft log to the log ID of its member.

use std::sync::Arc;
use std::time::Duration;

use thane::sync::lock;
use thane::topics::cluster_log::{ClusterLog, LogCommand, LogId, LogView, Release};
use thane_wire::wire;
use tokio::time::sleep;

use super::{Metrics, RaftGroup};
use crate::disk::Write;
use crate::member::Member;
use crate::replaced::{BINDING, RECOVERED_TERM_MIN};
use crate::service::Stop;

/// How often a voter that waits for an operator calls the recovered log, which may not be among its
/// seeds. The verdict can change, for example when the original of a recovered copy returns.
const MEETING_INTERVAL: Duration = Duration::from_secs(10);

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

/// Responds to each change of the member's log. Returns once the groups must stop, because the member
/// wants to move and would lose nothing, or has moved already.
pub(crate) async fn follow_member<M: Member>(groups: Vec<Arc<RaftGroup<M>>>) -> Stop {
    let first = &groups[0];
    let Some(mut changes) = first.member.log_changes() else {
        return std::future::pending().await;
    };
    loop {
        changes.mark_unchanged();
        let stage = first.with_metrics(|metrics| first.stage(metrics));
        if stage.has_log {
            // From now on, a recovery under this voter's name comes from a copy.
            first
                .member
                .command_log(LogCommand::VoterHasLog(true))
                .await;
        }
        if let Some(view) = first.member.log_view().await
            && let Some(stop) = apply_view(&groups, view, stage).await
        {
            return stop;
        }

        let wait = first.raft.wait(None);
        let next_stage = wait.metrics(|metrics| first.stage(metrics) != stage, "a log");
        tokio::select! {
            biased;
            Ok(()) = changes.changed() => {}
            Ok(_) = next_stage, if !stage.has_identity => {}
            () = sleep(MEETING_INTERVAL), if first.abstention().is_some() => {
                first.member.command_log(LogCommand::MeetAwaited).await;
            }
            else => return std::future::pending().await,
        }
    }
}

/// How much a voter knows about its own Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stage {
    has_log: bool,
    has_identity: bool,
}

async fn apply_view<M: Member>(
    groups: &[Arc<RaftGroup<M>>],
    view: LogView,
    stage: Stage,
) -> Option<Stop> {
    let first = &groups[0];
    if stage.has_log && first.is_replaced_by(&view.log) {
        return Some(Stop::Replaced);
    }
    for group in groups {
        group.await_operator(view.awaited);
    }

    if let Some(release) = view.release {
        // A voter that keeps its log must not stop, because its quorum may need it.
        let writes = groups.iter().map(|group| group.writes_lost_by(&release));
        let (to, writes) = (release.to, writes.sum());
        if writes == 0 {
            return Some(Stop::Releasing(release));
        }
        let kept = LogCommand::VoterKeptLog { to, writes };
        first.member.command_log(kept).await;
    }

    if stage.has_log && *lock(&first.bound) != Some(view.log.id) {
        let row = Write::Set {
            group: 0,
            name: BINDING,
            value: wire::encode(&view.log).into(),
        };
        // If the disk has failed, the groups restart, and this is repeated.
        first.disk.write_and_wait(vec![row]).await.ok()?;
        for group in groups {
            *lock(&group.bound) = Some(view.log.id);
        }
    }
    None
}

impl<M: Member> RaftGroup<M> {
    fn stage(&self, metrics: &Metrics) -> Stage {
        let has_log = metrics.current_term > 0 && metrics.membership_config.log_id().is_some();
        Stage {
            has_log,
            has_identity: has_log && !self.shared.sequencer().keys().is_empty(),
        }
    }

    fn is_replaced_by(&self, member: &ClusterLog) -> bool {
        // After a crash, the entry with the first key may not be applied until there is a leader.
        let mut raft = LogId::of_raft(self.log_identity().unwrap_or(member.birth));
        raft.recoveries = self.term() / RECOVERED_TERM_MIN;
        has_left(raft, *lock(&self.bound), member)
    }

    pub(super) async fn is_replaced(&self) -> bool {
        if self.group > 0 || self.term() == 0 {
            return false;
        }
        let member = self.member.cluster_log().await;
        member.is_some_and(|member| self.is_replaced_by(&member))
    }

    fn writes_lost_by(&self, release: &Release) -> u64 {
        let cover = release.cover.as_ref();
        cover.map_or(0, |cover| self.log.count_uncovered(cover))
    }

    fn await_operator(&self, recovery: Option<LogId>) {
        let before = std::mem::replace(&mut *lock(&self.awaited), recovery);
        if let Some(why) = self
            .abstention()
            .filter(|_| before != recovery && self.group == 0)
        {
            tracing::error!(target: "thane::order", kind = "order_awaits_operator", "this voter takes part in no election: {why}");
        }
    }

    /// Explains why this voter takes part in no election, if it has met a recovery that lacks some of
    /// its writes. Old voters that return together would otherwise start their log again. A voter that
    /// has had a leader belongs to a cluster that was not lost.
    pub(super) fn abstention(&self) -> Option<String> {
        let recovery = (*lock(&self.awaited))?;
        let own = lock(&self.bound).map_or_else(|| "ID".to_owned(), |id| id.to_string());
        let leads = self.with_metrics(|metrics| self.leads(metrics));
        let has_had_leader = leads || self.network.last_contact.latest_leader().is_some();
        (!has_had_leader).then(|| {
            format!(
                "it has writes that the recovered Raft log {recovery} lacks. To keep them, stop the \
                 recovered voter, and run 'thane voters adopt {recovery}' here. To give them up, run \
                 'thane voters adopt {own}' on the recovered voter"
            )
        })
    }
}
