//! TCP streams: one request and at most one reply per connection.

use std::mem;

use bytes::Bytes;
use thiserror::Error;

use crate::compress::{self, Expander};
use crate::gossip::{NodeState, PushPullHeader, count, kind};
use crate::limits::{
    STREAM_BYTES_MAX, STREAM_EXPANDED_BYTES_MAX, STREAM_FRAME_BYTES_MAX, STREAM_VALUE_BYTES_MAX,
};
use crate::msgpack::{Reader, Skipper, Writer};
use crate::packet::{Codec, PacketError};
use crate::serf::check_count;
use crate::{DecodeError, envelope, label};

/// The size of the header before an encrypted envelope: the type byte and the envelope's length.
const FRAME_HEADER_BYTES: usize = 5;

/// The role of this side of the stream. A dialer writes the label header, and an acceptor expects
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// This side opened the stream, and sends the request.
    Dialer,
    /// The peer opened the stream, and this side sends the reply.
    Acceptor,
}

/// A complete message from a stream.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum StreamMessage {
    /// A full state exchange.
    PushPull(PushPull),
    /// A message for the layer above. An empty one ends the exchange, but memberlist does not
    /// deliver it.
    User(Bytes),
    /// A ping's body, after the type byte: decode it with [`crate::gossip::Ping::decode`].
    Ping(Bytes),
    /// An ack's body, after the type byte: decode it with [`crate::gossip::Ack::decode`].
    Ack(Bytes),
    /// A human-readable error from the peer.
    Error(String),
    /// A message in a conversation between Thane members. More may follow: see
    /// [`StreamDecoder::go_on`].
    Talk {
        /// The receiving layer; 0 is the core.
        layer: u8,
        /// The message.
        message: Bytes,
    },
}

/// A push/pull whose records are still encoded.
#[derive(Debug, Clone, PartialEq)]
pub struct PushPull {
    /// The header, as received.
    pub header: PushPullHeader,
    nodes: Bytes,
    /// The state of the layer above, possibly empty.
    pub user_state: Bytes,
}

impl PushPull {
    /// Creates a push/pull from `count` concatenated, encoded [`NodeState`]s and the state of the
    /// layer above.
    pub fn new(join: bool, count: usize, records: Bytes, user_state: Bytes) -> Self {
        let header = PushPullHeader {
            nodes: count,
            user_state_len: user_state.len(),
            join,
        };
        Self {
            header,
            nodes: records,
            user_state,
        }
    }

    /// The concatenated records, as received.
    pub(crate) fn records(&self) -> &[u8] {
        &self.nodes
    }

    /// Iterates over the records in order. An unreadable record yields an error, but does not end
    /// the iteration.
    pub fn nodes(&self) -> impl Iterator<Item = Result<NodeState<'_>, DecodeError>> {
        let mut records = &self.nodes[..];
        std::iter::from_fn(move || {
            if records.is_empty() {
                return None;
            }
            let mut reader = Reader::new(records);
            let node = NodeState::read(&mut reader);
            if node.is_err() {
                // The stream decoder has already found the end of each record, so skipping it
                // should succeed.
                reader = Reader::new(records);
                if reader.skip().is_err() {
                    records = &[];
                    return Some(node);
                }
            }
            records = reader.rest();
            Some(node)
        })
    }

    /// Appends a complete push/pull message, type byte first. `records` holds concatenated, encoded
    /// [`NodeState`]s.
    pub fn encode(join: bool, count: usize, records: &[u8], user_state: &[u8], out: &mut Vec<u8>) {
        out.push(kind::PUSH_PULL);
        PushPullHeader {
            nodes: count,
            user_state_len: user_state.len(),
            join,
        }
        .encode(out);
        out.extend_from_slice(records);
        out.extend_from_slice(user_state);
    }
}

