//! A simulated machine during one run of its node.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::{fmt, io};

use tokio::task::JoinHandle;

use super::disk::Disk;
use super::links::Links;
use super::sockets::{self, TcpListener, TcpStream, UdpSocket};
use super::stream::Outlet;
use super::{Network, Site, derive, thread};
use crate::sync::lock;
use crate::task::pause;

pub(crate) struct Machine {
    network: Network,
    name: String,
    pub(crate) addr: SocketAddr,
    /// The number of times that a node has been started on this machine.
    run: u64,
    disk: Arc<Disk>,
    draws: AtomicU64,
    is_crashed: Arc<AtomicBool>,
    /// Shuts down the node.
    stop: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// The tasks that take the place of disk threads.
    writers: Mutex<Vec<JoinHandle<()>>>,
}

impl Machine {
    pub(super) fn new(network: Network, name: &str, site: &Site) -> Self {
        let (draws, is_crashed, stop, writers) = Default::default();
        Self {
            network,
            name: name.to_owned(),
            addr: site.addr,
            run: site.runs,
            disk: Arc::clone(&site.disk),
            draws,
            is_crashed,
            stop,
            writers,
        }
    }

    /// Makes this run the one that [`Network::crash`] stops.
    pub(crate) fn started(self: &Arc<Self>, stop: impl Fn() + Send + Sync + 'static) {
        self.stop.get_or_init(|| Box::new(stop));
        if let Some(site) = self.network.sites().get_mut(&self.name) {
            site.machine = Arc::downgrade(self);
        }
    }

    pub(super) async fn crash(&self) {
        self.is_crashed.store(true, Ordering::Relaxed);
        pause::resume(self.addr.ip());
        if let Some(stop) = self.stop.get() {
            stop();
        }
        self.links().closed(self.addr).await;
        let writers = std::mem::take(&mut *lock(&self.writers));
        for writer in writers {
            writer.abort();
            _ = writer.await;
        }
    }

    pub(crate) fn unix_ms(&self) -> u64 {
        crate::system::unix_ms(self.network.now())
    }

    pub(crate) fn random<const N: usize>(&self) -> [u8; N] {
        let draw = self.draws.fetch_add(1, Ordering::Relaxed);
        derive(
            self.network.0.seed,
            format_args!("random {:?} {} {draw}", self.name, self.run),
        )
    }

    pub(crate) fn spawn_writer(&self, writer: impl Future<Output = ()> + Send + 'static) {
        let mut writers = lock(&self.writers);
        writers.retain(|writer| !writer.is_finished());
        let machine = self.addr.ip();
        writers.push(tokio::spawn(crate::task::boxed(async move {
            thread::assign_task(machine);
            writer.await;
        })));
    }

    pub(crate) fn disk(&self) -> Arc<Disk> {
        Arc::clone(&self.disk)
    }

    /// Records that the current task belongs to this machine.
    pub(crate) fn assign_task(&self) {
        thread::assign_task(self.addr.ip());
    }

    /// Resolves the name or the IP address of a node.
    pub(crate) fn resolve(&self, name: &str) -> Option<SocketAddr> {
        let sites = self.network.sites();
        let site = sites.get(name).or_else(|| {
            sites
                .values()
                .find(|site| name.parse() == Ok(site.addr.ip()))
        });
        site.map(|site| site.addr)
    }

    pub(crate) fn listen(&self) -> io::Result<(UdpSocket, TcpListener)> {
        sockets::open(self.outlet()).ok_or_else(|| {
            let problem = format!(
                "a node named {:?} is already running on this test network",
                self.name
            );
            io::Error::new(io::ErrorKind::AddrInUse, problem)
        })
    }

    pub(crate) async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        self.outlet().connect(to).await.map(TcpStream::Simulated)
    }

    fn outlet(&self) -> Outlet {
        Outlet {
            links: Arc::clone(self.links()),
            addr: self.addr,
            is_crashed: Arc::clone(&self.is_crashed),
        }
    }

    fn links(&self) -> &Arc<Links> {
        &self.network.0.links
    }
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine")
            .field("addr", &self.addr)
            .field("run", &self.run)
            .finish_non_exhaustive()
    }
}
