//! TCP streams: one task each, with bounded queues in both directions.
//!
//! While the driver is busy, incoming data stays in the kernel and applies backpressure to the
//! peer: a task reads the next chunk only after the previous one has entered the queue that all
//! streams share. Outgoing data waits in a bounded per-task queue. When the core closes a stream,
//! it is unregistered immediately, and its task flushes the remaining data within a time limit and
//! exits.
//!
//! Between members that both support it, a stream is paced: its [`window`] keeps a large message from
//! filling a slow line.

mod dialer;
mod pacer;
mod pump;
mod window;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_core::{StreamFailure, StreamId};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};

pub(crate) use self::dialer::Dialer;
use self::pump::{Ends, Write};
pub(crate) use self::pump::{Framing, StreamEvent, What};
use crate::error::describe;
use crate::secure::{self, DialError, Tls, TlsSocket};
use crate::sockets::{TcpStream, send_promptly};
use crate::task::boxed;

/// Maximum number of events queued for the driver across all streams. Their chunks total at most 4
/// MiB.
const EVENTS_MAX: usize = 64;
/// Maximum number of bytes queued for one stream, which exceeds the window of a link between cells.
/// Each write counts as at least `WRITE_BYTES_MIN`, and at most `WRITE_BYTES_MAX`, so that a few
/// writes of any size always fit.
const QUEUED_BYTES_MAX: usize = 16 << 20;
const WRITE_BYTES_MIN: usize = 128;
const WRITE_BYTES_MAX: usize = QUEUED_BYTES_MAX / 16;
/// Maximum number of tasks, including those still flushing after the core has closed their stream.
/// The core's own limit on open streams is lower, and [`Streams::allow_extra`] keeps it so.
const TASKS_MAX: usize = 1024;
/// Maximum time that a shutdown waits for queued writes.
const LAST_WRITES_MAX: Duration = Duration::from_millis(50);

/// Too many streams are open, or too many writes are queued.
#[derive(Debug)]
pub(crate) struct Overflow;

/// The streams of a node.
#[derive(Debug)]
pub(crate) struct Streams {
    /// Events, in order for each stream. Some may belong to streams that have since been closed;
    /// see [`Streams::is_open`].
    pub(crate) events: mpsc::Receiver<StreamEvent>,
    /// The tasks, which must be reaped as they exit.
    pub(crate) tasks: JoinSet<()>,
    sender: mpsc::Sender<StreamEvent>,
    open: BTreeMap<StreamId, Handle>,
    tasks_max: usize,
    /// Maximum time without progress while a stream that the core has closed is flushed.
    flush_max: Duration,
    dialer: Dialer,
}

#[derive(Debug)]
struct Handle {
    writes: mpsc::UnboundedSender<Write>,
    /// The free space in `writes`.
    room: Arc<Semaphore>,
    connected: bool,
    task: AbortHandle,
    /// Dropping it signals the task that the core has closed the stream.
    _open: oneshot::Sender<()>,
}

impl Streams {
    pub(crate) fn new(dialer: Dialer, flush_max: Duration) -> Self {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        Self {
            events,
            tasks: JoinSet::new(),
            sender,
            open: BTreeMap::new(),
            tasks_max: TASKS_MAX,
            flush_max,
            dialer,
        }
    }

    /// Connects to a peer. [`What::Connected`] or [`What::Failed`] follows.
    pub(crate) fn dial(
        &mut self,
        stream: StreamId,
        to: SocketAddr,
        timeout: Duration,
        framing: Framing,
    ) -> Result<(), Overflow> {
        let dialer = self.dialer.clone();
        self.spawn(stream, false, move |ends| async move {
            match tokio::time::timeout(timeout, dialer.connect(to)).await {
                Ok(Ok(socket)) => {
                    if ends.report(What::Connected).await {
                        ends.run_dialed(socket, framing).await;
                    }
                }
                Ok(Err(error)) => _ = ends.report(What::Failed(connect_failure(&error))).await,
                Err(_elapsed) => _ = ends.report(timed_out()).await,
            }
        })
    }

    /// Connects to a peer with TLS, and exchanges hellos. [`What::Greeted`], [`What::NotTls`] or
    /// [`What::Failed`] follows.
    pub(crate) fn dial_secure(
        &mut self,
        stream: StreamId,
        to: SocketAddr,
        timeout: Duration,
        tls: Tls,
        hello: Bytes,
    ) -> Result<(), Overflow> {
        let dialer = self.dialer.clone();
        let greet = Box::pin(async move {
            let socket = dialer
                .connect(to)
                .await
                .map_err(|error| What::Failed(connect_failure(&error)))?;
            send_promptly(&socket);
            secure::dial(&tls, socket, to, &hello)
                .await
                .map_err(|error| match error {
                    DialError::NotTls => What::NotTls,
                    DialError::Broken(error) => {
                        What::Failed(StreamFailure::Other(describe(&error)))
                    }
                })
        });
        self.spawn(stream, false, move |ends| async move {
            match tokio::time::timeout(timeout, greet)
                .await
                .unwrap_or_else(|_elapsed| Err(timed_out()))
            {
                Ok((socket, greeting)) => {
                    let framing = if greeting.handshake.is_paced {
                        Framing::Paced
                    } else {
                        Framing::Raw
                    };
                    let (reader, writer) = tokio::io::split(socket);
                    if ends.report(What::Greeted(Box::new(greeting))).await {
                        ends.run(reader, writer, framing).await;
                    }
                }
                Err(failed) => _ = ends.report(failed).await,
            }
        })
    }

