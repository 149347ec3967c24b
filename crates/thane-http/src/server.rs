//! The HTTP server, for any routes: connection limits, timeouts and TLS.
//!
//! [`serve`] accepts connections and passes each request to a [`Site`], which runs the `guard`,
//! calls the router and formats the response. hyper implements HTTP/1.1. The `connection` module
//! sits between hyper and the socket, and tolerates everything that Go's server does, because
//! Consul clients rely on that.

mod any_socket;
mod client_name;
mod connection;
pub(crate) mod declarations;
mod drain;
pub(crate) mod encoding;
mod exchange;
mod framing;
mod guard;
mod movable;
mod observer;
mod redirect;
mod refusals;
mod revocation;
mod site;
pub(crate) mod size;
mod socket;
mod stall_budget;
mod tls;
mod upgrade;
mod upload;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::{Duration, Instant};

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::IntoResponse as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use thane::access::Client;
use thane::notice_limit::NoticeLimit;
use thane::sync::lock;
use thane::task::boxed;
use tokio::task::JoinSet;

pub use self::any_socket::{AnyListener, AnySocket};
pub use self::client_name::{Direct, tcp_client_name, unix_client_name};
use self::connection::{Connection, Transport};
pub use self::declarations::{Declaration, DeclaredRoute};
pub use self::drain::{Drain, InFlight};
pub use self::exchange::{Attached, EVENT_STREAM, Silence};
use self::exchange::{Exchange, Phase};
use self::guard::Caller;
use self::movable::Movable;
pub use self::observer::{Observer, Responded};
pub use self::refusals::Refusal;
use self::refusals::RefusalLog;
pub use self::site::Site;
pub use self::socket::{Listener, Socket};
pub use self::tls::Tls;
use self::upgrade::Successor;
pub use self::upgrade::{Upgraded, upgrade};
use crate::consul::prepared;
use crate::{ApiError, ERROR_KIND};

/// The pause after an operating system error, such as too many open files.
const RETRY: Duration = Duration::from_millis(100);

/// Limits on the clients of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of concurrent connections. Each blocking query uses one.
    pub connections: usize,
    /// Maximum number of connections from one IP address. Clients on the same host share an
    /// address.
    pub connections_per_address: usize,
    /// Maximum size of a request line and its headers.
    pub header_bytes: usize,
    /// Maximum time to receive the headers, which is also the idle timeout. Go clients keep an idle
    /// connection for 90 s.
    pub header_time: Duration,
    /// Maximum duration of a TLS handshake.
    pub handshake_time: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 12_288,
            connections_per_address: 10_240,
            header_bytes: 32 << 10,
            header_time: Duration::from_secs(120),
            handshake_time: Duration::from_secs(10),
        }
    }
}

/// Serves requests until the future is dropped, which closes all connections.
pub async fn serve(listener: impl Into<Listener>, site: Site, limits: Limits, tls: Option<Tls>) {
    serve_all(vec![(listener.into(), tls)], site, limits).await;
}

/// Like [`serve`], but on several sockets, each with or without TLS. The limits apply to all of
/// them together.
pub async fn serve_all(listeners: Vec<(Listener, Option<Tls>)>, site: Site, limits: Limits) {
    let listeners = listeners
        .into_iter()
        .map(|(listener, tls)| (AnyListener::Real(listener), tls));
    serve_any(listeners.collect(), site, limits).await;
}

