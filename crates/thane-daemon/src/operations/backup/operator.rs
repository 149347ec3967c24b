//! The operator records in a backup. A restore merges them, so it can bring back lost records but
//! never undo a change.

use thane::access::checkpoint::{Checkpoint, is_live};
use thane::access::{Access, OperatorPublicKey, Record, Snapshot, kind};
use thane::{CollectExt, Error};
use thane_term::local_time::unix_ms;

use super::restore::unsupported;
use crate::operations::doctor::SURVEYED_MAX;
use crate::operations::identity::Roster;
use crate::operations::operator::access;
use crate::operations::{Context, Operation, View};

/// Returns the operator records, once they are loaded.
pub(super) struct OpenOperatorRecords;

impl Operation for OpenOperatorRecords {
    type Output = Access;
    const VIEW: View = View::OperatorRecords;

    async fn run(self, cx: Context<'_>) -> Result<Access, Error> {
        access(cx.node())
    }
}

/// Returns the admitted members, including those that only other agents know.
pub(super) struct OpenRoster;

impl Operation for OpenRoster {
    type Output = Roster;
    const VIEW: View = View::Cluster;

    async fn run(self, cx: Context<'_>) -> Result<Roster, Error> {
        let roster = &cx.agent().roster;
        if cx.node().identities().is_some() {
            roster.copy_from_some(cx.node(), SURVEYED_MAX).await;
        }
        Ok(roster.clone())
    }
}

/// Returns the records that were signed with trusted keys. No agent would accept any other record.
pub(super) fn saved(access: &Access) -> Vec<Record> {
    let known = access.snapshot();
    known
        .records()
        .iter()
        .filter(|record| known.trusts(record))
        .cloned()
        .collect()
}

/// Returns the records to submit. A record whose signing key has since been replaced is skipped if
/// the agent has a record that supersedes it, and is an error otherwise.
pub(super) fn restorable(access: &Access, saved: Vec<Record>) -> Result<Vec<Record>, Error> {
    let known = access.snapshot();
    let present = known
        .records()
        .iter()
        .filter(|record| known.is_in_effect(record))
        .map(subject)
        .collect_set();
    let (trusted, others): (Vec<_>, Vec<_>) =
        saved.into_iter().partition(|record| known.trusts(record));
    let keys = known.keys().iter().map(|key| key.0).collect_set();
    let is_dropped = |checkpoints: &[Checkpoint], record: &Record| {
        checkpoints.iter().any(|it| it.forgets(record, &keys))
    };
    // The backup may come from another cluster with the same operator key.
    let checkpoints: Vec<_> = trusted.iter().filter_map(Checkpoint::of).collect();
    let now = unix_ms();
    let mut valid = known
        .records()
        .iter()
        .filter(|it| is_live(it, now) || it.kind() == kind::JOIN_TOKEN);
    if let Some(lost) = valid.find(|record| is_dropped(&checkpoints, record)) {
        return Err(Error::conflict(format!(
            "a checkpoint in the backup would drop this cluster's {} {:?}; remove it first, or \
             name the other sections with -only",
            lost.kind(),
            Snapshot::name_in(lost)
        )));
    }
    match others
        .iter()
        .find(|it| !present.contains(&subject(it)) && !is_dropped(known.checkpoints(), it))
    {
        Some(lost) => {
            let key = OperatorPublicKey(*lost.signer());
            Err(unsupported(
                "policies or tokens",
                &format!("their key {key} is not in operator_public_keys"),
            ))
        }
        None => Ok(trusted),
    }
}

/// Returns a record's subject. Only a record with the same subject can supersede it. A join token
/// and the record that closes it share an ID, but have different subjects.
fn subject(record: &Record) -> (&[u8], bool) {
    (record.id(), record.kind() == kind::CLOSED_TOKEN)
}
