//! The world: hosts, their clock, and what happens next.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thane_core::kv::{Kv, Memory, View};
use thane_core::services::Services;
use thane_core::topics::Delivery;
use thane_core::{CommandError, Config, Interner, Keyring, Node, OpId, Output, StreamId, Time};

use crate::addresses::Addresses;
use crate::byzantine::Peer;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::drive::Input;
use crate::gate::Gate;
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

/// Smaller worlds keep everything once for each node, as agents do.
const SHARING_HOSTS_MIN: usize = 64;

/// A host: a machine with an address, on which one process after another may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HostId(pub(crate) u32);

impl HostId {
    /// The host of this place in the order in which hosts were added, from 0. It need not be there yet.
    pub fn numbered(index: usize) -> Self {
        Self(index as u32)
    }

    /// Its index in the order in which hosts were added.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// A process on a host. A restart makes a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId {
    /// Where it runs.
    pub host: HostId,
    /// Counted from 1 on each host.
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
    /// The process only. Its host closes what was open, and refuses connections to the port.
    Process,
    /// The whole machine: connections to it time out.
    Machine,
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// Without a word.
    Crashed(Crash),
    /// After a graceful leave that was complete.
    Left,
    /// Its own core asked for it to be stopped.
    Stopped,
}

/// Network traffic of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Carried {
    /// A packet of so many bytes, without headers.
    Packet(usize),
    /// So many bytes of a stream.
    Piece(usize),
}

/// Looks on. It sees everything and changes nothing.
pub trait Observer {
    /// A process has begun; its first outputs come next.
    fn started(&mut self, at: Time, process: ProcessId, node: &Node) {
        let _ = (at, process, node);
    }

    /// A process has ended.
    fn stopped(&mut self, at: Time, process: ProcessId, ending: Ending) {
        let _ = (at, process, ending);
    }

    /// A node put out something; the world acts on it next.
    fn output(&mut self, at: Time, process: ProcessId, output: &Output) {
        let _ = (at, process, output);
    }

    /// Something is on its way from one host to another. It may still be lost.
    fn carries(&mut self, from: HostId, to: HostId, what: Carried) {
        let _ = (from, to, what);
    }

    /// A node was given an input and has put out everything that follows from it.
    fn settled(&mut self, at: Time, process: ProcessId, node: &Node) {
        let _ = (at, process, node);
    }

    /// An application has read this of a topic: [`World::read_topic`].
    fn read(&mut self, at: Time, process: ProcessId, items: &[Delivery]) {
        let _ = (at, process, items);
    }

    /// Whether the observer has seen enough: the world then stands still.
    fn halted(&self) -> bool {
        false
    }
}

/// An observer that ignores everything.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unobserved;

impl Observer for Unobserved {}

/// Something that will happen.
#[derive(Debug)]
pub(crate) enum Happening {
    /// A node's deadline has come. `deadline` tells a current wake-up from an outdated one.
    Wake {
        process: ProcessId,
        deadline: Time,
    },
    /// A packet arrives.
    Packet {
        to: HostId,
        from: HostId,
        bytes: Bytes,
        number: u64,
    },
    /// A pause is over.
    Resume {
        process: ProcessId,
        until: Time,
    },
    /// A connection request arrives.
    Syn {
        conn: ConnId,
        attempt: u32,
    },
    /// A dial has taken as long as it may.
    DialDeadline {
        conn: ConnId,
    },
    /// The next piece of a stream arrives.
    Pipe {
        conn: ConnId,
        from: Side,
    },
    /// A block is over.
    Unblock {
        process: ProcessId,
        until: Time,
    },
    /// A process that was blocked takes up the next of what waits for it.
    CatchUp {
        process: ProcessId,
    },
    /// A flapping fault comes or goes.
    Flap {
        fault: FaultId,
    },
    /// A slow process has done what the next input takes.
    Work {
        process: ProcessId,
    },
    /// A process writes to its disk.
    Flush {
        process: ProcessId,
        due: Time,
    },
    /// A key ring was written, or could not be.
    KeyringWritten {
        process: ProcessId,
        token: u64,
        result: Result<(), String>,
    },
    RowsKept {
        process: ProcessId,
        layer: u8,
        record: u64,
        bytes: Bytes,
    },
    /// A topic has new messages.
    TopicNews {
        process: ProcessId,
    },
    /// A record of a layer is written.
    Kept {
        process: ProcessId,
        record: u64,
        kept: Kept,
    },
    /// A byzantine peer sends something.
    Lie {
        peer: usize,
    },
    /// A byzantine peer writes to a stream.
    LieOnStream {
        peer: usize,
        stream: StreamId,
        bytes: Vec<u8>,
        closes: bool,
    },
    /// A disk has no fault any more.
    DiskMended {
        host: HostId,
        number: u64,
    },
    /// A slow machine has its speed back.
    SlowEnds {
        host: HostId,
        number: u64,
    },
    /// A fault has lasted as long as it should.
    FaultEnds {
        fault: FaultId,
    },
}

