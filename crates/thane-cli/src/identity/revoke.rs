//! `thane identity revoke`.

use std::collections::BTreeMap;
use std::time::SystemTime;

use thane::CollectExt;
use thane::identity::{Grant, PublicKey, Role, format_key, parse_key};
use thane_api::documents::identity::{PUBLISHER, VALID};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{
    ListIdentities, MemberIdentity, MemberStatus, OrderStatus, OrderVoter, VoterState,
};

use super::census::{Census, has_left, list};
use super::close::close_token;
use crate::connection::connect;
use crate::signed_change::{DRY_RUN, SignedChange, warn, with_operator_key};

thane_term::flags! {
    KEEP_TOKEN: bool = "keep-token",
    FORCE: bool = "force",
}

pub(super) fn flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "identity revoke [flags] NAME|KEY",
        "Remove a member from the cluster permanently",
        "Bans a member's key in all cells, permanently. It also closes the member's join token, \
         which may have been on\n\
         that machine, and lists the token's members that stay. If a cell does not respond, the \
         key is still banned,\n\
         but the token stays open and the exit status is 1.",
    ))
    .flag(
        KEEP_TOKEN,
        "Leave the member's join token open, as for a machine that is merely retired.",
    )
    .flag(DRY_RUN, "Show the whole effect without changing anything.")
    .flag(
        FORCE,
        "Revoke a voter even if the other voters then have no quorum.",
    )
    .example("thane identity revoke -operator-key=operator.key -dry-run web-3")
    .example("thane identity revoke -operator-key=operator.key web-3")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [wanted] = parsed.args() else {
        return Err(Failure::Usage("Specify exactly one member."));
    };
    if wanted.is_empty() {
        return Err(Failure::Usage("The member's name is empty."));
    }
    let mut change = SignedChange::begin_identities(parsed, "revoking the member")?;
    let Found {
        key,
        member,
        other_cell,
    } = find(&mut change, wanted)?;
    if member.role == Role::Voter.as_str() && !parsed[FORCE] {
        ensure_quorum_survives(parsed, &member.name, other_cell.clone())?;
    }
    change.ensure_key_is_deployed(parsed, Some(&member.name))?;
    if parsed[KEEP_TOKEN] {
        warn(
            "-keep-token bans only this one key: while the join token is open, any earlier disk of \
             this member, and any machine with a copy of the token, can still join; to prevent \
             that, run 'thane identity close-token'",
        );
    } else {
        warn_of_tokens(&mut change, &member)?;
    }
    // Revoke the member first, so that an unresponsive cell cannot delay the revocation.
    let signed = change
        .key
        .revoke_member(&change.known, &key, &member.name, SystemTime::now());
    change.submit_part(signed.map(|record| vec![record]))?;
    let revoked = if change.is_dry_run {
        "Would revoke"
    } else {
        "Revoked"
    };
    let name = if member.name.is_empty() {
        String::new()
    } else {
        format!(" of member '{}'", member.name)
    };
    output.line(&format!("{revoked} the key {}{name}.", format_key(&key)))?;
    if member.role == Role::Voter.as_str() {
        output.line(&format!(
            "If 'thane voters' still lists it, run this on another voter: thane voters remove {}",
            member.name
        ))?;
    }
    if let Some(cell) = other_cell.filter(|cell| change.has_missed(cell)) {
        return Err(Failure::with_hint(
            format!(
                "The member's own cell '{cell}' has not confirmed the revocation, and may still \
                 trust it. This command has not closed its token."
            ),
            format!(
                "Repeat the command on another agent of that cell. If the cell has no other agent, \
                 run 'thane cells remove {cell}', and then 'thane identity close-token' for the \
                 token {}.",
                member.token
            ),
        ));
    }
    if parsed[KEEP_TOKEN] {
        return Ok(());
    }
    let Some(token) = parse_key(&member.token) else {
        return Err(Failure::with_hint(
            "No listed member has this key, so its join token is unknown and stays open.",
            "Find the token with 'thane identity list', and close it with 'thane identity \
             close-token'.",
        ));
    };
    Ok(close_token(&mut change, &token, Some(&member.name))?
        .iter()
        .try_for_each(|line| output.line(line))?)
}

