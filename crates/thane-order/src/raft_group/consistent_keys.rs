//! The leader's duties for the consistent keys: starting an epoch, and committing its own commands.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::Error;
use thane::consistent::limits::{CAPACITY_MAX, CAPACITY_MIN, DEFAULT_CAPACITY};
use thane::consistent::{Command, ConsistentStore};
use thane::sync::lock;
use thane::task::boxed;
use thane::topics::authority::Answer;

use super::RaftGroup;
use crate::member::{Member, PlantedBug};
use crate::recovery::RECOVERED_TERM_MIN;
use crate::revisions::{GAP_MAX, History, epoch_floor};
use crate::sequencer::REVISION_JUMP_MAX;
use crate::types::LogCommand;

/// How long a leader waits after its own start before it starts an epoch. If the leader was
/// restored from a backup, the delay lets members report the higher revisions that they have seen.
pub(super) const REPORTS_DUE: Duration = Duration::from_secs(2);
/// Higher revisions are ignored: no epoch could start above them, so the leader would retry forever.
pub(super) const REPORTED_MAX: u64 = REVISION_JUMP_MAX - GAP_MAX - 1;
/// Maximum time for applying the entries of earlier terms.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the consistent keys that is not replicated.
#[derive(Debug, Default)]
pub(super) struct KeysState {
    /// The term in which this leader started its epoch.
    term: AtomicU64,
    /// A running voter whose release is too old. A voter of 0.1.4 would still elect it, and it would
    /// end the sessions that this leader has renewed without the log.
    outdated_voter: Mutex<Option<String>>,
    begins: tokio::sync::Mutex<()>,
    /// The highest revision that any member has reported.
    reported: AtomicU64,
}

impl History {
    const fn of_term(term: u64) -> Self {
        if term >= RECOVERED_TERM_MIN {
            Self::Recovered
        } else {
            Self::Original
        }
    }
}

impl<M: Member> RaftGroup<M> {
    /// Records the highest revision that a member has seen.
    pub(super) fn note_reported(&self, revision: u64) {
        if revision <= REPORTED_MAX && !self.member.has_bug(PlantedBug::FencesFall) {
            self.keys.reported.fetch_max(revision, Ordering::Relaxed);
        }
    }

    pub(super) fn highest_revision(&self) -> u64 {
        self.keys
            .reported
            .load(Ordering::Relaxed)
            .max(self.shared.replica.revision())
    }

    pub(super) fn has_epoch(&self, term: u64) -> bool {
        self.keys.term.load(Ordering::Relaxed) == term
            && self.keys.reported.load(Ordering::Relaxed) <= self.shared.replica.revision()
    }

    /// Returns why this leader does not accept commands for the consistent keys yet. If it has no
    /// epoch, starts one.
    pub(super) fn cannot_decide(self: &Arc<Self>) -> Option<Answer> {
        if self.group > 0 {
            return Some(Answer::Refused(
                "only the first group handles consistent keys".to_owned(),
            ));
        }
        if let Some(refusal) = self.outdated_voter_refusal() {
            return Some(refusal);
        }
        let term = self.term();
        if self.has_epoch(term) {
            return None;
        }
        let raft_group = Arc::clone(self);
        tokio::spawn(boxed(async move { raft_group.begin_epoch(term).await }));
        Some(Answer::Led(None))
    }

    /// Returns the response to requests for the consistent keys while an outdated voter runs.
    pub(super) fn outdated_voter_refusal(&self) -> Option<Answer> {
        let name = lock(&self.keys.outdated_voter).clone()?;
        Some(Answer::Refused(format!(
            "voter {name} runs a release before 0.1.4; upgrade it, stop it, or remove it with \
             'thane voters remove'"
        )))
    }

    pub(super) async fn look_for_outdated_voters(&self) {
        let mut outdated = self.member.outdated_members().await.into_iter();
        *lock(&self.keys.outdated_voter) = outdated.find(|name| self.is_in_group(name));
    }

    async fn begin_epoch(&self, term: u64) {
        let Ok(_one_at_a_time) = self.keys.begins.try_lock() else {
            return;
        };
        // The decisions below need every committed command.
        let is_applied = self.is_up_to_date(APPLY_TIMEOUT).await;
        if !is_applied || self.has_epoch(term) {
            return;
        }
        let is_used = self.shared.replica.revision() > 0;
        // A leader that has confirmed the keys had already waited for the reports.
        if (is_used || History::of_term(term) == History::Recovered) && !self.was_confirmed() {
            tokio::time::sleep_until(self.since + REPORTS_DUE).await;
        }
        let capacity = (!is_used).then_some(DEFAULT_CAPACITY);
        if !is_used {
            self.announce_first_use().await;
        }
        self.commit_epoch(term, capacity).await;
    }

    /// Returns whether the epoch was committed.
    async fn commit_epoch(&self, term: u64, capacity: Option<usize>) -> bool {
        let time = self.member.clock();
        let epoch =
            thane_wire::gossip::digest(&[self.own, term, time].map(u64::to_be_bytes).concat());
        // If any revision exists, it is already above the numbers that an operator has reserved.
        let reserved = if self.shared.replica.revision() > 0 {
            0
        } else {
            self.shared.sequencer().reserved()
        };
        let floor = epoch_floor(
            time,
            self.highest_revision().max(reserved),
            History::of_term(term),
        );
        let above = if self.member.has_bug(PlantedBug::FencesFall) {
            0
        } else {
            floor
        };
        let is_committed = match capacity {
            Some(bytes) => {
                let own = Command::lead_with_capacity(epoch, bytes);
                self.write(LogCommand::Resize { time, own, above })
                    .await
                    .is_ok()
            }
            None => self.decide(vec![Command::Lead { epoch }], above).await,
        };
        if is_committed {
            self.keys.term.store(term, Ordering::Relaxed);
        }
        is_committed
    }

    /// Changes the capacity of the consistent keys.
    pub(super) async fn resize(&self, bytes: u64) -> Result<(), Error> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        if !(CAPACITY_MIN..=CAPACITY_MAX).contains(&bytes) {
            let [min, max] = [CAPACITY_MIN >> 20, CAPACITY_MAX >> 20];
            return Err(Error::invalid(format!(
                "a capacity of {} MiB is out of range; use {min} to {max} MiB",
                bytes >> 20
            )));
        }
        let term = self.term();
        self.begin_epoch(term).await;
        let _one_at_a_time = self.keys.begins.lock().await;
        if !self.has_epoch(term) {
            return Err(Error::unavailable(
                "the consistent keys are not available yet; check 'thane voters status', and try \
                 again",
            ));
        }
        let used = self.shared.replica.read(ConsistentStore::bytes);
        if used > bytes {
            return Err(Error::conflict(format!(
                "the consistent keys already take {} MiB; delete keys first, or choose a larger \
                 capacity",
                used.div_ceil(1 << 20)
            )));
        }
        if self.commit_epoch(term, Some(bytes)).await {
            Ok(())
        } else {
            Err(Error::in_doubt(
                "the leader changed before the voters had agreed; try again",
            ))
        }
    }

    /// Commits the leader's own commands.
    pub(super) async fn decide(&self, commands: Vec<Command>, above: u64) -> bool {
        let own = commands.iter().map(Command::encode).collect();
        let time = self.member.clock();
        self.write(LogCommand::Decide {
            time,
            proposals: Vec::new(),
            own,
            above,
        })
        .await
        .is_ok()
    }
}
