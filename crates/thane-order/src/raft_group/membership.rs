//! Membership changes by joint consensus, and the leader's maintenance tasks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers};
use thane::layer::RaftLog;
use thane::topics::authority::{Card, Change, Request};
use thane::topics::cluster_log;
use thane::{CollectExt, Error, ErrorKind};
use tokio::sync::MutexGuard;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::status::{STATUS_TIMEOUT, status_of};
use super::superseded::{is_superseded, obsolete_log};
use super::{DISK_TIMEOUT, Metrics, REACHABLE_FOR, RPC_TIMEOUT, RaftGroup, TICK};
use crate::member::{Member, PlantedBug};
use crate::recovery::RECOVERED_TERM_MIN;
use crate::types::{ANY_DISK, DiskId, JUMPS, LogCommand, TypeConfig, VoterRequest, VoterResponse};

/// How long to wait for a learner to catch up before reporting to the operator that it needs more
/// time.
const CATCH_UP: Duration = Duration::from_secs(25);
/// The timeout for committing a membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum time that a leader which has removed itself waits for the election of its successor.
const SUCCESSION_TIMEOUT: Duration = Duration::from_secs(5);
/// A learner has caught up when it replicates all new entries of a round within this time (section
/// 4.2.1 of Ongaro's dissertation).
const ROUND: Duration = Duration::from_secs(1);

fn refusal(name: &str, problem: &str) -> Error {
    Error::conflict(format!("{name} cannot become a voter: {problem}"))
}

impl<M: Member> RaftGroup<M> {
    pub(super) async fn change(&self, change: Change) -> Result<(), Error> {
        let metrics = self.metrics();
        let members = metrics.membership_config.membership().clone();
        let voters = members.voter_ids().collect_set();
        let named = |name: &str| {
            members
                .nodes()
                .find(|(id, node)| node.addr == name && voters.contains(id))
                .map(|(id, _)| *id)
        };
        match change {
            Change::Add(name) if named(&name).is_some() => {
                Err(Error::conflict(format!("{name} is a voter already")))
            }
            Change::Add(name) => {
                let until = Instant::now() + CATCH_UP;
                let disk = self.invite(&name, until).await?;
                self.ensure_own_disk(disk, &name)?;
                self.add_learner(disk, &name, until).await?;
                self.change_voters(|voters| _ = voters.insert(disk)).await
            }
            Change::Remove(name) => {
                let voter = named(&name);
                if !self.remove_learners(&name).await? && voter.is_none() {
                    return Err(Error::not_found(format!("{name} is no voter")));
                }
                match voter {
                    Some(_) if voters.len() == 1 => Err(Error::conflict(format!(
                        "{name} is the only voter; add another one first"
                    ))),
                    Some(disk) => {
                        let others = self.others(&metrics);
                        self.change_voters(|voters| _ = voters.remove(&disk))
                            .await?;
                        if disk == self.own {
                            // The removal is committed either way.
                            _ = timeout(SUCCESSION_TIMEOUT, self.successor_elected(&others)).await;
                        }
                        Ok(())
                    }
                    None => Ok(()),
                }
            }
            Change::Resize(bytes) => self.resize(bytes).await,
            Change::Lead(name) => {
                let disk =
                    named(&name).ok_or_else(|| Error::not_found(format!("{name} is no voter")))?;
                if disk == self.own {
                    self.stay_in_term(self.term());
                    return Ok(());
                }
                let _changing = self.begin_change().await?;
                self.transfer_leadership(disk, &name).await
            }
        }
    }

    /// Removes a member's disks that have no vote. Returns whether it had any.
    async fn remove_learners(&self, name: &str) -> Result<bool, Error> {
        let members = self.metrics().membership_config.membership().clone();
        let learners = members
            .non_write_voter_ids()
            .filter(|id| members.get_node(id).is_some_and(|node| node.addr == name))
            .collect_set();
        if learners.is_empty() {
            return Ok(false);
        }
        let _changing = self.begin_change().await?;
        self.in_time(
            self.raft
                .change_membership(ChangeMembers::RemoveNodes(learners), false),
        )
        .await?;
        Ok(true)
    }

