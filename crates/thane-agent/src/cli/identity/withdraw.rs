//! `thane identity revoke` and `thane identity close-token`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use thane::identity::{Grant, PublicKey, Role, format_key, parse_key};
use thane_wire::rpc::{IdentityList, ListIdentities, MemberIdentity};

use super::census::{Census, has_left};
use crate::api::identity::VALID;
use crate::cli::connection::failed;
use crate::cli::signed_change::{SignedChange, warn, with_operator_key};
use crate::cli::{Failure, Output};
use crate::goflags::{FlagSet, Parsed};

pub(super) fn revoke_flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "identity revoke",
        "identity revoke [flags] NAME|KEY",
        "Bans a member's key in all cells, permanently. It also closes the member's join token, which may have been on\n\
         that machine, and lists the token's members that stay. If a cell does not respond, the key is still banned,\n\
         but the token stays open and the exit status is 1.",
    ))
    .bool("keep-token", false, "Leave the member's join token open, as for a machine that is merely retired.")
    .example("thane identity revoke -operator-key=operator.key web-3")
}

pub(super) fn close_flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "identity close-token",
        "identity close-token [flags] ID",
        "Closes a join token permanently. Its alive and failed members stay, and are listed. Any other machine needs a new\n\
         token, even one that has left or has lost its data directory. All cells must respond.",
    ))
    .example("thane identity close-token -operator-key=operator.key ID")
}

pub(super) fn revoke(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let [wanted] = parsed.args() else { return Err(Failure::Usage("Specify exactly one member.")) };
    if wanted.is_empty() {
        return Err(Failure::Usage("The member's name is empty."));
    }
    let mut change = SignedChange::begin_identities(parsed, "revoking the member")?;
    let Found { key, member, other_cell } = find(&mut change, wanted)?;
    // Revoke the member first, so that an unresponsive cell cannot delay the revocation.
    let signed = change.key.revoke_member(&change.known, &key, &member.name, SystemTime::now());
    change.submit_part(signed.map(|record| vec![record]))?;
    let name = if member.name.is_empty() { String::new() } else { format!(" of member '{}'", member.name) };
    output.line(&format!("Revoked the key {}{name}.", format_key(&key)))?;
    if member.role == Role::Voter.as_str() {
        output.line(&format!(
            "If it is one of the voters, run this on another voter: thane order remove {}",
            member.name
        ))?;
    }
    if let Some(cell) = other_cell.filter(|cell| change.has_missed(cell)) {
        return Err(Failure::mendable(
            format!(
                "The member's own cell '{cell}' has not confirmed the revocation, and may still trust it. This command \
                 has not closed its token."
            ),
            format!(
                "Repeat the command on another agent of that cell. If the cell has no other agent, run 'thane cells \
                 remove {cell}', and then 'thane identity close-token' for the token {}.",
                member.token
            ),
        ));
    }
    if parsed.bool("keep-token") {
        return Ok(());
    }
    warn_of_other_tokens(&mut change, &member)?;
    let Some(token) = parse_key(&member.token) else {
        return Err(Failure::mendable(
            "No listed member has this key, so its join token is unknown and stays open.",
            "Find the token with 'thane identity list', and close it with 'thane identity close-token'.",
        ));
    };
    close_token(&mut change, &token, Some(&member.name), output)
}

pub(super) fn close(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let [id] = parsed.args() else { return Err(Failure::Usage("Specify exactly one token ID.")) };
    let token = parse_key(id).ok_or_else(|| {
        Failure::mendable(
            "A token ID has 64 hexadecimal digits.",
            "'thane identity list' shows the IDs, and so does the first line of a token file.",
        )
    })?;
    close_token(&mut SignedChange::begin_identities(parsed, "closing the token")?, &token, None, output)
}

fn list(change: &mut SignedChange, request: &ListIdentities) -> Result<IdentityList, Failure> {
    change.client.call(request).map_err(|error| failed("listing identities", &error))
}

/// A machine that has changed its token may still have the earlier token, and the identity created with that token.
fn warn_of_other_tokens(change: &mut SignedChange, member: &MemberIdentity) -> Result<(), Failure> {
    if member.name.is_empty() {
        return Ok(());
    }
    let request = ListIdentities { member: member.key.clone(), ..ListIdentities::default() };
    for token in list(change, &request)?.tokens {
        let covers = Grant::new(&token.names, Role::Member).is_ok_and(|grant| grant.covers(&member.name));
        if covers && !token.is_closed && token.id != member.token {
            warn(&format!(
                "token {} also covers '{}' and stays open; if the machine has ever had it, close it with \
                 'thane identity close-token'",
                token.id, member.name
            ));
        }
    }
    Ok(())
}

/// The member to revoke.
struct Found {
    key: PublicKey,
    member: MemberIdentity,
    /// The member's cell, unless it is the agent's own.
    other_cell: Option<String>,
}

