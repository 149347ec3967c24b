//! The modes of member identities, and their counters.

use std::fmt;
use std::str::FromStr;

use thane_wire::Error;

/// How a node uses identities.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// The gossip key is the only credential.
    #[default]
    Off,
    /// The node authenticates to members that have an identity, and also accepts members without
    /// one. This mode is for migration, and gives no security guarantees.
    Optional,
    /// The node accepts only authenticated traffic and signed announcements, and enforces roles.
    Required,
}

impl Mode {
    /// The mode's name in the configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Optional => "optional",
            Self::Required => "required",
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Mode {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mode = [Self::Off, Self::Optional, Self::Required]
            .into_iter()
            .find(|mode| mode.as_str() == text);
        mode.ok_or_else(|| {
            Error::invalid(format!(
                "invalid identity mode {text:?}; use off, optional or required"
            ))
        })
    }
}

/// The reason a driver could not decrypt a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketFault {
    /// No key has the packet's key ID. That is normal shortly after a restart.
    UnknownKey,
    /// The packet is too short, or its authentication tag is wrong.
    Forged,
    /// The packet has arrived before, or is too old to check for a replay.
    Replayed,
}

/// Defines the counters and their names together.
macro_rules! counters {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// Counts of handshakes and refusals since the node started.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        #[non_exhaustive]
        pub struct IdentityCounters {
            $($(#[$doc])+ pub $name: u64,)+
        }

        impl IdentityCounters {
            /// Returns each counter with the name of its field.
            pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
                [$((stringify!($name), self.$name)),+].into_iter()
            }
        }
    };
}

counters! {
    /// Handshakes in which this node admitted the peer.
    handshakes,
    /// Handshakes that broke off before the hello, or reached the wrong member.
    handshakes_failed,
    /// Peers whose credential this node refused.
    peers_refused,
    /// Peers that refused this node's credential.
    refused_by_peers,
    /// Streams without TLS that were refused because identities are required.
    plain_streams_refused,
    /// Unauthenticated packets that were dropped because identities are required.
    plain_packets_refused,
    /// Datagrams for a key that this node does not have.
    packets_unknown_key,
    /// Datagrams that failed authentication.
    packets_forged,
    /// Datagrams that had arrived before.
    packets_replayed,
    /// Outgoing packets that were dropped because no handshake with their receiver succeeded in
    /// time.
    packets_without_keys,
    /// Announcements that were dropped because they were not signed by a valid member.
    announcements_refused,
    /// Accusations that were ignored because the accused member never announced that incarnation.
    accusations_ignored,
    /// Messages that were dropped because they named another member as their sender.
    impersonations,
    /// Members that were removed because the operator banned them.
    members_expelled,
    /// Streams that were dialed again with the other transport, during a migration.
    fallbacks,
}
