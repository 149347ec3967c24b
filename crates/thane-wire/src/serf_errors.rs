//! Classifies the errors that arrive as bare text: Serf's, and the few that Thane sends without a kind.
//!
//! This is the only file that derives meaning from the text of another member's or agent's error.

use self::Fragment::{End, Item, Start};
use crate::rpc::error_text;
pub use crate::stream::is_key_mismatch;
use crate::wire::UNKNOWN;
use crate::{Error, ErrorCode, ErrorKind};

/// The position of a fragment in a message. Messages quote names that users choose, so a fragment
/// is always anchored.
#[derive(Debug, Clone, Copy)]
enum Fragment {
    Start(&'static str),
    End(&'static str),
    /// The start of an item in one of Go's lists of errors, which begin with their length.
    Item(&'static str),
}

impl Fragment {
    fn is_in(self, message: &str) -> bool {
        match self {
            Self::Start(text) => message.starts_with(text),
            Self::End(text) => message.ends_with(text),
            Self::Item(text) => {
                let mut items = message
                    .lines()
                    .filter_map(|line| line.trim_start().strip_prefix("* "));
                message.starts_with(|first: char| first.is_ascii_digit())
                    && items.any(|item| item.starts_with(text))
            }
        }
    }
}

/// The first match wins.
const CODES: &[(Fragment, ErrorCode)] = &[
    (Start(error_text::AUTH_REQUIRED), ErrorCode::AuthRequired),
    (
        Start(error_text::UNSUPPORTED_COMMAND),
        ErrorCode::UnsupportedCommand,
    ),
    (Start("user event exceeds"), ErrorCode::EventTooLarge),
    (
        Start("encoded user event exceeds"),
        ErrorCode::EventTooLarge,
    ),
    (Start("query exceeds limit"), ErrorCode::QueryTooLarge),
    (
        Start("Encoded length of tags exceeds"),
        ErrorCode::TagsTooLarge,
    ),
    (
        Start("Queries cannot contain the '_serf_' prefix"),
        ErrorCode::ReservedQueryName,
    ),
    (Start("Unknown log level"), ErrorCode::InvalidLogLevel),
    (Start("Failed to compile regex"), ErrorCode::InvalidPattern),
    (Start("illegal base64"), ErrorCode::InvalidGossipKey),
    (
        Start("Serf can't Join after Leave"),
        ErrorCode::JoinAfterLeave,
    ),
    (Start("timed out broadcasting"), ErrorCode::NotBroadcast),
    (Start("timeout waiting for"), ErrorCode::NotBroadcast),
    (Start("the node has shut down"), ErrorCode::Stopped),
    (Start("Failed to join"), ErrorCode::JoinFailed),
    (Start("Failed to resolve"), ErrorCode::JoinFailed),
    (Item("Failed to join"), ErrorCode::JoinFailed),
    (Item("Failed to resolve"), ErrorCode::JoinFailed),
    (End("nodes reported success"), ErrorCode::KeyringIncomplete),
];

const KINDS: &[(Fragment, ErrorKind)] = &[
    (Start(error_text::INVALID_AUTH_TOKEN), ErrorKind::Denied),
    (Start("no quorum: "), ErrorKind::Unavailable),
];

/// Classifies an error in an RPC response that has no kind. An unfamiliar message is
/// [`ErrorKind::Internal`].
pub fn agent_error(message: &str) -> Error {
    if let Some((_, code)) = CODES.iter().find(|(fragment, _)| fragment.is_in(message)) {
        return Error::coded(*code, message);
    }
    let known = KINDS.iter().find(|(fragment, _)| fragment.is_in(message));
    Error::new(
        known.map_or(ErrorKind::Internal, |(_, kind)| *kind),
        message,
    )
}

/// Classifies a voter's refusal that has no kind. [`ErrorKind::Disabled`] means that the voter does
/// not support the request.
pub fn voter_refusal(message: &str) -> Error {
    let kind = if message.ends_with(&UNKNOWN.to_string()) {
        ErrorKind::Disabled
    } else {
        ErrorKind::Unavailable
    };
    Error::new(kind, message)
}

/// Whether a member's response to a key query means that it has encryption disabled.
pub fn is_empty_keyring(message: &str) -> bool {
    message == "Keyring is empty (encryption not enabled)"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_without_a_kind_are_classified() {
        use ErrorCode::*;
        use ErrorKind::*;
        for (message, kind, code) in [
            ("Authentication required", Denied, Some(AuthRequired)),
            (
                "1 error(s) occurred:\n\n* Failed to join 10.0.0.1: i/o timeout",
                Unreachable,
                Some(JoinFailed),
            ),
            (
                "2 errors occurred:\n\t* Failed to resolve a: no\n\t* x\n\n",
                Unreachable,
                Some(JoinFailed),
            ),
            (
                "2/3 nodes reported success",
                Conflict,
                Some(KeyringIncomplete),
            ),
            ("no quorum: 1 of 3 voters reachable", Unavailable, None),
            ("something new", Internal, None),
        ] {
            let error = agent_error(message);
            assert_eq!(
                (error.kind(), error.code(), error.message()),
                (kind, code, message)
            );
        }
    }

    #[test]
    fn a_quoted_name_does_not_change_the_classification() {
        let codes = CODES.iter().map(|(fragment, _)| fragment);
        for Start(text) | End(text) | Item(text) in
            codes.chain(KINDS.iter().map(|(fragment, _)| fragment))
        {
            for name in [(*text).to_owned(), format!("\n* {text}")] {
                let error = agent_error(&format!(
                    "{name:?} is a counter and no set; delete it first"
                ));
                assert_eq!(
                    (error.kind(), error.code()),
                    (ErrorKind::Internal, None),
                    "{error}"
                );
            }
        }
    }

    #[test]
    fn refusals_without_a_kind_are_classified() {
        for (message, kind) in [
            (UNKNOWN.to_string().as_str(), ErrorKind::Disabled),
            (
                "another change of the voters is not done yet; try again",
                ErrorKind::Unavailable,
            ),
        ] {
            assert_eq!(voter_refusal(message).kind(), kind, "{message}");
        }
    }
}
