//! Operator keys, and their text forms.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use thane_core::operator::{PublicKey, SigningKey, is_login};

use crate::Error;
use crate::system::random;

/// The prefix of a private key's text form, so that the key cannot be mistaken for a public key or
/// a gossip key.
const PRIVATE_PREFIX: &str = "thane-operator-private-key-1:";
/// The prefix of the response to a challenge, which a client presents in place of a token.
const LOGIN_PREFIX: &str = "thane-operator-login-1:";

/// The public half of an [`OperatorKey`]. Its text form is 32 bytes in base64.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperatorPublicKey(pub PublicKey);

impl FromStr for OperatorPublicKey {
    type Err = Error;

    /// The error never quotes the text, which may be a secret that was put in the wrong place.
    fn from_str(text: &str) -> Result<Self, Error> {
        if text.contains(PRIVATE_PREFIX) {
            return Err(Error::invalid(
                "this is a private operator key; use its public key instead",
            ));
        }
        decode(text).map(Self).ok_or_else(|| {
            Error::invalid(
                "invalid operator public key: expected the 44 characters that 'thane operator \
                 keygen' prints",
            )
        })
    }
}

impl fmt::Display for OperatorPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

impl fmt::Debug for OperatorPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OperatorPublicKey({self})")
    }
}

/// The private key with which an operator signs policies, tokens and revocations. No member needs
/// it.
pub struct OperatorKey {
    seed: [u8; 32],
    pub(crate) signing: SigningKey,
}

impl OperatorKey {
    /// Creates a random key.
    ///
    /// # Errors
    /// If the operating system provides no randomness.
    pub fn generate() -> Result<Self, Error> {
        Self::from_seed(random()?)
    }

    fn from_seed(seed: [u8; 32]) -> Result<Self, Error> {
        Ok(Self {
            seed,
            signing: SigningKey::from_seed(&seed)?,
        })
    }

    /// Returns the key for members to trust.
    pub fn public_key(&self) -> OperatorPublicKey {
        OperatorPublicKey(self.signing.public_key())
    }

    /// Returns the secret that proves possession of this key to
    /// [`Authorizer::log_in`](super::Authorizer::log_in).
    pub fn login(&self, challenge: &[u8]) -> String {
        let proof = [
            &self.public_key().0[..],
            &self.signing.sign_login(challenge),
        ]
        .concat();
        format!("{LOGIN_PREFIX}{}", STANDARD.encode(proof))
    }

    /// Returns the contents of a key file, which [`str::parse`] reads. The public key is in a
    /// comment.
    pub fn to_secret_text(&self) -> String {
        format!(
            "# public key: {}\n{PRIVATE_PREFIX}{}\n",
            self.public_key(),
            STANDARD.encode(self.seed)
        )
    }
}

impl FromStr for OperatorKey {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let seed = text
            .lines()
            .find_map(|line| line.trim().strip_prefix(PRIVATE_PREFIX))
            .and_then(decode);
        Self::from_seed(seed.ok_or_else(|| {
            Error::invalid(
                "not a private operator key; use the file that 'thane operator keygen' wrote",
            )
        })?)
    }
}

/// Hides the private key from logs.
impl fmt::Debug for OperatorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OperatorKey")
            .field("public", &self.public_key())
            .finish_non_exhaustive()
    }
}

/// Returns the key that has made this [login](OperatorKey::login), if the secret is one and matches
/// the challenge.
pub(super) fn key_of_login(secret: &str, challenge: &[u8]) -> Option<OperatorPublicKey> {
    let proof = STANDARD.decode(secret.strip_prefix(LOGIN_PREFIX)?).ok()?;
    let (key, signature) = proof.split_first_chunk()?;
    is_login(key, challenge, signature).then_some(OperatorPublicKey(*key))
}

fn decode(text: &str) -> Option<[u8; 32]> {
    STANDARD.decode(text.trim()).ok()?.try_into().ok()
}
