//! The driver: one task that owns the core and the sockets.
//!
//! The driver follows the core's contract: pass one input, drain all outputs, then wait for the next input or deadline.
//! It makes no protocol decisions.
//!
//! Ordering matters in one place. A node that was busy or paused wakes up to both pending packets and an expired
//! timeout, and the packets may include the very ack that the timeout was waiting for. So after each wakeup, the driver
//! first processes pending packets and stream events, and only then handles timeouts. It processes a bounded number, so
//! that a flood cannot starve the timers.

mod command;
mod layer_handles;
mod secure;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use thane_core::cells;
use thane_core::identity::{IdentityInput, Mode};
use thane_core::kv::View;
use thane_core::{
    Input, Keyring, Measure, Measurements, OpId, Output, QueryId, QueryReply, StreamFailure, StreamId, Time,
};
use thane_core::{calls, kv, services, topics};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

pub(crate) use command::{Command, Response, Search};
pub(crate) use layer_handles::LayerHandle;

use self::command::Reply;
use self::layer_handles::LayerHandles;
use crate::access;
use crate::addr::{self, JoinTarget};
use crate::advertise;
use crate::calls::PendingCalls;
use crate::cells::Switchboard;
use crate::consistent::Replicas;
use crate::error::StartError;
use crate::events::{Event, Events, Hub};
use crate::identity::Own;
use crate::keyring_file::KeyringWriter;
use crate::kv::Store;
use crate::layer::{self, APPLICATIONS, DiskWriter, Keep, Kept, Record};
use crate::log;
use crate::node::{Inner, Last, Node, Stopped, Turns};
use crate::query::Asker;
use crate::recorded_node::RecordedNode;
use crate::resolve::Resolver;
use crate::secure::Secure;
use crate::services::{Catalog, Directory};
use crate::snapshot::{self, SnapshotWriter};
use crate::sockets::{self, Sockets};
use crate::storage::{self, Begun, Storage};
use crate::streams::{self, StreamEvent, Streams, What};
use crate::topics::orderer::Orderer;

/// Maximum number of commands queued for the driver. Additional callers wait.
const COMMANDS_MAX: usize = 64;
/// Maximum number of long-running commands in progress. At this limit, the driver stops accepting commands.
const PENDING_MAX: usize = 1024;
/// Maximum number of packets processed between timer checks.
const PACKETS_AT_ONCE_MAX: usize = 64;
/// Maximum number of events published before the driver stops reading packets to let subscribers catch up. One packet
/// may cause dozens of events, and a subscriber's queue holds only [`crate::EVENT_QUEUE_MAX`].
const EVENTS_AT_ONCE_MAX: u64 = 128;
/// Maximum time that the driver then waits for subscribers on other threads.
const READERS_TURN: Duration = Duration::from_millis(10);
/// How often the driver checks their progress while it waits.
const READERS_CHECK: Duration = Duration::from_millis(1);
/// Maximum number of stream events processed between timer checks.
const STREAM_EVENTS_AT_ONCE_MAX: usize = 64;
/// Maximum size of a UDP payload.
const PACKET_BYTES_MAX: usize = 65_535;
/// Maximum number of send or write failures reported to the core after one input.
const FAILURES_AT_ONCE_MAX: usize = 64;
/// Maximum number of idle gossip rounds measured after one sleep.
const ROUNDS_MEASURED_MAX: u64 = 1000;
/// Maximum sleep time: long enough to cost nothing, and short enough for every timer implementation.
const SLEEP_MAX: Duration = Duration::from_secs(3600);
/// A timer that is this late indicates a pause or starvation. The runtime's timers are accurate to a millisecond or
/// two.
const LATE: Duration = Duration::from_millis(5);
/// Minimum interval between two writes of topic records.
const STORAGE_GAP: Duration = Duration::from_millis(10);
/// Maximum time that shutdown waits for topic records to be persisted.
const STORAGE_FINISH_MAX: Duration = Duration::from_secs(5);
/// Initial and maximum backoff after a local socket error, such as too many open files.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Counters for the I/O between the operating system and the protocol. All are monotonic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct IoCounters {
    /// Packets dropped because the operating system's send buffer was full.
    pub packets_unsent: u64,
    /// Packets that the operating system refused to send.
    pub send_errors: u64,
    /// Errors when receiving packets. Most are delayed reports that an earlier packet could not be delivered.
    pub receive_errors: u64,
    /// Errors when accepting streams, such as too many open files.
    pub accept_errors: u64,
    /// Streams closed because too many were open, or because too much data was waiting to be written.
    pub streams_overflowed: u64,
    /// Snapshot lines dropped because the disk was slow. The full state is written afterward.
    pub snapshot_records_lost: u64,
    /// Events dropped because a subscriber was not reading, counted once per affected subscriber.
    pub events_missed: u64,
    /// Core inputs that arrived after the recording had stopped, because it reached its size limit or the disk was slow
    /// or failed.
    pub inputs_unrecorded: u64,
    /// Layer records that were not persisted.
    pub records_lost: u64,
}

