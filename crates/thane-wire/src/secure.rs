//! The bytes that members with identities exchange in addition to Serf's messages: hellos, datagram
//! headers and spot checks.
//!
//! TLS and the encryption of datagrams belong to the driver. `design/identities.md`
//! describes the whole protocol.

use std::net::SocketAddr;

use bytes::Bytes;
use thiserror::Error;

use crate::DecodeError;
use crate::exchange::Turn;
use crate::gossip::{ip_bytes, ip_from_bytes, kind};
use crate::wire::{self, Form, Reader, Wire, Writer, wire};

/// The first byte of a TLS handshake, which is not one of Serf's message types.
pub const TLS_FIRST_BYTE: u8 = 22;
/// The application protocol of a TLS stream, unless both sides prefer a [paced](crate::paced) one.
pub const ALPN: &[u8] = b"thane/1";
/// The label under which a TLS session exports its datagram keys.
pub const EXPORTER_LABEL: &[u8] = b"EXPORTER-thane-datagram-v1";
/// The first byte of an encrypted datagram.
pub const DATAGRAM: u8 = 131;
/// The size of an encoded [`DatagramHeader`].
pub const DATAGRAM_HEADER_BYTES: usize = 13;
/// The size of a datagram's header and authentication tag.
pub const DATAGRAM_OVERHEAD: usize = DATAGRAM_HEADER_BYTES + 16;
/// Maximum size of a [`Hello`], excluding its length.
pub const HELLO_BYTES_MAX: usize = 2048;
/// The layer number for the operator records that precede a state exchange. They are framed like a
/// layer's message.
pub const RECORDS_LAYER: u8 = 1;
/// The layer number for a [`SpotCheck`], which is framed like a layer's message in a packet.
pub const SPOT_CHECK_LAYER: u8 = 2;

/// The start of the error for a stream without TLS. Peers match it to decide whether to retry with
/// TLS.
const REQUIRED: &str = "this member requires identities";

/// The unencrypted start of a datagram, which is also the associated data of its encryption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DatagramHeader {
    /// Selects the receiver's key.
    pub key_id: [u8; 4],
    /// Counts the datagrams sent with this key.
    pub counter: u64,
}

impl DatagramHeader {
    /// Encodes the header, starting with [`DATAGRAM`].
    pub fn encode(self) -> [u8; DATAGRAM_HEADER_BYTES] {
        let mut bytes = [DATAGRAM; DATAGRAM_HEADER_BYTES];
        bytes[1..5].copy_from_slice(&self.key_id);
        bytes[5..].copy_from_slice(&self.counter.to_be_bytes());
        bytes
    }

    /// Splits a datagram into its header and the ciphertext with its tag.
    ///
    /// # Errors
    /// If the packet is of another type, or too short to hold a header and a tag.
    pub fn decode(packet: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let (&first, rest) = packet.split_first().ok_or(DecodeError::Truncated)?;
        if first != DATAGRAM {
            return Err(DecodeError::UnknownType(first));
        }
        let (&key_id, rest) = rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
        let (&counter, sealed) = rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
        if packet.len() < DATAGRAM_OVERHEAD {
            return Err(DecodeError::Truncated);
        }
        Ok((
            Self {
                key_id,
                counter: u64::from_be_bytes(counter),
            },
            sealed,
        ))
    }
}

/// The first message in each direction of a TLS stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hello {
    /// The sender's credential. The acceptor sends one only after it has admitted the dialer.
    Greeting(Greeting),
    /// The acceptor does not admit the dialer.
    Refused(Refusal),
}

/// A member's credential, without the public key that TLS has proven. Later releases may append
/// fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Greeting {
    /// The member's name.
    pub name: String,
    /// The join token's signature of the name and the member key.
    pub signature: [u8; 64],
    /// The join token's operator record.
    pub record: Bytes,
    /// The address that the member advertises.
    pub addr: SocketAddr,
    /// The cluster's label, which streams and datagrams with identities do not repeat.
    pub label: String,
    /// A digest of the member's operator records about identities.
    pub records: u64,
    /// From the dialer, a request to keep this handshake's datagram keys. From the acceptor,
    /// whether both sides keep them.
    pub keeps_keys: bool,
}

