//! Voters whose disk was restored from an older copy.
//!
//! Such a voter has forgotten entries and votes, and could help a candidate that is missing
//! committed entries to win. It cannot know that by itself, so two rules apply:
//!
//! * After every start, a voter asks the others how long their logs are, and votes for no candidate
//!   that is behind them.
//! * A leader that sees a follower lose an acknowledged entry makes it give up its disk ID. The
//!   follower then rejoins like a voter that has lost its disk. A former leader has acknowledged
//!   nothing to its successor, so followers keep track of the entries that their leader has synced.
//!
//! A copy may also have a disk ID that the group has since replaced. The leader takes it back only
//! if it holds an earlier state of the same log, because replication would overwrite anything else.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thane::Error;
use thane::sync::lock;
use thane::topics::authority::REVERTED_DISK;
use thane_wire::wire;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{RPC_TIMEOUT, RaftGroup, stopped};
use crate::disk::{FILE, Write};
use crate::member::{Member, PlantedBug};
use crate::recovery::REVERTED;
use crate::types::{DiskId, LogId, VoterRequest, VoterResponse};

/// How often a voter that has not caught up since its start asks the others, and how often a
/// follower asks a busy leader.
const QUERY_INTERVAL: Duration = Duration::from_millis(200);
/// How long after its start a voter also respects entries that are not known to be committed. Their
/// holder may be unable to win an election, so this cannot last.
const UNCOMMITTED_FOR: Duration = Duration::from_secs(3);
/// How long a voter stays out of elections if a majority has committed a conflicting history. Their next
/// leader then stops it, whereas it would stop all of them if it won. They may be unable to elect one,
/// so this cannot last either.
const ABSTAINS_FOR: Duration = Duration::from_secs(10);

/// How far the logs of the other voters go.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct VotingFloor {
    committed: Option<LogId>,
    last: Option<LogId>,
}

impl<M: Member> RaftGroup<M> {
    /// Queries the other voters until this voter has a leader, and everything that they have
    /// committed.
    pub(super) async fn learn_voting_floor(self: Arc<Self>) {
        // A voter that does not respond keeps its last value.
        let mut commits = BTreeMap::new();
        let mut outvoted_since = None;
        loop {
            let others = self.others(&self.metrics());
            let voters = others.len() + 1;
            let mut queries = JoinSet::new();
            for (disk, name) in others {
                let network = self.network.clone();
                queries.spawn(async move {
                    let request = VoterRequest::Progress;
                    (disk, network.call(&name, disk, &request, RPC_TIMEOUT).await)
                });
            }
            let mut last = None;
            let mut conflicts = 0;
            for (disk, response) in queries.join_all().await {
                if let Ok(VoterResponse::Progress {
                    last: theirs,
                    committed: known,
                }) = response
                {
                    last = last.max(theirs);
                    commits.insert(disk, known);
                    conflicts += usize::from(known.is_some_and(|it| self.log.contradicts(it)));
                }
            }
            let committed = commits.values().copied().max().flatten();
            if self.has_leader() && self.log.last() >= committed {
                *lock(&self.floor) = Some(VotingFloor::default());
                return;
            }
            if conflicts > voters / 2 {
                outvoted_since.get_or_insert_with(Instant::now);
            }
            let abstains = outvoted_since.is_some_and(|since| since.elapsed() < ABSTAINS_FOR);
            *lock(&self.floor) = (!abstains).then_some(VotingFloor { committed, last });
            sleep(QUERY_INTERVAL).await;
        }
    }

    /// The response to a query about a log that ends with this entry.
    pub(super) fn progress(&self, last: Option<LogId>) -> VoterResponse {
        let committed = self.log.committed();
        VoterResponse::Progress { last, committed }
    }

    /// Records how far the leader's disk has come. The commit index does not show that, because
    /// followers alone can commit an entry.
    pub(super) async fn track_leader_disk(self: Arc<Self>) {
        let mut queried_at = None;
        loop {
            self.log.commits_past(queried_at).await;
            sleep(QUERY_INTERVAL).await;
            queried_at = self.log.committed();
            let metrics = self.metrics();
            let mut others = self.others(&metrics).into_iter();
            let Some((leader, name)) = others.find(|(id, _)| Some(*id) == self.leader(&metrics))
            else {
                continue;
            };
            let request = VoterRequest::Synced;
            let response = self
                .network
                .call(&name, leader, &request, RPC_TIMEOUT)
                .await;
            if let Ok(VoterResponse::Progress { last, committed }) = response
                && let Some(entry) = last.min(committed)
            {
                self.network.last_contact.set_synced(leader, entry);
            }
        }
    }

