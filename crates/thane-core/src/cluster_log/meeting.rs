//! The facts from which the [rules](super::rules) decide.

use std::collections::BTreeSet;

use super::ClusterLog;

/// One of the two members in a [`Meeting`].
#[derive(Debug, Clone, Default)]
pub(crate) struct Side {
    pub(crate) name: String,
    pub(crate) log: ClusterLog,
    /// The voters that this member knows, sorted by name.
    pub(crate) voters: Vec<String>,
    /// The voters, and the other side's recovered voter, if they run on this side only. A machine
    /// that both sides list has changed sides, and one of the lists is outdated.
    pub(crate) running: BTreeSet<String>,
    /// Whether this member lists a majority of its voters as alive, on whichever side they are.
    pub(crate) lists_quorum: bool,
    /// The rank of the latest restore that this member has seen, or 0.
    pub(crate) restore: u32,
}

impl Side {
    pub(super) fn has_voter(&self, name: &str) -> bool {
        self.voters.iter().any(|voter| voter == name)
    }

    pub(super) fn running_voters(&self) -> usize {
        let running = self.voters.iter().filter(|it| self.running.contains(*it));
        running.count()
    }
}

/// What a member knows when it exchanges state with a peer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Meeting {
    /// The member that decides.
    pub(crate) own: Side,
    pub(crate) peer: Side,
    /// The voters in this member's settings, sorted by name.
    pub(crate) configured_voters: Vec<String>,
    /// Whether this member lists the peer as alive, at this address.
    pub(crate) is_fellow_member: bool,
    /// Whether this member has called the peer because of its seeds or an operator's join.
    pub(crate) is_sought: bool,
    /// Whether the member lists show two clusters. This is the only evidence about a recovery that
    /// does not name its voter.
    pub(crate) are_rivals: bool,
}

impl Meeting {
    /// Whether a majority of this member's voters runs on its side.
    pub(super) fn has_quorum(&self) -> bool {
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

    /// Whether an operator has adopted or restored this member's log on the other side.
    pub(super) fn is_adopted(&self) -> bool {
        self.peer.log.lists(self.own.log.id)
    }

    /// Whether the peer's log is this member's log after further recoveries.
    pub(super) fn is_recovery(&self) -> bool {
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

    /// Whether the voter from which the peer's log was recovered still runs on this side.
    pub(super) fn has_original(&self) -> bool {
        self.own.running.contains(&self.peer.log.recovered_voter)
    }
}
