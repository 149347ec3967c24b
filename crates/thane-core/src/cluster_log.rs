//! The identity of a cluster with voters, and the rules by which one identity replaces another.
//!
//! **A member exchanges data only with members of its own Raft log, and only an operator's command
//! makes one log replace another.** No clock takes part: a drill is newer than production.
//! `rules.rs` has the rules, each with its reason.

mod choices;
mod cover;
pub(crate) mod history;
pub(crate) mod meeting;
mod remedy;
pub(crate) mod rules;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use thane_wire::wire;
use thane_wire::wire::Most;

#[doc(hidden)]
pub use self::cover::{Cover, EntryId, GroupCover};
#[doc(hidden)]
pub use self::history::{HistoryRow, LogHistory, Standing, VoterList};
use self::meeting::NewerWrites;
use crate::Error;

/// Maximum number of logs that a log lists as replaced.
const REPLACED_MAX: usize = 32;
/// The bits of a Raft identity that come from the log's first key. The others count recoveries.
const BIRTH_BITS: u32 = 48;

/// Identifies a log. Recoveries of a log keep its origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
#[non_exhaustive]
pub struct LogId {
    /// A random number that no recovery changes.
    pub origin: u64,
    /// The number of recoveries.
    pub recoveries: u64,
    /// Distinguishes two recoveries of the same log. It is 0 if an earlier release made the last.
    pub tie_break: u32,
}

impl LogId {
    /// Stands for the log of a backup that does not name it.
    pub const UNKNOWN: Self = Self {
        origin: 0,
        recoveries: 0,
        tie_break: 0,
    };

    /// Splits the identity that voters derive from their first key and their term.
    pub const fn of_raft(raft: u64) -> Self {
        Self {
            origin: raft % (1 << BIRTH_BITS),
            recoveries: raft >> BIRTH_BITS,
            tie_break: 0,
        }
    }

    /// Whether the log `by` means `other` when it lists this ID. For another cluster's log, that
    /// includes all its recoveries.
    fn names(self, other: Self, by: Self) -> bool {
        self == other || self.origin == other.origin && self.origin != by.origin
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:012x}-{}-{:x}",
            self.origin, self.recoveries, self.tie_break
        )
    }
}

impl FromStr for LogId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let id = text.split_once('-').and_then(|(origin, rest)| {
            let (recoveries, tie_break) = rest.split_once('-').filter(|_| origin.len() == 12)?;
            Some(Self {
                origin: u64::from_str_radix(origin, 16).ok()?,
                recoveries: recoveries.parse().ok()?,
                tie_break: u32::from_str_radix(tie_break, 16).ok()?,
            })
        });
        id.ok_or_else(|| {
            Error::invalid(format!(
                "{text:?} is not a log ID; copy the ID from 'thane doctor'"
            ))
        })
    }
}

/// The log that a member belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ClusterLog {
    /// Its identity.
    pub id: LogId,
    /// The origin that its voters derive. It differs from the ID's after they have started over.
    pub birth: u64,
    /// The name that the last recovered voter had before, if that is known.
    pub recovered_voter: String,
    /// Whether the voters have accepted a write.
    pub is_used: bool,
    /// Whether it was recovered from a removed voter, or from a copy of a voter while its cluster
    /// kept working.
    pub is_copy: bool,
    /// The logs whose members may move to this one.
    pub replaces: Vec<LogId>,
}

impl ClusterLog {
    /// Returns the log that a recovery makes of this one.
    #[must_use]
    pub fn recovered(self, voter: String, recoveries: u64, tie_break: u32) -> Self {
        Self {
            id: LogId {
                recoveries,
                tie_break,
                ..self.id
            },
            recovered_voter: voter,
            is_copy: false,
            ..self
        }
    }

    pub(crate) fn lists(&self, other: LogId) -> bool {
        self.replaces.iter().any(|id| id.names(other, self.id))
    }

    /// Whether this log has adopted one of its own recoveries with this number.
    pub(crate) fn has_adopted_recovery(&self, recoveries: u64) -> bool {
        let is_it = |id: &LogId| id.origin == self.id.origin && id.recoveries == recoveries;
        recoveries > self.id.recoveries && self.replaces.iter().any(is_it)
    }

    /// Whether this log was recovered by mistake, and no operator has chosen it since.
    pub(crate) fn is_mistaken(&self) -> bool {
        let has_adopted_source = self.replaces.iter().any(|id| id.origin == self.id.origin);
        self.is_copy && !has_adopted_source
    }

    /// Lets the members of these logs move to this one.
    pub fn add_replaced(&mut self, ids: &[LogId]) {
        self.replaces
            .extend(ids.iter().filter(|id| **id != self.id));
        // Every member must keep the same entries.
        self.replaces.sort_unstable();
        self.replaces.dedup();
        self.replaces.truncate(REPLACED_MAX);
    }

