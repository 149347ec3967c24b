//! Metrics and their sinks.
//!
//! Names and formats match Serf's telemetry, so that existing dashboards work: statsd over UDP,
//! statsite over TCP, and the last minute in memory, which SIGUSR1 prints on standard error. Thane
//! also serves Prometheus metrics at `/metrics` on a separate address. (Serf:
//! `command/agent/command.go`, `setupAgent`, and armon/go-metrics.)
//!
//! The library keeps counters but never pushes them. [`Metrics::watch`] reads them once a second
//! and forwards the differences, so a sink receives one sum per second rather than one update per
//! packet. Durations and sizes are forwarded individually, because their sum says little. The
//! agent's own events are forwarded immediately.
//!
//! The state of Raft, the replicas and the health checks, and the counts of HTTP and DNS requests,
//! are only served to Prometheus. [`Metrics::scrape`] reads them on demand, so they cost nothing
//! between scrapes.
//!
//! A sink cannot slow down or block the agent. Each has a queue of [`QUEUE_MAX`] metrics, and
//! overflow is dropped and counted. The number of distinct names that others choose, such as for
//! user events and queries, is capped.

mod http;
mod identity;
mod interval;
mod library;
mod load;
mod names;
mod operator;
mod prepared_queries;
mod prometheus;
mod raft;
mod replicas;
mod requests;
mod scrape;
mod services;
mod sinks;
mod text;
mod topic_streams;
mod topics;

use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::anyhow;
pub(crate) use http::page;
use interval::Intervals;
use jiff::Timestamp;
use library::Reading;
use names::{Family, Known, Name};
use scrape::Sources;
use serde_json::Value;
use thane::sync::lock;
use thane::task::boxed;
use thane::{Measurement, Node};
use thane_term::hostport;
use thane_wire::rpc::EventName;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, Sender};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
pub(crate) use topic_streams::TopicStreams;
use tracing::{debug, warn};

use crate::events::event::AgentEvent;
use crate::events::hub::{News, Subscriber};
use crate::listen::listen;

/// Maximum number of metrics queued for a sink. (armon/go-metrics: `statsd.go`.)
const QUEUE_MAX: usize = 4096;

/// The interval between readings of the library's counters.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of the library's measurements forwarded before yielding to the sinks.
const MEASUREMENTS_BATCH_MAX: usize = QUEUE_MAX / 4;

/// The configuration of the sinks. Metrics are always kept in memory as well.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MetricsConfig {
    /// The host name, which is included in gauge names if there is any sink.
    pub(crate) host: String,
    /// `statsd_addr`: `host:port`, over UDP.
    pub(crate) statsd_addr: Option<String>,
    /// `statsite_addr`: `host:port`, over TCP.
    pub(crate) statsite_addr: Option<String>,
    /// `metrics_addr`: the `host:port` on which to serve Prometheus metrics. An empty host means
    /// all addresses.
    pub(crate) metrics_addr: Option<String>,
    /// `metrics_service_names`. It is off by default, because the metrics port needs no token.
    pub(crate) names_services: bool,
}

/// The agent's metrics. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Metrics {
    shared: Arc<Shared>,
}

struct Shared {
    /// The prefix of gauge names: the host name and a dot, or empty.
    gauge_prefix: String,
    names_services: bool,
    started: Instant,
    sinks: Vec<Sink>,
    state: Mutex<State>,
    sources: Sources,
}

struct Sink {
    kind: &'static str,
    queue: Sender<Sample>,
    dropped: Arc<AtomicU64>,
}

struct State {
    intervals: Intervals,
    known: Known,
    totals: prometheus::Totals,
    reading: Reading,
    /// Measurements that the library dropped because its buffer was full.
    measurements_lost: u64,
}

/// How a metric is aggregated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Gauge,
    Counter,
    Timer,
}

/// A metric queued for a sink.
#[derive(Debug, Clone, PartialEq)]
struct Sample {
    name: Name,
    kind: Kind,
    value: f64,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics")
            .field("sinks", &self.shared.sinks.len())
            .finish_non_exhaustive()
    }
}

