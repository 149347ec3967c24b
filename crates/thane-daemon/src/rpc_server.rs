//! The agent's RPC server, which translates between Serf's RPC and the [API
//! layer](crate::operations). (Serf: `ipc.go`.)
//!
//! Each client has a task that handles its requests sequentially, and an [`outbox::Outbox`] that a
//! second future drains to the socket. Messages are added to the outbox without blocking, so a
//! client cannot delay the agent or other clients.
//!
//! Everything that a client can grow is bounded: the number of clients, the size of an incomplete
//! request, the streams per client, its unread responses and records, and the time that it may go
//! without reading.

mod backup;
mod cells;
mod client;
mod commands;
mod dispatch;
mod halves;
mod monitor;
mod outbox;
mod pipeline;
mod queries;
mod seats;
mod streams;
mod writer;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use thane::task::boxed;
use thane_http::{AnyListener, AnySocket};
use thane_term::{hostport, unix_socket};
use tokio::task::JoinSet;
use tracing::{error, info, warn};

use self::seats::{SHORT_STAY_MAX, Seat, Seats};
use crate::connection_limiter::Activity;
use crate::drop_counters::NoticeLimit;
use crate::machine::Machine;
use crate::operations::Backend;
use crate::unix_listener::{self, SocketFile};

/// The delay after `accept` fails, for example because file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// State that all connections share.
#[derive(Debug)]
struct Shared {
    backend: Arc<Backend>,
}

/// A listening server.
#[derive(Debug)]
pub(crate) struct RpcServer {
    listener: AnyListener,
    _socket_file: Option<SocketFile>,
}

impl RpcServer {
    /// Listens on `address`, `HOST:PORT` or `unix:///PATH`; an empty host means all addresses.
    ///
    /// # Errors
    /// Go's message, which scripts match
    /// (`listen tcp 127.0.0.1:7373: bind: address already in use`), and a suggested fix.
    pub(crate) async fn bind(machine: &Machine, address: &str) -> anyhow::Result<Self> {
        if let Some(path) = unix_socket::path(address) {
            let (listener, file) = unix_listener::listen(path)?;
            return Ok(Self {
                listener: AnyListener::Real(listener),
                _socket_file: Some(file),
            });
        }
        let parts = hostport::split_with_port(address);
        let (host, port) =
            parts.map_err(|problem| anyhow!("listen tcp: {problem}; use -rpc-addr=HOST:PORT"))?;
        match machine.listen(host, port).await {
            Ok(listener) => Ok(Self {
                listener,
                _socket_file: None,
            }),
            Err(error) => Err(anyhow!(
                "listen tcp {address}: {}",
                bind_failure(host, &error)
            )),
        }
    }

    /// Returns the address that the server listens on, or `None` for a Unix socket.
    pub(crate) fn local_addr(&self) -> Option<SocketAddr> {
        self.listener.tcp_addr()
    }

