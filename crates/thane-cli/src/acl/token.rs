//! `thane acl token`.

use std::time::SystemTime;

use thane::Error;
use thane::access::{NewToken, Record, UNKNOWN_TOKEN};
use thane_api::client::{Client, ConnectError};
use thane_term::goflags::{FlagSet, GoDuration, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use crate::connection::{RPC_ADDR, token};
use crate::init_directory::InitDirectory;
use crate::operator::checkpoint::sign_if_due;
use crate::signed_change::{SignedChange, read_text, refuse, warn, with_operator_key};

thane_term::flags! {
    POLICY: [String] = "policy",
    TTL: GoDuration = "ttl",
    SECRET_FILE: str = "secret-file",
    FORCE: bool = "force",
}

/// The name of the built-in policy with all permissions, and of the token that `thane init`
/// creates.
const ADMIN: &str = "admin";

type Signed = Result<Vec<Record>, Error>;

pub(super) fn flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "acl token create|rotate|revoke [flags] NAME",
        "Create, rotate or revoke a token",
        "'create' makes the token NAME and prints its secret, which cannot be shown again. Clients \
         present it wherever\n\
         they would present rpc_auth. To change a token's policies or TTL, create it again with \
         its -secret-file.\n\
         'revoke' ends the token NAME permanently. Its name can be used again, but never reuse its \
         secret.\n\
         'rotate' revokes the token NAME, and prints the secret of a new one with the same name, \
         policies and TTL.\n\
         \n\
         'create' and 'rotate' need only the operator key, so 'rotate admin' also replaces a lost \
         or expired token. If the\n\
         key is in a directory from 'thane init', these commands update that directory.",
    ))
    .flag(POLICY, "Name of a policy for the new token.")
    .flag(
        TTL,
        "How long the new token is valid. By default it never expires.",
    )
    .flag(
        SECRET_FILE,
        "File with an existing secret of at least 32 characters to keep, or - for standard input.",
    )
    .flag(
        FORCE,
        "Create the token even if only some of its policies exist.",
    )
    .example("thane acl token create -operator-key=operator.key -policy=vault vault-1")
    .example("thane acl token create -operator-key=operator.key -policy=admin -ttl=8h alice")
    .example("thane acl token rotate -operator-key=prod/operator.key admin")
    .example("thane acl token revoke -operator-key=operator.key vault-1")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let words: Vec<_> = parsed.args().iter().map(String::as_str).collect();
    match words[..] {
        ["create", name] => create(parsed, name, output),
        ["rotate", _] if parsed.is_set(SECRET_FILE) => {
            Err(Failure::Usage("-secret-file applies only to 'create'."))
        }
        ["rotate", name] => rotate(parsed, name, output),
        ["revoke", _] if parsed.first_set(&[&POLICY, &TTL, &SECRET_FILE]).is_some() => Err(
            Failure::Usage("-policy, -ttl and -secret-file apply only to 'create'."),
        ),
        ["revoke", name] => revoke(parsed, name, output),
        _ => Err(Failure::Usage(
            "Specify 'create NAME', 'rotate NAME' or 'revoke NAME'.",
        )),
    }
}

fn new_token(parsed: &Parsed, name: &str) -> Result<NewToken, Failure> {
    let policies = parsed.comma_separated(POLICY);
    let mut token = NewToken::generate(name, policies)
        .map_err(|error| Failure::new(format!("Error creating the token: {error}")))?;
    if let Some(file) = parsed.given(SECRET_FILE) {
        read_text(file)?.trim().clone_into(&mut token.secret);
    }
    // A negative TTL becomes zero, which is rejected.
    token.ttl = parsed
        .given(TTL)
        .map(|ttl| ttl.to_std().unwrap_or_default());
    Ok(token)
}

/// A misspelled policy may be the one that denies what the others grant.
fn ensure_policies_exist(parsed: &Parsed, change: &SignedChange) -> CommandResult {
    let policies = parsed.comma_separated(POLICY);
    let (known, missing): (Vec<_>, Vec<_>) =
        policies.partition(|name| change.known.policy(name).is_some());
    if known.is_empty() || missing.is_empty() || parsed[FORCE] {
        return Ok(());
    }
    refuse(
        &format!("there is no policy named '{}'", missing.join("' or '")),
        "Check the name with 'thane acl list', or set the policy first. To create the token \
         without its rules, add -force.",
    )
}

