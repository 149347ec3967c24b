//! `thane keys`.

use std::io::{IsTerminal as _, stdout};

use thane::{Error, ErrorCode, MemberFilter};
use thane_api::client::{Client, KeyAction, RpcError};
use thane_api::documents::keyring::KeyringReport;
use thane_term::format::{some_of, table};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, complain};
use thane_term::terminal::Style;
use thane_wire::rpc::{CheckKeyChange, KeyReply, ListCells, MemberStatus, Request, ResponseBody};

use super::connection::{connect, with_connection};
use super::encoding::{Format, with_format};
use super::progress::Progress;
use super::remedy::remedy;

thane_term::flags! {
    INSTALL_FLAG: str = "install",
    USE_FLAG: str = "use",
    REMOVE_FLAG: str = "remove",
    LIST_FLAG: bool = "list",
    FORCE: bool = "force",
}

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "keys [flags]",
        "Manage the encryption keys of all members",
        "Manages the encryption keys of all members. To rotate the key, install the new key, use \
         it, and then remove the old key. Wait for each step to succeed on all members before you \
         start the next.\n\
         \n\
         To avoid cutting members off, -use rejects a key that a live member does not have, and \
         -remove rejects a key that a live member still encrypts with. On a terminal, both are \
         also rejected while members are down. A script gets a warning instead.",
    )))
    .flag(
        INSTALL_FLAG,
        "Add this base64 key to the keyring, without encrypting with it yet.",
    )
    .flag(
        USE_FLAG,
        "Encrypt with this key, which must be installed on all members.",
    )
    .flag(REMOVE_FLAG, "Remove this key, which must not be in use.")
    .flag(LIST_FLAG, "List the keys, and how many members have each.")
    .flag(
        FORCE,
        "Use or remove the key even if members have failed or recently left, which may lock them \
         out.",
    )
    .example("thane keys -install \"$(thane keygen | tee new.key)\"")
    .example("thane keys -use \"$(cat new.key)\"")
    .example("thane keys -list")
}

/// The messages for one action. (Serf: `command/keys.go`.)
struct Words {
    begin: &'static str,
    success: &'static str,
    failure: &'static str,
    /// The consequence for failed members, which miss the change. Empty if there is none.
    absent: &'static str,
}

const LIST: Words = Words {
    begin: "==> Asking all members for installed keys...",
    success: "==> Keys gathered, listing cluster keys...",
    failure: "Failed to gather member keys",
    absent: "",
};
const INSTALL: Words = Words {
    begin: "==> Installing key on all members...",
    success: "==> Successfully installed key!",
    failure: "Error installing key",
    absent: "Once this key is in use, they cannot rejoin without it",
};
const USE: Words = Words {
    begin: "==> Changing primary key on all members...",
    success: "==> Successfully changed primary key!",
    failure: "Error changing primary key",
    absent: "They cannot rejoin without this key",
};
const REMOVE: Words = Words {
    begin: "==> Removing key on all members...",
    success: "==> Successfully removed key!",
    failure: "Error removing key",
    absent: "They cannot rejoin if this is their only key",
};

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let mut actions = Vec::new();
    for (flag, action) in [
        (INSTALL_FLAG, KeyAction::Install as fn(_) -> _),
        (USE_FLAG, KeyAction::Use),
        (REMOVE_FLAG, KeyAction::Remove),
    ] {
        actions.extend(parsed.non_empty(flag).map(action));
    }
    if parsed[LIST_FLAG] {
        actions.push(KeyAction::List);
    }
    let action = match actions[..] {
        [action] => action,
        [] => return Err(Failure::NothingToDo),
        _ => {
            return Err(Failure::with_hint(
                "Only one of -install, -use, -remove, or -list allowed",
                "Run it once for each step: install, then use, then remove.",
            ));
        }
    };
    let format = Format::of(parsed)?;
    let mut client = connect(parsed)?;
    let words = match action {
        KeyAction::List => LIST,
        KeyAction::Install(_) => INSTALL,
        KeyAction::Use(_) => USE,
        KeyAction::Remove(_) => REMOVE,
    };
    if format == Format::Text {
        output.line(words.begin)?;
    }
    let progress = Progress::start("waiting for all members to respond");
    // Serf's scripts expect these changes to succeed while members are down.
    let is_careful = stdout().is_terminal() && !parsed[FORCE];
    let result = match action {
        KeyAction::Use(_) | KeyAction::Remove(_) if is_careful && client.is_thane() => {
            let checked = client.call(&CheckKeyChange);
            checked.and_then(|()| perform(&mut client, action))
        }
        _ => perform(&mut client, action),
    };
    let absent = if matches!(result, Ok((_, None))) {
        absent_members(&mut client, &words)
    } else {
        Vec::new()
    };
    drop(progress);
    match format {
        Format::Text => print_result(&result, &words, output)?,
        Format::Json => document(&result, &words, &absent, output)?,
    }
    // The agent also names the members that have left recently.
    let mut missed = absent;
    if let (KeyAction::Use(_) | KeyAction::Remove(_), Ok((reply, None))) = (action, result) {
        missed.extend(reply.messages.into_keys());
        missed.sort();
        missed.dedup();
    }
    if !missed.is_empty() {
        complain(&absent_note(&missed, &words));
    }
    Ok(())
}

