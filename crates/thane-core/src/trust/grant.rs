//! The operator's records about members: which names a join token admits in which role, and which
//! members are banned.

use std::fmt;
use std::str::FromStr;

#[cfg(feature = "layers")]
use bytes::Bytes;
use thane_wire::crypto::sha256;
use thane_wire::wire::{self, Form as _, Last, Plain, Reader, Wire, Writer, wire};
use thane_wire::{CollectExt, DecodeError, Error};

use super::record::{Record, SigningKey, kind};
use super::signature::PublicKey;
use crate::config::NAME_BYTES_MAX;

/// Maximum number of members and former publishers in one `closed-token` record.
const LISTED_MAX: usize = 8000;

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
    #[cfg(feature = "layers")]
    pub(crate) fn after<T: Wire>(encoded: &Bytes) -> Result<(T, Option<Self>), DecodeError> {
        let reader = &mut Reader::of(encoded);
        Ok((
            T::read(reader, "notification")?,
            Last::<Plain>::read(reader, "role")?,
        ))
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
        let role = [Self::Member, Self::Locks, Self::Voter]
            .into_iter()
            .find(|role| role.as_str() == text);
        role.ok_or_else(|| {
            Error::invalid(format!("invalid role {text:?}; use member, locks or voter"))
        })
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
    is_short_lived: bool,
}

wire! {
    enum Role { 1 Member, 2 Locks, 3 Voter }
    struct Admitted { name, key, token }
}

impl Wire for Grant {
    fn write(&self, w: &mut Writer<'_>) {
        w.str(&self.names);
        self.role.write(w);
        if self.excludes_voters || self.is_short_lived {
            self.excludes_voters.write(w);
            Last::<Plain>::write(&self.is_short_lived, w);
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        Ok(Self {
            names: String::read(r, field)?,
            role: Role::read(r, field)?,
            excludes_voters: Last::<Plain>::read(r, field)?,
            is_short_lived: Last::<Plain>::read(r, field)?,
        })
    }
}

impl Admitted {
    /// Describes a member.
    pub fn new(name: String, key: PublicKey, token: PublicKey) -> Self {
        Self { name, key, token }
    }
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
            "must be exactly one name, because the role is voter; make one token for each voter"
                .to_owned()
        } else {
            return Ok(Self {
                names: names.to_owned(),
                role,
                excludes_voters: false,
                is_short_lived: false,
            });
        };
        Err(Error::invalid(format!(
            "the join token's name {names:?} {problem}"
        )))
    }

    /// Creates a grant for every name that is not a voter's, with the role [`Role::Locks`]. A name
    /// is a voter's on each member that knows a join token for it with the role [`Role::Voter`], so
    /// voters can be added after the grant is signed.
    pub fn for_non_voters() -> Self {
        Self {
            names: "*".to_owned(),
            role: Role::Locks,
            excludes_voters: true,
            is_short_lived: false,
        }
    }

    /// Sets whether the members are [short-lived](Self::is_short_lived).
    #[must_use]
    pub fn short_lived(self, is_short_lived: bool) -> Self {
        Self {
            is_short_lived,
            ..self
        }
    }

    /// Whether the machines are discarded after use, as in an autoscaling group, so that agents may
    /// forget them.
    pub fn is_short_lived(&self) -> bool {
        self.is_short_lived
    }

    /// Decodes the body of a `join-token` record. Returns `None` for another kind, or a role from a
    /// later release.
    pub fn of(record: &Record) -> Option<Self> {
        let Self {
            names,
            role,
            excludes_voters,
            is_short_lived,
        } = wire::decode(record.body())
            .ok()
            .filter(|_| record.kind() == kind::JOIN_TOKEN)?;
        Some(Self {
            excludes_voters,
            is_short_lived,
            ..Self::new(&names, role).ok()?
        })
    }

    /// One name, or a prefix followed by `*`.
    pub fn names(&self) -> &str {
        &self.names
    }

    /// The role of every member that the token admits.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Whether the [voters' names are excluded](Self::for_non_voters) from the names that the grant
    /// covers.
    pub fn excludes_voters(&self) -> bool {
        self.excludes_voters
    }

    /// Returns whether the token admits a member with this name, unless the name is [a
    /// voter's](Self::excludes_voters).
    pub fn covers(&self, name: &str) -> bool {
        let is_name = (1..=NAME_BYTES_MAX).contains(&name.len());
        is_name
            && self
                .names
                .strip_suffix('*')
                .map_or(self.names == name, |prefix| name.starts_with(prefix))
    }
}

/// Signs the record that bans a member key permanently. The name must be the member's, or empty if
/// it is unknown: a [checkpoint](crate::operator::checkpoint) forgets the record once no join token
/// admits that name.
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

/// Signs the record that closes a join token to all members except the listed members, each given
/// by its name and key.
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

/// Like [`close_token`], but also lists former members. They cannot return, but their signed
/// messages stay valid.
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
    operator.sign(
        kind::CLOSED_TOKEN,
        token,
        serial,
        sorted_hashes(members, publishers).as_flattened(),
    )
}

/// Like [`close_token_keeping_messages`], for any number of members. A list that is too long for
/// one record is divided into 256 parts, each of which takes effect by itself.
///
/// # Errors
/// If there are millions of members.
pub fn close_token_in_parts<'a>(
    operator: &SigningKey,
    token: &PublicKey,
    members: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
    publishers: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
    serial: u64,
) -> Result<Vec<Record>, Error> {
    let hashes = sorted_hashes(members, publishers);
    if hashes.len() <= LISTED_MAX {
        return Ok(vec![operator.sign(
            kind::CLOSED_TOKEN,
            token,
            serial,
            hashes.as_flattened(),
        )?]);
    }
    let parts = (0..=u8::MAX).map(|part| {
        let start = hashes.partition_point(|hash| hash[0] < part);
        let end = hashes.partition_point(|hash| hash[0] <= part);
        let id = [&token[..], &[part]].concat();
        operator.sign(
            kind::CLOSED_TOKEN,
            &id,
            serial,
            hashes[start..end].as_flattened(),
        )
    });
    parts.collect()
}

fn sorted_hashes<'a>(
    members: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
    publishers: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
) -> Vec<[u8; 32]> {
    let mut sorted = members
        .into_iter()
        .map(|(name, key)| member_hash(name, key))
        .collect_set();
    sorted.extend(
        publishers
            .into_iter()
            .map(|(name, key)| publisher_hash(name, key)),
    );
    sorted.into_iter().collect()
}

/// Returns whether a `closed-token` record lets this member stay.
pub fn is_listed(closed: &Record, name: &str, key: &PublicKey) -> bool {
    spares(closed, &member_hash(name, key))
}

/// Returns whether a `closed-token` record lists this hash, or is a part that does not cover it.
pub(super) fn spares(closed: &Record, hash: &[u8; 32]) -> bool {
    let part = closed.id().get(size_of::<PublicKey>());
    part.is_some_and(|part| *part != hash[0])
        || closed.body().as_chunks().0.binary_search(hash).is_ok()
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

/// This never equals a [`member_hash`], so both kinds of entries can share a list.
pub(super) fn publisher_hash(name: &str, key: &PublicKey) -> [u8; 32] {
    sha256(&[&name_and_key(name, key)[..], b"publisher"].concat())
}
