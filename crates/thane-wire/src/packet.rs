//! UDP packets: label, encryption, checksum, compression and compound framing around messages.

use bytes::Bytes;
use thiserror::Error;

use crate::compress::{self, Expander};
use crate::envelope::{self, Version};
use crate::gossip::kind;
use crate::limits::{
    COMPOUND_PARTS_MAX, LABEL_BYTES_MAX, PACKET_COMPRESSED_MAX, PACKET_EXPANDED_BYTES_MAX,
    PACKET_NESTING_MAX, PACKET_PARTS_MAX,
};
use crate::serf::check_count;
use crate::{DecodeError, Keyring, label};

/// The size of the checksum header: the type byte and the CRC-32.
const CHECKSUM_BYTES: usize = 5;

/// The settings that apply to all of a node's packets and streams.
#[derive(Debug, Clone, Default)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each flag mirrors a memberlist setting of the same name"
)]
pub struct CodecConfig {
    /// The cluster's label, at most [`crate::limits::LABEL_BYTES_MAX`] bytes; empty for none.
    pub label: String,
    /// Keys; empty for no encryption.
    pub keyring: Keyring,
    /// Whether to reject plaintext if there are keys.
    pub verify_incoming: bool,
    /// Whether outgoing messages are encrypted if there are keys.
    pub verify_outgoing: bool,
    /// Whether outgoing messages are compressed.
    pub compression: bool,
    /// Whether to encrypt with the padded envelope version 0, as protocol version 1 does. Later
    /// protocols use envelope version 1.
    pub padded_envelopes: bool,
    /// For proxies that strip the label: rejects inbound messages with a label header, and accepts
    /// those without one.
    pub skip_inbound_label_check: bool,
}

/// Encodes and decodes packets, and frames streams (see [`crate::stream`]).
#[derive(Debug, Clone)]
pub struct Codec {
    config: CodecConfig,
}

/// The contents of a packet.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OpenedPacket {
    /// The individual messages in packet order, each starting with its type byte. All are slices of
    /// one buffer.
    pub messages: Vec<Bytes>,
    /// Errors for the parts that were dropped while others were kept.
    pub dropped: Vec<PacketError>,
}

