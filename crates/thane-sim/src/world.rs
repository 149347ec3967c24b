//! The simulated world: hosts, virtual time and the event loop.

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Index, IndexMut};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thane_core::identity::PublicKey;
use thane_core::kv::{Kv, Memory, View};
use thane_core::services::Services;
use thane_core::topics::Delivery;
use thane_core::{
    Capabilities, CommandError, Config, Interner, Keyring, Node, OpId, Output, Replay, StreamId,
    Time, operator,
};

use crate::addresses::Addresses;
use crate::byzantine::Peer;
use crate::clock::Clock;
use crate::disk::{Disk, WriteError};
use crate::drive::Input;
use crate::gate::Gate;
use crate::identities::{HostIdentity, SecureDriver};
use crate::kernel::Kernel;
use crate::layers::{HostLayers, Kept};
use crate::network::{Effect, FaultId, LinkFault, Network, Quality};
use crate::rng::{SimRng, node_seed};
use crate::sabotage::Saboteur;
use crate::schedule::Schedule;
use crate::shared_layer::SharedLayer;
use crate::streams::{ConnId, Connection, Side};
use crate::tally::Tally;
use crate::topics::Reader;
use crate::trace::{TraceHash, Tracer};

/// Minimum number of hosts for which nodes share state in memory. In smaller worlds each node has
/// its own copy, as agents do.
const SHARING_HOSTS_MIN: usize = 64;

/// A machine with an address. It runs at most one process at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HostId(pub(crate) u32);

impl HostId {
    /// Returns the ID for a zero-based index, in the order in which hosts are added. The host need
    /// not exist yet.
    pub fn numbered(index: usize) -> Self {
        Self(index as u32)
    }

    /// Its index in the order in which hosts were added.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// A process on a host. Each restart creates a new process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId {
    /// The host that it runs on.
    pub host: HostId,
    /// The number of this process on its host, starting at 1.
    pub life: u32,
}

impl fmt::Display for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "host {} life {}", self.host.0, self.life)
    }
}

/// The extent of a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Crash {
    /// Only the process crashes. Its host closes its open connections, and refuses new connections
    /// to the port.
    Process,
    /// The whole machine crashes, so connections to it time out.
    Machine,
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// It crashed without notifying its peers.
    Crashed(Crash),
    /// It completed a graceful leave.
    Left,
    /// Its core requested a stop.
    Stopped,
}

/// Network traffic of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Carried {
    /// A packet of this many bytes, excluding headers.
    Packet(usize),
    /// A chunk of a stream, of this many bytes.
    Piece(usize),
}

/// A passive observer of everything that happens in a world.
pub trait Observer {
    /// Called when a process starts, before its first outputs.
    fn started(&mut self, at: Time, process: ProcessId, node: &Node) {
        let _ = (at, process, node);
    }

    /// Called when a process exits.
    fn stopped(&mut self, at: Time, process: ProcessId, ending: Ending) {
        let _ = (at, process, ending);
    }

    /// Called for each output of a node, before the world acts on it.
    fn output(&mut self, at: Time, process: ProcessId, output: &Output) {
        let _ = (at, process, output);
    }

    /// Called when one host sends data to another. The data may still be lost.
    fn carries(&mut self, from: HostId, to: HostId, what: Carried) {
        let _ = (from, to, what);
    }

    /// Called after a node has handled an input and all resulting outputs have been drained.
    fn settled(&mut self, at: Time, process: ProcessId, node: &Node) {
        let _ = (at, process, node);
    }

    /// Called when an application reads from a topic. See [`World::read_topic`].
    fn read(&mut self, at: Time, process: ProcessId, items: &[Delivery]) {
        let _ = (at, process, items);
    }

    /// Whether the world should stop running.
    fn halted(&self) -> bool {
        false
    }
}

/// An observer that ignores everything.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unobserved;

