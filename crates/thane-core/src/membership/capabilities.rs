//! Capabilities: what a Thane member supports beyond Serf's protocols, and how it announces that.
//!
//! Each capability is one bit. A member appends the bits to its six version bytes, least
//! significant byte first and without trailing zero bytes. Serf reads only the first six bytes.
//! Serf forwards the remaining bytes when it gossips an announcement, but drops them in state
//! exchanges, so a member known only through Serf members may appear to have no capabilities. A
//! later announcement supplies the capabilities, even if it changes nothing else.

use std::fmt;
use std::ops::{BitOr, Deref};

/// Number of version bytes that Serf reads.
const SERF_BYTES: usize = 6;

/// The bits from this one up announce layers.
const FIRST_LAYER: u32 = 16;
/// What to do about a member that [is outdated](Capabilities::is_outdated).
pub const OUTDATED_REMEDY: &str =
    "upgrade all agents to 0.1.4 first, or stop them all and upgrade them together";

/// A set of capabilities.
#[derive(Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct Capabilities(pub(crate) u64);

impl Capabilities {
    /// The empty set, which is what Serf members have.
    pub const NONE: Self = Self(0);
    /// Understands short pings and acks.
    pub const SHORT_PINGS: Self = Self(1);
    /// Understands state exchanges that begin with a digest.
    pub const DIGESTS: Self = Self(1 << 1);
    /// Authenticates itself when it [calls](crate::calls) another member.
    pub const SIGNED_CALLS: Self = Self(1 << 2);
    /// Checks that other members can reach its advertised address before it suspects any of them. A
    /// member behind NAT would otherwise declare healthy members failed.
    pub const REACH_CHECK: Self = Self(1 << 3);
    /// Has an [identity](crate::identity): accepts TLS, and signs its announcements. The node sets
    /// this capability automatically.
    pub const IDENTITY: Self = Self(1 << 4);
    // Bit 5 must stay clear: it makes the last release distrust the deletions of this member.
    /// Checks that a peer belongs to the same cluster before it reconnects, and tells a
    /// reconnecting peer whether it remembers that peer.
    pub const RECONNECT_GUARD: Self = Self(1 << 6);
    /// Observes other members through idle connections and heartbeats, and understands unreachable
    /// marks. A node withdraws this capability if it does not probe, or if
    /// [`Detector::refusals`](crate::Detector::refusals) or TCP pings are off.
    pub const OBSERVERS: Self = Self(1 << 7);
    /// Checks its clients' tokens against the cluster's policies.
    pub const ENFORCES_ACL: Self = Self(1 << 8);
    /// Replicates policies, but does not apply them to its clients. A member without
    /// policies announces neither this nor [`Self::ENFORCES_ACL`].
    pub const IGNORES_ACL: Self = Self(1 << 9);
    /// Never forgets a writer of the store. Only 0.1.4 tests for this.
    const KEEPS_WRITERS: Self = Self(1 << 10);
    /// Accepts packets over TCP.
    pub const TUNNELS: Self = Self(1 << 11);
    /// Receives no UDP packets, so other members should use TCP. The node sets and withdraws this
    /// capability automatically.
    pub const NO_UDP: Self = Self(1 << 12);
    /// Forwards updates along the observers' ring. To 0.1.4, it also announces the feeds of topics.
    pub const RING_GOSSIP: Self = Self(1 << 13);
    /// Checks the [log](crate::cluster_log) of the data that it receives, as members with topics do.
    pub const CHECKS_LOGS: Self = Self(Self::RING_GOSSIP.0 | Self::layer(16).0);
    /// Spares the members that announce [`Self::SLOW_LINE`], and sends them updates on behalf of all
    /// others.
    pub const SPONSORS: Self = Self(1 << 14);
    /// Fetches the user events that the response to a join leaves out. The same release introduced
    /// both.
    pub(crate) const FETCHES_EVENTS: Self = Self::SPONSORS;
    /// Retains the user events of a burst for members that have stalled. It shares that bit too.
    pub(crate) const RETAINS_EVENTS: Self = Self::SPONSORS;
    /// Responds through a tunnel to a ping that has come through one. It shares that bit too.
    pub(crate) const ACKS_IN_TUNNELS: Self = Self::SPONSORS;
    /// Has a line that ordinary gossip would fill. The node sets and withdraws this capability
    /// automatically.
    pub const SLOW_LINE: Self = Self(1 << 15);
    /// Accepts [paced](thane_wire::paced) streams without TLS. The driver implements them, so only the
    /// driver may announce this. No built-in layer has this number.
    pub const PACED_STREAMS: Self = Self::layer(31);
    /// The capabilities of the core itself.
    pub const CORE: Self = Self(
        Self::SHORT_PINGS.0
            | Self::DIGESTS.0
            | Self::REACH_CHECK.0
            | Self::KEEPS_WRITERS.0
            | Self::RECONNECT_GUARD.0
            | Self::OBSERVERS.0
            | Self::TUNNELS.0
            | Self::RING_GOSSIP.0
            | Self::SPONSORS.0,
    );

