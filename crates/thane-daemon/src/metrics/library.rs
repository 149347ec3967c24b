//! Maps the library's counters to Serf's metrics.

use thane::kv::Status;
use thane::{Counters, IoCounters, Measure, Measurement, Measurements, Node, Stats};
use tokio::runtime::Handle;

use super::Kind;

/// The number of readings between samples of the queue depths. (Serf: `config.go`,
/// `QueueCheckInterval`, 30 s.)
const READINGS_PER_QUEUE_SAMPLE: u64 = 30;

/// A gauge is forwarded at least once in this many readings even if it is unchanged, so that every
/// interval in memory has it.
const READINGS_PER_GAUGE: u64 = 10;

/// The library's counters and statistics at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Numbers {
    pub(super) counters: Counters,
    pub(super) io: IoCounters,
    pub(super) stats: Stats,
    /// The number of members that are marked as unreachable.
    pub(super) unreachable: usize,
    /// The status of the key-value store.
    pub(super) kv: Status,
    /// The number of tasks in the runtime.
    pub(super) tasks: usize,
}

impl Numbers {
    /// Reads the node's numbers, and takes its measurements since the last reading. `agent` is the
    /// runtime whose tasks are counted.
    pub(super) async fn read(node: &Node, agent: &Handle) -> (Self, Measurements) {
        // Send the requests together, so that each thread has to wake up only once. Wakeups account
        // for much of an idle agent's CPU time.
        let store = node.kv();
        let (counters, io, mut stats, unreachable, kv, measurements) = tokio::join!(
            node.counters(),
            node.io_counters(),
            node.stats(),
            node.unreachable_members(),
            store.status(),
            node.take_measurements()
        );
        stats.encrypted |= node.requires_identities();
        let tasks = agent.metrics().num_alive_tasks();
        // A node without a store reports an empty one.
        (
            Self {
                counters,
                io,
                stats,
                unreachable: unreachable.len(),
                kv: kv.unwrap_or_default(),
                tasks,
            },
            measurements,
        )
    }
}

