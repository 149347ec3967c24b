//! A voter's knowledge of the other voters: which ones respond, and which ones are waiting for a commit.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::EntryPayload;
use thane::sync::lock;
use tokio::time::Instant;

use crate::types::{DiskId, Entry, StoredMembership};

/// A replica that is being written to polls its voter at least this often.
const POLLED_WITHIN: Duration = Duration::from_millis(100);
/// A voter that has been silent for this long gets one request without entries per such period. Each linearizable read
/// sends such a request, and each would otherwise occupy a connection.
const SILENT_AFTER: Duration = Duration::from_millis(300);
/// How long a voter is remembered after the last contact. Disks that were replaced never respond again.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// The state machine that tracks the responses of voters, and limits the probes of silent ones.
#[derive(Debug, Default)]
struct Reachability(BTreeMap<DiskId, Contact>);

#[derive(Debug, Default)]
struct Contact {
    responded: Option<Instant>,
    /// When the voter was last sent a request without entries.
    probed: Option<Instant>,
}

fn is_recent(at: Option<Instant>, within: Duration, now: Instant) -> bool {
    at.is_some_and(|at| now - at < within)
}

impl Reachability {
    fn contact(&mut self, voter: DiskId, now: Instant) -> &mut Contact {
        if !self.0.contains_key(&voter) {
            self.0.retain(|_, it| is_recent(it.responded.max(it.probed), REMEMBERED_FOR, now));
        }
        self.0.entry(voter).or_default()
    }

    fn responded(&mut self, voter: DiskId, now: Instant) {
        self.contact(voter, now).responded = Some(now);
    }

    fn is_reached(&self, voter: DiskId, within: Duration, now: Instant) -> bool {
        self.0.get(&voter).is_some_and(|it| is_recent(it.responded, within, now))
    }

    fn starts_probe(&mut self, voter: DiskId, now: Instant) -> bool {
        let Contact { responded, probed } = self.contact(voter, now);
        let is_due = is_recent(*responded, SILENT_AFTER, now) || !is_recent(*probed, SILENT_AFTER, now);
        if is_due {
            *probed = Some(now);
        }
        is_due
    }
}

/// When the leader last called, and when each voter last responded.
#[derive(Debug, Default)]
pub(crate) struct LastContact(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    leader: Option<Instant>,
    voters: Reachability,
    /// When this member's own replica of the consistent keys last polled this voter.
    own_replica: Option<Instant>,
    /// The voters at the time of the last proposal.
    membership: Arc<StoredMembership>,
    /// Whether a lock has waiters. They may be on any member, and need every commit immediately.
    has_waiters: bool,
    /// The term in which this voter requests no votes.
    silent_term: Option<u64>,
}

impl LastContact {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    pub(crate) fn heard_from_leader(&self) {
        self.state().leader = Some(Instant::now());
    }

    /// The time since the last request from a leader.
    pub(crate) fn leader_silence(&self) -> Duration {
        self.state().leader.map_or(Duration::MAX, |at| at.elapsed())
    }

    pub(crate) fn answered(&self, voter: DiskId) {
        self.state().voters.responded(voter, Instant::now());
    }

    pub(crate) fn is_reached(&self, voter: DiskId, within: Duration) -> bool {
        self.state().voters.is_reached(voter, within, Instant::now())
    }

    /// Returns whether to send this voter a request without entries now, and if so, records that.
    pub(crate) fn starts_probe(&self, voter: DiskId) -> bool {
        self.state().voters.starts_probe(voter, Instant::now())
    }

    pub(crate) fn polled_by_own_replica(&self) {
        self.state().own_replica = Some(Instant::now());
    }

    /// Records who may be waiting for the commit of the next entry.
    pub(crate) fn set_audience(&self, membership: Arc<StoredMembership>, has_waiters: bool) {
        let mut state = self.state();
        (state.membership, state.has_waiters) = (membership, has_waiters);
    }

    /// Whether the member of this follower, or a member that reads from it, may be waiting for the entry's commit.
    pub(crate) fn is_awaited_at(&self, follower: &str, leader: &str, entry: &Entry) -> bool {
        let EntryPayload::Normal(command) = &entry.payload else { return true };
        let state = self.state();
        let feeds_own_replica = is_recent(state.own_replica, POLLED_WITHIN, Instant::now());
        command.proposals().iter().any(|proposal| {
            let writer = &*proposal.sender.member;
            // A voter's member reads the outcome of its commands from its own voter.
            let reads_elsewhere = if writer == leader {
                feeds_own_replica
            } else {
                writer != follower && state.membership.nodes().any(|(_, node)| node.addr == writer)
            };
            proposal.has_commands() && (state.has_waiters || !reads_elsewhere)
        })
    }

    /// Returns false if this was already requested.
    pub(crate) fn request_no_votes_in(&self, term: u64) -> bool {
        self.state().silent_term.replace(term) != Some(term)
    }

    pub(crate) fn requests_no_votes_in(&self, term: u64) -> bool {
        self.state().silent_term == Some(term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_probes_of_a_silent_voter_are_limited() {
        let (mut voters, start) = (Reachability::default(), Instant::now());
        let mut probes = [0, 0];
        for now in (0..3000).map(|ms| start + Duration::from_millis(ms)) {
            voters.responded(0, now);
            for voter in [0, 1] {
                probes[voter] += u32::from(voters.starts_probe(voter as DiskId, now));
            }
        }
        assert_eq!(probes, [3000, 10]);
    }

    #[test]
    fn replaced_disks_are_forgotten() {
        let (mut voters, start) = (Reachability::default(), Instant::now());
        for disk in 1..1000 {
            let now = start + REMEMBERED_FOR * disk;
            voters.responded(0, now);
            voters.responded(disk.into(), now);
            assert!(voters.0.len() == 2 && voters.is_reached(0, SILENT_AFTER, now));
        }
    }
}
