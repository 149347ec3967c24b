//! The rules by which a member decides whether it moves to a peer's log.

use super::meeting::Meeting;
use super::{LogId, Standing};

/// A member's decision about a peer's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Same,
    Follow(Succession),
    Refuse(Refusal),
}

/// Why a member moves to another log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Succession {
    Recovered,
    Replaced,
    Surrendered,
    Unused,
}

/// Why a member keeps its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// This cluster has refused the peer's log before, while it was working.
    Stored,
    /// This cluster has a quorum, and the peer comes from an older copy of its recovered voter.
    Fork,
    /// The peer has yet to follow this log's recovery.
    PeerIsBehind,
    /// Neither log continues the other, and no operator has chosen between them.
    Separate,
    /// An operator has chosen this log over the peer's.
    AdoptedHere,
    /// The voter that was recovered had been removed.
    RemovedVoter,
    /// The voter that was recovered still runs on this side.
    OriginalRuns,
    /// The peer's log is known to be a copy.
    Copy,
    /// This member is no voter, and its voters have a quorum.
    HasQuorum,
    /// This member's voter has clients' writes that the peer's log lacks.
    NewerWrites,
}

type Rule = fn(&Meeting) -> Option<Verdict>;

/// The first rule that applies decides. If none does, the logs are [separate](Refusal::Separate).
pub(super) const RULES: &[Rule] = &[
    same_log,
    surrendered,
    adopted,
    refused_before,
    restored_without_id,
    recovered_again_from_older_copy,
    older_copy_meets_quorum,
    never_used,
    peer_is_behind,
    // The rest is about recoveries of this member's log.
    adopted_here,
    removed_voter,
    original_runs,
    known_copy,
    stays_with_quorum,
    recovered,
];

impl Meeting {
    pub(crate) fn verdict(&self) -> Verdict {
        match RULES.iter().find_map(|rule| rule(self)) {
            Some(Verdict::Follow(why)) if self.keeps_writes(why) => {
                Verdict::Refuse(Refusal::NewerWrites)
            }
            verdict => verdict.unwrap_or(Verdict::Refuse(Refusal::Separate)),
        }
    }

    /// Whatever the rules say, only an operator gives up a client's write. A command on the other
    /// side does not count against a quorum that works.
    fn keeps_writes(&self, why: Succession) -> bool {
        let is_broken = self.are_voters_checked && !self.has_quorum();
        let is_given_up =
            why == Succession::Surrendered || self.is_adopted_by_operator() && is_broken;
        self.own.newer_writes.is_some() && !is_given_up
    }

    /// Whether this is a working cluster's refusal that a restart or a partition could turn into a
    /// move. Without a quorum, this side may be the one that is left over, and must remain able to
    /// follow.
    pub(crate) fn is_lasting_refusal(&self) -> bool {
        let Verdict::Refuse(refusal) = self.verdict() else {
            return false;
        };
        let needs_storing = match refusal {
            Refusal::Fork | Refusal::RemovedVoter | Refusal::OriginalRuns => true,
            Refusal::NewerWrites => self.is_recovery(),
            Refusal::Copy => self.is_adopted(),
            // These need no memory, or mean "not yet".
            Refusal::Stored
            | Refusal::PeerIsBehind
            | Refusal::Separate
            | Refusal::AdoptedHere
            | Refusal::HasQuorum => false,
        };
        needs_storing && self.has_quorum()
    }

    /// Whether this member refuses the peer only for the sake of a quorum that it has yet to check.
    pub(crate) fn would_follow_without_quorum(&self) -> bool {
        match self.verdict() {
            Verdict::Refuse(Refusal::HasQuorum) => true,
            Verdict::Refuse(Refusal::NewerWrites) => self.is_adopted_by_operator(),
            _ => false,
        }
    }

    /// Whether this member's voter must not start the old log again, because the recovery may be
    /// real. A drill that has restored a backup, or that was refused, must not stop production.
    pub(crate) fn suspends_elections(&self) -> bool {
        let is_drill = self.is_adopted() || self.peer.log.is_copy;
        let may_be_real = self.is_recovery() && (!is_drill || self.is_adopted_by_operator());
        may_be_real && self.verdict() == Verdict::Refuse(Refusal::NewerWrites)
    }
}

fn same_log(meeting: &Meeting) -> Option<Verdict> {
    (meeting.own.log.id == meeting.peer.log.id).then_some(Verdict::Same)
}

/// An operator has run `thane voters adopt -force` on this side.
fn surrendered(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, peer, .. } = meeting;
    let chosen = own.history.choices.surrendered_to?;
    let applies = peer.log.id == chosen || peer.history.recovery_of(chosen).is_some();
    applies.then_some(Verdict::Follow(Succession::Surrendered))
}

/// The other side has restored a backup of this log, or has adopted it. A drill restores backups
/// too, so the member must also have lost its quorum, and have been led to the peer.
fn adopted(meeting: &Meeting) -> Option<Verdict> {
    let applies = meeting.is_adopted() && meeting.is_stranded();
    applies.then_some(Verdict::Follow(Succession::Replaced))
}

/// A working cluster has shown that the recovery was not needed. That stays true when its voters
/// restart, pause or are cut off, so only an adoption ends the refusal.
fn refused_before(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, peer, .. } = meeting;
    let applies = own.history.refuses(&peer.log, &peer.history) && !meeting.is_adopted();
    applies.then_some(Verdict::Refuse(Refusal::Stored))
}

