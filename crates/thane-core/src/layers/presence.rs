//! Finds out whether replicated data exists, without running a replica: in a data directory, or on a
//! member of version 0.1.4. A member that needs a new setting for that data must not start without
//! it unnoticed.

use bytes::Bytes;
use thane_wire::packet::Codec;
use thane_wire::stream::{self, Role, StreamDecoder, StreamMessage};
use thane_wire::wire::{Reader, Wire as _};

use super::kv::hash_tree::{HashRange, PARTS};
use super::kv::messages::{Message, Part};
use super::replication::HANDOVER_LAYER;
use super::topics::messages::SyncMessage;
use super::topics::registry::Definition;
use super::{kv, services, topics};
use crate::config::Config;
use crate::membership::capabilities::Capabilities;
use crate::util::encoded;

/// The layers whose rows [`is_data`] recognizes.
pub const STORED_LAYERS: [u8; 5] = [
    kv::NUMBER,
    kv::SHARED_NUMBER,
    kv::SYSTEM_NUMBER,
    topics::NUMBER,
    services::NUMBER,
];

/// Whether a row has a key, a topic or a service, as opposed to a replica's own state.
pub fn is_data(layer: u8, key: &[u8], value: &[u8]) -> bool {
    match layer {
        topics::NUMBER => {
            // A damaged definition may be that of a topic.
            let definition = Definition::read(&mut Reader::new(value), "definition");
            topics::is_definition_row(key) && !definition.is_ok_and(|it| it.is_deleted)
        }
        services::NUMBER => services::is_registration_row(key),
        _ => kv::is_write_row(key),
    }
}

/// The layers that a member replicates, if it runs version 0.1.4 or earlier.
pub fn layers_of_earlier_release(announced: Capabilities) -> impl Iterator<Item = u8> {
    let has = move |layer: &u8| announced.has(Capabilities::layer(*layer));
    let layers = [kv::NUMBER, topics::NUMBER].into_iter().filter(has);
    layers.filter(move |_| !has(&HANDOVER_LAYER))
}

/// Whether a member replicates the service catalog, and runs version 0.1.4 or earlier.
pub fn has_earlier_catalog(announced: Capabilities) -> bool {
    has_catalog(announced) && !announced.has(Capabilities::layer(HANDOVER_LAYER))
}

/// Whether a member replicates the service catalog.
pub fn has_catalog(announced: Capabilities) -> bool {
    announced.has(Capabilities::layer(services::NUMBER))
}

/// The first step of a comparison with an empty replica, on an unencrypted stream.
#[derive(Debug)]
pub struct Inquiry {
    layer: u8,
    request: Vec<u8>,
    codec: Codec,
    decoder: StreamDecoder,
}

impl Inquiry {
    /// Prepares an inquiry about one of [`layers_of_earlier_release`]. Returns `None` if the settings
    /// are invalid.
    pub fn new(config: &Config, layer: u8) -> Option<Self> {
        let message = if layer == topics::NUMBER {
            let comparison = SyncMessage {
                digests: Some([0; 3]),
                has_more: true,
                ..SyncMessage::default()
            };
            comparison.encode()
        } else {
            let mut message = Message::by(&config.name);
            message.push(&Part::Hashes {
                span: HashRange::ALL,
                sums: vec![0; PARTS],
            });
            message.into_bytes()
        };
        let codec = crate::node::codec(config).ok()?;
        let framed = encoded(|out| stream::encode_talk(layer, &message, out));
        Some(Self {
            layer,
            request: codec.seal_stream(Role::Dialer, &framed, [0; 12]),
            codec,
            decoder: StreamDecoder::new(Role::Dialer),
        })
    }

    /// The bytes to send.
    pub fn request(&self) -> &[u8] {
        &self.request
    }

    /// Handles received bytes, which are empty at the end of the stream.
    pub fn receive(&mut self, bytes: &[u8]) -> Finding {
        match self.decoder.push(&self.codec, bytes) {
            Ok(Some(StreamMessage::Talk { message, .. })) => self.judge(&message),
            Ok(None) if !bytes.is_empty() => Finding::Pending,
            // The topics layer sends nothing if it has nothing to add.
            Ok(None) if self.layer == topics::NUMBER && !self.decoder.has_begun() => Finding::Empty,
            _ => Finding::Failed,
        }
    }

    fn judge(&self, reply: &Bytes) -> Finding {
        let has_data = if self.layer == topics::NUMBER {
            let is_live = |definition: &Definition| !definition.is_deleted;
            SyncMessage::decode(reply).map(|reply| reply.definitions.iter().any(is_live))
        } else {
            let differs = |part: &Part| {
                matches!(
                    part,
                    Part::Hashes { .. } | Part::Dots { .. } | Part::Copy { .. } | Part::Later(_)
                )
            };
            Message::read(reply).map(|(_, parts)| parts.iter().any(differs))
        };
        match has_data {
            Ok(true) => Finding::Data,
            Ok(false) => Finding::Empty,
            Err(_malformed) => Finding::Failed,
        }
    }
}

/// The state of an [`Inquiry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// The response is incomplete.
    Pending,
    /// The member has keys or topics.
    Data,
    /// It has none.
    Empty,
    /// It has not responded properly.
    Failed,
}
