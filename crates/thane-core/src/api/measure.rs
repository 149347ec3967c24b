//! Individual durations and message sizes, for metrics that need more than a sum.

use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of buffered measurements. With a reader that polls once a second, only a node
/// handling thousands of messages per second reaches it. The oldest measurements are then dropped
/// and counted.
const RETAINED_MAX: usize = 4096;

/// The kind of a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Measure {
    /// Seconds taken to prepare and send a gossip round. Measured by the driver, since the core has
    /// no clock.
    GossipRound,
    /// Seconds from a probe's ping to its verdict. (memberlist: `state.go`, probeNode.)
    Probe,
    /// Seconds from dialing a state exchange to its end, successful or not. (memberlist:
    /// `state.go`, pushPullNode.)
    StateExchange,
    /// Size in bytes of a peer's state in an exchange, as received on the stream.
    RemoteState,
    /// Size in bytes of a gossiped Serf message, measured once per packet that carried it. (Serf:
    /// `delegate.go`, `GetBroadcasts`.)
    MessageSent,
    /// Size in bytes of a received Serf message. (Serf: `delegate.go`, `NotifyMsg`.)
    MessageReceived,
    /// Distance in seconds by which a probe moved this node's coordinate. (Serf:
    /// `ping_delegate.go`.)
    CoordinateMoved,
    /// Seconds that a topic message waited for a message that must be delivered before it.
    TopicWait,
    /// The number of direct causal dependencies of a topic message.
    TopicFollows,
    /// Seconds taken to append pending data, usually one line, to the Serf snapshot. Measured by
    /// the driver.
    SnapshotAppend,
    /// Seconds taken to rewrite the Serf snapshot. Measured by the driver.
    SnapshotCompact,
}

/// One measurement.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Measurement {
    /// The quantity that was measured.
    pub measure: Measure,
    /// In seconds or bytes, depending on the [`Measure`].
    pub value: f64,
}

/// The measurements made since they were last taken, oldest first.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct Measurements {
    /// The most recent measurements, up to 4,096.
    pub kept: VecDeque<Measurement>,
    /// The number of older measurements dropped because the buffer was full.
    pub missed: u64,
}

impl Measurements {
    /// Adds a measurement, dropping the oldest if the buffer is full.
    pub fn add(&mut self, measure: Measure, value: f64) {
        if self.kept.len() == RETAINED_MAX {
            self.kept.pop_front();
            self.missed += 1;
        }
        self.kept.push_back(Measurement { measure, value });
    }

    /// Adds a duration, in seconds.
    pub fn add_time(&mut self, measure: Measure, took: Duration) {
        self.add(measure, took.as_secs_f64());
    }

    /// Appends the measurements in `later`.
    pub fn append(&mut self, later: Self) {
        self.missed += later.missed;
        for Measurement { measure, value } in later.kept {
            self.add(measure, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_measurements_are_dropped_and_counted() {
        let mut measurements = Measurements::default();
        for number in 0..RETAINED_MAX + 3 {
            measurements.add(Measure::MessageSent, number as f64);
        }
        assert_eq!(
            (measurements.kept.len(), measurements.missed),
            (RETAINED_MAX, 3)
        );
        assert!((measurements.kept[0].value - 3.0).abs() < f64::EPSILON);
        let mut all = Measurements::default();
        all.add_time(Measure::Probe, Duration::from_millis(5));
        all.append(measurements);
        assert_eq!(
            (all.kept.len(), all.missed),
            (RETAINED_MAX, 4),
            "earlier drops are still counted"
        );
    }
}
