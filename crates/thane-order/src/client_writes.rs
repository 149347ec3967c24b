//! Finds clients' writes in a Raft log. Elections, renewals and expiries add entries too, but no
//! client loses anything with those.

use openraft::entry::EntryPayload;
use thane::consistent::RestoreStep;
use thane::topics::cluster_log::{Cover, EntryId, GroupCover};
use thane_wire::DecodeError;

use crate::disk::Content;
use crate::forms::decode;
use crate::log::{COMMITTED, PURGED};
use crate::types::{Entry, LogCommand, LogId, Proposal};

impl Proposal {
    /// Whether it does more than register its sender or renew sessions.
    pub(crate) fn is_write(&self) -> bool {
        self.renewed_sessions().is_none()
    }
}

pub(crate) fn is_write(entry: &Entry) -> bool {
    let EntryPayload::Normal(command) = &entry.payload else {
        return false;
    };
    match &**command {
        LogCommand::Restore { step, .. } => matches!(step, RestoreStep::Commit { .. }),
        command => command.proposals().iter().any(Proposal::is_write),
    }
}

fn entry_id(LogId { leader_id, index }: LogId) -> EntryId {
    EntryId {
        term: leader_id.term,
        leader: leader_id.node_id,
        index,
    }
}

/// Counts the writes that a cover does not include. `writes` are a group's writes, newest first.
///
/// A snapshot does not say where its last write was. If the log has no write, the last entry that
/// the snapshot has replaced therefore counts as one.
pub(crate) fn count_uncovered(
    cover: &Cover,
    group: u32,
    writes: impl Iterator<Item = LogId>,
    purged: Option<LogId>,
) -> u64 {
    let mut writes = writes.peekable();
    // A log that starts over after a disaster has purged only its first entry.
    let compacted = purged.filter(|id| id.index > 0 && writes.peek().is_none());
    let uncovered = writes
        .chain(compacted)
        .take_while(|id| !cover.includes(group, entry_id(*id)));
    uncovered.count() as u64
}

/// The writes of one group on a disk, newest first.
fn stored_writes(content: &Content, group: u32) -> Result<Vec<LogId>, DecodeError> {
    let mut writes = Vec::new();
    for (_, row) in content.entries(group).rev() {
        let entry: Entry = decode(row)?;
        writes.extend(is_write(&entry).then_some(entry.log_id));
    }
    Ok(writes)
}

/// Like [`count_uncovered`], for all groups of a stopped voter.
pub(crate) fn count_uncovered_on_disk(
    cover: &Cover,
    content: &Content,
    groups: u32,
) -> Result<u64, DecodeError> {
    let count = |group| {
        let writes = stored_writes(content, group)?.into_iter();
        let purged = content.log_id(group, PURGED)?;
        Ok(count_uncovered(cover, group, writes, purged))
    };
    (0..groups).map(count).sum()
}

/// Describes the entries that a recovery of this disk takes over.
pub(crate) fn cover_of(content: &Content, groups: u32) -> Result<Cover, DecodeError> {
    let of_group = |group| {
        let purged = content.log_id(group, PURGED)?;
        let committed = content.log_id(group, COMMITTED)?.max(purged);
        let last_write = stored_writes(content, group)?.first().copied();
        Ok(GroupCover {
            committed: committed.map_or_default(entry_id),
            last_write: last_write.map_or_default(entry_id),
        })
    };
    let groups = (0..groups)
        .map(of_group)
        .collect::<Result<_, DecodeError>>()?;
    Ok(Cover { groups })
}
