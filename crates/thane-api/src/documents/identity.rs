//! The list of identities in JSON.

use serde::Serialize;
use thane_wire::rpc::{IdentityList, JoinTokenEntry, MemberIdentity, RevokedMember};

/// Two values of a member's `identity`: its credential is valid, or its signature has not arrived
/// yet.
pub const VALID: &str = "valid";
pub const UNSIGNED: &str = "unsigned";
/// The `identity` of a former member whose signed messages are retained. Only filtered lists have
/// such entries.
pub const PUBLISHER: &str = "publisher";

#[derive(Debug, Serialize)]
pub struct IdentityDocument<'a> {
    mode: &'a str,
    stale: bool,
    members: Vec<MemberEntry<'a>>,
    tokens: Vec<TokenEntry<'a>>,
    revoked: Vec<RevokedEntry<'a>>,
}

#[derive(Debug, Serialize)]
pub struct MemberEntry<'a> {
    name: &'a str,
    status: &'a str,
    identity: &'a str,
    role: Option<&'a str>,
    key: Option<&'a str>,
    token: Option<&'a str>,
}

#[derive(Debug, Serialize)]
struct TokenEntry<'a> {
    id: &'a str,
    names: Option<&'a str>,
    role: Option<&'a str>,
    closed: bool,
}

#[derive(Debug, Serialize)]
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