impl Observer for Unobserved {}

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Happening {
    /// A node's deadline is reached. `deadline` distinguishes a current wake-up from an outdated
    /// one.
    Wake { process: ProcessId, deadline: Time },
    /// A packet arrives.
    Packet {
        to: HostId,
        from: HostId,
        bytes: Bytes,
        number: u64,
    },
    /// A pause is over.
    Resume { process: ProcessId, until: Time },
    /// A connection request arrives.
    Syn { conn: ConnId, attempt: u32 },
    /// A dial times out.
    DialDeadline { conn: ConnId },
    /// A connection is reset at the dialer's end.
    Reset { conn: ConnId },
    /// The address of a removed container disappears.
    AddressGone { host: HostId },
    /// The next chunk of a stream arrives.
    Pipe { conn: ConnId, from: Side },
    /// A process's network I/O is unblocked.
    Unblock { process: ProcessId, until: Time },
    /// A process that was blocked handles the next input in its backlog.
    CatchUp { process: ProcessId },
    /// A flapping fault turns on or off.
    Flap { fault: FaultId },
    /// A slow process has spent the processing time for its next input.
    Work { process: ProcessId },
    /// A process writes to its disk.
    Flush { process: ProcessId, due: Time },
    /// A keyring write completes or fails.
    KeyringWritten {
        process: ProcessId,
        token: u64,
        result: Result<(), WriteError>,
    },
    RowsPersisted {
        process: ProcessId,
        layer: u8,
        record: u64,
        bytes: Bytes,
    },
    /// A topic has new messages.
    TopicNews { process: ProcessId },
    /// A record of a layer is written.
    Persisted {
        process: ProcessId,
        record: u64,
        contents: Kept,
    },
    /// A byzantine peer sends something.
    Lie { peer: usize },
    /// A byzantine peer writes to a stream.
    LieOnStream {
        peer: usize,
        stream: StreamId,
        bytes: Vec<u8>,
        closes: bool,
    },
    /// A disk fault ends.
    DiskRepaired { host: HostId, number: u64 },
    /// A slow machine returns to normal speed.
    SlowEnds { host: HostId, number: u64 },
    /// A timed link fault ends.
    FaultEnds { fault: FaultId },
}

/// A host and the process on it.
#[derive(Debug)]
pub(crate) struct Host {
    /// Boxed because a step rarely reads the configuration, but reads most of the other fields.
    pub(crate) config: Box<Config>,
    /// The number of processes started so far, which is also the number of the latest process.
    pub(crate) life: u32,
    pub(crate) node: Option<Box<Node>>,
    pub(crate) machine_down: bool,
    pub(crate) kernel: Kernel,
    /// When the listener of the last process closes.
    pub(crate) listens_until: Time,
    pub(crate) paused_until: Option<Time>,
    /// Input that arrived during a pause, in order.
    pub(crate) deferred: VecDeque<Input>,
    /// The clock of the running process and of later processes.
    pub(crate) clock: Clock,
    /// How long each input takes, on a slow machine.
    pub(crate) each_takes: Duration,
    /// The number of slowdowns so far. Only the timer of the latest slowdown takes effect.
    pub(crate) slowdowns: u64,
    /// Whether the slow machine is currently processing a queued input.
    pub(crate) working: bool,
    /// Whether the core of its last process requested a stop.
    pub(crate) was_stopped: bool,
    /// The files of its processes.
    pub(crate) disk: Option<Box<Disk>>,
    /// Present while the host's network I/O is blocked.
    pub(crate) gate: Option<Box<Gate>>,
    /// The processing time for each input that was held at the gate.
    pub(crate) catch_up_each: Duration,
    /// The deadline that a wake-up is scheduled for.
    pub(crate) wake: Option<Time>,
    /// The number of consecutive wake-ups at the same instant.
    pub(crate) spins: u32,
    pub(crate) streams: BTreeMap<StreamId, (ConnId, Side)>,
    /// The leave operation whose completion terminates the process.
    pub(crate) last_leave: Option<OpId>,
    /// The highest packet number received from each host, to count reordering.
    pub(crate) heard: Vec<u64>,
    /// The bug that its processes have, if one was planted.
    pub(crate) saboteur: Option<Box<dyn Saboteur>>,
    /// The layers of its processes.
    pub(crate) layers: Option<Box<HostLayers>>,
    /// The reader of a topic on it.
    pub(crate) reader: Option<Reader>,
    /// The store of its process, if it has one.
    pub(crate) store: Option<View>,
    /// The store that is shared between cells, as held by the host's last process, if that process
    /// belonged to a cell.
    pub(crate) shared: Option<View>,
    /// The system store of the current or last process.
    pub(crate) system: Option<View>,
    /// The memory budget of the topics.
    pub(crate) topic_memory: Option<u64>,
    /// The operator keys that processes without an identity trust.
    pub(crate) operator_keys: Vec<PublicKey>,
    /// The key-value layer itself, so that its state can be rolled back.
    pub(crate) kv: Option<SharedLayer<Kv>>,
    /// The service catalog of its process, if it has one.
    pub(crate) services: Option<SharedLayer<Services>>,
    /// The offset of its wall clock, which the store uses, in milliseconds.
    pub(crate) wall_ahead: i64,
    pub(crate) store_writer: Option<u64>,
    /// The identity for processes that start on this host from now on.
    pub(crate) identity: Option<Box<HostIdentity>>,
    /// Present if its latest process has an identity.
    pub(crate) secure: Option<Box<SecureDriver>>,
}

