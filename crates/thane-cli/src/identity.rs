//! `thane identity`: join tokens, and the identities of the members.

pub(super) mod census;
pub(super) mod close;
mod revoke;

use std::time::SystemTime;

use thane::Error;
use thane::identity::{Grant, format_key};
use thane_api::documents::identity::IdentityDocument;
use thane_term::format::for_terminal;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, complain};
use thane_wire::rpc::{IdentityList, ListIdentities};

use super::Command;
use super::connection::{call, with_connection};
use super::encoding::{Format, with_format};
use super::fan_out::with_cells;
use super::signed_change::{SignedChange, read_key, warn, with_key_file, with_operator_key};

thane_term::flags! {
    ROLE: str = "role",
    SHORT_LIVED: bool = "short-lived",
    OFF: bool = "off",
}

/// The number of digits of a member's key, and of its token's ID, that the table of members shows.
const SHORT_DIGITS: usize = 12;

/// The subcommands, sorted by name.
pub const COMMANDS: &[Command] = &[
    Command::new(close::flags, close::run),
    Command::per_cell(list_flags, list),
    Command::new(revoke::flags, revoke::run),
    Command::new(short_lived_flags, short_lived),
    Command::new(token_flags, token),
];

pub fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "identity [flags] COMMAND",
        "Create join tokens, and list or revoke the members' identities",
        "With -identity, each agent has its own key, which it makes from a join token. Members \
         authenticate each other\n\
         with these keys, so one of them can be revoked without changing any other key.",
    ))
    .example("thane identity token -operator-key=operator.key -role=member 'web-*' > web.token")
    .example("thane identity revoke -operator-key=operator.key web-3")
}

fn token_flags() -> FlagSet {
    with_key_file(FlagSet::new(
        "identity token [flags] NAME|PREFIX*",
        "Create a join token",
        "Prints a secret token for an agent's -join-token-file, and its ID on standard error. It \
         needs no agent. Until the\n\
         token is closed, anyone who has it can join under the names that it covers.",
    ))
    .flag(
        ROLE,
        "Required. 'member' has no access to consistent keys and locks, 'locks' has, and 'voter' \
         may also be a voter and change the voters.",
    )
    .flag(
        SHORT_LIVED,
        "Let agents forget the token's members after a day's absence, as for an autoscaling group.",
    )
    .example("thane identity token -operator-key=operator.key -role=member 'web-*' > web.token")
    .example("thane identity token -operator-key=operator.key -role=voter db-1 > db-1.token")
}

fn token(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [names] = parsed.args() else {
        return Err(Failure::Usage(
            "Specify exactly one name, or one prefix in quotes, such as 'web-*'.",
        ));
    };
    if parsed[ROLE].is_empty() {
        return Err(Failure::Usage(
            "This command requires -role: member, locks or voter.",
        ));
    }
    let failed = |error: Error| Failure::new(format!("Error creating the token: {error}"));
    let grant = Grant::new(names, parsed[ROLE].parse().map_err(failed)?).map_err(failed)?;
    let grant = grant.short_lived(parsed[SHORT_LIVED]);
    let token = read_key(parsed)?
        .join_token(&grant, SystemTime::now())
        .map_err(failed)?;
    token
        .to_secret_text()
        .lines()
        .try_for_each(|line| output.line(line))?;
    let id = format_key(&token.id());
    let role = grant.role();
    complain(&for_terminal(&format!(
        "Created token {id} for '{names}' with the role {role}.\n"
    )));
    Ok(())
}

fn short_lived_flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "identity short-lived [flags] ID",
        "Let agents forget the absent members of a join token",
        "Declares that the machines of a join token are discarded after use, as in an autoscaling \
         group. Agents forget\n\
         such a member after a day's absence. It can still return, unless the token has been \
         closed by then.",
    ))
    .flag(OFF, "Remember the token's members again from now on.")
    .example("thane identity short-lived -operator-key=operator.key ID")
}

fn short_lived(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let token = close::token_argument(parsed)?;
    let is_on = !parsed[OFF];
    let change = SignedChange::begin_identities(parsed, "changing the token")?;
    change.ensure_key_is_deployed(parsed, None)?;
    let signed = change.key.set_short_lived(&change.known, &token, is_on);
    change.submit(signed.map(|record| vec![record]))?;
    let now = if is_on { "now" } else { "no longer" };
    Ok(output.line(&format!(
        "The members of token {} are {now} short-lived.",
        format_key(&token)
    ))?)
}

fn list_flags() -> FlagSet {
    with_cells(with_format(with_connection(FlagSet::new(
        "identity list [flags]",
        "List the members' identities, join tokens and revocations",
        "Lists the role, key and join token of each member, the tokens that have been used or \
         closed, and the revoked\n\
         members. The table of members abbreviates keys and tokens; -format=json does not.",
    ))))
    .example("thane identity list")
}

fn list(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let list = call(parsed, "listing identities", &ListIdentities::default())?;
    if format == Format::Json {
        return output.json(&IdentityDocument::of(&list));
    }
    if list.is_stale {
        warn("the agent is cut off from other members, and may be missing changes");
    }
    let IdentityList {
        members,
        tokens,
        revoked,
        ..
    } = &list;
    let members = members.iter().map(|member| {
        let [key, token] = [&member.key, &member.token]
            .map(|digits| digits.get(..SHORT_DIGITS).unwrap_or_default());
        [
            &*member.name,
            &member.status,
            &member.identity,
            &member.role,
            key,
            token,
        ]
    });
    table(
        output,
        ["member", "status", "identity", "role", "key", "token"],
        members,
    )?;
    if !tokens.is_empty() {
        let tokens = tokens.iter().map(|token| {
            [
                &*token.id,
                &token.names,
                &token.role,
                if token.is_closed { "closed" } else { "open" },
            ]
        });
        output.line("")?;
        table(output, ["token", "names", "role", "status"], tokens)?;
    }
    if !revoked.is_empty() {
        output.line("")?;
        table(
            output,
            ["revoked member", "key"],
            revoked.iter().map(|member| [&*member.name, &member.key]),
        )?;
    }
    Ok(())
}

fn table<'a, const COLUMNS: usize>(
    output: &mut Output,
    head: [&'a str; COLUMNS],
    rows: impl Iterator<Item = [&'a str; COLUMNS]>,
) -> CommandResult {
    let rows: Vec<_> = [head]
        .into_iter()
        .chain(rows)
        .map(|row| row.map(|text| if text.is_empty() { "-" } else { text }.to_owned()))
        .collect();
    // The last column wraps, so that an ID in the first can always be copied.
    Ok(output.plain_table(&rows, COLUMNS - 1)?)
}
