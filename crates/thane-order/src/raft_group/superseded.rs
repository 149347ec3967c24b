//! Fencing of voters whose log is not the cluster's.
//!
//! Voters may return with their old disks after another voter was [recovered](crate::recover). Two
//! of them would form a quorum, learn the recovered voter's term from its responses, and overwrite
//! its log. A recovery skips so many terms that both sides can tell its log from the old one.
//!
//! This matters while members have no log ID. Otherwise, see [`crate::replaced`].

use std::sync::Arc;
use std::time::Duration;

use thane::Node;
use thane::topics::authority::{Answer, VoterStatus};
use tokio::task::JoinSet;

use super::RaftGroup;
use super::status::{STATUS_TIMEOUT, status_of};
use crate::member::{Member, known_card};
use crate::recovery::{RECOVERED_TERM_MIN, refused_row};
use crate::service::Stop;

/// How often a voter without a quorum looks for refused joins.
const REFUSAL_INTERVAL: Duration = Duration::from_millis(500);

/// Whether a recovery lies between two terms.
pub(super) const fn is_superseded(term: u64, by: u64) -> bool {
    by.saturating_sub(term) > RECOVERED_TERM_MIN / 2
}

/// Explains why this member cannot vote with a log from before a recovery.
pub(super) fn obsolete_log(name: &str) -> String {
    format!(
        "its log is obsolete, because the voters were recovered without it; stop its agent, delete \
         {} from its data directory, start it, and run 'thane voters add {name}'",
        crate::disk::FILE
    )
}

/// Whether this node still has a log from before a recovery of the voters.
pub async fn has_obsolete_log(node: &Node) -> bool {
    let Some(own) = status_of(node, 0, node.name(), STATUS_TIMEOUT).await else {
        return false;
    };
    if own.leader.is_some() || own.voters.is_empty() {
        return own.problem == Some(obsolete_log(node.name()));
    }
    // After each retry, such a voter runs for some seconds before it notices again.
    let voters = known_card(node)
        .await
        .into_iter()
        .flat_map(|card| card.voters);
    let statuses = statuses(node, 0, voters, STATUS_TIMEOUT).await;
    statuses
        .iter()
        .any(|(_, status)| is_superseded(own.term, status.term))
}

/// Requests the status of these voters concurrently, and omits those that do not respond.
async fn statuses(
    member: &impl Member,
    group: u32,
    voters: impl Iterator<Item = String>,
    time_limit: Duration,
) -> Vec<(String, Box<VoterStatus>)> {
    let mut statuses = JoinSet::new();
    for name in voters {
        let member = member.clone();
        statuses.spawn(Box::pin(async move {
            let status = status_of(&member, group, &name, time_limit).await?;
            Some((name, status))
        }));
    }
    statuses.join_all().await.into_iter().flatten().collect()
}

impl<M: Member> RaftGroup<M> {
    /// Stores whether this voter [has met another cluster](crate::seems_replaced), because a
    /// recovery runs while its agent is stopped.
    pub(super) async fn record_refusals(self: Arc<Self>, mut is_recorded: bool) {
        let mut before_outage = Some(0);
        loop {
            tokio::time::sleep(REFUSAL_INTERVAL).await;
            let is_refused = if matches!(self.cannot_lead(), Some(Answer::NoQuorum { .. })) {
                let refusals = self.member.refused_joins().await;
                is_recorded || refusals > *before_outage.get_or_insert(refusals)
            } else {
                before_outage = None;
                false
            };
            if is_refused == is_recorded {
                continue;
            }
            let row = refused_row(is_refused);
            if self.disk.write_and_wait(vec![row]).await.is_ok() {
                is_recorded = is_refused;
                if is_refused {
                    tracing::warn!(target: "thane::order", kind = "order_foreign_log", "this voter has no quorum, and has met another cluster; if that cluster has \
                         replaced this one, do not recover this voter");
                }
            }
        }
    }

    /// Stops this voter if one of these voters has been recovered without it. Returns whether it
    /// did.
    pub(super) async fn stops_if_superseded(
        &self,
        voters: impl Iterator<Item = String>,
        time_limit: Duration,
    ) -> bool {
        let statuses = statuses(&self.member, self.group, voters, time_limit).await;
        let own = self.metrics().current_term;
        let is_obsolete = statuses
            .iter()
            .any(|(_, status)| is_superseded(own, status.term));

        let has_moved = self
            .member
            .cluster_log()
            .await
            .is_some_and(|log| log.id.recoveries > own / RECOVERED_TERM_MIN);
        if is_obsolete && has_moved {
            self.given_up.send_replace(Some(Stop::Replaced));
        } else if is_obsolete {
            self.give_up(obsolete_log(&self.member.name()));
        }
        is_obsolete
    }
}
