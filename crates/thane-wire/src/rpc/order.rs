//! Thane-only RPC commands for the authority: the voters that run Raft.

use super::named::named;
use crate::wire::wire;

/// Requests the status of the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OrderStatus;

/// Changes the voters or their leader.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChangeOrder {
    /// `add`, `remove`, `lead` to make the member the leader, or `resize`.
    pub change: String,
    /// The member. For `resize`, the capacity of the consistent keys in bytes.
    pub member: String,
}

/// Chooses between the agent's Raft log and another.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct AdoptLog {
    /// The ID of the other log.
    pub log: String,
    /// Whether the agent's cluster moves to that log. Otherwise, the members of that log move.
    pub force: bool,
}

impl AdoptLog {
    /// Creates the request.
    pub fn new(log: &str, force: bool) -> Self {
        Self {
            log: log.to_owned(),
            force,
        }
    }
}

/// What the agent knows of the cost of an [`AdoptLog`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Adoption {
    /// The ID of the agent's log.
    pub own_log: String,
    /// A voter of the log that is given up.
    pub voter: String,
    /// The number of writes that this voter has at least, and that the remaining log lacks. It is 0 if
    /// none are known.
    pub writes: u64,
    /// Whether the other log has refused the agent's, and still has a quorum.
    pub has_quorum: bool,
}

/// A voter of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OrderVoter {
    /// The group.
    pub group: u64,
    /// The member.
    pub member: String,
    /// The name of a [`VoterState`].
    pub state: String,
    /// The number of entries that the voter knows to be committed.
    pub decided: u64,
    /// The number of log entries that the voter is behind by, or -1 if unknown.
    pub behind: i64,
    /// The median duration of a disk write in the last minute, in microseconds.
    pub sync: u64,
    /// The maximum duration of a disk write in the last minute, in microseconds.
    pub slowest: u64,
    /// The size of the voter's file, in bytes.
    pub used: u64,
    /// The free space on the voter's disk, in bytes.
    pub free: u64,
    /// The problem, if there is one.
    pub problem: String,
}

named! {
    /// The state of an [`OrderVoter`].
    enum VoterState {
        /// It is the leader.
        Leads = "leads",
        /// It follows the leader.
        Follows = "follows",
        /// It has no vote yet.
        Learns = "learns",
        /// It does not participate, because its disk has failed.
        Rests = "rests",
        /// It cannot be reached.
        Unreachable = "unreachable",
    }
}

wire! {
    map ChangeOrder { change: "Change", member: "Member" }
    map AdoptLog { force: "Force", log: "Log" }
    map Adoption { has_quorum: "HasQuorum", own_log: "OwnLog", voter: "Voter", writes: "Writes" }
    map OrderVoter {
        behind: "Behind", decided: "Decided", free: "Free", group: "Group", member: "Member", problem: "Problem", slowest: "Slowest",
        state: "State", sync: "Sync", used: "Used",
    }
}