/// A host and the process on it.
#[derive(Debug)]
pub(crate) struct Host {
    /// In a box: a step needs hardly anything of it, and most of the rest of a host.
    pub(crate) config: Box<Config>,
    /// Processes started so far; the current or last one bears this number.
    pub(crate) life: u32,
    pub(crate) node: Option<Box<Node>>,
    pub(crate) machine_down: bool,
    pub(crate) paused_until: Option<Time>,
    /// Input that arrived during a pause, in order.
    pub(crate) deferred: VecDeque<Input>,
    /// The clock of the next process, and of the one that runs.
    pub(crate) clock: Clock,
    /// How long each input takes, on a slow machine.
    pub(crate) each_takes: Duration,
    /// How often it became slow, so that only the last one is ended.
    pub(crate) slowdowns: u64,
    /// Whether the next input that waits for a slow machine is under way.
    pub(crate) working: bool,
    /// Whether the core of its last process asked to be stopped.
    pub(crate) was_stopped: bool,
    /// The files of its processes.
    pub(crate) disk: Option<Box<Disk>>,
    /// While its exchange with the others is blocked.
    pub(crate) gate: Option<Box<Gate>>,
    /// How long its process takes over each input that has waited at the gate.
    pub(crate) catch_up_each: Duration,
    /// The deadline that a wake-up is scheduled for.
    pub(crate) wake: Option<Time>,
    /// Wake-ups in a row at one and the same moment.
    pub(crate) spins: u32,
    pub(crate) streams: BTreeMap<StreamId, (ConnId, Side)>,
    /// The leave after which the process ends.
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
    /// The shared store of its last process, if that had a cell.
    pub(crate) shared: Option<View>,
    /// The same, to set it back.
    pub(crate) kv: Option<SharedLayer<Kv>>,
    /// The directory of services of its process, if it has one.
    pub(crate) services: Option<SharedLayer<Services>>,
    /// The offset of its wall clock, which the store uses, in milliseconds.
    pub(crate) wall_ahead: i64,
    pub(crate) store_writer: Option<u64>,
}

/// Virtual hosts on a virtual network in virtual time. See the crate's documentation.
#[derive(Debug)]
pub struct World<O = Unobserved> {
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
    /// Shares the announcements of members between all nodes of a large world. `None`: each node keeps its own.
    interner: Option<Interner>,
    /// The contents with which shared stores start.
    pub(crate) shared_at_start: Option<Memory>,
    pub(crate) observer: O,
}

impl World {
    /// An empty world without an observer.
    pub fn new(seed: u64, quality: Quality) -> Self {
        Self::observed(seed, quality, Unobserved)
    }
}

impl<O: Observer> World<O> {
    /// An empty world with an observer.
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

    // ---- building ----

    /// The address that the next host should have: 10.0.0.1:7946 and upwards.
    pub fn next_addr(&self) -> SocketAddr {
        let number = self.hosts.len() as u32 + 1;
        SocketAddr::new(Ipv4Addr::from_bits(0x0a00_0000 + number).into(), 7946)
    }

