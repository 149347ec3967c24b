//! The driver: one task that owns the core and the sockets.
//!
//! The driver follows the core's contract: pass one input, drain all outputs, then wait for the
//! next input or deadline. It makes no protocol decisions.
//!
//! Ordering matters in one place. A node that was busy or paused wakes up to both pending packets
//! and an expired timeout, and the packets may include the very ack that the timeout was waiting
//! for. So after each wakeup, the driver first processes pending packets and stream events, and
//! only then handles timeouts. It processes a bounded number, so that a flood cannot starve the
//! timers.

mod admission;
mod command;
mod dropped;
pub(crate) mod events;
#[cfg(feature = "layers")]
mod features;
mod inputs;
mod outputs;
pub(crate) mod query;
mod registry;
mod secure;
mod shared;
mod start;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thane_core::{Input, Measure, Measurements, OpId, QueryId, Time};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub(crate) use admission::AdmissionState;
pub(crate) use command::{Command, Response, Search};
pub(crate) use registry::{LayerHandle, Registry};
pub use shared::Stopped;
pub(crate) use shared::{Inner, Owner};
pub(crate) use start::prepare;

use self::command::Reply;
use self::events::{Event, Hub};
use self::outputs::Failures;
use self::query::Asker;
use self::shared::Last;
use crate::Backoff;
use crate::addr::JoinTarget;
use crate::address_watch::AddressWatch;
use crate::disk_writer::{DiskWriter, Keep};
use crate::keyring_file::KeyringWriter;
use crate::notice_limit::NoticeLimit;
use crate::recorded_node::RecordedNode;
use crate::resolve::Resolver;
use crate::secure::Secure;
use crate::snapshot::{self, SnapshotWriter};
use crate::sockets::Sockets;
use crate::streams::Streams;

/// Maximum number of long-running commands in progress. At this limit, the driver stops accepting
/// commands.
const PENDING_MAX: usize = 1024;
/// Maximum number of events published before the driver stops reading input to let subscribers
/// catch up. One packet may cause dozens of events, and a subscriber's queue holds only
/// [`crate::EVENT_QUEUE_MAX`].
const EVENTS_AT_ONCE_MAX: u64 = 128;
/// Maximum number of user events published in one turn. A queue that is not crowded has this much room.
const USER_EVENTS_AT_ONCE_MAX: u64 = crate::EVENT_QUEUE_MAX as u64 / 2;
/// Maximum time that the driver then waits for subscribers on other threads.
const READERS_TURN: Duration = Duration::from_millis(10);
/// How often the driver checks their progress while it waits.
const READERS_CHECK: Duration = Duration::from_millis(1);
/// Maximum number of idle gossip rounds measured after one sleep.
const ROUNDS_MEASURED_MAX: u64 = 1000;
/// The time in the core after which the driver yields.
const TURN: Duration = Duration::from_millis(10);
/// Maximum sleep time: long enough to cost nothing, and short enough for every timer
/// implementation.
const SLEEP_MAX: Duration = Duration::from_secs(3600);
/// A timer that is this late indicates a pause or starvation. The runtime's timers are accurate to
/// a millisecond or two.
const LATE: Duration = Duration::from_millis(5);
/// Maximum time that shutdown waits for topic records to be persisted.
const STORAGE_FINISH_MAX: Duration = Duration::from_secs(5);
/// The backoff after a local socket error, such as too many open files.
const SOCKET_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1));

/// Counters for the I/O between the operating system and the protocol. All are monotonic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct IoCounters {
    /// Packets dropped because the operating system's send buffer was full.
    pub packets_unsent: u64,
    /// Packets that the operating system refused to send.
    pub send_errors: u64,
    /// Errors when receiving packets. Most are delayed reports that an earlier packet could not be
    /// delivered.
    pub receive_errors: u64,
    /// Errors when accepting streams, such as too many open files.
    pub accept_errors: u64,
    /// Streams closed because too many were open, or because too much data was waiting to be
    /// written.
    pub streams_overflowed: u64,
    /// Snapshot lines dropped because the disk was slow. The full state is written afterward.
    pub snapshot_records_lost: u64,
    /// Events dropped because a subscriber was not reading, counted once per affected subscriber.
    pub events_missed: u64,
    /// Core inputs that arrived after the recording had stopped, because it reached its size limit
    /// or the disk was slow or failed.
    pub inputs_unrecorded: u64,
    /// Layer records that were not persisted.
    pub records_lost: u64,
}

