//! The format of a record, and its signature.
//!
//! A record is the msgpack values `version, kind, id, serial, body, signer`, followed by 64 raw
//! bytes: the Ed25519 signature of a label and everything before it. Every byte is signed, so a
//! record has exactly one encoding.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::crypto::sha256;
use thane_wire::wire::{self, Reader, Wire, Writer, wire};
use thane_wire::{DecodeError, Error};

use super::limits::{
    ID_BYTES_MAX, KIND_BYTES_MAX, PAGE_BYTES_MAX, PAGE_RECORDS_MAX, RECORD_BYTES_MAX,
};
use super::signature::{Label, PrivateKey, PublicKey, is_signed};

/// The number of the layer that replicates the records.
pub(crate) const LAYER: u8 = 23;
const VERSION: u32 = 1;
const SIGNATURE_BYTES: usize = 64;

/// The kinds of records that this release writes.
///
/// A kind whose name starts with `revoked-` or `closed-` is a [revocation](Record::is_revocation),
/// even if this release does not know it.
pub mod kind {
    /// An access policy. Its ID is the policy's name.
    pub const POLICY: &str = "policy";
    /// An API token. Its ID is the SHA-256 of the secret.
    pub const TOKEN: &str = "token";
    /// The revocation of the token with the same ID.
    pub const REVOKED_TOKEN: &str = "revoked-token";
    /// A [join token](crate::identity::JoinToken). Its ID is the token's public key.
    pub const JOIN_TOKEN: &str = "join-token";
    /// The revocation of a member. Its ID is the member's public key.
    pub const REVOKED_MEMBER: &str = "revoked-member";
    /// Closes the join token with the same ID to all members that the record does not list. If one
    /// more byte follows the ID, the record covers only the members whose hash starts with that
    /// byte.
    pub const CLOSED_TOKEN: &str = "closed-token";
    /// A [checkpoint](crate::operator::checkpoint). Its ID starts with its part.
    pub const CHECKPOINT: &str = "checkpoint";
}

/// The first half of a record's SHA-256.
pub(crate) type Fingerprint = [u8; 16];

/// A well-formed record, whose signature has not necessarily been verified. Clones are cheap.
#[derive(Clone)]
pub struct Record(Arc<Parsed>);

struct Parsed {
    statement: Statement,
    encoded: Bytes,
    fingerprint: Fingerprint,
}

/// The signed part of a record, after its version.
struct Statement {
    kind: String,
    id: Bytes,
    serial: u64,
    body: Bytes,
    signer: PublicKey,
}

wire! {
    struct Statement { kind, id, serial, body, signer } => is_valid
}

impl Statement {
    fn is_valid(&self) -> bool {
        let is_word = self
            .kind
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        is_word && (1..=KIND_BYTES_MAX).contains(&self.kind.len()) && self.id.len() <= ID_BYTES_MAX
    }
}

impl Record {
    /// Whether the serial leaves ample room for later versions. A serial derived from a clock
    /// always does, but the holder of a stolen key could sign a much larger serial.
    pub fn has_plausible_serial(&self) -> bool {
        self.serial() < 1 << 62
    }

    /// Decodes a record. It copies the bytes, so that a record never keeps a larger message in
    /// memory.
    ///
    /// # Errors
    /// If the record is malformed, too large, or of a later version.
    pub fn decode(encoded: &[u8]) -> Result<Self, DecodeError> {
        if !(SIGNATURE_BYTES..=RECORD_BYTES_MAX).contains(&encoded.len()) {
            return Err(DecodeError::Malformed(
                "an operator record has an invalid size",
            ));
        }
        let encoded = Bytes::copy_from_slice(encoded);
        let signed = encoded.slice(..encoded.len() - SIGNATURE_BYTES);
        let reader = &mut Reader::of(&signed);
        if reader.u32("version")? != VERSION {
            return Err(DecodeError::Malformed(
                "an operator record was written by a later release",
            ));
        }
        let statement = Statement::read(reader, "record")?;
        let fingerprint = sha256(&encoded);
        Ok(Self(Arc::new(Parsed {
            statement,
            encoded,
            fingerprint,
        })))
    }

