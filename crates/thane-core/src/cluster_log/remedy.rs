//! The advice that a member gives the operator when it refuses a peer's log.

use std::net::SocketAddr;

use super::meeting::Meeting;
use super::rules::Refusal;

impl Refusal {
    /// Returns what an operator can do about this refusal.
    pub(crate) fn remedy(
        self,
        meeting: &Meeting,
        own_addr: SocketAddr,
        peer_addr: SocketAddr,
    ) -> String {
        let name = &meeting.peer.name;
        let ours = meeting.own.log.id;
        let theirs = meeting.peer.log.id;
        let has_adopted = meeting.own.history.has_adopted(theirs, ours);
        // A restore does not move a voter that has newer writes.
        let needs_adoption = meeting.newer_writes_of_peer() > 0 && !has_adopted;

        if meeting.is_adopted_recovery_again() {
            format!(
                "The voter there has kept its log through an adoption under Thane 0.1.3. \
                 Stop it, delete order.redb from its data directory, run \
                 'thane voters adopt {theirs}' here, and start it with this cluster's -voters"
            )
        } else if meeting.awaits_peer() && has_adopted && meeting.peer.lists_quorum {
            format!(
                "This cluster has adopted that log, but its voters still have a quorum. To make them \
                 give up their writes, run 'thane voters adopt -force {ours}' on {name}"
            )
        } else if meeting.awaits_peer() && !needs_adoption {
            format!(
                "If this cluster is that log's successor and not a drill, stop the old voters \
                 (or give a sole voter this cluster's -voters), and run 'thane join {own_addr}' on {name}"
            )
        } else if let Some(cause) = self.objection(meeting) {
            let surrender = if meeting.own.lists_quorum {
                format!("'thane voters adopt -force {theirs}' here")
            } else {
                format!("'thane voters adopt {ours}' on {name}")
            };
            format!(
                "This cluster does not follow that recovery, because {cause}. If it was a mistake \
                 or a drill, stop the agents of that log, and move their data directories aside. \
                 To keep this log and admit those agents with their store and topics, run \
                 'thane voters adopt {theirs}' here, as the manual's \"A refused recovery\" \
                 describes. To give up this cluster's consistent keys for that log's instead, run \
                 {surrender}"
            )
        } else if meeting.is_adopted_by_operator() && meeting.own.lists_quorum {
            format!(
                "That cluster has adopted this log, but the voters here still have a quorum. To give \
                 up their writes, run 'thane voters adopt -force {theirs}' here"
            )
        } else if meeting.is_adopted() && meeting.peer.log.precedes(&meeting.own.log) {
            format!(
                "That cluster has adopted this log. Stop the voters here (or give a sole voter \
                 that cluster's -voters), and run 'thane join {peer_addr}' here"
            )
        } else if meeting.is_refused_by_source() {
            let surrender = if meeting.peer.lists_quorum {
                format!("'thane voters adopt -force {ours}' on {name}")
            } else {
                format!("'thane voters adopt {theirs}' here")
            };
            format!(
                "That cluster was working when it met this recovery, and has refused it. Both \
                 sides may grant the same locks. If the recovery was a mistake or a drill, stop \
                 this agent, and move its data directory aside. Only if that cluster should give \
                 up its consistent keys for the ones here, run {surrender}"
            )
        } else if meeting.newer_writes_of_peer() > 0 {
            format!(
                "{name} keeps its log, because it has writes that this one lacks. To give them \
                 up, run 'thane voters adopt {theirs}' here. If its voters are the ones to keep, \
                 stop this agent, and run 'thane voters adopt {ours}' on {name}"
            )
        } else if self == Self::NewerWrites {
            format!(
                "This voter keeps its log, because it has writes that the other may lack. If that \
                 log is a drill, stop its agents. To give up the writes here, run \
                 'thane voters adopt {ours}' on {name}"
            )
        } else if self == Self::OriginalRuns && meeting.is_recovered_voter() {
            format!(
                "That log was recovered from this voter. If this agent was started from an older \
                 copy of its disk, stop it, delete order.redb from its data directory, and start \
                 it again. If the other side is a drill, move {name}'s data directory aside"
            )
        } else if !meeting.own.lists_quorum {
            format!(
                "This side has no quorum. If it is left over from a drill or a copy, move its data \
                 directory aside. If its voters are gone permanently, run 'thane voters adopt {ours}' on {name}"
            )
        } else {
            format!(
                "If one side is left over from a drill or a copy, move its data directory aside. Otherwise, to bring {name} and \
                 its store here, stop its voters and run 'thane voters adopt {theirs}' here. For the reverse, adopt {ours} there"
            )
        }
    }

    /// Explains why the peer's recovery is at fault. Returns `None` if this side may be the stale one.
    fn objection(self, meeting: &Meeting) -> Option<String> {
        let voter = meeting
            .first_recovered_voter()
            .unwrap_or(&meeting.peer.log.recovered_voter);
        let cause = match self {
            Self::Stored => "it has refused it before, while its own voters were working".into(),
            Self::RemovedVoter => format!("{voter} was no longer one of its voters"),
            Self::Copy => "it comes from a copy or from a removed voter".into(),
            Self::OriginalRuns if meeting.has_quorum() => {
                format!("{} still runs here", meeting.running_original()?)
            }
            Self::NewerWrites if meeting.is_recovery() => {
                format!(
                    "{} has writes that the recovered log lacks",
                    meeting.own.name
                )
            }
            Self::HasQuorum | Self::Fork => "its own voters have a quorum".into(),
            Self::OriginalRuns
            | Self::NewerWrites
            | Self::PeerIsBehind
            | Self::Separate
            | Self::AdoptedHere => return None,
        };
        Some(cause)
    }
}
