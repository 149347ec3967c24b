//! The text forms of join tokens and keys.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use thane_core::identity::{self, Grant, PublicKey};
use thane_core::operator::Record;

use crate::Error;
use crate::access::{OperatorPublicKey, hex};

/// The prefix of a token's text form, so that a token cannot be mistaken for another secret. The
/// encoding after the prefix is versioned.
const PREFIX: &str = "thane-join-token:";

/// A secret with which a machine creates its identity. It can be used any number of times, until it
/// is closed.
#[derive(Debug, Clone)]
pub struct JoinToken(pub(super) identity::JoinToken);

impl JoinToken {
    /// The token's public key, which identifies it.
    pub fn id(&self) -> PublicKey {
        self.0.id()
    }

    /// The names that the token covers, and their role.
    pub fn grant(&self) -> &Grant {
        self.0.grant()
    }

    /// The public key of the operator key that created the token.
    pub fn signer(&self) -> OperatorPublicKey {
        OperatorPublicKey(*self.0.record().signer())
    }

    /// The operator record that describes the token. It contains no secret.
    pub fn record(&self) -> &Record {
        self.0.record()
    }

    /// Returns the contents of a token file, which [`str::parse`] reads. A comment describes the
    /// token.
    pub fn to_secret_text(&self) -> String {
        let grant = self.grant();
        let id = format_key(&self.id());
        let comment = format!(
            "join token {id} for {:?} with the role {}",
            grant.names(),
            grant.role()
        );
        write_secret(&comment, PREFIX, &self.0.encode())
    }
}

impl FromStr for JoinToken {
    type Err = Error;

    /// The error never quotes the text, which may be another secret.
    fn from_str(text: &str) -> Result<Self, Error> {
        let bytes = read_secret(text, PREFIX).ok_or_else(|| {
            Error::invalid("not a complete join token; use the output of 'thane identity token'")
        })?;
        identity::JoinToken::decode(&bytes).map(Self)
    }
}

pub(super) fn write_secret(comment: &str, prefix: &str, bytes: &[u8]) -> String {
    format!("# {comment}\n{prefix}{}\n", STANDARD.encode(bytes))
}

pub(super) fn read_secret(text: &str, prefix: &str) -> Option<Vec<u8>> {
    let mut lines = text.trim_start_matches('\u{feff}').lines();
    STANDARD
        .decode(lines.find_map(|line| line.trim().strip_prefix(prefix))?)
        .ok()
}

/// Formats a member's key or a token's ID as 64 hexadecimal digits.
pub fn format_key(key: &PublicKey) -> String {
    hex(key)
}

/// The inverse of [`format_key`].
pub fn parse_key(text: &str) -> Option<PublicKey> {
    let digits: Vec<_> = text
        .trim()
        .chars()
        .map(|digit| digit.to_digit(16))
        .collect::<Option<_>>()?;
    let (pairs, []) = digits.as_chunks() else {
        return None;
    };
    pairs
        .iter()
        .map(|[high, low]| (high << 4 | low) as u8)
        .collect::<Vec<_>>()
        .try_into()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_exactly_64_digits() {
        let key = std::array::from_fn(|at| at as u8 * 8);
        let text = format_key(&key);
        assert_eq!(
            (parse_key(&text), parse_key(&text.to_uppercase())),
            (Some(key), Some(key))
        );
        for wrong in [
            "",
            &text[1..],
            &text[2..],
            &format!("{text}0"),
            &text.replacen('0', "+", 1),
        ] {
            assert_eq!(parse_key(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_token_of_the_first_version_is_still_read() {
        let text = include_str!("../../tests/vectors/join-token-1");
        let token: JoinToken = text.parse().unwrap();
        assert_eq!(
            (token.grant().names(), &*token.to_secret_text()),
            ("web-*", text)
        );
        let from_windows = format!("\u{feff}{}\r\n", text.lines().last().unwrap());
        assert_eq!(from_windows.parse::<JoinToken>().unwrap().id(), token.id());
        assert!(
            (0..text.trim_end().len()).all(|length| text[..length].parse::<JoinToken>().is_err())
        );
    }
}
