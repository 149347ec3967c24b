//! An in-memory network, for tests without sockets or real time. Requires the Cargo feature
//! `testing`.
//!
//! The nodes are the same as in production, including their storage and voters. On Tokio's paused
//! clock, time jumps ahead whenever every task is waiting, so a test takes only the CPU time that
//! its nodes need. For long scenarios, optimize the dependencies: set `opt-level = 2` in
//! `[profile.dev.package."*"]`.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use thane::{Node, Status, testing::Network};
//!
//! // In a #[tokio::test(start_paused = true)]:
//! let net = Network::new(7);
//! let a = Node::builder().name("a").test_network(&net).start().await?;
//! let b = Node::builder().name("b").test_network(&net).seeds(["a"]).start().await?;
//! b.joined(Duration::from_secs(5)).await?;
//!
//! net.partition(["a"], ["b"]);
//! tokio::time::sleep(Duration::from_secs(60)).await;
//! assert_eq!(a.member("b").await.map(|b| b.status), Some(Status::Failed));
//! # Ok(())
//! # }
//! ```
//!
//! # Slow lines and disks
//!
//! By default, bandwidth is unlimited and disks take no time. Give a machine a [`Line`] or a slow
//! disk to see how your application behaves there, and read its [`Usage`] to see what it costs:
//!
//! ```
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use thane::Node;
//! use thane::testing::{Line, Network};
//!
//! let net = Network::new(7);
//! let _hub = Node::builder().name("hub").test_network(&net).start().await?;
//! net.add("shop");
//! net.set_line("shop", Line::kilobits(64).delay(Duration::from_millis(40)));
//! net.set_commit_time("shop", Duration::from_millis(20));
//! let shop = Node::builder().name("shop").test_network(&net).seeds(["hub"]).start().await?;
//! shop.joined(Duration::from_secs(10)).await?;
//!
//! let before = net.usage("shop");
//! tokio::time::sleep(Duration::from_secs(60)).await;
//! let idle = net.usage("shop") - before;
//! assert!(idle.bytes() < 60 * 2000, "{idle:?}");
//! # Ok(())
//! # }
//! ```
//!
//! A connection over a line behaves like TCP: it opens after a round trip, has a congestion window
//! and bounded buffers, and sends lost data again. It has no keepalives, and never times out by
//! itself. The application's own traffic can share the lines through [`Network::listen`] and
//! [`Network::connect`].
//!
//! # Reproducing a run
//!
//! The seed determines the nodes' random numbers and which packets are lost, and the wall clock
//! always starts at the same time. The same seed therefore gives the same run, provided that the
//! test itself is deterministic. Tokio has a generator that cannot be seeded, so write `biased;` in
//! a `tokio::select!` whose branches can be ready at the same instant. The Raft library uses that
//! generator too, so the order of a voter's simultaneous messages can differ between runs.
//!
//! Snapshots of the member list and recordings are still written by real threads, and token expiry
//! follows the real clock. Keys that nodes generate on a test network are predictable: never reuse
//! its data directories in production.

mod disk;
mod line;
mod links;
mod machine;
pub(crate) mod sockets;
mod stream;
mod tcp;
pub(crate) mod thread;
mod usage;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::{Duration, SystemTime};
use std::{env, fmt, fs, io};

use tokio::time::Instant;

use self::disk::Disk;
pub use self::line::Line;
use self::links::Links;
pub(crate) use self::machine::Machine;
use self::stream::Outlet;
pub use self::stream::{Listener, Stream};
pub use self::usage::Usage;
use crate::sync::lock;
use crate::system;

/// The wall clock when a network is created, since 1970: the start of 2025.
const EPOCH: Duration = Duration::from_hours(20_089 * 24);
/// The first machine's address. A node does not look for loopback addresses on the real machine's
/// interfaces.
const FIRST_IP: Ipv4Addr = Ipv4Addr::new(127, 77, 0, 1);
const PORT: u16 = 7946;

/// A simulated network of machines, each named after the node that it runs. Clones refer to the
/// same network.
///
/// [`Builder::test_network`](crate::Builder::test_network) puts a node on it. Faults take effect
/// immediately.
#[derive(Clone)]
pub struct Network(Arc<Shared>);

struct Shared {
    seed: u64,
    start: Instant,
    links: Arc<Links>,
    sites: Mutex<BTreeMap<String, Site>>,
    /// The parent of the data directories, created on first use.
    directory: OnceLock<PathBuf>,
}

/// The state of a machine that outlasts its node.
struct Site {
    addr: SocketAddr,
    runs: u64,
    machine: Weak<Machine>,
    disk: Arc<Disk>,
}

