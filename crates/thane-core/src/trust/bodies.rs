//! The bodies of the records for access control. Later releases may append fields, which this release ignores. A new
//! restriction on tokens must not be ignored, so it needs a new kind of record rather than a new field.

use bytes::Bytes;
use thane_wire::wire::{Most, wire};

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