/// The files that a node maintains.
pub(crate) struct Files {
    /// The file to which keyring changes are written.
    pub(crate) keyring: Option<PathBuf>,
    /// The age of that file when the node started.
    pub(crate) keyring_age: Duration,
    /// The restored snapshot, and its writer.
    pub(crate) snapshot: Option<snapshot::Opened>,
    /// The store for the records of application layers.
    pub(crate) records: Option<Keep>,
}

/// A node's access to the network.
pub(crate) struct Transport {
    pub(crate) sockets: Sockets,
    pub(crate) address_watch: AddressWatch,
    pub(crate) names: Names,
}

/// Seed names and their resolver.
#[derive(Debug, Clone, Default)]
pub(crate) struct Names {
    pub(crate) resolver: Resolver,
    /// The configured seeds.
    pub(crate) seeds: Vec<String>,
    pub(crate) source: Option<SeedSource>,
}

/// Produces more seeds for each lookup.
#[derive(Clone)]
pub(crate) struct SeedSource(pub(crate) Arc<dyn Fn() -> SeedsFuture + Send + Sync>);

type SeedsFuture = Pin<Box<dyn Future<Output = Vec<String>> + Send>>;

impl fmt::Debug for SeedSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SeedSource")
    }
}

impl Names {
    pub(crate) fn count(&self) -> usize {
        self.seeds.len() + usize::from(self.source.is_some())
    }
}

/// The state of the driver task.
struct Driver {
    core: RecordedNode,
    /// Zero on the core's clock.
    start: Instant,
    sockets: Sockets,
    address_watch: AddressWatch,
    /// The receive buffer. It is never zeroed, so only the pages that packets have filled occupy
    /// memory.
    packet: Vec<u8>,
    streams: Streams,
    /// `None` while identities are off.
    secure: Option<Box<Secure>>,
    admission: Arc<AdmissionState>,
    commands: mpsc::Receiver<Command>,
    /// Attached to each delivered query, so that the application can respond.
    commands_in: mpsc::Sender<Command>,
    stop: watch::Receiver<Option<Stopped>>,
    hub: Arc<Hub>,
    /// Callers waiting for a command to complete.
    pending: BTreeMap<OpId, Reply<Response>>,
    /// Callers waiting for replies to a query.
    askers: BTreeMap<QueryId, Asker>,
    /// Notified when such a caller may have stopped waiting.
    abandoned: Arc<Notify>,
    keyring: Option<KeyringWriter>,
    snapshot: Option<SnapshotWriter>,
    /// Persists the records of application layers.
    writer: DiskWriter,
    /// Persists the records of Thane's own layers.
    storage: DiskWriter,
    #[cfg(feature = "layers")]
    pacer: Arc<crate::write_pacer::WritePacer>,
    layers: BTreeMap<u8, Arc<dyn LayerHandle>>,
    /// The node's handle for responders. It does not keep the node running.
    handles: Weak<Inner>,
    names: Names,
    /// The seed lookup in progress, if any.
    lookups: JoinSet<Found>,
    /// The most recently resolved seed addresses.
    found: Found,
    /// Failures that occurred while handling outputs. They are passed to the core as inputs
    /// afterward.
    failures: Failures,
    /// Whether the UDP socket was full at the last send and has not become writable since.
    sends_held: bool,
    io: IoCounters,
    /// The number of events published so far.
    published: u64,
    /// The value of `published` when subscribers last had a chance to catch up.
    published_before_turn: u64,
    /// The rest of a batch of user events that would have overflowed the subscribers' queues, and
    /// any events that followed it. Empty whenever the driver waits for input.
    surplus: VecDeque<Event>,
    /// The driver's own measurements; `None` until the first request.
    measurements: Option<Measurements>,
    receive_pause: Pause,
    accept_pause: Pause,
    accept_notices: NoticeLimit,
    must_stop: Option<Stopped>,
}

/// The result of resolving the seeds.
#[derive(Debug, Default)]
struct Found {
    targets: Vec<JoinTarget>,
    /// Seeds that could not be resolved, with the reasons.
    unresolved: Vec<(String, String)>,
}

