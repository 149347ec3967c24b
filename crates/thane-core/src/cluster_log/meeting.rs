//! The facts from which the [rules](super::rules) decide.

use std::collections::BTreeSet;

use thane_wire::wire;

use super::choices::AdoptionId;
use super::{ClusterLog, LogHistory, LogId, VoterList};

/// A voter's finding that it has clients' writes which another log lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NewerWrites {
    pub(crate) than: LogId,
    /// The number of entries with such writes that the voter has not compacted.
    pub(crate) count: u64,
}

wire! {
    struct NewerWrites { than, count }
}

/// One of the two members in a [`Meeting`].
#[derive(Debug, Clone, Default)]
pub(crate) struct Side {
    pub(crate) name: String,
    pub(crate) log: ClusterLog,
    pub(crate) history: LogHistory,
    /// The voters that this member knows, sorted by name.
    pub(crate) voters: Vec<String>,
    /// The voters that run on this side only. For the member that decides, this also covers the
    /// peer's recovered voter. A machine that both sides list has changed sides, and one of the
    /// lists is outdated.
    pub(crate) running: BTreeSet<String>,
    /// Whether this member lists a majority of its voters as alive, on whichever side they are.
    pub(crate) lists_quorum: bool,
    /// The rank of the latest restore that this member has seen, or 0.
    pub(crate) restore: u32,
    /// The last finding of this member's voter. The member that decides starts without one, because
    /// its voter checks again before every move.
    pub(crate) newer_writes: Option<NewerWrites>,
}

impl Side {
    pub(super) fn has_voter(&self, name: &str) -> bool {
        self.voters.iter().any(|voter| voter == name)
    }

    fn is_running_voter(&self, name: &str) -> bool {
        self.has_voter(name) && self.running.contains(name)
    }

    pub(super) fn running_voters(&self) -> usize {
        let running = self.voters.iter().filter(|it| self.running.contains(*it));
        running.count()
    }
}

/// The facts that a member has when it exchanges state with a peer.
#[derive(Debug, Clone, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a separate piece of evidence"
)]
pub(crate) struct Meeting {
    /// The member that decides.
    pub(crate) own: Side,
    pub(crate) peer: Side,
    /// This member's list of voters, unless that list is left over from another log.
    pub(crate) voter_list: Option<VoterList>,
    /// Whether this member has no voter, or its voter has no Raft log.
    pub(crate) lacks_raft_log: bool,
    /// The voters in this member's settings, sorted by name.
    pub(crate) configured_voters: Vec<String>,
    /// Whether this member lists the peer as alive, at this address.
    pub(crate) is_fellow_member: bool,
    /// Whether this member has called the peer because of its seeds or an operator's join.
    pub(crate) is_sought: bool,
    /// Whether the running voters of this side are those that have responded with a leader.
    pub(crate) are_voters_checked: bool,
}

impl Meeting {
    /// Whether a majority of this member's voters runs on its side.
    pub(crate) fn has_quorum(&self) -> bool {
        2 * self.own.running_voters() > self.own.voters.len() && !self.has_resigned()
    }

    /// A sole voter always has a quorum, until its settings name the other side's voters instead.
    fn has_resigned(&self) -> bool {
        self.own.voters == std::slice::from_ref(&self.own.name)
            && self.configured_voters == self.peer.voters
            && !self.peer.has_voter(&self.own.name)
    }

    /// Whether this member has a reason to believe that the peer is in the right cluster. A voter's
    /// name and address are no such reason, because a drill reuses them.
    pub(super) fn is_invited(&self) -> bool {
        self.is_sought || self.is_fellow_member && !self.peer.has_voter(&self.peer.name)
    }

    /// Whether this member may give up its log for one that does not continue it.
    pub(super) fn is_stranded(&self) -> bool {
        self.is_invited() && !self.has_quorum()
    }

    /// Whether an operator has adopted or restored this member's log on the other side, and this
    /// cluster has not declined that.
    pub(crate) fn is_adopted(&self) -> bool {
        let is_declined =
            self.is_recovery() && self.own.history.choices.has_declined(self.adoption());
        self.peer.log.lists(self.own.log.id) && !is_declined
    }

    /// Like [`Meeting::is_adopted`], but a restore does not count, because a drill restores too.
    pub(crate) fn is_adopted_by_operator(&self) -> bool {
        let Self { own, peer, .. } = self;
        self.is_adopted() && peer.history.has_adopted(own.log.id, peer.log.id)
    }

    fn adoption(&self) -> AdoptionId {
        let Self { own, peer, .. } = self;
        let adoption = peer.history.choices.adoption_of(own.log.id, peer.log.id);
        adoption.unwrap_or(AdoptionId::of_restore(peer.log.id))
    }

    /// Returns this log's history after it has refused the peer's. An adoption lapses with that, or
    /// it would take effect at the next outage, and cost all the writes until then.
    pub(crate) fn history_with_refusal(&self) -> LogHistory {
        let mut history = self.own.history.clone();
        history.add_refusal(&self.peer.log);
        if self.is_adopted() {
            history.choices.decline(self.adoption());
        }
        history
    }

    /// Whether this member is one of its log's voters, and has the Raft log.
    pub(super) fn is_voter(&self) -> bool {
        self.own.has_voter(&self.own.name) && !self.lacks_raft_log
    }