impl Metrics {
    /// Starts the sinks, the Prometheus listener and the SIGUSR1 dump, which run until `tasks` is
    /// dropped. Before this is called, SIGUSR1 terminates the process. Must be called within a
    /// tokio runtime.
    ///
    /// An unreachable sink is not an error, and is retried every few seconds.
    ///
    /// # Errors
    /// A message for display, if listening on `metrics_addr` fails.
    pub(crate) async fn start(
        config: &MetricsConfig,
        tasks: &mut JoinSet<()>,
    ) -> anyhow::Result<Self> {
        let mut sinks = Vec::new();
        let configured = [
            ("statsd", &config.statsd_addr),
            ("statsite", &config.statsite_addr),
        ];
        for (kind, address) in configured {
            let Some(address) = address.clone().filter(|address| !address.is_empty()) else {
                continue;
            };
            let (queue, samples) = mpsc::channel(QUEUE_MAX);
            let dropped = Arc::new(AtomicU64::new(0));
            sinks.push(Sink {
                kind,
                queue,
                dropped: Arc::clone(&dropped),
            });
            tasks.spawn(boxed(sinks::run(kind, address, samples, dropped)));
        }
        let gauge_prefix = if sinks.is_empty() {
            String::new()
        } else {
            format!("{}.", config.host)
        };
        let now = Timestamp::now();
        let state = State {
            intervals: Intervals::new(now),
            known: Known::default(),
            totals: prometheus::Totals::default(),
            reading: Reading::default(),
            measurements_lost: 0,
        };
        let state = Mutex::new(state);
        let sources = Sources::default();
        let shared = Shared {
            gauge_prefix,
            names_services: config.names_services,
            started: Instant::now(),
            sinks,
            state,
            sources,
        };
        let metrics = Self {
            shared: Arc::new(shared),
        };
        if let Some(address) = config
            .metrics_addr
            .as_deref()
            .filter(|address| !address.is_empty())
        {
            let failed =
                |reason: String| anyhow!("Error starting metrics listener on {address}: {reason}");
            let parts = hostport::split_with_port(address);
            let (host, port) = parts
                .map_err(|problem| failed(format!("{problem}; write -metrics-addr=HOST:PORT")))?;
            let listener = listen(host, port)
                .await
                .map_err(|error| failed(error.to_string()))?;
            tasks.spawn(boxed(http::serve(listener, metrics.clone())));
        }
        Ok(metrics)
    }

    /// Starts a task in `tasks` that writes the metrics to standard error on SIGUSR1.
    ///
    /// # Errors
    /// A message for display, if the signal handler cannot be installed.
    pub(crate) fn dump_on_signal(&self, tasks: &mut JoinSet<()>) -> anyhow::Result<()> {
        let mut asked = signal(SignalKind::user_defined1())
            .map_err(|error| anyhow!("SIGUSR1 cannot be caught: {error}"))?;
        let dumping = self.clone();
        tasks.spawn(boxed(async move {
            while asked.recv().await.is_some() {
                dumping.dump_to_stderr();
            }
        }));
        Ok(())
    }

    /// Starts a task in `tasks` that periodically reads the library's counters.
    pub(crate) fn watch(&self, node: &Node, tasks: &mut JoinSet<()>) {
        self.report_node(node);
        let metrics = self.clone();
        let node = node.clone();
        let agent = Handle::current();
        // Running next to the node saves an idle agent a third of its wakeups. Sinks must share the
        // thread, or they overflow.
        let runtime = if self.shared.sinks.is_empty() {
            node.runtime()
        } else {
            &agent
        }
        .clone();
        let watch = async move {
            let mut ticks = interval(READ_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let (numbers, mut taken) = library::Numbers::read(&node, &agent).await;
                metrics.read(&numbers);
                lock(&metrics.shared.state).measurements_lost += taken.missed;
                for some in taken.kept.make_contiguous().chunks(MEASUREMENTS_BATCH_MAX) {
                    metrics.measured(some);
                    // Let the sinks run before their queues overflow.
                    tokio::task::yield_now().await;
                }
            }
        };
        tasks.spawn_on(watch, &runtime);
    }

    /// Counts an accepted RPC connection.
    pub(crate) fn ipc_accepted(&self) {
        self.incr("agent.ipc.accept");
    }

    /// Counts an RPC command.
    pub(crate) fn ipc_command(&self) {
        self.incr("agent.ipc.command");
    }

    /// Records the run time of a handler script.
    pub(crate) fn handler_ran(&self, script: &str, took: Duration) {
        let mut state = lock(&self.shared.state);
        let name = state.known.name(Family::Script, "agent.invoke", script);
        self.record(
            &mut state,
            &name,
            Kind::Timer,
            1,
            took.as_secs_f64() * 1_000.0,
        );
    }

    /// Counts an event that was dropped because a handler's lane was full.
    pub(crate) fn handler_dropped(&self, script: &str) {
        self.count_for_script("agent.handler.dropped", script);
    }

    /// Counts a script that was killed because it timed out.
    pub(crate) fn handler_killed(&self, script: &str) {
        self.count_for_script("agent.handler.killed", script);
    }

    /// Counts a run that was given up after interruptions.
    pub(crate) fn handler_abandoned(&self, script: &str) {
        self.count_for_script("agent.handler.abandoned", script);
    }

