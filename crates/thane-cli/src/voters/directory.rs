//! Applies a change of the voters to the directory from `thane init`.

use std::fs;
use std::path::PathBuf;

use thane::CollectExt;
use thane::access::{Record, kind};
use thane::identity::{JoinToken, PublicKey};
use thane_term::goflags::Parsed;
use thane_term::output::{CommandResult, Failure, advise, complain};
use thane_wire::rpc::{OrderStatus, VoterState};

use super::KEEP_TOKEN;
use crate::connection::OrFailed as _;
use crate::identity::close::close_token;
use crate::init_directory::InitDirectory;
use crate::signed_change::{SignedChange, refuse};

const WHAT: &str = "updating the directory from 'thane init'";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Added,
    Removed,
}

/// Fails if [`update`] would not be able to use the directory. The directory is not kept open,
/// because its lock would hold up other commands while a new voter catches up.
pub(super) fn check(parsed: &Parsed, change: Change) -> CommandResult {
    let (Some(directory), [member]) = (InitDirectory::open(parsed)?, parsed.args()) else {
        return Ok(());
    };
    let signed = SignedChange::begin_identities(parsed, WHAT)?;
    if !signed.known.keys().contains(&signed.key.public_key()) {
        return refuse(
            "the operator key belongs to another cluster",
            "Load the 'env' file of this cluster, or pass an empty -operator-key.",
        );
    }
    retired_file(parsed, &directory, change, member).map(drop)
}

/// Returns the file whose join token must be closed, and that token.
fn retired_file(
    parsed: &Parsed,
    directory: &InitDirectory,
    change: Change,
    member: &str,
) -> Result<Option<(PathBuf, JoinToken)>, Failure> {
    if change == Change::Added || parsed[KEEP_TOKEN] {
        return Ok(None);
    }
    directory.file_of(member)
}

/// Follows a change of the voters.
pub(super) fn update(parsed: &Parsed, change: Change) -> CommandResult {
    advise(
        "update the 'voters' setting on every host where it differs. Agents read it only when \
         their data directory is empty, so reinstalled hosts with an old list could start a second \
         Raft log.",
    );
    let (Some(mut directory), [member]) = (InitDirectory::open(parsed)?, parsed.args()) else {
        if change == Change::Removed && !parsed[KEEP_TOKEN] {
            advise(
                "no join token was closed, because that needs the operator key in a directory from \
                 'thane init'. If the voter has one, close it with 'thane identity close-token'.",
            );
        }
        return Ok(());
    };
    let mut signed = SignedChange::begin_identities(parsed, WHAT)?;
    let status = signed.client.call(&OrderStatus).or_failed(WHAT)?;
    // This agent may not have seen the change yet.
    let others = status
        .into_iter()
        .filter(|it| it.state != VoterState::Learns && it.member != *member);
    let mut voters = others.map(|voter| voter.member).collect_set();
    voters.extend((change == Change::Added).then(|| member.clone()));

    let retired = retired_file(parsed, &directory, change, member)?;
    let closing = retired
        .as_ref()
        .map(|(_, token)| close(parsed, &mut signed, &token.id()))
        .transpose();
    let record = closing
        .as_ref()
        .ok()
        .and_then(|record| record.as_ref()?.as_ref());
    let updated = directory.update_voters(&Vec::from_iter(voters), record);
    closing?;
    updated?;
    if change == Change::Added && !matches!(directory.file_of(member), Ok(Some(_))) {
        advise(&format!(
            "the directory has no file with which to reinstall '{member}'. 'thane init \
             -voters={member}' writes one."
        ));
    }
    if let Some((file, _)) = retired {
        let renamed = file.with_extension("toml.removed");
        fs::rename(&file, &renamed)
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
