//! Join tokens, and the identities that they create.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::wire::{self, Reader, Wire, wire};
use thane_wire::{DecodeError, Error};

use super::grant::{Grant, name_and_key};
use super::record::{Record, SigningKey, kind};
use super::signature::{Label, PrivateKey, PublicKey, Signature, is_signed};

/// The version of the encodings of [`JoinToken`] and [`Identity`].
const VERSION: u32 = 1;

/// A private key that admits members, with the operator record that lists the names it may admit.
#[derive(Debug, Clone)]
pub struct JoinToken {
    key: PrivateKey,
    record: TokenRecord,
}

/// A well-formed `join-token` record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TokenRecord {
    pub(crate) id: PublicKey,
    pub(crate) grant: Grant,
    pub(crate) record: Record,
}

impl TokenRecord {
    pub(crate) fn of(record: &Record) -> Option<Self> {
        Some(Self {
            id: record.id()[..].try_into().ok()?,
            grant: Grant::of(record)?,
            record: record.clone(),
        })
    }
}

/// A join token's statement that a key belongs to a member. The member's name is stored elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AdmissionGrant {
    pub(crate) key: PublicKey,
    pub(crate) token: PublicKey,
    pub(crate) signature: Signature,
}

impl AdmissionGrant {
    /// Returns whether the token has signed this name and key. It says nothing about whether the
    /// token is trusted.
    pub(crate) fn is_signed_for(&self, name: &str) -> bool {
        is_signed(
            &self.token,
            Label::Credential,
            &name_and_key(name, &self.key),
            &self.signature,
        )
    }
}

/// The public part of a member's identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credential {
    pub(crate) name: String,
    pub(crate) admission: AdmissionGrant,
    pub(crate) record: TokenRecord,
}

/// A member's private key and its credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    key: PrivateKey,
    credential: Arc<Credential>,
}

struct StoredToken {
    seed: [u8; 32],
    record: Record,
}

struct StoredIdentity {
    name: String,
    seed: [u8; 32],
    signature: Signature,
    record: Record,
}

wire! {
    struct AdmissionGrant { key, token, signature }
    struct StoredToken { seed, record }
    struct StoredIdentity { name, seed, signature, record }
}

impl JoinToken {
    /// Creates a token from 32 random bytes.
    ///
    /// # Errors
    /// If the cryptographic library fails.
    pub fn new(
        operator: &SigningKey,
        seed: [u8; 32],
        grant: &Grant,
        serial: u64,
    ) -> Result<Self, Error> {
        let key = PrivateKey::from_seed(&seed)?;
        let record = operator.sign(
            kind::JOIN_TOKEN,
            &key.public(),
            serial,
            &wire::encode(grant),
        )?;
        Ok(Self {
            record: TokenRecord {
                id: key.public(),
                grant: grant.clone(),
                record,
            },
            key,
        })
    }

    /// Encodes the token, including its private key.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(&(
            VERSION,
            StoredToken {
                seed: *self.key.seed(),
                record: self.record().clone(),
            },
        ))
    }

    /// Decodes a token and verifies its signature. Whether its operator key is trusted is a
    /// separate question.
    ///
    /// # Errors
    /// If the bytes are damaged, or were written by a later release.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        const WHAT: &str = "join token";
        let StoredToken { seed, record } = decode_versioned(bytes, WHAT)?;
        let key = PrivateKey::from_seed(&seed)?;
        let record = verified(&record, WHAT)?;
        if record.id != key.public() {
            return Err(damaged(WHAT, "its key does not match its record"));
        }
        Ok(Self { key, record })
    }

    /// The token's public key.
    pub fn id(&self) -> PublicKey {
        self.record.id
    }

    /// The names that the token admits, and their role.
    pub fn grant(&self) -> &Grant {
        &self.record.grant
    }

    /// The token's operator record.
    pub fn record(&self) -> &Record {
        &self.record.record
    }

    /// Creates a member's identity from 32 random bytes.
    ///
    /// # Errors
    /// If the token does not cover the name.
    pub fn admit(&self, name: &str, member_seed: [u8; 32]) -> Result<Identity, Error> {
        if !self.grant().covers(name) {
            return Err(Error::invalid(format!(
                "the join token is for {:?}, but this member's name is {name:?}; change the name, \
                 or use another token",
                self.grant().names()
            )));
        }
        self.admit_unchecked(name, member_seed)
    }

    pub(super) fn admit_unchecked(
        &self,
        name: &str,
        member_seed: [u8; 32],
    ) -> Result<Identity, Error> {
        let key = PrivateKey::from_seed(&member_seed)?;
        let signature = self
            .key
            .sign(Label::Credential, &name_and_key(name, &key.public()));
        let admission = AdmissionGrant {
            key: key.public(),
            token: self.id(),
            signature,
        };
        Ok(Identity {
            key,
            credential: Arc::new(Credential {
                name: name.to_owned(),
                admission,
                record: self.record.clone(),
            }),
        })
    }
}

