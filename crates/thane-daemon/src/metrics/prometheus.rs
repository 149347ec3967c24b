//! Metrics in the Prometheus format, under Thane's names. (Prometheus: exposition formats, text
//! format 0.0.4.)

use std::collections::BTreeMap;

use thane::Counters;

use super::Kind;
use super::library::Reading;
use super::names::Name;
use super::text::{Histogram, Text};

/// Totals since startup, except for the library's counters, which come from the latest reading.
#[derive(Debug, Default)]
pub(super) struct Totals {
    metrics: BTreeMap<Name, Total>,
}

/// The value of one metric, in the unit of its family: a sum for a counter, or a histogram.
#[derive(Debug, Default)]
struct Total {
    sum: f64,
    histogram: Histogram,
}

impl Totals {
    pub(super) fn add(&mut self, name: &Name, kind: Kind, count: u64, value: f64) {
        // Gauges have no total, and the library's counters are served from the latest reading.
        if kind == Kind::Gauge {
            return;
        }
        let Some((shape, _label)) = family(name) else {
            return;
        };
        let total = self.metrics.entry(name.clone()).or_default();
        match shape.form {
            Form::Counter => total.sum += value,
            Form::Histogram(scale) => {
                total
                    .histogram
                    .observe(scale.bounds(), value * scale.unit(), count);
            }
        }
    }
}

/// The description of a metric family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    name: &'static str,
    help: &'static str,
    form: Form,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Form {
    Counter,
    Histogram(Scale),
}

/// The unit of a histogram, which determines its buckets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scale {
    /// Local work: from 0.1 ms, which is normal, to 1 s, which indicates a problem.
    Local,
    /// Round trips, and operations made of them. The buckets are finest between 1 ms (a data
    /// center) and 1 s (the usual probe interval), with one for each step by which Lifeguard may
    /// stretch that interval.
    Network,
    /// Scripts. Most take less than the 1 s after which they are logged as slow, but some take
    /// minutes.
    Script,
    /// The size of a message, which shares a 1,400-byte packet with others.
    Message,
    /// The size of the full state, at a few hundred bytes per member.
    State,
}

impl Scale {
    /// Returns the factor from Serf's unit (milliseconds or bytes) to the Prometheus base unit
    /// (seconds or bytes).
    fn unit(self) -> f64 {
        match self {
            Self::Local | Self::Network | Self::Script => 0.001,
            Self::Message | Self::State => 1.0,
        }
    }

    /// Returns the buckets' upper bounds, in seconds or bytes.
    fn bounds(self) -> &'static [f64] {
        match self {
            Self::Local => &[
                0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.25, 1.0,
            ],
            Self::Network => &[
                0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0,
                10.0,
            ],
            Self::Script => &[0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0, 60.0, 300.0],
            Self::Message => &[32.0, 64.0, 128.0, 256.0, 512.0, 1_024.0, 1_400.0],
            Self::State => &[
                512.0,
                2_048.0,
                8_192.0,
                32_768.0,
                131_072.0,
                524_288.0,
                2_097_152.0,
            ],
        }
    }
}

/// Returns a metric's family and label, or `None` if the library's counters already cover it.
fn family(name: &Name) -> Option<(Shape, Option<(&'static str, &str)>)> {
    let counter = |name, help| Shape {
        name,
        help,
        form: Form::Counter,
    };
    let histogram = |name, scale, help| Shape {
        name,
        help,
        form: Form::Histogram(scale),
    };
    let Some(chosen) = name.chosen.as_deref() else {
        return member_event(name.fixed)
            .map(|event| (MEMBER_EVENTS, Some(("event", event))))
            .or_else(|| unlabelled(name.fixed).map(|shape| (shape, None)));
    };
    Some(match name.fixed {
        "agent.invoke" => {
            let help = "Run time of handler scripts.";
            (
                histogram("thane_handler_seconds", Scale::Script, help),
                Some(("script", chosen)),
            )
        }
        "agent.handler.dropped" => {
            let help = "Events dropped because a handler's queue was full.";
            (
                counter("thane_handler_events_dropped_total", help),
                Some(("script", chosen)),
            )
        }
        "agent.handler.abandoned" => {
            let help = "Handler runs that were interrupted and are not repeated again.";
            (
                counter("thane_handler_runs_abandoned_total", help),
                Some(("script", chosen)),
            )
        }
        "agent.handler.killed" => {
            let help = "Handler scripts killed because they exceeded their timeout.";
            (
                counter("thane_handler_kills_total", help),
                Some(("script", chosen)),
            )
        }
        "serf.events" => (
            counter("thane_user_events_total", "User events delivered, by name."),
            Some(("name", chosen)),
        ),
        "serf.queries" => (
            counter("thane_queries_total", "Queries delivered, by name."),
            Some(("name", chosen)),
        ),
        _ => return None,
    })
}

const MEMBER_EVENTS: Shape = Shape {
    name: "thane_member_events_total",
    help: "Membership events that this node observed.",
    form: Form::Counter,
};

fn member_event(fixed: &str) -> Option<&'static str> {
    Some(match fixed {
        "serf.member.join" => "join",
        "serf.member.left" => "leave",
        "serf.member.failed" => "failed",
        "serf.member.update" => "update",
        _ => return None,
    })
}