/// Finds the member with this name or key. Other cells are searched only if the agent's own cell has no match. A key
/// need not belong to a listed member.
fn find(change: &mut SignedChange, wanted: &str) -> Result<Found, Failure> {
    let request = ListIdentities { member: wanted.to_owned(), ..ListIdentities::default() };
    let own = list(change, &request)?;
    if own.members.iter().any(|member| member.name == own.agent) {
        return Err(Failure::mendable(
            format!(
                "The agent '{}' cannot revoke itself, because it would be cut off before it has finished.",
                own.agent
            ),
            "Run the command on another member.",
        ));
    }
    let is_revoked = own.revoked.iter().any(|revoked| revoked.name == wanted);
    // A member that has left may have moved to another cell.
    let mut cells = BTreeMap::new();
    let (members, silent) = if own.members.iter().all(has_left) {
        let census = Census::take(&mut change.client, own, request);
        cells.extend(census.members_elsewhere().map(|(member, cell)| (member.key.clone(), cell.to_owned())));
        (census.members().cloned().collect(), census.silent)
    } else {
        (own.members, Vec::new())
    };
    let with_keys = members.iter().filter_map(|member| Some((parse_key(&member.key)?, member.clone())));
    let mut found: BTreeMap<_, _> = with_keys.collect();
    if found.values().any(|member| member.identity == VALID) {
        found.retain(|_, member| member.identity == VALID);
    }
    if found.len() > 1 {
        let keys: Vec<_> = found.keys().map(format_key).collect();
        return Err(Failure::mendable(
            format!("Several cells have a member named '{wanted}', with these keys: {}.", keys.join(", ")),
            "Specify the key instead of the name. 'thane identity list -all-cells' shows each member's cell.",
        ));
    }
    let unlisted = || Some((parse_key(wanted)?, MemberIdentity::default()));
    let locate =
        |(key, member): (_, MemberIdentity)| Found { key, other_cell: cells.remove(&member.key), member };
    found.pop_first().or_else(unlisted).map(locate).ok_or_else(|| {
        let (problem, remedy) = if !members.is_empty() {
            ("has no verified identity", "Only a member that runs with -identity can be revoked.")
        } else if is_revoked {
            ("is already revoked", "If its token is still open, close it with 'thane identity close-token'.")
        } else {
            (
                "is not a known member",
                "'thane identity list' shows the members. A forgotten one can be revoked by its key.",
            )
        };
        let reasons = [format!("'{wanted}' {problem}")].into_iter().chain(silent);
        Failure::mendable(format!("{}.", reasons.collect::<Vec<_>>().join("; ")), remedy)
    })
}

/// Closes a token. The member named `revoked` is excluded from the members that remain valid, even if it has just
/// returned with a new key.
fn close_token(
    change: &mut SignedChange,
    token: &PublicKey,
    revoked: Option<&str>,
    output: &mut Output,
) -> Result<(), Failure> {
    let id = format_key(token);
    let request = ListIdentities { token: id.clone(), ..ListIdentities::default() };
    let own = list(change, &request)?;
    match own.tokens.iter().find(|known| known.id == id) {
        // Closing the token again could only remove members from its list of valid members, such as those that are
        // restarting.
        Some(known) if known.is_closed => return Ok(output.line(&format!("Token {id} is already closed."))?),
        Some(_) => {}
        None => warn("no member has joined with this token; check the ID if that is unexpected"),
    }
    let census = Census::take(&mut change.client, own, request);
    let gaps = census.gaps();
    if !gaps.is_empty() {
        return Err(Failure::mendable(
            format!(
                "Token {id} stays open, because closing it could shut out valid members: {}.",
                gaps.join("; ")
            ),
            format!(
                "When that is resolved, run 'thane identity close-token' for the token {id}. If a cell is permanently \
                 gone, first remove it with 'thane cells remove'."
            ),
        ));
    }
    let valid = census.members().filter(|member| member.identity == VALID && Some(&*member.name) != revoked);
    let (left, staying): (Vec<_>, Vec<_>) = valid.partition(|member| has_left(member));
    let staying: BTreeSet<_> =
        staying.iter().filter_map(|member| Some((member.name.as_str(), parse_key(&member.key)?))).collect();
    let members = staying.iter().map(|(name, key)| (*name, key));
    let signed = change.key.close_token(&change.known, token, members, SystemTime::now());
    change.submit_part(signed.map(|record| vec![record]))?;

    let names: Vec<_> = staying.iter().map(|(name, _)| *name).collect();
    let left: Vec<_> =
        left.iter().map(|member| member.name.as_str()).filter(|name| !names.contains(name)).collect();
    if !left.is_empty() {
        warn(&format!("these members have left, and need a new token to return: {}", left.join(", ")));
        warn("new members will skip the messages that these members have published to signed topics");
    }
    Ok(output.line(&if names.is_empty() {
        format!("Closed token {id}. None of its members stay.")
    } else {
        format!("Closed token {id}. These members stay: {}", names.join(", "))
    })?)
}
