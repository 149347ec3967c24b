//! The machine that a node runs on: its wall clock, randomness, threads and sockets.

#![cfg_attr(
    not(feature = "testing"),
    allow(clippy::unused_self, reason = "only the real machine exists")
)]

use std::io;
use std::net::SocketAddr;
use std::thread;
use std::time::SystemTime;

use thane_core::Error;
use tokio::sync::mpsc;
use tokio::task::JoinError;

use crate::error::StartError;
use crate::sockets::{self, Sockets, TcpStream};
use crate::{blocking, system};

/// The real machine by default, or a machine on a test network. Without the `testing` feature, this
/// type has no size.
#[derive(Debug, Clone, Default)]
pub struct Host {
    #[cfg(feature = "testing")]
    pub(crate) machine: Option<std::sync::Arc<crate::testing::Machine>>,
}

impl Host {
    /// Whether the machine is on a test network, where waiting in real time would stall every node.
    pub fn is_simulated(&self) -> bool {
        cfg_select! {
            feature = "testing" => self.machine.is_some(),
            _ => false,
        }
    }

    /// The wall clock, in milliseconds since 1970.
    pub fn unix_ms(&self) -> u64 {
        #[cfg(feature = "testing")]
        if let Some(machine) = &self.machine {
            return machine.unix_ms();
        }
        system::unix_ms(SystemTime::now())
    }

    /// Returns up to 32 random bytes. The real machine never takes them from a generator in this
    /// process, because a clone of its memory would produce the same bytes.
    ///
    /// # Errors
    /// If the operating system provides none.
    pub fn random<const N: usize>(&self) -> Result<[u8; N], Error> {
        #[cfg(feature = "testing")]
        if let Some(machine) = &self.machine {
            return Ok(machine.random());
        }
        system::random()
    }

    /// Runs slow or blocking work away from the runtime's threads, which also run gossip.
    pub async fn offload<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        if self.is_simulated() || blocking::is_simulated() {
            return work();
        }
        match tokio::task::spawn_blocking(work)
            .await
            .map_err(JoinError::try_into_panic)
        {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and is about to drop the caller.
            Err(Err(_cancelled)) => std::future::pending().await,
        }
    }

    /// Starts a thread that passes the items of a queue to `write`, in batches of up to
    /// `batch_max`. When the queue closes, the thread drops `write` and then `open`, which tells
    /// its owner that the files are closed.
    ///
    /// On a test network, `write` takes no time. Instead, a task awaits `begin` and then the
    /// simulated disk before each call.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn spawn_writer<T: Send + 'static, F: Future<Output = ()> + Send>(
        &self,
        name: &str,
        batch_max: usize,
        #[cfg_attr(
            not(feature = "testing"),
            expect(unused_variables, reason = "disks are real")
        )]
        begin: impl Fn(&[T]) -> F + Send + 'static,
        mut write: impl FnMut(&mut Vec<T>) + Send + 'static,
        open: impl Send + 'static,
    ) -> io::Result<mpsc::UnboundedSender<T>> {
        let (sender, mut queue) = mpsc::unbounded_channel();
        let mut batch = Vec::new();
        #[cfg(feature = "testing")]
        if let Some(machine) = &self.machine {
            let disk = machine.disk();
            machine.spawn_writer(async move {
                while queue.recv_many(&mut batch, batch_max).await > 0 {
                    let beginning = begin(&batch);
                    beginning.await;
                    disk.commit().await;
                    write(&mut batch);
                    batch.clear();
                }
                drop((write, open));
            });
            return Ok(sender);
        }
        thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                while queue.blocking_recv_many(&mut batch, batch_max) > 0 {
                    write(&mut batch);
                    batch.clear();
                }
                drop((write, open));
            })?;
        Ok(sender)
    }

    /// Lets a test network label the log lines of the current task.
    pub fn assign_task(&self) {
        #[cfg(feature = "testing")]
        if let Some(machine) = &self.machine {
            machine.assign_task();
        }
    }

    pub(crate) fn listen(&self, addr: SocketAddr) -> Result<Sockets, StartError> {
        #[cfg(feature = "testing")]
        if let Some(machine) = &self.machine {
            let (udp, tcp) = machine.listen().map_err(|error| StartError::Listen {
                addr,
                protocol: "TCP",
                error,
            })?;
            return Ok(Sockets { udp, tcp, addr });
        }
        sockets::listen(addr)
    }

    pub(crate) async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        #[cfg(feature = "testing")]
        if let Some(machine) = &self.machine {
            return machine.connect(to).await;
        }
        let socket = TcpStream::connect(to).await?;
        sockets::keep_alive(&socket, crate::keepalive::DIALER_IDLE);
        Ok(socket)
    }
}
