//! The format of an authenticated datagram, and the keys of one handshake.
//!
//! | bytes | contents |
//! | --- | --- |
//! | 1 | 131 |
//! | 4 | the ID of the key |
//! | 8 | a counter, big-endian |
//! | n | the packet, encrypted with AES-256-GCM-SIV |
//! | 16 | the tag |
//!
//! The first three fields are the associated data, and the counter is the nonce. GCM-SIV stays safe
//! if a resumed virtual machine repeats a counter.

use std::fmt;

use thane_core::identity::PacketFault;
use thane_wire::crypto::Cipher;
use thane_wire::secure::{DATAGRAM, DATAGRAM_HEADER_BYTES, DATAGRAM_OVERHEAD, DatagramHeader};

use super::replay::ReplayWindow;

const KEY_BYTES: usize = 32;

pub(super) type KeyId = [u8; 4];

/// The output of the TLS exporter: the dialer's key and its ID, then the acceptor's.
pub(super) type KeyMaterial = [[u8; KEY_BYTES + size_of::<KeyId>()]; 2];

/// Whether this node dialed or accepted a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Dialer,
    Acceptor,
}

/// A datagram whose contents have not been authenticated yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Datagram<'a> {
    header: DatagramHeader,
    sealed: &'a [u8],
}

impl<'a> Datagram<'a> {
    pub(super) fn decode(bytes: &'a [u8]) -> Result<Self, PacketFault> {
        let (header, sealed) =
            DatagramHeader::decode(bytes).map_err(|_malformed| PacketFault::Forged)?;
        Ok(Self { header, sealed })
    }

    pub(super) fn key_id(&self) -> KeyId {
        self.header.key_id
    }
}

/// The key for one direction. The cipher's state is not stored, because it is ten times as large
/// and cheap to derive for each packet.
struct Key {
    secret: [u8; KEY_BYTES],
    id: KeyId,
}

impl Key {
    fn new(material: &[u8; KEY_BYTES + size_of::<KeyId>()]) -> Self {
        let [secret @ .., a, b, c, d] = *material;
        Self {
            secret,
            id: [a, b, c, d],
        }
    }

    fn cipher(&self) -> Option<Cipher> {
        Cipher::gcm_siv(&self.secret).ok()
    }
}

fn nonce(counter: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&counter.to_be_bytes());
    nonce
}

/// The datagram keys that one handshake has exported, with the counters of both directions.
pub(crate) struct Session {
    sending: Key,
    receiving: Key,
    next_counter: u64,
    window: ReplayWindow,
}

impl Session {
    pub(super) fn new([dialer, acceptor]: &KeyMaterial, side: Side) -> Self {
        let (sending, receiving) = match side {
            Side::Dialer => (dialer, acceptor),
            Side::Acceptor => (acceptor, dialer),
        };
        Self {
            sending: Key::new(sending),
            receiving: Key::new(receiving),
            next_counter: 0,
            window: ReplayWindow::default(),
        }
    }

    /// The key ID in the datagrams that this session decrypts.
    pub(super) fn receiving_id(&self) -> KeyId {
        self.receiving.id
    }

    /// Returns `None` if the cryptographic library fails.
    pub(super) fn seal(&mut self, packet: &[u8]) -> Option<Vec<u8>> {
        let counter = self.next_counter;
        self.next_counter = counter.checked_add(1)?;
        let header = DatagramHeader {
            key_id: self.sending.id,
            counter,
        }
        .encode();
        let mut datagram = Vec::with_capacity(packet.len() + DATAGRAM_OVERHEAD);
        datagram.extend_from_slice(&header);
        datagram.extend_from_slice(packet);
        let body = &mut datagram[DATAGRAM_HEADER_BYTES..];
        let tag = self.sending.cipher()?.seal(nonce(counter), &header, body)?;
        datagram.extend_from_slice(&tag);
        Some(datagram)
    }

    /// Authenticates and decrypts a datagram. A rejected one changes nothing.
    pub(super) fn open(&mut self, datagram: Datagram<'_>) -> Result<Vec<u8>, PacketFault> {
        let Datagram { header, sealed } = datagram;
        if header.key_id != self.receiving.id {
            return Err(PacketFault::UnknownKey);
        }
        let cipher = self.receiving.cipher().ok_or(PacketFault::Forged)?;
        let packet = cipher
            .open(nonce(header.counter), &header.encode(), sealed)
            .ok_or(PacketFault::Forged)?;
        if !self.window.insert(header.counter) {
            return Err(PacketFault::Replayed);
        }
        Ok(packet)
    }
}