fn unlabelled(fixed: &str) -> Option<Shape> {
    let (name, form, help) = match fixed {
        "agent.ipc.accept" => (
            "thane_rpc_clients_total",
            Form::Counter,
            "RPC clients accepted.",
        ),
        "agent.ipc.command" => (
            "thane_rpc_commands_total",
            Form::Counter,
            "RPC commands received.",
        ),
        "memberlist.gossip" => (
            "thane_gossip_round_seconds",
            Form::Histogram(Scale::Local),
            "Time taken to prepare and send a gossip round.",
        ),
        "memberlist.probeNode" => (
            "thane_probe_seconds",
            Form::Histogram(Scale::Network),
            "Duration of a probe, from its first ping to its result.",
        ),
        "memberlist.pushPullNode" => {
            let help = "Duration of a state exchange (push/pull), including the connection setup.";
            (
                "thane_state_exchange_seconds",
                Form::Histogram(Scale::Network),
                help,
            )
        }
        "memberlist.size.remote" => (
            "thane_remote_state_bytes",
            Form::Histogram(Scale::State),
            "Size of the state that a peer sent in a state exchange.",
        ),
        "serf.msgs.sent" => {
            let help = "Size of the intents, events and queries gossiped, counted once per packet.";
            (
                "thane_message_sent_bytes",
                Form::Histogram(Scale::Message),
                help,
            )
        }
        "serf.msgs.received" => {
            let help = "Size of the intents, events, queries and query responses received.";
            (
                "thane_message_received_bytes",
                Form::Histogram(Scale::Message),
                help,
            )
        }
        "serf.coordinate.adjustment-ms" => {
            let help = "Distance by which a probe moved this node's network coordinate.";
            (
                "thane_coordinate_moved_seconds",
                Form::Histogram(Scale::Network),
                help,
            )
        }
        "serf.snapshot.appendLine" => (
            "thane_snapshot_append_seconds",
            Form::Histogram(Scale::Local),
            "Time taken to append to the member snapshot.",
        ),
        "serf.snapshot.compact" => (
            "thane_snapshot_compact_seconds",
            Form::Histogram(Scale::Local),
            "Time taken to compact the member snapshot.",
        ),
        _ => return None,
    };
    Some(Shape { name, help, form })
}

