//! The UDP and TCP server.
//!
//! Every resource that untrusted clients can consume is bounded: the number of connections and
//! their idle time, the size of a query, and the number of queries waiting for recursors. Queries
//! that the catalog can resolve get an immediate response.

mod counts;
mod datacenters;
mod packets;
mod prepared;
mod responder;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane::Node;
use thane::access::{self, Authorizer, Client, Interface};
use thane::services::Catalog;
use thane::services::prepared::Origin;
use thane::task::boxed;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub use self::counts::{RequestCount, RequestCounts};
pub use self::datacenters::{answer_cells, answer_cells_in, answer_cells_with};
use self::packets::{PacketSocket, Route};
use self::responder::{Next, Responder, Unfinished};
use crate::query::Transport;
use crate::recursors::{FORWARDED_PACKETS_MAX, read_message, write_message};
use crate::zone::{Settings, SettingsError, Zone};

/// Maximum size of a query. A typical query has about 50 bytes, or 300 with the longest name.
const QUESTION_BYTES_MAX: usize = 4096;
/// Maximum number of concurrent connections. Additional clients wait until a connection closes.
const CONNECTIONS_MAX: usize = 256;
/// Maximum time that a connection may be idle, or spend transferring one query or response.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of UDP queries for our own names that wait, for example for another cell.
/// Additional queries are dropped, and clients retry. Queries for other domains have separate places.
const WAITING_MAX: usize = 512;
/// Once this many queries are waiting, new queries no longer wait for the catalog to load. This
/// reserves capacity for the names that do not need it.
const WAITING_FOR_CATALOG_MAX: usize = WAITING_MAX / 2;
/// Delay after a socket error, so that a persistent error does not cause a busy loop.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of attempts to find a port that is free for both UDP and TCP.
const PORTS_MAX: usize = 16;

/// Why the server cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The settings are invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// A recursor is this server itself, so forwarded queries would loop.
    #[error("the recursor {0} is this server itself; use your network's DNS server")]
    OwnRecursor(SocketAddr),
    /// The address is in use, or does not belong to this machine.
    #[error("cannot serve DNS on {addr}: {error}; choose another address or port")]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The reason.
        error: io::Error,
    },
}

/// A DNS server. Dropping it stops the server.
#[derive(Debug)]
pub struct Server {
    addr: SocketAddr,
    responder: Arc<Responder>,
    recursors: Vec<SocketAddr>,
    tasks: JoinSet<()>,
}

impl Server {
    /// Starts serving on this address over UDP and TCP. Port 0 selects a free port. Requires a
    /// tokio runtime.
    ///
    /// # Errors
    /// If the settings are invalid, or the address cannot be bound.
    pub async fn start(
        addr: SocketAddr,
        settings: Settings,
        catalog: Catalog,
    ) -> Result<Self, StartError> {
        Self::start_with(
            addr,
            Zone::new(settings)?,
            catalog,
            None,
            Authorizer::default(),
        )
        .await
    }

    /// Like [`Server::start`], but uses a node's catalog. It executes prepared queries, and
    /// forwards queries for other datacenters to the cells with those names.
    ///
    /// # Errors
    /// If the settings are invalid, or the address cannot be bound.
    pub async fn start_on(
        addr: SocketAddr,
        settings: Settings,
        node: &Node,
    ) -> Result<Self, StartError> {
        Self::start_authorized(addr, settings, node, Authorizer::default()).await
    }

    /// Like [`Server::start_on`], but serves only the services and nodes that the DNS policy of
    /// `authorizer` may read.
    ///
    /// # Errors
    /// If the settings are invalid, or the address cannot be bound.
    pub async fn start_authorized(
        addr: SocketAddr,
        settings: Settings,
        node: &Node,
        authorizer: Authorizer,
    ) -> Result<Self, StartError> {
        Self::start_in(addr, Zone::new(settings)?, node, authorizer).await
    }

    /// Like [`Server::start_authorized`], for a zone that may have [limits](Zone::with_limits).
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub async fn start_in(
        addr: SocketAddr,
        zone: Zone,
        node: &Node,
        authorizer: Authorizer,
    ) -> Result<Self, StartError> {
        Self::start_with(
            addr,
            zone,
            node.services().catalog().clone(),
            Some(node),
            authorizer,
        )
        .await
    }

    async fn start_with(
        addr: SocketAddr,
        zone: Zone,
        catalog: Catalog,
        node: Option<&Node>,
        authorizer: Authorizer,
    ) -> Result<Self, StartError> {
        let recursors = zone.settings.recursors.clone();
        let responder = Arc::new(
            Responder::new(catalog, zone, node.map(Node::cells), authorizer)
                .with_prepared_queries(node),
        );
        let mut server = Self {
            addr,
            responder,
            recursors,
            tasks: JoinSet::new(),
        };
        server.addr = server.listen_on(addr).await?;
        Ok(server)
    }

    /// Also serves on this address, and returns it with the port that was bound. All addresses
    /// share one set of counters.
    ///
    /// # Errors
    /// If the address cannot be bound, or is one of the recursors.
    pub async fn listen_on(&mut self, addr: SocketAddr) -> Result<SocketAddr, StartError> {
        let (packets, streams, addr) = listen(addr)
            .await
            .map_err(|error| StartError::Listen { addr, error })?;
        if self.recursors.contains(&addr) {
            return Err(StartError::OwnRecursor(addr));
        }
        self.tasks.spawn(boxed(serve_packets(
            Arc::new(packets),
            Arc::clone(&self.responder),
        )));
        self.tasks
            .spawn(boxed(serve_streams(streams, Arc::clone(&self.responder))));
        Ok(addr)
    }

