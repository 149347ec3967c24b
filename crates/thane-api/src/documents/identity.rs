//! The list of identities in JSON.

use schemars::JsonSchema;
use serde::Serialize;
use thane_wire::rpc::{IdentityList, JoinTokenEntry, MemberIdentity, RevokedMember};

/// Two values of a member's `identity`: its credential is valid, or its signature has not arrived
/// yet.
pub const VALID: &str = "valid";
pub const UNSIGNED: &str = "unsigned";
/// The `identity` of a former member whose signed messages are retained. Only filtered lists have
/// such entries.
pub const PUBLISHER: &str = "publisher";

#[derive(Debug, Serialize, JsonSchema)]
pub struct IdentityDocument<'a> {
    /// This agent's `identity` setting.
    #[schemars(extend("enum" = ["optional", "required"]))]
    mode: &'a str,
    /// Whether this agent is cut off from the other members.
    stale: bool,
    members: Vec<MemberEntry<'a>>,
    tokens: Vec<TokenEntry<'a>>,
    revoked: Vec<RevokedEntry<'a>>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "MemberIdentity")]
pub struct MemberEntry<'a> {
    name: &'a str,
    /// `alive`, `leaving`, `left` or `failed`.
    status: &'a str,
    /// `unsigned`: its signature has not arrived yet.
    #[schemars(extend("enum" = ["valid", "refused", "missing", "unsigned"]))]
    identity: &'a str,
    /// Null unless the identity is valid.
    #[schemars(extend("enum" = ["member", "locks", "voter", null]))]
    role: Option<&'a str>,
    /// Its public key, in hexadecimal.
    key: Option<&'a str>,
    /// The ID of its join token.
    token: Option<&'a str>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct TokenEntry<'a> {
    id: &'a str,
    /// A name, or a prefix and `*`. Null if the token was never used.
    names: Option<&'a str>,
    #[schemars(extend("enum" = ["member", "locks", "voter", null]))]
    role: Option<&'a str>,
    closed: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct RevokedEntry<'a> {
    name: Option<&'a str>,
    key: &'a str,
}

impl<'a> IdentityDocument<'a> {
    pub fn of(list: &'a IdentityList) -> Self {
        let token = |JoinTokenEntry {
                         id,
                         names,
                         role,
                         is_closed,
                     }: &'a JoinTokenEntry| TokenEntry {
            id,
            names: known(names),
            role: known(role),
            closed: *is_closed,
        };
        let revoked = |RevokedMember { name, key }: &'a RevokedMember| RevokedEntry {
            name: known(name),
            key,
        };
        Self {
            mode: &list.mode,
            stale: list.is_stale,
            members: list.members.iter().map(MemberEntry::of).collect(),
            tokens: list.tokens.iter().map(token).collect(),
            revoked: list.revoked.iter().map(revoked).collect(),
        }
    }
}

impl<'a> MemberEntry<'a> {
    pub fn of(
        MemberIdentity {
            name,
            status,
            identity,
            role,
            key,
            token,
        }: &'a MemberIdentity,
    ) -> Self {
        Self {
            name,
            status,
            identity,
            role: known(role),
            key: known(key),
            token: known(token),
        }
    }
}

fn known(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}
