//! Consistent keys: the duties of the leader, and answers for members that follow this voter.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use thane::consistent::{Command, Position};
use thane::topics::authority::{Answer, KEYS_TOPIC, Question, service};
use tokio::time::{Instant, timeout};

use super::{Metrics, RPC_TIMEOUT, RaftGroup};
use crate::member::{Member, PlantedBug};
use crate::network::PART_BYTES;
use crate::types::{COMMANDS, LogCommand, VoterRequest, VoterResponse};

/// How often a voter checks whether its replica can be served.
const LOOK: Duration = Duration::from_millis(100);
/// A restarted voter has applications wait so long for what others have decided meanwhile. Then they read what its disk has.
const CATCH_UP: Duration = Duration::from_secs(5);
/// A member that follows waits so long for a command.
const FOLLOW_MAX: Duration = Duration::from_secs(20);
/// How long an encoded snapshot is kept for members that receive it.
const SNAPSHOT_KEPT: Duration = Duration::from_secs(30);

/// The state of a group's consistent keys beside the replicated one.
#[derive(Debug, Default)]
pub(super) struct KeysState {
    /// The term in which this leader has begun its epoch.
    term: AtomicU64,
    /// Why it cannot begin one.
    problem: Mutex<Option<String>>,
    begins: tokio::sync::Mutex<()>,
    /// Whether the replica has caught up since this voter started.
    is_current: AtomicBool,
    /// A snapshot that members receive: its revision, and when it was last asked for.
    snapshot: Mutex<Option<(u64, Bytes, Instant)>>,
}