/// Hides the keys from logs.
impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("receiving_id", &self.receiving.id)
            .finish_non_exhaustive()
    }
}

/// The fuzz target of the decoder: arbitrary bytes must be rejected as a datagram. Once encrypted,
/// they must decrypt correctly, and a replay must be rejected.
///
/// # Panics
/// If they do not.
#[doc(hidden)]
pub fn fuzz_datagram(bytes: &[u8]) {
    let material = [[1; 36], [2; 36]];
    let mut sender = Session::new(&material, Side::Dialer);
    let mut receiver = Session::new(&material, Side::Acceptor);
    let mut open = |datagram: &[u8]| receiver.open(Datagram::decode(datagram)?);
    assert!(open(bytes).is_err());
    assert!(open(&[&[DATAGRAM, 1, 1, 1, 1], bytes].concat()).is_err());
    sender.next_counter = bytes
        .first_chunk()
        .map_or(0, |counter| u64::from_be_bytes(*counter));
    if let Some(datagram) = sender.seal(bytes) {
        assert_eq!(open(&datagram).as_deref(), Ok(bytes));
        assert_eq!(open(&datagram), Err(PacketFault::Replayed));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::access::hex;

    fn sessions() -> (Session, Session) {
        let material = [0, 36].map(|first| std::array::from_fn(|at| first + at as u8));
        (
            Session::new(&material, Side::Dialer),
            Session::new(&material, Side::Acceptor),
        )
    }

    fn open(session: &mut Session, datagram: &[u8]) -> Result<Vec<u8>, PacketFault> {
        session.open(Datagram::decode(datagram)?)
    }

    /// The expected bytes were computed with OpenSSL, through Python's `cryptography`.
    #[test]
    fn the_bytes_stay_as_they_are() {
        let (mut dialer, mut acceptor) = sessions();
        assert_eq!(
            hex(&dialer.seal(b"ping").unwrap()),
            "83202122230000000000000000a858458381615dc7172b8f3a6b47b26f6b61f6ee"
        );
        assert_eq!(
            hex(&dialer.seal(b"pong").unwrap()),
            "83202122230000000000000001222417e4beee30348e0056bb8a88ea2cfc9e029f"
        );
        assert_eq!(
            hex(&acceptor.seal(b"ack").unwrap()),
            "83444546470000000000000000b88e816f26d63635a3bae70cd12f0591128074"
        );
    }

    #[test]
    fn every_changed_bit_and_every_truncation_is_rejected_without_using_up_the_counter() {
        let (mut dialer, mut acceptor) = sessions();
        let datagram = dialer.seal(b"ping").unwrap();
        assert_eq!(datagram.len(), 4 + 29);
        for bit in 0..datagram.len() * 8 {
            let mut changed = datagram.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(open(&mut acceptor, &changed).is_err(), "bit {bit}");
            assert!(
                open(&mut acceptor, &datagram[..bit / 8]).is_err(),
                "{} bytes",
                bit / 8
            );
        }
        assert_eq!(open(&mut acceptor, &datagram).unwrap(), b"ping");
    }

    #[test]
    fn a_datagram_cannot_be_reflected_to_its_sender() {
        let (mut dialer, _) = sessions();
        let mut datagram = dialer.seal(b"ping").unwrap();
        assert_eq!(open(&mut dialer, &datagram), Err(PacketFault::UnknownKey));
        datagram[1..5].copy_from_slice(&dialer.receiving_id());
        assert_eq!(open(&mut dialer, &datagram), Err(PacketFault::Forged));
    }

    #[test]
    fn a_counter_never_wraps_around() {
        let (mut dialer, _) = sessions();
        dialer.next_counter = u64::MAX;
        assert_eq!(dialer.seal(b"ping"), None);
    }

    proptest! {
        #[test]
        fn any_bytes_round_trip_once(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            fuzz_datagram(&bytes);
        }
    }
}