/// The members' responses, and the error if there was one.
type Reported = Result<(KeyReply, Option<Rejection>), RpcError>;

/// Why the request did not succeed on every member, and what to do about it.
struct Rejection {
    reason: String,
    hint: &'static str,
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self {
            reason: error.to_string(),
            hint: hint(&RpcError::Agent(error)),
        }
    }
}

const WOULD_LOCK_OUT: &str = "Install the key on all members first. 'thane keys -list' shows how many have it, and 'thane \
     reachability' shows which ones respond.";
const WOULD_DEAFEN: &str = "Install and use a different key on all members first. 'thane keys -list' shows how many have \
     each key, and 'thane reachability' shows which members respond.";

/// Maximum number of failed members named in one note.
const ABSENT_SHOWN: usize = 8;

/// Returns the failed members that may come back, and that missed the change. This is best effort:
/// errors are ignored, and the time is limited.
fn absent_members(client: &mut Client, words: &Words) -> Vec<String> {
    if words.absent.is_empty() {
        return Vec::new();
    }
    let failed = MemberFilter {
        status: MemberStatus::Failed.into(),
        ..MemberFilter::default()
    };
    let mut names: Vec<String> = client
        .members_filtered(&failed)
        .unwrap_or_default()
        .into_iter()
        .map(|member| member.name)
        .collect();
    names.sort();
    // Check for a cell first, because Serf's agent closes the connection on an unknown command.
    if client.stats().is_ok_and(|stats| {
        stats
            .get("agent")
            .is_some_and(|section| section.contains_key("cell"))
    }) {
        let silent = client
            .call(&ListCells { pings: true })
            .into_iter()
            .flatten()
            .filter(|cell| cell.status == "silent");
        return silent
            .map(|cell| format!("cell {}", cell.name))
            .chain(failed_in_all_cells(client))
            .collect();
    }
    names
}

/// Returns the failed members of all cells as `CELL/MEMBER`.
fn failed_in_all_cells(client: &mut Client) -> Vec<String> {
    let request = Request::MembersFiltered {
        tags: None,
        status: MemberStatus::Failed.into(),
        name: String::new(),
    };
    let mut names = Vec::new();
    _ = client.ask_cells(&request, |cell, answer| {
        if let Ok(Some(ResponseBody::Members(members))) = answer.map(|it| it.response.body) {
            names.extend(
                members
                    .iter()
                    .map(|member| format!("{cell}/{}", member.name)),
            );
        }
    });
    names.sort();
    names
}

