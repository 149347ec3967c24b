//! A voter's knowledge of the other voters: which ones respond, how far they are, and which ones
//! are waiting for a commit.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::EntryPayload;
use thane::sync::lock;
use tokio::time::Instant;

use crate::distance::Distances;
use crate::types::{DiskId, Entry, LeaderId, LogId, StoredMembership};

/// A replica that is being written to polls its voter at least this often.
const POLLED_WITHIN: Duration = Duration::from_millis(100);
/// How long a voter is remembered after the last contact. Disks that were replaced never respond
/// again.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// The round trips by which a silence may be longer than on a LAN. Heartbeats are one round trip apart,
/// and TCP needs another to repeat a lost packet.
const SILENT_ROUND_TRIPS: u32 = 2;

/// When each voter last responded.
#[derive(Debug, Default)]
struct Reachability(BTreeMap<DiskId, Instant>);

fn is_recent(at: Option<Instant>, within: Duration, now: Instant) -> bool {
    at.is_some_and(|at| now - at < within)
}

impl Reachability {
    fn responded(&mut self, voter: DiskId, now: Instant) {
        if self.0.insert(voter, now).is_none() {
            self.0.retain(|_, at| now - *at < REMEMBERED_FOR);
        }
    }

    fn is_reached(&self, voter: DiskId, within: Duration, now: Instant) -> bool {
        is_recent(self.0.get(&voter).copied(), within, now)
    }
}

/// What a leader has learned about a follower in its term.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FollowerState {
    /// The last entry that the follower has acknowledged.
    pub(crate) acknowledged: Option<LogId>,
    /// The last entry of the snapshot that it is receiving.
    pub(crate) receiving: Option<LogId>,
    /// When it last acknowledged entries, and how long that took.
    pub(crate) last_append: Option<(Instant, Duration)>,
    /// It has lost an entry that it had acknowledged, so its disk was restored from an older copy.
    pub(crate) is_reverted: bool,
}

/// When the leader last called, and when each voter last responded.
#[derive(Debug, Default)]
pub(crate) struct LastContact(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When a leader last called, or this voter granted its vote, and to whom.
    leader: Option<(Instant, DiskId)>,
    distances: Distances,
    /// The latest leader that has called, or this voter if it leads.
    latest_leader: Option<LeaderId>,
    /// Empty unless the latest leader is this voter.
    followers: BTreeMap<DiskId, FollowerState>,
    /// The latest leader that has reported on its disk, and the last committed entry that it had
    /// synced.
    synced: Option<(DiskId, LogId)>,
    voters: Reachability,
    /// When this member's own replica of the consistent keys last polled this voter.
    own_replica: Option<Instant>,
    /// The voters at the time of the last proposal.
    membership: Arc<StoredMembership>,
    /// Whether a lock has waiters. They may be on any member, and need every commit immediately.
    has_waiters: bool,
    /// The last voter that has reported that its memory for topics is full, and when.
    full: Option<(String, Instant)>,
}

impl LastContact {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    pub(crate) fn heard_from_leader(&self, leader: DiskId) {
        self.state().leader = Some((Instant::now(), leader));
    }

    /// The time since the last request from a leader, beyond what that leader's distance explains.
    pub(crate) fn leader_silence(&self) -> Duration {
        let state = self.state();
        state.leader.map_or(Duration::MAX, |(at, leader)| {
            let explained = SILENT_ROUND_TRIPS * state.distances.round_trip(leader);
            at.elapsed().saturating_sub(explained)
        })
    }

    pub(crate) fn with_distances<T>(&self, access: impl FnOnce(&mut Distances) -> T) -> T {
        access(&mut self.state().distances)
    }

    pub(crate) fn note_full(&self, voter: &str) {
        self.state().full = Some((voter.to_owned(), Instant::now()));
    }

    pub(crate) fn full_voter(&self, within: Duration) -> Option<String> {
        let (voter, at) = self.state().full.clone()?;
        (at.elapsed() < within).then_some(voter)
    }

    pub(crate) fn answered(&self, voter: DiskId) {
        self.state().voters.responded(voter, Instant::now());
    }

    /// Whether a voter has responded within this time, plus what its distance explains.
    pub(crate) fn is_reached(&self, voter: DiskId, within: Duration) -> bool {
        let state = self.state();
        let within = within + SILENT_ROUND_TRIPS * state.distances.round_trip(voter);
        let is_reverted = state
            .followers
            .get(&voter)
            .is_some_and(|follower| follower.is_reverted);
        !is_reverted && state.voters.is_reached(voter, within, Instant::now())
    }

    pub(crate) fn latest_leader(&self) -> Option<LeaderId> {
        self.state().latest_leader
    }

    pub(crate) fn saw_leader(&self, leader: LeaderId) {
        let mut state = self.state();
        if Some(leader) > state.latest_leader {
            state.latest_leader = Some(leader);
            state.followers.clear();
        }
    }

    pub(crate) fn set_synced(&self, leader: DiskId, entry: LogId) {
        self.state().synced = Some((leader, entry));
    }

    /// An entry that a voter must have, because it reported the entry as synced while it was the
    /// leader.
    pub(crate) fn synced_by(&self, voter: DiskId) -> Option<LogId> {
        let (leader, entry) = self.state().synced?;
        (leader == voter).then_some(entry)
    }

    pub(crate) fn follower(&self, voter: DiskId) -> FollowerState {
        self.state()
            .followers
            .get(&voter)
            .copied()
            .unwrap_or_default()
    }

    /// Changes a follower's state, unless a later leader is known.
    pub(crate) fn update_follower(
        &self,
        leader: LeaderId,
        voter: DiskId,
        update: impl FnOnce(&mut FollowerState),
    ) {
        let mut state = self.state();
        if state.latest_leader == Some(leader) {
            update(state.followers.entry(voter).or_default());
        }
    }

    pub(crate) fn retain_followers(&self, is_member: impl Fn(DiskId) -> bool) {
        self.state().followers.retain(|voter, _| is_member(*voter));
    }

    pub(crate) fn polled_by_own_replica(&self) {
        self.state().own_replica = Some(Instant::now());
    }

    /// Records who may be waiting for the commit of the next entry.
    pub(crate) fn set_audience(&self, membership: Arc<StoredMembership>, has_waiters: bool) {
        let mut state = self.state();
        state.membership = membership;
        state.has_waiters = has_waiters;
    }

    /// Whether the member of this follower, or a member that reads from it, may be waiting for the
    /// entry's commit.
    pub(crate) fn is_awaited_at(&self, follower: &str, leader: &str, entry: &Entry) -> bool {
        let EntryPayload::Normal(command) = &entry.payload else {
            return true;
        };
        let state = self.state();
        let feeds_own_replica = is_recent(state.own_replica, POLLED_WITHIN, Instant::now());
        command.proposals().iter().any(|proposal| {
            let writer = &*proposal.sender.member;
            // A voter's member reads the outcome of its commands from its own voter.
            let reads_elsewhere = if writer == leader {
                feeds_own_replica
            } else {
                writer != follower
                    && state
                        .membership
                        .nodes()
                        .any(|(_, node)| node.addr == writer)
            };
            proposal.has_commands() && (state.has_waiters || !reads_elsewhere)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_disks_are_forgotten() {
        let mut voters = Reachability::default();
        let start = Instant::now();
        for disk in 1..1000 {
            let now = start + REMEMBERED_FOR * disk;
            voters.responded(0, now);
            voters.responded(disk.into(), now);
            assert!(voters.0.len() == 2 && voters.is_reached(0, POLLED_WITHIN, now));
        }
    }
}
