//! Access control for Raft requests: only the group's voters may request votes, replicate a log or
//! claim leadership.
//!
//! Raft itself accepts requests from servers that are not in its configuration, because a new voter
//! may learn of its own election before the others do (section 4.1 of Ongaro's dissertation). If a
//! caller is missing from the local configuration, this voter therefore asks the other voters in
//! that configuration about the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, VoteRequest};
use thane::CollectExt;
use thane::sync::lock;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::RaftGroup;
use super::status::{STATUS_TIMEOUT, status_of};
use super::superseded::is_superseded;
use crate::member::{Member, PlantedBug, known_card};
use crate::types::VoterRequest;

/// How long a voter may keep calling after it has been removed from the configuration. A leader
/// that removes itself still has to commit that change.
const ADMITTED: Duration = Duration::from_secs(10);
/// How long a caller is rejected before the other voters are consulted again.
const REFUSED: Duration = Duration::from_millis(500);
/// Maximum number of cached callers. Additional callers are rejected.
const CALLERS_MAX: usize = 64;

/// A cache of decisions: whether each caller was admitted, and when that decision expires.
#[derive(Debug, Default)]
pub(super) struct Callers(Mutex<BTreeMap<String, (bool, Instant)>>);

impl Callers {
    fn remember(&self, name: &str, is_admitted: bool) {
        let until = Instant::now() + if is_admitted { ADMITTED } else { REFUSED };
        self.known().insert(name.to_owned(), (is_admitted, until));
    }

    /// Returns the cached decision for a caller. On a miss, the caller is cached as rejected until
    /// the voters respond, which limits the number of requests that it can trigger.
    fn known_or_asked(&self, name: &str) -> Option<bool> {
        let known = self.known();
        let is_admitted = known.get(name).map(|(is_admitted, _)| *is_admitted);
        let is_full = known.len() >= CALLERS_MAX;
        drop(known);
        match is_admitted {
            None if is_full => Some(false),
            None => {
                self.remember(name, false);
                None
            }
            known => known,
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, (bool, Instant)>> {
        let mut known = lock(&self.0);
        let now = Instant::now();
        known.retain(|_, (_, until)| *until > now);
        known
    }
}

impl<M: Member> RaftGroup<M> {
    /// Whether this member may send this request.
    pub(super) async fn may_call(&self, by: &str, request: &VoterRequest) -> bool {
        if self.member.has_bug(PlantedBug::AnswersAnyone) {
            return true;
        }
        let stored = self.with_metrics(|metrics| metrics.membership_config.clone());
        let term = self.term();
        let configuration = stored.membership();
        let is_other = |disk| {
            disk == self.own
                || configuration
                    .get_node(&disk)
                    .is_some_and(|node| node.addr != by)
        };
        match request {
            // This request changes nothing, and is sent before there is a membership.
            VoterRequest::Hello { .. } => return true,
            VoterRequest::AppendEntries(AppendEntriesRequest { vote, .. })
            | VoterRequest::Vote(VoteRequest { vote, .. })
            | VoterRequest::InstallSnapshot { vote, .. }
            | VoterRequest::SnapshotPart { vote, .. }
            | VoterRequest::Overdue { leader: vote, .. }
                if is_other(vote.leader_id.node_id) || is_superseded(vote.leader_id.term, term) =>
            {
                return false;
            }
            // A leader looks for a recovery only among the voters that it cannot reach.
            VoterRequest::Heartbeat { term: theirs } if is_superseded(*theirs, term) => {
                return false;
            }
            _ => {}
        }
        let voters = configuration
            .voter_ids()
            .filter_map(|id| Some(configuration.get_node(&id)?.addr.clone()));
        let mut voters = voters.collect_set();
        if voters.is_empty() {
            voters.extend(self.setup.voters.iter().cloned());
        }
        if voters.contains(by) {
            self.callers.remember(by, true);
            return true;
        }
        if let Some(is_admitted) = self.callers.known_or_asked(by) {
            return is_admitted;
        }
        let is_voter = is_voter_elsewhere(&self.member, self.group, voters, by).await;
        self.callers.remember(by, is_voter);
        is_voter
    }
}

/// Whether a member is a voter according to the configurations of these other voters.
///
/// If those voters have all left the group or are gone, the cluster's gossiped list of voters
/// decides. If there is no such list either, this disk is new, and joins the first group that
/// invites it.
pub(crate) async fn is_voter_elsewhere<M: Member>(
    member: &M,
    group: u32,
    voters: BTreeSet<String>,
    by: &str,
) -> bool {
    let is_alone = voters.is_empty();
    let mut answers = JoinSet::new();
    for voter in voters
        .into_iter()
        .filter(|voter| voter != by && *voter != member.name())
    {
        let member = member.clone();
        answers.spawn(async move { status_of(&member, group, &voter, STATUS_TIMEOUT).await });
    }
    let mut is_unknown = false;
    while let Some(answer) = answers.join_next().await {
        let Ok(Some(status)) = answer else {
            continue;
        };
        if status
            .voters
            .iter()
            .any(|voter| voter.has_vote && voter.name == by)
        {
            return true;
        }
        // A voter without a leader may have been removed, in which case its configuration is stale.
        is_unknown |= status.leader.is_some();
    }
    if is_unknown {
        return false;
    }
    let card = known_card(member).await;
    card.map_or(is_alone, |card| card.voters.iter().any(|voter| voter == by))
}
