//! The HTTP server, for any routes: connection limits, timeouts and TLS.
//!
//! [`serve`] accepts connections and passes each request to a [`Site`], which runs the `guard`, calls the router and formats the response.

pub(crate) mod compression;
mod guard;
mod observer;
mod rest;
mod site;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

pub use self::observer::{Observer, Responded};
pub use self::site::Site;

/// The pause after an error of the operating system, such as too many open files.
const RETRY: Duration = Duration::from_millis(100);
/// What a client is told that has too many connections.
const TOO_MANY: &[u8] =
    b"HTTP/1.1 429 Too Many Requests\r\nConnection: close\r\nContent-Type: text/plain; charset=utf-8\r\n\
    Content-Length: 53\r\n\r\nThis address has too many connections to this agent.\n";

/// What clients may use of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Connections at the same time. Blocked queries have one each.
    pub connections: usize,
    /// Those of one address. Clients on the same machine share one.
    pub connections_per_address: usize,
    /// Bytes of the first line and the headers of a request.
    pub header_bytes: usize,
    /// The time that a client has to send them, and also that a connection may be idle: Go's clients keep one for 90 s.
    pub header_time: Duration,
    /// The time that a TLS handshake may take.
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

/// A certificate and its key.
#[derive(Clone)]
pub struct Tls(TlsAcceptor);

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

impl Tls {
    /// Reads the certificate with those that have signed it, and its key, from PEM files.
    ///
    /// # Errors
    /// With a sentence that names the file.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, String> {
        let cannot =
            |path: &Path, why: &dyn std::fmt::Display| format!("cannot use {}: {why}", path.display());
        let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
        let chain: Vec<_> = chain.map_err(|error| cannot(certificate, &error))?;
        if chain.is_empty() {
            return Err(cannot(certificate, &"it has no certificate"));
        }
        let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| cannot(key, &error))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|config| config.with_no_client_auth().with_single_cert(chain, secret));
        let mut config = config.map_err(|error| cannot(certificate, &error))?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self(TlsAcceptor::from(Arc::new(config))))
    }
}

/// Answers requests until the future is dropped. Its connections end with it.
pub async fn serve(listener: TcpListener, site: Site, limits: Limits, tls: Option<Tls>) {
    let slots = Slots::default();
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if connections.len() < limits.connections => accepted,
            Some(_ended) = connections.join_next() => continue,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(target: "thane::http", kind = "accept_failed", %error, "cannot accept HTTP connections at the moment: {error}");
                tokio::time::sleep(RETRY).await;
                continue;
            }
        };
        match slots.take(peer.ip().to_canonical(), limits.connections_per_address) {
            Some(slot) => {
                let connection = connect(stream, site.clone(), limits, tls.clone());
                connections.spawn(async move {
                    connection.await;
                    drop(slot);
                });
            }
            // Whoever does not speak TLS yet would not understand it.
            None if tls.is_none() => _ = stream.try_write(TOO_MANY),
            None => {}
        }
    }
}

async fn connect(stream: TcpStream, site: Site, limits: Limits, tls: Option<Tls>) {
    let Ok(local) = stream.local_addr() else { return };
    // Answers are written whole, and a client waits for the last packet.
    _ = stream.set_nodelay(true);
    match tls {
        None => converse(stream, site, local, limits).await,
        // Connections without TLS must not have room for it: thousands may wait.
        Some(Tls(acceptor)) => {
            let secured = async move {
                let handshake = tokio::time::timeout(limits.handshake_time, acceptor.accept(stream));
                if let Ok(Ok(stream)) = handshake.await {
                    converse(stream, site, local, limits).await;
                }
            };
            Box::pin(secured).await;
        }
    }
}

async fn converse(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    site: Site,
    local: SocketAddr,
    limits: Limits,
) {
    let service = service_fn(|request: hyper::Request<hyper::body::Incoming>| {
        let site = site.clone();
        let responded = site.observer().map(|observer| observer.begin(request.method(), request.uri()));
        async move {
            let response = rest::answer(request, |request| site.answer(request, local)).await;
            if let Some(responded) = responded {
                responded(response.status());
            }
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.header_time)
        .max_buf_size(limits.header_bytes)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        // Clients go away, or send what is no HTTP. Neither concerns the agent.
        tracing::debug!(target: "thane::http", kind = "connection_ended", %error, "an HTTP connection ended: {error}");
    }
}

/// The connections of each address.
#[derive(Debug, Clone, Default)]
struct Slots(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

impl Slots {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, address: IpAddr, max: usize) -> Option<Slot> {
        let mut taken = self.lock();
        let count = taken.entry(address).or_default();
        if *count >= max {
            return None;
        }
        *count += 1;
        Some(Slot { slots: self.clone(), address })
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
        let mut taken = self.slots.lock();
        if let Some(count) = taken.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                taken.remove(&self.address);
            }
        }
    }
}
