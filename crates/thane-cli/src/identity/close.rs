//! `thane identity close-token`, which is also the second step of `thane identity revoke`.

use std::collections::BTreeSet;
use std::time::SystemTime;

use thane::CollectExt;
use thane::identity::{PublicKey, format_key, parse_key};
use thane_api::documents::identity::{PUBLISHER, VALID};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{ListIdentities, MemberIdentity};

use super::census::{Census, has_left, list};
use crate::signed_change::{DRY_RUN, SignedChange, warn, with_operator_key};

pub(super) fn flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "identity close-token [flags] ID",
        "Stop a join token from admitting new members",
        "Closes a join token permanently. Its members stay and are listed, however long they have \
         been away, unless\n\
         they are short-lived. Any other machine needs a new token, even one that has lost its \
         data directory. All cells\n\
         must respond.",
    ))
    .flag(
        DRY_RUN,
        "List the members that would stay, without changing anything.",
    )
    .example("thane identity close-token -operator-key=operator.key ID")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let token = token_argument(parsed)?;
    let mut change = SignedChange::begin_identities(parsed, "closing the token")?;
    change.ensure_key_is_deployed(parsed, None)?;
    Ok(close_token(&mut change, &token, None)?
        .iter()
        .try_for_each(|line| output.line(line))?)
}

pub(super) fn token_argument(parsed: &Parsed) -> Result<PublicKey, Failure> {
    let [id] = parsed.args() else {
        return Err(Failure::Usage("Specify exactly one token ID."));
    };
    parse_key(id).ok_or_else(|| {
        Failure::with_hint(
            "A token ID has 64 hexadecimal digits.",
            "'thane identity list' shows the IDs, and so does the first line of a token file.",
        )
    })
}

/// Closes a token. The member named `revoked` is excluded from the members that remain valid, even
/// if it has just returned with a new key. Returns the lines to print.
pub(crate) fn close_token(
    change: &mut SignedChange,
    token: &PublicKey,
    revoked: Option<&str>,
) -> Result<Vec<String>, Failure> {
    let id = format_key(token);
    let request = ListIdentities {
        token: id.clone(),
        ..ListIdentities::default()
    };
    let own = list(&mut change.client, &request)?;
    match own.tokens.iter().find(|known| known.id == id) {
        // Closing the token again could only remove members from its list of valid members.
        Some(known) if known.is_closed => {
            return Ok(vec![format!("Token {id} is already closed.")]);
        }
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
                "When that is resolved, run 'thane identity close-token' for the token {id}. If a \
                 cell is permanently gone, first remove it with 'thane cells remove'."
            ),
        ));
    }
    let select = |is_wanted: fn(&MemberIdentity) -> bool| -> BTreeSet<_> {
        let members = census
            .members()
            .filter(|member| is_wanted(member) && Some(&*member.name) != revoked);
        members
            .filter_map(|member| Some((member.name.as_str(), parse_key(&member.key)?)))
            .collect_set()
    };
    let staying = select(|member| member.identity == VALID);
    let left = &select(|it| it.identity == VALID && has_left(it)) - &select(|it| !has_left(it));
    let former = Vec::from_iter(&select(|member| member.identity == PUBLISHER) - &staying);
    let members = staying.iter().map(|(name, key)| (*name, key));
    let publishers = former.iter().map(|(name, key)| (*name, key));
    let signed = change.key.close_token_in_parts(
        &change.known,
        token,
        members,
        publishers,
        SystemTime::now(),
    );
    if signed.as_ref().is_ok_and(|records| records.len() > 1) {
        warn(
            "the token has more than 8,000 members, so it stays open on any agent that runs Thane \
             0.1.1 or earlier",
        );
    }
    change.submit_part(signed)?;

    let closed = if change.is_dry_run {
        "Would close"
    } else {
        "Closed"
    };
    let mut lines = vec![if staying.is_empty() {
        format!("{closed} token {id}. None of its members stay.")
    } else {
        format!(
            "{closed} token {id}. These members stay: {}",
            names(&staying)
        )
    }];
    if !left.is_empty() {
        lines.push(format!(
            "Of those, these have left and can return: {}",
            names(&left)
        ));
    }
    if !former.is_empty() {
        lines.push(format!(
            "The signed messages of these former members stay readable: {}",
            names(&former)
        ));
    }
    Ok(lines)
}

fn names<'a>(members: impl IntoIterator<Item = &'a (&'a str, PublicKey)>) -> String {
    members
        .into_iter()
        .map(|(name, _)| *name)
        .collect::<Vec<_>>()
        .join(", ")
}
