//! Thane-only messages, sent only to members that have announced support for them. They are as
//! compact as possible, with fixed little-endian fields.

use crate::DecodeError;
use crate::gossip::{decode_accusation, encode_accusation, kind};

/// The sequence number of a TCP ping whose sender wants to keep the connection, as an observer.
pub const OBSERVE_SEQ: u32 = 0x6f62_7376;
/// The sequence number of the ack that accepts an observer. Other members repeat [`OBSERVE_SEQ`],
/// and close.
pub const ACCEPT_OBSERVER_SEQ: u32 = OBSERVE_SEQ + 1;
/// The byte that follows a death notice whose author has proof. Serf ignores trailing bytes. A
/// plain notice ends with a name, and this byte never occurs in UTF-8.
pub const CRASH_SUFFIX: u8 = 0xff;

/// A message from a layer on top of membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LayerMessage<'a> {
    /// The number of the layer.
    pub layer: u8,
    /// The message, in the layer's own encoding.
    pub message: &'a [u8],
}

/// A compact ping between members that already know each other. The ack is sent to the ping's
/// source address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShortPing {
    /// Chosen by the sender.
    pub seq: u32,
    /// Identifies the target, so that a node that has taken over its address ignores the ping: see
    /// [`short_name`].
    pub target: u32,
    /// The [`fingerprint`] of the sender's copy of the target's coordinate, or 0 if it has none.
    pub coordinate: u16,
}

/// The response to a short ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShortAck<'a> {
    /// Copied from the ping.
    pub seq: u32,
    /// The payload of the layer above, as in an [`crate::gossip::Ack`]; `None` if the sender of the
    /// ping already has it.
    pub payload: Option<&'a [u8]>,
}

/// A sign of life for one of the sender's observers. It gets no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// The [`fingerprint`] of the sender's name.
    pub sender: u16,
    /// Maximum time until this observer's next heartbeat.
    pub next_ms: u16,
}

/// An observer's or a witness's statement about a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Report<'a> {
    /// The statement.
    pub finding: Finding,
    /// The member's incarnation.
    pub incarnation: u32,
    /// The member.
    pub node: &'a str,
    /// The author.
    pub from: &'a str,
}

/// The statement of a [`Report`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finding {
    /// An observer cannot reach the member, and asks the receiver to try.
    Missing = 0,
    /// The member has not responded to the witness so far.
    Silent = 1,
    /// The member's port has refused the witness.
    Refused = 2,
    /// The member or its kernel has responded to the witness.
    Responded = 3,
    /// The member is marked unreachable. Only this finding is gossiped.
    Unreachable = 4,
    // The number 5 is retired, and must not be reused.
}

/// A stable hash of a name. It is not cryptographic.
pub fn short_name(name: &str) -> u32 {
    let hash = digest(name.as_bytes());
    (hash ^ hash >> 32) as u32
}

/// A 16-bit hash that is never 0.
pub fn fingerprint(bytes: &[u8]) -> u16 {
    let hash = digest(bytes);
    ((hash ^ hash >> 16 ^ hash >> 32 ^ hash >> 48) as u16).max(1)
}

/// A stable 64-bit hash: FNV-1a.
pub fn digest(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

const TOO_SHORT: DecodeError = DecodeError::Truncated;

impl<'a> LayerMessage<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let (&layer, message) = body.split_first().ok_or(TOO_SHORT)?;
        Ok(Self { layer, message })
    }

    /// Appends the message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend([kind::LAYER, self.layer]);
        out.extend_from_slice(self.message);
    }
}

impl ShortPing {
    pub(crate) fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let (seq, rest) = take_u32(body)?;
        let (target, rest) = take_u32(rest)?;
        let coordinate: [u8; 2] = *rest.first_chunk().ok_or(TOO_SHORT)?;
        Ok(Self {
            seq,
            target,
            coordinate: u16::from_le_bytes(coordinate),
        })
    }

    /// Appends the message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(kind::SHORT_PING);
        out.extend(self.seq.to_le_bytes());
        out.extend(self.target.to_le_bytes());
        out.extend(self.coordinate.to_le_bytes());
    }
}