impl Host {
    /// The latest process on this host, whose ID is `host`.
    pub(crate) fn process(&self, host: HostId) -> ProcessId {
        ProcessId {
            host,
            life: self.life,
        }
    }
}

impl Index<HostId> for Vec<Host> {
    type Output = Host;

    fn index(&self, host: HostId) -> &Host {
        &self[host.index()]
    }
}

impl IndexMut<HostId> for Vec<Host> {
    fn index_mut(&mut self, host: HostId) -> &mut Host {
        &mut self[host.index()]
    }
}

/// Virtual hosts on a virtual network, running in virtual time. See the crate documentation.
#[derive(Debug)]
pub struct World<O: ?Sized = Unobserved> {
    pub(crate) seed: u64,
    pub(crate) now: Time,
    pub(crate) schedule: Schedule<Happening>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) addrs: Addresses,
    pub(crate) network: Network,
    pub(crate) rng: SimRng,
    /// Random numbers for the nonces of nodes that encrypt.
    pub(crate) entropy: SimRng,
    pub(crate) conns: BTreeMap<ConnId, Connection>,
    pub(crate) next_conn: u64,
    /// Byzantine peers.
    pub(crate) byzantine: Vec<Peer>,
    pub(crate) trace: Tracer,
    pub(crate) tally: Tally,
    /// Shares member announcements between all nodes of a large world. If `None`, each node keeps
    /// its own copy.
    interner: Option<Interner>,
    /// The initial contents of shared stores.
    pub(crate) shared_at_start: Option<Memory>,
    /// Must be the last field, so that a world coerces to an [`Engine`].
    pub(crate) observer: O,
}

/// A world with any observer. The event loop is implemented on this type, so that it is compiled
/// once instead of once for each observer.
pub(crate) type Engine<'a> = World<dyn Observer + 'a>;

impl World {
    /// Creates an empty world without an observer.
    pub fn new(seed: u64, quality: Quality) -> Self {
        Self::observed(seed, quality, Unobserved)
    }
}

impl<O: Observer> World<O> {
    /// Creates an empty world with an observer.
    pub fn observed(seed: u64, quality: Quality, observer: O) -> Self {
        Self {
            seed,
            now: Time::ZERO,
            schedule: Schedule::new(),
            hosts: Vec::new(),
            addrs: Addresses::default(),
            network: Network::new(quality),
            rng: SimRng::new(seed, "network", 0),
            entropy: SimRng::new(seed, "entropy", 0),
            conns: BTreeMap::new(),
            next_conn: 0,
            byzantine: Vec::new(),
            trace: Tracer::default(),
            tally: Tally::default(),
            interner: Some(Interner::new(seed.into())),
            shared_at_start: None,
            observer,
        }
    }

    // ---- setup ----

    /// The address to use for the next host, counting up from 10.0.0.1:7946.
    pub fn next_addr(&self) -> SocketAddr {
        let number = self.hosts.len() as u32 + 1;
        SocketAddr::new(Ipv4Addr::from_bits(0x0a00_0000 + number).into(), 7946)
    }

