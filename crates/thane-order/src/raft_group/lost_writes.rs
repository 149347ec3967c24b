//! Writes that a majority of the voters has forgotten, because a disk was reverted.
//!
//! Such a majority cannot notice that by itself, so every member reports the last write that it knows
//! with each request. A voter that lacks a reported write neither serves nor replicates, and votes
//! only for a log that is long enough. It then searches the other voters:
//!
//! | Finding | Result |
//! | --- | --- |
//! | A voter has not responded. | It waits, until that voter returns or an operator recovers the log. |
//! | A voter has the write. | That voter wins the next election. This one first undoes the elections that have taken place without it. |
//! | No voter has it, or this log has other writes in its place. | It serves again, and `thane doctor` reports the loss. |

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use thane::sync::lock;
use thane::topics::authority::WriteMark;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::consistent_keys::REPORTS_DUE;
use super::{REACHABLE_FOR, RaftGroup};
use crate::member::Member;
use crate::service::Stop;
use crate::types::{ANY_DISK, DiskId, LogId, VoterRequest, VoterResponse};

/// The time between two searches. A follower that is merely behind catches up before the first.
const SEARCH_INTERVAL: Duration = Duration::from_millis(200);
/// How long a loss is reported. An operator who checks once a day sees it.
const REPORTED_FOR: Duration = Duration::from_hours(24);

#[derive(Debug, Default)]
pub(super) struct LostWrites {
    /// The latest reported write that this voter has lacked.
    missing: watch::Sender<Option<WriteMark>>,
    /// The latest write that it has stopped waiting for, and when.
    given_up: Mutex<Option<(WriteMark, Instant)>>,
    /// Whether the last search has found no voter with the write.
    has_searched_in_vain: AtomicBool,
}

enum Finding {
    Undecided,
    Lost,
    /// The entries after this one keep a voter with the write from being elected.
    UndoAfter(LogId),
}

impl<M: Member> RaftGroup<M> {
    /// Tells this log from others in a [`WriteMark`].
    fn log_tag(&self) -> Option<u32> {
        let log = (*lock(&self.bound))?;
        Some((log.origin ^ log.recoveries) as u32 ^ log.tie_break)
    }

    /// The last write that this voter has applied, for members to report later.
    pub(super) fn last_write(&self) -> Option<WriteMark> {
        let entry = (*lock(&self.shared.last_write))?;
        Some(WriteMark {
            log: self.log_tag()?,
            term: entry.leader_id.term,
            index: entry.index,
        })
    }

    /// Handles a member's report.
    pub(super) fn note_write(&self, write: Option<WriteMark>) {
        let Some(write) = write.filter(|it| !self.log.has_write(*it)) else {
            return;
        };
        let given_up = lock(&self.lost_writes.given_up).map(|(write, _)| write);
        if Some(write.log) != self.log_tag() || Some(write) <= given_up.max(self.missing_write()) {
            return;
        }
        self.lost_writes.missing.send_replace(Some(write));
        self.shared.lacks_write.store(true, Ordering::Relaxed);
    }

    /// The latest reported write that this voter lacks, and still waits for.
    pub(super) fn missing_write(&self) -> Option<WriteMark> {
        let missing = *self.lost_writes.missing.borrow();
        missing.filter(|write| !self.log.has_write(*write))
    }

    /// Whether a leader must accept no write yet, because members may be about to report one that it
    /// lacks. After that, both histories would have a write. If all voters respond, the longest log has
    /// won the election.
    pub(super) fn awaits_reports(&self) -> bool {
        let is_early = self.since.elapsed() < REPORTS_DUE && self.log_tag().is_some();
        is_early && {
            let (reached, voters) = self.with_metrics(|metrics| self.reached(metrics));
            reached < voters
        }
    }

    /// Explains why this voter does not work, if its majority is waiting for a write. A voter that is
    /// merely behind gets the write from its next leader.
    pub(super) fn wait_for_write(&self) -> Option<String> {
        self.missing_write()?;
        let metrics = self.metrics();
        let (reached, voters) = self.reached(&metrics);
        let is_stuck = self.leads(&metrics) || !self.has_leader() && reached > voters / 2;
        if !is_stuck
            || !self
                .lost_writes
                .has_searched_in_vain
                .load(Ordering::Relaxed)
        {
            return None;
        }
        Some(
            "a member knows of an acknowledged write that it lacks, so a voter's disk was reverted. \
             Start the other voters. If they are lost, run 'thane voters recover'"
                .to_owned(),
        )
    }

    /// The write that this leader has recently had to give up.
    pub(super) fn lost_write(&self) -> Option<WriteMark> {
        let (write, at) = (*lock(&self.lost_writes.given_up))?;
        // A former leader may give up a write that its successor then sends to it.
        let is_lost = !self.log.has_write(write) && self.has_working_log();
        (is_lost && at.elapsed() < REPORTED_FOR).then_some(write)
    }