    /// The encoded record, including its signature.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0.encoded
    }

    /// One of the [`kind`]s, or a kind of a later release.
    pub fn kind(&self) -> &str {
        &self.0.statement.kind
    }

    /// Identifies the record among those of its kind.
    pub fn id(&self) -> &Bytes {
        &self.0.statement.id
    }

    /// Orders the versions of a record.
    pub fn serial(&self) -> u64 {
        self.0.statement.serial
    }

    /// The contents, whose format depends on the kind.
    pub fn body(&self) -> &Bytes {
        &self.0.statement.body
    }

    /// The key that the record claims to be signed with.
    pub fn signer(&self) -> &PublicKey {
        &self.0.statement.signer
    }

    /// Returns whether the record withdraws something. Such a record stays in effect even if its
    /// key is no longer trusted.
    pub fn is_revocation(&self) -> bool {
        self.kind().starts_with("revoked-") || self.kind().starts_with("closed-")
    }

    /// Returns whether [`Record::signer`] has signed the record.
    pub fn has_valid_signature(&self) -> bool {
        let (signed, signature) = self
            .0
            .encoded
            .split_at(self.0.encoded.len() - SIGNATURE_BYTES);
        is_signed(self.signer(), Label::Record, signed, signature)
    }

    /// Splits records into groups that each fit in one command or message.
    pub fn pages(mut records: &[Self]) -> impl Iterator<Item = &[Self]> {
        std::iter::from_fn(move || {
            let page;
            (page, records) = records.split_at(page_len(records.iter()));
            (!page.is_empty()).then_some(page)
        })
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        self.0.fingerprint
    }

    /// Records with the same slot replace each other. A revocation has the slot of its token, so
    /// that a member that has the revocation can neither accept the token nor pass it on.
    #[cfg(feature = "layers")]
    pub(crate) fn slot(&self) -> Bytes {
        let kind = if self.kind() == kind::REVOKED_TOKEN {
            kind::TOKEN
        } else {
            self.kind()
        };
        [kind.as_bytes(), b"/", self.id()].concat().into()
    }
}

/// Returns how many records, counted from the start, fit in one page.
pub(crate) fn page_len<'a>(records: impl Iterator<Item = &'a Record>) -> usize {
    let mut bytes = 0;
    records
        .take(PAGE_RECORDS_MAX)
        .take_while(|record| {
            bytes += record.as_bytes().len();
            bytes <= PAGE_BYTES_MAX
        })
        .count()
}

impl Wire for Record {
    fn write(&self, w: &mut Writer<'_>) {
        w.bytes(self.as_bytes());
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        Self::decode(r.bytes(field)?.unwrap_or_default())
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Record {}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Statement {
            kind, id, serial, ..
        } = &self.0.statement;
        f.debug_struct("Record")
            .field("kind", kind)
            .field("id", id)
            .field("serial", serial)
            .finish()
    }
}

/// Returns whether the signature is this key's [response](SigningKey::sign_login) to the challenge.
pub fn is_login(key: &PublicKey, challenge: &[u8], signature: &[u8]) -> bool {
    is_signed(key, Label::Login, challenge, signature)
}

/// An operator's private key.
#[derive(Debug)]
pub struct SigningKey(PrivateKey);

impl SigningKey {
    /// Derives the key from 32 random bytes.
    ///
    /// # Errors
    /// If the cryptographic library fails.
    pub fn from_seed(seed: &[u8; 32]) -> Result<Self, Error> {
        PrivateKey::from_seed(seed).map(Self)
    }

    /// The key that verifies this key's signatures.
    pub fn public_key(&self) -> PublicKey {
        self.0.public()
    }

    /// Signs an agent's challenge, to prove possession of the key.
    pub fn sign_login(&self, challenge: &[u8]) -> [u8; SIGNATURE_BYTES] {
        self.0.sign(Label::Login, challenge)
    }

    /// Creates a record.
    ///
    /// # Errors
    /// If the record would exceed a [limit](crate::operator::limits), or `kind` has characters
    /// other than `a-z`, `0-9` and `-`.
    pub fn sign(&self, kind: &str, id: &[u8], serial: u64, body: &[u8]) -> Result<Record, Error> {
        let id = Bytes::copy_from_slice(id);
        let body = Bytes::copy_from_slice(body);
        let statement = Statement {
            kind: kind.to_owned(),
            id,
            serial,
            body,
            signer: self.public_key(),
        };
        let mut encoded = wire::encode(&(VERSION, statement));
        let signature = self.0.sign(Label::Record, &encoded);
        encoded.extend_from_slice(&signature);
        if encoded.len() > RECORD_BYTES_MAX {
            let size = encoded.len();
            return Err(Error::invalid(format!(
                "the {kind} has {size} bytes, but the maximum is {RECORD_BYTES_MAX}"
            )));
        }
        Record::decode(&encoded)
            .map_err(|error| Error::invalid(format!("cannot sign the {kind}: {error}")))
    }
}