    /// Adds a host whose processes use this configuration. Does not start a process.
    ///
    /// # Panics
    /// If another host has the same address.
    pub fn add_host(&mut self, config: Config) -> HostId {
        let host = HostId(self.hosts.len() as u32);
        let taken = self.addrs.add(config.advertise, host);
        assert!(taken, "two hosts have the address {}", config.advertise);
        self.hosts.push(Host {
            config: Box::new(config),
            life: 0,
            node: None,
            machine_down: false,
            kernel: Kernel::default(),
            listens_until: Time::ZERO,
            paused_until: None,
            deferred: VecDeque::new(),
            disk: None,
            clock: Clock::RIGHT,
            each_takes: Duration::ZERO,
            slowdowns: 0,
            working: false,
            was_stopped: false,
            gate: None,
            catch_up_each: Duration::ZERO,
            wake: None,
            spins: 0,
            streams: BTreeMap::new(),
            last_leave: None,
            heard: Vec::new(),
            saboteur: None,
            layers: None,
            reader: None,
            store: None,
            shared: None,
            system: None,
            topic_memory: None,
            operator_keys: Vec::new(),
            kv: None,
            services: None,
            wall_ahead: 0,
            store_writer: None,
            identity: None,
            secure: None,
        });
        host
    }

    /// Adds a host with the LAN profile and the next free address.
    pub fn add_lan_host(&mut self, name: &str) -> HostId {
        self.add_host(Config::lan(name, self.next_addr()))
    }

    /// Adds `count` hosts. `config` receives the number of each, from zero, and its address.
    pub(crate) fn add_hosts(
        &mut self,
        count: usize,
        config: impl Fn(usize, SocketAddr) -> Config,
    ) -> Vec<HostId> {
        (0..count)
            .map(|number| self.add_host(config(number, self.next_addr())))
            .collect()
    }

    /// Disables state sharing for nodes that start from now on. Each node then encodes and decodes
    /// every state exchange in full, as an agent does, which takes far more time and memory.
    pub fn share_nothing(&mut self) {
        self.interner = None;
    }

    // ---- actions and faults ----

    /// Starts a process with no state from earlier processes. Brings the machine up if it was down.
    ///
    /// # Panics
    /// If a process is already running on the host, or the configuration is invalid.
    pub fn start(&mut self, host: HostId) -> ProcessId {
        self.engine().empty_disk(host);
        self.engine().start_process(host)
    }

    /// Like [`World::start`], but the process advertises a private address that is unreachable. Its
    /// outbound connections work, and so do replies to the source address of its packets.
    pub fn start_behind_nat(&mut self, host: HostId, private: SocketAddr) -> ProcessId {
        let public = std::mem::replace(&mut self.hosts[host].config.advertise, private);
        let process = self.start(host);
        self.hosts[host].config.advertise = public;
        process
    }

    /// Kills the process without notifying its peers. A machine crash takes the host down even if
    /// no process is running.
    pub fn crash(&mut self, host: HostId, crash: Crash) {
        if self.hosts[host].node.is_some() {
            self.tally.crashes += 1;
            self.engine().end(host, Ending::Crashed(crash));
        }
        self.hosts[host].machine_down |= crash == Crash::Machine;
    }

    /// Pauses the process for `span`, as if it were stopped or starved of CPU. Packets wait in its
    /// socket buffer, and stream data waits in the kernel. Pausing a paused process can extend the
    /// pause.
    pub fn pause(&mut self, host: HostId, span: Duration) {
        let until = self.now + span;
        let it = &mut self.hosts[host];
        if it.node.is_none() || it.paused_until.is_some_and(|already| already >= until) {
            return;
        }
        it.paused_until = Some(until);
        let process = it.process(host);
        self.tally.pauses += 1;
        self.schedule(until, Happening::Resume { process, until });
    }

    /// Slows a machine down for `span`. Its process handles inputs and timers one at a time,
    /// spending the duration `each` on every input, while further input waits in the socket buffer.
    /// A later call replaces an earlier call.
    pub fn slow(&mut self, host: HostId, each: Duration, span: Duration) {
        let it = &mut self.hosts[host];
        it.each_takes = each;
        it.slowdowns += 1;
        let number = it.slowdowns;
        self.tally.slowdowns += 1;
        self.schedule_in(span, Happening::SlowEnds { host, number });
    }

    /// Sets the clock for all processes that start on the host from now on.
    ///
    /// # Panics
    /// If a process is running on the host, because a clock must not change while it is in use.
    pub fn set_clock(&mut self, host: HostId, clock: Clock) {
        let it = &mut self.hosts[host];
        assert!(
            it.node.is_none(),
            "cannot change the clock of {host:?} while a process is running"
        );
        it.clock = clock;
    }

