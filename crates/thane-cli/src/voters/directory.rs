//! Applies a change of the voters to the directory from `thane init`.

use std::fs;

use thane::CollectExt;
use thane::access::{Record, kind};
use thane::identity::PublicKey;
use thane_term::goflags::Parsed;
use thane_term::output::{CommandResult, Failure, advise, complain};
use thane_wire::rpc::{OrderStatus, VoterState};

use super::KEEP_TOKEN;
use crate::connection::OrFailed as _;
use crate::identity::close::close_token;
use crate::init_directory::InitDirectory;
use crate::signed_change::{SignedChange, warn};

const WHAT: &str = "updating the directory from 'thane init'";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Added,
    Removed,
}

/// The voters have already changed, so a failure is only a warning.
pub(super) fn update(parsed: &Parsed, change: Change) {
    advise(
        "update the 'voters' setting on every host where it differs. Agents read it only when \
         their data directory is empty, so reinstalled hosts with an old list could start a second \
         Raft log.",
    );
    let Some(directory) = InitDirectory::find(parsed) else {
        return;
    };
    if let Err(Failure::Message { message, hint, .. }) = try_update(parsed, &directory, change) {
        warn(&format!("{message} {}", hint.unwrap_or_default()));
    }
}

fn try_update(parsed: &Parsed, directory: &InitDirectory, change: Change) -> CommandResult {
    let [member] = parsed.args() else {
        return Ok(());
    };
    let mut signed = SignedChange::begin_identities(parsed, WHAT)?;
    if !signed.known.keys().contains(&signed.key.public_key()) {
        return Err(Failure::new(
            "the operator key belongs to another cluster, so no directory was updated and no token \
             closed.",
        ));
    }
    let status = signed.client.call(&OrderStatus).or_failed(WHAT)?;
    // This agent may not have seen the change yet.
    let others = status
        .into_iter()
        .filter(|it| it.state != VoterState::Learns && it.member != *member);
    let mut voters = others.map(|voter| voter.member).collect_set();
    voters.extend((change == Change::Added).then(|| member.clone()));

    let retired = directory
        .file_of(member)
        .filter(|_| change == Change::Removed && !parsed[KEEP_TOKEN]);
    let closing = retired
        .as_ref()
        .map(|(_, token)| close(parsed, &mut signed, &token.id()))
        .transpose();
    let record = closing
        .as_ref()
        .ok()
        .and_then(|record| record.as_ref()?.as_ref());
    directory.update_voters(&Vec::from_iter(voters), record);
    closing?;
    if change == Change::Added && directory.file_of(member).is_none() {
        advise(&format!(
            "the directory has no file with which to reinstall '{member}'. 'thane init \
             -voters={member}' writes one."
        ));
    }
    if let Some((file, _)) = retired {
        let renamed = file.with_extension("toml.removed");
        fs::rename(file, &renamed)
            .map_err(|error| Failure::new(format!("Cannot rename {}: {error}.", file.display())))?;
        complain(&format!(
            "Closed the join token of '{member}', and renamed its file to {}. 'thane init \
             -voters={member}' writes a new one.\n\
             If the machine is gone, also run: thane identity revoke {member}\n",
            renamed.display()
        ));
    }
    Ok(())
}

/// Closes a token, and returns the record that does so.
fn close(
    parsed: &Parsed,
    signed: &mut SignedChange,
    token: &PublicKey,
) -> Result<Option<Record>, Failure> {
    close_token(signed, token, None)?;
    let known = SignedChange::begin_identities(parsed, WHAT)?.known;
    Ok(known
        .records()
        .iter()
        .find(|it| it.kind() == kind::CLOSED_TOKEN && it.id()[..] == *token)
        .cloned())
}
