//! Thane-only RPC commands for gossip keys, and for members' signing keys, which prove who
//! published a topic message.

use crate::wire::wire;

/// Lists the keys with which members sign messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemberKeys;

/// Makes the agent trust a member's key. The response lists that member's keys, as it does for the
/// next two commands.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TrustMemberKey {
    /// The member's name.
    pub member: String,
    /// The key in base64, or empty for the newest key.
    pub key: String,
}

/// Makes the agent stop trusting a member's key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DistrustMemberKey {
    /// The member's name.
    pub member: String,
    /// The key in base64.
    pub key: String,
}

/// Generates a new signing key for the agent's own member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RenewMemberKey;

/// A member's signing key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberKey {
    /// The member that owns the key.
    pub member: String,
    /// The public key in base64.
    pub key: String,
    /// When the key was created, in milliseconds since 1970, or 0 if unknown.
    pub made: u64,
    /// `trusted` if the agent accepts messages signed with the key, `doubted` if it drops them
    /// until an operator confirms the key, or `distrusted` if an operator has rejected it.
    pub trust: String,
}

/// Fails if a change of the gossip keys could lock out members that are down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CheckKeyChange;

wire! {
    map TrustMemberKey { key: "Key", member: "Member" }
    map DistrustMemberKey { key: "Key", member: "Member" }
    map MemberKey { key: "Key", made: "Made", member: "Member", trust: "Trust" }
}
