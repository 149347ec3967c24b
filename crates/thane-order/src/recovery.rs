//! Recovery from the loss of a quorum: one of the remaining voters continues as the only one, like
//! etcd with `--force-new-cluster`.

pub(crate) mod request;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use openraft::BasicNode;
use openraft::entry::EntryPayload;
use thane::topics::cluster_log::{ClusterLog, Cover, LogHistory, Standing};
use thane_wire::{DecodeError, wire};

use crate::client_writes::cover_of;
use crate::disk::{Content, File, Store as _, Write};
use crate::disk_error::DiskError;
use crate::forms::{decode, encode};
use crate::log::{COMMITTED, PURGED, VOTE};
pub(crate) use crate::replaced::RECOVERED_TERM_MIN;
use crate::replaced::{self, StoredLog};
use crate::revisions::topic_floor;
use crate::sequencer::Sequencer;
use crate::service::{SETUP, has_members, identity, identity_row, random_disk_id};
use crate::state_machine::{SNAPSHOT, StoredSnapshot};
use crate::types::{DiskId, Entry, LogCommand, LogId, Membership, SnapshotMeta, Vote, leader_id};

/// The row with the ID of a disk that was restored from an older copy.
pub(crate) const REVERTED: &str = "reverted";
/// The row that [`seems_replaced`] reads.
const REFUSED: &str = "refused";

/// The state of a recovered voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The index of each group's last log entry. Recover the voter with the highest indexes.
    pub last: Vec<u64>,
}

/// Opens the disk of a stopped voter, and reads its content and its [`identity`].
pub(crate) fn open_existing(folder: &Path) -> Result<(File, Content, (DiskId, u32)), String> {
    let missing = format!(
        "{} contains no voter data; check the path, or start the agent once if the directory is \
         new",
        folder.display()
    );
    // Opening a missing file would create it.
    if !folder.join(crate::disk::FILE).exists() {
        return Err(missing);
    }
    let mut file = File::open(folder)?;
    let content = file.read()?;
    let identity = identity(&content)?.ok_or(missing)?;
    Ok((file, content, identity))
}

/// Makes the voter in this data directory the only voter of its groups. Its member must not be
/// running. Entries that it does not have are lost.
///
/// If the voter has set its log aside and has no other, that log is recovered.
///
/// A voter that returns with its old data sets it aside as soon as it meets a member of the new log,
/// unless it has writes that this voter lacks. It then keeps them until an operator decides.
///
/// Members that know that this voter had been removed refuse the new log, until it adopts theirs.
///
/// # Errors
/// If the directory contains no voter data, or the data cannot be modified.
pub fn recover(folder: &Path, name: &str, dry_run: bool) -> Result<Recovered, String> {
    if let Some(place) = replaced::last_set_aside(folder) {
        if dry_run {
            return recover(&place, name, true);
        }
        replaced::bring_back(&place, folder)
            .map_err(|error| format!("cannot move {} back: {error}", place.display()))?;
    }
    let former_name = voter_name(folder).unwrap_or_else(|| name.to_owned());
    let (mut file, content, (own, groups)) = open_existing(folder)?;
    let stored = if dry_run {
        None
    } else {
        StoredLog::open(folder)?
    };
    if lacks_snapshot(&content, groups).map_err(|error| format!("the data is damaged: {error}"))? {
        return Err(format!(
            "{} is missing some committed entries; recover from a different voter",
            folder.display()
        ));
    }
    let cover =
        cover_of(&content, groups).map_err(|error| format!("the data is damaged: {error}"))?;
    let mut last = Vec::new();
    let mut recoveries = None;
    let mut writes = Vec::new();
    for group in 0..groups {
        let sole_voter = sole_voter(
            &content,
            group,
            (own, name),
            replaced::next_term(stored.as_ref()),
        );
        let (id, changes) = sole_voter
            .map_err(|error| format!("the data is damaged: {error}"))?
            .ok_or_else(|| format!("{} contains no committed entries", folder.display()))?;
        last.push(id.index - 1);
        recoveries.get_or_insert(id.leader_id.term / RECOVERED_TERM_MIN);
        writes.extend(changes);
    }
    if !dry_run {
        file.commit(&writes)?;
    }
    if let Some((mut stored, recoveries)) = stored.zip(recoveries) {
        // The agent must not start under the old ID, in case this directory is a copy.
        let (log, history) =
            recovered_log(&mut stored, &content, (own, former_name), recoveries, cover)?;
        let value = wire::encode(&log).into();
        stored.replace(log, history)?;
        file.commit(&[Write::Set {
            group: 0,
            name: replaced::BINDING,
            value,
        }])?;
    }
    Ok(Recovered { last })
}

