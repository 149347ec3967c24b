//! The framing of paced streams, on which the receiver acknowledges what it has read.
//!
//! TCP fills every queue on its path, and probes would wait behind all of that. With acknowledgments,
//! the sender can see the queue grow, and hold back. The frames lie below the stream's messages,
//! and inside TLS if there is any.

use bytes::{Buf as _, Bytes, BytesMut};

/// The application protocol of a TLS stream that is paced after its two hellos.
pub const ALPN: &[u8] = b"thane/2";
/// The byte with which the dialer begins a paced stream without TLS. It is not one of Serf's message
/// types.
pub const FIRST_BYTE: u8 = 133;

/// Data of at least this size is not worth copying to save the caller a step.
const COPIED_BYTES_MAX: usize = 4096;
const WANTS_ACK: u8 = 0x80;

/// The beginning of a frame: one byte for the acknowledgments, and three for the length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Header {
    /// The number of the peer's frames that this frame acknowledges, in their order.
    pub acks: u8,
    /// Whether the peer must acknowledge this frame once it has read all of it.
    pub wants_ack: bool,
    /// The number of data bytes that follow.
    pub length: usize,
}

impl Header {
    /// The encoded size.
    pub const BYTES: usize = 4;
    /// Maximum of [`Header::acks`].
    pub const ACKS_MAX: u8 = WANTS_ACK - 1;
    /// Maximum of [`Header::length`].
    pub const LENGTH_MAX: usize = (1 << 24) - 1;

    /// Encodes the header.
    ///
    /// # Panics
    /// If a field exceeds its maximum.
    pub fn encode(self) -> [u8; Self::BYTES] {
        assert!(self.acks <= Self::ACKS_MAX && self.length <= Self::LENGTH_MAX);
        let mut bytes = (self.length as u32).to_be_bytes();
        bytes[0] = self.acks | if self.wants_ack { WANTS_ACK } else { 0 };
        bytes
    }

    fn decode([first, high, middle, low]: [u8; Self::BYTES]) -> Self {
        Self {
            acks: first & Self::ACKS_MAX,
            wants_ack: first & WANTS_ACK != 0,
            length: u32::from_be_bytes([0, high, middle, low]) as usize,
        }
    }
}

/// What some received bytes contain.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Received {
    /// The data, without headers.
    pub data: Bytes,
    /// The number of local frames that the peer has acknowledged.
    pub acks: usize,
    /// The number of the peer's frames that are now complete, and want an acknowledgment.
    pub acks_wanted: usize,
}

/// Removes the headers from a stream. Any bytes are valid, and it allocates nothing.
#[derive(Debug, Default)]
pub struct Decoder {
    header: [u8; Header::BYTES],
    header_bytes: usize,
    /// The frame that is being read, with the length of its remainder.
    frame: Header,
}

impl Decoder {
    /// Consumes bytes from the front of `buffer`. Call it until `buffer` is empty.
    ///
    /// The data of small frames is moved together, so that a burst of messages stays one chunk.
    pub fn read(&mut self, buffer: &mut BytesMut) -> Received {
        let mut received = Received::default();
        let mut data = 0..0;
        let mut at = 0;
        while at < buffer.len() {
            if self.frame.length == 0 {
                self.header[self.header_bytes] = buffer[at];
                self.header_bytes += 1;
                at += 1;
                if self.header_bytes < Header::BYTES {
                    continue;
                }
                self.header_bytes = 0;
                self.frame = Header::decode(self.header);
                received.acks += usize::from(self.frame.acks);
            } else {
                let count = self.frame.length.min(buffer.len() - at);
                if data.is_empty() {
                    data = at..at + count;
                } else if count < COPIED_BYTES_MAX {
                    buffer.copy_within(at..at + count, data.end);
                    data.end += count;
                } else {
                    break;
                }
                at += count;
                self.frame.length -= count;
            }
            if self.frame.length == 0 && self.frame.wants_ack {
                received.acks_wanted += 1;
            }
        }
        let mut consumed = buffer.split_to(at);
        consumed.truncate(data.end);
        consumed.advance(data.start);
        received.data = consumed.freeze();
        received
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_header_stay_as_they_are() {
        let header = Header {
            acks: 2,
            wants_ack: true,
            length: 0x01_0203,
        };
        assert_eq!(header.encode(), [0x82, 1, 2, 3]);
        assert_eq!(Header::decode(header.encode()), header);
    }

    #[test]
    fn frames_are_decoded_however_they_are_split() {
        let lengths = [3, 0, 5000, 1, 0, 0, 9000, 4095, 4096, 2];
        let mut stream = Vec::new();
        let mut expected = Vec::new();
        for (number, length) in lengths.into_iter().enumerate() {
            let header = Header {
                acks: number as u8,
                wants_ack: number % 2 == 0,
                length,
            };
            let data = (0..length).map(|at| (at * 7 + number) as u8);
            stream.extend(header.encode().into_iter().chain(data.clone()));
            expected.extend(data);
        }

        for size in [1, 2, 3, 5, 1000, 5011, stream.len()] {
            let mut decoder = Decoder::default();
            let mut data = Vec::new();
            let [mut acks, mut acks_wanted] = [0, 0];
            for chunk in stream.chunks(size) {
                let mut buffer = BytesMut::from(chunk);
                while !buffer.is_empty() {
                    let received = decoder.read(&mut buffer);
                    data.extend_from_slice(&received.data);
                    acks += received.acks;
                    acks_wanted += received.acks_wanted;
                }
            }
            assert!(data == expected, "in chunks of {size}");
            assert_eq!([acks, acks_wanted], [45, 5], "in chunks of {size}");
        }
    }
}