/// Appends a user message for a stream: type byte, header, payload.
pub fn encode_user(payload: &[u8], out: &mut Vec<u8>) {
    out.push(kind::USER);
    Writer::gossip(out)
        .map(1)
        .str("UserMsgLen")
        .uint(payload.len() as u64);
    out.extend_from_slice(payload);
}

/// Appends an error reply, type byte first.
pub fn encode_error(text: &str, out: &mut Vec<u8>) {
    out.push(kind::ERROR);
    Writer::gossip(out).map(1).str("Error").str(text);
}

/// Appends one message of a conversation, type byte first.
///
/// # Panics
/// If the message is 4 GiB or larger, which is a bug in the caller.
pub fn encode_talk(layer: u8, message: &[u8], out: &mut Vec<u8>) {
    encode_talk_with(layer, message.len(), out, |out| {
        out.extend_from_slice(message);
    });
}

/// Like [`encode_talk`], but `write` appends the message, which saves a copy of it. `size` is an
/// estimate.
#[doc(hidden)]
pub fn encode_talk_with(
    layer: u8,
    size: usize,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) {
    out.reserve(FRAME_HEADER_BYTES + 1 + size);
    out.push(kind::LAYER);
    out.extend_from_slice(&[0; size_of::<u32>()]);
    let start = out.len();
    out.push(layer);
    write(out);
    let length = u32::try_from(out.len() - start).expect("the length of a message fits in 32 bits");
    out[start - size_of::<u32>()..start].copy_from_slice(&length.to_be_bytes());
}

/// Maximum size of a layer message that is compressed. Compressing a longer one would take more
/// time than sending it within a datacenter.
const TALK_COMPRESSED_MAX: usize = 64 << 10;

/// The layer number of packets that are sent over TCP, because UDP does not reach their receiver.
pub const TUNNEL_LAYER: u8 = 3;
/// The layer number of the messages that name their sender's Raft log.
pub const LOG_LAYER: u8 = 4;

/// The number of the calls layer. Its messages are never compressed, because callers are waiting
/// for the responses.
pub const CALLS_LAYER: u8 = 17;

const TOPICS_LAYER: u8 = 16;

/// Whether a message of the topics layer belongs to a feed. Compressing it for every follower would
/// cost more than all other work on it.
#[doc(hidden)]
pub fn is_topic_feed(message: &[u8]) -> bool {
    matches!(message, [0..0x80, ..])
}

fn is_better_sent_as_it_is(message: &[u8]) -> bool {
    /// The offset of the layer number. The core's number is 0.
    const LAYER_AT: usize = 5;
    match message {
        [kind::LAYER, ..] => match message.get(LAYER_AT) {
            Some(&CALLS_LAYER) => true,
            Some(&TOPICS_LAYER) if is_topic_feed(&message[LAYER_AT + 1..]) => true,
            Some(&layer) => layer != 0 && message.len() > TALK_COMPRESSED_MAX,
            None => false,
        },
        _ => false,
    }
}