/// The start of a [state exchange](crate::exchange) in an authenticated packet, which saves a
/// handshake if nothing differs.
#[derive(Debug, Clone, PartialEq)]
pub enum SpotCheck {
    /// Asks whether the receiver has the same state.
    Ask {
        /// Chosen by the sender.
        seq: u32,
        /// A digest of the sender's operator records about identities, as in a [`Greeting`].
        records: u64,
        /// The first message of the exchange.
        turn: Turn,
    },
    /// The members, user events and operator records are the same.
    Same {
        /// Copied from the request.
        seq: u32,
        /// The second message of the exchange.
        turn: Turn,
    },
    /// The exchange must be repeated on a stream.
    Differs {
        /// Copied from the request.
        seq: u32,
    },
}

/// The reason a member's credential is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The hello cannot be decoded.
    #[error("the hello is malformed; compare the versions of both agents")]
    Malformed,
    /// The key that signed the join token is not among the operator keys.
    #[error(
        "the join token was signed by an operator key that is not trusted; give all members the \
         same operator_public_keys, and move aside any data directory from another cluster"
    )]
    UntrustedOperator,
    /// A signature is invalid, or was made for another key or name.
    #[error("the credential's signature is invalid")]
    Forged,
    /// The join token is for other names.
    #[error("the join token does not cover the member's name")]
    NameNotCovered,
    /// The member's key is revoked.
    #[error("the member's key has been revoked; it needs a new join token")]
    Revoked,
    /// The join token was closed, and this member is not listed as allowed to stay.
    #[error("the join token has been closed; the member needs a new one")]
    TokenClosed,
    /// No trusted record of the join token has arrived.
    #[error(
        "the join token is unknown, or was signed by an operator key that is not trusted; compare \
         operator_public_keys"
    )]
    UnknownToken,
    /// The member belongs to another cluster.
    #[error("the members have different labels")]
    OtherLabel,
    /// A reason from a later release.
    #[error("the reason is unknown to this version; see the other member's log")]
    Unknown,
}

impl Refusal {
    /// The reasons in the order of their numbers on the wire.
    const NUMBERED: [Self; 9] = [
        Self::Unknown,
        Self::Malformed,
        Self::UntrustedOperator,
        Self::Forged,
        Self::NameNotCovered,
        Self::Revoked,
        Self::TokenClosed,
        Self::UnknownToken,
        Self::OtherLabel,
    ];
}

impl Wire for Refusal {
    fn write(&self, w: &mut Writer<'_>) {
        w.uint(
            Self::NUMBERED
                .iter()
                .position(|reason| reason == self)
                .unwrap_or_default() as u64,
        );
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        Ok(Self::NUMBERED
            .get(usize::from(r.u8(field)?))
            .copied()
            .unwrap_or(Self::Unknown))
    }
}

/// An IP address as 4 or 16 bytes, followed by the port.
struct Address;

impl Form<SocketAddr> for Address {
    fn values(_addr: &SocketAddr) -> usize {
        2
    }

