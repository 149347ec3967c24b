//! `thane identity close-token`, which is also the second step of `thane identity revoke`.

use std::collections::BTreeSet;
use std::time::SystemTime;

use thane::identity::{PublicKey, format_key, parse_key};
use thane_api::documents::identity::{PUBLISHER, VALID};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{Failure, Output};
use thane_wire::rpc::{ListIdentities, MemberIdentity};

use super::census::{Census, has_left, list};
use crate::signed_change::{SignedChange, warn, with_operator_key};

/// Maximum number of members and former publishers in the record that closes a token.
const ENTRIES_MAX: usize = 8000;

pub(super) fn flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "identity close-token [flags] ID", "Stop a join token from admitting new members",
        "Closes a join token permanently. Its members stay, even if they have failed or left within the last day, and are\n\
         listed. Any other machine needs a new token, even one that has lost its data directory. All cells must respond.",
    ))
    .bool("dry-run", false, "List the members that would stay, without changing anything.")
    .example("thane identity close-token -operator-key=operator.key ID")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let [id] = parsed.args() else { return Err(Failure::Usage("Specify exactly one token ID.")) };
    let token = parse_key(id).ok_or_else(|| {
        Failure::with_hint(
            "A token ID has 64 hexadecimal digits.",
            "'thane identity list' shows the IDs, and so does the first line of a token file.",
        )
    })?;
    let mut change = SignedChange::begin_identities(parsed, "closing the token")?;
    change.ensure_key_is_deployed(parsed, None)?;
    close_token(&mut change, &token, None, output)
}

/// Closes a token. The member named `revoked` is excluded from the members that remain valid, even if it has just
/// returned with a new key.
pub(super) fn close_token(
    change: &mut SignedChange,
    token: &PublicKey,
    revoked: Option<&str>,
    output: &mut Output,
) -> Result<(), Failure> {
    let id = format_key(token);
    let request = ListIdentities { token: id.clone(), ..ListIdentities::default() };
    let own = list(&mut change.client, &request)?;
    match own.tokens.iter().find(|known| known.id == id) {
        // Closing the token again could only remove members from its list of valid members.
        Some(known) if known.is_closed => return Ok(output.line(&format!("Token {id} is already closed."))?),
        Some(_) => {}
        None => warn("no member has joined with this token; check the ID if that is unexpected"),
    }
    let census = Census::take(&mut change.client, own, request);
    let gaps = census.gaps();
    if !gaps.is_empty() {
        return Err(Failure::with_hint(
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
    let select = |is_wanted: fn(&MemberIdentity) -> bool| -> BTreeSet<_> {
        let members = census.members().filter(|member| is_wanted(member) && Some(&*member.name) != revoked);
        members.filter_map(|member| Some((member.name.as_str(), parse_key(&member.key)?))).collect()
    };
    let staying = select(|member| member.identity == VALID);
    let left = &select(|it| it.identity == VALID && has_left(it)) - &select(|it| !has_left(it));
    let former = Vec::from_iter(&select(|member| member.identity == PUBLISHER) - &staying);
    let (former, dropped) = former.split_at(former.len().min(ENTRIES_MAX.saturating_sub(staying.len())));
    if !dropped.is_empty() {
        warn(&format!(
            "a closed token lists at most {ENTRIES_MAX} members, so new members will skip the signed messages of these \
             former members: {}",
            names(dropped)
        ));
    }
    let members = staying.iter().map(|(name, key)| (*name, key));
    let publishers = former.iter().map(|(name, key)| (*name, key));
    let signed =
        change.key.close_token_keeping_messages(&change.known, token, members, publishers, SystemTime::now());
    change.submit_part(signed.map(|record| vec![record]))?;

    let closed = if change.is_dry_run { "Would close" } else { "Closed" };
    output.line(&if staying.is_empty() {
        format!("{closed} token {id}. None of its members stay.")
    } else {
        format!("{closed} token {id}. These members stay: {}", names(&staying))
    })?;
    if !left.is_empty() {
        output.line(&format!("Of those, these have left and can return: {}", names(&left)))?;
    }
    if !former.is_empty() {
        output
            .line(&format!("The signed messages of these former members stay readable: {}", names(former)))?;
    }
    Ok(())
}

fn names<'a>(members: impl IntoIterator<Item = &'a (&'a str, PublicKey)>) -> String {
    members.into_iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
}