/// Why a stream was abandoned.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StreamError {
    /// An error in the label, encryption or compression.
    #[error(transparent)]
    Layer(#[from] PacketError),
    /// The peer encrypts and this node has no key, or the reverse.
    #[error("{0}")]
    Encryption(&'static str),
    /// The message itself is malformed.
    #[error(transparent)]
    Message(#[from] DecodeError),
    /// The peer closed the stream before the message was complete.
    #[error("the peer closed the stream after {0} bytes, before its message was complete")]
    Ended(usize),
}

impl StreamError {
    /// Whether memberlist reports this error to the dialer. (Otherwise it closes the stream without
    /// a reply.)
    pub fn deserves_reply(&self) -> bool {
        use PacketError::{LabelHeader, LabelMismatch, LabelUnexpected};
        match self {
            Self::Layer(fault) => {
                !matches!(fault, LabelHeader | LabelMismatch { .. } | LabelUnexpected)
            }
            Self::Encryption(_) => true,
            Self::Message(_) | Self::Ended(_) => false,
        }
    }
}

/// Buffers one direction of a stream until its message is complete.
///
/// Memory use grows with the bytes received, never with a declared length: see
/// [`crate::limits::STREAM_MEMORY_FIXED`]. The work for n bytes is O(n), however they are split.
#[derive(Debug)]
pub struct StreamDecoder {
    role: Role,
    /// The received bytes that are still needed. After decryption or decompression, holds the
    /// result instead.
    buffer: Vec<u8>,
    /// Whether `buffer` is the result of decryption or decompression, so that no more bytes can
    /// follow.
    whole: bool,
    /// The bytes after the message, in case the conversation continues.
    following: Vec<u8>,
    stage: Stage,
}

/// The state of `buffer`.
#[derive(Debug)]
enum Stage {
    /// Expecting an optional label header.
    Label,
    /// Expecting an optional encrypted frame.
    Frame,
    /// Expecting an optional compress message. The skipper finds the end of its map.
    Compress(Skipper),
    /// Reading the message.
    Message(Progress),
    /// The stream has been decoded, or has failed.
    Over,
}

impl StreamDecoder {
    /// Creates a decoder for the peer's messages. `role` is this side's role.
    pub fn new(role: Role) -> Self {
        let stage = match role {
            Role::Dialer => Stage::Frame,
            Role::Acceptor => Stage::Label,
        };
        Self {
            role,
            buffer: Vec::new(),
            whole: false,
            following: Vec::new(),
            stage,
        }
    }

    /// Adds received bytes. Returns the message once it is complete. Trailing bytes are ignored.
    ///
    /// # Errors
    /// If the stream can no longer contain a valid message. The decoder cannot be used afterward.
    pub fn push(
        &mut self,
        codec: &Codec,
        bytes: &[u8],
    ) -> Result<Option<StreamMessage>, StreamError> {
        if matches!(self.stage, Stage::Over) {
            return Ok(None);
        }
        self.buffer.extend_from_slice(bytes);
        let result = self.advance(codec);
        if !matches!(result, Ok(None)) {
            self.stage = Stage::Over;
            self.buffer = Vec::new();
        }
        result
    }

    /// Prepares for the next message of a conversation. If it has already arrived, the next
    /// [`StreamDecoder::push`] returns it even without new bytes.
    pub fn go_on(&mut self) {
        self.buffer = mem::take(&mut self.following);
        self.whole = false;
        self.stage = Stage::Frame;
    }

    /// Whether a part of the next message has arrived.
    pub fn has_begun(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Advances through as many stages as the buffered bytes allow.
    fn advance(&mut self, codec: &Codec) -> Result<Option<StreamMessage>, StreamError> {
        loop {
            let opened = match &mut self.stage {
                Stage::Label => self.open_label(codec)?,
                Stage::Frame => self.open_frame(codec)?,
                Stage::Compress(_) => self.open_compress()?,
                Stage::Message(progress) => match progress.advance(self.role, &self.buffer) {
                    Ok(()) => return self.take_message().map(Some),
                    Err(DecodeError::Truncated) if !self.whole => false,
                    Err(error) => return Err(error.into()),
                },
                Stage::Over => return Ok(None),
            };
            if !opened {
                return match self.buffer.len() {
                    0..=STREAM_BYTES_MAX => Ok(None),
                    found => Err(DecodeError::too_large("stream", found, STREAM_BYTES_MAX).into()),
                };
            }
        }
    }

    /// Removes the label header. Returns false if more bytes are needed.
    fn open_label(&mut self, codec: &Codec) -> Result<bool, StreamError> {
        let Some(header) = label::check(codec.config(), &self.buffer)? else {
            return Ok(false);
        };
        self.buffer.drain(..header);
        self.stage = Stage::Frame;
        Ok(true)
    }

    /// Decrypts the frame if there is one, or fails if the configuration requires one. Returns
    /// false if more bytes are needed.
    fn open_frame(&mut self, codec: &Codec) -> Result<bool, StreamError> {
        let Some(&first) = self.buffer.first() else {
            return Ok(false);
        };
        let config = codec.config();
        if first == kind::ENCRYPT {
            if config.keyring.is_empty() {
                return Err(StreamError::Encryption(
                    "the peer encrypts its stream, but this node has no key",
                ));
            }
            let Some(header) = self.buffer.first_chunk::<FRAME_HEADER_BYTES>() else {
                return Ok(false);
            };
            let length = u32::from_be_bytes([header[1], header[2], header[3], header[4]]) as usize;
            check_count("encrypted frame", length, STREAM_FRAME_BYTES_MAX)
                .map_err(PacketError::Message)?;
            let end = FRAME_HEADER_BYTES + length;
            let Some(sealed) = self.buffer.get(FRAME_HEADER_BYTES..end) else {
                return Ok(false);
            };
            let associated = [&header[..], config.label.as_bytes()].concat();
            let plaintext = envelope::open(&config.keyring, &associated, sealed)?;
            if let Some(&(kind::LAYER | kind::COMPRESS)) = plaintext.first() {
                self.following = self.buffer.split_off(end);
            }
            self.replace_buffer(plaintext)?;
        } else if config.verify_incoming && !config.keyring.is_empty() {
            return Err(StreamError::Encryption(
                "the peer does not encrypt its stream, but this node requires encryption",
            ));
        }
        self.stage = Stage::Compress(Skipper::new());
        Ok(true)
    }

    /// Decompresses the message if it is compressed. Returns false if more bytes are needed.
    fn open_compress(&mut self) -> Result<bool, StreamError> {
        let Some((&first, body)) = self.buffer.split_first() else {
            return Ok(false);
        };
        if let (kind::COMPRESS, Stage::Compress(skipper)) = (first, &mut self.stage) {
            let length = match skipper.advance(body) {
                Err(DecodeError::Truncated) if !self.whole => return Ok(false),
                other => other.map_err(PacketError::Message)?,
            };
            if !self.whole {
                self.following = body[length..].to_vec();
            }
            let expanded =
                Expander::default().expand(&compress::decode(body)?, STREAM_EXPANDED_BYTES_MAX)?;
            self.replace_buffer(expanded)?;
        }
        self.stage = Stage::Message(Progress::default());
        Ok(true)
    }

    fn replace_buffer(&mut self, opened: Vec<u8>) -> Result<(), PacketError> {
        if opened.is_empty() {
            return Err(PacketError::Empty);
        }
        self.buffer = opened;
        self.whole = true;
        Ok(())
    }

    /// Extracts the message from the buffer once `progress` has found its end.
    fn take_message(&mut self) -> Result<StreamMessage, StreamError> {
        let Stage::Message(progress) = mem::replace(&mut self.stage, Stage::Over) else {
            unreachable!("take_message is only called while a message is in progress");
        };
        let bytes = Bytes::from(mem::take(&mut self.buffer));
        let body = bytes.slice(progress.parts_at..progress.at);
        Ok(match bytes[0] {
            kind::PUSH_PULL => {
                let records_len = body.len() - progress.header.user_state_len;
                let nodes = body.slice(..records_len);
                let user_state = body.slice(records_len..);
                StreamMessage::PushPull(PushPull {
                    header: progress.header,
                    nodes,
                    user_state,
                })
            }
            kind::USER => StreamMessage::User(body),
            kind::PING => StreamMessage::Ping(body),
            kind::ACK => StreamMessage::Ack(body),
            kind::LAYER => {
                if !self.whole {
                    self.following = bytes[progress.at..].to_vec();
                }
                StreamMessage::Talk {
                    layer: body[0],
                    message: body.slice(1..),
                }
            }
            _ => StreamMessage::Error(decode_error(&body)?),
        })
    }
}

/// How far a message has been read.
#[derive(Debug, Default)]
struct Progress {
    step: Step,
    /// The offset up to which the message has been read.
    at: usize,
    /// The offset of the part that is returned to the caller.
    parts_at: usize,
    /// Finds the end of the value that begins at `at`.
    skipper: Skipper,
    header: PushPullHeader,
    /// Node records that have not been read.
    records: usize,
}

/// The next part to read.
#[derive(Debug, Default, Clone, Copy)]
enum Step {
    #[default]
    Type,
    /// A message that is one msgpack value.
    Value,
    PushPullHeader,
    Records,
    UserHeader,
    /// The length of a conversation message.
    TalkLength,
    /// This many raw bytes.
    Raw(usize),
    Done,
}

impl Progress {
    /// Finds the end of the message. Returns [`DecodeError::Truncated`] until it has arrived.
    fn advance(&mut self, role: Role, bytes: &[u8]) -> Result<(), DecodeError> {
        loop {
            self.step = match self.step {
                Step::Type => {
                    let &first = bytes.first().ok_or(DecodeError::Truncated)?;
                    self.at = 1;
                    self.parts_at = 1;
                    first_step(role, first)?
                }
                Step::Value => {
                    self.value(bytes)?;
                    Step::Done
                }
                Step::PushPullHeader => {
                    self.header = PushPullHeader::decode(self.value(bytes)?)?;
                    self.parts_at = self.at;
                    self.records = self.header.nodes;
                    Step::Records
                }
                Step::Records if self.records > 0 => {
                    self.value(bytes)?;
                    self.records -= 1;
                    Step::Records
                }
                Step::Records => Step::Raw(self.header.user_state_len),
                Step::UserHeader => {
                    let length = decode_user_header(self.value(bytes)?)?;
                    self.parts_at = self.at;
                    Step::Raw(length)
                }
                Step::TalkLength => {
                    let length: [u8; 4] = *bytes
                        .get(self.at..)
                        .and_then(<[u8]>::first_chunk)
                        .ok_or(DecodeError::Truncated)?;
                    let length: usize = u32::from_be_bytes(length) as usize;
                    if length == 0 {
                        return Err(DecodeError::Malformed(
                            "a message in a conversation has no recipient",
                        ));
                    }
                    check_count("message of a conversation", length, STREAM_FRAME_BYTES_MAX)?;
                    self.at += 4;
                    self.parts_at = self.at;
                    Step::Raw(length)
                }
                Step::Raw(length) => {
                    if bytes.len() - self.at < length {
                        return Err(DecodeError::Truncated);
                    }
                    self.at += length;
                    Step::Done
                }
                Step::Done => return Ok(()),
            };
        }
    }

    /// Skips one msgpack value and returns its bytes.
    fn value<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], DecodeError> {
        let rest = &bytes[self.at..];
        let length = match self.skipper.advance(rest) {
            Err(DecodeError::Truncated) if rest.len() > STREAM_VALUE_BYTES_MAX => {
                return Err(DecodeError::too_large(
                    "value on a stream",
                    rest.len(),
                    STREAM_VALUE_BYTES_MAX,
                ));
            }
            other => other?,
        };
        check_count("value on a stream", length, STREAM_VALUE_BYTES_MAX)?;
        self.skipper = Skipper::new();
        self.at += length;
        Ok(&rest[..length])
    }
}

/// The step after the type byte, if that type may start a stream in this direction.
fn first_step(role: Role, first: u8) -> Result<Step, DecodeError> {
    match (role, first) {
        (_, kind::PUSH_PULL) => Ok(Step::PushPullHeader),
        (_, kind::LAYER) => Ok(Step::TalkLength),
        (Role::Acceptor, kind::USER) => Ok(Step::UserHeader),
        (Role::Acceptor, kind::PING) | (Role::Dialer, kind::ACK | kind::ERROR) => Ok(Step::Value),
        (_, other) => Err(DecodeError::UnknownType(other)),
    }
}

fn decode_user_header(header: &[u8]) -> Result<usize, DecodeError> {
    Reader::new(header).only("user message header", "UserMsgLen", |r, key| {
        count(r, key, STREAM_FRAME_BYTES_MAX)
    })
}

fn decode_error(body: &[u8]) -> Result<String, DecodeError> {
    Ok(
        String::from_utf8_lossy(Reader::new(body).only("error", "Error", Reader::text)?)
            .into_owned(),
    )
}

impl Codec {
    /// Encodes one message (type byte first) for a stream, applying compression, encryption and, if
    /// this side dialed, the label header. For `nonce`, see [`Codec::seal_packet`].
    ///
    /// Peers reject an encrypted message whose envelope is longer than [`STREAM_FRAME_BYTES_MAX`].
    ///
    /// # Panics
    /// If the message is encrypted and 4 GiB or larger, which is a bug in the caller.
    pub fn seal_stream(&self, role: Role, message: &[u8], nonce: [u8; 12]) -> Vec<u8> {
        let label = if role == Role::Dialer {
            self.config().label.as_str()
        } else {
            ""
        };
        // memberlist compresses streams even when that makes them longer.
        let compressed = self
            .compresses(message)
            .then(|| compress::compress(message));
        let message = compressed.as_deref().unwrap_or(message);
        let sealed_len = self.envelope_version().sealed_len(message.len());
        let mut out =
            Vec::with_capacity(label::header_len(label) + FRAME_HEADER_BYTES + sealed_len);
        label::write(label, &mut out);
        if !self.seals() {
            out.extend_from_slice(message);
            return out;
        }
        let frame_at = out.len();
        out.push(kind::ENCRYPT);
        let length = u32::try_from(sealed_len).expect("a frame's length fits in 32 bits");
        out.extend_from_slice(&length.to_be_bytes());
        let associated = [&out[frame_at..], self.config().label.as_bytes()].concat();
        let keyring = &self.config().keyring;
        let version = self.envelope_version();
        envelope::seal(keyring, version, nonce, &associated, message, &mut out);
        out
    }

    /// Like [`Codec::seal_stream`], but does not copy a message that needs no change.
    ///
    /// # Panics
    /// As [`Codec::seal_stream`] does.
    pub fn seal_owned_stream(&self, role: Role, message: Vec<u8>, nonce: [u8; 12]) -> Vec<u8> {
        let has_label = role == Role::Dialer && !self.config().label.is_empty();
        if has_label || self.seals() || self.compresses(&message) {
            self.seal_stream(role, &message, nonce)
        } else {
            message
        }
    }

    fn compresses(&self, message: &[u8]) -> bool {
        self.config().compression && !is_better_sent_as_it_is(message)
    }
}

/// Whether a peer rejected a stream because the two sides have no gossip key in common, or only one
/// of them encrypts.
///
/// memberlist's error message has no field for a kind. It reads "No installed keys could decrypt
/// the message" or "Remote state is encrypted and ...".
pub fn is_key_mismatch(message: &str) -> bool {
    message.contains("crypt") || message.contains("opens the envelope")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::NodeStateKind;
    use crate::packet::CodecConfig;

    fn push(bytes: &[u8]) -> Result<Option<StreamMessage>, StreamError> {
        let codec = Codec::new(CodecConfig::default()).unwrap();
        StreamDecoder::new(Role::Acceptor).push(&codec, bytes)
    }

    #[test]
    fn a_record_that_cannot_be_read_does_not_hide_the_others() {
        let node = |name| NodeState {
            name,
            addr: &[127, 0, 0, 1],
            port: 7946,
            meta: None,
            incarnation: 1,
            state: NodeStateKind::Alive,
            versions: &[1, 5, 2, 0, 0, 0],
        };
        let mut records = Vec::new();
        node("first").encode(&mut records);
        // A name that is not UTF-8, a port that is too large, and a value that is not a map.
        records.extend_from_slice(b"\x81\xa4Name\xa1\xff\x81\xa4Port\xce\0\x01\0\0\x07");
        node("last").encode(&mut records);
        let mut message = Vec::new();
        PushPull::encode(false, 5, &records, b"state", &mut message);
        let Ok(Some(StreamMessage::PushPull(exchange))) = push(&message) else {
            panic!("no push/pull")
        };
        let nodes: Vec<_> = exchange.nodes().collect();
        assert_eq!(nodes[0], Ok(node("first")));
        assert_eq!(nodes[1], Err(DecodeError::NotUtf8 { field: "Name" }));
        assert_eq!(nodes[2], Err(DecodeError::OutOfRange { field: "Port" }));
        assert!(matches!(nodes[3], Err(DecodeError::WrongType { .. })));
        assert_eq!(nodes[4..], [Ok(node("last"))]);
        assert_eq!(&exchange.user_state[..], b"state");
    }

    #[test]
    fn a_stream_is_decoded_once() {
        let codec = Codec::new(CodecConfig::default()).unwrap();
        let mut decoder = StreamDecoder::new(Role::Acceptor);
        let mut message = Vec::new();
        encode_user(b"once", &mut message);
        message.extend_from_slice(b"what follows");
        let once = StreamMessage::User(Bytes::from_static(b"once"));
        assert_eq!(decoder.push(&codec, &message), Ok(Some(once)));
        assert_eq!(decoder.push(&codec, &message), Ok(None));
    }

    #[test]
    fn a_conversation_continues_however_it_is_split() {
        let key = || vec![crate::Key::new(&[7; 16]).unwrap()];
        for (keys, compression) in [
            (vec![], false),
            (key(), false),
            (vec![], true),
            (key(), true),
        ] {
            let keyring = crate::Keyring::new(keys);
            let codec = Codec::new(CodecConfig {
                keyring,
                compression,
                ..CodecConfig::default()
            })
            .unwrap();
            let said: [(u8, &[u8]); 4] = [
                (0, b"what do you hold?"),
                (40, b""),
                (CALLS_LAYER, b"a call"),
                (0, b"the same"),
            ];
            let mut bytes = Vec::new();
            for (layer, text) in said {
                let mut message = Vec::new();
                encode_talk(layer, text, &mut message);
                bytes.extend(codec.seal_stream(Role::Acceptor, &message, [3; 12]));
            }
            for piece in [1, 7, bytes.len()] {
                let mut decoder = StreamDecoder::new(Role::Dialer);
                let mut heard = Vec::new();
                for piece in bytes.chunks(piece) {
                    let mut message = decoder.push(&codec, piece).unwrap();
                    while let Some(StreamMessage::Talk {
                        layer,
                        message: text,
                    }) = message
                    {
                        heard.push((layer, text));
                        decoder.go_on();
                        message = decoder.push(&codec, &[]).unwrap();
                    }
                }
                assert!(
                    heard
                        .iter()
                        .map(|(layer, text)| (*layer, &text[..]))
                        .eq(said),
                    "{heard:?}"
                );
            }
        }
    }

    #[test]
    fn each_end_takes_its_own_messages() {
        for kind in 0..=255 {
            let refused = Err(DecodeError::UnknownType(kind));
            let acceptor = first_step(Role::Acceptor, kind).map(|_step| ());
            assert_eq!(
                acceptor,
                if matches!(kind, 0 | 6 | 8 | 128) {
                    Ok(())
                } else {
                    refused.clone()
                }
            );
            let dialer = first_step(Role::Dialer, kind).map(|_step| ());
            assert_eq!(
                dialer,
                if matches!(kind, 2 | 6 | 13 | 128) {
                    Ok(())
                } else {
                    refused
                }
            );
        }
    }
}