fn absent_note(absent: &[String], words: &Words) -> String {
    let shown = some_of(absent, ABSENT_SHOWN);
    format!(
        "Skipped failed members: {shown}. {}: before you start those agents, put the cluster's \
         primary key first in their keyring files.\n",
        words.absent
    )
}

fn perform(client: &mut Client, action: KeyAction<'_>) -> Reported {
    type Check = fn(&KeyReply, &str) -> Option<String>;
    let check: Option<(Check, _)> = match action {
        // Thane agents perform these checks themselves, and name the affected members.
        _ if client.is_thane() => None,
        KeyAction::Use(_) => Some((would_lock_out, WOULD_LOCK_OUT)),
        KeyAction::Remove(_) => Some((would_deafen, WOULD_DEAFEN)),
        KeyAction::Install(_) | KeyAction::List => None,
    };
    if let (Some((check, hint)), KeyAction::Use(key) | KeyAction::Remove(key)) = (check, &action) {
        let (report, _error) = client.keys(KeyAction::List)?;
        // Serf's agents ignore line breaks in keys, so their lists contain none.
        let key: String = key.chars().filter(|c| !matches!(c, '\r' | '\n')).collect();
        if let Some(reason) = check(&report, &key) {
            return Ok((KeyReply::default(), Some(Rejection { reason, hint })));
        }
    }
    match client.keys(action)? {
        (_, Some(error)) if error.code() == Some(ErrorCode::MembersAbsent) => {
            Err(RpcError::Agent(error))
        }
        (report, error) => Ok((report, error.map(Rejection::from))),
    }
}

/// Returns the reason why the key must not be removed, if any: some live members did not respond,
/// or no other key is installed on all of them. Such members may be encrypting with this key, or
/// with one that others cannot decrypt. Serf's key lists do not show primary keys, so we cannot
/// detect a member that uses this key even though all members have another.
fn would_deafen(report: &KeyReply, key: &str) -> Option<String> {
    let KeyReply {
        nodes, responses, ..
    } = *report;
    if responses < nodes {
        let silent = nodes - responses;
        return Some(format!(
            "{silent} of {nodes} live members did not respond and may still encrypt with the key; \
             nothing was changed"
        ));
    }
    let keys = report.keys.as_ref()?;
    // Removing an unknown key is harmless, and the members report it themselves.
    let is_there = keys.get(key).is_some_and(|count| *count > 0);
    let has_successor = keys
        .iter()
        .any(|(other, count)| other != key && *count >= nodes);
    (is_there && !has_successor).then(|| {
        format!(
            "no other key is known to be on all {nodes} live members, so some may still encrypt \
             with this key; nothing was changed"
        )
    })
}

/// Returns the reason why the key must not become the primary key, if any: some live members do not
/// have it, or did not respond. Serf's agents would make the change anyway, and cut those members
/// off. If all members responded and none has the key, the request is harmless because they reject
/// it.
fn would_lock_out(report: &KeyReply, key: &str) -> Option<String> {
    let KeyReply {
        nodes, responses, ..
    } = *report;
    let having = report
        .keys
        .as_ref()
        .and_then(|keys| keys.get(key))
        .copied()
        .unwrap_or(0);
    if having >= nodes || (having == 0 && responses >= nodes) {
        return None;
    }
    let silent = match nodes.saturating_sub(responses) {
        0 => String::new(),
        silent => format!(", {silent} did not respond"),
    };
    Some(format!(
        "{having} of {nodes} live members are known to have the key{silent}; nothing was changed"
    ))
}