/// Returns the member's log after a recovery, and the history by which other members judge it.
fn recovered_log(
    stored: &mut StoredLog,
    content: &Content,
    (own, former_name): (DiskId, String),
    recoveries: u64,
    cover: Cover,
) -> Result<(ClusterLog, LogHistory), String> {
    let current = stored.row.log.clone();
    let bound = replaced::binding(content).filter(|bound| bound.id != current.id);
    let source = bound.unwrap_or_else(|| current.clone());
    // Repeating the command must not hide which voter a renamed copy was taken from.
    let is_repeated = !source.recovered_voter.is_empty() && ends_with_recovery(content);
    let voter = if is_repeated {
        source.recovered_voter.clone()
    } else {
        former_name
    };

    // A member that has moved on has the history and the voters of another log.
    let has_moved = source.id != current.id;
    let mut history = LogHistory::default();
    let mut standing = Standing::Unknown;
    if !has_moved {
        history = stored.history()?;
        standing = stored.standing_of(&voter)?;
    }
    if standing == Standing::Removed && was_just_added(content, own) {
        // The gossiped list may be older than the entry that has added this voter again.
        standing = Standing::Unknown;
    }
    history.add_recovery(source.id, voter.clone(), standing);
    history.add_cover(source.id, cover);

    let tie_break = random_disk_id(&thane::Host::default())? as u32 | 1;
    let mut log = source.recovered(voter, recoveries, tie_break);
    // The mark also warns members that do not read the history.
    log.is_copy = standing == Standing::Removed;
    if has_moved && log.id.origin == current.id.origin {
        // The operator has chosen this log over its successor.
        log.add_replaced(&[current.id]);
        history.add_adoption(current.id, log.id);
    }
    Ok((log, history))
}

/// A recovery's entry is the only change of the voters that starts a term.
fn ends_with_recovery(content: &Content) -> bool {
    let mut entries = content
        .log
        .values()
        .rev()
        .filter_map(|entry| decode::<Entry>(entry).ok())
        .filter(|entry| !is_jump(entry));
    entries.next().is_some_and(|last| {
        matches!(last.payload, EntryPayload::Membership(_))
            && entries
                .next()
                .is_none_or(|it| it.log_id.leader_id.term < last.log_id.leader_id.term)
    })
}

fn is_jump(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(it) if matches!(**it, LogCommand::Jump { .. }))
}

/// Returns the name under which the Raft log in this data directory lists its own voter. Returns
/// `None` if the log does not list it, or cannot be read; [`recover`] reports why.
fn voter_name(folder: &Path) -> Option<String> {
    let (_, content, (own, _)) = open_existing(folder).ok()?;
    memberships(&content).find_map(|members| Some(members.get_node(&own)?.addr.clone()))
}

/// Whether the last change of the voters on this disk has given it its vote.
fn was_just_added(content: &Content, own: DiskId) -> bool {
    // A change takes two entries, and the first lists both the old and the new voters.
    memberships(content).take(2).any(|members| {
        matches!(&members.get_joint_config()[..], [old, new] if !old.contains(&own) && new.contains(&own))
    })
}

/// Returns the lists of voters on a disk, newest first.
fn memberships(content: &Content) -> impl Iterator<Item = Membership> {
    let entries = content.log.values().rev();
    let in_log = entries.filter_map(|entry| match decode::<Entry>(entry).ok()?.payload {
        EntryPayload::Membership(members) => Some(members),
        _ => None,
    });
    // A snapshot starts with its metadata.
    let meta = content
        .get(0, SNAPSHOT)
        .and_then(|row| decode::<SnapshotMeta>(row).ok());
    in_log.chain(meta.map(|meta| meta.last_membership.membership().clone()))
}

/// Whether the voter in this data directory has met another cluster, or lost its name to another
/// member, since it last had a quorum. [`recover`] would then probably give locks two holders.
/// Returns `false` if the log cannot be read; [`recover`] reports why.
pub fn seems_replaced(folder: &Path) -> bool {
    replaced::last_set_aside(folder).is_some()
        || open_existing(folder).is_ok_and(|(_, content, _)| is_refused(&content))
}

/// Records that the stopped voter in this data directory [seems replaced](seems_replaced).
///
/// # Errors
/// If the directory has voter data that cannot be modified.
pub fn mark_replaced(folder: &Path) -> Result<(), String> {
    if !folder.join(crate::disk::FILE).exists() {
        return Ok(());
    }
    let (mut file, content, _) = open_existing(folder)?;
    // Any row would keep an empty disk from bootstrapping.
    if has_members(&content) {
        file.commit(&[refused_row(true)])?;
    }
    Ok(())
}

