//! Maps a failed request to an exit status and a hint.

use thane::{ErrorCode, ErrorKind};

use crate::client::RpcError;
use crate::exit::Exit;
use crate::output::Failure;

/// Builds the failure for a command whose request failed with `error`.
pub(super) fn failure(message: String, error: &RpcError) -> Failure {
    let (exit, hint) = remedy(error);
    Failure::Told { message, hint: hint.map(str::to_owned), exit }
}

/// The exit status for a failed request, and a hint if there is a useful one.
pub(super) fn remedy(error: &RpcError) -> (Exit, Option<&'static str>) {
    let hint = match error {
        RpcError::Agent(error) => {
            let (exit, general) = for_kind(error.kind());
            return (exit, error.code().and_then(for_code).or(general));
        }
        RpcError::Closed => {
            Some("The agent closed the connection: its log says why, or that it has stopped.")
        }
        RpcError::Silent(_) => Some("The agent is held up: look at its log, and whether it is suspended."),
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
        // This must not recommend running the command again: its earlier requests, or those to other cells, may have
        // succeeded.
        ErrorKind::Unavailable | ErrorKind::Unreachable => {
            (Exit::Failure, Some("If this error persists, run 'thane doctor'."))
        }
        ErrorKind::InDoubt => {
            (Exit::Failure, Some("The request may have taken effect. Check the result before you repeat it."))
        }
    }
}

fn for_code(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::AuthRequired => "The agent has an 'rpc_auth': give it with -rpc-auth or SERF_RPC_AUTH.",
        ErrorCode::UnsupportedCommand => {
            "Only Thane's agent can tell; this one is Serf's, or an older Thane's."
        }
        ErrorCode::UnknownCell => "'thane cells' lists the names.",
        ErrorCode::UnknownMember => "'thane members' lists the names.",
        ErrorCode::EventTooLarge => {
            "An event is to be small: put the data where all can read it, and send where that is."
        }
        ErrorCode::QueryTooLarge => {
            "A query is to be small: put the data where all can read it, and ask about where that is."
        }
        ErrorCode::ReservedQueryName => "Names that begin so are the members' own; choose another.",
        ErrorCode::TagsTooLarge => {
            "All tags of an agent share that limit: shorten some, or delete some with -delete."
        }
        ErrorCode::InvalidLogLevel => "-log-level is trace, debug, info, warn or err.",
        ErrorCode::InvalidPattern => {
            "-name, -status, -role and the value of -tag are regular expressions; a \\ before a character makes it plain."
        }
        ErrorCode::InvalidGossipKey => "A key is 16, 24 or 32 bytes in base64; 'thane keygen' makes one.",
        ErrorCode::KeyringIncomplete => {
            "Not all answered: 'thane reachability' tells who does. The step may be repeated when all do."
        }
        ErrorCode::JoinFailed => {
            "Is an agent running there, with the same -encrypt? The address is its 'Bind addr', not its 'RPC addr'."
        }
        ErrorCode::JoinAfterLeave => "An agent that has left is done: start it again.",
        ErrorCode::NotBroadcast => {
            "It is done here, but the others may not know yet: look at their 'members', or try again."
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
        assert!(hint(stopped.with_kind(ErrorKind::InDoubt)).unwrap().contains("may have taken effect"));
    }

    #[test]
    fn every_kind_keeps_the_exit_status_that_scripts_know() {
        for kind in ErrorKind::ALL {
            assert_eq!(remedy(&RpcError::Agent(Error::new(*kind, "no"))).0, Exit::Failure, "{kind}");
        }
    }
}
