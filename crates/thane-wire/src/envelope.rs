//! The encrypted envelope: version, nonce, AES-GCM ciphertext, tag. (Serf: memberlist's
//! `security.go`.)

use crate::Keyring;
use crate::packet::PacketError;

const VERSION_BYTES: usize = 1;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
/// Version 0 pads to blocks of this size. A plaintext that fills its last block gets a whole block
/// of padding.
const BLOCK_BYTES: usize = 16;

/// The envelope version to write. Both versions are always accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    /// Version 0, used by protocol version 1: the plaintext is padded.
    Padded,
    /// Version 1: no padding.
    Plain,
}

impl Version {
    fn byte(self) -> u8 {
        match self {
            Self::Padded => 0,
            Self::Plain => 1,
        }
    }

    /// Maximum number of bytes that encryption adds. memberlist subtracts this from a packet's
    /// budget.
    pub(crate) fn overhead(self) -> usize {
        let padding = if self == Self::Padded { BLOCK_BYTES } else { 0 };
        VERSION_BYTES + NONCE_BYTES + TAG_BYTES + padding
    }

    /// Length of the envelope around a plaintext.
    pub(crate) fn sealed_len(self, plaintext_len: usize) -> usize {
        VERSION_BYTES + NONCE_BYTES + TAG_BYTES + plaintext_len + self.padding(plaintext_len)
    }

    fn padding(self, plaintext_len: usize) -> usize {
        match self {
            Self::Padded => BLOCK_BYTES - plaintext_len % BLOCK_BYTES,
            Self::Plain => 0,
        }
    }
}

/// Encrypts `plaintext` with the primary key, and appends the envelope.
///
/// # Panics
/// If there is no key, which callers rule out, or if the plaintext exceeds 64 GiB.
pub(crate) fn seal(
    keyring: &Keyring,
    version: Version,
    nonce: [u8; 12],
    associated: &[u8],
    plaintext: &[u8],
    out: &mut Vec<u8>,
) {
    let key = keyring
        .primary()
        .expect("callers encrypt only if there is a key");
    let padding = version.padding(plaintext.len());
    out.reserve(version.sealed_len(plaintext.len()));
    out.push(version.byte());
    out.extend_from_slice(&nonce);
    let start = out.len();
    out.extend_from_slice(plaintext);
    out.resize(out.len() + padding, padding as u8);
    let tag = key
        .cipher()
        .seal(nonce, associated, &mut out[start..])
        .expect("AES-GCM fails only for plaintexts over 64 GiB");
    out.extend_from_slice(&tag);
}

/// Decrypts an envelope with the first key in the keyring that works. The plaintext may be empty.
pub(crate) fn open(
    keyring: &Keyring,
    associated: &[u8],
    envelope: &[u8],
) -> Result<Vec<u8>, PacketError> {
    let version = match envelope.first() {
        None => return Err(PacketError::Empty),
        Some(0) => Version::Padded,
        Some(1) => Version::Plain,
        Some(_) => {
            return Err(PacketError::Envelope(
                "its first byte is not a known version; is it encrypted?",
            ));
        }
    };
    let parts = envelope[VERSION_BYTES..].split_first_chunk();
    let Some((nonce, sealed)) = parts.filter(|_| envelope.len() >= version.overhead()) else {
        return Err(PacketError::Envelope("it is too short; is it encrypted?"));
    };
    let keys = keyring.keys();
    let mut plaintext = keys
        .iter()
        .find_map(|key| key.cipher().open(*nonce, associated, sealed))
        .ok_or(PacketError::Decrypt { keys: keys.len() })?;
    if version == Version::Padded {
        let length = unpadded_len(&plaintext)?;
        plaintext.truncate(length);
    }
    Ok(plaintext)
}

/// Validates the padding. The version byte is not authenticated, so even an authentic plaintext may
/// be missing its padding.
fn unpadded_len(plaintext: &[u8]) -> Result<usize, PacketError> {
    let wrong = PacketError::Envelope("its padding is invalid");
    let Some(&padding) = plaintext.last() else {
        return Err(wrong);
    };
    let Some(length) = plaintext.len().checked_sub(usize::from(padding)) else {
        return Err(wrong);
    };
    let right = (1..=BLOCK_BYTES).contains(&usize::from(padding))
        && plaintext[length..].iter().all(|&byte| byte == padding);
    if right { Ok(length) } else { Err(wrong) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Key;

    #[test]
    fn every_padding_length_round_trips() {
        let ring = Keyring::new([Key::new(&[7; 24]).unwrap()]);
        for version in [Version::Padded, Version::Plain] {
            for length in 0..=64 {
                let plaintext = vec![16; length];
                let mut out = vec![0xee];
                seal(&ring, version, [9; 12], b"label", &plaintext, &mut out);
                assert_eq!(out.len() - 1, version.sealed_len(length));
                assert_eq!(open(&ring, b"label", &out[1..]), Ok(plaintext));
                assert!(open(&ring, b"labe", &out[1..]).is_err());
            }
        }
    }

    #[test]
    fn lengths_are_memberlists() {
        let rows: serde_json::Value =
            serde_json::from_str(include_str!("../tests/vectors/gossip/envelope_length.json"))
                .unwrap();
        let rows = rows.as_array().unwrap();
        assert!(!rows.is_empty());
        for row in rows {
            let number = |name: &str| usize::try_from(row[name].as_u64().unwrap()).unwrap();
            let version = if number("version") == 0 {
                Version::Padded
            } else {
                Version::Plain
            };
            assert_eq!(
                version.sealed_len(number("plaintext_len")),
                number("envelope_len"),
                "{row}"
            );
        }
        eprintln!(
            "compat: lengths of encrypted envelopes | cases={0} same={0} listed=0",
            rows.len()
        );
    }

    #[test]
    fn padding_is_one_to_sixteen_equal_bytes() {
        for (plaintext, length) in [
            (&[16; 16][..], Some(0)),
            (&[9, 2, 2], Some(1)),
            (&[1], Some(0)),
            (&[9, 1, 2], None),
            (&[0], None),
        ] {
            assert_eq!(unpadded_len(plaintext).ok(), length, "{plaintext:?}");
        }
        assert!(unpadded_len(&[]).is_err());
        assert!(unpadded_len(&[3, 3]).is_err());
        assert!(unpadded_len(&[17; 32]).is_err());
    }
}
