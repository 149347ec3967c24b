//! The rules by which a member decides whether it moves to a peer's log.

use super::LogId;
use super::meeting::Meeting;

/// What a member does about a peer's log.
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
    Unused,
}

/// Why a member keeps its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The peer has yet to follow this log's recovery.
    PeerIsBehind,
    /// Neither log continues the other, and no operator has chosen between them.
    Separate,
    /// An operator has chosen this log over the peer's.
    AdoptedHere,
    /// The voter that was recovered still runs on this side.
    OriginalRuns,
    /// No voter is missing on this side.
    AllVotersRun,
    /// The recovery does not name its voter, and the member lists show two clusters.
    Rival,
    /// The peer's log is known to be a copy.
    Copy,
}

type Rule = fn(&Meeting) -> Option<Verdict>;

/// The first rule that applies decides. If none does, the logs are [separate](Refusal::Separate).
pub(super) const RULES: &[Rule] = &[
    same_log,
    adopted,
    restored_without_id,
    recovered_again_from_older_copy,
    never_used,
    peer_is_behind,
    // The rest is about recoveries of this member's log.
    adopted_here,
    original_runs,
    all_voters_run,
    unnamed_rival,
    known_copy,
    recovered,
];

impl Meeting {
    pub(crate) fn verdict(&self) -> Verdict {
        let verdict = RULES.iter().find_map(|rule| rule(self));
        verdict.unwrap_or(Verdict::Refuse(Refusal::Separate))
    }
}

fn same_log(meeting: &Meeting) -> Option<Verdict> {
    (meeting.own.log.id == meeting.peer.log.id).then_some(Verdict::Same)
}

/// The other side has restored a backup of this log, or has adopted it. A drill restores backups
/// too, so the member must also have lost its quorum, and have been led to the peer.
fn adopted(meeting: &Meeting) -> Option<Verdict> {
    let applies = meeting.is_adopted() && meeting.is_stranded();
    applies.then_some(Verdict::Follow(Succession::Replaced))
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
    let applies = meeting.is_fork() && meeting.is_stranded() && !meeting.has_original();
    applies.then_some(Verdict::Follow(Succession::Replaced))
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
    let applies = meeting.is_recovery() && meeting.own.log.lists(meeting.peer.log.id);
    applies.then_some(Verdict::Refuse(Refusal::AdoptedHere))
}

/// A recovered voter cannot be on both sides, so the other side comes from a copy of its disk.
fn original_runs(meeting: &Meeting) -> Option<Verdict> {
    let applies = meeting.is_recovery() && meeting.has_original();
    applies.then_some(Verdict::Refuse(Refusal::OriginalRuns))
}

/// A log names only its last recovered voter, which may have a new name. But the first recovery
/// would have taken one of this log's voters, so the other side is a copy if none is missing.
fn all_voters_run(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, peer, .. } = meeting;
    let is_named = meeting.is_recovery() && !peer.log.recovered_voter.is_empty();
    let is_intact = meeting.has_quorum() && own.running_voters() == own.voters.len();
    let applies = is_named && is_intact && !meeting.is_adopted();
    applies.then_some(Verdict::Refuse(Refusal::AllVotersRun))
}

/// Thane 0.1.2 does not record which voter it has recovered, so only the member lists show a copy.
fn unnamed_rival(meeting: &Meeting) -> Option<Verdict> {
    let is_unnamed = meeting.is_recovery() && meeting.peer.log.recovered_voter.is_empty();
    (is_unnamed && meeting.are_rivals).then_some(Verdict::Refuse(Refusal::Rival))
}

/// A copy that has met its original stays a copy, even if the original stops later.
fn known_copy(meeting: &Meeting) -> Option<Verdict> {
    let applies = meeting.is_recovery() && meeting.peer.log.is_copy;
    applies.then_some(Verdict::Refuse(Refusal::Copy))
}

/// An operator has recovered a voter that is missing here. Even a quorum gives way, because old
/// voters that return together would otherwise grant locks alongside their successor.
fn recovered(meeting: &Meeting) -> Option<Verdict> {
    let applies = meeting.is_recovery();
    applies.then_some(Verdict::Follow(Succession::Recovered))
}
