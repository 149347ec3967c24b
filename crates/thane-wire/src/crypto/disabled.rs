//! Replaces `crypto.rs` in a build without the `encryption` feature. No key can exist, and no
//! signature is valid.

#![allow(missing_debug_implementations, reason = "no value can exist")]

use std::convert::Infallible;

use crate::KeyError;

pub struct Cipher(Infallible);

impl Cipher {
    pub fn gcm(_: &[u8]) -> Result<Self, KeyError> {
        Err(KeyError::Unsupported)
    }

    pub fn gcm_siv(_: &[u8; 32]) -> Result<Self, KeyError> {
        Err(KeyError::Unsupported)
    }

    pub fn seal(&self, _: [u8; 12], _: &[u8], _: &mut [u8]) -> Option<[u8; 16]> {
        match self.0 {}
    }

    pub fn open(&self, _: [u8; 12], _: &[u8], _: &[u8]) -> Option<Vec<u8>> {
        match self.0 {}
    }
}

pub struct KeyPair(Infallible);

impl KeyPair {
    pub fn from_seed(_: &[u8; 32]) -> Result<Self, KeyError> {
        Err(KeyError::Unsupported)
    }

    pub fn public(&self) -> [u8; 32] {
        match self.0 {}
    }

    pub fn sign(&self, _: &[u8]) -> [u8; 64] {
        match self.0 {}
    }
}

pub fn is_signed(_: &[u8; 32], _: &[u8], _: &[u8]) -> bool {
    false
}

/// Without the layers, hashes only identify signed statements, all of which this build rejects.
/// A peer can make a node parse such a statement, so this must not panic.
pub fn sha256<const N: usize>(_: &[u8]) -> [u8; N] {
    [0; N]
}