    /// Waits until one of these voters leads, so that the operator's next command does not run into
    /// the election.
    async fn successor_elected(&self, voters: &[(DiskId, String)]) {
        let time_limit = RPC_TIMEOUT + self.quorum_delay();
        for (_, name) in voters.iter().cycle() {
            if let Some(status) = status_of(&self.member, self.group, name, time_limit).await
                && status
                    .leader
                    .is_some_and(|leader| voters.iter().any(|(_, name)| *name == leader))
            {
                return;
            }
            sleep(TICK).await;
        }
    }

    /// Invites a member to start as a voter, and returns its disk ID. Retries for a while, because
    /// the member may have just started.
    async fn invite(&self, name: &str, until: Instant) -> Result<DiskId, Error> {
        let hello = self.setup.hello(true);
        let tries_until = until.min(Instant::now() + DISK_TIMEOUT);
        loop {
            if let Err(error) = self.member.ensure_may_vote(name).await
                && error.kind() == ErrorKind::Denied
            {
                return Err(error);
            }
            let status = status_of(&self.member, self.group, name, STATUS_TIMEOUT).await;
            match self
                .network
                .call(name, ANY_DISK, &hello, until - Instant::now())
                .await
            {
                Ok(VoterResponse::Hello { setup, .. }) if setup.groups != self.setup.groups => {
                    return Err(Error::conflict(format!(
                        "{name} has order_groups={}, but the others have {}",
                        setup.groups, self.setup.groups
                    )));
                }
                Ok(VoterResponse::Hello { commands, .. }) if commands < self.version_in_use() => {
                    return Err(Error::conflict(format!(
                        "{name} runs a release that cannot read this cluster's log; upgrade it"
                    )));
                }
                // It may have applied writes that the recovery lost, which Raft cannot undo.
                Ok(VoterResponse::Hello {
                    has_members: true, ..
                }) if status
                    .as_ref()
                    .is_some_and(|it| is_superseded(it.term, self.term())) =>
                {
                    return Err(refusal(name, &obsolete_log(name)));
                }
                Ok(VoterResponse::Hello {
                    disk, has_members, ..
                }) if !has_members || status.is_some() => return Ok(disk),
                Ok(_) | Err(_) if Instant::now() < tries_until => sleep(TICK).await,
                Ok(_) | Err(_) => {
                    return Err(match status.and_then(|status| status.problem) {
                        Some(problem) => refusal(name, &problem),
                        None => Error::unreachable(format!(
                            "{name} cannot become a voter; is it a live member with a -data-dir?"
                        )),
                    });
                }
            }
        }
    }

    /// The first [`LOG_VERSION`](crate::types::LOG_VERSION) that can read this group's log and state.
    fn version_in_use(&self) -> u32 {
        let has_jumped = self.shared.sequencer().has_jumped();
        self.log.version().max(if has_jumped { JUMPS } else { 0 })
    }

    /// Describes the problem if a member's disk is a copy of another voter's. Raft would treat the
    /// two as one voter.
    pub(super) fn copied_disk(&self, disk: DiskId, name: &str) -> Option<String> {
        let configuration = self.metrics().membership_config;
        let owner = &configuration.membership().get_node(&disk)?.addr;
        (owner != name).then(|| {
            format!(
                "it has the Raft log of voter {owner}; correct its node name, or if the log is a \
                 copy, stop its agent, move its data directory aside, and start it again"
            )
        })
    }

    fn ensure_own_disk(&self, disk: DiskId, name: &str) -> Result<(), Error> {
        let problem = self.copied_disk(disk, name);
        problem.map_or(Ok(()), |problem| Err(refusal(name, &problem)))
    }

