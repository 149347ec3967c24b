//! statsd over UDP and statsite over TCP, which use the same lines with different framing.

use std::fmt::Write as _;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use thane_term::hostport;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{debug, warn};

use super::{Kind, Sample};
use crate::drop_counters::NoticeLimit;

/// Maximum size of a datagram in bytes. (armon/go-metrics: `statsd.go`, statsdMaxLen.)
const DATAGRAM_BYTES_MAX: usize = 1400;

/// Maximum number of bytes in one write to a stream.
const STREAM_BYTES_MAX: usize = 4096;

/// Maximum time that a line is buffered. (armon/go-metrics: `statsd.go` and `statsite.go`,
/// flushInterval.)
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);

/// How long metrics are discarded after a failure, before the next attempt. (armon/go-metrics: the
/// same files, WAIT.)
const DISCARD_TIME: Duration = Duration::from_secs(5);

/// Maximum time to connect, or to complete one write.
const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum time to resolve a name whose previous addresses are known.
const KNOWN_NAME_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends metrics until the channel is closed. Failures are logged once a minute, and lost metrics
/// are counted.
pub(super) async fn run(
    kind: &'static str,
    address: String,
    mut samples: Receiver<Sample>,
    dropped: Arc<AtomicU64>,
) {
    let mut notices = NoticeLimit::default();
    let mut known = Vec::new();
    loop {
        let Err(error) = send_all(kind, &address, &mut known, &mut samples, &dropped).await else {
            return;
        };
        if notices.is_due(Instant::now().into_std()) {
            let lost = dropped.load(Ordering::Relaxed);
            warn!(
                target: "agent",
                "Error writing to {kind} at {address}: {error}; trying again every {} s ({lost} \
                 metrics lost so far)",
                DISCARD_TIME.as_secs()
            );
        }
        if !discard(&mut samples, &dropped).await {
            return;
        }
    }
}

/// Discards metrics for a while. Returns false if the channel has closed.
async fn discard(samples: &mut Receiver<Sample>, dropped: &AtomicU64) -> bool {
    let until = Instant::now() + DISCARD_TIME;
    while let Ok(sample) = timeout_at(until, samples.recv()).await {
        if sample.is_none() {
            return false;
        }
        dropped.fetch_add(1, Ordering::Relaxed);
    }
    true
}

/// Connects and sends until an error occurs. `known` holds the addresses that the name last
/// resolved to.
async fn send_all(
    kind: &'static str,
    address: &str,
    known: &mut Vec<SocketAddr>,
    samples: &mut Receiver<Sample>,
    dropped: &AtomicU64,
) -> io::Result<()> {
    look_up(address, known).await?;
    let mut link = timeout(IO_TIMEOUT, Link::open(kind, known)).await??;
    debug!(target: "agent", "Sending metrics to {kind} at {address}");
    let mut buffer = Buffer::default();
    loop {
        let next = match buffer.since {
            Some(since) => timeout_at(since + FLUSH_INTERVAL, samples.recv())
                .await
                .ok(),
            None => Some(samples.recv().await),
        };
        let line = match &next {
            Some(Some(sample)) => Some(line(sample)),
            _ => None,
        };
        let fits = line
            .as_ref()
            .is_some_and(|line| buffer.text.len() + line.len() <= link.bytes_max());
        if !fits && !buffer.text.is_empty() {
            let sent = timeout(IO_TIMEOUT, link.send(buffer.text.as_bytes()))
                .await
                .map_err(io::Error::from);
            if let Err(error) = sent.and_then(|sent| sent) {
                dropped.fetch_add(buffer.lines + u64::from(line.is_some()), Ordering::Relaxed);
                return Err(error);
            }
            buffer.clear();
        }
        match (line, next) {
            (Some(line), _) => buffer.push(&line),
            (None, Some(None)) => return Ok(()),
            (None, _) => {}
        }
    }
}

/// Resolves the sink's address. If DNS does not respond, the previous addresses stay in use. The
/// lookup continues in the background, and the next attempt waits for that same lookup.
async fn look_up(address: &str, known: &mut Vec<SocketAddr>) -> io::Result<()> {
    let (host, port) = hostport::split_target(address).map_err(io::Error::other)?;
    let time_limit = if known.is_empty() {
        IO_TIMEOUT
    } else {
        KNOWN_NAME_TIMEOUT
    };
    let problem = match timeout(time_limit, thane::look_up(host, port)).await {
        Ok(Ok(found)) => {
            *known = found;
            return Ok(());
        }
        Ok(Err(problem)) => problem,
        Err(_elapsed) => format!("lookup {host}: no response yet"),
    };
    if known.is_empty() {
        return Err(io::Error::other(problem));
    }
    debug!(target: "agent", "Sending metrics to the previously resolved address of {address}: {problem}");
    Ok(())
}

/// Lines that are buffered to be sent together.
#[derive(Debug, Default)]
struct Buffer {
    text: String,
    lines: u64,
    since: Option<Instant>,
}

impl Buffer {
    fn push(&mut self, line: &str) {
        self.text.push_str(line);
        self.lines += 1;
        self.since.get_or_insert_with(Instant::now);
    }

    fn clear(&mut self) {
        self.text.clear();
        self.lines = 0;
        self.since = None;
    }
}

/// Formats a sample as `NAME:VALUE|TYPE` and a newline.
pub(super) fn line(sample: &Sample) -> String {
    let kind = match sample.kind {
        Kind::Gauge => "g",
        Kind::Counter => "c",
        Kind::Timer => "ms",
    };
    let mut line = sample.name.wire_text();
    // Writing to a String cannot fail.
    _ = writeln!(line, ":{:.6}|{kind}", sample.value);
    line
}

#[derive(Debug)]
enum Link {
    Statsd(UdpSocket),
    Statsite(TcpStream),
}

impl Link {
    /// Connects to the first of these addresses that accepts.
    async fn open(kind: &str, addresses: &[SocketAddr]) -> io::Result<Self> {
        if kind == "statsite" {
            let stream = TcpStream::connect(addresses).await?;
            thane::keepalive::enable(&stream, thane::keepalive::CLIENT_IDLE);
            return Ok(Self::Statsite(stream));
        }
        let mut failure = io::Error::other("the name has no address");
        for address in addresses {
            let any: SocketAddr = match address {
                SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
                SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
            };
            let socket = UdpSocket::bind(any).await?;
            match socket.connect(*address).await {
                Ok(()) => return Ok(Self::Statsd(socket)),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn bytes_max(&self) -> usize {
        match self {
            Self::Statsd(_) => DATAGRAM_BYTES_MAX,
            Self::Statsite(_) => STREAM_BYTES_MAX,
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Statsd(socket) => socket.send(bytes).await.map(drop),
            Self::Statsite(stream) => stream.write_all(bytes).await,
        }
    }
}