    /// Whether this member's voter would keep its log only because the peer has not received the
    /// record of what the recovery covers. The peer's voters have it, if there is one.
    pub(crate) fn needs_cover_from_voter(&self) -> bool {
        let Self { own, peer, .. } = self;
        let lacks_cover = self.is_recovery() && peer.history.cover_of(own.log.id).is_none();
        lacks_cover && !self.lacks_raft_log && !peer.has_voter(&peer.name)
    }

    /// The number of entries with writes that the peer's voter has, and this member's log lacks.
    pub(crate) fn newer_writes_of_peer(&self) -> u64 {
        let writes = self
            .peer
            .newer_writes
            .filter(|it| it.than == self.own.log.id);
        writes.map_or(0, |it| it.count)
    }

    /// Whether the peer's log is this member's log after further recoveries.
    pub(crate) fn is_recovery(&self) -> bool {
        self.own.log.precedes(&self.peer.log)
    }

    /// Whether the peer is the voter that was last recovered in both logs, and has gone back to an
    /// older copy of its disk. With any other voter, both sides may be running, and a member that
    /// restarts would take the first that it meets.
    pub(super) fn is_fork(&self) -> bool {
        let own = &self.own.log;
        let theirs = &self.peer.log;
        let is_sibling = own.id.origin == theirs.id.origin && !self.is_recovery();
        let is_same_voter = own.recovered_voter == theirs.recovered_voter
            && self.peer.name == theirs.recovered_voter;
        let is_proven = theirs.id.tie_break != 0 && !theirs.is_copy && self.peer.lists_quorum;
        is_sibling && is_same_voter && is_proven
    }

    /// Whether the peer's log was last recovered from a voter with this member's name.
    pub(super) fn is_recovered_voter(&self) -> bool {
        self.peer.log.recovered_voter == self.own.name
    }

    /// Returns a voter from which the peer's log was recovered, if it still runs on this side.
    pub(super) fn running_original(&self) -> Option<&str> {
        let is_only_its_name = |name: &str| name == self.own.name && self.is_returning_empty();
        let mut originals = self.recovered_voters();
        originals.find(|name| self.own.running.contains(*name) && !is_only_its_name(name))
    }

    /// The voter with whose recovery the peer's log has left this member's, and the last voter that
    /// was recovered, which may have a new name.
    fn recovered_voters(&self) -> impl Iterator<Item = &str> {
        let last = &*self.peer.log.recovered_voter;
        self.first_recovered_voter().into_iter().chain([last])
    }

    /// Whether this member has restarted from an older image without its Raft log, so that it proves
    /// nothing about its voter. A voter that is only being repaired has a quorum around it, or a
    /// namesake on the other side.
    fn is_returning_empty(&self) -> bool {
        let Self { own, peer, .. } = self;
        let others = own.running_voters() - usize::from(own.is_running_voter(&own.name));
        let others_have_quorum = 2 * others > own.voters.len();
        let has_namesake = peer.name == own.name || peer.running.contains(&own.name);
        self.lacks_raft_log && !others_have_quorum && !has_namesake
    }

    /// Returns the voter with whose recovery the peer's log has left this member's, if that is known.
    pub(super) fn first_recovered_voter(&self) -> Option<&str> {
        let Self { own, peer, .. } = self;
        if let Some(recovery) = peer.history.recovery_of(own.log.id) {
            return Some(&recovery.voter);
        }
        let is_next = peer.log.id.recoveries.checked_sub(1) == Some(own.log.id.recoveries);
        let voter = &*peer.log.recovered_voter;
        (is_next && !voter.is_empty()).then_some(voter)
    }

    /// Whether the peer's log is an adopted recovery under a new ID. A Thane 0.1.3 voter keeps such a
    /// log when its member moves here, and then reports it as a recovery without a tie break.
    pub(super) fn is_adopted_recovery_again(&self) -> bool {
        let own = &self.own.log;
        let theirs = &self.peer.log;
        let is_unnamed = theirs.id.tie_break == 0 && theirs.birth == own.birth;
        self.is_recovery() && is_unnamed && own.has_adopted_recovery(theirs.id.recoveries)
    }

    /// Whether this member's cluster works, and has adopted the peer's log.
    pub(crate) fn awaits_peer(&self) -> bool {
        self.own.log.lists(self.peer.log.id) && self.own.lists_quorum
    }

    /// Whether the cluster from which this member's log was recovered has stored a refusal of it.
    /// Other refusals say nothing about this log: a drill that keeps running refuses production too.
    pub(crate) fn is_refused_by_source(&self) -> bool {
        let Self { own, peer, .. } = self;
        let is_recorded = own.history.recovery_of(peer.log.id).is_some();
        // An earlier release leaves no record of its recoveries.
        let is_plausible = peer.log.precedes(&own.log)
            && !peer.log.is_copy
            && !own.history.has_recovery_at(peer.log.id.recoveries);
        (is_recorded || is_plausible) && peer.history.refuses(&own.log, &own.history)
    }

    /// Returns the meeting as it would have been if only these voters had been listed as alive.
    pub(crate) fn with_working(mut self, voters: Vec<String>) -> Self {
        let own = &mut self.own;
        // A recovered voter that runs here without a vote is still the original.
        own.running.retain(|name| !own.voters.contains(name));
        own.running.extend(voters);
        self.are_voters_checked = true;
        self
    }
}