    /// Adds a disk as a learner, and waits until it has caught up. As a voter, it would delay
    /// commits while it catches up.
    async fn add_learner(&self, disk: DiskId, name: &str, until: Instant) -> Result<(), Error> {
        let is_known = |metrics: &Metrics| {
            metrics
                .membership_config
                .membership()
                .get_node(&disk)
                .is_some()
        };
        if !is_known(&self.metrics()) {
            let _changing = self.begin_change().await?;
            self.in_time(self.raft.add_learner(disk, BasicNode::new(name), false))
                .await?;
        }
        let mut goal = None;
        let mut begun = Instant::now();
        loop {
            let metrics = self.metrics();
            if !self.leads(&metrics) {
                return Err(Error::unavailable(format!(
                    "the leader has changed, and {name} has no vote yet; try again"
                )));
            }
            let last = metrics.last_log_index.unwrap_or_default();
            let replicated = metrics
                .replication
                .as_ref()
                .and_then(|progress| *progress.get(&disk)?);
            let has = replicated.map_or(0, |it| it.index);
            if has >= *goal.get_or_insert(last) && replicated.is_some() {
                if begun.elapsed() < ROUND {
                    return Ok(());
                }
                goal = Some(last);
                begun = Instant::now();
            } else if Instant::now() >= until {
                return Err(Error::unavailable(format!(
                    "{name} is still catching up (entry {has} of {last}) and has no vote yet; \
                     repeat the command later, or remove {name}"
                )));
            }
            sleep(TICK).await;
        }
    }

