//! Listeners and connections that are either TCP or Unix sockets.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

use thane::keepalive;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
#[cfg(unix)]
use tokio::net::{UnixListener, UnixStream};

/// A listening socket.
#[derive(Debug)]
pub enum Listener {
    /// TCP.
    Tcp(TcpListener),
    /// A Unix socket.
    #[cfg(unix)]
    Unix(UnixListener),
}

/// An accepted connection.
#[derive(Debug)]
pub enum Socket {
    /// TCP.
    Tcp(TcpStream),
    /// A Unix socket.
    #[cfg(unix)]
    Unix(UnixStream),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl Listener {
    /// Waits for a connection, and returns it with the client's address. The clients of a Unix
    /// socket have no address, and appear as `127.0.0.1:0`. Cancel-safe.
    ///
    /// # Errors
    /// Any error from the operating system.
    pub async fn accept(&self) -> io::Result<(Socket, SocketAddr)> {
        poll_fn(|cx| self.poll_accept(cx)).await
    }

    pub(super) fn poll_accept(
        &self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(Socket, SocketAddr)>> {
        match self {
            Self::Tcp(listener) => listener.poll_accept(cx).map_ok(|(stream, peer)| {
                // Responses are written whole, and the client waits for their last packet.
                _ = stream.set_nodelay(true);
                keepalive::enable(&stream, keepalive::CLIENT_IDLE);
                (Socket::Tcp(stream), peer)
            }),
            #[cfg(unix)]
            Self::Unix(listener) => listener.poll_accept(cx).map_ok(|(stream, _unnamed)| {
                (Socket::Unix(stream), (Ipv4Addr::LOCALHOST, 0).into())
            }),
        }
    }

    /// Returns the TCP address, or `None` for a Unix socket.
    pub fn tcp_addr(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr().ok(),
            #[cfg(unix)]
            Self::Unix(_) => None,
        }
    }
}

/// Evaluates the same expression for either kind of socket.
macro_rules! either {
    ($socket:expr, $stream:ident => $expression:expr) => {
        match $socket {
            Socket::Tcp($stream) => $expression,
            #[cfg(unix)]
            Socket::Unix($stream) => $expression,
        }
    };
}

impl Socket {
    pub(super) fn client_name(&self) -> io::Result<String> {
        match self {
            Self::Tcp(stream) => stream.peer_addr().map(super::tcp_client_name),
            #[cfg(unix)]
            Self::Unix(stream) => {
                let address = socket2::SockRef::from(stream).peer_addr()?;
                Ok(super::unix_client_name(address.as_abstract_namespace()))
            }
        }
    }

    pub(super) fn local_ip(&self) -> Option<IpAddr> {
        match self {
            Self::Tcp(stream) => Some(stream.local_addr().ok()?.ip().to_canonical()),
            #[cfg(unix)]
            Self::Unix(_) => None,
        }
    }

    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        either!(self, stream => stream.try_write(bytes))
    }

    pub(super) fn take_error(&self) -> io::Result<Option<io::Error>> {
        either!(self, stream => stream.take_error())
    }

    /// Registers the socket with the current runtime instead of the one that accepted it.
    pub(super) fn register_here(&mut self) -> io::Result<()> {
        let copy = either!(&*self, stream => socket2::SockRef::from(stream).try_clone())?;
        copy.set_nonblocking(true)?;
        *self = match self {
            Self::Tcp(_) => Self::Tcp(TcpStream::from_std(copy.into())?),
            #[cfg(unix)]
            Self::Unix(_) => Self::Unix(UnixStream::from_std(copy.into())?),
        };
        Ok(())
    }

    /// Makes the kernel drop unsent data when the socket is closed. A Unix socket has no unsent
    /// data.
    pub(super) fn set_zero_linger(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.set_zero_linger(),
            #[cfg(unix)]
            Self::Unix(_) => Ok(()),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_read(context, buffer))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        either!(self, stream => stream.is_write_vectored())
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_shutdown(context))
    }
}
