//! Keeps a change of `operator_public_keys` from invalidating identities or undoing revocations.
//!
//! An identity holds its join token's record as it was first signed. After `thane operator resign`,
//! the current record is in the database, which a running agent has locked. The agent therefore
//! keeps a copy for `thane validate`, and likewise a list of the keys that revocations depend on.

use std::path::{Path, PathBuf};

use thane::access::checkpoint::Checkpoint;
use thane::access::limits::RECORD_BYTES_MAX;
use thane::access::{OperatorPublicKey, Record, Snapshot, kind};
use thane::blocking::spawn_blocking;
use thane::identity::{Standing, is_identity_record};
use thane::{CollectExt, Node};
use thane_config::document::folder::contents;
use thane_term::format::some_of;
use tracing::warn;

/// Maximum number of members or records that a message names.
pub(super) const NAMED_MAX: usize = 10;
/// The file in the data directory that lists the signers of revocations, one to a line, after
/// [`SIGNERS_HEAD`].
const SIGNERS_FILE: &str = "revocation-signers";
const SIGNERS_HEAD: &str = "version 1\n";
pub(super) const RESIGN_FIRST: &str = "Keep both keys in operator_public_keys, run 'thane operator resign' with the new key, and \
     then remove the old key";

/// Explains why a running agent must not switch to these keys, if that would invalidate identities
/// or stop revocations from reaching the members that have missed them.
pub(super) async fn reason_to_refuse(node: &Node, keys: &[OperatorPublicKey]) -> Option<String> {
    // Removing all keys takes effect only after a restart.
    let known = node.access().filter(|_| !keys.is_empty())?.snapshot();
    let identities = node.identities();
    let is_lost = |record: &&Record| {
        (withdraws(record) || identities.is_some() && is_identity_record(record))
            && known.trusts(record)
            && !keys.contains(&OperatorPublicKey(*record.signer()))
    };
    let lost: Vec<_> = known.records().iter().filter(is_lost).collect();
    let key = OperatorPublicKey(*lost.first()?.signer());
    let tokens = lost
        .iter()
        .filter(|it| it.kind() == kind::JOIN_TOKEN)
        .map(|it| &it.id()[..])
        .collect_set();
    let members = match &identities {
        Some(identities) => identities
            .report()
            .await
            .map_or_default(|report| report.members),
        None => Vec::new(),
    };
    let members = members.iter().filter(
        |member| matches!(member.standing, Standing::Valid { token, .. } if tokens.contains(&token[..])),
    );
    let mut names: Vec<_> = members.map(|member| member.name.to_string()).collect();
    let effect = if names.is_empty() {
        names.extend(
            lost.iter()
                .map(|record| format!("{} {:?}", record.kind(), Snapshot::name_in(record))),
        );
        "stop these records from reaching the members that have missed them"
    } else {
        "invalidate the identities of these members"
    };
    Some(format!(
        "Error: removing the operator key {key} would {effect}: {}. Nothing was changed. \
         {RESIGN_FIRST}. To remove it regardless, restart the agent",
        some_of(&names, NAMED_MAX)
    ))
}

/// Returns whether a record is a revocation, or a checkpoint, which replaces old revocations.
fn withdraws(record: &Record) -> bool {
    record.is_revocation() || Checkpoint::of(record).is_some()
}

/// Returns an error for each key that [`keep_signers`] has listed in this data directory, and that
/// is not among `keys`.
pub(super) fn missing_signers(directory: &Path, keys: &[OperatorPublicKey]) -> Vec<String> {
    let bytes =
        contents(&directory.join(SIGNERS_FILE), RECORD_BYTES_MAX as u64).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let signers = text
        .strip_prefix(SIGNERS_HEAD)
        .unwrap_or_default()
        .lines()
        .filter_map(|line| line.parse().ok());
    let missing = signers.filter(|key| !keys.is_empty() && !keys.contains(key));
    missing
        .map(|key| {
            format!(
                "Error: revocations depend on the operator key {key}, which is not in \
             operator_public_keys. {RESIGN_FIRST}"
            )
        })
        .collect()
}

/// Keeps a list of the trusted keys that have signed revocations in the data directory, until the
/// task is dropped.
pub(super) async fn keep_signers(node: Node, directory: PathBuf) {
    keep_file(node, directory.join(SIGNERS_FILE), |known| {
        let has_signed = |key: &&OperatorPublicKey| {
            known
                .records()
                .iter()
                .any(|it| *it.signer() == key.0 && withdraws(it))
        };
        let lines = known
            .keys()
            .iter()
            .filter(has_signed)
            .map(|key| key.to_string() + "\n");
        Some((SIGNERS_HEAD.to_owned() + &lines.collect::<String>()).into_bytes())
    })
    .await;
}

/// Reads the copy that [`keep_token_record`] has written.
pub(super) fn read_token_record(path: &Path) -> Option<Record> {
    Record::decode(&contents(path, RECORD_BYTES_MAX as u64).ok()?).ok()
}

/// Keeps a copy of the current record of this member's join token in a file, until the task is
/// dropped.
pub(super) async fn keep_token_record(node: Node, path: PathBuf) {
    let Some(token) = node
        .identities()
        .map(|identities| identities.credential().token())
    else {
        return;
    };
    keep_file(node, path, move |known| {
        let current = known
            .records()
            .iter()
            .find(|it| it.kind() == kind::JOIN_TOKEN && it.id()[..] == token);
        current.map(|record| record.as_bytes().to_vec())
    })
    .await;
}

/// Rewrites a file whenever a change of the operator records gives it new contents.
async fn keep_file(node: Node, path: PathBuf, render: impl Fn(&Snapshot) -> Option<Vec<u8>>) {
    let Some(access) = node.access() else { return };
    let mut changes = access.changes();
    let mut written = None;
    loop {
        let current = render(&access.snapshot());
        if let Some(bytes) = current.clone().filter(|_| current != written) {
            let file = path.clone();
            match spawn_blocking(move || thane::files::replace(&file, &bytes)).await {
                Ok(Err(error)) => {
                    warn!(target: "agent", "cannot write {}: {error}", path.display());
                }
                _ => written = current,
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;

    use super::*;

    #[test]
    fn a_list_of_signers_of_version_1_is_read() {
        let directory = tempdir().unwrap();
        let text = include_str!("revocation-signers-1.txt");
        std::fs::write(directory.path().join(SIGNERS_FILE), text).unwrap();
        let signer = text.lines().nth(1).unwrap().parse().unwrap();
        assert_eq!(
            missing_signers(&directory.path().join(""), &[signer]),
            [""; 0]
        );
        assert_eq!(
            missing_signers(&directory.path().join(""), &[OperatorPublicKey([1; 32])]).len(),
            1
        );
    }
}
