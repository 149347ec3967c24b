//! Members' signing keys, which let other members verify who published a message.
//!
//! Each member has an Ed25519 key pair, and announces its public key in a claim. Other members
//! trust the first key that they see (trust on first use). They trust a later key only if the
//! previous key signed it or an operator approves it. A node therefore cannot publish in another
//! member's name by joining later or by holding the gossip keys. If identities are required, only
//! the keys that an identity has endorsed count.

mod directory;

use std::fmt;
use std::sync::Arc;

use thane_wire::DecodeError;
use thane_wire::crypto::KeyPair;
pub(super) use thane_wire::crypto::is_signed;
use thane_wire::wire::{self, Maybe, Nested, Reader, Wire, Writer, wire};

pub(crate) use self::directory::KeyDirectory;
use super::messages::expect_fields;
use crate::config;

/// The domain separation label for signed claims.
const CLAIM: &str = "thane member key 1";

/// An Ed25519 public key.
pub type PublicKey = [u8; 32];
/// The random seed of a key pair.
pub type KeySeed = [u8; 32];
type Signature = [u8; 64];

/// A member's announcement of its public key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) member: Arc<str>,
    pub(crate) key: PublicKey,
    /// When the key was created, in milliseconds since the Unix epoch.
    pub(crate) made: u64,
    /// The previous key, and its signature.
    pub(crate) before: Option<(PublicKey, Signature)>,
    signature: Signature,
}

impl Claim {
    /// The signed bytes.
    fn statement(member: &str, key: &PublicKey, made: u64, before: Option<&PublicKey>) -> Vec<u8> {
        let mut out = Vec::new();
        let before: &[u8] = before.map_or(&[], |key| key);
        Writer::rpc(&mut out)
            .str(CLAIM)
            .str(member)
            .bytes(key)
            .uint(made)
            .bytes(before);
        out
    }

    /// Verifies the claim's signatures: by its own key, and by the previous key if there is one.
    fn is_authentic(&self) -> bool {
        let Self {
            member,
            key,
            made,
            before,
            signature,
        } = self;
        let statement = Self::statement(member, key, *made, before.as_ref().map(|(key, _)| key));
        is_signed(key, &statement, signature)
            && before
                .as_ref()
                .is_none_or(|(key, signature)| is_signed(key, &statement, signature))
    }

    pub(crate) fn digest(&self) -> u64 {
        thane_wire::gossip::digest(&wire::encode(self))
    }

    fn has_valid_name(&self) -> bool {
        (1..=config::NAME_BYTES_MAX).contains(&self.member.len())
    }
}

wire! {
    struct Claim[5..] { member, key, made, before: Maybe<Nested<2>>, signature } => has_valid_name
    enum Trust { 0 Trusted, 1 Doubted, 2 Distrusted }
    struct MemberKey { member, key, made, trust }
}

/// This member's own key pair.
pub(crate) struct OwnKey {
    seed: KeySeed,
    pair: KeyPair,
    pub(crate) claim: Claim,
}

/// Hides the private key from logs.
impl fmt::Debug for OwnKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnKey")
            .field("claim", &self.claim)
            .finish_non_exhaustive()
    }
}

impl OwnKey {
    /// Derives a key pair from its seed. The previous key signs it, so that other members trust it.
    pub(crate) fn new(
        seed: KeySeed,
        member: &Arc<str>,
        made: u64,
        before: Option<&Self>,
    ) -> Option<Self> {
        let pair = KeyPair::from_seed(&seed).ok()?;
        let key = pair.public();
        let statement =
            Claim::statement(member, &key, made, before.map(|before| &before.claim.key));
        let before = before.map(|before| (before.claim.key, before.sign(&statement)));
        let signature = pair.sign(&statement);
        Some(Self {
            seed,
            pair,
            claim: Claim {
                member: Arc::clone(member),
                key,
                made,
                before,
                signature,
            },
        })
    }

    pub(crate) fn sign(&self, what: &[u8]) -> Signature {
        self.pair.sign(what)
    }

    /// Encodes the key pair for storage.
    pub(crate) fn write(&self, w: &mut Writer<'_>) {
        w.array(2).bytes(&self.seed);
        self.claim.write(w);
    }

    /// Decodes a key pair. If the member has been renamed, it claims the same key under the new
    /// name.
    pub(crate) fn read(r: &mut Reader<'_>, member: &Arc<str>) -> Result<Self, DecodeError> {
        expect_fields(r, "own key", 2, "a member's own key has too few fields")?;
        let seed = KeySeed::read(r, "seed")?;
        let claim = Claim::read(r, "claim")?;
        let own = Self::new(seed, member, claim.made, None)
            .ok_or(DecodeError::Malformed("a member's own key is invalid"))?;
        Ok(if claim.member == *member && claim.key == own.claim.key {
            Self { claim, ..own }
        } else {
            own
        })
    }
}

/// The result of merging a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimResult {
    /// The claim is already known, or there are enough newer claims.
    Again,
    /// The key is trusted, because it is the member's first or the previous key signed it.
    Accepted,
    /// The member had a different key, which did not sign this key.
    Doubted,
    /// A signature is invalid.
    False,
}

/// The result of checking a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signed {
    Yes,
    No,
    /// The signature was made with an untrusted key.
    Doubted,
    /// No key is known for this member.
    Unknown,
}

/// A public key that a member has announced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberKey {
    /// The member's name.
    pub member: String,
    /// The key.
    pub key: PublicKey,
    /// When the key was created, in milliseconds since the Unix epoch, or 0 if it is known only
    /// from an operator.
    pub made: u64,
    /// Whether this node accepts messages signed with the key.
    pub trust: Trust,
}

/// Whether this member trusts a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// Messages signed with the key are accepted.
    Trusted,
    /// The key is new, and neither an operator nor a trusted key has confirmed it.
    Doubted,
    /// An operator has revoked the key on this node.
    Distrusted,
}

impl fmt::Display for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Trusted => "trusted",
            Self::Doubted => "doubted",
            Self::Distrusted => "distrusted",
        })
    }
}
