//! Keeps the log short, by taking snapshots and purging the entries before them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thane::consistent::ConsistentStore;
use thane::topics::authority::{Reply, Request};
use thane::{Backoff, CollectExt};
use tokio::time::{sleep, timeout};

use super::{Metrics, REACHABLE_FOR, RPC_TIMEOUT, RaftGroup};
use crate::member::Member;
use crate::types::{DiskId, VoterRequest};

/// The log is compacted when it exceeds this many entries or bytes.
const LOG_ENTRIES_MAX: usize = if cfg!(test) { 64 } else { 4096 };
const LOG_BYTES_MAX: usize = 16 << 20;
/// The log's limits scale with the size of the consistent keys: each time the keys grow by this
/// many bytes, the limit on entries grows by its base value, and the limit on bytes by half.
const STATE_BYTES: usize = 16 << 20;
/// The entries and bytes retained after compaction, so that slightly lagging followers do not need
/// a snapshot.
const LOG_ENTRIES_RETAINED: usize = LOG_ENTRIES_MAX / 8;
const LOG_BYTES_RETAINED: usize = 4 << 20;
/// How often the limits are computed again, because the keys may have shrunk.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// The size of the keys from which voters take turns with their snapshots. The journal covers a
/// shorter one.
const TURNS_FROM_BYTES: usize = 4 * STATE_BYTES;
/// Voters that want to save a snapshot at the same moment start this far apart, so that each sees
/// the one before it.
const TURN_GAP: Duration = Duration::from_millis(200);
/// Maximum time that a voter waits for the others to save their snapshots.
const TURN_WAIT_MAX: Duration = Duration::from_secs(20);
/// The delay between attempts, while a compaction waits for the disk or for a follower.
const RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

impl<M: Member> RaftGroup<M> {
    /// Compacts the log as soon as it is too long. An entry that is purged in time never moves from
    /// the journal to the database.
    pub(super) async fn keep_log_short(self: Arc<Self>) {
        loop {
            let mut retry = RETRY;
            let (entries, bytes) = self.log_limits();
            _ = timeout(REVIEW_INTERVAL, self.log.exceeds(entries, bytes)).await;
            while self.is_log_too_long() || self.has_shrunk() {
                let purged = self.with_metrics(|metrics| metrics.purged);
                self.compact_log().await;
                sleep(retry.advance()).await;
                // Under heavy load, the log is too long again after every compaction. Backing off
                // would keep all writes of the pause in memory.
                if self.with_metrics(|metrics| metrics.purged) > purged {
                    retry = RETRY;
                }
            }
        }
    }

    /// Maximum number of entries and bytes. Each snapshot contains all consistent keys, so large
    /// snapshots are written less often.
    fn log_limits(&self) -> (usize, usize) {
        let scale = 1 + self.shared.replica.read(ConsistentStore::bytes) / STATE_BYTES;
        (scale * LOG_ENTRIES_MAX, (scale + 1) * LOG_BYTES_MAX / 2)
    }

    fn is_log_too_long(&self) -> bool {
        let (entries, bytes) = self.log.size();
        let (entries_max, bytes_max) = self.log_limits();
        entries > entries_max || bytes > bytes_max
    }

    /// Whether the snapshot on disk consists mostly of keys that have been deleted since.
    fn has_shrunk(&self) -> bool {
        let saved = self.shared.saved_bytes.load(Ordering::Relaxed);
        saved > STATE_BYTES + 4 * self.shared.replica.read(ConsistentStore::bytes)
            && self.shared.upload().is_empty()
    }

    /// Maximum size to which the log grows for a follower that is catching up. A follower that has
    /// more than half of its link to spare receives a snapshot before that much is written.
    pub(super) fn held_bytes_max(&self) -> usize {
        2 * LOG_BYTES_MAX + 3 * self.shared.replica.read(ConsistentStore::bytes)
    }

    /// The first entry that a follower is going to need. A follower for which the log would have to
    /// grow too long does not count, and receives a snapshot instead.
    fn first_needed(&self, metrics: &Metrics) -> Option<u64> {
        let contact = &self.network.last_contact;
        let followers = metrics
            .membership_config
            .membership()
            .nodes()
            .map(|(disk, _)| *disk);
        let states = followers
            .filter(|disk| contact.is_reached(*disk, REACHABLE_FOR))
            .map(|disk| contact.follower(disk));
        // After a snapshot, Raft continues from the one on disk.
        let positions =
            states.filter_map(|state| state.receiving.and(metrics.purged).or(state.acknowledged));
        let first_held = self.log.first_to_keep(usize::MAX, self.held_bytes_max());
        positions
            .map(|last| last.index + 1)
            .filter(|next| *next >= first_held)
            .min()
    }

    /// Waits until no other voter is saving a large snapshot. That can stall a disk, and the rest
    /// must remain a majority.
    async fn wait_for_turn(&self, metrics: &Metrics) {
        if self.shared.replica.read(ConsistentStore::bytes) < TURNS_FROM_BYTES {
            return;
        }
        let others = self.others(metrics);
        let rank = others.iter().filter(|(disk, _)| *disk < self.own).count() as u32;
        loop {
            while self.is_any_saving(&others).await {
                sleep(TURN_GAP / 4).await;
            }
            sleep(TURN_GAP * rank).await;
            if !self.is_any_saving(&others).await {
                return;
            }
        }
    }

    async fn is_any_saving(&self, voters: &[(DiskId, String)]) -> bool {
        let responses = voters
            .iter()
            .map(|(disk, name)| self.agrees(name, *disk, &VoterRequest::IsSaving));
        futures_util::future::join_all(responses)
            .await
            .contains(&true)
    }

    /// Entries are retained until this member's topics layer has persisted their messages.
    async fn compact_log(&self) {
        let topics = self.shared.unpersisted_topics();
        let places = topics.iter().map(|topic| (self.group, *topic)).collect();
        let Ok(Reply::Progress(progress)) =
            self.member.tell_topics(Request::Progress(places)).await
        else {
            return;
        };
        let ends = topics
            .into_iter()
            .zip(progress)
            .map(|(topic, progress)| (topic, progress.kept))
            .collect_map();
        self.shared.set_persisted(&ends);
        let metrics = self.metrics();
        let saved = metrics.snapshot;
        let first_retained = self
            .log
            .first_to_keep(LOG_ENTRIES_RETAINED, LOG_BYTES_RETAINED);
        let first_retained = first_retained.min(self.first_needed(&metrics).unwrap_or(u64::MAX));
        let is_outdated = saved < metrics.last_applied
            && (saved.is_none_or(|saved| saved.index + 1 < first_retained) || self.has_shrunk());
        if is_outdated && !self.shared.has_next_snapshot() {
            _ = timeout(TURN_WAIT_MAX, self.wait_for_turn(&metrics)).await;
        }
        if is_outdated && self.shared.prepare_snapshot().await {
            _ = self.raft.trigger().snapshot().await;
            // A large snapshot takes longer, and the next attempt purges its entries.
            _ = self
                .raft
                .wait(Some(RPC_TIMEOUT))
                .metrics(|metrics| metrics.snapshot > saved, "snapshot")
                .await;
        }
        if let Some(saved) = self.metrics().snapshot {
            // Under load, a snapshot is always a bit older than the entries to keep.
            let last = saved.index.min(first_retained.saturating_sub(1));
            let is_requested = self.raft.trigger().purge_log(last).await.is_ok();
            // A shorter log can wait for a follower that is still receiving these entries.
            if is_requested && self.log.size().1 > self.held_bytes_max() {
                self.log.force_purge(last);
            }
        }
    }
}
