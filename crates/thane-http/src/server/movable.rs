//! A connection that follows its task to another runtime.
//!
//! A socket wakes the runtime that it is registered with. If the task runs elsewhere, each read would
//! wake two threads.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::{Handle, Id};

use super::connection::Transport;

/// Moving forgets the socket's wakers, so reading and writing must move together.
pub(super) struct Movable<T> {
    transport: T,
    runtime: Id,
}

impl<T: Transport> Movable<T> {
    pub(super) fn new(transport: T) -> Self {
        let runtime = Handle::current().id();
        Self { transport, runtime }
    }

    fn here(&mut self) -> Pin<&mut T> {
        let current = Handle::current().id();
        if std::mem::replace(&mut self.runtime, current) != current {
            // After a failure, such as too many open files, the old registration still works.
            _ = self.transport.socket_mut().register_here();
        }
        Pin::new(&mut self.transport)
    }
}

impl<T: Transport> AsyncRead for Movable<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().here().poll_read(context, buffer)
    }
}

impl<T: Transport> AsyncWrite for Movable<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().here().poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().here().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().here().poll_shutdown(context)
    }
}