/// Renders all metrics. `missed` is the number of measurements that the library dropped, and
/// `dropped` is the number of metrics that each sink lost.
pub(super) fn text(
    totals: &Totals,
    reading: &Reading,
    missed: u64,
    dropped: &[(&str, u64)],
) -> String {
    let mut text = Text::default();
    let version = [("version", env!("CARGO_PKG_VERSION"))];
    text.family(
        "thane_build_info",
        "gauge",
        "Always 1. The label has the agent's version.",
        [(&version[..], 1)],
    );
    stats(&mut text, reading);
    agent(&mut text, totals);
    for ((name, value), help) in reading.last.counters.iter().zip(Counters::descriptions()) {
        text.counter(&format!("thane_{name}_total"), help, value);
    }
    let io = reading.last.io;
    for (name, value, help) in [
        (
            "packets_unsent",
            io.packets_unsent,
            "Packets dropped because the socket's send buffer was full.",
        ),
        (
            "send_errors",
            io.send_errors,
            "Packets that the operating system refused to send.",
        ),
        (
            "receive_errors",
            io.receive_errors,
            "Errors while receiving packets. Most report that an earlier packet could not be \
             delivered.",
        ),
        (
            "accept_errors",
            io.accept_errors,
            "Errors while accepting TCP streams, such as too many open files.",
        ),
        (
            "streams_overflowed",
            io.streams_overflowed,
            "TCP streams closed because too many were open, or too much data was waiting to be \
             written.",
        ),
        (
            "snapshot_records_lost",
            io.snapshot_records_lost,
            "Records not appended to the member snapshot because the disk was slow. The file is \
             rewritten afterward.",
        ),
        (
            "events_missed",
            io.events_missed,
            "Events dropped because a subscriber did not keep up.",
        ),
        (
            "inputs_unrecorded",
            io.inputs_unrecorded,
            "Inputs missing from the recording because it reached its size limit, or the disk was \
             slow or failed.",
        ),
    ] {
        text.counter(&format!("thane_io_{name}_total"), help, value);
    }
    let help = "Histogram observations dropped because too many arrived within one second.";
    text.counter("thane_measurements_lost_total", help, missed);
    let labels: Vec<_> = dropped.iter().map(|(sink, _)| [("sink", *sink)]).collect();
    let lost = labels
        .iter()
        .zip(dropped)
        .map(|(label, (_, count))| (&label[..], *count));
    text.family(
        "thane_metrics_lost_total",
        "counter",
        "Samples dropped because a statsd or statsite sink was slow or unreachable.",
        lost,
    );
    text.into_string()
}

fn stats(text: &mut Text, reading: &Reading) {
    let stats = &reading.last.stats;
    let members = [
        ("alive", stats.live),
        ("failed", stats.failed),
        ("left", stats.left),
    ];
    text.labelled(
        "thane_members",
        "Known members by status. Suspect members count as alive.",
        "status",
        &members,
    );
    let suspects = "Members that are suspected of having failed.";
    text.gauge("thane_suspects", suspects, stats.suspect);
    let unreachable = "Members that are marked as unreachable. They also count as alive.";
    text.gauge(
        "thane_unreachable_members",
        unreachable,
        reading.last.unreachable,
    );
    let state =
        "Size of the state that this node sent in its last state exchange, or 0 before the first.";
    text.gauge("thane_local_state_bytes", state, stats.local_state_bytes);
    let queues = [
        ("membership", stats.membership_queue),
        ("intent", stats.intent_queue),
        ("event", stats.event_queue),
        ("query", stats.query_queue),
    ];
    text.labelled(
        "thane_queue_depth",
        "Messages waiting to be gossiped.",
        "queue",
        &queues,
    );
    let clocks = [
        ("member", stats.member_time),
        ("event", stats.event_time),
        ("query", stats.query_time),
    ];
    text.labelled(
        "thane_lamport_time",
        "Current value of each Lamport clock.",
        "clock",
        &clocks,
    );
    let health = "Lifeguard's local health score. 0 is healthy, and higher values mean that this \
                  node is missing responses.";
    text.gauge("thane_health_score", health, stats.health_score);
    let encrypted = "1 if this node encrypts its outgoing gossip, with a gossip key or identities, \
                     otherwise 0.";
    text.gauge("thane_encrypted", encrypted, u8::from(stats.encrypted));
    text.gauge(
        "thane_tasks",
        "Live tasks in the agent's async runtime.",
        reading.last.tasks,
    );
}

/// A metric of a family, with its labels.
type Labelled<'a> = (Vec<(&'a str, &'a str)>, &'a Total);

/// Writes the agent's metrics grouped by family, which differs from the order of their names.
fn agent(text: &mut Text, totals: &Totals) {
    let mut families: BTreeMap<Shape, Vec<Labelled<'_>>> = BTreeMap::new();
    for (name, total) in &totals.metrics {
        if let Some((shape, label)) = family(name) {
            families
                .entry(shape)
                .or_default()
                .push((label.into_iter().collect(), total));
        }
    }
    for (shape, metrics) in families {
        match shape.form {
            Form::Counter => {
                let values = metrics.iter().map(|(label, total)| (&label[..], total.sum));
                text.family(shape.name, "counter", shape.help, values);
            }
            Form::Histogram(scale) => {
                text.heading(shape.name, "histogram", shape.help);
                for (label, total) in &metrics {
                    text.histogram(shape.name, label, scale.bounds(), &total.histogram);
                }
            }
        }
    }
}
