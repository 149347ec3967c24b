//! Brings back the policies that have changed since a backup. Agents cannot, because that takes the
//! operator key.

use std::time::SystemTime;

use thane::access::Snapshot;
use thane_api::backup::read_operator_records;
use thane_term::goflags::Parsed;
use thane_term::output::Failure;

use crate::signed_change::SignedChange;

const WHAT: &str = "restoring the policies";

/// Signs and submits the policies of a backup that differ from the agent's, and returns their names.
/// They are read from the operator's own file, so that the agent cannot choose their rules.
pub(super) fn sign_again(parsed: &Parsed, file: &[u8]) -> Result<Vec<String>, Failure> {
    let failed = |error| Failure::new(format!("Error {WHAT}: {error}"));
    let saved = read_operator_records(file).map_err(failed)?;
    let change = SignedChange::begin_edit(parsed, WHAT)?;
    let signed = change
        .key
        .restore_policies(&change.known, &saved, SystemTime::now())
        .map_err(failed)?;
    let names = signed.iter().map(Snapshot::name_in).collect();
    change.submit(Ok(signed))?;
    Ok(names)
}
