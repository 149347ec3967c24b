//! `thane acl`: policies and tokens.

mod policy;
mod token;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use thane_api::documents::operator::{AclDocument, TokenEntry};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::ReadTokenClock;

use super::Command;
use super::connection::{call, connect, with_connection};
use super::encoding::{Format, with_format};
use super::signed_change::fetch;

/// The subcommands, sorted by name.
pub const COMMANDS: &[Command] = &[
    Command::new(list_flags, list),
    Command::new(policy::flags, policy::run),
    Command::new(token::flags, token::run),
];

pub fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "acl [flags] COMMAND",
        "Manage access policies and tokens",
        "A policy is a set of rules in Consul's rule language, and a token grants a client the \
         rules of its policies.\n\
         Changes are signed with an operator key, and reach every agent that lists it in \
         operator_public_keys.",
    ))
    .example("thane acl policy set -operator-key=operator.key vault vault.hcl")
    .example("thane acl token create -operator-key=operator.key -policy=vault vault-1")
}

fn list_flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "acl list [flags]",
        "List policies and tokens",
        "Lists the policies and tokens that the agent has. Secrets are stored nowhere, so they are \
         never shown.",
    )))
    .example("thane acl list")
}

fn list(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let known = fetch(&mut connect(parsed)?, "listing policies and tokens")?;
    let now = token_clock(parsed)?;
    let document = AclDocument::of(&known, now);
    if format == Format::Json {
        return output.json(&document);
    }
    let policies = document.policies.iter().map(|policy| {
        let origin = if policy.built_in {
            "built in"
        } else {
            "operator"
        };
        [
            policy.name.to_owned(),
            policy.rules.len().to_string(),
            origin.to_owned(),
        ]
    });
    let rows: Vec<_> = [["policy", "rules", "origin"].map(str::to_owned)]
        .into_iter()
        .chain(policies)
        .collect();
    output.plain_table(&rows, 0)?;
    output.line("")?;
    if document.tokens.is_empty() {
        return Ok(output.line("There are no tokens.")?);
    }
    let head = ["token", "status", "policies", "expires", "accessor ID"].map(str::to_owned);
    let rows: Vec<_> = [head]
        .into_iter()
        .chain(document.tokens.iter().map(token_row))
        .collect();
    Ok(output.plain_table(&rows, 2)?)
}

/// Returns the time by which the agent expires tokens.
fn token_clock(parsed: &Parsed) -> Result<SystemTime, Failure> {
    let ms = call(parsed, "reading the agent's clock", &ReadTokenClock)?;
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(ms));
    time.ok_or_else(|| Failure::new(format!("The agent reports an invalid time: {ms} ms.")))
}

fn token_row(token: &TokenEntry<'_>) -> [String; 5] {
    let policies = if token.policies.is_empty() {
        "-".to_owned()
    } else {
        token.policies.join(",")
    };
    let expires = token.expires.clone().unwrap_or_else(|| "-".to_owned());
    [
        token.name.to_owned(),
        token.status.to_owned(),
        policies,
        expires,
        token.accessor_id.clone(),
    ]
}
