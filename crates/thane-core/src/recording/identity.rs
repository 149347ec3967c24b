//! Encoding of the inputs that concern member identities.

use super::values::{Reader, Taken, Value, malformed, put_slice};
use crate::api::identity::{Mode, PacketFault};
use crate::input::IdentityInput;
use crate::trust::credential::Identity;
use crate::trust::signature::PublicKey;

/// Encodes each variant as a number followed by its fields. One table serves for both writing and reading.
macro_rules! variants {
    ($name:ident: $($number:literal => $variant:ident { $($field:tt: $value:ident),* })*) => {
        impl Value for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant { $($field: $value),* } => {
                        out.push($number);
                        $($value.put(out);)*
                    })*
                }
            }

            fn get(from: &mut Reader<'_>) -> Taken<Self> {
                match from.byte()? {
                    $($number => {
                        $(let $value = Value::get(from)?;)*
                        Ok(Self::$variant { $($field: $value),* })
                    })*
                    _ => malformed(concat!("unknown ", stringify!($name))),
                }
            }
        }
    };
}

variants! { IdentityInput:
    1 => Start { identity: own, mode: first }
    2 => SetMode { 0: mode }
    3 => Accepted { from: addr, key: proven, hello: bytes }
    4 => Connected { stream: id, key: proven, hello: bytes }
    5 => NotTls { stream: id }
    6 => HandshakeFailed { from: addr, error: text }
    7 => Packet { from: addr, keys: id, packet: bytes }
    8 => BadPacket { from: addr, fault: reason }
}
variants! { Mode: 0 => Off {} 1 => Optional {} 2 => Required {} }
variants! { PacketFault: 1 => UnknownKey {} 2 => Forged {} 3 => Replayed {} }

impl Value for PublicKey {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        from.array()
    }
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
            Self::HandshakeFailed { from, error } => format!("a handshake with {from} failed: {error}"),
            Self::Packet { from, packet, .. } => {
                format!("an authenticated packet of {} bytes from {from}", packet.len())
            }
            Self::BadPacket { from, fault } => format!("an unusable packet from {from}: {fault:?}"),
        }
    }
}