/// Why a packet, or a part of one, was dropped.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PacketError {
    /// The label header is truncated or empty.
    #[error("the label header is malformed")]
    LabelHeader,
    /// There is a label header, although a proxy should have removed it.
    #[error(
        "unexpected label header: the inbound label check is delegated to a proxy, which must \
         remove the header"
    )]
    LabelUnexpected,
    /// The packet belongs to a different cluster.
    #[error("the label is {found:?}, ours is {ours:?}")]
    LabelMismatch {
        /// The packet's label, lossily converted to a string.
        found: String,
        /// The configured label.
        ours: String,
    },
    /// The data is not an encrypted envelope, or has been tampered with.
    #[error("the encrypted envelope is malformed: {0}")]
    Envelope(&'static str),
    /// None of this node's keys decrypts the envelope.
    #[error("none of our {keys} keys opens the envelope; compare the keyrings of both nodes")]
    Decrypt {
        /// The number of keys that were tried.
        keys: usize,
    },
    /// The checksum does not match.
    #[error("checksum mismatch: found {found:08x}, computed {computed:08x}")]
    Checksum {
        /// The checksum in the packet.
        found: u32,
        /// The checksum of the received bytes.
        computed: u32,
    },
    /// The compressed data is invalid, is empty when decompressed, or exceeds the size limit.
    #[error("the message cannot be decompressed: {0}")]
    Compression(&'static str),
    /// The compound is truncated. Contains the number of missing parts.
    #[error("{0} parts of the compound message are missing")]
    CompoundTruncated(usize),
    /// The nesting is deeper than [`crate::limits::PACKET_NESTING_MAX`].
    #[error("compound and compressed messages are nested too deeply")]
    TooDeep,
    /// The packet or part is empty.
    #[error("the message is empty")]
    Empty,
    /// A message could not be decoded.
    #[error(transparent)]
    Message(#[from] DecodeError),
}

/// Whether to add a checksum header to a packet. Only peers whose maximum protocol version is at
/// least 5 support it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checksum {
    /// Add the header.
    Add,
    /// Omit the header.
    Omit,
}

impl Codec {
    /// Creates a codec with these settings.
    ///
    /// # Errors
    /// [`DecodeError::TooLarge`] when the label is longer than [`LABEL_BYTES_MAX`] bytes.
    pub fn new(config: CodecConfig) -> Result<Self, DecodeError> {
        check_count("label length", config.label.len(), LABEL_BYTES_MAX)?;
        Ok(Self { config })
    }

    /// The settings.
    pub fn config(&self) -> &CodecConfig {
        &self.config
    }

    /// The keys, for rotation.
    pub fn keyring_mut(&mut self) -> &mut Keyring {
        &mut self.config.keyring
    }

    /// The number of bytes that the label and encryption add to every packet. As in memberlist,
    /// encryption counts whenever there are keys.
    pub fn packet_overhead(&self) -> usize {
        let encryption = if self.config.keyring.is_empty() {
            0
        } else {
            self.envelope_version().overhead()
        };
        label::header_len(&self.config.label) + encryption
    }

    /// Removes all framing, and returns the individual messages. Their bodies are not decoded, so
    /// an unknown type is detected only later.
    ///
    /// Memory stays within [`crate::limits::PACKET_MEMORY_FIXED`] +
    /// [`crate::limits::PACKET_MEMORY_PER_BYTE`] times the packet's length.
    ///
    /// # Errors
    /// If no part of the packet is usable. An empty compound is not an error.
    pub fn open_packet(&self, mut packet: Bytes) -> Result<OpenedPacket, PacketError> {
        if packet.is_empty() {
            return Err(PacketError::Empty);
        }
        let labelled = label::check(&self.config, &packet)?.ok_or(PacketError::LabelHeader)?;
        let sealed = packet.split_off(labelled);
        let checked = strip_checksum(self.open_envelope(sealed)?)?;
        let mut opener = Opener::default();
        opener.open(checked, 0);
        let mut opened = opener.opened;
        if opened.messages.is_empty() && !opened.dropped.is_empty() {
            return Err(opened.dropped.swap_remove(0));
        }
        Ok(opened)
    }

    /// Decrypts the packet. Unencrypted bytes are accepted if encryption is optional.
    fn open_envelope(&self, sealed: Bytes) -> Result<Bytes, PacketError> {
        if self.config.keyring.is_empty() {
            return Ok(sealed);
        }
        match envelope::open(&self.config.keyring, self.config.label.as_bytes(), &sealed) {
            Ok(plaintext) => Ok(plaintext.into()),
            Err(_) if !self.config.verify_incoming => Ok(sealed),
            Err(error) => Err(error),
        }
    }

    /// Builds a packet from up to [`crate::limits::COMPOUND_PARTS_MAX`] messages, each starting
    /// with its type byte. A single message is sent bare, and several as a compound. `nonce` is
    /// used only for encryption, and must never repeat under one key.
    ///
    /// # Panics
    /// If `messages` is empty or has too many parts, or a part is longer than 65,535 bytes. This is
    /// a bug in the caller.
    pub fn seal_packet<M: AsRef<[u8]>>(
        &self,
        messages: &[M],
        checksum: Checksum,
        nonce: [u8; 12],
    ) -> Vec<u8> {
        // Reserve space for the checksum first, so that the body does not have to move later.
        let header = if checksum == Checksum::Add {
            CHECKSUM_BYTES
        } else {
            0
        };
        let mut body = pack(messages, header);
        if self.config.compression && body.len() - header >= COMPRESSION_BYTES_MIN {
            let compressed = compress::compress(&body[header..]);
            if compressed.len() < body.len() - header {
                body.truncate(header);
                body.extend_from_slice(&compressed);
            }
        }
        if checksum == Checksum::Add {
            let crc = crc32fast::hash(&body[CHECKSUM_BYTES..]);
            body[0] = kind::HAS_CRC;
            body[1..CHECKSUM_BYTES].copy_from_slice(&crc.to_be_bytes());
        }
        if !self.seals() && self.config.label.is_empty() {
            return body;
        }
        let mut out = Vec::with_capacity(self.packet_overhead() + body.len());
        label::write(&self.config.label, &mut out);
        if self.seals() {
            let associated = self.config.label.as_bytes();
            envelope::seal(
                &self.config.keyring,
                self.envelope_version(),
                nonce,
                associated,
                &body,
                &mut out,
            );
        } else {
            out.append(&mut body);
        }
        out
    }

    /// Whether outgoing messages are encrypted.
    pub fn seals(&self) -> bool {
        self.config.verify_outgoing && !self.config.keyring.is_empty()
    }

    pub(crate) fn envelope_version(&self) -> Version {
        if self.config.padded_envelopes {
            Version::Padded
        } else {
            Version::Plain
        }
    }
}

/// Minimum size of a packet worth compressing. LZW saves nothing on a ping or an ack, and trying
/// would dominate the cost of sending it. Differs from Serf: it always tries. Receivers accept
/// both.
const COMPRESSION_BYTES_MIN: usize = 128;

/// Packs a single message as is, or several as a compound, after `header` reserved bytes.
fn pack<M: AsRef<[u8]>>(messages: &[M], header: usize) -> Vec<u8> {
    if let [message] = messages {
        let message = message.as_ref();
        assert!(
            u16::try_from(message.len()).is_ok(),
            "a message is too long for a packet"
        );
        let mut out = Vec::with_capacity(header + message.len());
        out.resize(header, 0);
        out.extend_from_slice(message);
        return out;
    }
    assert!(
        (1..=COMPOUND_PARTS_MAX).contains(&messages.len()),
        "cannot pack {} messages into one packet",
        messages.len()
    );
    let bytes: usize = messages
        .iter()
        .map(|message| 2 + message.as_ref().len())
        .sum();
    let mut out = Vec::with_capacity(header + 2 + bytes);
    out.resize(header, 0);
    out.extend_from_slice(&[kind::COMPOUND, messages.len() as u8]);
    for message in messages {
        let length =
            u16::try_from(message.as_ref().len()).expect("a part's length fits in 16 bits");
        out.extend_from_slice(&length.to_be_bytes());
    }
    for message in messages {
        out.extend_from_slice(message.as_ref());
    }
    out
}

/// Verifies and removes the checksum header. If it is missing or truncated, returns the bytes
/// unchanged.
fn strip_checksum(mut bytes: Bytes) -> Result<Bytes, PacketError> {
    let header = match bytes.first_chunk::<CHECKSUM_BYTES>() {
        Some(header) if header[0] == kind::HAS_CRC => header,
        _ => return Ok(bytes),
    };
    let found = u32::from_be_bytes([header[1], header[2], header[3], header[4]]);
    let body = bytes.split_off(CHECKSUM_BYTES);
    let computed = crc32fast::hash(&body);
    if found != computed {
        return Err(PacketError::Checksum { found, computed });
    }
    Ok(body)
}

/// Unpacks compound and compressed messages, in order and depth first.
struct Opener {
    opened: OpenedPacket,
    expander: Expander,
    /// The remaining budget of compressed messages.
    compressed: usize,
    /// The remaining budget of decompressed bytes.
    expandable: usize,
    /// The remaining budget of compound parts.
    parts: usize,
}

impl Default for Opener {
    fn default() -> Self {
        Self {
            opened: OpenedPacket::default(),
            expander: Expander::default(),
            compressed: PACKET_COMPRESSED_MAX,
            expandable: PACKET_EXPANDED_BYTES_MAX,
            parts: PACKET_PARTS_MAX,
        }
    }
}

impl Opener {
    /// Unpacks bytes that are nested inside `layers` compound and compressed messages.
    fn open(&mut self, bytes: Bytes, layers: usize) {
        let kind = bytes.first().copied();
        let layered = matches!(kind, Some(kind::COMPOUND | kind::COMPRESS));
        let result = match kind {
            None => Err(PacketError::Empty),
            Some(_) if layered && layers == PACKET_NESTING_MAX => Err(PacketError::TooDeep),
            Some(kind::COMPOUND) => self.open_compound(&bytes, layers + 1),
            Some(kind::COMPRESS) => self.open_compressed(&bytes, layers + 1),
            Some(_message) => {
                self.opened.messages.push(bytes);
                Ok(())
            }
        };
        if let Err(error) = result {
            self.opened.dropped.push(error);
        }
    }

    fn open_compound(&mut self, compound: &Bytes, layers: usize) -> Result<(), PacketError> {
        let &count = compound
            .get(1)
            .ok_or(PacketError::Message(DecodeError::Truncated))?;
        let count = usize::from(count);
        let lengths = compound
            .get(2..2 + 2 * count)
            .ok_or(PacketError::CompoundTruncated(count))?;
        let mut at = 2 + lengths.len();
        for (index, length) in lengths.as_chunks::<2>().0.iter().enumerate() {
            let end = at + usize::from(u16::from_be_bytes(*length));
            if end > compound.len() || self.parts == 0 {
                return Err(PacketError::CompoundTruncated(count - index));
            }
            self.parts -= 1;
            self.open(compound.slice(at..end), layers);
            at = end;
        }
        Ok(())
    }

    fn open_compressed(&mut self, message: &Bytes, layers: usize) -> Result<(), PacketError> {
        if self.compressed == 0 {
            return Err(PacketError::Compression(
                "the packet holds too many compressed messages",
            ));
        }
        self.compressed -= 1;
        let lzw = compress::decode(&message[1..])?;
        let expanded = self.expander.expand(&lzw, self.expandable)?;
        self.expandable -= expanded.len();
        self.open(expanded.into(), layers);
        Ok(())
    }
}
