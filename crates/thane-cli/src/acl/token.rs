//! `thane acl token`.

use std::sync::Arc;
use std::time::SystemTime;

use thane::access::{NewToken, Token, UNKNOWN_TOKEN};
use thane_api::client::{Client, ConnectError};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{Failure, Output};

use crate::connection::token;
use crate::operator::checkpoint::sign_if_due;
use crate::signed_change::{SignedChange, read_text, warn, with_operator_key};

/// The name of the built-in policy with all permissions, and of the token that `thane init` creates.
const ADMIN: &str = "admin";

pub(super) fn flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "acl token create|revoke [flags] NAME", "Create or revoke a token",
        "'create' makes the token NAME and prints its secret, which cannot be shown again. Clients present it wherever\n\
         they would present rpc_auth. To change a token's policies or TTL, create it again with its -secret-file.\n\
         'revoke' ends the token NAME permanently. Its name can be used again, but never reuse its secret.",
    ))
    .list("policy", "Name of a policy for the new token.")
    .duration("ttl", "How long the new token is valid. By default it never expires.")
    .string("secret-file", "", "File with an existing secret of at least 32 characters to keep, or - for standard input.")
    .example("thane acl token create -operator-key=operator.key -policy=vault vault-1")
    .example("thane acl token create -operator-key=operator.key -policy=admin -ttl=8h alice")
    .example("thane acl token revoke -operator-key=operator.key vault-1")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let words: Vec<_> = parsed.args().iter().map(String::as_str).collect();
    match words[..] {
        ["create", name] => create(parsed, name, output),
        ["revoke", _] if ["policy", "ttl", "secret-file"].iter().any(|flag| parsed.is_set(flag)) => {
            Err(Failure::Usage("-policy, -ttl and -secret-file apply only to 'create'."))
        }
        ["revoke", name] => revoke(parsed, name, output),
        _ => Err(Failure::Usage("Specify 'create NAME' or 'revoke NAME'.")),
    }
}

fn create(parsed: &Parsed, name: &str, output: &mut Output) -> Result<(), Failure> {
    let policies = parsed.list("policy").iter().flat_map(|names| names.split(','));
    let mut token = NewToken::generate(name, policies)
        .map_err(|error| Failure::new(format!("Error creating the token: {error}")))?;
    if parsed.is_set("secret-file") {
        read_text(parsed.string("secret-file"))?.trim().clone_into(&mut token.secret);
    }
    // A negative TTL becomes zero, which is rejected.
    token.ttl = parsed.is_set("ttl").then(|| parsed.duration("ttl").to_std().unwrap_or_default());

    let mut change = SignedChange::begin_edit(parsed, "creating the token")?;
    let missing: Vec<_> =
        token.policies.iter().filter(|policy| change.known.policy(policy).is_none()).collect();
    let signed = change.key.create_token(&change.known, &token, SystemTime::now());
    if signed.is_ok() {
        sign_if_due(parsed, &mut change)?;
    }
    change.submit(signed.map(|record| vec![record]))?;
    if token.ttl.is_some() && is_refused(parsed, &token.secret) {
        return Err(Failure::with_hint(
            format!("The token '{name}' has already expired, according to the agent's clock."),
            "Check -ttl and the clocks of both hosts. Then revoke the token, and create it again.",
        ));
    }
    for policy in missing {
        warn(&format!("there is no policy named '{policy}', so it grants nothing until it is set"));
    }
    if token.policies.is_empty() {
        warn("the token has no -policy, so it grants nothing");
    }
    Ok(output.line(&token.secret)?)
}

/// Whether the agent enforces ACLs and refuses this token. The agent's clock decides whether the token has expired, and
/// may differ from the local clock.
fn is_refused(parsed: &Parsed, secret: &str) -> bool {
    let connected = Client::connect(parsed.string("rpc-addr"), secret);
    matches!(connected, Err(ConnectError::Refused(error)) if error.message() == UNKNOWN_TOKEN)
}

fn revoke(parsed: &Parsed, name: &str, output: &mut Output) -> Result<(), Failure> {
    let change = SignedChange::begin_edit(parsed, "revoking the token")?;
    // In a cluster from `thane init`, no agent has a root token to fall back on.
    let now = SystemTime::now();
    let is_other_admin = |it: &Arc<Token>| {
        it.name != name && !it.is_expired(now) && it.policies.iter().any(|policy| policy == ADMIN)
    };
    let is_own = change.known.token(&token(parsed), now).is_some_and(|own| own.name == name);
    if name == ADMIN && is_own && !change.known.tokens().any(is_other_admin) {
        return Err(Failure::with_hint(
            "Nothing was changed, because you would lock yourself out: no other token has the policy 'admin'.",
            "First create one with 'thane acl token create -policy=admin NAME'.",
        ));
    }
    let signed = change.key.revoke_token(&change.known, name, now);
    change.submit(signed)?;
    Ok(output.line(&format!("Revoked token '{name}'."))?)
}
