//! The cryptographic primitives. `crypto/disabled.rs` replaces this file in a build without the
//! `encryption` feature.

#![allow(missing_debug_implementations, reason = "these types hold secrets")]

use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

use crate::KeyError;

/// An AES key schedule for authenticated encryption.
pub struct Cipher(LessSafeKey);

impl Cipher {
    /// AES-GCM, with a key of 16, 24 or 32 bytes.
    pub fn gcm(key: &[u8]) -> Result<Self, KeyError> {
        match key.len() {
            16 => Self::new(&aead::AES_128_GCM, key),
            24 => Self::new(&aead::AES_192_GCM, key),
            _ => Self::new(&aead::AES_256_GCM, key),
        }
    }

    /// AES-256-GCM-SIV.
    pub fn gcm_siv(key: &[u8; 32]) -> Result<Self, KeyError> {
        Self::new(&aead::AES_256_GCM_SIV, key)
    }

    fn new(algorithm: &'static aead::Algorithm, key: &[u8]) -> Result<Self, KeyError> {
        // The library rejects a key only for its length.
        let key = UnboundKey::new(algorithm, key).or(Err(KeyError::Length(key.len())))?;
        Ok(Self(LessSafeKey::new(key)))
    }

    /// Encrypts in place, and returns the tag. Fails only for a plaintext over 64 GiB.
    pub fn seal(&self, nonce: [u8; 12], associated: &[u8], text: &mut [u8]) -> Option<[u8; 16]> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self
            .0
            .seal_in_place_separate_tag(nonce, Aad::from(associated), text);
        tag.ok()?.as_ref().try_into().ok()
    }

    /// Authenticates and decrypts a ciphertext that ends in its tag.
    pub fn open(&self, nonce: [u8; 12], associated: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let mut text = sealed.to_vec();
        let opened = self
            .0
            .open_in_place(nonce, Aad::from(associated), &mut text);
        let length = opened.ok()?.len();
        text.truncate(length);
        Some(text)
    }
}

/// An Ed25519 key pair.
pub struct KeyPair(Ed25519KeyPair);

impl KeyPair {
    pub fn from_seed(seed: &[u8; 32]) -> Result<Self, KeyError> {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed);
        pair.map(Self).or(Err(KeyError::Length(seed.len())))
    }

    pub fn public(&self) -> [u8; 32] {
        array(self.0.public_key())
    }

    pub fn sign(&self, message: &[u8]) -> [u8; 64] {
        array(self.0.sign(message))
    }
}

/// Verifies an Ed25519 signature.
pub fn is_signed(key: &[u8; 32], message: &[u8], signature: &[u8]) -> bool {
    let key = UnparsedPublicKey::new(&ED25519, key);
    key.verify(message, signature).is_ok()
}

/// The first `N` bytes of a SHA-256 hash.
pub fn sha256<const N: usize>(bytes: &[u8]) -> [u8; N] {
    array(digest(&SHA256, bytes))
}

fn array<const N: usize>(bytes: impl AsRef<[u8]>) -> [u8; N] {
    std::array::from_fn(|index| bytes.as_ref()[index])
}