/// The other side has restored a backup that does not name its log, and so may be of any cluster.
/// It counts as this cluster's only if no voter is left here, and the restore is new to the member.
fn restored_without_id(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, peer, .. } = meeting;
    let has_missed_restore = peer.log.lists(LogId::UNKNOWN) && peer.restore > own.restore;
    let applies = has_missed_restore && own.running_voters() == 0 && meeting.is_invited();
    applies.then_some(Verdict::Follow(Succession::Replaced))
}

/// An operator has returned the cluster to an older copy of its recovered voter. The copy has not
/// counted the recoveries since, so its log looks no newer than the one that it replaces.
fn recovered_again_from_older_copy(meeting: &Meeting) -> Option<Verdict> {
    let applies =
        meeting.is_fork() && meeting.is_stranded() && meeting.running_original().is_none();
    applies.then_some(Verdict::Follow(Succession::Replaced))
}

/// That procedure stops all other voters first, so a quorum that meets such a copy meets a drill.
fn older_copy_meets_quorum(meeting: &Meeting) -> Option<Verdict> {
    let applies = meeting.is_fork() && meeting.has_quorum() && !meeting.is_adopted();
    applies.then_some(Verdict::Refuse(Refusal::Fork))
}

/// A log without writes has nothing to lose. It gives way to the log that its members should have
/// had, for example when reinstalled voters meet a survivor.
fn never_used(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, peer, .. } = meeting;
    let is_untouched =
        !own.log.is_used && own.log.replaces.is_empty() && own.log.id.recoveries == 0;
    if !is_untouched || own.log.id.origin == peer.log.id.origin {
        return None;
    }

    let is_expected = if meeting.is_fellow_member && meeting.is_adopted() {
        // A fellow member has moved already.
        true
    } else if own.voters == peer.voters {
        // The peer has lost the voters whose names run here.
        own.running_voters() > 0 && peer.running_voters() == 0 && !peer.has_voter(&peer.name)
    } else {
        // An operator has corrected this member's list of voters.
        let are_known = !own.voters.is_empty() && !peer.voters.is_empty();
        are_known && meeting.configured_voters == peer.voters
    };
    is_expected.then_some(Verdict::Follow(Succession::Unused))
}

/// The peer has missed a recovery, and it is the peer that has to move.
fn peer_is_behind(meeting: &Meeting) -> Option<Verdict> {
    let own = &meeting.own.log;
    let applies = meeting.peer.log.precedes(own) && !own.is_copy;
    applies.then_some(Verdict::Refuse(Refusal::PeerIsBehind))
}

/// An operator has adopted the recovered log here, or has returned from it to this one.
fn adopted_here(meeting: &Meeting) -> Option<Verdict> {
    let is_listed = meeting.is_recovery() && meeting.own.log.lists(meeting.peer.log.id);
    let applies = is_listed || meeting.is_adopted_recovery_again();
    applies.then_some(Verdict::Refuse(Refusal::AdoptedHere))
}

/// A removed voter has none of the writes since its removal. It is not enough that this member's
/// list omits the voter, because the member may have missed its addition.
fn removed_voter(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, peer, .. } = meeting;
    if !meeting.is_recovery() || meeting.is_adopted() {
        return None;
    }

    let list = meeting.voter_list.as_ref();
    let recovery = peer.history.recovery_of(own.log.id);
    let voter = recovery.map_or(&peer.log.recovered_voter, |it| &it.voter);
    let was_removed = match recovery.map_or(Standing::Unknown, |it| it.standing) {
        Standing::Removed => true,
        Standing::Listed(version) => list.is_some_and(|it| it.has_removed_since(version, voter)),
        Standing::Unknown => list.is_some_and(|it| it.standing_of(voter) == Standing::Removed),
    };
    was_removed.then_some(Verdict::Refuse(Refusal::RemovedVoter))
}

/// A recovered voter cannot be on both sides, so the other side comes from a copy of its disk.
fn original_runs(meeting: &Meeting) -> Option<Verdict> {
    let applies = meeting.is_recovery() && meeting.running_original().is_some();
    applies.then_some(Verdict::Refuse(Refusal::OriginalRuns))
}

/// A refused log marks itself, which warns members that were away or run Thane 0.1.3. An adoption
/// overrides the mark if the voter was removed. A current voter's copy is more likely a drill, and
/// has to wait until this side is [stranded](adopted).
fn known_copy(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, peer, .. } = meeting;
    let is_overridden = meeting.is_adopted() && !own.has_voter(&peer.log.recovered_voter);
    let applies = meeting.is_recovery() && peer.log.is_copy && !is_overridden;
    applies.then_some(Verdict::Refuse(Refusal::Copy))
}

/// Only the voters can tell what a move would lose. If they step aside, the quorum is gone.
fn stays_with_quorum(meeting: &Meeting) -> Option<Verdict> {
    let applies = meeting.is_recovery() && !meeting.is_voter() && meeting.has_quorum();
    applies.then_some(Verdict::Refuse(Refusal::HasQuorum))
}

/// An operator has recovered a voter that is missing here. Even a quorum gives way if it loses no
/// write, because old voters that return together would otherwise grant locks alongside their
/// successor.
fn recovered(meeting: &Meeting) -> Option<Verdict> {
    let applies = meeting.is_recovery();
    applies.then_some(Verdict::Follow(Succession::Recovered))
}