    /// Makes room for the core's [extra streams](thane_core::Node::extra_streams).
    pub(crate) const fn allow_extra(&mut self, streams: usize) {
        self.tasks_max = TASKS_MAX + streams;
    }

    /// Whether another stream can be opened.
    pub(crate) fn has_room(&self) -> bool {
        self.tasks.len() < self.tasks_max
    }

    /// Serves a stream that a peer has opened.
    pub(crate) fn accept(&mut self, stream: StreamId, socket: TcpStream) -> Result<(), Overflow> {
        self.spawn(stream, true, move |ends| ends.run_accepted(socket))
    }

    /// Serves a secure stream that a peer has opened, from after its hello.
    pub(crate) fn accept_secure(
        &mut self,
        stream: StreamId,
        socket: TlsSocket,
        is_paced: bool,
    ) -> Result<(), Overflow> {
        let framing = if is_paced {
            Framing::PacedAfterHello
        } else {
            Framing::Raw
        };
        let (reader, writer) = tokio::io::split(socket);
        self.spawn(stream, true, move |ends| ends.run(reader, writer, framing))
    }

    fn spawn<F>(
        &mut self,
        stream: StreamId,
        connected: bool,
        task: impl FnOnce(Ends) -> F,
    ) -> Result<(), Overflow>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if !self.has_room() {
            return Err(Overflow);
        }
        let (writes, to_write) = mpsc::unbounded_channel();
        let room = Arc::new(Semaphore::new(QUEUED_BYTES_MAX));
        let (open, closed) = oneshot::channel();
        let ends = Ends {
            stream,
            events: self.sender.clone(),
            to_write,
            closed,
            flush_max: self.flush_max,
        };
        // Large tasks fragment glibc's heap. See "Memory" in the documentation of `thane_order`.
        let task = self.tasks.spawn(boxed(task(ends)));
        let before = self.open.insert(
            stream,
            Handle {
                writes,
                room,
                connected,
                task,
                _open: open,
            },
        );
        assert!(before.is_none(), "{stream:?} was used twice");
        Ok(())
    }

    /// Whether the core still has this stream open.
    pub(crate) fn is_open(&self, stream: StreamId) -> bool {
        self.open.contains_key(&stream)
    }

    /// Marks a dialed stream as connected.
    pub(crate) fn connected(&mut self, stream: StreamId) {
        if let Some(handle) = self.open.get_mut(&stream) {
            handle.connected = true;
        }
    }

    /// Queues a write. Writing to a stream that has already failed does nothing.
    pub(crate) fn write(&mut self, stream: StreamId, bytes: Bytes) -> Result<(), Overflow> {
        let Some(handle) = self.open.get(&stream) else {
            return Ok(());
        };
        let share = bytes.len().clamp(WRITE_BYTES_MIN, WRITE_BYTES_MAX) as u32;
        let permit = Arc::clone(&handle.room)
            .try_acquire_many_owned(share)
            .map_err(|_full| Overflow)?;
        // A task that has exited has already reported its failure to the core.
        _ = handle.writes.send((bytes, permit));
        Ok(())
    }

    /// Unregisters a stream. Its task flushes the remaining data and closes it, or is aborted if it
    /// never connected.
    pub(crate) fn close(&mut self, stream: StreamId) {
        if let Some(handle) = self.open.remove(&stream)
            && !handle.connected
        {
            handle.task.abort();
        }
    }

    /// Unregisters a failed stream without flushing it.
    pub(crate) fn abort(&mut self, stream: StreamId) {
        if let Some(handle) = self.open.remove(&stream) {
            handle.task.abort();
        }
    }

    /// Aborts all tasks and waits for them to exit.
    pub(crate) async fn shutdown(&mut self) {
        // The observers' shutdown notices are still queued.
        let written = async {
            for handle in self.open.values() {
                _ = handle.room.acquire_many(QUEUED_BYTES_MAX as u32).await;
            }
        };
        _ = tokio::time::timeout(LAST_WRITES_MAX, written).await;
        self.open.clear();
        self.tasks.shutdown().await;
    }
}

fn timed_out() -> What {
    What::Failed(StreamFailure::TimedOut("i/o timeout".to_owned()))
}

fn connect_failure(error: &io::Error) -> StreamFailure {
    let text = format!("connect: {}", describe(error));
    match error.kind() {
        io::ErrorKind::ConnectionRefused => StreamFailure::Refused(text),
        io::ErrorKind::TimedOut => StreamFailure::TimedOut(text),
        _ => StreamFailure::Other(text),
    }
}

#[cfg(test)]
mod tests;
