//! The bodies of the records for access control. Later releases may append fields, which this release ignores. A new
//! restriction on tokens must not be ignored, so it needs a new kind of record rather than a new field.

use bytes::Bytes;
use thane_wire::wire::{Most, wire};

/// Maximum number of policies of one token.
pub(super) const POLICIES_MAX: usize = 64;

pub(super) struct PolicyBody {
    /// The encoded [`Rules`](super::Rules), or `None` if the policy was deleted.
    pub(super) rules: Option<Bytes>,
}

pub(super) struct TokenBody {
    pub(super) name: String,
    pub(super) policies: Vec<String>,
    /// Milliseconds since 1970.
    pub(super) expires: Option<u64>,
}

pub(super) struct RevocationBody {
    /// The name of the token, whose record the revocation replaces.
    pub(super) name: String,
}

wire! {
    struct PolicyBody { rules }
    struct TokenBody { name, policies: Most<POLICIES_MAX>, expires }
    struct RevocationBody { name }
}