    /// Adds a host whose processes run with this configuration. Nothing runs on it yet.
    ///
    /// # Panics
    /// When another host has the address.
    pub fn add_host(&mut self, config: Config) -> HostId {
        let host = HostId(self.hosts.len() as u32);
        let taken = self.addrs.add(config.advertise, host);
        assert!(taken, "two hosts have the address {}", config.advertise);
        self.hosts.push(Host {
            config: Box::new(config),
            life: 0,
            node: None,
            machine_down: false,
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
            kv: None,
            services: None,
            wall_ahead: 0,
            store_writer: None,
        });
        host
    }

    /// Adds a host with the LAN profile and the next free address.
    pub fn add_lan_host(&mut self, name: &str) -> HostId {
        self.add_host(Config::lan(name, self.next_addr()))
    }

    /// From now on nodes that start share nothing with the others. Each writes and reads every state exchange in full, as an agent does.
    /// It takes far more time and memory.
    pub fn share_nothing(&mut self) {
        self.interner = None;
    }

    // ---- what can be done to it ----

    /// Starts a new process on the host, which knows nothing of earlier ones. Brings a machine up that was down.
    ///
    /// # Panics
    /// When one is running there, or when the configuration is refused.
    pub fn start(&mut self, host: HostId) -> ProcessId {
        self.empty_disk(host);
        self.start_process(host)
    }

    pub(crate) fn start_process(&mut self, host: HostId) -> ProcessId {
        let now = self.now;
        let keys = self.keys_on_disk(host);
        let interner = self.interner.clone().filter(|_| self.hosts.len() >= SHARING_HOSTS_MIN);
        let it = &mut self.hosts[host.index()];
        assert!(it.node.is_none(), "a process is running on {host:?}");
        it.life += 1;
        it.machine_down = false;
        it.heard.clear();
        let seed = node_seed(self.seed, host.0, it.life);
        let mut config = Config::clone(&it.config);
        config.interner = config.interner.or(interner);
        if let Some(keys) = keys {
            config.keyring = keys;
        }
        let shown = it.clock.shows(now);
        let mut layers = self.make_layers(host);
        self.make_store(host, &config, &mut layers);
        self.make_services(host, &config, &mut layers);
        let it = &mut self.hosts[host.index()];
        let mut node = match Node::with_layers(config, seed, shown, layers) {
            Ok(node) => node,
            Err(wrong) => panic!("the configuration of {} is refused: {wrong:?}", it.config.name),
        };
        let process = ProcessId { host, life: it.life };
        self.tally.starts += 1;
        self.tally.skewed_starts += u64::from(it.clock != Clock::RIGHT);
        self.observer.started(now, process, &node);
        self.read_disk(host, &mut node, shown);
        self.begin_topics(process, &mut node, shown);
        self.begin_store(process, &mut node, shown);
        self.begin_services(process, &mut node, shown);
        self.hosts[host.index()].node = Some(Box::new(node));
        self.drain(host);
        process
    }

    /// Ends the process without a word. Does nothing if none is running, except that a machine goes down.
    pub fn crash(&mut self, host: HostId, crash: Crash) {
        if self.hosts[host.index()].node.is_some() {
            self.tally.crashes += 1;
            self.end(host, Ending::Crashed(crash));
        }
        self.hosts[host.index()].machine_down |= crash == Crash::Machine;
    }

    /// Stops the process from doing anything for this long, as a stopped or starved one. Packets wait in its socket's
    /// buffer, streams in the kernel. Pausing a paused process prolongs its pause.
    pub fn pause(&mut self, host: HostId, span: Duration) {
        let until = self.now + span;
        let it = &mut self.hosts[host.index()];
        if it.node.is_none() || it.paused_until.is_some_and(|already| already >= until) {
            return;
        }
        it.paused_until = Some(until);
        let process = ProcessId { host, life: it.life };
        self.tally.pauses += 1;
        self.schedule(until, Happening::Resume { process, until });
    }

