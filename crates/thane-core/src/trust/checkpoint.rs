//! Checkpoints: the operator's statements of which old records still matter.
//!
//! Members drop the records that a checkpoint covers, and reject them from then on. No member's
//! clock is involved.
//!
//! The checkpoint about *expiry* has only a *horizon*. It covers the tokens that had expired by
//! then, and their revocations, so it cannot harm a token that its signer has not seen.
//!
//! All other checkpoints also have a list of subjects, and a record at or before the horizon is
//! valid only if its subject is listed. This release signs such a checkpoint only to retire join
//! tokens, but applies the stored ones of earlier releases too.
//!
//! * The list names subjects, not versions, so a later version or a revocation that the signer had
//!   not seen still counts.
//! * All stored checkpoints apply. One replaces another only if it admits nothing that the other
//!   has forgotten, so a checkpoint that was signed from an outdated replica cannot bring a record
//!   back.
//! * Each checkpoint covers one *part* of the records, and does not depend on the checkpoints of
//!   other parts.

#[cfg(feature = "layers")]
mod plan;

use std::collections::BTreeSet;

use bytes::Bytes;
use thane_wire::crypto::sha256;
use thane_wire::wire::{self, Most, wire};

#[cfg(feature = "layers")]
pub use self::plan::{Plan, RETENTION, Scope, is_live};
use super::bodies::last_expiry;
use super::grant::{member_hash, publisher_hash};
use super::limits::KEYS_MAX;
use super::record::{Record, kind};
use super::signature::PublicKey;

const VERSION: u32 = 1;
/// The version of the checkpoint about expiry.
const EXPIRY_VERSION: u32 = 2;
/// Lists of tokens are divided into this many parts.
const TOKEN_PARTS: u8 = 8;
const POLICY_PART: u8 = TOKEN_PARTS;
const IDENTITY_PART: u8 = TOKEN_PARTS + 1;
const EXPIRY_PART: u8 = TOKEN_PARTS + 2;
/// A serial below this one, which is in 2004, comes from a clock that was never set.
const CLOCK_SERIAL_MIN: u64 = 1 << 40;

/// The first half of a SHA-256.
type Hash = [u8; 16];
/// A hash, followed by a big-endian serial.
type Entry = [u8; 24];

#[derive(Debug, Clone, PartialEq, Eq)]
struct Body {
    version: u32,
    horizon: u64,
    /// The operator keys that were trusted when the checkpoint was signed.
    keys: Vec<PublicKey>,
    /// Sorted entries: the subjects that stay, each with its serial.
    kept: Bytes,
    /// Sorted entries: the members that the remaining join tokens admit, by name, prefix or member
    /// hash. A revocation of such a member stays, unless it is older than the entry's serial.
    admitted: Bytes,
}

wire! {
    struct Body { version, horizon, keys: Most<KEYS_MAX>, kept, admitted }
}

/// A well-formed `checkpoint` record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    part: u8,
    body: Body,
    pub(crate) record: Record,
}

impl Checkpoint {
    /// Decodes a record. Returns `None` for another kind, or a checkpoint of a later release.
    pub fn of(record: &Record) -> Option<Self> {
        let part = *record
            .id()
            .first()
            .filter(|_| record.kind() == kind::CHECKPOINT)?;
        let version = if part == EXPIRY_PART {
            EXPIRY_VERSION
        } else {
            VERSION
        };
        let body = wire::decode::<Body>(record.body())
            .ok()
            .filter(|body| body.version == version)?;
        Some(Self {
            part,
            body,
            record: record.clone(),
        })
    }

    /// The serial up to which the checkpoint decides which records stay.
    pub fn horizon(&self) -> u64 {
        self.body.horizon
    }

    /// Returns whether it covers join tokens and revoked members.
    pub fn is_about_identities(&self) -> bool {
        self.part == IDENTITY_PART
    }

    pub(crate) fn is_about_expiry(&self) -> bool {
        self.part == EXPIRY_PART
    }

    /// Returns whether it applies to the records of this signer. Once its own key is no longer
    /// trusted, it applies only to the keys that it names. It still keeps their revoked tokens out,
    /// but a stolen key cannot block a new key.
    pub fn binds(&self, signer: &PublicKey, trusted: &BTreeSet<PublicKey>) -> bool {
        trusted.contains(self.record.signer()) || self.body.keys.contains(signer)
    }