/// The files that a node maintains.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// The file to which keyring changes are written.
    pub(crate) keyring: Option<PathBuf>,
    /// The age of that file when the node started.
    pub(crate) keyring_age: Duration,
    /// The restored snapshot, and its writer.
    pub(crate) snapshot: Option<snapshot::Opened>,
}

/// Seed names and their resolver.
#[derive(Debug, Default)]
pub(crate) struct Names {
    pub(crate) resolver: Resolver,
    /// The configured seeds.
    pub(crate) seeds: Vec<String>,
}

/// Starts a node on sockets that are already open.
pub(crate) fn start(
    begun: Begun,
    sockets: Sockets,
    files: Files,
    names: Names,
) -> Result<(Node, Events), StartError> {
    let start = Instant::now();
    let Begun { mut core, view, shared, system, services, operator, keep, storage, identity } = begun;
    let flush_max = core.config().tcp_timeout;
    let writer = DiskWriter::start(keep)?;
    let snapshot = restore_snapshot(&mut core, files.snapshot)?;
    let storage = DiskWriter::start(storage.map(write_behind))?;
    warn_of_openness(&core);
    let (commands_in, commands) = mpsc::channel(COMMANDS_MAX);
    let (stop_in, stop) = watch::channel(false);
    let (stopped_in, stopped) = watch::channel(None);
    let hub = Arc::new(Hub::default());
    let events = hub.subscribe();
    let last = Arc::new(OnceLock::new());
    let mut layers = LayerHandles::default();
    let mut store = |number, view: &View| Store {
        view: view.clone(),
        kept: layers.replica(number, view.clone(), View::close),
        is_behind: Arc::clone(&storage.is_behind),
    };
    let catalog = Catalog::new(services.clone(), system.clone(), start);
    let node = Node::new(Inner {
        name: core.config().name.clone(),
        local_addr: sockets.addr,
        advertise_addr: core.config().advertise,
        networks: core.config().networks.clone(),
        start,
        runtime: Handle::current(),
        keyring_age: files.keyring_age,
        first_self: core.local(),
        revision: core.revision(),
        commands: commands_in.clone(),
        stop: stop_in,
        stopped,
        last: Arc::clone(&last),
        hub: Arc::clone(&hub),
        resolver: names.resolver.clone(),
        turns: Turns::default(),
        cell: core.config().cell.clone(),
        store: store(kv::NUMBER, &view),
        shared: store(kv::SHARED_NUMBER, &shared),
        system: store(kv::SYSTEM_NUMBER, &system),
        directory: Directory {
            view: services.clone(),
            catalog: catalog.clone(),
            kept: layers.replica(services::NUMBER, services, services::View::close),
        },
        operator: operator
            .map(|view| layers.register(thane_core::operator::NUMBER, access::Replica::new(view))),
        identity: identity.as_ref().map(|(own, _)| Arc::clone(own)),
        prepared_queries: crate::services::prepared::Shared::default(),
        topic_news: layers.signal(topics::NUMBER),
        calls: layers.register(calls::NUMBER, PendingCalls::default()),
        switchboard: layers.register(cells::NUMBER, Switchboard::default()),
        orderer: Orderer::default(),
        replicas: Replicas::default(),
        has_typed_errors: core.has_typed_errors(),
    });
    core.handle(Time::ZERO, Input::SeedsChanged { count: names.seeds.len() });
    let driver = Box::new(Driver {
        core,
        start,
        sockets,
        packet: Vec::with_capacity(PACKET_BYTES_MAX),
        streams: Streams::new(flush_max),
        identity: node.inner.identity.clone(),
        secure: identity.map(|(_, tls)| Box::new(Secure::new(tls, flush_max))),
        commands,
        commands_in,
        stop,
        hub: Arc::clone(&hub),
        pending: BTreeMap::new(),
        askers: BTreeMap::new(),
        abandoned: Arc::new(Notify::new()),
        keyring: files.keyring.map(KeyringWriter::start),
        snapshot,
        writer,
        storage,
        layers,
        handles: Arc::downgrade(&node.inner),
        names,
        lookups: JoinSet::new(),
        found: Found::default(),
        failures: Failures::default(),
        sends_held: false,
        io: IoCounters::default(),
        told: 0,
        told_before_turn: 0,
        measurements: None,
        receive_pause: Pause::default(),
        accept_pause: Pause::default(),
        must_stop: None,
    });
    start_upkeep(&node, driver.core.config().services.then_some(catalog));
    tokio::spawn(supervise(driver, Ending { hub, last, stopped: stopped_in }));
    Ok((node, events))
}