    fn write(addr: &SocketAddr, w: &mut Writer<'_>) {
        let (ip, len) = ip_bytes(addr.ip());
        w.bytes(&ip[..len]).uint(u32::from(addr.port()));
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<SocketAddr, DecodeError> {
        let ip = ip_from_bytes(r.bytes(field)?.unwrap_or_default());
        let port = u16::try_from(r.u32(field)?).ok();
        ip.zip(port)
            .map(SocketAddr::from)
            .ok_or(DecodeError::Malformed("a hello has an invalid address"))
    }
}

/// A message of a state exchange, as a binary value.
struct Nested;

impl Form<Turn> for Nested {
    fn write(turn: &Turn, w: &mut Writer<'_>) {
        let mut bytes = Vec::new();
        turn.encode(&mut bytes);
        w.bytes(&bytes);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Turn, DecodeError> {
        Turn::decode(&Bytes::read(r, field)?)
    }
}

wire! {
    enum SpotCheck { 1 Ask { seq, records, turn: Nested }, 2 Same { seq, turn: Nested }, 3 Differs { seq } }
    enum Hello { 1 Greeting(greeting), 2 Refused(reason) }
    struct Greeting { name, signature, record, addr: Address, label, records, keeps_keys }
}

impl Hello {
    /// Encodes the hello for a stream, preceded by its length in two bytes.
    pub fn frame(&self) -> Bytes {
        let body = wire::encode(self);
        let length = u16::try_from(body.len()).unwrap_or(u16::MAX);
        [&length.to_be_bytes()[..], &body].concat().into()
    }

