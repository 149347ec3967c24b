//! The counters of a machine's line and disk.

use std::ops::Sub;

/// The totals of one machine since the network was created, over all runs of its node. Subtract an
/// earlier reading to get the cost of whatever happened in between.
///
/// Traffic between two programs on the same machine does not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Usage {
    /// The bytes that the machine has sent, including IP headers, acknowledgments and
    /// retransmissions.
    pub bytes_sent: u64,
    /// The bytes that the machine has received, counted in the same way.
    pub bytes_received: u64,
    /// The packets that found a queue of the machine's line full.
    pub packets_dropped: u64,
    /// The connections that the machine has opened or accepted.
    pub connections: u64,
    /// The TLS handshakes that have begun on those connections.
    pub handshakes: u64,
    /// The writes to the disk by the node's storage and its voter. A write may contain many
    /// changes.
    pub commits: u64,
}

impl Usage {
    /// The bytes in both directions, as a carrier bills them.
    pub const fn bytes(&self) -> u64 {
        self.bytes_sent + self.bytes_received
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            bytes_sent: self.bytes_sent - earlier.bytes_sent,
            bytes_received: self.bytes_received - earlier.bytes_received,
            packets_dropped: self.packets_dropped - earlier.packets_dropped,
            connections: self.connections - earlier.connections,
            handshakes: self.handshakes - earlier.handshakes,
            commits: self.commits - earlier.commits,
        }
    }
}