    fn count_for_script(&self, fixed: &'static str, script: &str) {
        let mut state = lock(&self.shared.state);
        let name = state.known.name(Family::Script, fixed, script);
        self.record(&mut state, &name, Kind::Counter, 1, 1.0);
    }

    fn incr(&self, name: &'static str) {
        self.record(
            &mut lock(&self.shared.state),
            &Name::plain(name),
            Kind::Counter,
            1,
            1.0,
        );
    }

    /// Forwards the library's measurements.
    fn measured(&self, measurements: &[Measurement]) {
        let mut state = lock(&self.shared.state);
        for (name, value) in measurements.iter().filter_map(library::sample) {
            self.record(&mut state, &Name::plain(name), Kind::Timer, 1, value);
        }
    }

    /// Formats the completed intervals of the last minute as Serf does, with one line per metric.
    fn dump(&self) -> String {
        let now = Timestamp::now();
        let mut state = lock(&self.shared.state);
        state.intervals.advance(now);
        state.intervals.dump(&self.shared.gauge_prefix)
    }

    /// Returns the last completed interval in the form that Consul agents use.
    pub(crate) fn summary(&self) -> Value {
        let now = Timestamp::now();
        let mut state = lock(&self.shared.state);
        state.intervals.advance(now);
        state.intervals.summary()
    }

    /// Formats the metrics collected since startup for Prometheus.
    fn prometheus(&self) -> String {
        let dropped: Vec<_> = self
            .shared
            .sinks
            .iter()
            .map(|sink| (sink.kind, sink.dropped.load(Ordering::Relaxed)))
            .collect();
        let state = lock(&self.shared.state);
        prometheus::text(
            &state.totals,
            &state.reading,
            state.measurements_lost,
            &dropped,
        )
    }

    fn named(&self, family: &'static str, name: &str) {
        let mut state = lock(&self.shared.state);
        self.record(&mut state, &Name::plain(family), Kind::Counter, 1, 1.0);
        let name = state.known.name(Family::Event, family, name);
        self.record(&mut state, &name, Kind::Counter, 1, 1.0);
    }

    fn read(&self, numbers: &library::Numbers) {
        let mut state = lock(&self.shared.state);
        for (name, kind, count, value) in state.reading.take(numbers) {
            self.record(&mut state, &Name::plain(name), kind, count, value);
        }
    }

    /// Records `count` observations whose sum is `value`.
    fn record(&self, state: &mut State, name: &Name, kind: Kind, count: u64, value: f64) {
        let now = Timestamp::now();
        state.intervals.advance(now);
        state.intervals.add(
            name,
            kind,
            count,
            value,
            interval::Moment {
                now,
                since_start: self.shared.started.elapsed(),
            },
        );
        state.totals.add(name, kind, count, value);
        for sink in &self.shared.sinks {
            let name = if kind == Kind::Gauge {
                name.under(&self.shared.gauge_prefix)
            } else {
                name.clone()
            };
            if sink.queue.try_send(Sample { name, kind, value }).is_err() {
                sink.dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Writes the dump from a separate thread, since standard error may be an unread pipe. Only one
    /// dump runs at a time.
    fn dump_to_stderr(&self) {
        static WRITING: AtomicBool = AtomicBool::new(false);
        if WRITING.swap(true, Ordering::AcqRel) {
            debug!(target: "agent", "The last dump of metrics is still being written to standard error");
            return;
        }
        let text = self.dump();
        let writing = std::thread::Builder::new()
            .name("metrics".to_owned())
            .spawn(move || {
                // There is nothing to do if standard error is closed.
                _ = std::io::stderr().write_all(text.as_bytes());
                WRITING.store(false, Ordering::Release);
            });
        if let Err(error) = writing {
            WRITING.store(false, Ordering::Release);
            warn!(target: "agent", "Metrics cannot be written to standard error: {error}");
        }
    }
}

/// Counts member events, and user events and queries by name.
impl Subscriber for Metrics {
    fn take(&self, news: &News) {
        match &*news.event {
            AgentEvent::Members { event, .. } => match event {
                EventName::MemberJoin => self.incr("serf.member.join"),
                EventName::MemberLeave => self.incr("serf.member.left"),
                EventName::MemberFailed => self.incr("serf.member.failed"),
                EventName::MemberUpdate => self.incr("serf.member.update"),
                _ => {}
            },
            AgentEvent::User(event) => self.named("serf.events", &event.name),
            AgentEvent::Query(query) => self.named("serf.queries", &query.name),
            AgentEvent::Message(_) | AgentEvent::Key(_) => {}
        }
    }
}

#[cfg(test)]
mod tests;