    /// Makes a machine slow for this long: each input and each timer takes its process this much time, one after
    /// another. Meanwhile input waits in the socket's buffer. The last call counts.
    pub fn slow(&mut self, host: HostId, each: Duration, span: Duration) {
        let it = &mut self.hosts[host.index()];
        it.each_takes = each;
        it.slowdowns += 1;
        let number = it.slowdowns;
        self.tally.slowdowns += 1;
        self.schedule(self.now + span, Happening::SlowEnds { host, number });
    }

    /// Gives a host a clock, for all processes that are started on it from now on.
    ///
    /// # Panics
    /// When a process is running there: no clock goes another way while somebody reads it.
    pub fn set_clock(&mut self, host: HostId, clock: Clock) {
        let it = &mut self.hosts[host.index()];
        assert!(it.node.is_none(), "a process reads the clock of {host:?}");
        it.clock = clock;
    }

    /// Gives a host an address that nobody had before, as a container gets one that is made anew. Where it was, nobody answers any more.
    /// Its name and its disk stay.
    ///
    /// # Panics
    /// When a process is running there.
    pub fn move_host(&mut self, host: HostId) -> SocketAddr {
        assert!(self.hosts[host.index()].node.is_none(), "a process is reached at the address of {host:?}");
        self.tally.moves += 1;
        let number = self.tally.moves as u32;
        let addr = SocketAddr::new(Ipv4Addr::from_bits(0x0a80_0000 + number).into(), 7946);
        let free = self.addrs.change(host, addr);
        assert!(free, "{addr} is taken");
        let config = &mut self.hosts[host.index()].config;
        (config.advertise, config.bind_port) = (addr, addr.port());
        addr
    }

    /// Gives the node a command, as its application would, and does what follows from it. `None` when no process is
    /// running, or when it is paused.
    pub fn command<R>(&mut self, host: HostId, command: impl FnOnce(&mut Node, Time) -> R) -> Option<R> {
        let now = self.now;
        let it = &mut self.hosts[host.index()];
        if it.paused_until.is_some() {
            return None;
        }
        let result = command(it.node.as_mut()?, it.clock.shows(now));
        self.drain(host);
        Some(result)
    }

    /// Tells the node to leave, and ends its process when the leave is complete.
    ///
    /// # Errors
    /// As [`Node::leave`].
    pub fn leave(&mut self, host: HostId) -> Option<Result<OpId, CommandError>> {
        // The end of a leave may be among the very next outputs, so the number must be known before they are taken.
        let now = self.now;
        let it = &mut self.hosts[host.index()];
        if it.paused_until.is_some() {
            return None;
        }
        let result = it.node.as_mut()?.leave(it.clock.shows(now));
        if let Ok(op) = &result {
            it.last_leave = Some(*op);
            self.leave_on_disk(host);
        }
        self.drain(host);
        Some(result)
    }

    /// Splits these hosts off from all others, and counts it.
    pub fn partition(&mut self, hosts: &[HostId]) {
        self.tally.partitions += 1;
        self.network.isolate(hosts);
    }

    /// Cuts one direction between two hosts, and counts it.
    pub fn cut_one_way(&mut self, from: HostId, to: HostId) {
        self.tally.partitions += 1;
        self.network.cut_one_way(from, to);
    }

    /// Plants a bug in the processes of a host, those that run later too. For tests of what looks on.
    pub fn sabotage(&mut self, host: HostId, saboteur: impl Saboteur + 'static) {
        self.hosts[host.index()].saboteur = Some(Box::new(saboteur));
    }

    /// Makes a fault between some hosts, which lasts until it is ended or the network is healed.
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

    /// Makes a fault between some hosts that ends by itself.
    pub fn fault_for(&mut self, fault: LinkFault, span: Duration) -> FaultId {
        let id = self.begin_fault(fault);
        self.schedule(self.now + span, Happening::FaultEnds { fault: id });
        id
    }

    /// Ends a fault. False if it had ended already.
    pub fn end_fault(&mut self, fault: FaultId) -> bool {
        self.network.remove(fault)
    }