    /// Waits for the membership change or leadership transfer that is in progress. A transfer would
    /// leave a change half done.
    async fn begin_change(&self) -> Result<MutexGuard<'_, ()>, Error> {
        match timeout(CHANGE_TIMEOUT, self.membership_lock.lock()).await {
            // Raft accepts no change until this leader has committed an entry, and a quorum has
            // just responded.
            Ok(guard) if self.is_up_to_date(CHANGE_TIMEOUT).await => Ok(guard),
            Ok(_) if self.leads(&self.metrics()) => {
                Err(Error::unavailable("the leader has no quorum; try again"))
            }
            Ok(_) => Err(Error::unavailable("the leader has changed; try again")),
            Err(_late) => Err(Error::unavailable(
                "another change of the voters is still in progress; try again",
            )),
        }
    }

    async fn change_voters(&self, change: impl FnOnce(&mut BTreeSet<DiskId>)) -> Result<(), Error> {
        let _changing = self.begin_change().await?;
        let metrics = self.metrics();
        let mut voters = metrics
            .membership_config
            .membership()
            .get_joint_config()
            .last()
            .cloned()
            .unwrap_or_default();
        change(&mut voters);
        if voters.is_empty() {
            return Err(Error::conflict(
                "the last voter cannot be removed; add another one first",
            ));
        }
        let reached = self.count_reached(&metrics, &voters).await;
        if reached <= voters.len() / 2 {
            // Without a quorum the change could not even be undone.
            return Err(Error::unavailable(format!(
                "only {reached} of the {} voters that would remain can be reached; first start or \
                 remove those that 'thane voters' lists as unreachable",
                voters.len()
            )));
        }
        let replaced = ChangeMembers::ReplaceAllVoters(voters.clone());
        self.in_time(self.raft.change_membership(replaced, false))
            .await?;
        // Announce immediately: this voter may fail next, and a voter that missed the change may
        // have no other way to learn of the new voters. `maintain` retries on failure.
        _ = self.announce_voters(&metrics, &voters).await;
        Ok(())
    }

    /// Gossips the names of the voters to all members. All groups have the same voters, so only the
    /// first group does this.
    async fn announce_voters(
        &self,
        metrics: &Metrics,
        voters: &BTreeSet<DiskId>,
    ) -> Result<(), Error> {
        if self.group > 0 && !self.is_unused() {
            self.member
                .command_log(cluster_log::LogCommand::MarkUsed)
                .await;
        }
        if self.group > 0 || self.is_replaced().await {
            return Ok(());
        }
        let nodes = metrics
            .membership_config
            .membership()
            .nodes()
            .filter(|(id, _)| voters.contains(id));
        let mut names: Vec<_> = nodes.map(|(_, node)| node.addr.clone()).collect();
        names.sort_unstable();
        let card = Card {
            voters: names,
            groups: self.setup.groups,
        };
        let announced = self.member.tell_topics(Request::Announce(card)).await;
        announced.map_err(|reason| Error::unavailable(reason.unwrap_or_default()))?;
        // An agent that is its own only voter may still join a cluster while it has nothing to
        // lose.
        if voters.len() > 1 || !self.is_unused() {
            self.announce_identity(!self.is_unused()).await;
        }
        Ok(())
    }

    /// Announces the log before its first write, after which it has something to lose in a merge.
    pub(super) async fn announce_first_use(&self) {
        let metrics = self.metrics();
        let voters = metrics
            .membership_config
            .membership()
            .voter_ids()
            .collect_set();
        // If this fails, `maintain` reports why.
        _ = self.announce_voters(&metrics, &voters).await;
        self.announce_identity(true).await;
    }

    /// Gossips the identity of the log, which keeps its cluster from merging with another.
    async fn announce_identity(&self, is_used: bool) {
        if let Some(id) = self.log_identity().filter(|_| self.group == 0)
            && !self.is_replaced().await
        {
            self.member
                .command_log(cluster_log::LogCommand::Confirm { raft: id, is_used })
                .await;
            _ = self.member.tell_topics(Request::Identify(id)).await;
        }
    }

    /// The identity of the log, which it gets before its first write. A recovery changes it.
    pub(super) fn log_identity(&self) -> Option<u64> {
        let (seed, _made) = self.shared.sequencer().keys().first().copied()?;
        Some(RaftLog::id_of(&seed, self.term() / RECOVERED_TERM_MIN))
    }

    /// Counts how many of these voters respond to a heartbeat.
    async fn count_reached(&self, metrics: &Metrics, voters: &BTreeSet<DiskId>) -> usize {
        let members = metrics.membership_config.membership();
        let mut answers = JoinSet::new();
        for id in voters.iter().copied().filter(|id| *id != self.own) {
            let Some(node) = members.get_node(&id) else {
                continue;
            };
            let network = self.network.clone();
            let name = node.addr.clone();
            let alive = VoterRequest::Heartbeat {
                term: metrics.current_term,
            };
            answers
                .spawn(async move { network.call(&name, id, &alive, REACHABLE_FOR).await.is_ok() });
        }
        let answered = answers
            .join_all()
            .await
            .into_iter()
            .filter(|it| *it)
            .count();
        answered + usize::from(voters.contains(&self.own))
    }

    async fn in_time<T>(
        &self,
        change: impl Future<Output = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>>,
    ) -> Result<(), Error> {
        match timeout(CHANGE_TIMEOUT, change).await {
            Ok(Ok(_)) => Ok(()),
            // A change of voters takes two entries, and the leader can fail between them.
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(Error::in_doubt(
                    "the leader changed before the voters had agreed; check 'thane voters status', \
                     and try again",
                ))
            }
            Ok(Err(error)) => Err(Error::in_doubt(error.to_string())),
            Err(_late) => Err(Error::in_doubt(format!(
                "the voters did not agree within {CHANGE_TIMEOUT:?}"
            ))),
        }
    }

    /// Completes joint consensus after the leader that started it has failed. Until then, each
    /// commit needs a majority of both the old and the new voters.
    ///
    /// If the new voters have no quorum, the change is undone.
    async fn finish_joint_consensus(&self, metrics: &Metrics) -> Result<(), Error> {
        let sets = metrics.membership_config.membership().get_joint_config();
        if sets.len() < 2
            || self.membership_lock.try_lock().is_err()
            || self.member.has_bug(PlantedBug::LeavesChangesHalfDone)
        {
            return Ok(());
        }
        let is_reached = |id: &&DiskId| {
            **id == self.own || self.network.last_contact.is_reached(**id, REACHABLE_FOR)
        };
        let can_commit = |voters: &&BTreeSet<DiskId>| {
            voters.iter().filter(is_reached).count() > voters.len() / 2
        };
        match sets.iter().rev().find(can_commit) {
            Some(voters) => {
                let ended = self
                    .change_voters(|current| current.clone_from(voters))
                    .await;
                ended.map_err(|error| {
                    Error::unavailable(format!(
                        "a change of the voters is half done, and cannot be completed yet: {error}"
                    ))
                })
            }
            None => Ok(()),
        }
    }

    pub(super) async fn maintain(self: Arc<Self>) {
        let mut logged = String::new();

        loop {
            sleep(Duration::from_millis(
                if self.shared.sequencer().keys().is_empty() {
                    50
                } else {
                    1000
                },
            ))
            .await;
            let metrics = self.metrics();
            if !self.leads(&metrics) {
                continue;
            }
            let members = metrics.membership_config.membership();
            self.network
                .last_contact
                .retain_followers(|disk| members.get_node(&disk).is_some());

            if let Err(problem) = self.maintain_as_leader(&metrics).await
                && problem.message() != logged
            {
                tracing::warn!(target: "thane::order", kind = "order_care", "{problem}");
                logged = problem.to_string();
            }
        }
    }

    async fn maintain_as_leader(&self, metrics: &Metrics) -> Result<(), Error> {
        if self.shared.sequencer().keys().is_empty() {
            let seed = self.member.host().random()?;
            // If this fails, the next round retries.
            _ = self
                .write(LogCommand::Key {
                    seed,
                    made: self.member.clock(),
                })
                .await;
        }
        let mut unreachable = self.others(metrics);
        unreachable.retain(|(disk, _)| !self.network.last_contact.is_reached(*disk, REACHABLE_FOR));
        if self
            .stops_if_superseded(
                unreachable.iter().map(|(_, name)| name.clone()),
                RPC_TIMEOUT + self.quorum_delay(),
            )
            .await
        {
            return Ok(());
        }
        for (disk, node) in metrics.membership_config.membership().nodes() {
            if self.network.last_contact.follower(*disk).is_reverted {
                // It fails if the voter has stopped already.
                _ = self
                    .network
                    .call(&node.addr, *disk, &VoterRequest::Retire, RPC_TIMEOUT)
                    .await;
            }
        }
        let voters = metrics
            .membership_config
            .membership()
            .voter_ids()
            .collect_set();
        self.announce_voters(metrics, &voters).await?;
        self.finish_joint_consensus(metrics).await?;
        // A voter that needs an operator must not hold up the others.
        let mut result = self.jump_if_overtaken().await;
        for (disk, name) in unreachable {
            let replaced = self.replace_lost_disk(disk, &name).await;
            result = result.and(replaced);
        }
        result
    }

    /// Replaces a voter that has returned with an empty disk, or with a disk that was replaced
    /// earlier. That disk joins as a learner, and then takes over the lost disk's vote.
    async fn replace_lost_disk(&self, old: DiskId, name: &str) -> Result<(), Error> {
        let hello = self.setup.hello(true);
        let timeout = RPC_TIMEOUT + self.quorum_delay();
        let Ok(VoterResponse::Hello {
            disk, has_members, ..
        }) = self.network.call(name, ANY_DISK, &hello, timeout).await
        else {
            return Ok(());
        };
        if disk == old && self.network.last_contact.follower(old).is_reverted {
            return Err(Error::unavailable(format!(
                "{name} was restored from an older copy of its disk, and has not rejoined yet"
            )));
        }
        if disk == old {
            return Ok(());
        }
        let configuration = self.metrics().membership_config;
        if has_members && configuration.membership().get_node(&disk).is_none() {
            self.ensure_prefix(disk, name).await?;
        }
        self.ensure_own_disk(disk, name)?;
        let waits = format!(
            "{name} has lost its Raft log, and will become a voter again once it has caught up"
        );
        self.add_learner(disk, name, Instant::now() + ROUND)
            .await
            .map_err(|not_yet| not_yet.with_message(waits))?;
        tracing::warn!(target: "thane::order", kind = "order_disk_lost", "{name} has lost its Raft log, and is being re-added as a new voter");
        self.change_voters(|voters| {
            voters.remove(&old);
            voters.insert(disk);
        })
        .await?;
        // The member may have lost further disks while it was catching up.
        self.remove_learners(name).await.map(drop)
    }
}
