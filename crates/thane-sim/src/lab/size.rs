//! Estimates of the cost of a run, before it begins.

use std::time::Duration;

use super::setup::{Setup, Start};

/// Bytes per pair of members if lists are shared, as in a cluster that starts already formed.
const PAIR_BYTES: f64 = 72.0;
/// Bytes per pair of members if the members announced themselves one by one.
const PAIR_BYTES_STARTED: f64 = 119.0;
/// Bytes per member, excluding its list.
const MEMBER_BYTES: f64 = 18_000.0;
/// The ratio of peak to steady memory use. Member lists briefly need extra space while they grow.
const PEAK: f64 = 1.1;
/// Additional bytes for a pair in which one member has probed the other.
const PROBED_PAIR_BYTES: f64 = 300.0;

/// CPU seconds on a fast machine for one probe, including all related work.
const PROBE_SECONDS: f64 = 5e-6;
/// CPU seconds for one gossip packet.
const GOSSIP_SECONDS: f64 = 1e-5;

impl Setup {
    /// The approximate memory of one run. It grows with the square of the cluster's size.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_of(self.nodes + self.joining()) as u64
    }

    /// Maximum number of members for which a run fits in this much memory.
    pub fn nodes_within(&self, bytes: u64) -> usize {
        let mut fits = 0;
        let mut too_many = self.nodes + self.joining() + 1;
        while too_many - fits > 1 {
            let middle = fits.midpoint(too_many);
            if self.memory_of(middle) <= bytes as f64 {
                fits = middle;
            } else {
                too_many = middle;
            }
        }
        fits
    }

    fn memory_of(&self, nodes: usize) -> f64 {
        let nodes = nodes as f64;
        let pairs = nodes * nodes;
        let interval = self.config.probe_interval.as_secs_f64();
        let probes = if interval > 0.0 {
            (self.age + self.duration).as_secs_f64() / interval
        } else {
            0.0
        };
        let pair_bytes = if self.start == Start::Formed {
            PAIR_BYTES
        } else {
            PAIR_BYTES_STARTED
        };
        PEAK * (pairs * pair_bytes
            + nodes * MEMBER_BYTES
            + (nodes * probes).min(pairs) * PROBED_PAIR_BYTES)
    }

    /// A rough lower bound on the CPU time of one run.
    pub fn work(&self) -> Duration {
        let nodes = self.nodes as f64;
        let seconds = (self.age + self.duration).as_secs_f64();
        // An interval of zero disables the activity.
        let rate = |every: Duration| {
            if every.is_zero() {
                0.0
            } else {
                1.0 / every.as_secs_f64()
            }
        };
        let probes = rate(self.config.probe_interval) * PROBE_SECONDS;
        // Each member retransmits a message `copies` times. Queued messages share packets, so the
        // gossip rate caps the cost.
        let load = self.load.events
            + self.load.messages
            + self.load.tags
            + self.load.queries
            + self.load.churn;
        let copies = f64::from(self.config.retransmit_mult) * (nodes + 1.0).log10().ceil();
        let packets = rate(self.config.gossip_interval) * self.config.gossip_nodes as f64;
        let gossip = (load * copies).min(packets) * GOSSIP_SECONDS;
        let total = nodes * seconds * (probes + gossip);
        Duration::try_from_secs_f64(total).unwrap_or(Duration::MAX)
    }
}