/// Starts the background work of the node's handles.
fn start_upkeep(node: &Node, catalog: Option<Catalog>) {
    if let Some(catalog) = catalog {
        // A node without seeds counts as loaded from the start, so put the restored records in the catalog now.
        catalog.refresh();
        tokio::spawn(catalog.follow());
    }
    if let Some(access) = node.access() {
        access.serve_fleet();
    }
}

/// Passes the previous run's snapshot to the core, and starts the snapshot writer.
fn restore_snapshot(
    core: &mut RecordedNode,
    opened: Option<snapshot::Opened>,
) -> Result<Option<SnapshotWriter>, StartError> {
    let Some(opened) = opened else { return Ok(None) };
    let restored = opened.restored(&core.config().name);
    core.handle(Time::ZERO, Input::Restore(restored));
    Ok(Some(opened.start()?))
}

/// Writes the records of Thane's own layers to the storage.
fn write_behind(mut storage: Box<dyn Storage>) -> Keep {
    let mut last = None;
    Box::new(move |records: &[Record]| {
        // Batch topic records into the next write, so that a busy topic does not monopolize the disk. Store and service
        // writes are not delayed, because a caller is waiting for them.
        if records.iter().all(|record| record.layer == topics::NUMBER) {
            let since = last.map(|last: std::time::Instant| last.elapsed());
            std::thread::sleep(since.map_or(Duration::ZERO, |since| STORAGE_GAP.saturating_sub(since)));
        }
        let result = storage::write(&mut *storage, records);
        last = Some(std::time::Instant::now());
        result
    })
}

/// Warns about a public address without encryption, as Serf does. (memberlist: `memberlist.go`, `setAlive`.)
fn warn_of_openness(core: &RecordedNode) {
    let config = core.config();
    let is_open = config.keyring.is_empty() && core.identity_mode() != Mode::Required;
    if is_open && advertise::is_public(config.advertise.ip()) {
        tracing::warn!(target: "thane::memberlist", kind = "public_unencrypted", "{} is a public address and \
             encryption is off: anyone who can reach it can join this cluster; give all nodes a gossip key", config.advertise);
    }
}