    fn has_working_log(&self) -> bool {
        let follows = self.network.last_contact.leader_silence() < REACHABLE_FOR;
        follows || self.with_metrics(|metrics| self.can_commit(metrics))
    }

    /// Searches for each missing write. Returns if the group must restart to get one.
    pub(crate) async fn search_for_writes(self: Arc<Self>) -> Stop {
        let mut missing = self.lost_writes.missing.subscribe();
        loop {
            _ = missing.wait_for(Option::is_some).await;
            sleep(SEARCH_INTERVAL).await;
            if let Some(write) = self.missing_write() {
                match self.search_for(write).await {
                    Finding::Undecided => continue,
                    Finding::Lost => self.give_up_write(write),
                    Finding::UndoAfter(entry) => return Stop::Undo(self.group, entry),
                }
                // A later write may have been reported meanwhile.
                if self.missing_write() > Some(write) {
                    continue;
                }
            }
            self.lost_writes.missing.send_replace(None);
            self.shared.lacks_write.store(false, Ordering::Relaxed);
        }
    }

    fn give_up_write(&self, write: WriteMark) {
        *lock(&self.lost_writes.given_up) = Some((write, Instant::now()));
        tracing::error!(target: "thane::order", kind = "order_write_lost", "a member knows of an acknowledged write that this voter's log no longer has (entry {} \
             in term {}), because disks were reverted; continuing without it", write.index, write.term);
    }

    async fn search_for(&self, write: WriteMark) -> Finding {
        let metrics = self.metrics();
        let leads = self.leads(&metrics);
        let committed = self.log.committed();
        let has_passed =
            |entry: LogId| entry.leader_id.term > write.term || entry.index >= write.index;
        let is_behind = !leads && self.has_leader() && !committed.is_some_and(has_passed);
        if is_behind || !self.is_voter(&metrics) {
            return Finding::Undecided;
        }

        // A leader's uncommitted writes count, because followers may have committed them.
        let own_write = self.log.last_write(committed.filter(|_| !leads));
        let has_diverged = own_write.is_some_and(has_passed);
        let others = self.others(&metrics);
        let request = VoterRequest::HasWrite(write);
        let responses = join_all(others.iter().map(|(_, name)| self.ask(name, &request))).await;
        let is_in_vain = !responses.contains(&Some(true));
        self.lost_writes
            .has_searched_in_vain
            .store(is_in_vain, Ordering::Relaxed);

        let mut is_complete = true;
        for ((disk, name), response) in others.iter().zip(responses) {
            match response {
                Some(true) => return self.compare_with(name, own_write).await,
                Some(false) => {}
                // A loss that is complete is not worth an outage whenever a voter is down later.
                None if has_diverged && self.was_ever_reached(*disk) => {}
                None => is_complete = false,
            }
        }
        if is_complete {
            Finding::Lost
        } else {
            Finding::Undecided
        }
    }

    fn was_ever_reached(&self, voter: DiskId) -> bool {
        self.network.last_contact.is_reached(voter, Duration::MAX)
    }

    /// Decides how to get the write from a voter that has it.
    async fn compare_with(&self, voter: &str, own_write: Option<LogId>) -> Finding {
        let has = async |entry: Option<LogId>| match entry {
            Some(entry) => self.ask(voter, &VoterRequest::HasEntry(entry)).await,
            None => Some(true),
        };
        if has(self.log.last()).await != Some(false) {
            return Finding::Undecided;
        }
        if has(own_write).await == Some(false) {
            return Finding::Lost;
        }
        let kept = self.last_needed();
        match (kept, has(kept).await) {
            (Some(entry), Some(true)) => Finding::UndoAfter(entry),
            _ => Finding::Undecided,
        }
    }

    /// The last entry that cannot be undone.
    fn last_needed(&self) -> Option<LogId> {
        let snapshot = self.with_metrics(|metrics| metrics.snapshot);
        self.log.last_lasting().max(snapshot)
    }

    /// Returns `None` if the voter does not respond. One with a new disk responds that it has nothing.
    async fn ask(&self, name: &str, request: &VoterRequest) -> Option<bool> {
        let response = self
            .network
            .call(name, ANY_DISK, request, REACHABLE_FOR)
            .await;
        Some(response.ok()? == VoterResponse::Yes)
    }

    /// Removes the entries after this one from a group that has stopped, unless one of them has become
    /// necessary since the search.
    pub(crate) async fn undo_after(&self, entry: LogId) {
        if self.last_needed() == Some(entry) {
            tracing::warn!(target: "thane::order", kind = "order_elections_undone", "another voter has an acknowledged write that this one lacks, because a disk was \
                 reverted; returning to entry {}, so that the other voter can be elected", entry.index);
            // If this fails, the search starts again after the restart.
            _ = self
                .disk
                .write_and_wait(self.log.undo_writes(entry).into())
                .await;
        }
    }
}