    /// Merges what another member of the same log knows.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.is_used |= other.is_used;
        self.is_copy |= other.is_copy;
        self.add_replaced(&other.replaces);
    }

    pub(crate) fn precedes(&self, other: &Self) -> bool {
        // Without a tie break, an ID may stand for any recovery with that number.
        let rank = |id: LogId| (id.recoveries, id.tie_break != 0);
        self.id.origin == other.id.origin && rank(self.id) < rank(other.id)
    }
}

/// A peer that this member keeps out because it has another log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogRefusal {
    /// The peer's name.
    pub name: String,
    /// Its address.
    pub addr: SocketAddr,
    /// The cause, and the command that resolves it.
    pub reason: String,
    /// Its log.
    pub log: LogId,
    /// The number of log entries with clients' writes that its voter had at least, and that this
    /// member's log lacks. It is 0 if the peer has not reported any.
    pub newer_writes: u64,
    /// Whether its cluster has refused this member's log, and still has a quorum.
    pub has_quorum: bool,
    /// Whether its log is a recovery of this member's, or an operator has adopted this member's log there.
    pub is_successor: bool,
}

/// What a voter must know about its member's log.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogView {
    /// The member's log.
    pub log: ClusterLog,
    /// Its history.
    pub history: LogHistory,
    /// The move that waits for the voter.
    pub release: Option<Release>,
    /// A recovery that lacks some of the voter's writes, and on which no operator has decided.
    pub awaited: Option<LogId>,
    pub(crate) newer_writes: Option<NewerWrites>,
}

impl LogView {
    /// Returns the number of writes that the voter had, and another log lacked, when they last met.
    pub fn writes_missing_in(&self, log: LogId) -> u64 {
        let writes = self.newer_writes.filter(|it| it.than == log);
        writes.map_or(0, |it| it.count)
    }
}

/// Asks a voter to give up its Raft log. It must respond with [`LogCommand::VoterReleased`] or
/// [`LogCommand::VoterKeptLog`].
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Release {
    /// The log to which the member would move.
    pub to: LogId,
    /// The entries that this log has, or `None` if an operator has given up whatever it lacks.
    pub cover: Option<Cover>,
}

/// Changes what a node knows about its log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogCommand {
    /// The voter on this member is the leader of a log.
    Confirm {
        /// The identity that the voter derives.
        raft: u64,
        /// Whether the log has a write, or is about to.
        is_used: bool,
    },
    /// Another Raft group of the log has accepted a write.
    MarkUsed,
    /// Lets the members of these logs move to this one, except for voters that would lose writes.
    Replace(Vec<LogId>),
    /// Lets the members of these logs move to this one, even voters that lose writes.
    Adopt(Vec<LogId>),
    /// Gives up this log for another, whatever that lacks.
    Surrender(LogId),
    /// Calls the members of the [awaited](LogView::awaited) log again.
    MeetAwaited,
    /// The voter has stopped and set its Raft log aside, so that the member can move to this log.
    VoterReleased(LogId),
    /// The voter has writes that another log lacks.
    VoterKeptLog {
        /// The other log.
        to: LogId,
        /// The number of entries with such writes.
        writes: u64,
    },
    /// The operator has configured these voters, sorted by name.
    ExpectVoters(Vec<String>),
    /// Whether the voter on this member has a Raft log.
    VoterHasLog(bool),
    /// The result of a [`VoterCheck`].
    VotersResponded {
        /// The log that this member has refused.
        refused: LogId,
        /// The voters that have reported a leader, and the same voters as the check.
        voters: Vec<String>,
    },
}

/// Tells the driver to query the voters, because this member has refused a log on the strength of its
/// member list, and that list is wrong just after a pause. The driver must respond with
/// [`LogCommand::VotersResponded`].
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct VoterCheck {
    /// The log that this member has refused.
    pub refused: LogId,
    /// The voters that this member knows, sorted by name.
    pub voters: Vec<String>,
}

impl VoterCheck {
    /// Starts the topics layer's notification with a check. By itself, it announces a new
    /// [`LogView`]. No topic's name contains it.
    pub const PREFIX: &[u8] = b"\n";
}

/// The row of the topics layer that stores a member's log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogRow {
    /// The log.
    pub log: ClusterLog,
    /// The birth that the stored list of voters named at the time. If that list later names a third
    /// birth, an earlier release has moved the member, and this row is outdated.
    pub listed_birth: u64,
}

impl LogRow {
    /// The row's key, which includes the version of its format.
    pub const KEY: &[u8] = b"log v1";
}

wire! {
    struct LogId[3] { origin, recoveries, tie_break }
    struct ClusterLog { id, birth, recovered_voter, is_used, is_copy, replaces: Most<REPLACED_MAX> }
    struct LogRow { log, listed_birth }
    struct VoterCheck { refused, voters }
    enum LogCommand {
        0 Confirm { raft, is_used }, 1 Replace(ids), 2 ExpectVoters(names), 3 MarkUsed, 4 VoterHasLog(has_log),
        5 VotersResponded { refused, voters }, 6 Adopt(ids), 7 Surrender(to), 8 VoterReleased(to), 9 VoterKeptLog { to, writes },
        10 MeetAwaited,
    }
}