/// Runs the driver in a separate task, so that a panic (a bug in Thane) stops only this node.
///
/// The driver is boxed because a future reserves space for several copies of its arguments, and spawning copies the
/// future across the stack several times. Those stack pages would stay resident for the life of the thread.
async fn supervise(driver: Box<Driver>, ending: Ending) {
    let stopped = match tokio::spawn(driver.run()).await {
        Ok((stopped, last)) => {
            // Only this task sets the value.
            _ = ending.last.set(last);
            stopped
        }
        Err(error) => {
            let text = match error.try_into_panic() {
                Ok(panic) => format!("a bug in thane, please report it: {}", panic_text(&*panic)),
                Err(error) => error.to_string(),
            };
            tracing::error!(target: "thane::driver", kind = "node_failed", "the node has stopped: {text}");
            Stopped::Failed(text)
        }
    };
    ending.end();
    ending.stopped.send_replace(Some(stopped));
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("panic without a message")
}

/// Cleans up after the node has stopped, even if only because the runtime was dropped.
struct Ending {
    hub: Arc<Hub>,
    last: Arc<OnceLock<Last>>,
    stopped: watch::Sender<Option<Stopped>>,
}

impl Ending {
    fn end(&self) {
        self.hub.end(&mut || self.last.get().map(|last| last.core.members().collect()).unwrap_or_default());
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.end();
    }
}

/// The state of the driver task.
struct Driver {
    core: RecordedNode,
    /// Zero on the core's clock.
    start: Instant,
    sockets: Sockets,
    /// The receive buffer. It is never zeroed, so only the pages that packets have filled occupy memory.
    packet: Vec<u8>,
    streams: Streams,
    /// Both are `None` while identities are off.
    secure: Option<Box<Secure>>,
    identity: Option<Arc<Own>>,
    commands: mpsc::Receiver<Command>,
    /// Attached to each delivered query, so that the application can respond.
    commands_in: mpsc::Sender<Command>,
    stop: watch::Receiver<bool>,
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
    layers: LayerHandles,
    /// The node's handle for responders. It does not keep the node running.
    handles: Weak<Inner>,
    names: Names,
    /// The seed lookup in progress, if any.
    lookups: JoinSet<Found>,
    /// The most recently resolved seed addresses.
    found: Found,
    /// Failures that occurred while handling outputs. They are passed to the core as inputs afterward.
    failures: Failures,
    /// Whether the UDP socket was full at the last send and has not become writable since.
    sends_held: bool,
    io: IoCounters,
    /// The number of events published so far.
    told: u64,
    /// The value of `told` when subscribers last had a chance to catch up.
    told_before_turn: u64,
    /// The driver's own measurements; `None` until the first request.
    measurements: Option<Measurements>,
    receive_pause: Pause,
    accept_pause: Pause,
    must_stop: Option<Stopped>,
}

/// The result of resolving the seeds.
#[derive(Debug, Default)]
struct Found {
    targets: Vec<JoinTarget>,
    /// Seeds that could not be resolved, with the reasons.
    unresolved: Vec<(String, String)>,
}

enum Failure {
    Send {
        to: SocketAddr,
        error: String,
    },
    Stream {
        stream: StreamId,
        failure: StreamFailure,
    },
    Keyring {
        token: u64,
        result: Result<(), String>,
    },
    /// A record could not be queued for storage.
    Record(Kept),
    /// The UDP socket is temporarily full.
    SendsHeld,
}

/// Failures that have not been reported to the core yet.
#[derive(Default)]
struct Failures {
    /// The UDP socket is temporarily full.
    sends_held: bool,
    others: VecDeque<Failure>,
}

impl Failures {
    /// Returns the next failure to report, given that `told` failures were already reported after this input.
    ///
    /// A full socket is always reported, so that the core learns that it was full before it learns that it is writable
    /// again. Otherwise the core would wait forever. Other failures beyond the limit wait for the next input, because
    /// handling the core's outputs could keep failing indefinitely.
    fn next(&mut self, told: usize) -> Option<Failure> {
        if std::mem::take(&mut self.sends_held) {
            return Some(Failure::SendsHeld);
        }
        if told < FAILURES_AT_ONCE_MAX { self.others.pop_front() } else { None }
    }
}

