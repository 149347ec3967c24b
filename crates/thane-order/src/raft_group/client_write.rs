//! Writes to the replicated log, with timeouts.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use tokio::time::{Instant, sleep, timeout};

use super::{ELECTION_TIMEOUT, Metrics, RaftGroup, TICK};
use crate::member::Member;
use crate::sequencer::Outcome;
use crate::types::LogCommand;

/// How long a leader that has lost its quorum waits for the result of a write.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time that a leader with a quorum may go without committing anything while writes are
/// pending.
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
        Self {
            reached: 0,
            since: Instant::now(),
        }
    }
}

impl<M: Member> RaftGroup<M> {
    /// Appends a command to the log, and waits until it is committed and applied.
    pub(super) async fn write(&self, command: LogCommand) -> Result<Vec<Outcome>, NotCommitted> {
        let _counted = Arc::clone(&self.pending_writes);
        let term = self.term();
        let mut write = std::pin::pin!(self.write_with_lease(Arc::new(command)));
        let mut had_quorum = Instant::now();
        loop {
            if let Ok(written) = timeout(ELECTION_TIMEOUT, &mut write).await {
                return written;
            }
            let metrics = self.metrics();
            if self.can_commit(&metrics) && metrics.current_term == term {
                had_quorum = Instant::now();
            } else if had_quorum.elapsed() > COMMIT_TIMEOUT {
                return Err(NotCommitted::Unknown);
            }
        }
    }

    /// Holds a write while the leader's lease has lapsed, so that it is not in doubt if the quorum is gone.
    /// The write is not retried in a later term, where an expiry that it contains may be premature.
    async fn write_with_lease(
        &self,
        command: Arc<LogCommand>,
    ) -> Result<Vec<Outcome>, NotCommitted> {
        let term = self.term();
        while self.term() == term {
            let mut leader = None;
            if self.with_metrics(|metrics| !self.leads(metrics) || self.is_leased(metrics)) {
                match self.raft.client_write(Arc::clone(&command)).await {
                    Ok(response) => return Ok(response.data),
                    Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                        leader = to.leader_node.map(|node| node.addr);
                    }
                    Err(_) => return Err(NotCommitted::Unknown),
                }
            }
            if !self.with_metrics(|metrics| self.can_commit(metrics)) || self.is_transferring() {
                return Err(NotCommitted::NotLeader(leader));
            }
            sleep(TICK / 10).await;
        }
        Err(NotCommitted::NotLeader(None))
    }

    pub(super) fn can_commit(&self, metrics: &Metrics) -> bool {
        let (reached, voters) = self.reached(metrics);
        self.leads(metrics) && reached > voters / 2
    }

    /// Restarts the group if writes are pending and a quorum is responding, but nothing is being
    /// replicated. Another voter is elected in the meantime.
    pub(super) fn detect_stall(&self, metrics: &Metrics, progress: &mut CommitProgress) {
        let applied = metrics.last_applied.map_or(0, |it| it.index);
        let replicated = metrics
            .replication
            .iter()
            .flat_map(|progress| progress.values().flatten());
        let reached = applied + replicated.map(|it| it.index).sum::<u64>();
        let waits = Arc::strong_count(&self.pending_writes) > 1;
        if !waits || reached != progress.reached || !self.can_commit(metrics) {
            *progress = CommitProgress {
                reached,
                since: Instant::now(),
            };
        } else if progress.since.elapsed() > STALL {
            self.give_up(format!(
                "nothing was committed for {STALL:?}, although a quorum is reachable"
            ));
        }
    }
}
