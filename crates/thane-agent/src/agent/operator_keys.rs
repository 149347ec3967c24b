//! Keeps a change of `operator_public_keys` from invalidating identities.
//!
//! An identity holds its join token's record as it was first signed. After `thane operator resign`, the current record
//! is in the database, which a running agent has locked. The agent therefore keeps a copy for `thane validate`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use thane::Node;
use thane::access::limits::RECORD_BYTES_MAX;
use thane::access::{OperatorPublicKey, Record, Snapshot, kind};
use thane::identity::{Standing, is_identity_record};
use thane_config::document::folder::contents;
use tokio::task::spawn_blocking;
use tracing::warn;

/// Maximum number of members or records that a message names.
const NAMED_MAX: usize = 10;
pub(super) const RESIGN_FIRST: &str = "Keep both keys in operator_public_keys, run 'thane operator resign' with the new key, and then remove the old key";

/// Explains why a running agent must not switch to these keys, if that would invalidate identities or stop revocations
/// from reaching new members.
pub(super) async fn objection(node: &Node, keys: &[OperatorPublicKey]) -> Option<String> {
    // Removing all keys takes effect only after a restart.
    let (known, identities) = (node.access()?.snapshot(), node.identities().filter(|_| !keys.is_empty())?);
    let is_lost = |record: &&Record| {
        is_identity_record(record)
            && known.trusts(record)
            && !keys.contains(&OperatorPublicKey(*record.signer()))
    };
    let lost: Vec<_> = known.records().iter().filter(is_lost).collect();
    let key = OperatorPublicKey(*lost.first()?.signer());
    let tokens: BTreeSet<_> =
        lost.iter().filter(|it| it.kind() == kind::JOIN_TOKEN).map(|it| &it.id()[..]).collect();
    let members = identities.report().await.map(|report| report.members).unwrap_or_default();
    let members = members.iter().filter(
        |member| matches!(member.standing, Standing::Valid { token, .. } if tokens.contains(&token[..])),
    );
    let mut names: Vec<_> = members.map(|member| member.name.to_string()).collect();
    let effect = if names.is_empty() {
        names.extend(lost.iter().map(|record| format!("{} {:?}", record.kind(), Snapshot::name_in(record))));
        "drop these records about identities"
    } else {
        "invalidate the identities of these members"
    };
    let more = if names.len() > NAMED_MAX {
        format!(" and {} more", names.len() - NAMED_MAX)
    } else {
        String::new()
    };
    names.truncate(NAMED_MAX);
    Some(format!(
        "Error: removing the operator key {key} would {effect}: {}{more}. Nothing was changed. {RESIGN_FIRST}. To \
         remove it regardless, restart the agent",
        names.join(", ")
    ))
}

/// Reads the copy that [`keep_token_record`] has written.
pub(super) fn read_token_record(path: &Path) -> Option<Record> {
    Record::decode(&contents(path, RECORD_BYTES_MAX as u64).ok()?).ok()
}

/// Keeps a copy of the current record of this member's join token in a file, until the task is dropped.
pub(super) async fn keep_token_record(node: Node, path: PathBuf) {
    let Some((access, identities)) = node.access().zip(node.identities()) else { return };
    let (token, mut changes, mut written) = (identities.credential().token(), access.changes(), None);
    loop {
        let known = access.snapshot();
        let current = known.records().iter().find(|it| it.kind() == kind::JOIN_TOKEN && it.id()[..] == token);
        if let Some(record) = current.filter(|record| written.as_ref() != Some(*record)) {
            let (file, bytes) = (path.clone(), record.as_bytes().clone());
            match spawn_blocking(move || thane::files::replace(&file, &bytes)).await {
                Ok(Err(error)) => warn!(target: "agent", "cannot write {}: {error}", path.display()),
                _ => written = Some(record.clone()),
            }
        }
        drop(known);
        if changes.changed().await.is_err() {
            return;
        }
    }
}
