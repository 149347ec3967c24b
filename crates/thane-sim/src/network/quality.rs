//! The properties that apply to every packet, whatever its source and destination.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::latency::Latency;
use super::loss::Loss;
use crate::span;

/// The overall quality of the network. You can change it at any time through
/// [`crate::World::network_mut`]. Fields omitted from TOML or JSON default to [`Quality::good`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Quality {
    /// The base latency, to which the [`super::Topology`] adds a delay for the distance between two
    /// hosts.
    pub latency: Latency,
    /// The packet loss model. Streams recover from loss by retransmitting.
    pub loss: Loss,
    /// The fraction of packets that are duplicated, from 0 to 1.
    pub duplication: f64,
    /// The fraction of packets that are delayed so that later packets overtake them, from 0 to 1.
    pub reordering: f64,
    /// Maximum delay of a reordered packet.
    #[serde(with = "span")]
    pub reordering_delay: Duration,
    /// Maximum IP packet size in bytes. Larger packets are silently dropped, as with "do not
    /// fragment" and no ICMP response. Streams are unaffected.
    pub mtu: Option<usize>,
    /// The bandwidth of each host's uplink.
    pub bandwidth: Option<Bandwidth>,
    /// The probability that a stream breaks during a write, from 0 to 1.
    pub stream_breaks: f64,
    /// The probability that a stream delivery is split at a random byte, from 0 to 1.
    pub stream_splits: f64,
}

/// A rate-limited link with a FIFO queue. A packet's transmission time is its size divided by the
/// rate. Packets are dropped while the queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bandwidth {
    /// The rate in bytes per second, including IP and UDP headers (28 bytes per packet).
    pub bytes_per_second: u64,
    /// The size of the queue.
    pub queue_bytes: u64,
}

impl Quality {
    /// A healthy LAN, with 0.2 to 0.5 ms of latency and no loss. Streams still arrive in chunks, as
    /// they can in practice.
    pub fn good() -> Self {
        Self {
            latency: Latency::Uniform {
                from: Duration::from_micros(200),
                to: Duration::from_micros(500),
            },
            loss: Loss::NONE,
            duplication: 0.0,
            reordering: 0.0,
            reordering_delay: Duration::ZERO,
            mtu: None,
            bandwidth: None,
            stream_breaks: 0.0,
            stream_splits: 0.3,
        }
    }
}

impl Default for Quality {
    fn default() -> Self {
        Self::good()
    }
}
