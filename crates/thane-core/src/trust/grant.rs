//! The operator's records about members: which names a join token admits in which role, and which members are banned.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use thane_wire::wire::{self, Form as _, Last, Plain, Reader, Wire, Writer, wire};
use thane_wire::{DecodeError, Error};

use super::record::{Record, SigningKey, kind};
use super::signature::PublicKey;
use crate::config::NAME_BYTES_MAX;

/// What a member may do. Each role includes the permissions of the roles listed before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Takes part in gossip, events, queries, topics, the store and services.
    Member,
    /// May also read and write consistent keys, sessions and locks.
    Locks,
    /// May also be a voter, and change the voters.
    Voter,
}

impl Role {
    /// The role's name on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Member => "member",
            Self::Locks => "locks",
            Self::Voter => "voter",
        }
    }

    /// Decodes a layer's message to the application, and the role that may follow it.
    pub(crate) fn after<T: Wire>(encoded: &Bytes) -> Result<(T, Option<Self>), DecodeError> {
        let reader = &mut Reader::of(encoded);
        Ok((T::read(reader, "notification")?, Last::<Plain>::read(reader, "role")?))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Role {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let role = [Self::Member, Self::Locks, Self::Voter].into_iter().find(|role| role.as_str() == text);
        role.ok_or_else(|| Error::invalid(format!("invalid role {text:?}; use member, locks or voter")))
    }
}

/// A name and a member key that a join token has admitted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Admitted {
    /// The member's name.
    pub name: String,
    /// The member's key.
    pub key: PublicKey,
    /// The ID of the join token.
    pub token: PublicKey,
}

/// The names that a join token admits, and their role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    names: String,
    role: Role,
    excludes_voters: bool,
}

wire! {
    enum Role { 1 Member, 2 Locks, 3 Voter }
    struct Grant { names, role, excludes_voters: Last }
}

impl Grant {
    /// Creates a grant for one name, or for a prefix followed by `*`.
    ///
    /// # Errors
    /// If `names` is neither, or the role is [`Role::Voter`] and `names` is a prefix.
    pub fn new(names: &str, role: Role) -> Result<Self, Error> {
        let prefix = names.strip_suffix('*');
        let problem = if names.is_empty() || names.len() > NAME_BYTES_MAX {
            format!("must have 1 to {NAME_BYTES_MAX} bytes")
        } else if prefix.unwrap_or(names).contains('*') {
            "may contain '*' only at the end".to_owned()
        } else if prefix.is_some() && role == Role::Voter {
            "must be exactly one name, because the role is voter; make one token for each voter".to_owned()
        } else {
            return Ok(Self { names: names.to_owned(), role, excludes_voters: false });
        };
        Err(Error::invalid(format!("the join token's name {names:?} {problem}")))
    }

    /// Creates a grant for every name that is not a voter's, with the role [`Role::Locks`]. A name is a voter's on each
    /// member that knows a join token for it with the role [`Role::Voter`], so voters can be added after the grant is
    /// signed. Earlier releases admit every name.
    pub fn for_non_voters() -> Self {
        Self { names: "*".to_owned(), role: Role::Locks, excludes_voters: true }
    }

    /// Decodes the body of a `join-token` record. Returns `None` for another kind, or a role from a later release.
    pub fn of(record: &Record) -> Option<Self> {
        let Self { names, role, excludes_voters } =
            wire::decode(record.body()).ok().filter(|_| record.kind() == kind::JOIN_TOKEN)?;
        Some(Self { excludes_voters, ..Self::new(&names, role).ok()? })
    }

    /// One name, or a prefix followed by `*`.
    pub fn names(&self) -> &str {
        &self.names
    }

    /// The role of every member that the token admits.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Whether the [voters' names are excluded](Self::for_non_voters) from the names that the grant covers.
    pub fn excludes_voters(&self) -> bool {
        self.excludes_voters
    }

    /// Returns whether the token admits a member with this name, unless the name is [a voter's](Self::excludes_voters).
    pub fn covers(&self, name: &str) -> bool {
        let is_name = (1..=NAME_BYTES_MAX).contains(&name.len());
        is_name && self.names.strip_suffix('*').map_or(self.names == name, |prefix| name.starts_with(prefix))
    }
}

/// Signs the record that bans a member key permanently. The name must be the member's, or empty if it is unknown: a
/// [checkpoint](crate::operator::checkpoint) forgets the record once no join token admits that name.
///
/// # Errors
/// If the name is too long for a record.
pub fn revoke_member(
    operator: &SigningKey,
    key: &PublicKey,
    name: &str,
    serial: u64,
) -> Result<Record, Error> {
    operator.sign(kind::REVOKED_MEMBER, key, serial, name.as_bytes())
}

/// Signs the record that closes a join token to all members except the listed members, each given by its name and key.
///
/// # Errors
/// If there are too many members for one record, which holds about 8,000.
pub fn close_token<'a>(
    operator: &SigningKey,
    token: &PublicKey,
    members: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
    serial: u64,
) -> Result<Record, Error> {
    close_token_keeping_messages(operator, token, members, [], serial)
}

/// Like [`close_token`], but also lists former members. They cannot return, but their signed messages stay valid.
///
/// # Errors
/// If the two lists together are too long for one record.
pub fn close_token_keeping_messages<'a>(
    operator: &SigningKey,
    token: &PublicKey,
    members: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
    publishers: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
    serial: u64,
) -> Result<Record, Error> {
    let mut sorted: BTreeSet<_> = members.into_iter().map(|(name, key)| member_hash(name, key)).collect();
    sorted.extend(publishers.into_iter().map(|(name, key)| publisher_hash(name, key)));
    operator.sign(kind::CLOSED_TOKEN, token, serial, &sorted.into_iter().flatten().collect::<Vec<_>>())
}

/// Returns whether a `closed-token` record lets this member stay.
pub fn is_listed(closed: &Record, name: &str, key: &PublicKey) -> bool {
    closed.body().as_chunks().0.binary_search(&member_hash(name, key)).is_ok()
}

/// Returns whether a `closed-token` record keeps this former member's messages valid.
pub(super) fn is_listed_publisher(closed: &Record, name: &str, key: &PublicKey) -> bool {
    closed.body().as_chunks().0.binary_search(&publisher_hash(name, key)).is_ok()
}

/// Encodes a member's name and key, which a join token signs and a closed token lists.
pub(super) fn name_and_key(name: &str, key: &PublicKey) -> Vec<u8> {
    let mut out = Vec::new();
    Writer::rpc(&mut out).str(name).bytes(key);
    out
}

pub(super) fn member_hash(name: &str, key: &PublicKey) -> [u8; 32] {
    sha256(&name_and_key(name, key))
}

/// This never equals a [`member_hash`], so earlier releases ignore such an entry.
pub(super) fn publisher_hash(name: &str, key: &PublicKey) -> [u8; 32] {
    sha256(&[&name_and_key(name, key)[..], b"publisher"].concat())
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}