/// Like [`serve_all`], but also on a test network.
#[doc(hidden)]
pub async fn serve_any(listeners: Vec<(AnyListener, Option<Tls>)>, site: Site, limits: Limits) {
    let server = |tls| {
        Arc::new(Server {
            site: site.clone(),
            limits,
            tls,
            refusals: RefusalLog::default(),
        })
    };
    let mut listeners: Vec<_> = listeners
        .into_iter()
        .map(|(listener, tls)| (listener, server(tls)))
        .collect();
    let slots = Slots::default();
    let mut notices = NoticeLimit::default();
    let mut connections = JoinSet::new();
    loop {
        site.open_connections.send_replace(connections.len());
        let (accepted, server) = tokio::select! {
            // Finished connections must not count toward the limit.
            biased;
            Some(_ended) = connections.join_next() => continue,
            accepted = accept_any(&mut listeners) => accepted,
            // This comes last, because closing a listener resets the connections that it has not
            // accepted yet.
            () = site.drain.started(), if !listeners.is_empty() => {
                listeners.clear();
                continue;
            }
        };
        let (stream, client) = match accepted {
            Ok((stream, peer)) => (stream, peer.ip().to_canonical()),
            Err(error) => {
                if notices.is_due(Instant::now()) {
                    tracing::warn!(target: "thane::http", kind = "accept_failed", %error, "cannot accept HTTP connections at the moment: {error}");
                }
                tokio::time::sleep(RETRY).await;
                continue;
            }
        };
        if connections.len() >= limits.connections {
            server.turn_away(
                &stream,
                client,
                Refusal::Connections,
                "This agent has too many connections.",
            );
        } else if let Some(slot) = slots.take(client, limits.connections_per_address) {
            // Large tasks fragment glibc's heap. See "Memory" in the documentation of
            // `thane_order`.
            connections.spawn(boxed(server.connect(stream, slot)));
        } else {
            let text = "This address has too many connections to this agent.";
            server.turn_away(&stream, client, Refusal::ConnectionsPerAddress, text);
        }
    }
}

/// Waits for a connection on any of the listeners. They take turns, so that a busy one cannot
/// starve the others.
async fn accept_any(
    listeners: &mut [(AnyListener, Arc<Server>)],
) -> (io::Result<(AnySocket, SocketAddr)>, Arc<Server>) {
    poll_fn(|cx| {
        for _turn in 0..listeners.len() {
            listeners.rotate_left(1);
            let (listener, server) = &listeners[0];
            if let Poll::Ready(accepted) = listener.poll_accept(cx) {
                return Poll::Ready((accepted, Arc::clone(server)));
            }
        }
        Poll::Pending
    })
    .await
}

/// The state that all connections of one listener share.
struct Server {
    site: Site,
    limits: Limits,
    tls: Option<Tls>,
    refusals: RefusalLog,
}

impl Server {
    fn report(&self, refusal: Refusal, client: IpAddr) {
        self.refusals.write(refusal, client);
        if let Some(observer) = self.site.observer() {
            observer.refused(refusal);
        }
    }

    /// Rejects a connection without waiting for its request, so that it holds no file descriptor.
    fn turn_away(&self, stream: &AnySocket, client: IpAddr, refusal: Refusal, text: &str) {
        self.report(refusal, client);
        // A TLS client would not understand a plain response.
        if self.tls.is_none() {
            let response = format!(
                "HTTP/1.1 429 Too Many Requests\r\n\
                 Connection: close\r\n\
                 Content-Type: text/plain; charset=utf-8\r\n\
                 Content-Length: {}\r\n\
                 \r\n\
                 {text}\n",
                text.len() + 1
            );
            _ = stream.try_write(response.as_bytes());
        }
    }

    async fn connect(self: Arc<Self>, stream: AnySocket, slot: Slot) {
        let is_local = slot.address.is_loopback() || stream.local_ip() == Some(slot.address);
        let local_name = is_local.then(|| stream.client_name());
        let local_name = local_name.as_deref();
        match &self.tls {
            None => self.converse(stream, slot.address, local_name).await,
            Some(tls) => {
                let secured = async {
                    let handshake = tokio::time::timeout(
                        self.limits.handshake_time,
                        tls.acceptor().accept(stream),
                    );
                    if let Ok(Ok(stream)) = handshake.await {
                        self.converse(stream, slot.address, local_name).await;
                    }
                };
                // Boxed, so that thousands of plain connections do not reserve memory for TLS.
                Box::pin(secured).await;
            }
        }
    }