    /// Moves a host to an unused address, like a re-created container. The old address becomes
    /// unreachable. The host keeps its name and its disk.
    ///
    /// # Panics
    /// If a process is running on the host.
    pub fn move_host(&mut self, host: HostId) -> SocketAddr {
        assert!(
            self.hosts[host].node.is_none(),
            "cannot move {host:?} while a process is running"
        );
        self.change_address(host)
    }

    /// Gives a host an unused address, like a new DHCP lease. A running process notices the change
    /// immediately.
    ///
    /// # Panics
    /// If the host's process is paused.
    pub fn change_address(&mut self, host: HostId) -> SocketAddr {
        let number = self.tally.moves as u32 + 1;
        let addr = SocketAddr::new(Ipv4Addr::from_bits(0x0a80_0000 + number).into(), 7946);
        self.assign_address(host, addr);
        addr
    }

    /// Gives the address of `owner` to `heir`, which may belong to another cluster. `owner` gets an
    /// unused address.
    ///
    /// # Panics
    /// If a process on either host is paused.
    pub fn reuse_address(&mut self, owner: HostId, heir: HostId) {
        let addr = self.addr(owner);
        self.change_address(owner);
        self.assign_address(heir, addr);
    }

    fn assign_address(&mut self, host: HostId, addr: SocketAddr) {
        assert!(
            self.hosts[host].paused_until.is_none(),
            "cannot move {host:?} while it is paused"
        );
        self.tally.moves += 1;
        let free = self.addrs.change(host, addr);
        assert!(free, "{addr} is already in use");
        let config = &mut self.hosts[host].config;
        config.advertise = addr;
        config.bind_port = addr.port();
        self.command(host, |node, now| node.handle_address_changed(now, addr));
    }

    /// Runs a command on the node, as its application would, and processes the outputs. Returns
    /// `None` if no process is running or the process is paused.
    pub fn command<R>(
        &mut self,
        host: HostId,
        command: impl FnOnce(&mut Node, Time) -> R,
    ) -> Option<R> {
        self.engine().apply(host, command)
    }

    /// Starts a graceful leave, and terminates the process when the leave completes.
    ///
    /// # Errors
    /// See [`Node::leave`].
    pub fn leave(&mut self, host: HostId) -> Option<Result<OpId, CommandError>> {
        // The leave may complete in the very next outputs, so record its ID before draining them.
        let now = self.now;
        let it = &mut self.hosts[host];
        if it.paused_until.is_some() {
            return None;
        }
        let result = it.node.as_mut()?.leave(it.clock.shows(now));
        if let Ok(op) = &result {
            it.last_leave = Some(*op);
            self.engine().leave_on_disk(host);
        }
        self.engine().drain(host);
        Some(result)
    }

    /// Partitions these hosts from all others, and counts the partition in the tally.
    pub fn partition(&mut self, hosts: &[HostId]) {
        self.tally.partitions += 1;
        self.network.isolate(hosts);
    }

    /// Cuts one direction of the link between two hosts, and counts it as a partition.
    pub fn cut_one_way(&mut self, from: HostId, to: HostId) {
        self.tally.partitions += 1;
        self.network.cut_one_way(from, to);
    }

    /// Plants a bug in the current and future processes of a host, in order to test the checkers.
    pub fn sabotage(&mut self, host: HostId, saboteur: impl Saboteur + 'static) {
        self.hosts[host].saboteur = Some(Box::new(saboteur));
    }

    /// Injects a link fault, which lasts until it is ended or the network is healed.
    pub fn begin_fault(&mut self, fault: LinkFault) -> FaultId {
        self.tally.link_faults += 1;
        self.tally.partitions += u64::from(matches!(fault.effect, Effect::Cut));
        let flapping = fault.flapping;
        let id = self.network.add(fault);
        if let Some(flapping) = flapping {
            self.schedule(self.now + flapping.on, Happening::Flap { fault: id });
        }
        id
    }

    /// Injects a link fault that ends after `span`.
    pub fn fault_for(&mut self, fault: LinkFault, span: Duration) -> FaultId {
        let id = self.begin_fault(fault);
        self.schedule_in(span, Happening::FaultEnds { fault: id });
        id
    }