    pub(crate) fn flap(&mut self, fault: FaultId) {
        let Some((on, span)) = self.network.flap(fault) else { return };
        self.tally.flaps += u64::from(on);
        // A fault that is there or away for no time at all would stop the clock.
        self.schedule(self.now + span.max(Duration::from_millis(1)), Happening::Flap { fault });
    }

    /// The network.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// The network, to change its quality or to heal it.
    pub fn network_mut(&mut self) -> &mut Network {
        &mut self.network
    }

    // ---- time ----

    /// Lets the next thing happen. False when nothing ever will, or when the observer has seen enough.
    pub fn step(&mut self) -> bool {
        if self.observer.halted() {
            return false;
        }
        self.step_until(Time::NEVER)
    }

    /// Lets the next thing happen, unless that is later than this.
    pub(crate) fn step_until(&mut self, until: Time) -> bool {
        let Some((at, what)) = self.schedule.take(until) else { return false };
        debug_assert!(at >= self.now, "time went back from {} to {at}", self.now);
        self.now = at;
        self.happen(what);
        true
    }

    /// Lets everything happen up to and including this moment, and sets the clock to it.
    pub fn run_to(&mut self, until: Time) {
        while !self.observer.halted() && self.step_until(until) {}
        if self.observer.halted() {
            return;
        }
        self.now = self.now.max(until);
    }

    /// Lets this much time pass.
    pub fn run_for(&mut self, span: Duration) {
        self.run_to(self.now + span);
    }

    /// Lets time pass until the condition holds, at most this long; it is looked at every 50 ms of virtual time. True if
    /// it came to hold.
    pub fn run_until(&mut self, at_most: Duration, mut condition: impl FnMut(&Self) -> bool) -> bool {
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

    /// The time now.
    pub fn now(&self) -> Time {
        self.now
    }

    /// The seed that everything is drawn from.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// All hosts, in the order in which they were added.
    pub fn hosts(&self) -> impl Iterator<Item = HostId> + use<O> {
        (0..self.hosts.len() as u32).map(HostId)
    }

    /// The node running on a host.
    pub fn node(&self, host: HostId) -> Option<&Node> {
        self.hosts[host.index()].node.as_deref()
    }

    /// The process running on a host.
    pub fn process(&self, host: HostId) -> Option<ProcessId> {
        let it = &self.hosts[host.index()];
        it.node.is_some().then_some(ProcessId { host, life: it.life })
    }

    /// Whether the process on a host is paused.
    pub fn is_paused(&self, host: HostId) -> bool {
        self.hosts[host.index()].paused_until.is_some()
    }

    /// A host's address.
    pub fn addr(&self, host: HostId) -> SocketAddr {
        self.hosts[host.index()].config.advertise
    }

    /// Whether the core of the last process on a host asked to be stopped.
    pub fn was_stopped(&self, host: HostId) -> bool {
        self.hosts[host.index()].was_stopped
    }

    /// Gives a host other keys, for the processes that are started on it from now on. A key ring file on its disk has its own.
    pub fn set_keyring(&mut self, host: HostId, keyring: Keyring) {
        self.hosts[host.index()].config.keyring = keyring;
    }

    /// The name of a host's processes.
    pub fn name(&self, host: HostId) -> &str {
        &self.hosts[host.index()].config.name
    }

    /// A hash of everything that every node has put out so far.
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

    /// The observer.
    pub fn observer_mut(&mut self) -> &mut O {
        &mut self.observer
    }

    // ---- within ----

    pub(crate) fn schedule(&mut self, at: Time, what: Happening) {
        self.schedule.add(at.max(self.now), what);
    }

    /// Ends the process on a host: its node is dropped, its streams close or go silent.
    pub(crate) fn end(&mut self, host: HostId, ending: Ending) {
        let it = &mut self.hosts[host.index()];
        if it.node.take().is_none() {
            return;
        }
        let process = ProcessId { host, life: it.life };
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