/// Without a quorum, the voters could not even remove the revoked voter.
fn ensure_quorum_survives(parsed: &Parsed, name: &str, cell: Option<String>) -> CommandResult {
    let mut client = connect(parsed)?.in_cell(cell);
    // A cell that has no voters, or does not respond, must not prevent a revocation.
    let (Ok(list), Ok(voters)) = (
        client.call(&ListIdentities::default()),
        client.call(&OrderStatus),
    ) else {
        return Ok(());
    };
    let is_alive = |name: &str| {
        list.members
            .iter()
            .any(|it| it.name == name && it.status == MemberStatus::Alive)
    };
    let Some(working) = short_of_quorum(&voters, name, is_alive) else {
        return Ok(());
    };
    Err(Failure::with_hint(
        format!(
            "Nothing was changed, because the voters would lose their quorum without '{name}', and \
             all members would lose locks and consistent keys. The other voters that are working: \
             {}.",
            if working.is_empty() {
                "none".to_owned()
            } else {
                working.join(", ")
            }
        ),
        format!(
            "First repair or add a voter (see 'thane voters status'). Or remove any voters that \
             are down, and then run 'thane voters remove {name}'. To revoke it anyway, add -force, \
             and see 'thane voters recover'."
        ),
    ))
}

/// If a group depends on the voter `name` for its quorum, returns the group's other working voters.
fn short_of_quorum<'a>(
    voters: &'a [OrderVoter],
    name: &str,
    is_alive: impl Fn(&str) -> bool,
) -> Option<Vec<&'a str>> {
    // The leader reports a voter that has just crashed as a follower, but only the voter itself
    // reports `decided`.
    let works = |it: &OrderVoter| {
        (it.state == VoterState::Leads || it.state == VoterState::Follows)
            && it.problem.is_empty()
            && it.decided > 0
    };
    voters
        .chunk_by(|a, b| a.group == b.group)
        .find_map(|group| {
            let group: Vec<_> = group
                .iter()
                .filter(|it| it.state != VoterState::Learns)
                .collect();
            let alive: Vec<_> = group
                .iter()
                .copied()
                .filter(|it| is_alive(&it.member))
                .collect();
            let others = alive
                .iter()
                .copied()
                .filter(|it| it.member != name && works(it));
            let others: Vec<_> = others.map(|it| it.member.as_str()).collect();
            let needed = group.len() / 2 + 1;
            (alive.len() >= needed
                && alive.iter().any(|it| it.member == name)
                && others.len() < needed)
                .then_some(others)
        })
}