impl Driver {
    async fn run(mut self: Box<Self>) -> (Stopped, Last) {
        // A new socket is considered unwritable until the runtime has polled it, so the first
        // packets would be dropped.
        if let Err(error) = self.sockets.udp.writable().await {
            tracing::debug!(target: "thane::driver", kind = "udp_writable", %error, "the UDP socket is not ready");
        }
        self.drain();
        let stopped = self.serve().await;
        if stopped == Stopped::Dropped {
            self.report_drop();
        }
        self.handle(Input::Stopping);
        // Pending callers will get no response.
        self.askers.clear();
        self.layers.values().for_each(|layer| layer.close());
        self.io.events_missed = self.hub.missed();
        self.streams.shutdown().await;
        if let Some(secure) = &mut self.secure {
            secure.inbound.shutdown().await;
        }
        if let Some(keyring) = self.keyring.take() {
            keyring.finish().await;
        }
        if let Some(mut snapshot) = self.snapshot.take() {
            snapshot.catch_up(&self.core);
            self.io.snapshot_records_lost = snapshot.lost();
            snapshot.finish().await;
        }
        tracing::debug!(target: "thane::driver", kind = "node_stopped", "the node has stopped: {stopped:?}");
        self.finish_storage().await;
        self.io.records_lost = self.writer.finish().await + self.storage.finish().await;
        self.io.inputs_unrecorded = self.core.unrecorded();
        (
            stopped,
            Last {
                core: self.core.finish().await,
                io: self.io,
            },
        )
    }

    /// Flushes the remaining topic records to disk, within a time limit.
    async fn finish_storage(&mut self) {
        let until = Instant::now() + STORAGE_FINISH_MAX;
        while self.storage.is_busy()
            && let Ok(persisted) = tokio::time::timeout_at(until, self.storage.persisted()).await
        {
            self.handle(persisted.into());
        }
    }

    async fn serve(&mut self) -> Stopped {
        let sleep = tokio::time::sleep_until(self.start);
        tokio::pin!(sleep);
        loop {
            if let Some(stopped) = self.must_stop.take() {
                return stopped;
            }
            sleep.as_mut().reset(self.wake_at());
            // A fixed order makes runs on a test network reproducible. Rare events come first. The
            // branches after `accept` cannot starve, because they are also served below, regardless
            // of what woke the loop.
            tokio::select! {
                biased;
                _ = self.stop.changed() => {
                    self.take_waiting_commands();
                    return self.stop.borrow().clone().unwrap_or(Stopped::Dropped);
                }
                // Resume sending even after an error. The next send then reports the actual
                // problem.
                _ready = self.sockets.udp.writable(), if self.sends_held => {
                    self.sends_held = false;
                    self.handle(Input::SendsResumed);
                }
                () = self.address_watch.due() => self.check_addresses(),
                () = self.hub.marker_wanted.notified() => self.hub.mark(&mut || self.core.members().collect()),
                () = self.abandoned.notified() => self.forget_abandoned_queries(),
                Some(found) = self.lookups.join_next() => self.seeds_looked_up(found),
                Some(written) = written(&mut self.keyring) => self.handle(written),
                Some(ended) = self.streams.tasks.join_next() => {
                    if let Err(error) = ended && error.is_panic() {
                        tracing::error!(target: "thane::driver", kind = "stream_failed", %error, "a stream task failed; this is a bug in thane, please report it");
                    }
                }
                Some((from, arrival)) = secure::arrival(&mut self.secure) => self.arrived(from, arrival),
                accepted = self.sockets.tcp.accept(), if self.accept_pause.is_over() => self.accepted(accepted),
                persisted = self.writer.persisted() => self.handle(persisted.into()),
                persisted = self.storage.persisted() => self.handle(persisted.into()),
                Some(event) = self.streams.events.recv() => self.stream_event(event),
                Some(command) = self.commands.recv(), if self.pending.len() < PENDING_MAX => self.command(command),
                ready = self.sockets.udp.readable(), if self.receive_pause.is_over() => {
                    if let Err(error) = ready {
                        self.receive_failed(&error);
                    }
                }
                () = &mut sleep => {}
            }
            if self.now().since(self.core.poll_timeout()) >= LATE {
                // A process that resumes after being stopped sees its timers first, and its sockets
                // only on the runtime's next tick, because the stop interrupted its wait. Acks that
                // arrived in the meantime must be processed before the timeouts.
                tokio::task::yield_now().await;
            }
            self.receive_disk_results();
            self.end_long_turn().await;
            // One state exchange can fill half of a subscriber's queue, so packets must leave room.
            self.let_others_read().await;
            let mut busy = self.receive_packets();
            self.let_others_read().await;
            busy |= self.receive_stream_events();
            self.end_long_turn().await;
            busy |= self.receive_commands();
            self.end_long_turn().await;
            let now = self.now();
            if self.core.poll_timeout() <= now {
                self.timeout(now);
            }
            self.end_long_turn().await;
            if busy {
                // A socket that always has more packets would let this task monopolize the
                // runtime's thread. Yield to the stream and application tasks.
                tokio::task::yield_now().await;
            }
            self.let_others_read().await;
        }
    }

