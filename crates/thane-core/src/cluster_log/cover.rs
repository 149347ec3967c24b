//! How much of its source a recovered log has, so that a voter can tell what it would lose.

use thane_wire::wire;
use thane_wire::wire::Most;

/// Maximum number of Raft groups in a log.
const GROUPS_MAX: usize = 8;

/// The position of an entry in a group's Raft log. The default precedes every write.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct EntryId {
    /// The term in which the entry was appended.
    pub term: u64,
    /// The disk of the leader that appended it.
    pub leader: u64,
    /// Its index.
    pub index: u64,
}

/// The entries of one group that a recovered voter had.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct GroupCover {
    /// The last entry that it knew to be committed.
    pub committed: EntryId,
    /// Its last entry with a client's write.
    pub last_write: EntryId,
}

/// The entries that a recovered voter had. The default has none, which is all that can be assumed
/// of a log that has no such record.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Cover {
    /// By group.
    pub groups: Vec<GroupCover>,
}

impl Cover {
    /// Whether nothing acknowledged is lost if a voter gives up this entry.
    ///
    /// An entry below the commit index is either in the recovered log, or was never committed. Above
    /// it, two logs are known to agree only on the entries of one leader.
    pub fn includes(&self, group: u32, entry: EntryId) -> bool {
        self.groups.get(group as usize).is_some_and(|cover| {
            let GroupCover {
                committed,
                last_write,
            } = cover;
            let is_decided = entry.index <= committed.index && entry.term <= committed.term;
            let has_same_leader =
                (entry.term, entry.leader) == (last_write.term, last_write.leader);
            is_decided || has_same_leader && entry.index <= last_write.index
        })
    }
}

wire! {
    struct EntryId { term, leader, index }
    struct GroupCover[6] { committed, last_write }
    struct Cover { groups: Most<GROUPS_MAX> }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cover_includes_only_entries_that_the_recovered_log_has_or_that_were_never_committed() {
        let entry = |term, index| EntryId {
            term,
            leader: term,
            index,
        };
        let groups = vec![GroupCover {
            committed: entry(2, 10),
            last_write: entry(4, 15),
        }];
        let cover = Cover { groups };
        for (case, write, is_included) in [
            ("an old write", entry(1, 5), true),
            ("the last write", entry(4, 15), true),
            ("an earlier write of its leader", entry(4, 13), true),
            ("the next write", entry(4, 16), false),
            ("a write of a later leader", entry(5, 14), false),
            (
                "a write that a later leader may commit",
                entry(3, 12),
                false,
            ),
            ("a write after reverted disks", entry(3, 9), false),
        ] {
            assert_eq!(cover.includes(0, write), is_included, "{case}");
            assert!(!cover.includes(1, write) && !Cover::default().includes(0, write));
        }
    }
}
