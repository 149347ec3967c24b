//! Disaster recovery after all voters have lost their disks. One voter starts a new log with
//! numbers above any that other members remember, so that fencing tokens never decrease.

use std::path::Path;

use thane_wire::wire;

use crate::disk::{Store as _, Write};
use crate::forms::encode;
use crate::log::{PURGED, VOTE};
use crate::recovery::{open_existing, sole_member};
use crate::replaced::{StoredLog, next_term};
use crate::sequencer::Sequencer;
use crate::service::has_members;
use crate::state_machine::{SNAPSHOT, StoredSnapshot};
use crate::types::{LogId, SnapshotMeta, StoredMembership, Vote, leader_id};

/// Starts a new log after all voters have lost their disks, with this directory's voter as the only
/// voter. Its member must not be running.
///
/// Numbering continues above `reserved`, which must be higher than any number that a member knows,
/// because the last messages may not have reached any member. The voter gets a new signing key, so
/// other members accept its messages only after an operator has trusted that key.
///
/// # Errors
/// If the voter still has a log, or the directory cannot be modified.
pub(crate) fn begin_anew(folder: &Path, name: &str, reserved: u64) -> Result<(), String> {
    let (mut file, content, (own, groups)) = open_existing(folder)?;
    if has_members(&content) {
        return Err(
            "this voter still has its Raft log; recover from that log by omitting -above"
                .to_owned(),
        );
    }
    // This counts as a recovery of the log that the member remembers.
    let term = next_term(StoredLog::open(folder)?.as_ref());
    let log_id = LogId::new(leader_id(term, own), 0);
    let members = StoredMembership::new(Some(log_id), sole_member(own, name));
    let meta = SnapshotMeta {
        last_log_id: Some(log_id),
        last_membership: members,
        snapshot_id: log_id.to_string(),
    };
    // Make it look like a compacted log, so that new voters receive the snapshot with the reserved
    // numbers rather than just the entries.
    let snapshot = StoredSnapshot {
        meta,
        state: Sequencer::above(reserved).encode(),
    };
    let rows = [
        (SNAPSHOT, wire::encode(&snapshot).into()),
        (PURGED, encode(&Some(log_id))),
        (VOTE, encode(&Vote::new(term, own))),
    ];
    let of_group = |group| {
        rows.clone()
            .map(|(name, value)| Write::Set { group, name, value })
            .into_iter()
    };
    Ok(file.commit(&(0..groups).flat_map(of_group).collect::<Vec<_>>())?)
}
