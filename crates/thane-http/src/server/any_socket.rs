//! Listeners and connections that are real, or on a test network. Without the `testing` feature,
//! each type has one variant, and costs nothing.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::socket::{Listener, Socket};

#[doc(hidden)]
#[derive(Debug)]
pub enum AnyListener {
    Real(Listener),
    #[cfg(feature = "testing")]
    Simulated(thane::testing::Listener),
}

#[doc(hidden)]
#[derive(Debug)]
pub enum AnySocket {
    Real(Socket),
    #[cfg(feature = "testing")]
    Simulated(thane::testing::Stream),
}

impl AnyListener {
    /// See [`Listener::accept`].
    ///
    /// # Errors
    /// Any error from the operating system.
    pub async fn accept(&self) -> io::Result<(AnySocket, SocketAddr)> {
        poll_fn(|context| self.poll_accept(context)).await
    }

    pub(super) fn poll_accept(
        &self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<(AnySocket, SocketAddr)>> {
        match self {
            Self::Real(listener) => listener
                .poll_accept(context)
                .map_ok(|(socket, peer)| (AnySocket::Real(socket), peer)),
            #[cfg(feature = "testing")]
            Self::Simulated(listener) => listener
                .poll_accept(context)
                .map(|(stream, peer)| Ok((AnySocket::Simulated(stream), peer))),
        }
    }

    /// See [`Listener::tcp_addr`].
    pub fn tcp_addr(&self) -> Option<SocketAddr> {
        match self {
            Self::Real(listener) => listener.tcp_addr(),
            #[cfg(feature = "testing")]
            Self::Simulated(listener) => Some(listener.local_addr()),
        }
    }
}

/// Evaluates the same expression for either kind of socket.
macro_rules! either {
    ($socket:expr, $stream:ident => $expression:expr) => {
        match $socket {
            AnySocket::Real($stream) => $expression,
            #[cfg(feature = "testing")]
            AnySocket::Simulated($stream) => $expression,
        }
    };
}

impl AnySocket {
    /// The name of the socket at the other end.
    pub fn client_name(&self) -> String {
        match self {
            Self::Real(socket) => socket.client_name().unwrap_or_default(),
            #[cfg(feature = "testing")]
            Self::Simulated(_) => String::new(),
        }
    }

    pub fn local_ip(&self) -> Option<IpAddr> {
        match self {
            Self::Real(socket) => socket.local_ip(),
            #[cfg(feature = "testing")]
            Self::Simulated(stream) => Some(stream.local_addr().ip()),
        }
    }

    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        either!(self, stream => stream.try_write(bytes))
    }

    pub(super) fn take_error(&self) -> io::Result<Option<io::Error>> {
        match self {
            Self::Real(socket) => socket.take_error(),
            #[cfg(feature = "testing")]
            Self::Simulated(stream) => Ok(stream.take_error()),
        }
    }

    pub(super) fn register_here(&mut self) -> io::Result<()> {
        match self {
            Self::Real(socket) => socket.register_here(),
            #[cfg(feature = "testing")]
            Self::Simulated(_) => Ok(()),
        }
    }

    pub(super) fn set_zero_linger(&self) -> io::Result<()> {
        match self {
            Self::Real(socket) => socket.set_zero_linger(),
            #[cfg(feature = "testing")]
            Self::Simulated(_) => Ok(()),
        }
    }
}

impl AsyncRead for AnySocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_read(context, buffer))
    }
}

impl AsyncWrite for AnySocket {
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