    /// The network.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Mutable access to the network, to change its quality or heal it.
    pub fn network_mut(&mut self) -> &mut Network {
        &mut self.network
    }

    // ---- time ----

    /// Runs the next event. Returns false if there are no more events, or the observer has halted
    /// the world.
    pub fn step(&mut self) -> bool {
        if self.observer.halted() {
            return false;
        }
        self.engine().step_until(Time::NEVER)
    }

    /// Runs all events up to and including `until`, and advances the clock to that time.
    pub fn run_to(&mut self, until: Time) {
        while !self.observer.halted() && self.engine().step_until(until) {}
        if self.observer.halted() {
            return;
        }
        self.now = self.now.max(until);
    }

    /// Runs the world for `span`.
    pub fn run_for(&mut self, span: Duration) {
        self.run_to(self.now + span);
    }

    /// Lets `span` pass at no cost, by pausing all processes. Their clocks advance, so whatever was
    /// due expires at once.
    pub fn skip(&mut self, span: Duration) {
        for host in self.hosts() {
            self.pause(host, span);
        }
        self.run_for(span);
    }

    /// Runs until the condition holds or `at_most` has elapsed, and returns whether it holds. The
    /// condition is checked every 50 ms of virtual time.
    pub fn run_until(
        &mut self,
        at_most: Duration,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> bool {
        let deadline = self.now + at_most;
        loop {
            if condition(self) {
                return true;
            }
            if self.now >= deadline || self.observer.halted() {
                return false;
            }
            self.run_to((self.now + Duration::from_millis(50)).min(deadline));
        }
    }

    // ---- getters ----

    /// The current virtual time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// The seed from which all randomness derives.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// All hosts, in the order in which they were added.
    pub fn hosts(&self) -> impl Iterator<Item = HostId> + use<O> {
        (0..self.hosts.len() as u32).map(HostId)
    }

    /// Whether the process on a host is paused.
    pub fn is_paused(&self, host: HostId) -> bool {
        self.hosts[host].paused_until.is_some()
    }

    /// Whether the core of the host's last process requested a stop.
    pub fn was_stopped(&self, host: HostId) -> bool {
        self.hosts[host].was_stopped
    }

    /// Sets the keys for processes that start on the host from now on. A keyring file on its disk
    /// takes precedence.
    pub fn set_keyring(&mut self, host: HostId, keyring: Keyring) {
        self.hosts[host].config.keyring = keyring;
    }

    /// The name of a host's processes.
    pub fn name(&self, host: HostId) -> &str {
        &self.hosts[host].config.name
    }

    /// A hash of all outputs of all nodes so far.
    pub fn trace_hash(&self) -> TraceHash {
        self.trace.hash()
    }

    /// Counts of the events so far.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// The observer.
    pub fn observer(&self) -> &O {
        &self.observer
    }

    /// Mutable access to the observer.
    pub fn observer_mut(&mut self) -> &mut O {
        &mut self.observer
    }

    /// Makes the process on a host join through these addresses, skipping earlier user events.
    pub(crate) fn join_through(&mut self, host: HostId, addrs: &[SocketAddr]) {
        self.command(host, |node, now| node.join(now, addrs, Replay::Ignore));
    }

    /// Erases the observer's type. See [`Engine`].
    pub(crate) fn engine(&mut self) -> &mut Engine<'_> {
        self
    }
}

impl<O: ?Sized> World<O> {
    pub(crate) fn is_current(&self, process: ProcessId) -> bool {
        self.process(process.host) == Some(process)
    }

    /// Ends a fault. Returns false if it had already ended.
    pub fn end_fault(&mut self, fault: FaultId) -> bool {
        self.network.remove(fault)
    }

    /// The node running on a host.
    pub fn node(&self, host: HostId) -> Option<&Node> {
        self.hosts[host].node.as_deref()
    }

    /// The process running on a host.
    pub fn process(&self, host: HostId) -> Option<ProcessId> {
        let it = &self.hosts[host];
        it.node.is_some().then_some(it.process(host))
    }

    pub(crate) fn is_running(&self, host: HostId) -> bool {
        self.node(host).is_some()
    }