impl<'a> ShortAck<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let (seq, payload) = take_u32(body)?;
        Ok(Self {
            seq,
            payload: (!payload.is_empty()).then_some(payload),
        })
    }

    /// Appends the message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(kind::SHORT_ACK);
        out.extend(self.seq.to_le_bytes());
        out.extend_from_slice(self.payload.unwrap_or_default());
    }
}

impl Heartbeat {
    pub(crate) fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let (fields, _rest) = take_u32(body)?;
        Ok(Self {
            sender: fields as u16,
            next_ms: (fields >> 16) as u16,
        })
    }

    /// Appends the message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(kind::HEARTBEAT);
        out.extend(self.sender.to_le_bytes());
        out.extend(self.next_ms.to_le_bytes());
    }
}

impl<'a> Report<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        use Finding::{Missing, Refused, Responded, Silent, Unreachable};
        let (&number, rest) = body.split_first().ok_or(TOO_SHORT)?;
        let findings = [Missing, Silent, Refused, Responded, Unreachable];
        let finding = *findings
            .get(usize::from(number))
            .ok_or(DecodeError::OutOfRange { field: "finding" })?;
        let (incarnation, node, from) = decode_accusation("report", rest)?;
        Ok(Self {
            finding,
            incarnation,
            node,
            from,
        })
    }

    /// Appends the message: the type byte, the finding, and the body of an accusation.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(kind::REPORT);
        encode_accusation(
            self.finding as u8,
            self.incarnation,
            self.node,
            self.from,
            out,
        );
    }
}

fn take_u32(bytes: &[u8]) -> Result<(u32, &[u8]), DecodeError> {
    let (number, rest) = bytes.split_first_chunk().ok_or(TOO_SHORT)?;
    Ok((u32::from_le_bytes(*number), rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{Dead, Message};

    #[test]
    fn messages_round_trip() {
        let messages = [
            Message::Layer(LayerMessage {
                layer: 40,
                message: b"blue",
            }),
            Message::Layer(LayerMessage {
                layer: 63,
                message: b"",
            }),
            Message::ShortPing(ShortPing {
                seq: 7,
                target: short_name("node1"),
                coordinate: 0xfffe,
            }),
            Message::ShortAck(ShortAck {
                seq: u32::MAX,
                payload: None,
            }),
            Message::ShortAck(ShortAck {
                seq: 1,
                payload: Some(b"place"),
            }),
            Message::Heartbeat(Heartbeat {
                sender: 0xfffe,
                next_ms: 1500,
            }),
            Message::Report(Report {
                finding: Finding::Missing,
                incarnation: 1,
                node: "a",
                from: "b",
            }),
            Message::Report(Report {
                finding: Finding::Unreachable,
                incarnation: u32::MAX,
                node: "a",
                from: "a",
            }),
            Message::Dead(Dead {
                incarnation: 0xff,
                node: "ÿ",
                from: "b",
            }),
            Message::Crashed(Dead {
                incarnation: 2,
                node: "a",
                from: "b",
            }),
        ];
        for message in messages {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            assert_eq!(Message::decode(&bytes), Ok(message.clone()));
            for cut in 1..bytes.len().min(5) {
                let read = Message::decode(&bytes[..cut]);
                assert!(read.as_ref() != Ok(&message), "{read:?} of {cut} bytes");
            }
        }
    }

    #[test]
    fn numbers_for_names_stay_as_they_are() {
        // Members that run different releases compare these hashes.
        assert_eq!(
            [short_name(""), short_name("node1")],
            [0x4fd0_bfc1, 0xcd6d_9566]
        );
        assert_eq!([fingerprint(b""), fingerprint(b"node1")], [0xf011, 0x580b]);
    }
}
