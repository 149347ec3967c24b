//! The leader's duties for the consistent keys: starting an epoch, and committing its own commands.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::consistent::Command;
use thane::sync::lock;
use thane::topics::authority::Answer;
use tokio::time::{Instant, timeout};

use super::{RPC_TIMEOUT, RaftGroup};
use crate::member::{Member, PlantedBug};
use crate::recovery::RECOVERED_TERM_MIN;
use crate::revisions::{GAP_MAX, History, epoch_floor};
use crate::sequencer::REVISION_JUMP_MAX;
use crate::types::{COMMANDS, LogCommand, VoterRequest, VoterResponse};

/// How long a leader waits after its own start before it starts an epoch. If the leader was restored from a backup, the
/// delay lets members report the higher revisions that they have seen.
const REPORTS_DUE: Duration = Duration::from_secs(2);
/// Maximum time for applying the entries of earlier terms.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader caches the reason that it cannot start an epoch. It then checks again, because the voter may have
/// been upgraded.
const PROBLEM_TTL: Duration = Duration::from_millis(200);

/// The state of the consistent keys that is not replicated.
#[derive(Debug, Default)]
pub(super) struct KeysState {
    /// The term in which this leader started its epoch.
    term: AtomicU64,
    /// Why this leader cannot start an epoch, and when it found that out.
    problem: Mutex<Option<(String, Instant)>>,
    begins: tokio::sync::Mutex<()>,
    /// The highest revision that any member has reported.
    reported: AtomicU64,
}

impl<M: Member> RaftGroup<M> {
    /// Records the highest revision that a member has seen.
    pub(super) fn note_reported(&self, revision: u64) {
        // Ignore excessive revisions: no epoch could start above them, so the leader would retry forever.
        if revision < REVISION_JUMP_MAX - GAP_MAX && !self.member.has_bug(PlantedBug::FencesFall) {
            self.keys.reported.fetch_max(revision, Ordering::Relaxed);
        }
    }

    pub(super) fn highest_revision(&self) -> u64 {
        self.keys.reported.load(Ordering::Relaxed).max(self.shared.replica.revision())
    }

    fn has_epoch(&self, term: u64) -> bool {
        self.keys.term.load(Ordering::Relaxed) == term
            && self.keys.reported.load(Ordering::Relaxed) <= self.shared.replica.revision()
    }

    /// Returns why this leader does not accept commands for the consistent keys yet. If it has no epoch, starts one.
    pub(super) fn cannot_decide(self: &Arc<Self>) -> Option<Answer> {
        if self.group > 0 {
            return Some(Answer::Refused("only the first group handles consistent keys".to_owned()));
        }
        let term = self.raft.metrics().borrow().current_term;
        if self.has_epoch(term) {
            return None;
        }
        if let Some((problem, found)) = &*lock(&self.keys.problem)
            && found.elapsed() < PROBLEM_TTL
        {
            return Some(Answer::Refused(problem.clone()));
        }
        tokio::spawn(Arc::clone(self).begin_epoch(term));
        Some(Answer::Led(None))
    }

    async fn begin_epoch(self: Arc<Self>, term: u64) {
        let Ok(_one_at_a_time) = self.keys.begins.try_lock() else { return };
        // The decisions below need every committed command.
        let is_applied = matches!(timeout(APPLY_TIMEOUT, self.raft.ensure_linearizable()).await, Ok(Ok(_)));
        if !is_applied || self.has_epoch(term) {
            return;
        }
        let is_used = self.shared.replica.revision() > 0;
        if !is_used && let Some(problem) = self.earlier_voter().await {
            *lock(&self.keys.problem) = Some((problem, Instant::now()));
            return;
        }
        let history = if term >= RECOVERED_TERM_MIN { History::Recovered } else { History::Original };
        // A leader that has confirmed the keys had already waited for the reports.
        if (is_used || history == History::Recovered) && !self.was_confirmed() {
            tokio::time::sleep_until(self.since + REPORTS_DUE).await;
        }
        let clock = self.member.clock();
        let id = [self.own, term, clock].map(u64::to_be_bytes).concat();
        let lead = Command::Lead { epoch: thane_wire::gossip::digest(&id) };
        let has_bug = self.member.has_bug(PlantedBug::FencesFall);
        // If any revision exists, it is already above the numbers that an operator has reserved.
        let reserved = if is_used { 0 } else { self.shared.sequencer().reserved() };
        let above =
            if has_bug { 0 } else { epoch_floor(clock, self.highest_revision().max(reserved), history) };
        if self.decide(vec![lead], above).await {
            self.keys.term.store(term, Ordering::Relaxed);
        }
    }

    /// Describes a voter that may not support consistent keys, if there is one. The first command requires support from
    /// all voters.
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
                        "all voters must be reachable to create the first lock or consistent key, and {name} \
                         cannot be reached"
                    ));
                }
            }
        }
        None
    }

    /// Commits the leader's own commands.
    pub(super) async fn decide(&self, commands: Vec<Command>, above: u64) -> bool {
        let own = commands.iter().map(Command::encode).collect();
        let time = self.member.clock();
        self.write(LogCommand::Decide { time, proposals: Vec::new(), own, above }).await.is_ok()
    }
}
