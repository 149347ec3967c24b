//! Keys and keyrings. (Serf: memberlist's `keyring.go`.)

use std::fmt;
use std::sync::Arc;

use base64::alphabet::STANDARD;
use base64::engine::{Engine, GeneralPurpose, GeneralPurposeConfig};
use thiserror::Error;

use crate::crypto::Cipher;

/// Go's `base64.StdEncoding`: padding is required, and trailing bits need not be zero.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// An AES key of 16, 24 or 32 bytes. Its `Debug` output never shows the bytes.
#[derive(Clone)]
pub struct Key {
    bytes: Vec<u8>,
    /// The key schedule, computed once and shared by all clones.
    cipher: Arc<Cipher>,
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Key {}

/// Why a key or a keyring change was rejected. The first three messages match Serf's, because they
/// are sent to Serf users.
#[derive(Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The key is not 16, 24 or 32 bytes long.
    #[error("key size must be 16, 24 or 32 bytes")]
    Length(usize),
    /// An attempt to `use` a key that is not installed.
    #[error("requested key is not in the keyring")]
    NotInRing,
    /// An attempt to `remove` the primary key.
    #[error("removing the primary key is not allowed")]
    RemovesPrimary,
    /// The key is not valid base64.
    #[error("the key is not standard base64: {0}")]
    Base64(String),
    /// This build has no cryptography.
    #[error(
        "this program was built without encryption; enable the Cargo feature `encryption` of \
         thane-node"
    )]
    Unsupported,
}

/// Prints the error message, because a failing `main` shows its error with `Debug`.
impl fmt::Debug for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Key {
    /// Creates a key from raw bytes.
    ///
    /// # Errors
    /// [`KeyError::Length`] unless there are 16, 24 or 32 bytes, or [`KeyError::Unsupported`].
    pub fn new(bytes: &[u8]) -> Result<Self, KeyError> {
        Ok(Self {
            bytes: bytes.to_vec(),
            cipher: Arc::new(Cipher::gcm(bytes)?),
        })
    }

    /// Parses standard base64 with padding, the format used in configuration files and on the
    /// command line. Like Go, it skips line breaks and ignores trailing bits.
    ///
    /// # Errors
    /// [`KeyError::Base64`] or [`KeyError::Length`].
    pub fn from_base64(text: &str) -> Result<Self, KeyError> {
        let unbroken: Vec<u8> = text
            .bytes()
            .filter(|byte| !matches!(byte, b'\r' | b'\n'))
            .collect();
        let bytes = BASE64
            .decode(unbroken)
            .map_err(|error| KeyError::Base64(error.to_string()))?;
        Self::new(&bytes)
    }

    /// Encodes the key as standard base64 with padding.
    pub fn to_base64(&self) -> String {
        BASE64.encode(&self.bytes)
    }

    /// The raw bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn cipher(&self) -> &Cipher {
        &self.cipher
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({} bits)", self.bytes.len() * 8)
    }
}

/// An ordered list of distinct keys, with the primary key first. Encryption uses the primary key,
/// and decryption tries every key. An empty keyring disables encryption.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keyring {
    keys: Vec<Key>,
}

impl Keyring {
    /// Creates a keyring from these keys, in order and without duplicates. The first becomes the
    /// primary key.
    pub fn new(keys: impl IntoIterator<Item = Key>) -> Self {
        let mut ring = Self::default();
        for key in keys {
            ring.install(key);
        }
        ring
    }

    /// Whether encryption is off.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The key used for encryption.
    pub fn primary(&self) -> Option<&Key> {
        self.keys.first()
    }

    /// All keys, the primary first.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Appends a key unless it is already installed. The first key in an empty keyring becomes the
    /// primary.
    pub fn install(&mut self, key: Key) {
        if !self.keys.contains(&key) {
            self.keys.push(key);
        }
    }

    /// Makes an installed key the primary; the others keep their order.
    ///
    /// # Errors
    /// [`KeyError::NotInRing`], leaving the keyring unchanged.
    pub fn use_key(&mut self, key: &Key) -> Result<(), KeyError> {
        let at = self
            .keys
            .iter()
            .position(|k| k == key)
            .ok_or(KeyError::NotInRing)?;
        let key = self.keys.remove(at);
        self.keys.insert(0, key);
        Ok(())
    }

    /// Removes a key. Does nothing if it is not installed.
    ///
    /// # Errors
    /// [`KeyError::RemovesPrimary`], leaving the keyring unchanged.
    pub fn remove(&mut self, key: &Key) -> Result<(), KeyError> {
        if self.primary() == Some(key) {
            return Err(KeyError::RemovesPrimary);
        }
        self.keys.retain(|k| k != key);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> Key {
        Key::new(&[byte; 16]).unwrap()
    }

    #[test]
    fn only_three_lengths_are_keys() {
        for length in 0..40 {
            let made = Key::new(&vec![1; length]).map(|key| key.as_bytes().len());
            let wanted = if [16, 24, 32].contains(&length) {
                Ok(length)
            } else {
                Err(KeyError::Length(length))
            };
            assert_eq!(made, wanted);
        }
    }

    #[test]
    fn base64_is_read_as_go_reads_it() {
        let text = "AQEBAQEBAQEBAQEBAQEBAQ==";
        assert_eq!(key(1).to_base64(), text);
        assert_eq!(Key::from_base64(text), Ok(key(1)));
        assert_eq!(
            Key::from_base64("AQEBAQEBAQEB\r\nAQEBAQEBAQ==\n"),
            Ok(key(1))
        );
        assert_eq!(
            Key::from_base64("AQEBAQEBAQEBAQEBAQEBAf=="),
            Ok(key(1)),
            "left-over bits"
        );
        for bad in [
            "AQEBAQEBAQEBAQEBAQEBAQ",
            "AQEBAQEBAQEBAQEBAQEBA_==",
            " AQEBAQEBAQEBAQEBAQEBAQ==",
            "!",
        ] {
            assert!(
                matches!(Key::from_base64(bad), Err(KeyError::Base64(_))),
                "{bad}"
            );
        }
        assert_eq!(Key::from_base64("AQE="), Err(KeyError::Length(2)));
    }

    #[test]
    fn debug_output_hides_the_key() {
        assert_eq!(format!("{:?}", key(7)), "Key(128 bits)");
    }

    #[test]
    fn the_primary_moves_and_stays_put() {
        let mut ring = Keyring::new([key(1), key(2), key(1)]);
        assert_eq!(ring.keys(), [key(1), key(2)]);
        ring.install(key(3));
        ring.install(key(2));
        assert_eq!(ring.keys(), [key(1), key(2), key(3)]);
        assert_eq!(ring.use_key(&key(4)), Err(KeyError::NotInRing));
        assert_eq!(ring.remove(&key(1)), Err(KeyError::RemovesPrimary));
        assert_eq!(ring.use_key(&key(3)), Ok(()));
        assert_eq!(ring.keys(), [key(3), key(1), key(2)]);
        assert_eq!(ring.remove(&key(1)), Ok(()));
        assert_eq!(ring.remove(&key(9)), Ok(()));
        assert_eq!(ring.keys(), [key(3), key(2)]);
    }
}
