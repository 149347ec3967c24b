//! Thane-only RPC commands for member identities.

use crate::wire::wire;

/// Lists the identities of the members, the join tokens and the revocations.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListIdentities {
    /// Only the member with this name or key. Empty for all.
    pub member: String,
    /// Only the members that may have joined with the token that has this ID. Empty for all.
    pub token: String,
}

/// The response to [`ListIdentities`]. Keys and token IDs are 64 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IdentityList {
    /// The agent's name.
    pub agent: String,
    /// The agent's `identity` setting: `optional` or `required`.
    pub mode: String,
    /// The agent's cell. Empty in a cluster without cells.
    pub cell: String,
    /// The members, sorted by name.
    pub members: Vec<MemberIdentity>,
    /// The join tokens that have been used or closed.
    pub tokens: Vec<JoinTokenEntry>,
    /// The revoked members.
    pub revoked: Vec<RevokedMember>,
    /// Whether the agent is cut off from the other members, so that the list may be incomplete.
    pub is_stale: bool,
}

/// A member and its identity.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberIdentity {
    /// The member's name.
    pub name: String,
    /// `alive`, `leaving`, `left` or `failed`.
    pub status: String,
    /// `valid`, `refused`, `missing`, or `unsigned` if it has an identity whose signature has not
    /// arrived yet. A filtered list also has `publisher` for each former member whose signed
    /// messages are retained.
    pub identity: String,
    /// `member`, `locks` or `voter`. Empty if it has no valid identity.
    pub role: String,
    /// Its public key. Empty if it has no identity.
    pub key: String,
    /// The ID of the token that it joined with. Empty if it has no identity.
    pub token: String,
}

/// A join token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JoinTokenEntry {
    /// Its public key.
    pub id: String,
    /// The name that it is for, or a prefix followed by `*`. Empty if it was closed before any
    /// member used it.
    pub names: String,
    /// The role of the members that it admits. Empty if the token was closed before any member used
    /// it.
    pub role: String,
    /// Whether it admits no new members.
    pub is_closed: bool,
}

/// A member key that is banned.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RevokedMember {
    /// The name that the member had.
    pub name: String,
    /// Its public key.
    pub key: String,
}

/// Like [`ListOperatorRecords`](super::ListOperatorRecords), but lists only the records about
/// identities.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListIdentityRecords {
    /// 0, or the `next` of the previous page.
    pub from: u64,
}

wire! {
    map ListIdentities { member: "Member", token: "Token" }
    map IdentityList {
        agent: "Agent", cell: "Cell", members: "Members", mode: "Mode", revoked: "Revoked",
        is_stale: "Stale", tokens: "Tokens",
    }
    map MemberIdentity {
        identity: "Identity", key: "Key", name: "Name", role: "Role", status: "Status", token: "Token",
    }
    map JoinTokenEntry { is_closed: "Closed", id: "ID", names: "Names", role: "Role" }
    map RevokedMember { key: "Key", name: "Name" }
    map ListIdentityRecords { from: "From" }
}
