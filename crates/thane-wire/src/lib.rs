//! Encoding and decoding of messages, byte for byte as in memberlist and Serf.
//!
//! This crate keeps no state, opens no socket and reads no clock. Decoded messages borrow from the
//! received bytes, and encoded messages are appended to the caller's buffer.
//!
//! To decode a packet, [`Codec::open_packet`] removes the label, encryption, checksum, compression
//! and compound framing, and returns the individual messages as slices of one buffer.
//! [`gossip::Message::decode`] then decodes each. To decode a stream, feed its bytes to a
//! [`stream::StreamDecoder`], which returns each message once it is complete.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`msgpack`] | the msgpack reader (both dialects) and writer (the dialect that every Serf release accepts) |
//! | [`gossip`] | memberlist's messages |
//! | [`packet`] | UDP packet framing, and [`Codec`], which holds the label and keys |
//! | [`stream`] | TCP streams: push/pull, user messages, pings, error replies |
//! | [`paced`] | the frames of streams whose receiver acknowledges what it has read |
//! | [`secure`] | hellos and datagram headers between members with identities |
//! | [`keyring`] | keys and keyrings for encrypting and decrypting envelopes |
//! | [`serf`] | Serf's messages, carried as memberlist user messages and push/pull user state |
//! | [`tags`], [`filter`], [`coordinate`] | the data carried inside those messages |
//! | [`rpc`] | the agent's RPC: headers, bodies, records |
//! | [`Error`], [`serf_errors`] | the kinds of request errors, and the classification of errors without a kind |
//! | [`snapshot`], [`keyring_file`] | Serf's file formats |
//! | [`text`] | text files in UTF-8 or UTF-16 |
//! | [`mod@wire`] | one definition for each of Thane's own messages |
//! | [`limits`] | all size limits |
//!
//! Two Cargo features are on by default. Without `encryption`, creating a [`Key`] is an error.
//! `layers` adds [`rpc`] and [`serf_errors`].

mod compact;
mod compress;
pub mod coordinate;
#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "internal to Thane")]
#[cfg_attr(not(feature = "encryption"), path = "crypto/disabled.rs")]
pub mod crypto;
mod envelope;
mod error;
pub mod exchange;
mod extensions;
pub mod filter;
pub mod gossip;
pub mod keyring;
pub mod keyring_file;
mod label;
pub mod limits;
pub mod msgpack;
pub mod paced;
pub mod packet;
mod request_error;
#[cfg(feature = "layers")]
pub mod rpc;
pub mod secure;
pub mod serf;
pub mod snapshot;
pub mod stream;
pub mod tags;
#[cfg(feature = "encryption")]
pub mod text;
#[doc(hidden)]
pub mod wire;

#[doc(hidden)]
pub use compact::{CollectExt, SortExt};
#[cfg(feature = "layers")]
pub mod serf_errors;
pub use error::DecodeError;
pub use keyring::{Key, KeyError, Keyring};
pub use packet::{Codec, CodecConfig, PacketError};
pub use request_error::{Error, ErrorCode, ErrorKind};