impl Driver {
    async fn run(mut self: Box<Self>) -> (Stopped, Last) {
        // A new socket is considered unwritable until the runtime has polled it, so the first packets would be dropped.
        if let Err(error) = self.sockets.udp.writable().await {
            tracing::debug!(target: "thane::driver", kind = "udp_writable", %error, "the UDP socket is not ready");
        }
        self.drain();
        let stopped = self.serve().await;
        // Pending callers will get no response.
        self.askers.clear();
        self.layers.close();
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
        (stopped, Last { core: self.core.finish().await, io: self.io })
    }

    /// Flushes the remaining topic records to disk, within a time limit.
    async fn finish_storage(&mut self) {
        let until: Instant = Instant::now() + STORAGE_FINISH_MAX;
        while self.storage.is_busy()
            && let Ok(kept) = tokio::time::timeout_at(until, self.storage.kept()).await
        {
            self.kept(kept);
            self.drain();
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
            tokio::select! {
                requested = self.stop.changed() => {
                    self.take_waiting_commands();
                    return if requested.is_ok() { Stopped::Requested } else { Stopped::Dropped };
                }
                // Packets are read below, regardless of what woke the loop.
                ready = self.sockets.udp.readable(), if self.receive_pause.is_over() => {
                    if let Err(error) = ready {
                        self.receive_failed(&error);
                    }
                }
                // Resume sending even after an error. The next send then reports the actual problem.
                _ready = self.sockets.udp.writable(), if self.sends_held => {
                    self.sends_held = false;
                    self.core.handle(self.now(), Input::SendsResumed);
                    self.drain();
                }
                accepted = self.sockets.tcp.accept(), if self.accept_pause.is_over() => self.accepted(accepted),
                Some((from, arrival)) = secure::arrival(&mut self.secure) => self.arrived(from, arrival),
                Some(event) = self.streams.events.recv() => self.stream_event(event),
                Some(ended) = self.streams.tasks.join_next() => {
                    if let Err(error) = ended && error.is_panic() {
                        tracing::error!(target: "thane::driver", kind = "stream_failed", %error, "a stream task failed; this is a bug in thane, please report it");
                    }
                }
                Some(command) = self.commands.recv(), if self.pending.len() < PENDING_MAX => self.command(command),
                () = self.hub.marker_wanted.notified() => self.hub.mark(&mut || self.core.members().collect()),
                () = self.abandoned.notified() => self.forget_abandoned_queries(),
                Some(found) = self.lookups.join_next() => self.seeds_looked_up(found),
                Some((token, result)) = written(&mut self.keyring) => {
                    self.core.handle(self.now(), Input::KeyringPersisted { token, result });
                    self.drain();
                }
                kept = self.writer.kept() => {
                    self.kept(kept);
                    self.drain();
                }
                kept = self.storage.kept() => {
                    self.kept(kept);
                    self.drain();
                }
                () = &mut sleep => {}
            }
            if self.now().since(self.core.poll_timeout()) >= LATE {
                // A process that resumes after being stopped sees its timers first, and its sockets only on the
                // runtime's next tick, because the stop interrupted its wait. Acks that arrived in the meantime must be
                // processed before the timeouts.
                tokio::task::yield_now().await;
            }
            let busy = self.receive_packets() | self.receive_stream_events();
            let now = self.now();
            if self.core.poll_timeout() <= now {
                self.timeout(now);
            }
            if busy {
                // A socket that always has more packets would let this task monopolize the runtime's thread. Yield to
                // the stream and application tasks.
                tokio::task::yield_now().await;
                self.let_others_read().await;
            }
        }
    }

    /// Waits briefly for subscribers after a burst of events. Yielding is not enough for subscribers on other threads.
    async fn let_others_read(&mut self) {
        if self.told - self.told_before_turn < EVENTS_AT_ONCE_MAX {
            return;
        }
        self.told_before_turn = self.told;
        let end: Instant = Instant::now() + READERS_TURN;
        while self.hub.is_crowded() && Instant::now() < end {
            tokio::time::sleep(READERS_CHECK).await;
        }
    }

