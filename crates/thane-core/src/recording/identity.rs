//! Encoding of the inputs that concern member identities.

use super::values::{Reader, Taken, Value, malformed, put_slice, variants};
use crate::api::identity::{Mode, PacketFault};
use crate::input::IdentityInput;
use crate::trust::credential::Identity;

variants! {
    IdentityInput, "unknown IdentityInput" {
        1 Start { identity, mode },
        2 SetMode(mode),
        3 Accepted { from, key, hello },
        4 Connected { stream, key, hello },
        5 NotTls { stream },
        6 HandshakeFailed { from, error },
        7 Packet { from, keys, packet },
        8 BadPacket { from, fault },
    }
    Mode, "unknown Mode" { 0 Off, 1 Optional, 2 Required }
    PacketFault, "unknown PacketFault" { 1 UnknownKey, 2 Forged, 3 Replayed }
}

/// A replay signs the same announcements, so it needs the private key.
impl Value for Identity {
    fn put(&self, out: &mut Vec<u8>) {
        put_slice(&self.encode(), out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        Self::decode(from.slice()?).or_else(|error| malformed(error.message()))
    }
}

impl IdentityInput {
    /// Describes the input in a few words, without any secret.
    pub fn describe(&self) -> String {
        match self {
            Self::Start { mode, .. } | Self::SetMode(mode) => format!("identities are {mode}"),
            Self::Accepted { from, .. } => format!("a TLS stream from {from}"),
            Self::Connected { stream, .. } => format!("stream {} connected with TLS", stream.0),
            Self::NotTls { stream } => format!("the peer of stream {} does not use TLS", stream.0),
            Self::HandshakeFailed { from, error } => {
                format!("a handshake with {from} failed: {error}")
            }
            Self::Packet { from, packet, .. } => {
                format!(
                    "an authenticated packet of {} bytes from {from}",
                    packet.len()
                )
            }
            Self::BadPacket { from, fault } => format!("an unusable packet from {from}: {fault:?}"),
        }
    }
}