    /// Returns the capability of running a layer. The layer's number is its bit; layers use bits 16
    /// and up.
    pub const fn layer(number: u8) -> Self {
        Self(if number < 64 { 1 << number } else { 0 })
    }

    /// Returns whether this set contains every capability in `others`.
    pub const fn has(self, others: Self) -> bool {
        self.0 & others.0 == others.0
    }

    /// Returns whether a member with these capabilities has layers, but runs a release before 0.1.4.
    /// That release introduced [`Self::SPONSORS`].
    pub const fn is_outdated(self) -> bool {
        self.0 >> FIRST_LAYER != 0 && !self.has(Self::SPONSORS)
    }

    /// Returns whether a member with these capabilities exchanges data on this layer.
    pub(crate) const fn shares_layer(self, number: u8) -> bool {
        self.has(Self::layer(number)) && !self.is_outdated()
    }

    /// Returns this set without the capabilities in `others`.
    #[must_use]
    pub const fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    /// Returns the version bytes of an announcement: `versions` followed by these capabilities.
    pub fn behind(self, versions: [u8; 6]) -> Vec<u8> {
        VersionBytes::new(versions, self).to_vec()
    }

    /// Parses the capabilities that follow Serf's version bytes, ignoring bytes beyond the longest
    /// current announcement.
    pub(crate) fn announced(versions: &[u8]) -> Self {
        let mut bits = [0; 8];
        for (bit, byte) in bits.iter_mut().zip(versions.iter().skip(SERF_BYTES)) {
            *bit = *byte;
        }
        Self(u64::from_le_bytes(bits))
    }
}

impl BitOr for Capabilities {
    type Output = Self;

    fn bitor(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }
}

impl fmt::Debug for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Capabilities({:#x})", self.0)
    }
}

/// Versions and capabilities, encoded as in an announcement.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VersionBytes {
    bytes: [u8; SERF_BYTES + 8],
    len: usize,
}

impl VersionBytes {
    pub(crate) fn new(versions: [u8; SERF_BYTES], abilities: Capabilities) -> Self {
        let mut bytes = [0; SERF_BYTES + 8];
        bytes[..SERF_BYTES].copy_from_slice(&versions);
        bytes[SERF_BYTES..].copy_from_slice(&abilities.0.to_le_bytes());
        Self {
            bytes,
            len: SERF_BYTES + (64 - abilities.0.leading_zeros()).div_ceil(8) as usize,
        }
    }
}

impl Deref for VersionBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abilities_are_read_as_they_are_announced() {
        let versions = [1, 5, 2, 2, 5, 4];
        for bits in [0, 1, 0x80, 0x100, 1 << 32, u64::MAX] {
            let announced = VersionBytes::new(versions, Capabilities(bits));
            assert_eq!(announced[..6], versions);
            assert_eq!(Capabilities::announced(&announced), Capabilities(bits));
            assert_ne!(
                announced[6..].last(),
                Some(&0),
                "trailing zero bytes are omitted"
            );
        }
        assert_eq!(
            *VersionBytes::new(versions, Capabilities::NONE),
            versions,
            "without capabilities, the bytes match Serf's"
        );
        assert_eq!(Capabilities::announced(&[1, 5]), Capabilities::NONE);
        assert_eq!(
            Capabilities::announced(&[255; 40]),
            Capabilities(u64::MAX),
            "bytes beyond 64 bits are ignored"
        );
    }
}