    fn now(&self) -> Time {
        Time::from_start(self.start.elapsed())
    }

    /// Runs the core's expired timers. If they include a gossip round, the elapsed time is attributed to that round,
    /// because its packets are the ones sent here.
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
        let pauses = [self.receive_pause.until, self.accept_pause.until].into_iter().flatten();
        pauses.filter(|until| *until > now).fold(core, Instant::min)
    }

    // ---- inputs ----

    /// Processes pending packets. Returns true if there may be more.
    fn receive_packets(&mut self) -> bool {
        let told = self.told;
        for _ in 0..PACKETS_AT_ONCE_MAX {
            if self.told - told >= EVENTS_AT_ONCE_MAX {
                return true;
            }
            if !self.receive_pause.is_over() {
                return false;
            }
            self.packet.clear();
            match self.sockets.udp.try_recv_buf_from(&mut self.packet) {
                Ok((_bytes, from)) => {
                    self.receive_pause.clear();
                    let input = self.packet_input(sockets::canonical(from));
                    self.core.handle(self.now(), input);
                    self.drain();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                Err(error) => self.receive_failed(&error),
            }
        }
        true
    }

    fn receive_failed(&mut self, error: &io::Error) {
        self.io.receive_errors += 1;
        tracing::debug!(target: "thane::driver", kind = "receive_error", %error, "a packet could not be received");
        // Some systems report here that an earlier packet could not be delivered. Keep receiving anyway.
        if !matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset) {
            self.receive_pause.begin();
        }
    }

    /// Processes pending stream events. Returns true if there may be more.
    fn receive_stream_events(&mut self) -> bool {
        for _ in 0..STREAM_EVENTS_AT_ONCE_MAX {
            match self.streams.events.try_recv() {
                Ok(event) => self.stream_event(event),
                Err(_none) => return false,
            }
        }
        true
    }

    fn stream_event(&mut self, StreamEvent { stream, what }: StreamEvent) {
        // The core may have closed the stream while this event was queued.
        if !self.streams.is_open(stream) {
            return;
        }
        let now = self.now();
        match what {
            What::Connected => {
                self.streams.connected(stream);
                self.core.handle(now, Input::StreamConnected { stream });
            }
            What::Greeted(greeting) => return self.greeted(stream, *greeting),
            What::NotTls => {
                self.streams.abort(stream);
                self.core.handle(now, Input::Identity(IdentityInput::NotTls { stream }));
            }
            What::Data(bytes) => _ = self.core.handle(now, Input::StreamData { stream, bytes }),
            What::Ended => _ = self.core.handle(now, Input::StreamEnded { stream }),
            What::Failed(failure) => {
                self.streams.abort(stream);
                self.core.handle(now, Input::StreamFailed { stream, failure });
            }
        }
        self.drain();
    }

    fn accepted(&mut self, accepted: io::Result<(TcpStream, SocketAddr)>) {
        let (socket, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                self.io.accept_errors += 1;
                self.accept_pause.begin();
                tracing::warn!(target: "thane::driver", kind = "accept_error", "Error accepting TCP connection: {error}; if there are too many open files, raise the limit (ulimit -n)");
                return;
            }
        };
        self.accept_pause.clear();
        let from = sockets::canonical(from);
        match self.secure.as_mut() {
            None => self.accept_plain(socket, from),
            Some(secure) => {
                if let Some((from, displaced)) = secure.inbound.begin(socket, from) {
                    self.arrived(from, displaced);
                }
            }
        }
    }

    fn accept_plain(&mut self, socket: TcpStream, from: SocketAddr) {
        if !self.streams.has_room() {
            self.overflowed(from);
            return;
        }
        // If the core rejects the stream, it logs the reason, and the socket is closed without a reply.
        if let Some(stream) = self.core.accept(self.now(), Input::StreamAccepted { from }) {
            // Capacity was checked above.
            _ = self.streams.accept(stream, socket);
        }
        self.drain();
    }

    fn overflowed(&mut self, peer: SocketAddr) {
        self.io.streams_overflowed += 1;
        tracing::debug!(target: "thane::driver", kind = "stream_overflow", %peer, "too many streams are open; closing one");
    }

    fn dial_overflowed(&mut self, stream: StreamId, to: SocketAddr) {
        self.overflowed(to);
        let failure = StreamFailure::Other("too many streams are open".to_owned());
        self.failures.others.push_back(Failure::Stream { stream, failure });
    }

    fn forget_abandoned_queries(&mut self) {
        let now = self.now();
        let abandoned = self.askers.iter().filter(|(_, asker)| asker.is_abandoned());
        let abandoned: Vec<QueryId> = abandoned.map(|(query, _)| *query).collect();
        for query in abandoned {
            self.askers.remove(&query);
            self.core.handle(now, Input::CancelQuery(query));
        }
        self.drain();
    }

    /// Passes the result of persisting a record to the core.
    fn kept(&mut self, Kept { layer, record, result }: Kept) {
        self.core.handle(self.now(), Input::Kept { layer, record, result });
    }

    // ---- outputs ----

    /// Handles all outputs of the core, and reports failures to it.
    fn drain(&mut self) {
        self.do_outputs();
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.catch_up(&self.core);
        }
    }

    fn do_outputs(&mut self) {
        let mut told = 0;
        loop {
            while let Some(output) = self.core.poll_output() {
                self.perform(output);
            }
            let now = self.now();
            let failure = self.failures.next(told);
            told += 1;
            match failure {
                Some(Failure::Send { to, error }) => {
                    self.core.handle(now, Input::SendFailed { to, error });
                }
                Some(Failure::SendsHeld) => {
                    self.core.handle(now, Input::SendsHeld);
                }
                Some(Failure::Stream { stream, failure }) => {
                    self.core.handle(now, Input::StreamFailed { stream, failure });
                }
                Some(Failure::Keyring { token, result }) => {
                    self.core.handle(now, Input::KeyringPersisted { token, result });
                }
                Some(Failure::Record(kept)) => self.kept(kept),
                None => return,
            }
        }
    }

    fn perform(&mut self, output: Output) {
        match output {
            Output::Send { to, packet } => self.send(to, &packet),
            Output::Dial { stream, to, timeout } => {
                if self.streams.dial(stream, to, timeout).is_err() {
                    self.dial_overflowed(stream, to);
                }
            }
            Output::SendSecure { to, keys, packet } => self.send_secure(to, keys, &packet),
            Output::DialSecure { stream, to, timeout, hello } => self.dial_secure(stream, to, timeout, hello),
            Output::KeepKeys { stream } => _ = self.with_secure(|secure| secure.keys.keep(stream)),
            Output::DropKeys { keys } => _ = self.with_secure(|secure| secure.keys.forget(keys)),
            Output::Write { stream, bytes } => {
                if self.streams.write(stream, bytes).is_err() {
                    self.io.streams_overflowed += 1;
                    self.streams.abort(stream);
                    let failure = StreamFailure::Other("too much data is waiting to be written".to_owned());
                    self.failures.others.push_back(Failure::Stream { stream, failure });
                }
            }
            Output::Close { stream } => {
                self.streams.close(stream);
                self.failures.others.retain(
                    |failure| !matches!(failure, Failure::Stream { stream: failed, .. } if *failed == stream),
                );
            }
            Output::Event(event) => self.event(event),
            Output::Reply { query, reply } => self.reply(query, reply),
            Output::PersistKeyring { token, keyring } => self.persist_keyring(token, keyring),
            Output::Done { op, outcome } => self.done(op, outcome),
            Output::LookUpSeeds => self.look_up_seeds(),
            Output::Keep { layer, record, bytes } => {
                let writer: &mut DiskWriter =
                    if APPLICATIONS.contains(&layer) { &mut self.writer } else { &mut self.storage };
                if let Err(refused) = writer.keep(layer, record, bytes) {
                    self.failures.others.push_back(Failure::Record(refused));
                }
            }
            Output::Told { layer, what } => {
                if let Some(handle) = self.layers.get(layer) {
                    handle.notify(&what, &self.handles);
                } else {
                    self.told += 1;
                    self.hub.publish(Event::Told(layer::Notification { layer, what }));
                }
            }
            Output::Notice(notice) => log::tell(&notice),
            Output::Stop(reason) => self.must_stop = Some(Stopped::NameConflict(reason.to_string())),
            other => {
                tracing::warn!(target: "thane::driver", kind = "unknown_output", "ignoring an unknown output: {other:?}");
            }
        }
    }

    fn send(&mut self, to: SocketAddr, packet: &[u8]) {
        match self.sockets.udp.try_send_to(packet, sockets::as_seen_by(self.sockets.addr, to)) {
            Ok(_bytes) => {}
            // The protocol tolerates loss, and waiting would delay everything else.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.io.packets_unsent += 1;
                if !self.sends_held {
                    self.sends_held = true;
                    self.failures.sends_held = true;
                }
            }
            Err(error) => {
                self.io.send_errors += 1;
                if self.failures.others.len() < FAILURES_AT_ONCE_MAX {
                    self.failures.others.push_back(Failure::Send { to, error: streams::describe(&error) });
                }
            }
        }
    }

    fn event(&mut self, event: thane_core::Event) {
        self.told += 1;
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.event(&event);
        }
        match Event::from_core(event, &self.commands_in) {
            Some(event) => self.hub.publish(event),
            None => {
                tracing::warn!(target: "thane::driver", kind = "unknown_event", "ignoring an event of an unknown kind");
            }
        }
    }

    fn reply(&mut self, query: QueryId, reply: QueryReply) {
        if let Some(asker) = self.askers.get(&query)
            && !asker.tell(reply)
        {
            self.askers.remove(&query);
        }
    }

    fn look_up_seeds(&mut self) {
        let (resolver, seeds) = (self.names.resolver.clone(), self.names.seeds.clone());
        let port = self.sockets.addr.port();
        self.lookups.spawn(async move {
            let (targets, unresolved) = addr::resolve_join(&resolver, &seeds, port).await;
            Found { targets, unresolved }
        });
    }

    fn seeds_looked_up(&mut self, found: Result<Found, JoinError>) {
        let found = found.unwrap_or_else(|error| {
            tracing::error!(target: "thane::driver", kind = "lookup_failed", %error, "a lookup task failed; this is a bug in thane, please report it");
            Found::default()
        });
        // Log an unresolved name only once, however often it is retried.
        if found.unresolved != self.found.unresolved {
            for (_given, why) in &found.unresolved {
                tracing::warn!(target: "thane::serf", kind = "seed_unresolved", "{why}");
            }
        }
        let addrs = found.targets.iter().map(|target| target.addr).collect();
        self.found = found;
        self.core.handle(self.now(), Input::SeedsLookedUp { addrs });
        self.drain();
    }

    fn persist_keyring(&mut self, token: u64, keyring: Keyring) {
        let begun = match &self.keyring {
            Some(writer) => writer.write(token, keyring),
            None => Err("the node has no keyring file".to_owned()),
        };
        if begun.is_err() {
            self.failures.others.push_back(Failure::Keyring { token, result: begun });
        }
    }
}

/// Waits for the keyring writer's next result. Never returns if there is no writer.
async fn written(keyring: &mut Option<KeyringWriter>) -> Option<(u64, Result<(), String>)> {
    match keyring {
        Some(keyring) => keyring.written().await,
        None => std::future::pending().await,
    }
}

/// Exponential backoff after socket errors.
#[derive(Debug, Default)]
struct Pause {
    until: Option<Instant>,
    length: Duration,
}

impl Pause {
    fn begin(&mut self) {
        self.length = (self.length * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        self.until = Some(Instant::now() + self.length);
    }

    /// Whether no backoff is in effect.
    fn is_over(&self) -> bool {
        self.until.is_none_or(|until| until <= Instant::now())
    }

    /// Resets the backoff once the socket works again.
    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests;