    /// Decodes the bytes that follow the length.
    ///
    /// # Errors
    /// If they are malformed, or more than [`HELLO_BYTES_MAX`].
    pub fn decode(body: &Bytes) -> Result<Self, DecodeError> {
        check_hello_length(body.len())?;
        wire::decode(body)
    }
}

/// Decodes the two bytes that precede a [`Hello`] on a stream.
///
/// # Errors
/// If the length is 0, or more than [`HELLO_BYTES_MAX`].
pub fn hello_length(prefix: [u8; 2]) -> Result<usize, DecodeError> {
    check_hello_length(usize::from(u16::from_be_bytes(prefix)))
}

fn check_hello_length(length: usize) -> Result<usize, DecodeError> {
    match length {
        0 => Err(DecodeError::Malformed("a hello is empty")),
        1..=HELLO_BYTES_MAX => Ok(length),
        _ => Err(DecodeError::too_large("hello", length, HELLO_BYTES_MAX)),
    }
}

/// Appends the error with which a member that requires identities responds to a stream without TLS.
pub fn encode_identities_required(out: &mut Vec<u8>) {
    let text = format!("{REQUIRED}; start the agent with -identity and a join token");
    crate::stream::encode_error(&text, out);
}

/// Returns whether a reply, decoded or not, contains the error of [`encode_identities_required`].
pub fn says_identities_required(reply: &[u8]) -> bool {
    reply
        .windows(REQUIRED.len())
        .any(|window| window == REQUIRED.as_bytes())
}

/// Returns whether a stream that starts with these bytes is encrypted with a gossip key.
pub fn uses_gossip_key(start: &[u8]) -> bool {
    let message = match start {
        [kind::HAS_LABEL, length, rest @ ..] => {
            rest.get(usize::from(*length)..).unwrap_or_default()
        }
        _ => start,
    };
    message.first() == Some(&kind::ENCRYPT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn greeting() -> Hello {
        Hello::Greeting(Greeting {
            name: "web-3".into(),
            signature: [7; 64],
            record: Bytes::from_static(b"record"),
            addr: SocketAddr::from(([10, 0, 0, 3], 7946)),
            label: "eu".into(),
            records: 0x0102,
            keeps_keys: true,
        })
    }

    #[test]
    fn a_greeting_keeps_its_bytes() {
        let tail = b"\xc4\x06record\xc4\x04\x0a\x00\x00\x03\xcd\x1f\x0a\xa2eu\xcd\x01\x02\xc3";
        let frame = Bytes::from([&b"\x00\x61\x01\xa5web-3\xc4\x40"[..], &[7; 64], tail].concat());
        assert_eq!(greeting().frame(), frame);
        assert_eq!(hello_length([frame[0], frame[1]]), Ok(frame.len() - 2));
        assert_eq!(Hello::decode(&frame.slice(2..)), Ok(greeting()));
        assert!((2..frame.len()).all(|cut| Hello::decode(&frame.slice(2..cut)).is_err()));
        let extended = [&frame[2..], b"\xa5later"].concat();
        assert_eq!(Hello::decode(&extended.into()), Ok(greeting()));
    }

    #[test]
    fn refusals_keep_their_numbers() {
        use Refusal::{
            Forged, Malformed, NameNotCovered, OtherLabel, Revoked, TokenClosed, Unknown,
            UnknownToken, UntrustedOperator,
        };
        let reasons = [
            Malformed,
            UntrustedOperator,
            Forged,
            NameNotCovered,
            Revoked,
            TokenClosed,
            UnknownToken,
            OtherLabel,
        ];
        for (number, reason) in (1..).zip(reasons) {
            assert_eq!(Hello::Refused(reason).frame()[..], [0, 2, 2, number]);
            assert_eq!(
                Hello::decode(&vec![2, number].into()),
                Ok(Hello::Refused(reason))
            );
        }
        assert_eq!(
            Hello::decode(&vec![2, 99].into()),
            Ok(Hello::Refused(Unknown))
        );
    }

    #[test]
    fn spot_checks_keep_their_bytes() {
        let turn = || Turn {
            body: crate::exchange::Body::Whole,
            sections: vec![(16, Bytes::from_static(b"x"))],
        };
        for (check, bytes) in [
            (
                SpotCheck::Ask {
                    seq: 7,
                    records: 9,
                    turn: turn(),
                },
                &b"\x01\x07\x09\xc4\x07\x06\x10\x01\0\0\0x"[..],
            ),
            (
                SpotCheck::Same {
                    seq: 7,
                    turn: turn(),
                },
                b"\x02\x07\xc4\x07\x06\x10\x01\0\0\0x",
            ),
            (SpotCheck::Differs { seq: 7 }, b"\x03\x07"),
        ] {
            assert_eq!(wire::encode(&check), bytes);
            assert_eq!(wire::decode(&bytes.into()), Ok(check));
            assert!(
                (0..bytes.len())
                    .all(|cut| wire::decode::<SpotCheck>(&bytes[..cut].into()).is_err())
            );
        }
    }

    #[test]
    fn a_hello_has_a_bounded_length() {
        assert_eq!(hello_length([8, 0]), Ok(HELLO_BYTES_MAX));
        assert!(hello_length([8, 1]).is_err() && hello_length([0, 0]).is_err());
        assert!(Hello::decode(&vec![2; HELLO_BYTES_MAX + 1].into()).is_err());
    }

    #[test]
    fn a_datagram_header_keeps_its_bytes() {
        let header = DatagramHeader {
            key_id: [1, 2, 3, 4],
            counter: 0x0506,
        };
        assert_eq!(header.encode(), [131, 1, 2, 3, 4, 0, 0, 0, 0, 0, 0, 5, 6]);
        let packet = [&header.encode()[..], &[9; 16]].concat();
        assert_eq!(DatagramHeader::decode(&packet), Ok((header, &[9; 16][..])));
        assert!((0..packet.len()).all(|cut| DatagramHeader::decode(&packet[..cut]).is_err()));
        assert_eq!(
            DatagramHeader::decode(&[1; 40]),
            Err(DecodeError::UnknownType(1))
        );
    }

    #[test]
    fn the_error_for_a_stream_without_tls_stays_recognizable() {
        let mut reply = Vec::new();
        encode_identities_required(&mut reply);
        assert!(
            says_identities_required(&reply)
                && says_identities_required(b"this member requires identities")
        );
        assert!(!says_identities_required(
            b"no installed keys could decrypt the message"
        ));
    }

    #[test]
    fn encryption_is_recognized_behind_a_label() {
        assert!(uses_gossip_key(&[10, 0]) && uses_gossip_key(&[244, 2, 6, 6, 10]));
        assert!(
            !uses_gossip_key(&[6])
                && !uses_gossip_key(&[244, 2, 10, 10, 6])
                && !uses_gossip_key(&[244, 9])
        );
    }
}
