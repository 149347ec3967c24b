//! The two directions of a client's connection, over TCP, a Unix socket or a test network.

use std::io;

#[cfg(feature = "testing")]
use thane::testing::Stream;
use thane_http::{AnySocket, Socket};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp;
#[cfg(unix)]
use tokio::net::unix;

pub(super) enum ReadHalf<'a> {
    Tcp(tcp::ReadHalf<'a>),
    #[cfg(unix)]
    Unix(unix::ReadHalf<'a>),
    #[cfg(feature = "testing")]
    Simulated(&'a Stream),
}

pub(super) enum WriteHalf<'a> {
    Tcp(tcp::WriteHalf<'a>),
    #[cfg(unix)]
    Unix(unix::WriteHalf<'a>),
    #[cfg(feature = "testing")]
    Simulated(&'a Stream),
}

pub(super) fn split(socket: &mut AnySocket) -> (ReadHalf<'_>, WriteHalf<'_>) {
    match socket {
        AnySocket::Real(Socket::Tcp(stream)) => {
            let (read, write) = stream.split();
            (ReadHalf::Tcp(read), WriteHalf::Tcp(write))
        }
        #[cfg(unix)]
        AnySocket::Real(Socket::Unix(stream)) => {
            let (read, write) = stream.split();
            (ReadHalf::Unix(read), WriteHalf::Unix(write))
        }
        #[cfg(feature = "testing")]
        AnySocket::Simulated(stream) => (ReadHalf::Simulated(stream), WriteHalf::Simulated(stream)),
    }
}

impl ReadHalf<'_> {
    pub(super) async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(half) => half.read(buffer).await,
            #[cfg(unix)]
            Self::Unix(half) => half.read(buffer).await,
            #[cfg(feature = "testing")]
            Self::Simulated(stream) => stream.read_shared(buffer).await,
        }
    }

    /// Waits until a read would not block, and returns whether it would yield data. It consumes
    /// nothing.
    pub(super) async fn has_data(&mut self) -> bool {
        let peeked = match self {
            Self::Tcp(half) => half.peek(&mut [0]).await,
            #[cfg(unix)]
            Self::Unix(half) => {
                let stream = half.as_ref();
                let peek =
                    || socket2::SockRef::from(stream).peek(&mut [std::mem::MaybeUninit::uninit()]);
                stream.async_io(tokio::io::Interest::READABLE, peek).await
            }
            #[cfg(feature = "testing")]
            Self::Simulated(stream) => stream.peek(&mut [0]).await,
        };
        peeked.is_ok_and(|bytes| bytes > 0)
    }
}

impl WriteHalf<'_> {
    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(half) => half.try_write(bytes),
            #[cfg(unix)]
            Self::Unix(half) => half.try_write(bytes),
            #[cfg(feature = "testing")]
            Self::Simulated(stream) => stream.try_write(bytes),
        }
    }

    pub(super) async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(half) => half.writable().await,
            #[cfg(unix)]
            Self::Unix(half) => half.writable().await,
            #[cfg(feature = "testing")]
            Self::Simulated(stream) => {
                stream.writable().await;
                Ok(())
            }
        }
    }

    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(half) => half.shutdown().await,
            #[cfg(unix)]
            Self::Unix(half) => half.shutdown().await,
            #[cfg(feature = "testing")]
            Self::Simulated(stream) => {
                stream.shut_down();
                Ok(())
            }
        }
    }
}