    fn is_turn_over(&self) -> bool {
        self.core.busy > TURN
    }

    /// After a long run of work, answers pings and lets the thread's other tasks run, such as Raft.
    async fn end_long_turn(&mut self) {
        if self.is_turn_over() {
            self.core.busy = Duration::ZERO;
            tokio::task::yield_now().await;
            self.receive_packets();
        }
    }

    fn check_addresses(&mut self) {
        if let Some(addr) = self.address_watch.check(&mut self.sockets) {
            self.handle(Input::AddressChanged { addr });
        }
    }

    /// Waits briefly for subscribers after a burst of events. Yielding is not enough for
    /// subscribers on other threads.
    async fn let_others_read(&mut self) {
        if self.published - self.published_before_turn < EVENTS_AT_ONCE_MAX {
            return;
        }
        self.published_before_turn = self.published;
        self.wait_for_readers().await;
        while !self.surplus.is_empty() {
            let count = self.surplus.len().min(USER_EVENTS_AT_ONCE_MAX as usize);
            for event in self.surplus.drain(..count) {
                self.hub.publish(event);
            }
            self.wait_for_readers().await;
        }
    }

    async fn wait_for_readers(&self) {
        let end = Instant::now() + READERS_TURN;
        while self.hub.is_crowded() && Instant::now() < end {
            tokio::time::sleep(READERS_CHECK).await;
        }
    }

    fn now(&self) -> Time {
        Time::from_start(self.start.elapsed())
    }

    /// Runs the core's expired timers. If they include a gossip round, the elapsed time is
    /// attributed to that round, because its packets are the ones sent here.
    fn timeout(&mut self, now: Time) {
        let rounds = self.core.counters().gossip_rounds;
        self.core.handle(now, Input::Timeout);
        self.drain();
        let rounds = self.core.counters().gossip_rounds - rounds;
        if rounds > 0 {
            let took = self.now().since(now);
            if let Some(measurements) = &mut self.measurements {
                // The rounds before the last one were skipped, since there was nothing to send.
                for _ in 1..rounds.min(ROUNDS_MEASURED_MAX) {
                    measurements.add_time(Measure::GossipRound, Duration::ZERO);
                }
                measurements.add_time(Measure::GossipRound, took);
            }
        }
    }

    /// The next time at which a timer is due.
    fn wake_at(&self) -> Instant {
        let now = Instant::now();
        let core = now + self.core.poll_timeout().since(self.now()).min(SLEEP_MAX);
        // An expired backoff needs no wakeup. It is reset once the socket works again.
        let pauses = [self.receive_pause.until, self.accept_pause.until]
            .into_iter()
            .flatten();
        pauses.filter(|until| *until > now).fold(core, Instant::min)
    }
}

/// Waits for the keyring writer's next result, if there is a writer.
async fn written(keyring: &mut Option<KeyringWriter>) -> Option<Input> {
    keyring.as_mut()?.written().await
}

/// Exponential backoff after socket errors.
#[derive(Debug)]
struct Pause {
    until: Option<Instant>,
    backoff: Backoff,
}

impl Pause {
    const NONE: Self = Self {
        until: None,
        backoff: SOCKET_BACKOFF,
    };

    fn begin(&mut self) {
        self.until = Some(Instant::now() + self.backoff.advance());
    }

    /// Whether no backoff is in effect.
    fn is_over(&self) -> bool {
        self.until.is_none_or(|until| until <= Instant::now())
    }

    /// Resets the backoff once the socket works again.
    fn clear(&mut self) {
        *self = Self::NONE;
    }
}

#[cfg(test)]
mod tests;