impl Network {
    /// Creates a network with a delay of 1 ms and no loss.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn new(seed: u64) -> Self {
        let links = Links::start(seed);
        let sites = Mutex::default();
        let directory = OnceLock::new();
        let shared = Arc::new(Shared {
            seed,
            start: Instant::now(),
            links,
            sites,
            directory,
        });
        thread::enter(&shared);
        Self(shared)
    }

    /// Adds a machine without starting its node, so that it can get its line first. Starting a node
    /// also adds its machine. If the machine exists, nothing changes.
    pub fn add(&self, name: &str) {
        add(&mut self.sites(), name);
    }

    /// The wall clock of all machines.
    pub fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + EPOCH + self.0.start.elapsed()
    }

    /// Blocks all traffic between two sets of nodes, in addition to earlier cuts. Packets are lost,
    /// and connections stall until [`Network::heal`].
    ///
    /// # Panics
    /// If no node with one of these names has been started.
    #[track_caller]
    pub fn partition(
        &self,
        one_side: impl IntoIterator<Item: AsRef<str>>,
        other_side: impl IntoIterator<Item: AsRef<str>>,
    ) {
        let other_side: Vec<_> = other_side.into_iter().collect();
        for one in one_side {
            for other in &other_side {
                self.cut(one.as_ref(), other.as_ref());
                self.cut(other.as_ref(), one.as_ref());
            }
        }
    }

    /// Blocks the packets from one node to another, but not the reverse. Connections need both
    /// directions, so they stall.
    ///
    /// # Panics
    /// If no node with one of these names has been started.
    #[track_caller]
    pub fn cut(&self, from: &str, to: &str) {
        let [from, to] = [self.addr(from).ip(), self.addr(to).ip()];
        self.0.links.state().cut(from, to);
    }

    /// Removes all partitions and cuts. Loss and delay stay as they are.
    pub fn heal(&self) {
        self.0.links.state().heal();
    }

    /// Drops this fraction of all packets, from 0 to 1. Connections lose nothing, as with TCP.
    ///
    /// # Panics
    /// If the fraction is out of range.
    #[track_caller]
    pub fn loss(&self, fraction: f64) {
        let fraction = line::checked_loss(fraction);
        self.0.links.state().loss = fraction;
    }

    /// Sets the time that all traffic takes in each direction. The minimum is 1 ms, the resolution
    /// of Tokio's timers.
    pub fn delay(&self, delay: Duration) {
        self.0.links.state().delay = delay;
    }

    /// Connects a machine to the network through this line, in place of its earlier one. Packets
    /// that are already queued keep their times.
    ///
    /// # Panics
    /// If there is no machine with this name.
    #[track_caller]
    pub fn set_line(&self, name: &str, line: Line) {
        let machine = self.addr(name).ip();
        self.0.links.state().set_line(machine, line);
    }

    /// Sets the time that each write of a machine's storage and voter takes. It also applies to a
    /// write in progress, so [`Duration::MAX`] hangs the disk until the next call. A crash loses the
    /// write in progress.
    ///
    /// # Panics
    /// If there is no machine with this name.
    #[track_caller]
    pub fn set_commit_time(&self, name: &str, time: Duration) {
        site(&self.sites(), name).disk.set_commit_time(time);
    }

    /// Returns what a machine has used of its line and its disk.
    ///
    /// # Panics
    /// If there is no machine with this name.
    #[track_caller]
    pub fn usage(&self, name: &str) -> Usage {
        let machine = self.addr(name).ip();
        let commits = site(&self.sites(), name).disk.commits();
        Usage {
            commits,
            ..self.0.links.state().usage(machine)
        }
    }

    /// Listens on a port of a machine, as another program there would. A crash of the machine's node
    /// does not affect it.
    ///
    /// # Errors
    /// If the port is in use.
    ///
    /// # Panics
    /// If there is no machine with this name.
    #[track_caller]
    pub fn listen(&self, name: &str, port: u16) -> io::Result<Listener> {
        self.program_on(name, port).listen()
    }

    /// Opens a connection from a program on one machine to a port of another, or of the same
    /// machine. During a partition, this waits.
    ///
    /// # Errors
    /// If nothing listens on that port.
    ///
    /// # Panics
    /// If there is no machine with one of these names.
    pub async fn connect(&self, from: &str, to: &str, port: u16) -> io::Result<Stream> {
        let to = SocketAddr::new(self.addr(to).ip(), port);
        self.program_on(from, 0).connect(to).await
    }

    /// Starts to record which machine each task uses first, for [`Network::machine_of_task`].
    #[doc(hidden)]
    pub fn track_tasks(&self) {
        thread::track_tasks();
    }

    /// The name of the current task's machine, with which a shared log can label its lines.
    #[doc(hidden)]
    pub fn machine_of_task(&self) -> Option<String> {
        let machine = thread::machine_of_task()?;
        let sites = self.sites();
        let (name, _) = sites.iter().find(|(_, site)| site.addr.ip() == machine)?;
        Some(name.clone())
    }

    /// Stops a node and its voter as if their process had been killed: the node does not leave, and
    /// its connections close. When this returns, the node's address and data directory are free.
    /// The application's own tasks keep running, and their calls to the node fail.
    ///
    /// # Panics
    /// If no node with this name has been started.
    pub async fn crash(&self, name: &str) {
        let machine = site(&self.sites(), name).machine.upgrade();
        if let Some(machine) = machine {
            machine.crash().await;
        }
    }

    /// Suspends a node and its voter until [`Network::resume`], as SIGSTOP or a frozen virtual machine
    /// would. Packets wait in its sockets, and its clock keeps running. The application's own tasks keep
    /// running too, and their calls to the node wait.
    ///
    /// # Panics
    /// If no node with this name has been started.
    #[track_caller]
    pub fn pause(&self, name: &str) {
        crate::task::pause::pause(self.addr(name).ip());
    }

    /// Ends a [pause](Network::pause). A crash ends it too.
    ///
    /// # Panics
    /// If no node with this name has been started.
    #[track_caller]
    pub fn resume(&self, name: &str) {
        crate::task::pause::resume(self.addr(name).ip());
    }

    /// Crashes a node, and then calls the function that starts it again. A node with the same name
    /// gets the same address.
    ///
    /// # Panics
    /// If no node with this name has been started.
    pub async fn restart<T>(&self, name: &str, start: impl AsyncFnOnce() -> T) -> T {
        self.crash(name).await;
        start().await
    }

    /// Returns a directory for a node's storage and voter. It survives restarts, and is deleted
    /// once the network and its nodes are dropped. To simulate a lost disk, crash the node and
    /// delete the directory.
    ///
    /// # Panics
    /// If the directory cannot be created.
    pub fn data_dir(&self, name: &str) -> PathBuf {
        let parent = self.0.directory.get_or_init(|| {
            let id = system::random().unwrap_or_else(|error| panic!("{error}"));
            env::temp_dir().join(format!("thane-test-{:016x}", u64::from_be_bytes(id)))
        });
        // Names may contain any character, including path separators.
        let directory = parent.join(format!(
            "{:016x}",
            thane_wire::gossip::digest(name.as_bytes())
        ));
        if let Err(error) = fs::create_dir_all(&directory) {
            panic!("cannot create {}: {error}", directory.display());
        }
        directory
    }

    /// Prepares the machine with this name for a new run of its node.
    pub(crate) fn boot(&self, name: &str) -> Arc<Machine> {
        let mut sites = self.sites();
        let site = add(&mut sites, name);
        site.runs += 1;
        Arc::new(Machine::new(self.clone(), name, site))
    }

    #[track_caller]
    fn addr(&self, name: &str) -> SocketAddr {
        site(&self.sites(), name).addr
    }

    #[track_caller]
    fn program_on(&self, name: &str, port: u16) -> Outlet {
        Outlet {
            links: Arc::clone(&self.0.links),
            addr: SocketAddr::new(self.addr(name).ip(), port),
            is_crashed: Arc::default(),
        }
    }

    fn sites(&self) -> MutexGuard<'_, BTreeMap<String, Site>> {
        lock(&self.0.sites)
    }
}

