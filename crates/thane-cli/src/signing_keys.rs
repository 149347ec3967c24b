//! `thane topics keys` and related commands, which manage the members' signing keys.

use thane::ErrorKind;
use thane_api::client::RpcError;
use thane_api::documents::topics::{MemberKeyEntry, key_made_at};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, advise};
use thane_wire::rpc::{DistrustMemberKey, MemberKey, MemberKeys, RenewMemberKey, TrustMemberKey};

use super::connection::{call, call_on, connect, connect_to_diagnose, failed, with_connection};
use super::encoding::{Format, with_format};

const ONLY_THIS_AGENT: &str =
    "this changed only one agent. Run the same command on every other member.";

pub(super) fn keys_flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "topics keys [flags]",
        "List the members' signing keys",
        "Lists the keys that members use to sign messages in topics with token=ed25519, and \
         whether this agent trusts them. An agent trusts the first key that it sees for a member, \
         and any later key that is signed by the previous key.",
    )))
}

pub(super) fn keys(parsed: &Parsed, output: &mut Output) -> CommandResult {
    show(
        parsed,
        output,
        &call_on(
            connect_to_diagnose(parsed)?,
            "listing signing keys",
            &MemberKeys,
        )?,
    )
}

pub(super) fn trust_flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "topics trust [flags] MEMBER [KEY]",
        "Trust a member's new signing key",
        "Makes this agent trust a member's signing key: the given key, or by default the newest. \
         Use it when a member has been reinstalled and has lost its key. Trust is local to each \
         agent, so run this command on all of them.",
    )))
    .mixed()
    .example("thane topics trust web-1")
}

pub(super) fn trust(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let (member, key) = match parsed.args() {
        [member] => (member.clone(), String::new()),
        [member, key] => (member.clone(), key.clone()),
        _ => {
            return Err(Failure::Usage(
                "Expected a member name and an optional key.",
            ));
        }
    };
    let keys = connect(parsed)?.call(&TrustMemberKey { member, key });
    let keys = keys.map_err(|error| match &error {
        RpcError::Agent(cause) if cause.kind() == ErrorKind::Conflict => Failure::with_hint(
            format!("Error trusting a key: {error}"),
            "Nothing was changed: the agent either trusts the new key, or has not received it yet. \
             To succeed in both cases, also pass the key that 'thane topics keys' shows on that \
             member.",
        ),
        _ => failed("trusting a key", &error),
    })?;
    show(parsed, output, &keys)?;
    advise(ONLY_THIS_AGENT);
    Ok(())
}

pub(super) fn distrust_flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "topics distrust [flags] MEMBER KEY",
        "Stop trusting a member's signing key",
        "Makes this agent stop trusting a member's signing key, for example because it may have \
         been stolen. Trust is local to each agent, so run this command on all of them.",
    )))
    .mixed()
}

pub(super) fn distrust(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [member, key] = parsed.args() else {
        return Err(Failure::Usage("Expected a member name and a key."));
    };
    let asked = DistrustMemberKey {
        member: member.clone(),
        key: key.clone(),
    };
    show(parsed, output, &call(parsed, "distrusting a key", &asked)?)?;
    advise(ONLY_THIS_AGENT);
    Ok(())
}

pub(super) fn renew_flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "topics renew-key [flags]",
        "Generate a new signing key for this agent",
        "Generates a new signing key for this agent. The new key is signed with the current key, \
         so other members trust it immediately.",
    )))
}

pub(super) fn renew(parsed: &Parsed, output: &mut Output) -> CommandResult {
    show(
        parsed,
        output,
        &call(parsed, "renewing the key", &RenewMemberKey)?,
    )
}

fn show(parsed: &Parsed, output: &mut Output, keys: &[MemberKey]) -> CommandResult {
    if Format::of(parsed)? == Format::Json {
        let entries: Vec<_> = keys.iter().map(MemberKeyEntry::of).collect();
        return output.json(&entries);
    }
    let rows: Vec<_> = keys
        .iter()
        .map(|member_key| {
            let made = key_made_at(member_key).map_or_else(String::new, |at| format!("made {at}"));
            [
                member_key.member.clone(),
                member_key.key.clone(),
                member_key.trust.clone(),
                made,
            ]
        })
        .collect();
    Ok(output.plain_table(&rows, 2)?)
}
