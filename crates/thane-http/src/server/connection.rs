//! The byte stream between a client and hyper. It adds lenient request targets, a write timeout and
//! support for half-closed connections.
//!
//! `nc` and `socat` shut down their sending side after the request, and still expect the response.
//! A client that abandons a blocking query closes its socket. The server reads the same end of file
//! in both cases, and only a write can tell them apart: a closed socket responds with a reset. So
//! if a response is slow, its first byte is sent early as a probe. That byte is always the `H` of
//! `HTTP/1.1`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tokio_rustls::server::TlsStream;

use super::any_socket::AnySocket;
use super::exchange::{Exchange, Phase, Silence};
use super::framing::Framing;
use super::stall_budget::StallBudget;

/// Maximum time that a client may leave a response unread.
const WRITE_STALL_MAX: Duration = Duration::from_secs(60);
/// The first byte of every response.
const PROBE: &[u8] = b"H";
/// Time from the start of a request to the probe. Most responses are faster, and arrive in one
/// piece.
const PROBE_DELAY: Duration = Duration::from_secs(1);
/// Time between checks for a reset.
const RESET_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A connection, with or without TLS.
pub(super) trait Transport: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    fn socket(&self) -> &AnySocket;
    fn socket_mut(&mut self) -> &mut AnySocket;
}

impl Transport for AnySocket {
    fn socket(&self) -> &AnySocket {
        self
    }

    fn socket_mut(&mut self) -> &mut AnySocket {
        self
    }
}

impl Transport for TlsStream<AnySocket> {
    fn socket(&self) -> &AnySocket {
        self.get_ref().0
    }

    fn socket_mut(&mut self) -> &mut AnySocket {
        self.get_mut().0
    }
}

#[derive(Debug)]
pub(super) struct Connection<T> {
    transport: T,
    exchange: Exchange,
    framing: Framing,
    request_began: Instant,
    /// Escaped input that hyper has not read yet.
    escaped: Bytes,
    /// The timer for the next liveness check, for a client that closed its sending side before
    /// receiving the response.
    liveness_check: Option<Pin<Box<Sleep>>>,
    /// Whether the next byte that hyper writes was already sent as the probe.
    is_probe_sent: bool,
    budget: StallBudget,
    has_timed_out: bool,
    silence: Silence,
}

impl<T: Transport> Connection<T> {
    pub(super) fn new(transport: T, exchange: Exchange, silence: Silence) -> Self {
        Self {
            transport,
            exchange,
            framing: Framing::default(),
            request_began: Instant::now(),
            escaped: Bytes::new(),
            liveness_check: None,
            is_probe_sent: false,
            budget: StallBudget::new(WRITE_STALL_MAX),
            has_timed_out: false,
            silence,
        }
    }

    pub(super) fn into_transport(self) -> T {
        self.transport
    }

    /// Returns whether the client stopped reading its response.
    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }

    /// Hides the end of the input while the client may still want a response, because hyper would
    /// cancel the request.
    fn poll_end_of_input(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let phase = self.exchange.phase();
        if matches!(phase, Phase::Idle | Phase::Attached) || !self.framing.is_between_requests() {
            return Poll::Ready(Ok(()));
        }
        let delay = if phase == Phase::WaitingToWrite {
            Duration::ZERO
        } else if phase == Phase::Handling {
            PROBE_DELAY.saturating_sub(self.request_began.elapsed())
        } else {
            PROBE_DELAY
        };
        let check = self
            .liveness_check
            .get_or_insert_with(|| Box::pin(sleep(delay)));
        loop {
            ready!(check.as_mut().poll(context));
            match phase {
                _ if self.budget.is_waiting() => {}
                // An event stream has already sent its first byte, so no probe is possible. As in
                // Go, the stream ends when the client closes its sending side.
                Phase::Streaming => return Poll::Ready(Ok(())),
                Phase::Handling | Phase::WaitingToWrite if !self.is_probe_sent => {
                    // hyper flushes the transport after every read.
                    let written = Pin::new(&mut self.transport).poll_write(context, PROBE)?;
                    self.is_probe_sent = written == Poll::Ready(PROBE.len());
                }
                _ => {}
            }
            if let Some(reset) = self.transport.socket().take_error()? {
                return Poll::Ready(Err(reset));
            }
            check.as_mut().reset(Instant::now() + RESET_CHECK_INTERVAL);
        }
    }

    /// Continues to wait for a client that is not reading, and fails once that has taken too long.
    fn poll_stalled<R>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<R>> {
        ready!(self.budget.poll_exhausted(context));
        self.has_timed_out = true;
        // Otherwise the kernel would keep the unsent data after the socket is closed.
        _ = self.transport.socket().set_zero_linger();
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<T: Transport> AsyncRead for Connection<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.liveness_check.is_some() {
            return this.poll_end_of_input(context);
        }
        if this.escaped.is_empty() {
            let start = buffer.filled().len();
            match ready!(Pin::new(&mut this.transport).poll_read(context, buffer)) {
                // Many TLS clients shut down their socket without a closing alert.
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                    this.silence.observe(&error);
                    return Poll::Ready(Err(error));
                }
                _ if buffer.filled().len() == start => return this.poll_end_of_input(context),
                _ => {}
            }
            if this.framing.is_between_requests() {
                this.request_began = Instant::now();
            }
            let Some(escaped) = this.framing.escape(&buffer.filled()[start..]) else {
                return Poll::Ready(Ok(()));
            };
            buffer.set_filled(start);
            this.escaped = escaped.into();
        }
        buffer.put_slice(
            &this
                .escaped
                .split_to(this.escaped.len().min(buffer.remaining())),
        );
        Poll::Ready(Ok(()))
    }
}

impl<T: Transport> AsyncWrite for Connection<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if std::mem::take(&mut this.is_probe_sent) {
            debug_assert!(parts.first().is_some_and(|head| head.starts_with(PROBE)));
            return Poll::Ready(Ok(PROBE.len()));
        }
        let Poll::Ready(written) =
            Pin::new(&mut this.transport).poll_write_vectored(context, parts)
        else {
            return this.poll_stalled(context);
        };
        let written = written.inspect_err(|error| this.silence.observe(error))?;
        this.budget.progress(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.transport.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Poll::Ready(flushed) = Pin::new(&mut this.transport).poll_flush(context) else {
            return this.poll_stalled(context);
        };
        flushed.inspect_err(|error| this.silence.observe(error))?;
        this.budget.progress(0);
        if this.exchange.flushed() {
            this.budget = StallBudget::new(WRITE_STALL_MAX);
            if this.liveness_check.take().is_some() {
                // hyper may now read the end of the input.
                context.waker().wake_by_ref();
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match Pin::new(&mut this.transport).poll_shutdown(context) {
            Poll::Pending => this.poll_stalled(context),
            done @ Poll::Ready(_) => done,
        }
    }
}