fn add<'a>(sites: &'a mut BTreeMap<String, Site>, name: &str) -> &'a mut Site {
    let ip = Ipv4Addr::from_bits(FIRST_IP.to_bits() + sites.len() as u32);
    sites.entry(name.to_owned()).or_insert_with(|| Site {
        addr: (ip, PORT).into(),
        runs: 0,
        machine: Weak::new(),
        disk: Arc::default(),
    })
}

#[track_caller]
fn site<'a>(sites: &'a BTreeMap<String, Site>, name: &str) -> &'a Site {
    let Some(site) = sites.get(name) else {
        panic!(
            "no node named {name:?} has been started on this network; its nodes are {:?}",
            sites.keys()
        )
    };
    site
}

/// Derives up to 32 pseudorandom bytes. Unlike a shared generator, the result does not depend on
/// the order in which tasks run.
fn derive<const N: usize>(seed: u64, purpose: fmt::Arguments<'_>) -> [u8; N] {
    thane_wire::crypto::sha256(format!("{seed} {purpose}").as_bytes())
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.links.stop();
        if let Some(directory) = self.directory.get() {
            // The test may have deleted it already.
            _ = fs::remove_dir_all(directory);
        }
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network")
            .field("seed", &self.0.seed)
            .finish_non_exhaustive()
    }
}
