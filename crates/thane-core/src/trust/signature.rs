//! Ed25519 signatures with labels.

use std::fmt;
use std::sync::Arc;

use thane_wire::Error;
use thane_wire::crypto::{self, KeyPair};

/// An Ed25519 public key.
pub type PublicKey = [u8; 32];

pub(crate) type Signature = [u8; 64];

/// What a signature is for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Label {
    Record,
    Credential,
    Announcement,
    #[cfg_attr(
        not(feature = "layers"),
        expect(dead_code, reason = "topics sign with it")
    )]
    TopicKey,
    Login,
}

impl Label {
    /// Returns the signed bytes. No label is a prefix of another.
    fn before(self, statement: &[u8]) -> Vec<u8> {
        let label = match self {
            Self::Record => "thane operator record 1",
            Self::Credential => "thane member credential 1",
            Self::Announcement => "thane member announcement 1",
            Self::TopicKey => "thane topic key endorsement 1",
            Self::Login => "thane operator login 1",
        };
        [label.as_bytes(), statement].concat()
    }
}

/// Returns whether `key` has signed the statement under this label.
pub(crate) fn is_signed(key: &PublicKey, label: Label, statement: &[u8], signature: &[u8]) -> bool {
    crypto::is_signed(key, &label.before(statement), signature)
}

/// A private key. Clones are cheap.
#[derive(Clone)]
pub(crate) struct PrivateKey {
    seed: [u8; 32],
    public: PublicKey,
    pair: Arc<KeyPair>,
}

impl PrivateKey {
    pub(crate) fn from_seed(seed: &[u8; 32]) -> Result<Self, Error> {
        let pair = KeyPair::from_seed(seed)
            .map_err(|rejected| Error::invalid(format!("cannot derive the key: {rejected}")))?;
        Ok(Self {
            seed: *seed,
            public: pair.public(),
            pair: Arc::new(pair),
        })
    }

    pub(crate) fn seed(&self) -> &[u8; 32] {
        &self.seed
    }

    pub(crate) fn public(&self) -> PublicKey {
        self.public
    }

    pub(crate) fn sign(&self, label: Label, statement: &[u8]) -> Signature {
        self.pair.sign(&label.before(statement))
    }
}

impl PartialEq for PrivateKey {
    fn eq(&self, other: &Self) -> bool {
        self.public == other.public
    }
}

impl Eq for PrivateKey {}

/// Hides the private key from logs.
impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrivateKey")
            .field("public", &self.public)
            .finish_non_exhaustive()
    }
}
