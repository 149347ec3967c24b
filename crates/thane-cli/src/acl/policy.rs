//! `thane acl policy`.

use std::time::SystemTime;

use thane::access::{Rules, Snapshot, Token};
use thane_api::policy_file::{self, PolicyFile};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use crate::connection::connect;
use crate::operator::checkpoint::sign_if_due;
use crate::signed_change::{SignedChange, fetch, read_text, refuse, warn, with_operator_key};

thane_term::flags! {
    FORCE: bool = "force",
}

pub(super) fn flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "acl policy set|show|delete [flags] NAME [FILE|-]",
        "Set, show or delete a policy",
        "'set' creates or replaces the policy NAME from a Consul policy file, in HCL or JSON. The \
         change applies to all of\n\
         its tokens. 'show' prints a policy's rules as HCL, and needs no operator key. 'delete' \
         removes a policy; its\n\
         tokens keep what their other policies grant. The policies admin, dashboard and discovery \
         are built in.",
    ))
    .flag(
        FORCE,
        "Delete or empty the policy even if tokens gain access because its restrictions end.",
    )
    .example("thane acl policy set -operator-key=operator.key vault vault.hcl")
    .example("thane acl policy show dashboard")
    .example("thane acl policy delete -operator-key=operator.key vault")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let words: Vec<_> = parsed.args().iter().map(String::as_str).collect();
    match words[..] {
        ["set", name, file] => set(parsed, name, file, output),
        ["show", name] => show(parsed, name, output),
        ["delete", name] => delete(parsed, name, output),
        _ => Err(Failure::Usage(
            "Specify 'set NAME FILE', 'show NAME' or 'delete NAME'.",
        )),
    }
}

fn set(parsed: &Parsed, name: &str, file: &str, output: &mut Output) -> CommandResult {
    let PolicyFile {
        rules, warnings, ..
    } = policy_file::parse(file, &read_text(file)?)
        .map_err(|errors| Failure::new(errors.join("\n")))?;
    for warning in &warnings {
        warn(warning);
    }
    let mut change = SignedChange::begin_edit(parsed, "setting the policy")?;
    let done = if change.known.policy(name).is_some() {
        "Updated"
    } else {
        "Created"
    };
    let signed = change
        .key
        .set_policy(&change.known, name, &rules, SystemTime::now());
    if signed.is_ok() {
        if rules.iter().len() == 0 {
            let cause = format!("'{file}' has no rules, and emptying '{name}'");
            let users = users(parsed, &change.known, name)?;
            refuse_gains(parsed, &change.known, &users, name, &cause)?;
            warn(&format!(
                "'{file}' has no rules, so the policy grants nothing"
            ));
        }
        sign_if_due(&mut change);
    }
    change.submit(signed.map(|record| vec![record]))?;
    Ok(output.line(&format!("{done} policy '{name}'."))?)
}

fn show(parsed: &Parsed, name: &str, output: &mut Output) -> CommandResult {
    let known = fetch(&mut connect(parsed)?, "reading the policy")?;
    let rules = known.policy(name).ok_or_else(|| {
        Failure::with_hint(
            format!("There is no policy named '{name}'."),
            "'thane acl list' lists the names.",
        )
    })?;
    Ok(output.line(policy_file::render(rules).trim_end())?)
}

fn delete(parsed: &Parsed, name: &str, output: &mut Output) -> CommandResult {
    let change = SignedChange::begin_edit(parsed, "deleting the policy")?;
    let users = users(parsed, &change.known, name)?;
    let signed = change
        .key
        .delete_policy(&change.known, name, SystemTime::now());
    if signed.is_ok() {
        let cause = format!("deleting '{name}'");
        refuse_gains(parsed, &change.known, &users, name, &cause)?;
    }
    let users = users.len();
    change.submit(signed.map(|record| vec![record]))?;
    if users > 0 {
        warn(&format!(
            "{users} of the tokens used this policy; its rules, including any that deny, no longer \
             apply to them"
        ));
    }
    Ok(output.line(&format!("Deleted policy '{name}'."))?)
}

/// Returns the valid tokens that have a policy.
fn users<'a>(parsed: &Parsed, known: &'a Snapshot, name: &str) -> Result<Vec<&'a Token>, Failure> {
    // Either clock may be ahead, so a token counts as expired only if both agree.
    let agent_time = super::token_clock(parsed)?;
    let now = agent_time.min(SystemTime::now());
    let tokens = known.tokens().map(AsRef::as_ref);
    let valid = tokens.filter(|token: &&Token| !token.is_expired(now));
    let has_policy = |token: &&Token| token.policies.iter().any(|policy| policy == name);
    Ok(valid.filter(has_policy).collect())
}

/// Refuses to take a policy's rules away if one of its `users` would gain access.
fn refuse_gains(
    parsed: &Parsed,
    known: &Snapshot,
    users: &[&Token],
    name: &str,
    cause: &str,
) -> CommandResult {
    let gains = users.iter().filter_map(|token| gain(known, token, name));
    let mut gains: Vec<_> = gains.collect();
    if gains.is_empty() || parsed[FORCE] {
        return Ok(());
    }
    gains.sort_unstable();
    refuse(
        &format!("{cause} gives tokens more access: {}", gains.join("; ")),
        "Revoke these tokens or narrow their other policies first. If they should have that \
         access, add -force.",
    )
}

/// Describes the restrictions that would end for a token if one of its policies were deleted.
fn gain(known: &Snapshot, token: &Token, deleted: &str) -> Option<String> {
    let merged = |skipped: Option<&str>| -> Rules {
        let names = token
            .policies
            .iter()
            .filter(|name| Some(name.as_str()) != skipped);
        names
            .filter_map(|name| known.policy(name))
            .flat_map(|rules| rules.iter().cloned())
            .collect()
    };
    let lifted: Rules = merged(None)
        .lifted_by(&merged(Some(deleted)))
        .cloned()
        .collect();
    let rules = policy_file::render(&lifted)
        .lines()
        .collect::<Vec<_>>()
        .join(", ");
    (!rules.is_empty()).then(|| format!("'{}' would no longer be limited by {rules}", token.name))
}