    /// Returns whether a member that has this checkpoint, and trusts these keys, drops the record.
    pub fn forgets(&self, record: &Record, trusted: &BTreeSet<PublicKey>) -> bool {
        if self.is_about_expiry() {
            // Its ID never changes, so a later one replaces it like any other record.
            self.binds(record.signer(), trusted) && self.body.forgets(record)
        } else if record.kind() == kind::CHECKPOINT {
            trusted.contains(self.record.signer())
                && Self::of(record).is_some_and(|it| self.replaces(&it))
        } else {
            part_of(record) == Some(self.part)
                && self.binds(record.signer(), trusted)
                && self.body.forgets(record)
        }
    }

    fn replaces(&self, other: &Self) -> bool {
        let is_admitted_by_other = |(subject, serial)| {
            serial > other.horizon() || find(&other.body.kept, &subject).is_some()
        };
        self.part == other.part
            && (self.horizon(), self.record.id()) > (other.horizon(), other.record.id())
            && self
                .body
                .kept
                .as_chunks()
                .0
                .iter()
                .map(split)
                .all(is_admitted_by_other)
    }
}

impl Body {
    fn forgets(&self, record: &Record) -> bool {
        if !is_behind(record, self.horizon) {
            false
        } else if self.version == EXPIRY_VERSION {
            last_expiry(record) <= self.horizon.min(u64::MAX - 1)
        } else if record.kind() == kind::REVOKED_MEMBER {
            !self.may_admit(record)
        } else {
            find(&self.kept, &subject(record)).is_none()
        }
    }

    /// Returns whether a member might be valid without its revocation. This needs no list of
    /// revocations, so it also protects those that the signer had not seen.
    fn may_admit(&self, revocation: &Record) -> bool {
        let name = str::from_utf8(revocation.body())
            .ok()
            .filter(|name| !name.is_empty());
        let (Some(name), Ok(key)) = (name, revocation.id()[..].try_into()) else {
            return true;
        };
        let prefixes = (0..=name.len()).map(|end| hash(&[&name.as_bytes()[..end], b"*"].concat()));
        let listings =
            [member_hash(name, &key), publisher_hash(name, &key)].map(|entry| hash(&entry));
        let mut hashes = prefixes.chain([hash(name.as_bytes())]).chain(listings);
        hashes.any(|hash| {
            find(&self.admitted, &hash).is_some_and(|since| since <= revocation.serial())
        })
    }
}

/// Returns whether a record is old enough to be forgotten. A revocation from a clock that was never
/// set is not, because it may be recent, and what it revokes may be after the horizon.
fn is_behind(record: &Record, horizon: u64) -> bool {
    record.serial() <= horizon && !(record.is_revocation() && record.serial() < CLOCK_SERIAL_MIN)
}

/// Returns `None` for the kinds that are never forgotten.
fn part_of(record: &Record) -> Option<u8> {
    match record.kind() {
        kind::TOKEN | kind::REVOKED_TOKEN => Some(record.id().first()? % TOKEN_PARTS),
        kind::POLICY => Some(POLICY_PART),
        kind::JOIN_TOKEN | kind::CLOSED_TOKEN | kind::REVOKED_MEMBER => Some(IDENTITY_PART),
        _ => None,
    }
}

/// A token and the record that revokes or closes it have the same subject, so they stay or go
/// together.
fn subject(record: &Record) -> Hash {
    hash(record.id())
}

fn hash(bytes: &[u8]) -> Hash {
    sha256(bytes)
}

fn split(entry: &Entry) -> (Hash, u64) {
    let mut hash = Hash::default();
    let mut serial = [0; 8];
    hash.copy_from_slice(&entry[..size_of::<Hash>()]);
    serial.copy_from_slice(&entry[size_of::<Hash>()..]);
    (hash, u64::from_be_bytes(serial))
}

/// Returns the serial of a hash in sorted entries.
fn find(entries: &[u8], hash: &Hash) -> Option<u64> {
    let entries: &[Entry] = entries.as_chunks().0;
    let at = entries
        .binary_search_by_key(hash, |entry| split(entry).0)
        .ok()?;
    Some(split(&entries[at]).1)
}
