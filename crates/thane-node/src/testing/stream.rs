//! The listeners and connections that programs on a simulated machine use.

use std::future::poll_fn;
use std::io::IoSlice;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::links::{EndId, Links, Locked};
use super::thread;

/// A program's means of sending.
#[derive(Clone)]
pub(crate) struct Outlet {
    pub(super) links: Arc<Links>,
    pub(super) addr: SocketAddr,
    /// A program that was killed sends nothing while its tasks wind down.
    pub(super) is_crashed: Arc<AtomicBool>,
}

impl Outlet {
    pub(super) fn is_crashed(&self) -> bool {
        self.is_crashed.load(Ordering::Relaxed)
    }

    pub(super) fn kernel(&self) -> Locked<'_> {
        thread::assign_task(self.addr.ip());
        self.links.state()
    }

    pub(super) fn listen(self) -> io::Result<Listener> {
        if !self.kernel().listen(self.addr) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        Ok(Listener(self))
    }

    pub(super) async fn connect(self, to: SocketAddr) -> io::Result<Stream> {
        if self.is_crashed() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let end = self.kernel().dial(self.addr, to);
        let stream = Stream { outlet: self, end };
        poll_fn(|context| stream.outlet.kernel().poll_connected(end, context)).await?;
        Ok(stream)
    }
}

impl fmt::Debug for Outlet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.addr.fmt(f)
    }
}

/// A port on a simulated machine, from [`Network::listen`](super::Network::listen). Dropping it
/// frees the port.
#[derive(Debug)]
pub struct Listener(Outlet);

impl Listener {
    /// The machine's IP address, and the port.
    pub const fn local_addr(&self) -> SocketAddr {
        self.0.addr
    }

    /// Waits for a connection, and returns it with the address of the machine that opened it.
    /// Cancel-safe.
    pub async fn accept(&self) -> (Stream, SocketAddr) {
        poll_fn(|context| self.poll_accept(context)).await
    }

    /// Like [`Listener::accept`], for a caller that polls.
    pub fn poll_accept(&self, context: &mut Context<'_>) -> Poll<(Stream, SocketAddr)> {
        let (end, from) = ready!(self.0.kernel().poll_accept(self.0.addr, context));
        let outlet = self.0.clone();
        Poll::Ready((Stream { outlet, end }, from))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.links.state().stop_listening(self.0.addr);
    }
}

/// One end of a simulated TCP connection. It shares its machine's line with the node. Dropping it
/// closes the connection after the data in flight, as the operating system does even for a process
/// that was killed.
#[derive(Debug)]
pub struct Stream {
    outlet: Outlet,
    end: EndId,
}

/// The methods of Tokio's sockets that the node and the agent's servers need.
#[doc(hidden)]
impl Stream {
    pub const fn local_addr(&self) -> SocketAddr {
        self.outlet.addr
    }

    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let unread = poll_fn(|context| self.outlet.kernel().poll_peek(self.end, context)).await?;
        let length = unread.len().min(buffer.len());
        buffer[..length].copy_from_slice(&unread[..length]);
        Ok(length)
    }

    /// Reads without exclusive access, so that another future can write meanwhile.
    pub async fn read_shared(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        poll_fn(|context| self.poll_fill(context, &mut buffer)).await?;
        Ok(buffer.filled().len())
    }

    pub async fn writable(&self) {
        poll_fn(|context| self.outlet.kernel().poll_writable(self.end, context)).await;
    }

    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.try_write_parts(&[bytes])
    }

    pub fn shut_down(&self) {
        self.outlet.kernel().shut_down(self.end);
    }

    pub fn take_error(&self) -> Option<io::Error> {
        let is_reset = self.outlet.kernel().is_reset(self.end);
        is_reset.then(|| io::ErrorKind::ConnectionReset.into())
    }

    /// The number of bytes that this end has written.
    pub fn written(&self) -> u64 {
        self.outlet.kernel().written(self.end)
    }

    /// Returns a function that reports how many bytes have arrived at the other end, and how many
    /// of them its program has read.
    pub fn progress(&self) -> impl Fn() -> Option<(u64, u64)> + Send + Sync + use<> {
        let links = Arc::clone(&self.outlet.links);
        let end = self.end;
        move || links.state().progress(end)
    }

    fn try_write_parts(&self, parts: &[&[u8]]) -> io::Result<usize> {
        if self.outlet.is_crashed() {
            return Ok(parts.iter().map(|part| part.len()).sum());
        }
        self.outlet.kernel().write(self.end, parts)
    }

    fn poll_write_parts(&self, context: &Context<'_>, parts: &[&[u8]]) -> Poll<io::Result<usize>> {
        if !self.outlet.is_crashed() {
            ready!(self.outlet.kernel().poll_writable(self.end, context));
        }
        Poll::Ready(self.try_write_parts(parts))
    }

    fn poll_fill(&self, context: &Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut kernel = self.outlet.kernel();
        ready!(kernel.poll_peek(self.end, context))?;
        kernel.read(self.end, buffer.remaining(), |bytes| {
            buffer.put_slice(bytes);
        });
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.outlet.links.state().close(self.end);
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_fill(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_parts(context, &[bytes])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let parts: Vec<&[u8]> = parts.iter().map(|part| &**part).collect();
        self.poll_write_parts(context, &parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shut_down();
        Poll::Ready(Ok(()))
    }
}