    /// Whether a candidate whose log ends here, which may be this voter, is as far as the others
    /// have reported.
    pub(super) fn may_vote_for(&self, candidate: Option<LogId>) -> bool {
        let is_behind_write = self.missing_write().is_some_and(|write| {
            let is_own = candidate == self.log.last();
            let end = candidate.map(|it| (it.leader_id.term, it.index));
            is_own || end < Some((write.term, write.index))
        });
        if is_behind_write || self.abstention().is_some() {
            return false;
        }
        let is_early = self.since.elapsed() < UNCOMMITTED_FOR;
        let is_enough = |floor: VotingFloor| {
            candidate >= floor.committed && (candidate >= floor.last || !is_early)
        };
        lock(&self.floor).is_some_and(is_enough) || self.member.has_bug(PlantedBug::TrustsItsDisk)
    }

    /// Whether this voter's log has this identity, and ends before this position.
    pub(super) fn is_prefix(&self, log: u64, membership: Option<LogId>) -> bool {
        let is_same_log = self.log_identity().is_none_or(|own| own == log);
        // With a leader, it belongs to a second quorum of replaced disks.
        is_same_log && !self.has_leader() && self.log.last() < membership
    }

    /// Checks that a disk from outside the configuration has nothing that this leader is missing.
    pub(super) async fn ensure_prefix(&self, disk: DiskId, name: &str) -> Result<(), Error> {
        let membership = *self.metrics().membership_config.log_id();
        let request = VoterRequest::IsPrefix {
            log: self.log_identity().unwrap_or_default(),
            membership: membership.max(self.end_of_lost_admission(disk, name).await),
        };
        let response = self.network.call(name, disk, &request, RPC_TIMEOUT).await;
        if matches!(response, Ok(VoterResponse::Yes)) {
            return Ok(());
        }
        Err(Error::conflict(format!(
            "{name} has returned with a different disk, and has not confirmed that it holds this \
             cluster's Raft log; if 'thane voters' keeps listing it as unreachable, stop its \
             agent, move {FILE} out of its data directory, and start it again"
        )))
    }

    /// Returns the position after a disk's log, if one of this log's leaders wrote its last entry
    /// and the two agree on what is committed. That leader had begun to add the disk, and a power
    /// cut has lost the entry that says so.
    async fn end_of_lost_admission(&self, disk: DiskId, name: &str) -> Option<LogId> {
        let request = VoterRequest::Progress;
        let response = self.network.call(name, disk, &request, RPC_TIMEOUT).await;
        let Ok(VoterResponse::Progress {
            last: Some(last),
            committed,
        }) = response
        else {
            return None;
        };
        let agrees = committed <= self.log.committed()
            && committed.is_none_or(|entry| !self.log.contradicts(entry));
        (agrees && self.log.has_leader_of(last))
            .then(|| LogId::new(last.leader_id, last.index.saturating_add(1)))
    }

    /// Gives up this disk's ID, which takes effect when the groups restart.
    pub(super) async fn retire(&self, leader: &str) -> Result<VoterResponse, Error> {
        let mark = Write::Set {
            group: 0,
            name: REVERTED,
            value: wire::encode(&self.own).into(),
        };
        self.disk
            .write_and_wait(vec![mark])
            .await
            .map_err(stopped)?;
        tracing::warn!(target: "thane::order", kind = "order_disk_incomplete", "this voter is missing entries that it had synced, according to {leader}");
        self.give_up(REVERTED_DISK.to_owned());
        Ok(VoterResponse::Yes)
    }

    /// Stops this voter if a leader's request would replace entries that were committed.
    pub(super) fn ensure_same_history(
        &self,
        leader: &str,
        request: &VoterRequest,
    ) -> Result<(), Error> {
        if !request.log_ids().any(|log_id| self.log.contradicts(log_id)) {
            return Ok(());
        }
        let problem = format!(
            "its log has committed entries that the leader {leader} does not have, so a majority \
             of the voters was restored from older disks. To accept the loss, stop this agent, \
             move {FILE} out of its data directory, and start it again"
        );
        self.give_up(problem.clone());
        Err(Error::conflict(problem))
    }
}