fn create(parsed: &Parsed, name: &str, output: &mut Output) -> CommandResult {
    let token = new_token(parsed, name)?;
    let directory = InitDirectory::open(parsed)?;
    let mut change = SignedChange::begin_with_any_token(parsed, "creating the token")?;
    ensure_policies_exist(parsed, &change)?;
    let signed = change
        .key
        .create_token(&change.known, &token, SystemTime::now());
    if signed.is_ok() {
        sign_if_due(&mut change);
    }
    let signed = signed.map(|record| vec![record]);
    change.submit_part(signed.clone())?;
    let updated = update_directory(directory, &change, signed);
    report(parsed, &change, &token, output).and(updated)
}

fn rotate(parsed: &Parsed, name: &str, output: &mut Output) -> CommandResult {
    let mut token = new_token(parsed, name)?;
    // A concurrent rotation must see this one's token.
    let mut directory = InitDirectory::open(parsed)?;
    let mut change = SignedChange::begin_with_any_token(parsed, "rotating the token")?;
    ensure_policies_exist(parsed, &change)?;
    let known = &change.known;
    let now = SystemTime::now();
    let (policies, ttl) = match known
        .tokens()
        .filter(|it| it.name == name)
        .max_by_key(|it| it.signed)
    {
        Some(old) => (
            old.policies.clone(),
            old.expires
                .and_then(|end| end.duration_since(old.signed).ok()),
        ),
        None if name == ADMIN => (vec![ADMIN.to_owned()], None),
        None => {
            let problem = format!("There is no token named '{name}'.");
            return Err(Failure::with_hint(
                problem,
                "'thane acl list' shows the tokens.",
            ));
        }
    };
    token.ttl = token.ttl.or(ttl);
    if !parsed.is_set(POLICY) {
        token.policies = policies;
    }
    let with_env = directory.as_mut().filter(|directory| {
        let current = directory
            .admin_token()
            .and_then(|id| known.tokens().find(|it| it.id == id));
        current.is_some_and(|it| it.name == name)
            || name == ADMIN && current.is_none_or(|it| it.is_expired(now))
    });
    let signed = change.key.rotate_token(known, &token, now);
    change.submit_part(signed.clone())?;
    let saved = with_env.map_or(Ok(()), |directory| directory.set_admin_token(&token.secret));
    let updated = update_directory(directory, &change, signed);
    report(parsed, &change, &token, output)
        .and(saved)
        .and(updated)
}

fn update_directory(
    directory: Option<InitDirectory>,
    change: &SignedChange,
    submitted: Signed,
) -> CommandResult {
    let Some(mut directory) = directory else {
        return Ok(());
    };
    directory.update_tokens(&[change.known.records(), &submitted.unwrap_or_default()].concat())
}

/// Prints the secret of a token that has been submitted.
fn report(
    parsed: &Parsed,
    change: &SignedChange,
    token: &NewToken,
    output: &mut Output,
) -> CommandResult {
    let name = &token.name;
    if token.ttl.is_some() && is_refused(parsed, &token.secret) {
        return Err(Failure::with_hint(
            format!("The token '{name}' has already expired, according to the agent's clock."),
            "Check -ttl and the clocks of both hosts. Then revoke the token, and create it again.",
        ));
    }
    for policy in token
        .policies
        .iter()
        .filter(|policy| change.known.policy(policy).is_none())
    {
        warn(&format!(
            "there is no policy named '{policy}', so it grants nothing until it is set"
        ));
    }
    if token.policies.is_empty() {
        warn("the token has no -policy, so it grants nothing");
    }
    Ok(output.line(&token.secret)?)
}

/// Whether the agent enforces ACLs and refuses this token. The agent's clock decides whether the
/// token has expired, and may differ from the local clock.
fn is_refused(parsed: &Parsed, secret: &str) -> bool {
    let connected = Client::connect(&parsed[RPC_ADDR], secret);
    matches!(connected, Err(ConnectError::Refused(error)) if error.message() == UNKNOWN_TOKEN)
}

fn revoke(parsed: &Parsed, name: &str, output: &mut Output) -> CommandResult {
    let directory = InitDirectory::open(parsed)?;
    let mut change = SignedChange::begin_edit(parsed, "revoking the token")?;
    let now = SystemTime::now();
    let is_own = change
        .known
        .token(&token(parsed), now)
        .is_some_and(|own| own.name == name);
    let signed = change.key.revoke_token(&change.known, name, now);
    change.submit_part(signed.clone())?;
    let updated = update_directory(directory, &change, signed);
    if is_own {
        warn(
            "you have revoked your own token; 'thane acl token rotate admin' creates one with the \
             operator key",
        );
    }
    output.line(&format!("Revoked token '{name}'."))?;
    updated
}