/// Warns of the machines that closing the member's token would refuse, and of other tokens for the
/// member's name. A machine that has changed its token may still have the earlier token, and the
/// identity created with that token.
fn warn_of_tokens(change: &mut SignedChange, member: &MemberIdentity) -> CommandResult {
    if member.name.is_empty() {
        return Ok(());
    }
    let request = ListIdentities {
        member: member.key.clone(),
        ..ListIdentities::default()
    };
    let is_reserved_against = |id: &str| {
        let of_token = change
            .known
            .records()
            .iter()
            .filter(|record| parse_key(id).is_some_and(|id| record.id()[..] == id));
        member.role == Role::Voter.as_str()
            && of_token
                .filter_map(Grant::of)
                .any(|grant| grant.excludes_voters())
    };
    for token in list(&mut change.client, &request)?
        .tokens
        .iter()
        .filter(|token| !token.is_closed)
    {
        let id = &token.id;
        let names = &token.names;
        if *id == member.token && names.ends_with('*') {
            warn(&format!(
                "revoking '{}' also closes the join token for '{names}', so new machines with that \
                 token will be refused, as in an autoscaling group; give the group a new token \
                 ('thane identity token', or 'thane init -group=NAME'), or pass -keep-token if the \
                 machine is not compromised",
                member.name
            ));
        } else if *id != member.token
            && Grant::new(names, Role::Member).is_ok_and(|it| it.covers(&member.name))
            && !is_reserved_against(id)
        {
            warn(&format!(
                "token {id} also covers '{}' and stays open; if the machine has ever had it, close \
                 it with 'thane identity close-token'",
                member.name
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

/// Finds the member with this name or key. Other cells are searched only if the agent's own cell
/// has no match. A key need not belong to a listed member.
fn find(change: &mut SignedChange, wanted: &str) -> Result<Found, Failure> {
    let request = ListIdentities {
        member: wanted.to_owned(),
        ..ListIdentities::default()
    };
    let own = list(&mut change.client, &request)?;
    if own
        .members
        .iter()
        .any(|member| member.name == own.agent && member.identity != PUBLISHER)
    {
        return Err(Failure::with_hint(
            format!(
                "The agent '{}' cannot revoke itself, because it would be cut off before it has \
                 finished.",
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
        cells.extend(
            census
                .members_elsewhere()
                .map(|(member, cell)| (member.key.clone(), cell.to_owned())),
        );
        (census.members().cloned().collect(), census.silent)
    } else {
        (own.members, Vec::new())
    };
    let with_keys = members
        .iter()
        .filter_map(|member| Some((parse_key(&member.key)?, member.clone())));
    let mut found = with_keys.collect_map();
    if found.values().any(|member| member.identity != PUBLISHER) {
        found.retain(|_, member| member.identity != PUBLISHER);
    }
    if found.values().any(|member| member.identity == VALID) {
        found.retain(|_, member| member.identity == VALID);
    }
    if found.len() > 1 {
        let keys: Vec<_> = found.keys().map(format_key).collect();
        return Err(Failure::with_hint(
            format!(
                "Several members are or were named '{wanted}', with these keys: {}.",
                keys.join(", ")
            ),
            "Specify the key instead of the name. 'thane identity list -all-cells' shows each \
             member's cell.",
        ));
    }
    let locate = |(key, member): (_, MemberIdentity)| Found {
        key,
        other_cell: cells.remove(&member.key),
        member,
    };
    found.pop_first().or_else(|| Some((parse_key(wanted)?, MemberIdentity::default()))).map(locate).ok_or_else(|| {
        let (problem, remedy) = if !members.is_empty() {
            ("has no verified identity", "Only a member that runs with -identity can be revoked.")
        } else if is_revoked {
            ("is already revoked", "If its token is still open, close it with 'thane identity close-token'.")
        } else {
            (
                "is not a known member",
                "'thane identity list' shows the members. A forgotten one can be revoked by its \
                 key.",
            )
        };
        let reasons = [format!("'{wanted}' {problem}")].into_iter().chain(silent);
        Failure::with_hint(format!("{}.", reasons.collect::<Vec<_>>().join("; ")), remedy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_working_voters_count_toward_the_quorum_that_remains() {
        let voter = |member: &str, state: &str, decided, problem: &str| OrderVoter {
            member: member.to_owned(),
            state: state.to_owned(),
            decided,
            problem: problem.to_owned(),
            ..OrderVoter::default()
        };
        for (third, expected) in [
            (voter("c", "follows", 9, ""), None),
            (voter("c", "unreachable", 9, ""), Some(vec!["a"])),
            (voter("c", "follows", 0, ""), Some(vec!["a"])),
            (
                voter("c", "follows", 9, "it has no working connection to a"),
                Some(vec!["a"]),
            ),
        ] {
            let voters = [
                voter("a", "leads", 9, ""),
                voter("b", "follows", 9, ""),
                third,
            ];
            assert_eq!(
                short_of_quorum(&voters, "b", |_| true),
                expected,
                "{voters:?}"
            );
            assert_eq!(short_of_quorum(&voters, "c", |_| true), None, "{voters:?}");
        }
    }
}