impl Identity {
    /// Encodes the identity, including its private key.
    pub fn encode(&self) -> Vec<u8> {
        let Credential {
            name,
            admission,
            record,
        } = self.credential().clone();
        let stored = StoredIdentity {
            name,
            seed: *self.seed(),
            signature: admission.signature,
            record: record.record,
        };
        wire::encode(&(VERSION, stored))
    }

    /// Decodes an identity and verifies its signatures. Whether its operator key is trusted is a
    /// separate question.
    ///
    /// # Errors
    /// If the bytes are damaged, or were written by a later release.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        const WHAT: &str = "identity";
        let StoredIdentity {
            name,
            seed,
            signature,
            record,
        } = decode_versioned(bytes, WHAT)?;
        let key = PrivateKey::from_seed(&seed)?;
        let record = verified(&record, WHAT)?;
        let admission = AdmissionGrant {
            key: key.public(),
            token: record.id,
            signature,
        };
        if !record.grant.covers(&name) || !admission.is_signed_for(&name) {
            return Err(damaged(
                WHAT,
                "its join token did not sign this name and key",
            ));
        }
        Ok(Self {
            key,
            credential: Arc::new(Credential {
                name,
                admission,
                record,
            }),
        })
    }

    /// The seed of the member's Ed25519 key, with which it authenticates in TLS.
    pub fn seed(&self) -> &[u8; 32] {
        self.key.seed()
    }

    /// The public part.
    pub fn credential(&self) -> &Credential {
        &self.credential
    }

    pub(crate) fn sign(&self, label: Label, statement: &[u8]) -> Signature {
        self.key.sign(label, statement)
    }
}

impl Credential {
    /// The member's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The member's public key.
    pub fn key(&self) -> PublicKey {
        self.admission.key
    }

    /// The ID of the join token that admitted the member.
    pub fn token(&self) -> PublicKey {
        self.admission.token
    }

    /// The names that this token admits, and their role.
    pub fn grant(&self) -> &Grant {
        &self.record.grant
    }

    /// The token's operator record, as it was when the member was admitted.
    pub fn record(&self) -> &Record {
        &self.record.record
    }
}

fn decode_versioned<T: Wire>(bytes: &[u8], what: &'static str) -> Result<T, Error> {
    let bytes = Bytes::copy_from_slice(bytes);
    let reader = &mut Reader::of(&bytes);
    let malformed = |error: DecodeError| damaged(what, &error.to_string());
    match reader.u32("version").map_err(malformed)? {
        VERSION => T::read(reader, what).map_err(malformed),
        other => Err(Error::invalid(format!(
            "the {what} has format {other}, and this version of Thane reads format {VERSION}; \
             upgrade Thane"
        ))),
    }
}

fn verified(record: &Record, what: &str) -> Result<TokenRecord, Error> {
    let token = TokenRecord::of(record)
        .ok_or_else(|| damaged(what, "its record is not that of a join token"))?;
    if record.has_valid_signature() {
        Ok(token)
    } else {
        Err(damaged(what, "the operator's signature is invalid"))
    }
}

fn damaged(what: &str, problem: &str) -> Error {
    Error::invalid(format!("the {what} is damaged: {problem}"))
}