pub(crate) fn refused_row(is_refused: bool) -> Write {
    Write::Set {
        group: 0,
        name: REFUSED,
        value: wire::encode(&is_refused).into(),
    }
}

pub(crate) fn is_refused(content: &Content) -> bool {
    content.get(0, REFUSED).map(wire::decode) == Some(Ok(true))
}

/// Whether entries were purged without the snapshot that replaces them. This can happen after a
/// crash of an earlier release, which did not purge and save the snapshot in one transaction.
fn lacks_snapshot(content: &Content, groups: u32) -> Result<bool, DecodeError> {
    for group in 0..groups {
        let index = |name| content.log_id(group, name).map(|id| id.map(|id| id.index));
        // A snapshot starts with the ID of its last entry.
        if index(PURGED)? > index(SNAPSHOT)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the ID that this disk had when it turned out to be an older copy, if that has ever
/// happened.
pub(crate) fn reverted_id(content: &Content) -> Option<DiskId> {
    wire::decode(content.get(0, REVERTED)?).ok()
}

/// Clears a disk that is [missing a snapshot](lacks_snapshot) or [was reverted](reverted_id), and
/// gives it a new ID, so that it rejoins its groups as a new node. Such a disk never bootstraps a
/// log.
pub(crate) fn reset_incomplete_disk(content: &mut Content) -> Result<Vec<Write>, DiskError> {
    let Some((own, groups)) = identity(content)? else {
        return Ok(Vec::new());
    };
    let is_reverted = reverted_id(content) == Some(own);
    if !is_reverted && !lacks_snapshot(content, groups)? {
        return Ok(Vec::new());
    }
    let disk = random_disk_id(&thane::Host::default())?;
    let nowhere = encode(&None::<LogId>);
    let empty = StoredSnapshot {
        meta: SnapshotMeta::default(),
        state: Sequencer::default().encode(),
    };
    let set = |group, name, value| Write::Set { group, name, value };
    let mut writes = vec![set(0, SETUP, identity_row(disk, groups))];
    for group in 0..groups {
        writes.extend([
            Write::Remove {
                group,
                from: 0,
                until: u64::MAX,
            },
            set(group, PURGED, nowhere.clone()),
            set(group, COMMITTED, nowhere.clone()),
            set(group, VOTE, encode(&Vote::new(0, 0))),
            set(group, SNAPSHOT, wire::encode(&empty).into()),
        ]);
    }
    for write in &writes {
        content.apply(write);
    }
    let cause = if is_reverted {
        "its disk was restored from an older copy"
    } else {
        "it stopped while writing them to disk"
    };
    tracing::warn!(target: "thane::order", kind = "order_disk_incomplete", "this voter is missing committed entries, because {cause}; waiting for the other voters to \
         re-add it as a new voter");
    Ok(writes)
}

pub(crate) fn sole_member(own: DiskId, name: &str) -> Membership {
    BTreeMap::from([(own, BasicNode::new(name))]).into()
}

/// Returns the ID of the entry that makes this disk a group's only voter, and the writes for it.
/// Returns `None` if the log is empty.
fn sole_voter(
    content: &Content,
    group: u32,
    (own, name): (DiskId, &str),
    term_min: u64,
) -> Result<Option<(LogId, Vec<Write>)>, DecodeError> {
    let purged = content.log_id(group, PURGED)?;
    let last = content.entries(group).next_back();
    let last = match last {
        // An entry starts with its ID.
        Some((_, entry)) => decode(entry)?,
        None => purged,
    };
    let Some(last) = last else { return Ok(None) };
    let vote = content
        .get(group, VOTE)
        .map(decode::<Vote>)
        .transpose()?
        .map_or(0, |vote| vote.leader_id.term);
    let term = (vote.max(last.leader_id.term) + RECOVERED_TERM_MIN).max(term_min);
    let index = last.index + 1;
    let entry = Entry {
        log_id: LogId::new(leader_id(term, own), index),
        payload: EntryPayload::Membership(sole_member(own, name)),
    };
    let above = topic_floor(thane::Host::default().unix_ms(), term / RECOVERED_TERM_MIN);
    let jump = Entry {
        log_id: LogId::new(leader_id(term, own), index + 1),
        payload: EntryPayload::Normal(Arc::new(LogCommand::Jump { above })),
    };
    let append = |entry: &Entry| Write::Entry {
        group,
        index: entry.log_id.index,
        entry: encode(entry),
    };
    let writes = vec![
        append(&entry),
        append(&jump),
        Write::Set {
            group,
            name: VOTE,
            value: encode(&Vote::new(term, own)),
        },
    ];
    Ok(Some((entry.log_id, writes)))
}
