//! Applies a change of the voters to the directory from `thane init`.

use std::collections::BTreeSet;
use std::fs;

use thane_term::goflags::Parsed;
use thane_term::output::{Failure, complain};
use thane_wire::rpc::{OrderStatus, VoterState};

use crate::connection::failed;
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
    let Some(directory) = InitDirectory::find(parsed) else { return };
    if let Err(Failure::Message { message, hint, .. }) = try_update(parsed, &directory, change) {
        warn(&format!("{message} {}", hint.unwrap_or_default()));
    }
}

fn try_update(parsed: &Parsed, directory: &InitDirectory, change: Change) -> Result<(), Failure> {
    let [member] = parsed.args() else { return Ok(()) };
    let mut signed = SignedChange::begin_identities(parsed, WHAT)?;
    // The shell may have the key of another cluster.
    if !signed.known.keys().contains(&signed.key.public_key()) {
        return Ok(());
    }
    let status = signed.client.call(&OrderStatus).map_err(|error| failed(WHAT, &error))?;
    // This agent may not have seen the change yet.
    let others = status.into_iter().filter(|it| it.state != VoterState::Learns && it.member != *member);
    let mut voters: BTreeSet<_> = others.map(|voter| voter.member).collect();
    voters.extend((change == Change::Added).then(|| member.clone()));
    directory.update_voters(&Vec::from_iter(voters));

    if change == Change::Removed
        && !parsed.bool("keep-token")
        && let Some((file, token)) = directory.file_of(member)
    {
        close_token(&mut signed, &token.id(), None)?;
        let retired = file.with_extension("toml.removed");
        fs::rename(file, &retired)
            .map_err(|error| Failure::new(format!("Cannot rename {}: {error}.", file.display())))?;
        complain(&format!(
            "Closed the join token of '{member}', and renamed its file to {}. 'thane init -voters={member}' writes a new one.\n\
             If the machine is gone, also run: thane identity revoke {member}\n",
            retired.display()
        ));
    }
    Ok(())
}