fn print_result(result: &Reported, words: &Words, output: &mut Output) -> CommandResult {
    let (reason, hint) = match result {
        Ok((report, None)) => {
            output.line(words.success)?;
            if let Some(keys) = &report.keys {
                let total = report.nodes;
                let rows: Vec<_> = keys
                    .iter()
                    .map(|(key, count)| [key.clone(), format!("[{count}/{total}]")])
                    .collect();
                output.line(&format!("\n{}", table(&rows)))?;
            }
            return Ok(());
        }
        Ok((report, Some(rejection))) => {
            if !report.messages.is_empty() {
                let rows: Vec<_> = report
                    .messages
                    .iter()
                    .map(|(name, message)| ["failed: ".to_owned(), name.clone(), message.clone()])
                    .collect();
                output.table(&rows, 2, |column, _cell| {
                    (column == 0).then_some(Style::Bad)
                })?;
            }
            (rejection.reason.clone(), rejection.hint)
        }
        Err(error) => (error.to_string(), hint(error)),
    };
    output.line("")?;
    Err(Failure::with_hint(
        format!("{}: {reason}", words.failure),
        hint,
    ))
}

fn hint(error: &RpcError) -> &'static str {
    remedy(error).1.unwrap_or(match error {
        RpcError::Agent(error) if error.kind() == thane::ErrorKind::Disabled => {
            "This agent has no gossip key to manage."
        }
        RpcError::Agent(_) => "Fix the errors that the members reported, then repeat this step.",
        _ => "Check the agent's log.",
    })
}

fn document(
    result: &Reported,
    words: &Words,
    absent: &[String],
    output: &mut Output,
) -> CommandResult {
    let (report, rejection) = result
        .as_ref()
        .map_err(|error| Failure::with_hint(format!("{}: {error}", words.failure), hint(error)))?;
    let reason = rejection
        .as_ref()
        .map(|rejection| rejection.reason.as_str());
    output.json(&KeyringReport::of(report, absent, reason))?;
    rejection.as_ref().map_or(Ok(()), |rejection| {
        Err(Failure::Aside(rejection.hint.to_owned()))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Checks a cluster of three members, of which `having` have the key `k`.
    fn refusal(having: u64, responses: u64) -> Option<String> {
        let keys = Some(BTreeMap::from([
            ("k".to_owned(), having),
            ("other".to_owned(), responses),
        ]));
        would_lock_out(
            &KeyReply {
                keys,
                nodes: 3,
                responses,
                ..KeyReply::default()
            },
            "k",
        )
    }

    #[test]
    fn a_key_without_a_successor_everywhere_is_not_removed() {
        let refusal = |k: u64, other: u64, responses: u64| {
            let keys = Some(BTreeMap::from([
                ("k".to_owned(), k),
                ("other".to_owned(), other),
            ]));
            would_deafen(
                &KeyReply {
                    keys,
                    nodes: 3,
                    responses,
                    ..KeyReply::default()
                },
                "k",
            )
        };
        assert_eq!(refusal(3, 3, 3), None);
        assert_eq!(refusal(1, 3, 3), None);
        assert_eq!(
            refusal(0, 2, 3),
            None,
            "the members reject the request themselves"
        );
        let words = |text: Option<String>| text.expect("a refusal");
        assert!(
            words(refusal(3, 2, 3))
                .starts_with("no other key is known to be on all 3 live members, ")
        );
        assert!(
            words(refusal(3, 0, 3))
                .starts_with("no other key is known to be on all 3 live members, ")
        );
        assert!(words(refusal(2, 2, 2)).starts_with("1 of 3 live members did not respond "));
    }

    #[test]
    fn a_key_is_not_used_if_a_live_member_is_missing_it_or_silent() {
        assert_eq!(refusal(3, 3), None);
        assert_eq!(
            refusal(0, 3),
            None,
            "the members reject the request themselves"
        );
        let words = |text: Option<String>| text.expect("a refusal");
        assert!(
            words(refusal(2, 3)).starts_with("2 of 3 live members are known to have the key; ")
        );
        for having in 0..3 {
            let start = format!(
                "{having} of 3 live members are known to have the key, 1 did not respond; "
            );
            assert!(words(refusal(having, 2)).starts_with(&start));
        }
    }
}