    /// Serves clients until dropped, which closes all connections. This host has [reserves](seats)
    /// beyond `clients_max`.
    pub(crate) async fn run(self, backend: Arc<Backend>, clients_max: usize) {
        let shared = Arc::new(Shared {
            backend: Arc::clone(&backend),
        });
        let _for_cells = cells::serve(&backend);
        let mut clients = JoinSet::new();
        let mut seats = Seats::new(clients_max);
        let mut notices = NoticeLimit::default();
        let mut maintenance = pin!(backend.maintain());
        loop {
            let accepted = tokio::select! {
                biased;
                never = &mut maintenance => match never {},
                Some(_ended) = clients.join_next() => continue,
                accepted = self.listener.accept() => accepted,
                () = backend.drain().started() => break,
            };
            match accepted {
                Ok((stream, peer)) => {
                    // A client on this host that dials another of its addresses comes from that one.
                    let ip = peer.ip().to_canonical();
                    let is_local = ip.is_loopback() || stream.local_ip() == Some(ip);
                    let Some((slots, seat)) = seats.find(is_local) else {
                        crate::drop_counters::RPC_CLIENTS.count();
                        if notices.is_due(Instant::now()) {
                            warn!(target: "agent.ipc", "Refused client {peer}: reached the limit of {clients_max} clients");
                        }
                        continue;
                    };
                    info!(target: "agent.ipc", "Accepted client: {peer}");
                    if let Some(metrics) = backend.metrics() {
                        metrics.ipc_accepted();
                    }
                    let activity = Activity::default();
                    let serving = serve(stream, peer, Arc::clone(&shared), activity.clone(), seat);
                    // Large tasks fragment glibc's heap. See "Memory" in the documentation of
                    // `thane_order`.
                    slots.take(clients.spawn(boxed(serving)), activity);
                }
                Err(reason) => {
                    if notices.is_due(Instant::now()) {
                        error!(target: "agent.ipc", "Failed to accept client: {reason}");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        // New clients are refused from now on, and connected clients are served until the node has
        // stopped.
        drop(self);
        match maintenance.await {}
    }
}

async fn serve(
    stream: AnySocket,
    peer: SocketAddr,
    shared: Arc<Shared>,
    activity: Activity,
    seat: Seat,
) {
    let serving = client::serve(stream, peer, shared, &activity, seat);
    tokio::select! {
        () = serving => {}
        () = tokio::time::sleep(SHORT_STAY_MAX), if seat == Seat::Short => {}
    }
}

/// Explains why a socket could not be bound, using Go's message and a suggested fix.
fn bind_failure(host: &str, error: &io::Error) -> String {
    let remedy = match error.kind() {
        io::ErrorKind::AddrInUse => {
            "is another agent running? choose another address with -rpc-addr".to_owned()
        }
        io::ErrorKind::AddrNotAvailable => {
            format!(
                "'{host}' is not an address of this machine; choose a local address with -rpc-addr"
            )
        }
        io::ErrorKind::PermissionDenied => "choose port 1024 or higher with -rpc-addr".to_owned(),
        _ => {
            let failure = hostport::lookup_failure(host, error);
            return format!("{failure}; choose a local address with -rpc-addr");
        }
    };
    format!("bind: {}; {remedy}", hostport::error_text(error))
}

#[cfg(test)]
mod tests {
    use thane_wire::rpc::{Request, ResponseHeader, ValueDecoder};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;
    use crate::operations::testing::backend;

    /// Sends each request in turn, and checks the errors in its responses.
    async fn check(key: &str, conversation: &[(Request, &[&str])]) {
        let server = RpcServer::bind(&Machine::default(), "127.0.0.1:0")
            .await
            .unwrap();
        let mut client = TcpStream::connect(server.local_addr().unwrap())
            .await
            .unwrap();
        let backend = backend(thane::Node::builder()).await;
        backend
            .authorizer()
            .reconfigure(thane::access::AuthorizerSettings::with_root_token(Some(
                key,
            )));
        let serving = tokio::spawn(server.run(backend, 1));
        let mut values = ValueDecoder::new();
        for (seq, (request, errors)) in (1..).zip(conversation) {
            let mut bytes = Vec::new();
            request.encode(seq, &mut bytes);
            client.write_all(&bytes).await.unwrap();
            for error in *errors {
                let header = loop {
                    if let Some(value) = values.next_value().unwrap() {
                        break ResponseHeader::decode(value).unwrap();
                    }
                    let mut chunk = Vec::new();
                    let count = client.read_buf(&mut chunk).await.unwrap();
                    assert_ne!(
                        count, 0,
                        "the connection closed before the response to {request:?}"
                    );
                    values.push(&chunk);
                };
                assert_eq!(
                    (header.seq, header.error.as_str()),
                    (seq, *error),
                    "{request:?}"
                );
            }
        }
        serving.abort();
    }

    #[tokio::test]
    async fn without_the_key_each_command_is_refused_once_and_the_connection_stays_open() {
        let auth = |key: &str| Request::Auth {
            key: key.to_owned(),
        };
        let event = || Request::Event {
            name: "deploy".to_owned(),
            payload: None,
            coalesce: false,
        };
        let required = &["Authentication required"][..];
        let invalid = &["Invalid authentication token"][..];
        check(
            "sesame",
            &[
                (Request::Handshake { version: 1 }, &[""]),
                (Request::Members, required),
                // The body is consumed with the header. Serf rejects the body as a second request.
                (event(), required),
                (
                    Request::Unknown {
                        command: "bogus".to_owned(),
                    },
                    required,
                ),
                (auth(""), invalid),
                (auth("simsalabim"), invalid),
                (event(), required),
                (auth("sesame"), &[""]),
                (event(), &[""]),
                (auth("wrong"), invalid),
                (event(), &[""]),
            ],
        )
        .await;
    }

    #[tokio::test]
    async fn a_server_without_a_key_accepts_only_the_empty_key() {
        let auth = |key: &str| Request::Auth {
            key: key.to_owned(),
        };
        check(
            "",
            &[
                (Request::Handshake { version: 1 }, &[""]),
                (auth(""), &[""]),
                (auth("sesame"), &["Invalid authentication token"]),
                (Request::Stop { stop: 0 }, &[""]),
            ],
        )
        .await;
    }

    #[tokio::test]
    async fn addresses_that_cannot_be_listened_on_are_named() {
        let taken = RpcServer::bind(&Machine::default(), "127.0.0.1:0")
            .await
            .unwrap();
        let address = taken.local_addr().unwrap();
        for (text, message) in [
            (
                address.to_string(),
                format!(
                    "listen tcp {address}: bind: address already in use; is another agent running? \
                 choose another address with -rpc-addr"
                ),
            ),
            (
                "127.0.0.1".to_owned(),
                "listen tcp: address 127.0.0.1: missing port in address; use -rpc-addr=HOST:PORT"
                    .to_owned(),
            ),
            (
                "127.0.0.1:99999".to_owned(),
                "listen tcp: address 99999: invalid port; use -rpc-addr=HOST:PORT".to_owned(),
            ),
            (
                "::1:7373".to_owned(),
                "listen tcp: address ::1:7373: too many colons in address; use \
                 -rpc-addr=HOST:PORT"
                    .to_owned(),
            ),
            (
                "192.0.2.1:7373".to_owned(),
                "listen tcp 192.0.2.1:7373: bind: cannot assign requested address; '192.0.2.1' is \
                 not an address of this machine; choose a local address with -rpc-addr"
                    .to_owned(),
            ),
        ] {
            assert_eq!(
                RpcServer::bind(&Machine::default(), &text)
                    .await
                    .unwrap_err()
                    .to_string(),
                message
            );
        }
    }
}
