//! Sockets that are either real or simulated. They have the names and methods of Tokio's, which
//! they replace in builds with the `testing` feature, so that the driver is the same in all builds.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf, WriteHalf};
use tokio::net;
use tokio::sync::mpsc;

use super::links::Datagram;
use super::stream::{Listener, Outlet, Stream};
use crate::sync::lock;

/// Maximum number of packets that wait for a node. Additional ones are dropped.
const INBOX_PACKETS_MAX: usize = 1024;

/// Opens a node's two sockets. Returns `None` if its address is in use.
pub(super) fn open(outlet: Outlet) -> Option<(UdpSocket, TcpListener)> {
    let tcp = outlet.clone().listen().ok()?;
    let (packets, queue) = mpsc::channel(INBOX_PACKETS_MAX);
    if !outlet.kernel().bind(outlet.addr, packets) {
        return None;
    }
    let inbox = Mutex::new(Inbox { next: None, queue });
    Some((
        UdpSocket::Simulated(outlet, inbox),
        TcpListener::Simulated(tcp),
    ))
}

#[derive(Debug)]
pub(crate) struct Inbox {
    /// The packet that made the socket readable.
    next: Option<Datagram>,
    queue: mpsc::Receiver<Datagram>,
}

#[derive(Debug)]
pub(crate) enum UdpSocket {
    Real(net::UdpSocket),
    Simulated(Outlet, Mutex<Inbox>),
}

impl UdpSocket {
    pub(crate) fn from_std(socket: std::net::UdpSocket) -> io::Result<Self> {
        net::UdpSocket::from_std(socket).map(Self::Real)
    }

    pub(crate) async fn readable(&self) -> io::Result<()> {
        let inbox = match self {
            Self::Real(socket) => return socket.readable().await,
            Self::Simulated(_, inbox) => inbox,
        };
        poll_fn(|context| {
            let mut inbox = lock(inbox);
            if inbox.next.is_none() {
                inbox.next = ready!(inbox.queue.poll_recv(context));
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    pub(crate) async fn writable(&self) -> io::Result<()> {
        if let Self::Real(socket) = self {
            socket.writable().await
        } else {
            Ok(())
        }
    }

    pub(crate) fn try_recv_buf_from(
        &self,
        buffer: &mut Vec<u8>,
    ) -> io::Result<(usize, SocketAddr)> {
        let mut inbox = match self {
            Self::Real(socket) => return socket.try_recv_buf_from(buffer),
            Self::Simulated(_, inbox) => lock(inbox),
        };
        let next = inbox.next.take().or_else(|| inbox.queue.try_recv().ok());
        let (from, packet) = next.ok_or(io::ErrorKind::WouldBlock)?;
        buffer.extend_from_slice(&packet);
        Ok((packet.len(), from))
    }

    pub(crate) fn try_send_to(&self, packet: &[u8], to: SocketAddr) -> io::Result<usize> {
        let outlet = match self {
            Self::Real(socket) => return socket.try_send_to(packet, to),
            Self::Simulated(outlet, _) => outlet,
        };
        if !outlet.is_crashed() {
            outlet.kernel().send_datagram(outlet.addr, to, packet);
        }
        Ok(packet.len())
    }
}

#[derive(Debug)]
pub(crate) enum TcpListener {
    Real(net::TcpListener),
    Simulated(Listener),
}

impl TcpListener {
    pub(crate) fn from_std(listener: std::net::TcpListener) -> io::Result<Self> {
        net::TcpListener::from_std(listener).map(Self::Real)
    }

    pub(crate) async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::Real(listener) => listener
                .accept()
                .await
                .map(|(stream, from)| (TcpStream::Real(stream), from)),
            Self::Simulated(listener) => {
                let (stream, from) = listener.accept().await;
                Ok((TcpStream::Simulated(stream), from))
            }
        }
    }
}

#[derive(Debug)]
pub(crate) enum TcpStream {
    Real(net::TcpStream),
    Simulated(Stream),
}

impl TcpStream {
    pub(crate) async fn connect(to: SocketAddr) -> io::Result<Self> {
        net::TcpStream::connect(to).await.map(Self::Real)
    }

    pub(crate) fn set_nodelay(&self, on: bool) -> io::Result<()> {
        if let Self::Real(stream) = self {
            stream.set_nodelay(on)
        } else {
            Ok(())
        }
    }

    pub(crate) async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Real(stream) => stream.peek(buffer).await,
            Self::Simulated(stream) => stream.peek(buffer).await,
        }
    }

    pub(crate) fn into_split(self) -> (ReadHalf<Self>, WriteHalf<Self>) {
        tokio::io::split(self)
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Simulated(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Real(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Simulated(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Real(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Self::Simulated(stream) => {
                // The parts must share packets, as they would on a real socket.
                let parts: Vec<&[u8]> = parts.iter().map(|part| &**part).collect();
                Pin::new(stream).poll_write(context, &parts.concat())
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Both kinds send their data without being asked to.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Simulated(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