fn lock<T>(it: &Mutex<T>) -> MutexGuard<'_, T> {
    it.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<M: Member> RaftGroup<M> {
    /// Why this leader takes no commands for the consistent keys, if it does not.
    ///
    /// Each leader begins an epoch first, with revisions above its clock in microseconds. So fencing numbers rise even if the voters have gone back to a backup.
    pub(super) fn cannot_decide(self: &Arc<Self>) -> Option<Answer> {
        if self.group > 0 {
            return Some(Answer::Refused("the first group decides consistent keys".to_owned()));
        }
        let term = self.raft.metrics().borrow().current_term;
        if self.keys.term.load(Ordering::Relaxed) == term {
            return None;
        }
        tokio::spawn(Arc::clone(self).begin_epoch(term));
        Some(lock(&self.keys.problem).clone().map_or(Answer::Led(None), Answer::Refused))
    }

    async fn begin_epoch(self: Arc<Self>, term: u64) {
        let Ok(_one_at_a_time) = self.keys.begins.try_lock() else { return };
        if self.keys.term.load(Ordering::Relaxed) == term {
            return;
        }
        if self.shared.replica.revision() == 0 {
            let problem = self.earlier_voter().await;
            lock(&self.keys.problem).clone_from(&problem);
            if problem.is_some() {
                return;
            }
        }
        let clock = if self.member.has_bug(PlantedBug::FencesFall) { 0 } else { self.member.clock() };
        let id = [self.own, term, clock].map(u64::to_be_bytes).concat();
        let lead = Command::Lead { epoch: thane_wire::gossip::digest(&id) };
        if self.decide(vec![lead], clock.saturating_mul(1000)).await {
            self.keys.term.store(term, Ordering::Relaxed);
        }
    }

    /// The problem with a voter that may not know consistent keys. The first command needs all of them.
    async fn earlier_voter(&self) -> Option<String> {
        let hello = VoterRequest::Hello { joins: false, groups: self.setup.groups };
        for (disk, name) in self.others(&self.metrics()) {
            match self.network.call(&name, disk, &hello, RPC_TIMEOUT).await {
                Ok(VoterResponse::Hello { commands: COMMANDS.., .. }) => {}
                Ok(_) => {
                    return Some(format!(
                        "{name} runs a version of thane without locks and consistent keys; upgrade it"
                    ));
                }
                Err(_) => {
                    return Some(format!(
                        "the first lock or consistent key needs all voters, and {name} cannot be reached"
                    ));
                }
            }
        }
        None
    }

    /// Decides commands of the leader itself.
    pub(super) async fn decide(&self, commands: Vec<Command>, above: u64) -> bool {
        let own = commands.iter().map(Command::encode).collect();
        let time = self.member.clock();
        self.write(LogCommand::Decide { time, proposals: Vec::new(), own, above }).await.is_ok()
    }

    /// Gives this member's applications their replica.
    pub(super) async fn keep_replica(self: Arc<Self>) {
        let (begun, mut is_provided) = (Instant::now(), false);
        loop {
            tokio::time::sleep(LOOK).await;
            self.provide(&self.metrics(), begun, &mut is_provided).await;
            lock(&self.keys.snapshot).take_if(|(.., used)| used.elapsed() > SNAPSHOT_KEPT);
        }
    }

    /// Has this member's applications read its replica, as long as this voter belongs to the group.
    async fn provide(&self, metrics: &Metrics, begun: Instant, is_provided: &mut bool) {
        let takes_part = metrics.membership_config.membership().get_node(&self.own).is_some();
        if *is_provided == takes_part || self.group > 0 {
            return;
        }
        if !takes_part {
            self.member.provide_replica(None);
        } else if self.is_current().await || begun.elapsed() > CATCH_UP {
            self.member.provide_replica(Some(self.shared.replica.clone()));
        } else {
            return;
        }
        *is_provided = takes_part;
    }

    /// Whether the replica has all that was decided before this voter started.
    async fn is_current(&self) -> bool {
        if self.keys.is_current.load(Ordering::Relaxed) {
            return true;
        }
        let metrics = self.metrics();
        let members = metrics.membership_config.membership();
        let Some(leader) = metrics.current_leader.and_then(|it| members.get_node(&it)) else { return false };
        let question = Question::Ends(vec![KEYS_TOPIC]).encode();
        let answer = self.member.call(&leader.addr, service(self.group), question, RPC_TIMEOUT).await;
        let end = match answer.map(|it| Answer::decode(&it)) {
            Ok(Ok(Answer::Ends(ends))) => ends.first().copied(),
            _ => None,
        };
        let is_current = end.is_some_and(|end| self.shared.replica.revision() + 1 >= end);
        self.keys.is_current.store(is_current, Ordering::Relaxed);
        is_current
    }

    /// Answers a member that follows this voter, once there is something new for it.
    pub(super) async fn follow(&self, position: Position, wait: Duration) -> Answer {
        if !self.is_current().await {
            return Answer::Led(None);
        }
        let replica = &self.shared.replica;
        let news = replica.reaches(position.revision + 1);
        if replica.read(|store| store.includes(position)) {
            // When the time is over, the answer is empty.
            _ = timeout(wait.min(FOLLOW_MAX), news).await;
        }
        match replica.commands_after(position, PART_BYTES) {
            Some(commands) => Answer::Commands(commands),
            None => self.snapshot_part(0, 0),
        }
    }

    /// A part of a snapshot for a new replica. If this one is gone, another one begins.
    pub(super) fn snapshot_part(&self, revision: u64, offset: u64) -> Answer {
        let mut kept = lock(&self.keys.snapshot);
        let (offset, snapshot) = match &*kept {
            Some((same, snapshot, _)) if *same == revision && offset < snapshot.len() as u64 => {
                (offset, (revision, snapshot.clone()))
            }
            Some((recent, snapshot, _)) if *recent == self.shared.replica.revision() => {
                (0, (*recent, snapshot.clone()))
            }
            _ => (0, self.shared.replica.read(|store| (store.revision(), store.encode()))),
        };
        let (revision, snapshot) = snapshot;
        *kept = Some((revision, snapshot.clone(), Instant::now()));
        let end = snapshot.len().min(offset as usize + PART_BYTES);
        let part = snapshot.slice(offset as usize..end);
        Answer::Snapshot { revision, offset, size: snapshot.len() as u64, part }
    }
}
