//! Maps a failed request to an exit status and a hint.

use thane::{ErrorCode, ErrorKind};
use thane_api::client::RpcError;
use thane_term::exit::Exit;
use thane_term::output::Failure;

/// Builds the failure for a command whose request failed with `error`.
pub(super) fn failure(message: String, error: &RpcError) -> Failure {
    let (exit, hint) = remedy(error);
    Failure::Message {
        message,
        hint: hint.map(str::to_owned),
        exit,
    }
}

/// The exit status for a failed request, and a hint if there is a useful one.
pub(super) fn remedy(error: &RpcError) -> (Exit, Option<&'static str>) {
    let hint = match error {
        RpcError::Agent(error) => {
            let (exit, general) = for_kind(error.kind());
            return (exit, error.code().and_then(for_code).or(general));
        }
        RpcError::Closed => Some(
            "The agent closed the connection. Check that it is still running, and see its log for \
             the reason.",
        ),
        RpcError::Silent(_) => {
            Some("The agent is stalled. Check its log, and whether the process is suspended.")
        }
        RpcError::Io(_) | RpcError::Malformed(_) | RpcError::Unexpected => None,
    };
    (Exit::Failure, hint)
}

/// Every kind exits with status 1, as in Serf, because scripts rely on that.
fn for_kind(kind: ErrorKind) -> (Exit, Option<&'static str>) {
    match kind {
        // These messages already name the fix.
        ErrorKind::Invalid
        | ErrorKind::NotFound
        | ErrorKind::Conflict
        | ErrorKind::Denied
        | ErrorKind::Disabled
        | ErrorKind::Overloaded
        | ErrorKind::Internal => (Exit::Failure, None),
        // This must not recommend running the command again: its earlier requests, or those to
        // other cells, may have succeeded.
        ErrorKind::Unavailable | ErrorKind::Unreachable => (
            Exit::Failure,
            Some("If this error persists, run 'thane doctor'."),
        ),
        ErrorKind::InDoubt => (
            Exit::Failure,
            Some(
                "The request may have taken effect, or may still do so when the cluster has \
                 recovered. Check the result then, before you repeat it.",
            ),
        ),
    }
}

fn for_code(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::AuthRequired => {
            "The agent requires a token. Pass an ACL token or the agent's 'rpc_auth' value with \
             -rpc-auth, THANE_TOKEN or SERF_RPC_AUTH. The file env from 'thane init' sets \
             THANE_TOKEN."
        }
        ErrorCode::UnsupportedCommand => {
            "This command requires a current Thane agent, but the agent runs Serf or an older \
             Thane release."
        }
        ErrorCode::UnknownCell => "'thane cells' lists the names.",
        ErrorCode::UnknownMember => "'thane members' lists the names.",
        ErrorCode::EventTooLarge => {
            "Events must be small. Store the data where all members can read it, and send its \
             location."
        }
        ErrorCode::QueryTooLarge => {
            "Queries must be small. Store the data where all members can read it, and send its \
             location."
        }
        ErrorCode::ReservedQueryName => {
            "This prefix is reserved for internal queries; choose a different name."
        }
        ErrorCode::TagsTooLarge => {
            "The limit covers all of an agent's tags together. Shorten some, or remove some with \
             -delete."
        }
        ErrorCode::InvalidLogLevel => "-log-level must be trace, debug, info, warn or err.",
        ErrorCode::InvalidPattern => {
            "-name, -status, -role and the value of -tag are regular expressions; escape special \
             characters with \\."
        }
        ErrorCode::InvalidGossipKey => {
            "A key must be 16, 24 or 32 bytes in base64; generate one with 'thane keygen'."
        }
        ErrorCode::KeyringIncomplete => {
            "Some members did not respond. Repeat this step once 'thane reachability' reaches all \
             of them."
        }
        ErrorCode::MembersAbsent => {
            "To keep these members, wait until they are back, and repeat the rotation from \
             -install. If they are gone permanently, add -force."
        }
        ErrorCode::JoinFailed => {
            "Check that an agent is running there with the same -encrypt key, and that the address \
             is its 'Bind addr', not its 'RPC addr'."
        }
        ErrorCode::JoinAfterLeave => "An agent cannot join after it has left; restart it.",
        ErrorCode::NotBroadcast => {
            "The change was applied locally, but may not have reached other members. Check with \
             'thane members' on them, or try again."
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use thane::Error;

    use super::*;

    #[test]
    fn the_hint_follows_the_classification_and_not_the_message() {
        let hint = |error| remedy(&RpcError::Agent(error)).1;
        assert_eq!(hint(Error::invalid("no member is named")), None);
        assert_eq!(
            hint(Error::coded(ErrorCode::UnknownMember, "reworded")),
            Some("'thane members' lists the names.")
        );
        let stopped = Error::coded(ErrorCode::Stopped, "stopped");
        assert!(hint(stopped.clone()).unwrap().contains("thane doctor"));
        assert!(
            hint(stopped.with_kind(ErrorKind::InDoubt))
                .unwrap()
                .contains("may have taken effect")
        );
    }

    #[test]
    fn every_kind_keeps_the_exit_status_that_scripts_know() {
        for kind in ErrorKind::ALL {
            assert_eq!(
                remedy(&RpcError::Agent(Error::new(*kind, "no"))).0,
                Exit::Failure,
                "{kind}"
            );
        }
    }
}