/// A metric to record: the name, the number of observations, and their sum.
type Observation = (&'static str, Kind, u64, f64);

/// The previous reading.
#[derive(Debug, Default)]
pub(super) struct Reading {
    pub(super) last: Numbers,
    readings: u64,
}

impl Reading {
    /// Returns the differences from the previous reading.
    pub(super) fn take(&mut self, numbers: &Numbers) -> Vec<Observation> {
        let first = self.readings == 0;
        let before = &self.last;
        let now = numbers;
        let mut observed: Vec<Observation> = Vec::new();
        for (name, count, value) in COUNTERS {
            let values = value(&now.counters).saturating_sub(value(&before.counters));
            let counts = *count;
            let counts = counts.map_or(values, |count| {
                count(&now.counters).saturating_sub(count(&before.counters))
            });
            if values > 0 {
                observed.push((name, Kind::Counter, counts.max(1), values as f64));
            }
        }
        let probes = now.counters.probes.saturating_sub(before.counters.probes);
        if now.stats.health_score > 0 && probes > 0 {
            observed.push((
                "memberlist.degraded.probe",
                Kind::Counter,
                probes,
                probes as f64,
            ));
        }
        let again = self.readings.is_multiple_of(READINGS_PER_GAUGE);
        for (name, value) in GAUGES {
            let number = value(now);
            if first || again || number != value(before) {
                observed.push((name, Kind::Gauge, 1, number as f64));
            }
        }
        if self.readings % READINGS_PER_QUEUE_SAMPLE == READINGS_PER_QUEUE_SAMPLE - 1 {
            for (name, value) in QUEUES {
                observed.push((name, Kind::Timer, 1, value(&now.stats) as f64));
            }
        }
        self.last = *numbers;
        self.readings += 1;
        observed
    }
}

type Count = fn(&Counters) -> u64;
type Gauge = (&'static str, fn(&Numbers) -> u64);
type Queue = (&'static str, fn(&Stats) -> usize);

/// Serf's counters: the name, the number of observations if it differs from the value, and the
/// value.
const COUNTERS: &[(&str, Option<Count>, Count)] = &[
    ("memberlist.udp.sent", Some(|c| c.packets_sent), |c| {
        c.packet_bytes_sent
    }),
    (
        "memberlist.udp.received",
        Some(|c| c.packets_received),
        |c| c.packet_bytes_received,
    ),
    ("memberlist.tcp.sent", Some(|c| c.push_pulls), |c| {
        c.stream_bytes_sent
    }),
    ("memberlist.tcp.accept", None, |c| c.streams_accepted),
    ("memberlist.tcp.connect", None, |c| c.streams_dialed),
    ("memberlist.msg.alive", None, |c| c.alive_accepted),
    ("memberlist.msg.suspect", None, |c| c.suspect_accepted),
    ("memberlist.msg.dead", None, |c| c.dead_accepted),
    ("memberlist.degraded.timeout", None, |c| {
        c.suspicions_expired_unconfirmed
    }),
    ("serf.member.flap", None, |c| c.member_flaps),
    ("serf.query_acks", None, |c| c.query_acks),
    ("serf.query_responses", None, |c| c.query_responses),
    ("serf.query_duplicate_acks", None, |c| {
        c.query_acks_duplicate
    }),
    ("serf.query_duplicate_responses", None, |c| {
        c.query_responses_duplicate
    }),
    ("serf.coordinate.rejected", None, |c| c.coordinate_rejected),
    ("serf.coordinate.zero-rtt", None, |c| c.coordinate_zero_rtt),
];

const GAUGES: &[Gauge] = &[
    ("memberlist.health.score", |n| n.stats.health_score.into()),
    // Differs from Serf, which reads this number two bytes too early, in the middle of the message.
    ("memberlist.size.local", |n| {
        n.stats.local_state_bytes as u64
    }),
    ("memberlist.node.instances.alive", |n| {
        n.stats.live.saturating_sub(n.stats.suspect) as u64
    }),
    ("memberlist.node.instances.suspect", |n| {
        n.stats.suspect as u64
    }),
    ("memberlist.node.instances.dead", |n| n.stats.failed as u64),
    ("memberlist.node.instances.left", |n| n.stats.left as u64),
    ("thane.kv.keys", |n| n.kv.keys),
    ("thane.kv.bytes", |n| n.kv.bytes),
    ("thane.kv.conflicts", |n| n.kv.conflicts),
    ("thane.kv.writers", |n| n.kv.writers),
    ("thane.kv.watches", |n| n.kv.watches),
    // Tasks are our equivalent of goroutines.
    ("runtime.num_goroutines", |n| n.tasks as u64),
];

/// Converts one of the library's measurements to Serf's name and unit.
pub(super) fn sample(measurement: &Measurement) -> Option<(&'static str, f64)> {
    let value = measurement.value;
    let milliseconds = measurement.value * 1_000.0;
    Some(match measurement.measure {
        Measure::GossipRound => ("memberlist.gossip", milliseconds),
        Measure::Probe => ("memberlist.probeNode", milliseconds),
        Measure::StateExchange => ("memberlist.pushPullNode", milliseconds),
        Measure::RemoteState => ("memberlist.size.remote", value),
        Measure::MessageSent => ("serf.msgs.sent", value),
        Measure::MessageReceived => ("serf.msgs.received", value),
        Measure::CoordinateMoved => ("serf.coordinate.adjustment-ms", milliseconds),
        Measure::TopicWait => ("thane.topic.wait", milliseconds),
        Measure::TopicFollows => ("thane.topic.follows", value),
        Measure::SnapshotAppend => ("serf.snapshot.appendLine", milliseconds),
        Measure::SnapshotCompact => ("serf.snapshot.compact", milliseconds),
        _ => return None,
    })
}

const QUEUES: &[Queue] = &[
    ("serf.queue.Intent", |s| s.intent_queue),
    ("serf.queue.Event", |s| s.event_queue),
    ("serf.queue.Query", |s| s.query_queue),
    ("memberlist.queue.broadcasts", |s| s.membership_queue),
];

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_reading_takes_one_round_trip_to_the_node() {
        let node = Node::builder()
            .name("a")
            .bind("127.0.0.1:0")
            .start()
            .await
            .unwrap();
        let agent = Handle::current();
        let mut reading = pin!(Numbers::read(&node, &agent));
        assert!(
            reading.as_mut().now_or_never().is_none(),
            "the node shares this thread, and has not run yet"
        );
        // The node handles requests in order, so it has now responded to all earlier ones.
        node.stats().await;
        let (numbers, _measurements) = reading
            .now_or_never()
            .expect("all requests were sent at the first poll");
        assert_eq!(numbers.stats.members, 1);
    }
}