    /// Serves one connection. `local_name` is the name of the client's socket, if that is on this
    /// machine.
    async fn converse(&self, transport: impl Transport, client: IpAddr, local_name: Option<&str>) {
        let exchange = &Exchange::default();
        let caller = &Caller::new(Client::Address(client));
        let silence = Silence::default();
        let successor = &Mutex::new(None::<Successor>);
        let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
            if request.uri().path().starts_with(prepared::PATH) {
                request.extensions_mut().insert(prepared::ClientIp(client));
            }
            let is_stream = |accept: &HeaderValue| {
                accept
                    .to_str()
                    .is_ok_and(|text| text.contains("text/event-stream"))
            };
            if !request.method().is_safe()
                && request.headers().get(header::ACCEPT).is_some_and(is_stream)
            {
                match local_name {
                    None => _ = request.extensions_mut().insert(silence.clone()),
                    Some(seen) if client_name::is_proxied(request.headers(), seen) => {}
                    Some(_) => _ = request.extensions_mut().insert(Direct),
                }
            }
            exchange.begin(&request);
            let responded = self
                .site
                .observer()
                .map(|observer| observer.begin(request.method(), request.uri()));
            // A request that waits for a lock could delay a stop for minutes.
            let is_write = !request.method().is_safe() && exchange.phase() != Phase::WaitingToWrite;
            let serve = move |request| async move {
                match is_write.then(|| self.site.drain.admit()).transpose() {
                    Ok(None) => self.site.respond(request, caller).await,
                    Ok(Some(_in_flight)) => {
                        let responding = self.site.respond(request, caller);
                        self.site.drain.requests().run(responding).await
                    }
                    Err(stopping) => (
                        [(ERROR_KIND, stopping.kind().name())],
                        ApiError::from(stopping),
                    )
                        .into_response(),
                }
            };
            let uri = request.uri().clone();
            async move {
                let responding = std::pin::pin!(upload::respond(request, serve));
                let mut response =
                    thane::steps::measure(route_family(uri.path()), responding).await;
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    *lock(successor) = response.extensions_mut().remove();
                } else if self.site.drain.has_started() {
                    response
                        .headers_mut()
                        .insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                if response.status() == StatusCode::REQUEST_TIMEOUT {
                    self.report(Refusal::ReadTimeout, client);
                }
                if let Some(responded) = responded {
                    responded(response.status());
                }
                Ok::<_, Infallible>(exchange.respond(response))
            }
        });
        let mut connection = Connection::new(transport, exchange.clone(), silence.clone());
        let mut served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(self.limits.header_time)
            .max_buf_size(self.limits.header_bytes)
            // Some clients, such as nginx-upsync, only recognize Go's spelling.
            .title_case_headers(true)
            .serve_connection(TokioIo::new(&mut connection), service);
        let result = (&mut served).await;
        // Bytes that preceded the switch were parsed as HTTP, and may have been escaped.
        let can_switch = served.into_parts().read_buf.is_empty();
        let Err(error) = result else {
            let successor = lock(successor).take().filter(|_| can_switch);
            let protocol = successor.and_then(|next| {
                let transport = Movable::new(connection.into_transport());
                next.start(Box::new(transport))
            });
            if let Some(protocol) = protocol {
                protocol.await;
            }
            return;
        };
        if connection.has_timed_out() {
            self.report(Refusal::WriteTimeout, client);
        } else {
            // The client has disconnected, or sent something other than HTTP.
            tracing::debug!(target: "thane::http", kind = "connection_ended", %error, "an HTTP connection ended: {error}");
        }
    }
}

/// The start of a path, without the names and IDs in it.
fn route_family(path: &str) -> &str {
    let segments = 2 + usize::from(path.starts_with("/v1/thane/"));
    path.match_indices('/')
        .nth(segments)
        .map_or(path, |(end, _)| &path[..end])
}

/// The number of connections from each address.
#[derive(Debug, Clone, Default)]
struct Slots(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

impl Slots {
    fn take(&self, address: IpAddr, max: usize) -> Option<Slot> {
        let mut taken = lock(&self.0);
        let count = taken.entry(address).or_default();
        if *count >= max {
            return None;
        }
        *count += 1;
        Some(Slot {
            slots: self.clone(),
            address,
        })
    }
}

/// Counts a connection until it is dropped.
#[derive(Debug)]
struct Slot {
    slots: Slots,
    address: IpAddr,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = lock(&self.slots.0);
        if let Some(count) = taken.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                taken.remove(&self.address);
            }
        }
    }
}
