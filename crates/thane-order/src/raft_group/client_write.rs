//! Writes to the replicated log, with timeouts, because openraft may never respond for an entry that another leader has
//! overwritten.

use std::sync::Arc;
use std::time::Duration;

use openraft::error::{ClientWriteError, RaftError};
use tokio::time::{Instant, timeout};

use super::{ELECTION_TIMEOUT, Metrics, RaftGroup};
use crate::member::{Member, PlantedBug};
use crate::sequencer::Outcome;
use crate::types::LogCommand;

/// How long a leader that has lost its quorum waits for the result of a write. Openraft never responds for entries that
/// a snapshot has replaced.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time that a leader with a quorum may go without committing anything while writes are pending.
const STALL: Duration = Duration::from_secs(30);

/// Why a write has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NotCommitted {
    /// The write was not appended. Contains the leader, if there is one.
    NotLeader(Option<String>),
    /// The write may still be committed.
    Unknown,
}

/// The sum of all voters' replicated log indexes, and when it last changed.
#[derive(Debug)]
pub(super) struct CommitProgress {
    reached: u64,
    since: Instant,
}

impl Default for CommitProgress {
    fn default() -> Self {
        Self { reached: 0, since: Instant::now() }
    }
}

impl<M: Member> RaftGroup<M> {
    /// Appends a command to the log, and waits until it is committed and applied.
    pub(super) async fn write(&self, command: LogCommand) -> Result<Vec<Outcome>, NotCommitted> {
        let _counted = Arc::clone(&self.pending_writes);
        let term = self.with_metrics(|metrics| {
            let voter_sets = metrics.membership_config.membership().get_joint_config();
            if self.leads(metrics) && voter_sets.iter().all(|voters| voters.len() > 1) {
                self.log.overlap(metrics.vote, metrics.last_applied);
            }
            metrics.current_term
        });
        let mut write = std::pin::pin!(self.raft.client_write(Arc::new(command)));
        let mut had_quorum = Instant::now();
        let written = loop {
            if let Ok(written) = timeout(ELECTION_TIMEOUT, &mut write).await {
                break written;
            }
            let metrics = self.metrics();
            if self.can_commit(&metrics) && metrics.current_term == term {
                had_quorum = Instant::now();
            } else if had_quorum.elapsed() > COMMIT_TIMEOUT && !self.member.has_bug(PlantedBug::WaitsForever)
            {
                return Err(NotCommitted::Unknown);
            }
        };
        match written {
            Ok(response) => Ok(response.data),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(leader))) => {
                Err(NotCommitted::NotLeader(leader.leader_node.map(|it| it.addr)))
            }
            Err(_) => Err(NotCommitted::Unknown),
        }
    }

    pub(super) fn can_commit(&self, metrics: &Metrics) -> bool {
        let (reached, voters) = self.reached(metrics);
        self.leads(metrics) && reached > voters / 2
    }

    /// Restarts the group if writes are pending and a quorum is responding, but nothing is being replicated. Another
    /// voter is elected in the meantime.
    pub(super) fn detect_stall(&self, metrics: &Metrics, progress: &mut CommitProgress) {
        let applied = metrics.last_applied.map_or(0, |it| it.index);
        let replicated = metrics.replication.iter().flat_map(|progress| progress.values().flatten());
        let reached = applied + replicated.map(|it| it.index).sum::<u64>();
        let waits = Arc::strong_count(&self.pending_writes) > 1;
        if !waits || reached != progress.reached || !self.can_commit(metrics) {
            *progress = CommitProgress { reached, since: Instant::now() };
        } else if progress.since.elapsed() > STALL {
            self.give_up(format!("nothing was committed for {STALL:?}, although a quorum is reachable"));
        }
    }
}