    /// Returns the first address that the server listens on.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns a handle to this server's request counters.
    pub fn request_counts(&self) -> RequestCounts {
        self.responder.counts.clone()
    }

    /// Stops the server, and waits until its port is released.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
    }
}

async fn listen(addr: SocketAddr) -> io::Result<(PacketSocket, TcpListener, SocketAddr)> {
    let mut tries = 0;
    loop {
        let streams = TcpListener::bind(addr).await?;
        let bound = streams.local_addr()?;
        tries += 1;
        match PacketSocket::bind(bound).await {
            Ok(packets) => return Ok((packets, streams, bound)),
            // A port that is free for TCP may be taken for UDP.
            Err(_taken) if addr.port() == 0 && tries < PORTS_MAX => {}
            Err(error) => return Err(error),
        }
    }
}

fn origin(client: SocketAddr) -> access::Origin {
    access::Origin {
        interface: Interface::Dns,
        client: Client::Address(client.ip()),
    }
}

async fn serve_packets(socket: Arc<PacketSocket>, responder: Arc<Responder>) {
    let mut buffer = vec![0; QUESTION_BYTES_MAX];
    let mut waiting = JoinSet::new();
    let mut forwarded = JoinSet::new();
    loop {
        let received = tokio::select! {
            received = socket.receive(&mut buffer) => received,
            Some(_ended) = waiting.join_next() => continue,
            Some(_ended) = forwarded.join_next() => continue,
        };
        let (length, route) = match received {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(target: "agent.dns", "cannot read a query: {error}");
                sleep(FAILURE_PAUSE).await;
                continue;
            }
        };
        match responder.begin(&buffer[..length], Transport::Udp, &origin(route.client)) {
            Next::Nothing => responder.counts.dropped(Transport::Udp),
            Next::Answer(answer) => send(&socket, &answer, route, &responder.counts).await,
            Next::Ask(unfinished) => match *unfinished {
                Unfinished::Loading { query, .. } if waiting.len() >= WAITING_FOR_CATALOG_MAX => {
                    send(
                        &socket,
                        &responder.failure(&query),
                        route,
                        &responder.counts,
                    )
                    .await;
                }
                unfinished => {
                    let (tasks, places) = match unfinished {
                        Unfinished::Whole { .. } => (&mut forwarded, FORWARDED_PACKETS_MAX),
                        _ => (&mut waiting, WAITING_MAX),
                    };
                    if tasks.len() >= places {
                        responder.counts.dropped(Transport::Udp);
                        continue;
                    }
                    let socket = Arc::clone(&socket);
                    let responder = Arc::clone(&responder);
                    tasks.spawn(boxed(async move {
                        let answer = responder
                            .finish(unfinished, Origin::Client(route.client.ip()))
                            .await;
                        send(&socket, &answer, route, &responder.counts).await;
                    }));
                }
            },
        }
    }
}

async fn send(socket: &PacketSocket, answer: &[u8], route: Route, counts: &RequestCounts) {
    counts.answered(Transport::Udp, answer);
    if let Err(error) = socket.send(answer, route).await {
        tracing::debug!(target: "agent.dns", "cannot respond to {}: {error}", route.client);
    }
}

async fn serve_streams(listener: TcpListener, responder: Arc<Responder>) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        // The semaphore is never closed.
        let Ok(permit) = Arc::clone(&room).acquire_owned().await else {
            return;
        };
        while connections.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, from)) => {
                let responder = Arc::clone(&responder);
                connections.spawn(boxed(async move {
                    let _permit = permit;
                    if let Err(error) = serve_stream(stream, &origin(from), &responder).await {
                        tracing::debug!(target: "agent.dns", "closed the connection from {from}: {error}");
                    }
                }));
            }
            Err(error) => {
                tracing::debug!(target: "agent.dns", "cannot accept a connection: {error}");
                sleep(FAILURE_PAUSE).await;
            }
        }
    }
}

/// Serves queries one at a time, until the client closes the connection or goes idle.
async fn serve_stream(
    mut stream: TcpStream,
    origin: &access::Origin,
    responder: &Responder,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    loop {
        let question = match timeout(IDLE_MAX, read_message(&mut stream, QUESTION_BYTES_MAX)).await
        {
            Ok(Err(error)) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            Ok(Ok(question)) => question,
            Ok(Err(_)) | Err(_) => return Ok(()),
        };
        let answer = match responder.begin(&question, Transport::Tcp, origin) {
            // The client is not speaking DNS, so close the connection.
            Next::Nothing => {
                responder.counts.dropped(Transport::Tcp);
                return Ok(());
            }
            Next::Answer(answer) => answer,
            Next::Ask(unfinished) => {
                responder
                    .finish(*unfinished, Origin::Client(stream.peer_addr()?.ip()))
                    .await
            }
        };
        responder.counts.answered(Transport::Tcp, &answer);
        timeout(IDLE_MAX, write_message(&mut stream, &answer)).await??;
    }
}
