//! The bodies of the records for access control. Later releases may append fields, which this
//! release ignores. A new restriction on tokens must not be ignored, so it needs a new kind of
//! record rather than a new field.

use bytes::Bytes;
use thane_wire::wire::{Most, Reader, Wire, wire};

use super::record::{Record, kind};

/// Maximum number of policies of one token.
pub const POLICIES_MAX: usize = 64;

/// The body of a `policy` record.
#[derive(Debug)]
pub struct PolicyBody {
    /// The encoded rules, or `None` if the policy was deleted.
    pub rules: Option<Bytes>,
}

/// The body of a `token` record.
#[derive(Debug)]
pub struct TokenBody {
    /// The token's name.
    pub name: String,
    /// The names of its policies.
    pub policies: Vec<String>,
    /// When it expires, in milliseconds since 1970.
    pub expires: Option<u64>,
}

/// The body of a `revoked-token` record.
#[derive(Debug)]
pub struct RevocationBody {
    /// The name of the token, whose record the revocation replaces.
    pub name: String,
}

wire! {
    struct PolicyBody { rules }
    struct TokenBody { name, policies: Most<POLICIES_MAX>, expires }
    struct RevocationBody { name }
}

/// Returns the time from which no version of a token that this record replaces is valid, or
/// `u64::MAX` if there is no such time. Where that is not the token's own expiry time, the signer
/// appends it to the body.
pub fn last_expiry(record: &Record) -> u64 {
    let reader = &mut Reader::of(record.body());
    let expires = match record.kind() {
        kind::TOKEN => {
            TokenBody::read(reader, "token").map(|token| Some(token.expires.unwrap_or(u64::MAX)))
        }
        kind::REVOKED_TOKEN => RevocationBody::read(reader, "revocation").map(|_| None),
        _ => return u64::MAX,
    };
    let latest = expires
        .ok()
        .and_then(|expires| expires.max(u64::read(reader, "expiry").ok()));
    latest.unwrap_or(u64::MAX)
}
