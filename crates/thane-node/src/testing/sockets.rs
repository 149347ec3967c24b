//! Sockets that are either real or simulated. They have the names and methods of Tokio's, which
//! they replace in builds with the `testing` feature, so that the driver is the same in all builds.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::{fmt, io};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf, WriteHalf};
use tokio::net;
use tokio::sync::mpsc;

use super::links::{Links, Protocol};
use crate::sync::lock;

/// Maximum number of packets, and of connections, that wait for a node. Additional ones are
/// dropped.
const BACKLOG: usize = 1024;

type Packet = (SocketAddr, Bytes);

/// A machine's means of sending.
#[derive(Clone)]
pub(crate) struct Outlet {
    pub(super) links: Arc<Links>,
    pub(super) addr: SocketAddr,
    pub(super) is_crashed: Arc<AtomicBool>,
}

impl Outlet {
    pub(super) fn send(
        &self,
        protocol: Protocol,
        to: SocketAddr,
        arrive: impl FnOnce(Option<&Listener>) + Send + 'static,
    ) {
        if !self.is_crashed.load(Ordering::Relaxed) {
            self.links.send(protocol, self.addr, to, Box::new(arrive));
        }
    }
}

impl fmt::Debug for Outlet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.addr.fmt(f)
    }
}

/// The network's side of a node's two sockets.
#[derive(Clone)]
pub(super) struct Listener {
    packets: mpsc::Sender<Packet>,
    connections: mpsc::Sender<(SocketAddr, Channels)>,
}

/// Creates a node's sockets, and the listener that delivers to them.
pub(super) fn open(outlet: Outlet) -> (Listener, UdpSocket, TcpListener) {
    let (packets, queue) = mpsc::channel(BACKLOG);
    let (connections, pending) = mpsc::channel(BACKLOG);
    let inbox = Mutex::new(Inbox { next: None, queue });
    let udp = UdpSocket::Simulated(outlet.clone(), inbox);
    let tcp = TcpListener::Simulated(outlet, pending);
    (
        Listener {
            packets,
            connections,
        },
        udp,
        tcp,
    )
}

impl Listener {
    pub(super) fn is_open(&self) -> bool {
        !self.packets.is_closed()
    }

    pub(super) async fn closed(&self) {
        self.packets.closed().await;
    }

    /// Queues a connection for the node to accept. Returns the dialer's end, or `None` if the
    /// connection is refused.
    pub(super) fn connect(&self, dialer: Outlet, addr: SocketAddr) -> Option<TcpStream> {
        let (to_acceptor, from_dialer) = mpsc::unbounded_channel();
        let (to_dialer, from_acceptor) = mpsc::unbounded_channel();
        self.connections
            .try_send((dialer.addr, (to_dialer, from_dialer)))
            .ok()?;
        Some(TcpStream::simulated(
            dialer,
            addr,
            (to_acceptor, from_acceptor),
        ))
    }
}

#[derive(Debug)]
pub(crate) struct Inbox {
    /// The packet that made the socket readable.
    next: Option<Packet>,
    queue: mpsc::Receiver<Packet>,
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
        let sent = (outlet.addr, Bytes::copy_from_slice(packet));
        outlet.send(Protocol::Udp, to, move |listener| {
            _ = listener.map(|it| it.packets.try_send(sent));
        });
        Ok(packet.len())
    }
}

#[derive(Debug)]
pub(crate) enum TcpListener {
    Real(net::TcpListener),
    Simulated(Outlet, mpsc::Receiver<(SocketAddr, Channels)>),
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
            Self::Simulated(outlet, pending) => {
                let (from, channels) = pending.recv().await.ok_or(io::ErrorKind::NotConnected)?;
                Ok((TcpStream::simulated(outlet.clone(), from, channels), from))
            }
        }
    }
}

/// The peer's receive queue and our own. A stream ends when its queue closes.
type Channels = (mpsc::UnboundedSender<Bytes>, mpsc::UnboundedReceiver<Bytes>);

/// One end of a simulated connection. Writes never block.
#[derive(Debug)]
pub(crate) struct Connection {
    outlet: Outlet,
    peer: SocketAddr,
    /// `None` after a shutdown.
    outgoing: Option<mpsc::UnboundedSender<Bytes>>,
    incoming: mpsc::UnboundedReceiver<Bytes>,
    unread: Bytes,
}

impl Connection {
    /// Waits until `unread` has data or the stream has ended. Returns the number of bytes that fit
    /// in `space`.
    fn poll_unread(&mut self, context: &mut Context<'_>, space: usize) -> Poll<usize> {
        while self.unread.is_empty() {
            let Some(bytes) = ready!(self.incoming.poll_recv(context)) else {
                break;
            };
            self.unread = bytes;
        }
        Poll::Ready(self.unread.len().min(space))
    }

    /// Closes the peer's queue after the data in flight. The operating system does this even for a
    /// process that was killed.
    fn shutdown(&mut self) {
        if let Some(outgoing) = self.outgoing.take() {
            self.outlet.links.send(
                Protocol::Tcp,
                self.outlet.addr,
                self.peer,
                Box::new(|_| drop(outgoing)),
            );
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shutdown();
    }
}

#[derive(Debug)]
pub(crate) enum TcpStream {
    Real(net::TcpStream),
    Simulated(Connection),
}

impl TcpStream {
    fn simulated(outlet: Outlet, peer: SocketAddr, (outgoing, incoming): Channels) -> Self {
        Self::Simulated(Connection {
            outlet,
            peer,
            outgoing: Some(outgoing),
            incoming,
            unread: Bytes::new(),
        })
    }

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
        let connection = match self {
            Self::Real(stream) => return stream.peek(buffer).await,
            Self::Simulated(connection) => connection,
        };
        let length = poll_fn(|context| connection.poll_unread(context, buffer.len())).await;
        buffer[..length].copy_from_slice(&connection.unread[..length]);
        Ok(length)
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
        let connection = match self.get_mut() {
            Self::Real(stream) => return Pin::new(stream).poll_read(context, buffer),
            Self::Simulated(connection) => connection,
        };
        let length = ready!(connection.poll_unread(context, buffer.remaining()));
        buffer.put_slice(&connection.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let connection = match self.get_mut() {
            Self::Real(stream) => return Pin::new(stream).poll_write(context, bytes),
            Self::Simulated(connection) => connection,
        };
        let outgoing = connection
            .outgoing
            .clone()
            .ok_or(io::ErrorKind::BrokenPipe)?;
        let sent = Bytes::copy_from_slice(bytes);
        connection
            .outlet
            .send(Protocol::Tcp, connection.peer, move |_| {
                _ = outgoing.send(sent);
            });
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Neither kind has a buffer.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(stream) => return Pin::new(stream).poll_shutdown(context),
            Self::Simulated(connection) => connection.shutdown(),
        }
        Poll::Ready(Ok(()))
    }
}
