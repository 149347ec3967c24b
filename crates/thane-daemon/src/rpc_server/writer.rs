//! Writes a client's outbox to its socket.
//!
//! A response is written immediately after its request. If the socket does not accept all of it,
//! [`Writer::run`] waits for the socket, and writes the rest of the outbox.

use std::io::{self, ErrorKind};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use thane::sync::lock;
use tokio::time::timeout;

use super::halves::WriteHalf;
use super::outbox::{Batch, Outbox, Supply};

/// Maximum time that a client may go without reading pending output. Differs from Serf, which waits
/// forever and buffers the output.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes to one client.
pub(super) struct Writer<'a> {
    socket: &'a WriteHalf<'a>,
    outbox: &'a Outbox,
    /// The current batch, and how many of its bytes have been written.
    begun: Mutex<(Batch, usize)>,
}

/// The result of a write attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Written {
    /// Everything was written.
    All,
    /// Everything was written, and the outbox has ended.
    End,
    /// The socket would block.
    Full,
}

impl<'a> Writer<'a> {
    pub(super) fn new(socket: &'a WriteHalf<'a>, outbox: &'a Outbox) -> Self {
        Self {
            socket,
            outbox,
            begun: Mutex::default(),
        }
    }

    /// Writes as much as the socket accepts without blocking. [`run`](Self::run) writes the rest.
    pub(super) fn flush(&self) {
        if !matches!(self.write(), Ok(Written::All)) {
            self.outbox.wake_writer();
        }
    }

    /// Whether the client has closed its connection, and not only its sending side. Only a response
    /// can tell these apart, because a closed socket answers it with a reset.
    pub(super) fn has_client_gone(&self) -> bool {
        self.flush();
        let probe = self.socket.try_write(&[]);
        probe.is_err_and(|error| error.kind() != ErrorKind::WouldBlock)
    }

    /// Writes everything until the outbox ends.
    ///
    /// # Errors
    /// Any socket error, or [`ErrorKind::TimedOut`] if the client reads nothing for
    /// [`WRITE_TIMEOUT`].
    pub(super) async fn run(&self) -> io::Result<()> {
        loop {
            match self.write()? {
                Written::All => self.outbox.filled().await,
                Written::End => return Ok(()),
                Written::Full => timeout(WRITE_TIMEOUT, self.socket.writable()).await??,
            }
        }
    }

    fn write(&self) -> io::Result<Written> {
        let mut begun: MutexGuard<'_, (Batch, usize)> = lock(&self.begun);
        let (batch, written) = &mut *begun;
        loop {
            if *written == batch.bytes().len() {
                *written = 0;
                match self.outbox.next(batch) {
                    Supply::Batch => {}
                    Supply::Nothing => return Ok(Written::All),
                    Supply::End => return Ok(Written::End),
                }
            }
            match self.socket.try_write(&batch.bytes()[*written..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(bytes) => *written += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Written::Full),
                Err(error) => return Err(error),
            }
        }
    }
}
