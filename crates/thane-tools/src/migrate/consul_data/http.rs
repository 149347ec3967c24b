//! A blocking HTTP client that reads from Consul over one connection.

use std::time::{Duration, Instant};
use std::{io, thread};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::RETRY_AFTER;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use thane::Backoff;
use thane_term::hostport::error_text;
use thane_term::output::Failure;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::endpoint::{Endpoint, Place};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time without data. Consul encodes all keys before it sends the first byte.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// Maximum size of a response. It exceeds the base64 form of a full store.
const RESPONSE_BYTES_MAX: usize = 2_000_000_000;
/// The first pause after Consul has rejected a request because of a rate limit. It doubles up to
/// [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Maximum time for which one request is repeated because of a rate limit.
const RATE_LIMITED_MAX: Duration = Duration::from_secs(30);

type Sender = SendRequest<Empty<Bytes>>;

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: StatusCode,
    /// The value of `X-Consul-Index`, or 0.
    pub(super) index: u64,
    /// Whether Consul reports that it removed results that the token may not read. Releases before
    /// 1.11 never do.
    pub(super) is_filtered: bool,
    retry_after: Option<Duration>,
    pub(super) body: Vec<u8>,
}

impl Response {
    /// Whether the body contains one of Consul's error messages.
    pub(super) fn says(&self, message: &str) -> bool {
        !self.status.is_success() && String::from_utf8_lossy(&self.body).contains(message)
    }

    /// An agent's limit gives 429. A server's limit can also give 503, or 500 through a client that
    /// does not know it.
    pub(super) fn is_rate_limited(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS || self.says("rate limit exceeded")
    }
}

pub(super) struct Http {
    pub(super) endpoint: Endpoint,
    connection: Option<Sender>,
    runtime: Runtime,
}

impl Http {
    pub(super) fn new(endpoint: Endpoint) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime
            .map_err(|error| Failure::new(format!("Cannot start an HTTP client: {error}")))?;
        Ok(Self {
            endpoint,
            connection: None,
            runtime,
        })
    }

    /// Sends a `GET` request for a path below `/v1/`, and repeats it for a while if Consul is
    /// limiting the rate.
    pub(super) fn get(&mut self, path: &str) -> Result<Response, Failure> {
        let start = Instant::now();
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let response = self.get_once(path)?;
            let pause = response
                .retry_after
                .unwrap_or_default()
                .max(backoff.advance());
            if !response.is_rate_limited()
                || start.elapsed().saturating_add(pause) > RATE_LIMITED_MAX
            {
                return Ok(response);
            }
            thread::sleep(pause);
        }
    }

    fn get_once(&mut self, path: &str) -> Result<Response, Failure> {
        let endpoint = &self.endpoint;
        let connection = &mut self.connection;
        let response = self.runtime.block_on(async {
            // The server may have closed the connection while it was idle.
            if let Some(sender) = connection
                && let Ok(response) = exchange(endpoint, sender, path).await
            {
                return Ok(response);
            }
            let sender = within(CONNECT_TIMEOUT, connect(endpoint)).await??;
            exchange(endpoint, connection.insert(sender), path).await
        });
        response.map_err(|error| {
            let hint = if endpoint.tls.is_some() {
                "Check -from, and the TLS flags: -ca-file, -tls-server-name, -client-cert and \
                 -client-key."
            } else {
                "Check that -from is the HTTP address of a running Consul agent. If it uses TLS, \
                 start the address with https://."
            };
            Failure::with_hint(
                format!(
                    "Cannot read from Consul at {}: {}",
                    endpoint.shown,
                    error_text(&error)
                ),
                hint,
            )
        })
    }
}

/// Escapes a name for use as one segment of a path.
pub(super) fn escaped(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(name, RESERVED).to_string()
}

async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> io::Result<T> {
    timeout(limit, work)
        .await
        .map_err(|_elapsed| io::Error::other(format!("no response within {} s", limit.as_secs())))
}

/// Hyper's own messages name only the stage that failed.
fn with_cause(error: hyper::Error) -> io::Error {
    match std::error::Error::source(&error) {
        Some(cause) => io::Error::other(format!("{error}: {cause}")),
        None => io::Error::other(error),
    }
}

async fn connect(endpoint: &Endpoint) -> io::Result<Sender> {
    let stream = match &endpoint.place {
        Place::Tcp(host, port) => TcpStream::connect((host.as_str(), *port)).await?,
        #[cfg(unix)]
        Place::Unix(path) => return handshake(tokio::net::UnixStream::connect(path).await?).await,
        #[cfg(not(unix))]
        Place::Unix(_) => return Err(io::ErrorKind::Unsupported.into()),
    };
    stream.set_nodelay(true)?;
    thane::keepalive::enable(&stream, thane::keepalive::CLIENT_IDLE);
    match endpoint.tls.clone() {
        Some((config, name)) => {
            handshake(TlsConnector::from(config).connect(name, stream).await?).await
        }
        None => handshake(stream).await,
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> io::Result<Sender> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(with_cause)?;
    // The next request reports a broken connection.
    tokio::spawn(async move { drop(connection.await) });
    Ok(sender)
}

async fn exchange(endpoint: &Endpoint, sender: &mut Sender, path: &str) -> io::Result<Response> {
    let mut request = Request::get(format!("{}/v1/{path}", endpoint.prefix))
        .body(Empty::new())
        .map_err(io::Error::other)?;
    request.headers_mut().clone_from(&endpoint.headers);
    within(SILENCE_MAX, sender.ready())
        .await?
        .map_err(with_cause)?;
    let (head, mut stream) = within(SILENCE_MAX, sender.send_request(request))
        .await?
        .map_err(with_cause)?
        .into_parts();
    let mut body = Vec::new();
    while let Some(frame) = within(SILENCE_MAX, stream.frame()).await? {
        body.extend_from_slice(&frame.map_err(with_cause)?.into_data().unwrap_or_default());
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the response exceeds {RESPONSE_BYTES_MAX} bytes"
            )));
        }
    }
    let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
    Ok(Response {
        status: head.status,
        index: header("x-consul-index")
            .and_then(|index| index.parse().ok())
            .unwrap_or_default(),
        is_filtered: header("x-consul-results-filtered-by-acls") == Some("true"),
        retry_after: header(RETRY_AFTER.as_str())
            .and_then(|it| it.parse().ok())
            .map(Duration::from_secs),
        body,
    })
}