    /// The nodes that are running on these hosts.
    pub(crate) fn nodes_on(
        &self,
        hosts: impl IntoIterator<Item: Borrow<HostId>>,
    ) -> impl Iterator<Item = &Node> {
        hosts
            .into_iter()
            .filter_map(|host| self.node(*host.borrow()))
    }

    /// A host's address.
    pub fn addr(&self, host: HostId) -> SocketAddr {
        self.hosts[host].config.advertise
    }

    pub(crate) fn schedule(&mut self, at: Time, what: Happening) {
        self.schedule.add(at.max(self.now), what);
    }

    pub(crate) fn schedule_in(&mut self, delay: Duration, what: Happening) {
        self.schedule(self.now + delay, what);
    }
}

impl Engine<'_> {
    /// See [`World::command`].
    pub(crate) fn apply<R>(
        &mut self,
        host: HostId,
        command: impl FnOnce(&mut Node, Time) -> R,
    ) -> Option<R> {
        let now = self.now;
        let it = &mut self.hosts[host];
        if it.paused_until.is_some() {
            return None;
        }
        let result = command(it.node.as_mut()?, it.clock.shows(now));
        self.drain(host);
        Some(result)
    }

    pub(crate) fn start_process(&mut self, host: HostId) -> ProcessId {
        let now = self.now;
        let keys = self.keys_on_disk(host);
        let interner = self
            .interner
            .clone()
            .filter(|_| self.hosts.len() >= SHARING_HOSTS_MIN);
        let it = &mut self.hosts[host];
        assert!(
            it.node.is_none(),
            "a process is already running on {host:?}"
        );
        it.life += 1;
        it.machine_down = false;
        it.heard.clear();
        let seed = node_seed(self.seed, host.0, it.life);
        let mut config = Config::clone(&it.config);
        config.interner = config.interner.or(interner);
        if it.identity.is_some() {
            config.abilities = config.abilities | Capabilities::layer(operator::NUMBER);
        }
        if let Some(keys) = keys {
            config.keyring = keys;
        }
        if let Some(disk) = &mut it.disk {
            disk.rows.claim_for_cell(&config);
        }
        let shown = it.clock.shows(now);
        let mut layers = self.make_layers(host);
        self.make_store(host, &config, &mut layers);
        self.make_services(host, &config, &mut layers);
        let it = &mut self.hosts[host];
        let mut node = match Node::with_layers(config, seed, shown, layers) {
            Ok(node) => node,
            Err(wrong) => panic!(
                "the configuration of {} is invalid: {wrong:?}",
                it.config.name
            ),
        };
        let process = it.process(host);
        self.tally.starts += 1;
        self.tally.skewed_starts += u64::from(it.clock != Clock::RIGHT);
        self.observer.started(now, process, &node);
        self.run_startup(process, &mut node, shown);
        self.read_disk(host, &mut node, shown);
        self.hosts[host].node = Some(Box::new(node));
        self.drain(host);
        process
    }

    pub(crate) fn flap(&mut self, fault: FaultId) {
        let Some((on, span)) = self.network.flap(fault) else {
            return;
        };
        self.tally.flaps += u64::from(on);
        // A phase of zero length would keep time from advancing.
        self.schedule(
            self.now + span.max(Duration::from_millis(1)),
            Happening::Flap { fault },
        );
    }

    /// Runs the next event, unless it is later than `until`.
    pub(crate) fn step_until(&mut self, until: Time) -> bool {
        let Some((at, what)) = self.schedule.take(until) else {
            return false;
        };
        debug_assert!(at >= self.now, "time went back from {} to {at}", self.now);
        self.now = at;
        self.happen(what);
        true
    }

    /// Terminates the process on a host. Its node is dropped, and its streams close or go silent.
    pub(crate) fn end(&mut self, host: HostId, ending: Ending) {
        let it = &mut self.hosts[host];
        if it.node.take().is_none() {
            return;
        }
        let process = it.process(host);
        it.paused_until = None;
        it.working = false;
        it.was_stopped = ending == Ending::Stopped;
        it.deferred.clear();
        it.gate = None;
        it.wake = None;
        it.last_leave = None;
        if ending == Ending::Left {
            self.tally.leaves += 1;
        }
        self.close_disk(host, ending);
        self.drop_streams(host, ending);
        self.observer.stopped(self.now, process, ending);
    }
}
